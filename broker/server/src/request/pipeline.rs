//! What becomes of a request that would be refused ahead of its turn.
//!
//! Requests are started while others before them are unanswered. What stands against one may be over when its turn comes;
//! told so late, its client has sent more behind it, which would be taken then: out of order. Apache Kafka looks at a
//! request when those before it are answered. So does, here, whoever would refuse one: it waits for the turn of the request,
//! and looks again; nothing behind it is started meanwhile.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Whether a request was started ahead of its turn.
#[derive(Debug, Clone, Default)]
pub(crate) enum Turn {
    /// All before it are answered.
    #[default]
    Come,
    /// Not all are. It says here that it waits for that.
    Ahead(Arc<AtomicBool>),
}

impl Turn {
    /// Waits until all before it are answered. To be asked in the first poll of a handler. Yields whether that was to wait
    /// for.
    pub(crate) async fn comes(&self) -> bool {
        let Self::Ahead(is_awaited) = self else { return false };
        is_awaited.store(true, Ordering::Relaxed);
        // After its first poll a handler is polled only once it is the first.
        futures::pending!();
        is_awaited.store(false, Ordering::Relaxed);
        true
    }
}

/// The turns of a connection.
#[derive(Debug, Default)]
pub(crate) struct Turns(Arc<AtomicBool>);

impl Turns {
    /// Of the next request.
    pub(crate) fn next(&self, is_first: bool) -> Turn {
        if is_first { Turn::Come } else { Turn::Ahead(self.0.clone()) }
    }

    /// The request that was started last waits for its turn.
    pub(crate) fn is_awaited(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
