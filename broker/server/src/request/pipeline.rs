//! Keeps pipelined requests in order when one of them would be rejected early.
//!
//! A request starts while earlier requests of its connection are still pending. If it is rejected at that point, the cause may be
//! gone by the time the rejection is sent. The client's later requests would then be accepted, out of order. Apache Kafka avoids
//! this by processing a request only after the earlier ones have completed. Here, a handler that would reject a request waits for
//! the earlier requests and then checks again. No later request starts in the meantime.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The position of a request in its connection's pipeline at the time it started.
#[derive(Debug, Clone, Default)]
pub(crate) enum PipelinePosition {
    /// All earlier requests have completed.
    #[default]
    First,
    /// Earlier requests are still pending. The handler sets the flag while it waits for them.
    Queued(Arc<AtomicBool>),
}

impl PipelinePosition {
    /// Waits until all earlier requests have completed. Returns true if it had to wait. Must be called in the first poll of a
    /// handler.
    pub(crate) async fn wait_until_first(&self) -> bool {
        let Self::Queued(is_awaited) = self else { return false };
        is_awaited.store(true, Ordering::Relaxed);
        // After its first poll, a handler is polled again only when it is at the front of the queue.
        futures::pending!();
        is_awaited.store(false, Ordering::Relaxed);
        true
    }
}

/// The request pipeline of a connection.
#[derive(Debug, Default)]
pub(crate) struct Pipeline(Arc<AtomicBool>);

impl Pipeline {
    /// Returns the position of the next request.
    pub(crate) fn next(&self, is_first: bool) -> PipelinePosition {
        if is_first { PipelinePosition::First } else { PipelinePosition::Queued(self.0.clone()) }
    }

    /// Returns true if the most recently started request is waiting for the earlier ones.
    pub(crate) fn is_blocked(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
