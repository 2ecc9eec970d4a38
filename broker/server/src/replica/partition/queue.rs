//! The queue of a partition's writes. The writer threads of its log directory run them, one at a time and in order.
//!
//! The queue belongs to the partition, so a move to another directory keeps the order, and a slow log occupies only one thread.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::Partition;
use crate::disk_io::{Job, Pending};

/// `None` unless the partition waits for a writer thread or has one.
#[derive(Default)]
pub(super) struct WriteQueue(Mutex<Option<Vec<Job>>>);

impl WriteQueue {
    fn lock(&self) -> MutexGuard<'_, Option<Vec<Job>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Partition {
    /// Queues `write` behind the earlier writes of this partition.
    pub(crate) fn enqueue<T: Send + 'static>(
        self: &Arc<Self>,
        write: impl FnOnce(&Arc<Self>) -> T + Send + 'static,
    ) -> Pending<T> {
        let partition = self.clone();
        let queue = |job| {
            let mut queue = self.queue.lock();
            let was_idle = queue.is_none();
            queue.get_or_insert_default().push(job);
            drop(queue);
            if was_idle {
                self.schedule_writes();
            }
        };
        self.dir.load().io.submit(move || write(&partition), queue)
    }

    fn schedule_writes(self: &Arc<Self>) {
        let partition = self.clone();
        self.dir.load().io.write(Box::new(move || partition.run_writes()));
    }

    fn run_writes(self: &Arc<Self>) {
        let jobs = self.queue.lock().replace(Vec::new());
        jobs.into_iter().flatten().for_each(|job| job());
        // Writes that arrived in the meantime wait behind the other partitions.
        let is_idle = self.queue.lock().take_if(|jobs| jobs.is_empty()).is_some();
        if !is_idle {
            self.schedule_writes();
        }
    }
}
