//! Lets a request handler wait for a shared resource without losing its place in the request order.
//!
//! A connection polls a handler once to start it, and again only when the earlier requests have completed. If the handler joined
//! a resource's wait list in its first poll, it could be granted the resource and hold it while it is not polled. A later request
//! could also get the resource first.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use futures::FutureExt as _;

tokio::task_local! {
    /// Set during the first poll of a handler.
    static STARTING: Arc<AtomicBool>;
}

/// Records whether the latest handler of a connection has blocked later requests.
#[derive(Debug, Default)]
pub(crate) struct RequestOrder(Arc<AtomicBool>);

impl RequestOrder {
    /// Polls a handler for the first time.
    pub(crate) async fn start<F: Future + Unpin>(&self, handler: &mut F) -> Poll<F::Output> {
        self.0.store(false, Ordering::Relaxed);
        // Tokio's cooperative budget could end the poll before the work that must happen in request order.
        let mut handler = tokio::task::unconstrained(handler);
        poll_fn(|context| Poll::Ready(STARTING.sync_scope(self.0.clone(), || handler.poll_unpin(context))))
            .await
    }

    /// Returns true if no further request may start before the latest handler has completed.
    pub(crate) fn is_blocked(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// If a handler is starting, its connection starts no further request until the handler has completed.
pub(crate) fn block_later_requests() {
    STARTING.try_with(|is_blocked| is_blocked.store(true, Ordering::Relaxed)).ok();
}

fn is_first_poll() -> bool {
    STARTING.try_with(|_| ()).is_ok()
}

/// Waits for a resource. If a starting handler cannot get it at once, the handler first waits for the earlier requests, and later
/// requests wait until it has completed. `attempt` must be cancel safe.
pub(crate) async fn acquire<F: Future>(attempt: impl Fn() -> F) -> F::Output {
    if is_first_poll() {
        if let Some(resource) = attempt().now_or_never() {
            return resource;
        }
        block_later_requests();
        first_poll_ended().await;
    }
    attempt().await
}

async fn first_poll_ended() {
    poll_fn(|context| {
        if !is_first_poll() {
            return Poll::Ready(());
        }
        // `join_all` polls only the futures that were woken.
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
