//! Lets other tasks run during a long loop over partitions.

/// The number of steps between two yields. A step should take a few microseconds at most.
const STEPS_MAX: usize = 256;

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
