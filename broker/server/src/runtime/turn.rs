//! Lets other tasks and threads run during a long loop over partitions.

use std::time::{Duration, Instant};

/// The number of steps between two yields. A step should take a few microseconds at most.
const STEPS_MAX: usize = 256;

/// The number of items between two yields of a thread.
const ITEMS_MAX: usize = 512;
/// A loop no longer yields after this time. On a busy machine each yield takes long, and other threads may wait for the loop.
const YIELDING_TIME_MAX: Duration = Duration::from_millis(100);

/// For a long loop on a blocking thread. The kernel can otherwise keep a network thread waiting for milliseconds.
pub(crate) fn with_yields<T>(items: impl Iterator<Item = T>) -> impl Iterator<Item = T> {
    let started_at = Instant::now();
    items.enumerate().map(move |(index, item)| {
        if (index + 1).is_multiple_of(ITEMS_MAX) && started_at.elapsed() < YIELDING_TIME_MAX {
            std::thread::yield_now();
        }
        item
    })
}

/// Counts the steps since the task last yielded.
#[derive(Default)]
pub(crate) struct Turn(usize);

impl Turn {
    /// Counts one step, and yields first if the task has made [`STEPS_MAX`] steps.
    pub(crate) async fn step(&mut self) {
        if self.0 == STEPS_MAX {
            self.0 = 0;
            tokio::task::yield_now().await;
        }
        self.0 += 1;
    }
}
