//! A sum of the amounts that are in use.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

/// Clones share the sum.
#[derive(Debug, Clone, Default)]
pub(crate) struct Usage(Arc<AtomicUsize>);

/// Counts an amount until it is dropped.
pub(crate) struct UsageGuard(Usage, usize);

impl Usage {
    pub(crate) fn get(&self) -> usize {
        self.0.load(SeqCst)
    }

    pub(crate) fn add(&self, amount: usize) -> UsageGuard {
        self.0.fetch_add(amount, SeqCst);
        UsageGuard(self.clone(), amount)
    }
}

impl Drop for UsageGuard {
    fn drop(&mut self) {
        self.0.0.fetch_sub(self.1, SeqCst);
    }
}
