//! Tracks the age of the oldest running disk call, without a lock or a clock.
//!
//! Age is counted in ticks of the monitor. A process that was paused therefore does not mistake the pause for a stall.

use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

/// The age stops growing one tick below this number.
pub(super) const SLOTS: usize = 32;

/// Counts the running calls by the tick in which they started.
#[derive(Debug, Default)]
pub(super) struct RunningCalls {
    current: AtomicUsize,
    counts: [AtomicU32; SLOTS],
}

struct RunningCall<'a>(&'a AtomicU32);

impl Drop for RunningCall<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl RunningCalls {
    pub(super) fn track<T>(&self, call: impl FnOnce() -> T) -> T {
        let count = &self.counts[self.current.load(Ordering::Relaxed)];
        count.fetch_add(1, Ordering::Relaxed);
        let _running = RunningCall(count);
        call()
    }

    /// Ends a tick. Returns the number of whole ticks for which the oldest call has been running.
    pub(super) fn tick(&self) -> usize {
        let current = self.current.load(Ordering::Relaxed);
        let has_calls =
            |age: &usize| self.counts[(current + SLOTS - age) % SLOTS].load(Ordering::Relaxed) > 0;
        let oldest = (0..SLOTS).rev().find(has_calls).unwrap_or(0);
        if oldest < SLOTS - 1 {
            self.current.store((current + 1) % SLOTS, Ordering::Relaxed);
        }
        oldest
    }
}
