//! Calls to a task or thread that reads commands from a channel.

use tokio::sync::{mpsc, oneshot};

use super::order;

/// Sends a command and waits for its reply. Returns `None` if the receiver stops first.
pub(crate) async fn call<C, T>(
    mailbox: &mpsc::Sender<C>,
    command: impl FnOnce(oneshot::Sender<T>) -> C,
) -> Option<T> {
    call_reserved(order::acquire(|| mailbox.clone().reserve_owned()).await.ok()?, command).await
}

/// Like [`call`], with a slot that is already reserved.
pub(crate) async fn call_reserved<C, T>(
    slot: mpsc::OwnedPermit<C>,
    command: impl FnOnce(oneshot::Sender<T>) -> C,
) -> Option<T> {
    let (sender, reply) = oneshot::channel();
    await_reply(&slot.send(command(sender)), reply).await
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
    async fn queued_handler_holds_no_slot_and_is_not_overtaken_by_later_requests() {
        let (mailbox, mut receiver) = mpsc::channel::<oneshot::Sender<()>>(1);
        let (connection, only_slot) = (order::RequestOrder::default(), mailbox.try_reserve().unwrap());
        let mut handler = Box::pin(call(&mailbox, |reply| reply));
        assert!(connection.start(&mut handler).await.is_pending());
        drop(only_slot);
        assert_eq!((mailbox.capacity(), connection.is_blocked()), (1, true));

        assert!(futures::poll!(&mut handler).is_pending());
        receiver.try_recv().unwrap().send(()).unwrap();
        assert_eq!(handler.await, Some(()));
        assert!(connection.start(&mut Box::pin(call(&mailbox, |reply| reply))).await.is_pending());
        assert!(!connection.is_blocked(), "a call that finds a slot blocks nothing");
    }

    #[tokio::test]
    async fn handler_with_more_calls_than_slots_completes() {
        let (mailbox, mut receiver) = mpsc::channel::<oneshot::Sender<()>>(1);
        let mut handler = futures::future::join_all((0..100).map(|_| call(&mailbox, |reply| reply)));
        assert!(order::RequestOrder::default().start(&mut handler).await.is_pending());
        let serve = async {
            for _ in 0..100 {
                receiver.recv().await.unwrap().send(()).unwrap();
            }
        };
        assert_eq!(tokio::join!(handler, serve).0, [Some(()); 100]);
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
