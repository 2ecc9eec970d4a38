//! The operations of the model test. Each one acts on the replica as the broker does, and updates the model.

use milena_core::fetcher::FetchedRecords;
use milena_core::partition::Marker;
use milena_protocol::records::RecordBatch;
use milena_protocol::{ErrorCode, Offset, Records};

use super::Run;
use crate::replica::partition::tests::UNCHECKED;
use crate::replica::partition::{Isolation, ProduceOptions, TruncationTarget};
use crate::replica::registry::tests::TOPIC;
use crate::replica::registry::tests::dirs::DIR_PATHS;
use crate::replica::registry::tests::model::expected::{Batch, OLD};
use crate::replica::registry::tests::model::node::SegmentFile;
use crate::replica::registry::tests::model::read::consume;
use crate::replica::registry::tests::model::steps::{Kind, NewBatch, Operation};
use crate::replica::registry::{NewStart, Truncation};

const OPTIONS: ProduceOptions = ProduceOptions { acks_all: true, zstd_allowed: true, transaction: UNCHECKED };

impl Run {
    pub(super) fn operate(&self, operation: &Operation) {
        let (partitions, partition) = (self.node.borrow().partitions(), self.partition());
        let is_mirroring = self.expected.borrow().is_mirroring();
        if matches!(operation, Operation::Move) {
            // A move waits for an incomplete compacted copy.
            self.end_backup_job();
        }
        match operation {
            Operation::Produce(batches) if is_mirroring => self.mirror(batches),
            Operation::Produce(batches) => drop(batches.iter().try_for_each(|batch| self.produce(batch))),
            Operation::Promote { is_delayed } => self.promote(*is_delayed),
            Operation::Miss { count, has_own_retention } => self.miss(*count, *has_own_retention),
            Operation::Retry(producer) => self.retry(*producer),
            Operation::Fetch { batches, lag, gap } => self.fetch(batches, *lag, *gap),
            Operation::Truncate(count) => self.truncate(*count),
            Operation::DeleteRecords(retained) => self.delete_records(*retained),
            Operation::Retention => self.with_limit_check(|| self.apply_retention()),
            Operation::Trim => self.trim(),
            Operation::Compact => {
                self.allow_cleaning();
                self.with_limit_check(|| {
                    super::Node::in_sync(&partitions, || partitions.compact_dirtiest(1, &Default::default()))
                });
            }
            Operation::Upload => self.upload(),
            Operation::Offload => self.offload(),
            Operation::Collect => self.collect(),
            Operation::LoseCheckpoint { loses_remote_file } => self.lose_checkpoint(*loses_remote_file),
            Operation::BackUp { rounds, is_overdue } => {
                self.with_limit_check(|| self.back_up(*rounds, *is_overdue))
            }
            Operation::Journal(ticks) => self.journal(*ticks),
            Operation::AdvanceHorizon => self.advance_horizon(),
            Operation::StepClock(seconds) => self.step_clock(seconds * 1_000),
            Operation::LoseDisk => self.lose_disk(),
            Operation::Flush => {
                let end = partition.log_end_offset().0;
                if self.succeeded(partition.flush()).is_some() {
                    self.expected.borrow_mut().durable_end = end;
                }
            }
            Operation::Commit => _ = self.commit(),
            Operation::Maintain => {
                partitions.sync_topic_ids();
                partitions.flush_and_sweep();
                self.succeeded(partitions.write_recovery_points());
                self.succeeded(partitions.write_start_offsets());
                self.succeeded(partitions.write_high_watermarks());
            }
            Operation::Move if partition.future_dir().is_some() => {
                self.expected.borrow_mut().has_rebuilt_producers = true;
                partitions.advance_moves();
            }
            Operation::Move => {
                let target =
                    DIR_PATHS.into_iter().find(|path| !partition.dir().path.ends_with(path)).unwrap();
                if self.succeeded(partitions.move_replica(TOPIC, partition.index(), target)).is_some() {
                    self.await_copy();
                    assert!(
                        partition.log().has_other_replicas(),
                        "the moved log would replay damaged batches"
                    );
                }
            }
            Operation::Recreate => {
                self.node.borrow_mut().recreate_topic();
                self.reset_model();
            }
            Operation::Damage(_) => _ = self.repair(),
            Operation::Read => self.read(),
            Operation::Restart { stop, recreate } => self.restart(*stop, *recreate),
        }
    }

    /// Returns the successful value. Panics on an error unless a disk call has failed.
    pub(super) fn succeeded<T>(&self, result: Result<T, impl std::fmt::Debug>) -> Option<T> {
        result.inspect_err(|error| assert!(self.has_failed.get(), "error on a healthy disk: {error:?}")).ok()
    }

    fn produce(&self, new: &NewBatch) -> Option<()> {
        let partition = self.partition();
        let batch = self.expected.borrow_mut().push(new, 0, partition.progress().leader_epoch);
        let committed = partition.high_watermark();
        let appended = match new.kind {
            Kind::Marker { .. } => {
                partition.append_marker(&batch.bytes, Marker { coordinator_epoch: 0, has_own_epoch: false })
            }
            _ => self.send(&batch.bytes),
        };
        if appended == Err(ErrorCode::OutOfOrderSequenceNumber)
            && self.may_have_forgotten(new.kind, batch.base)
        {
            self.expected.borrow_mut().batches.pop();
            return None;
        }
        let Some(appended) = self.succeeded(appended) else {
            self.allow_end(batch.base);
            let is_undone = partition.log_end_offset().0 == batch.base;
            assert!(is_undone || !self.is_open(), "an open log keeps a rejected batch");
            return None;
        };
        assert_eq!(appended.base_offset.0, batch.base, "offset of an append");
        assert!(
            !self.topic.commits_appends || partition.high_watermark() == committed,
            "the only replica in sync commits a record before its sync"
        );
        self.commit_append()
    }

    pub(super) fn commit_append(&self) -> Option<()> {
        if self.topic.commits_appends && !self.is_nested.get() { self.commit() } else { Some(()) }
    }

    pub(super) fn commit(&self) -> Option<()> {
        let partition = self.partition();
        let end = partition.log_end_offset().0;
        self.succeeded(partition.dir().commit_now(partition.clone()))?;
        self.expected.borrow_mut().durable_end = end;
        Some(())
    }

    /// Returns true if the replica may have no state for a producer's batches below `end`.
    fn may_have_forgotten(&self, kind: Kind, end: i64) -> bool {
        let (expected, start) = (self.expected.borrow(), self.partition().local_start_offset().0);
        let mut remaining =
            expected.local_batches().iter().filter(|batch| batch.end() > start && batch.base < end);
        // As in Kafka, the cleaner keeps only the last batch of a producer, which a truncation can then remove.
        let is_cleaned = |batch: &Batch| batch.records.iter().all(|record| record.may_be_gone);
        expected.has_rebuilt_producers && remaining.all(|batch| batch.kind != kind || is_cleaned(batch))
    }

    pub(super) fn send(&self, batch: &RecordBatch) -> Result<crate::replica::partition::Appended, ErrorCode> {
        let records = batch.stamped(Offset::ZERO, batch.header().leader_epoch).into_bytes();
        self.partition().produce(records, OPTIONS).map_err(|rejection| rejection.code)
    }

    fn retry(&self, producer: u8) {
        let expected = self.expected.borrow().clone();
        let last = expected.local_batches().iter().rfind(|batch| batch.kind == Kind::Idempotent(producer));
        if let Some(last) = last.filter(|last| !self.may_have_forgotten(last.kind, last.end()))
            && let Some(appended) = self.succeeded(self.send(&last.bytes))
        {
            assert_eq!(appended.base_offset.0, last.base, "a retry is a duplicate");
        }
    }

    fn fetch(&self, batches: &[NewBatch], lag: usize, gap: i64) {
        let partition = self.partition();
        let (epoch, gap) = (partition.progress().leader_epoch, if self.topic.compact { gap } else { 0 });
        let mut expected = self.expected.borrow_mut();
        let offset = Offset(expected.end());
        let bytes: Vec<_> =
            batches.iter().map(|new| expected.push(new, gap, epoch).bytes.into_bytes()).collect();
        let high_watermark = Offset(expected.batches.iter().rev().nth(lag).map_or(0, |batch| batch.end()));
        drop(expected);
        let records = Records::Bytes(bytes.concat().into());
        let fetched = FetchedRecords { offset, records, high_watermark, log_start: Offset::ZERO };
        if self.succeeded(partition.append_fetched(fetched, epoch)).is_none() {
            self.allow_end(offset.0);
        } else {
            self.commit_append();
        }
    }

    fn truncate(&self, count: usize) {
        let (partitions, partition) = (self.node.borrow().partitions(), self.partition());
        let mut expected = self.expected.borrow_mut();
        let floor = expected.cleaned_end.max(expected.start_max).max(partition.local_start_offset().0);
        let ends = expected.batches.iter().rev().map(|batch| batch.end()).chain([0]).take(count + 1);
        let Some(end) = ends.filter(|end| *end >= floor).last() else { return };
        let (leader_epoch, target) = (partition.progress().leader_epoch, TruncationTarget::At(Offset(end)));
        let truncated = partitions.truncate(&[Truncation { partition, leader_epoch, target }]).remove(0);
        expected.has_rebuilt_producers = true;
        match self.succeeded(truncated) {
            Some(position) => expected.end_at(position.log_end.0, end..=end),
            // An open log must be unchanged.
            None if self.is_open() => {}
            None => self.allow_end(end),
        }
    }

    fn delete_records(&self, retained: i64) {
        let (partitions, partition) = (self.node.borrow().partitions(), self.partition());
        let offset = (partition.high_watermark().0 - retained).max(0);
        let Ok(offset) = partition.plan_new_start(Offset(offset)) else { return };
        let start_max = self.expected.borrow().start_max.max(offset.0);
        self.expected.borrow_mut().start_max = start_max;
        let moved = partitions.move_starts(vec![Ok(NewStart { partition, offset })]).remove(0);
        self.expected.borrow_mut().has_rebuilt_producers |= self.was_full.get();
        if let Some(start) = self.succeeded(moved) {
            assert!(start >= offset, "DeleteRecords returns {start} for {offset}");
            self.expected.borrow_mut().start_min = start.0;
        }
    }

    fn apply_retention(&self) {
        let (partitions, partition) = (self.node.borrow().partitions(), self.partition());
        let wanted = self.allow_retention();
        partitions.clean();
        self.expected.borrow_mut().has_rebuilt_producers |= self.was_full.get();
        if !self.has_failed.get() && partition.retention_limit().reached().is_none() {
            assert!(partition.log_start_offset().0 >= wanted, "retention keeps records below {wanted}");
            self.retained_start.update(|before| before.max(wanted));
        }
    }

    /// Returns the log start offset that Kafka's retention would produce now. Kafka applies the size limit first, then the age
    /// limit. A remote part is discarded only together with a segment that exceeds the size limit.
    pub(super) fn allow_retention(&self) -> i64 {
        if !self.topic.delete {
            return 0;
        }
        let partition = self.partition();
        let mut segments = self.node.borrow().segments(&partition.dir().path);
        let listed = partition.log().segment_count();
        segments.drain(..segments.len().saturating_sub(listed));
        let size =
            |segment: &SegmentFile| segment.batches.iter().map(|it| it.size_bytes() as u64).sum::<u64>();
        let ends: Vec<i64> =
            segments.iter().skip(1).map(|it| it.base).chain([partition.log_end_offset().0]).collect();
        let committed = ends.partition_point(|end| *end <= partition.high_watermark().0);
        let mut left: u64 = segments.iter().map(size).sum();
        let has_remote_part = partition.log_start_offset() < partition.local_start_offset();
        if has_remote_part && left == 0 {
            return 0;
        }
        let by_size = segments[..committed].iter().take_while(|segment| {
            left -= size(segment);
            self.topic.retention_bytes.is_some_and(|bytes| left >= bytes)
        });
        let below_start =
            ends[..ends.len() - 1].partition_point(|end| *end <= partition.log_start_offset().0);
        let by_size = by_size.count().max(below_start.min(committed));
        let by_age = segments[by_size..committed].iter().take_while(|segment| {
            let newest = segment.batches.iter().map(|batch| batch.header().max_timestamp).max();
            self.topic.has_retention_ms && !has_remote_part && newest == Some(OLD)
        });
        let start = (by_size + by_age.count()).checked_sub(1).map_or(0, |last| ends[last]);
        let mut expected = self.expected.borrow_mut();
        expected.start_max = expected.start_max.max(start);
        start
    }

    fn trim(&self) {
        self.allow_trim();
        let (partitions, partition) = (self.node.borrow().partitions(), self.partition());
        self.with_limit_check(|| partitions.trim(&partition));
        self.rewritten_start.update(|it| it.max(partition.log_start_offset().0));
        self.expected.borrow_mut().has_rebuilt_producers |= self.was_full.get();
    }

    /// Allows a log start at each committed batch from which the segments have at least `retention.bytes`.
    pub(super) fn allow_trim(&self) {
        self.allow_retention();
        let Some(bytes) = self.topic.retention_bytes.filter(|_| !self.topic.compact) else { return };
        let partition = self.partition();
        let segments = self.node.borrow().segments(&partition.dir().path);
        let mut kept = 0;
        let start = segments.iter().flat_map(|it| &it.batches).rev().find(|batch| {
            kept += batch.size_bytes() as u64;
            kept >= bytes && batch.header().base_offset <= partition.high_watermark()
        });
        let mut expected = self.expected.borrow_mut();
        expected.start_max = expected.start_max.max(start.map_or(0, |it| it.header().base_offset.0));
    }

    pub(super) fn allow_cleaning(&self) {
        let partition = self.partition();
        let (start, high_watermark) = (partition.log_start_offset().0, partition.high_watermark().0);
        if self.topic.compact {
            self.expected.borrow_mut().allow_cleaning(start, high_watermark, self.topic.drops_tombstones);
        }
    }

    fn read(&self) {
        let partition = self.partition();
        for isolation in [Isolation::Committed, Isolation::Uncommitted] {
            let start = partition.local_start_offset();
            match consume(&partition, isolation) {
                Err(ErrorCode::OffsetOutOfRange) if partition.log_start_offset() > start => {}
                Err(ErrorCode::OffsetMovedToTieredStorage) if partition.local_start_offset() > start => {}
                consumed => {
                    let Some(consumed) = self.succeeded(consumed) else { return };
                    consumed.compare(&self.expected.borrow(), partition.high_watermark().0);
                }
            }
        }
    }
}
