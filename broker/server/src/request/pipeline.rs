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
pub(crate) enum Turn {
    /// All earlier requests have completed.
    #[default]
    Come,
    /// Earlier requests are still pending. The handler sets the flag while it waits for them.
    Ahead(Arc<AtomicBool>),
}

impl Turn {
    /// Waits until all earlier requests have completed. Returns true if it had to wait. Must be called in the first poll of a
    /// handler.
    pub(crate) async fn comes(&self) -> bool {
        let Self::Ahead(is_awaited) = self else { return false };
        is_awaited.store(true, Ordering::Relaxed);
        // After its first poll, a handler is polled again only when it is at the front of the queue.
        futures::pending!();
        is_awaited.store(false, Ordering::Relaxed);
        true
    }
}

/// The request pipeline of a connection.
#[derive(Debug, Default)]
pub(crate) struct Turns(Arc<AtomicBool>);

impl Turns {
    /// Returns the position of the next request.
    pub(crate) fn next(&self, is_first: bool) -> Turn {
        if is_first { Turn::Come } else { Turn::Ahead(self.0.clone()) }
    }

    /// Returns true if the most recently started request is waiting for the earlier ones.
    pub(crate) fn is_awaited(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
