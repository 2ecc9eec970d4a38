//! Lets other tasks and threads run during long work.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// The number of steps between two yields. A step should take a few microseconds at most.
const STEPS_MAX: usize = 256;

/// The time for which background work runs between two yields of its thread.
const THREAD_TURN: Duration = Duration::from_micros(100);
/// A loop outside [`yielding`] no longer yields after this time, because other threads may wait for its locks.
const YIELDING_TIME_MAX: Duration = Duration::from_millis(100);

thread_local! {
    /// The time of the next yield, inside [`yielding`].
    static YIELDS_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Yields the CPU if `due` has passed, and returns the next such time. On a busy machine a yield takes long. The next turn is then
/// longer too, so that the work is not starved.
fn yield_after(due: Instant) -> Instant {
    let before = Instant::now();
    if before < due {
        return due;
    }
    std::thread::yield_now();
    let after = Instant::now();
    after + THREAD_TURN.max((after - before) / 2)
}

/// For a long loop on a blocking thread. The kernel can otherwise keep a network thread waiting for milliseconds.
pub(crate) fn with_yields<T>(items: impl Iterator<Item = T>) -> impl Iterator<Item = T> {
    let mut due = Instant::now() + THREAD_TURN;
    let end = due + YIELDING_TIME_MAX;
    items.inspect(move |_| match YIELDS_AT.get() {
        // With two timers, each yield would use up the turn of the other.
        Some(_) => yield_if_due(),
        None if due < end => due = yield_after(due),
        None => {}
    })
}

/// Like [`with_yields`], for work that calls [`yield_if_due`].
pub(crate) fn yielding<T>(work: impl FnOnce() -> T) -> T {
    YIELDS_AT.set(Some(Instant::now() + THREAD_TURN));
    let result = work();
    YIELDS_AT.set(None);
    result
}

/// Does nothing outside [`yielding`].
pub(crate) fn yield_if_due() {
    YIELDS_AT.set(YIELDS_AT.get().map(yield_after));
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
