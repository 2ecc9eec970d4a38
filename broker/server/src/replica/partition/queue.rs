//! The queue of a partition's writes. The writer threads of its log directory run them, one at a time and in order.
//!
//! The queue belongs to the partition, so a move to another directory keeps the order, and a slow log occupies only one thread.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use milena_sync::Mutex;

use super::Partition;
use crate::disk_io::{Job, Pending};
use crate::runtime::task;

/// `None` unless the partition waits for a writer thread or has one.
#[derive(Default)]
pub(super) struct WriteQueue(Mutex<Option<Vec<Job>>>);

impl WriteQueue {
    /// Returns true if the queue was idle, and now needs a writer thread.
    fn push(&self, job: Job) -> bool {
        let mut jobs = self.0.lock();
        let was_idle = jobs.is_none();
        jobs.get_or_insert_default().push(job);
        was_idle
    }

    /// Runs the queued writes. Returns true if more have arrived in the meantime.
    fn run(&self) -> bool {
        let jobs = self.0.lock().replace(Vec::new());
        debug_assert!(jobs.is_some(), "an idle queue has no writer thread");
        for job in jobs.into_iter().flatten() {
            // A panic must not leave the queue without a thread.
            catch_unwind(AssertUnwindSafe(task::report_panic("log writer", job))).ok();
        }
        self.0.lock().take_if(|jobs| jobs.is_empty()).is_none()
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
            if self.queue.push(job) {
                self.schedule_writes();
            }
        };
        self.dir.load().io.submit(move || write(&partition), queue)
    }

    /// Like [`Partition::enqueue`], for a read that no write may overlap.
    pub(crate) fn enqueue_read<T: Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Pending<T> {
        self.enqueue(move |partition| {
            let _writes = partition.lock_writes();
            read(partition)
        })
    }

    fn schedule_writes(self: &Arc<Self>) {
        let partition = self.clone();
        self.dir.load().io.write(Box::new(move || {
            // Writes that arrived in the meantime wait behind the other partitions.
            if partition.queue.run() {
                partition.schedule_writes();
            }
        }));
    }
}

#[cfg(test)]
mod tests {
    use milena_protocol::records::{BatchBuilder, CodecBudget, NewRecord};
    use milena_protocol::{ErrorCode, ProducerEpoch, ProducerId};
    use milena_storage::MemDisk;

    use super::*;
    use crate::disk_io::DirStatus;
    use crate::replica::partition::tests::{UNCHECKED, mk_partition};
    use crate::replica::partition::{PendingAppend, ProduceOptions};
    use crate::runtime::clock::now;

    fn queue_batch(partition: &Arc<Partition>, producer: i64, sequence: i32) -> Option<PendingAppend> {
        let mut batch = BatchBuilder::default().producer(ProducerId(producer), ProducerEpoch(0), sequence);
        batch.push(NewRecord { timestamp: now(), ..NewRecord::default() });
        let options = ProduceOptions { acks_all: true, zstd_allowed: true, transaction: UNCHECKED };
        partition.queue_produced(batch.build().into_bytes(), options, &mut { CodecBudget::UNLIMITED }).ok()
    }

    #[tokio::test]
    async fn second_batch_of_a_producer_does_not_overtake_a_first_one_that_failed_in_a_stall() {
        let partition = mk_partition(&MemDisk::new(), |_| {});
        // No thread starts for a queue that is not idle.
        *partition.queue.0.lock() = Some(Vec::new());
        assert!(queue_batch(&partition, 1, 0).is_some());
        partition.dir().io.set_status(DirStatus { is_slow: true, is_stalled: true, is_unstable: true });
        assert!(queue_batch(&partition, 2, 0).is_none());
        partition.dir().io.set_status(DirStatus::default());
        partition.schedule_writes();
        for producer in [1, 2] {
            for (sequence, error) in [(1, Some(ErrorCode::OutOfOrderSequenceNumber)), (0, None), (1, None)] {
                let appended = queue_batch(&partition, producer, sequence).unwrap().wait().await.unwrap();
                assert_eq!(appended.err(), error);
            }
        }
    }

    #[tokio::test]
    async fn writes_continue_after_one_panics() {
        let partition = mk_partition(&MemDisk::new(), |_| {});
        let failed: Pending<()> = partition.enqueue(|_| panic!("a bug"));
        assert!(failed.wait().await.is_err());
        assert_eq!(partition.enqueue(|_| 1).wait().await, Ok(1));
    }
}
