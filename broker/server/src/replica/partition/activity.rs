//! Tells the log directory that a partition has changed, and decides which periodic work the partition needs.

use std::sync::atomic::Ordering;

use super::Partition;
use super::open::CHECKPOINT_BYTES;
use crate::replica::log_dir::Work;

impl Partition {
    /// Must follow each change of a checkpointed offset, or of a value that [`Partition::needs`] reads.
    pub(crate) fn mark_changed(&self) {
        if self.is_unchanged.swap(false, Ordering::AcqRel) {
            self.dir.load().activity.add(self.id());
        }
    }

    /// The caller sees all earlier changes, and the next change is reported again.
    pub(crate) fn mark_unchanged(&self) {
        self.is_unchanged.swap(true, Ordering::AcqRel);
    }

    /// Returns true if `work` is due, or can become due without a further change.
    pub(crate) fn needs(&self, work: Work) -> bool {
        let log = self.log();
        match work {
            Work::FlushAndSweep => {
                log.recovery_point() < log.active_base_offset()
                    || self.lock().awaits_sync()
                    || log.durable_end() < log.end_offset() && self.config.load().flush_ms < i64::MAX
                    || log.has_pending_deletes()
                    || self.producer_count() > 0 && log.lacks_snapshot()
            }
            Work::AdvanceRecoveryPoint => {
                let unchecked = log.unchecked_bytes();
                unchecked >= CHECKPOINT_BYTES || unchecked != self.unchecked_bytes.load(Ordering::Relaxed)
            }
            Work::Compact => {
                self.config.load().cleanup_compact
                    && log.segment_count() > 1
                    && self.cleaner().cleaned_to() != log.active_base_offset()
            }
            Work::Trim => self.trim.is_due.load(Ordering::Acquire),
            Work::StoreOffsets => true,
        }
    }
}
