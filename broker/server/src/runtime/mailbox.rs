//! Calls to a task or thread that reads commands from a channel.

use tokio::sync::{mpsc, oneshot};

/// Sends a command and waits for its reply. Returns `None` if the receiver stops first.
pub(crate) async fn call<C, T>(
    mailbox: &mpsc::Sender<C>,
    command: impl FnOnce(oneshot::Sender<T>) -> C,
) -> Option<T> {
    let (sender, reply) = oneshot::channel();
    mailbox.send(command(sender)).await.ok()?;
    await_reply(mailbox, reply).await
}

async fn await_reply<C, T>(mailbox: &mpsc::Sender<C>, mut reply: oneshot::Receiver<T>) -> Option<T> {
    tokio::select! {
        biased;
        reply = &mut reply => reply.ok(),
        // A command that is queued at the moment when the receiver is dropped stays in the channel. Its reply sender is then
        // never dropped, so waiting only for `reply` would never end.
        () = mailbox.closed() => reply.try_recv().ok(),
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn command_that_is_queued_while_the_receiver_is_dropped_ends_without_a_reply() {
        let (mailbox, receiver) = mpsc::channel(1);
        // `send` first reserves a slot and then fills it.
        let slot = mailbox.reserve().await.unwrap();
        drop(receiver);
        let (sender, mut reply) = oneshot::channel::<()>();
        slot.send(sender);
        assert_eq!(reply.try_recv(), Err(oneshot::error::TryRecvError::Empty));
        assert_eq!(await_reply(&mailbox, reply).now_or_never(), Some(None));
    }
}
