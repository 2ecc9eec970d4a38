//! Calls to a task or thread that reads commands from a channel.

use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::task;

/// Sends a command and waits for its reply. Returns `None` if the receiver stops first.
pub(crate) async fn call<C: Send + 'static, T>(
    mailbox: &mpsc::Sender<C>,
    command: impl FnOnce(oneshot::Sender<T>) -> C,
) -> Option<T> {
    let (sender, reply) = oneshot::channel();
    let _cancels_send = match mailbox.try_send(command(sender)) {
        Ok(()) => None,
        Err(TrySendError::Closed(_)) => return None,
        // A separate task waits for a free slot. A request handler that is not polled would keep its slot without using it.
        Err(TrySendError::Full(command)) => {
            let (mailbox, cancelled) = (mailbox.clone(), CancellationToken::new());
            let guard = cancelled.clone().drop_guard();
            task::spawn(async move { drop(cancelled.run_until_cancelled(mailbox.send(command)).await) });
            Some(guard)
        }
    };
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
    async fn caller_that_is_not_polled_does_not_block_a_full_mailbox() {
        let (mailbox, mut receiver) = mpsc::channel::<oneshot::Sender<()>>(1);
        let mut queued = [(); 2].map(|()| Box::pin(call(&mailbox, |sender| sender)));
        assert!(queued.iter_mut().all(|call| call.now_or_never().is_none()));
        tokio::spawn(async move {
            while let Some(sender) = receiver.recv().await {
                sender.send(()).unwrap();
            }
        });
        assert_eq!(call(&mailbox, |sender| sender).await, Some(()));
    }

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
