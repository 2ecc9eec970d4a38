//! Tracks the partitions of a directory that need periodic work, so that idle partitions cost nothing.
//!
//! A partition adds itself to a list at its first change. Each periodic task first moves that list into one set for each kind of
//! [`Work`]. A partition stays in a set while it needs the work.

use std::collections::BTreeSet;

use milena_sync::Mutex;
use tokio::sync::Notify;

use crate::rpc::update_queue::Key;

/// The kinds of periodic work that only a change of the partition can make necessary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Work {
    FlushAndSweep,
    AdvanceRecoveryPoint,
    Compact,
    /// Applies a retention limit that was lowered.
    Trim,
    /// Copies the offsets to the checkpoint lines, once after each change.
    StoreOffsets,
}

impl Work {
    pub(crate) const ALL: [Self; 5] =
        [Self::FlushAndSweep, Self::AdvanceRecoveryPoint, Self::Compact, Self::Trim, Self::StoreOffsets];
}

#[derive(Debug, Default)]
pub(crate) struct Activity {
    pub(crate) changed: Mutex<Vec<Key>>,
    /// Indexed by [`Work`].
    pub(crate) due: Mutex<[BTreeSet<Key>; Work::ALL.len()]>,
    /// The partitions with a new suspect or damaged segment.
    pub(crate) reported: Mutex<BTreeSet<Key>>,
    pub(crate) on_report: Notify,
}

impl Activity {
    /// Records that a partition has changed, has been published in this directory, or has left it.
    pub(crate) fn add(&self, id: Key) {
        self.changed.lock().push(id);
    }
}
