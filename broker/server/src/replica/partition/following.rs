//! What a replica knows of its place among the others: whether it is in sync, and whether its log may be old. `registry::doubt` has
//! the rules.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use milena_core::fetcher::FetchedRecords;
use milena_protocol::records::batches;
use milena_protocol::{NodeId, Offset, Records};
use milena_storage::log::gaps;
use milena_storage::{Log, StorageError};
use milena_sync::Mutex;

use super::{FollowerPosition, Partition};

#[derive(Debug, Default)]
pub(crate) struct Following {
    is_in_sync: AtomicBool,
    is_successor: AtomicBool,
    /// True while the log may be older than the tombstones and markers that the leader has removed.
    is_unconfirmed: AtomicBool,
    /// Set if an old copy may have been written over segments without tombstones. The log is consistent up to this offset.
    mixed_after: Mutex<Option<Offset>>,
    /// For a mixed copy, the replicas whose logs may be right where this one is not, with their ends. An unknown end is the largest.
    awaited: Mutex<BTreeMap<NodeId, Offset>>,
    /// True until a log leads that only a comparison or an unclean election can choose.
    pub(crate) awaits_election: AtomicBool,
    /// Counts the fetches that a leader has failed with KAFKA_STORAGE_ERROR.
    pub(crate) storage_errors: AtomicU8,
}

impl Following {
    pub(crate) fn of(partition: &Partition) -> &Self {
        &partition.following
    }

    /// `is_successor` is true if a reassignment will leave this replica as the only one.
    pub(crate) fn store(&self, is_in_sync: bool, is_successor: bool) {
        self.is_in_sync.store(is_in_sync, Ordering::Relaxed);
        self.is_successor.store(is_successor, Ordering::Relaxed);
    }

    /// Confirms the log, unless it awaits a replica for which `is_awaited` returns true.
    pub(crate) fn confirm_unless(&self, is_awaited: impl Fn(NodeId) -> bool) {
        let mut awaited = self.awaited.lock();
        awaited.retain(|node, _| is_awaited(*node));
        self.is_unconfirmed.fetch_and(!awaited.is_empty(), Ordering::Relaxed);
    }

    /// Returns true if this log leads only until another replica has its later records.
    pub(crate) fn awaits_replica(&self) -> bool {
        self.is_unconfirmed() && !self.awaited.lock().is_empty()
    }

    pub(crate) fn require_confirmation(&self) {
        self.is_unconfirmed.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_unconfirmed(&self) -> bool {
        self.is_unconfirmed.load(Ordering::Relaxed)
    }

    /// Returns an offset if the log must be copied again before it follows a leader.
    pub(crate) fn mixed_after(&self) -> Option<Offset> {
        self.mixed_after.lock().filter(|_| self.is_unconfirmed())
    }

    pub(crate) fn set_mixed(&self, after: Offset, awaited: impl Iterator<Item = NodeId>) {
        *self.mixed_after.lock() = Some(after);
        *self.awaited.lock() = awaited.map(|node| (node, Offset(i64::MAX))).collect();
    }

    /// Lets a mixed log follow without a new copy.
    pub(crate) fn keep(&self) {
        *self.mixed_after.lock() = None;
        self.awaited.lock().clear();
    }

    /// Returns true if the log must be copied again, because it may have records whose tombstones or markers `fetched` lacks. A log
    /// that has reached the high watermark is confirmed, because the leader can add it to the ISR.
    pub(crate) fn is_outdated_by(&self, fetched: &FetchedRecords) -> bool {
        if !self.is_unconfirmed() {
            return false;
        }
        let is_behind = fetched.offset < fetched.high_watermark;
        self.is_unconfirmed.store(is_behind, Ordering::Relaxed);
        let Records::Bytes(bytes) = &fetched.records else { return false };
        let end = batches(bytes.clone()).map_while(Result::ok).last().map(|it| it.header().next_offset());
        is_behind && end.is_some_and(|end| !gaps(bytes, fetched.offset..end).is_empty())
    }

    pub(crate) fn is_in_sync(&self) -> bool {
        self.is_in_sync.load(Ordering::Relaxed)
    }

    pub(super) fn is_successor(&self) -> bool {
        self.is_successor.load(Ordering::Relaxed)
    }
}

/// The steps for a log that may have the segments of an old copy.
pub(crate) struct Mixed<'a>(pub(crate) &'a Partition);

impl Mixed<'_> {
    /// See [`Log::mark_mixed`]. Call it before the replica has a role. Blocks.
    pub(crate) fn mark(&self, proven_end: Option<Offset>) -> Result<Option<Offset>, StorageError> {
        self.0.log().mark_mixed(proven_end)
    }

    /// Like [`Following::confirm_unless`], for a leader that awaits a replica.
    pub(crate) fn await_only(&self, is_awaited: impl Fn(NodeId) -> bool) {
        self.0.following.confirm_unless(is_awaited);
        if !self.0.following.awaits_replica() {
            tracing::warn!(partition = %self.0.name(), "no other replica can replace this restored log; if it has old segments, their deleted keys return");
        }
    }

    /// Returns true if a follower may copy this leader's records. While replicas are awaited, only the one with the longest log may,
    /// so that it takes only the records that no other replica has.
    pub(crate) fn admits(&self, position: &FollowerPosition) -> bool {
        if !self.0.following.awaits_replica() {
            return true;
        }
        let start = position.log_start.max(self.0.log_start_offset());
        let (node, end) = (position.follower.node, Some(position.offset).filter(|it| *it > start));
        self.await_only(|it| it != node || end.is_some());
        let mut awaited = self.0.following.awaited.lock();
        let own = awaited.get_mut(&node).zip(end).map(|(known, end)| *known = end).and(end);
        awaited.values().all(|it| Some(*it) <= own)
    }

    /// Makes later comparisons count all records of a mixed log that is about to lead. Blocks.
    pub(crate) fn prove(&self) {
        if self.0.with_dir_lock(|| self.0.change_log(Log::prove_mixed)).is_err() {
            self.0.close_for("cannot change the marker of a restored log");
        }
    }

    /// Removes the marker of a mixed log once it is confirmed. The next change of the partition repeats a failed call. Blocks.
    pub(crate) fn unmark(&self) {
        if self.0.log().is_marked_mixed() && !self.0.following.is_unconfirmed() {
            self.0.with_dir_lock(|| self.0.change_log(Log::unmark_mixed)).ok();
        }
    }
}
