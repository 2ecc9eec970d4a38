//! The operations on a mirrored topic, and the markers and padding that its leader must add.

use milena_core::mirror::TopicState;
use milena_core::mirror::fetch::abort_markers;
use milena_protocol::{ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId};

use super::Run;
use crate::mirror::log::{MirroredLog, MirroredRecords};
use crate::replica::registry::tests::model::expected::PADDING;
use crate::replica::registry::tests::model::node::{OTHER, THIS};
use crate::replica::registry::tests::model::steps::{Kind, NewBatch};

/// The largest gap between two batches of a mirrored log.
const GAP_MAX: i64 = (1 << 30) - 1;

impl Run {
    /// Appends the batches as the result of one fetch from the source.
    pub(super) fn mirror(&self, new: &[NewBatch]) {
        let partition = self.partition();
        if partition.config().mirror.clone().unwrap().state == TopicState::Stopped {
            return;
        }
        let (offset, epoch) = (partition.log_end_offset(), partition.progress().leader_epoch);
        let push = |new: &NewBatch| {
            let gap = if new.records.len() == 1 { self.topic.mirror_gap.unwrap() } else { 0 };
            let gap = self.expect_padding(gap, epoch);
            let batch = self.expected.borrow_mut().push(new, gap, epoch);
            batch.bytes.stamped(Offset(batch.base), LeaderEpoch(1_000))
        };
        let batches: Vec<_> = new.iter().map(push).collect();
        assert_eq!(self.send(&batches[0]), Err(ErrorCode::PolicyViolation));
        let records = MirroredRecords { offset, batches, skip_to: None, source_start: Offset::ZERO };
        if self.succeeded(MirroredLog(&partition).append_blocking(records, epoch)).is_none() {
            self.allow_end(offset.0);
        } else {
            self.commit_append();
        }
    }

    /// Continues at the source's log start, with the two appends that the fetcher makes.
    pub(super) fn miss(&self, count: i64, has_own_retention: bool) {
        let partition = self.partition();
        let (offset, epoch) = (partition.log_end_offset(), partition.progress().leader_epoch);
        if partition.config().mirror.clone().unwrap().state >= TopicState::Stopped || offset == Offset::ZERO {
            return;
        }
        let producers = self.expect_aborts(epoch);
        let start = Offset(self.expected.borrow().end() + count);
        let batches = abort_markers(producers.into_iter(), offset..start);
        for (expected, marker) in
            self.expected.borrow_mut().batches.iter_mut().rev().zip(batches.iter().rev())
        {
            expected.bytes = marker.stamped(Offset(expected.base), epoch);
        }
        self.expect_end(start.0, epoch);
        let starts = [if batches.is_empty() { start } else { offset }, start];
        let [first, second] = if has_own_retention { [Offset::ZERO; 2] } else { starts };
        let start_max = self.expected.borrow().start_max.max(second.0);
        self.expected.borrow_mut().start_max = start_max;
        for records in [
            MirroredRecords { offset, batches, skip_to: Some(start), source_start: first },
            MirroredRecords { offset: start, batches: Vec::new(), skip_to: None, source_start: second },
        ] {
            if self.succeeded(MirroredLog(&partition).append_blocking(records, epoch)).is_none() {
                return self.allow_end(offset.0);
            }
            // The log start cannot pass the high watermark.
            if self.commit_append().is_none() {
                return;
            }
        }
        assert!(partition.log_start_offset() >= second, "the copy keeps records below the source's start");
    }

    pub(super) fn promote(&self, is_delayed: bool) {
        if !self.expected.borrow().is_mirroring() {
            return;
        }
        let partition = self.partition();
        let (offset, epoch) = (partition.log_end_offset(), partition.progress().leader_epoch);
        self.node.borrow_mut().configure("mirror.state", "stopped");
        self.node.borrow().publish();
        self.expect_aborts(epoch);
        if self.succeeded(MirroredLog(&partition).stop_blocking(epoch)).is_none() {
            return self.allow_end(offset.0);
        }
        self.complete_flush();
        let Some(end) = self.succeeded(MirroredLog(&partition).final_end().ok_or("the end is not final"))
        else {
            return;
        };
        self.expected.borrow_mut().mirror_end = end.0;
        if is_delayed {
            self.node.borrow_mut().elect(OTHER);
        } else {
            self.store_promotion();
            self.node.borrow().publish();
        }
    }

    /// Elects this replica. A delayed promotion arrives in the same image.
    pub(super) fn lead_promoted(&self) {
        let epoch = LeaderEpoch(self.node.borrow().assigned().leader_epoch.0 + 1);
        self.expect_aborts(epoch);
        let end = Offset(self.expected.borrow().mirror_end);
        self.expect_end(end.0, epoch);
        self.store_promotion();
        self.node.borrow_mut().elect(THIS);
        for producer in self.partition().producers() {
            let offsets = [producer.last_batch.map(|it| it.last_offset), producer.transaction_start];
            assert!(
                offsets.iter().flatten().all(|offset| *offset >= end),
                "state of the source: {producer:?}"
            );
        }
    }

    pub(super) fn is_promoted(&self) -> bool {
        self.topic.mirror_gap.is_some() && !self.expected.borrow().is_mirroring()
    }

    fn store_promotion(&self) {
        let mut node = self.node.borrow_mut();
        node.configure("mirror.end.0", &self.expected.borrow().mirror_end.to_string());
        node.configure("mirror.state", "promoted");
    }

    /// The replica selects the transactions, because it may no longer track one whose records are deleted. The comparison of the
    /// last stable offset detects any other omission.
    fn expect_aborts(&self, epoch: LeaderEpoch) -> Vec<(ProducerId, ProducerEpoch)> {
        let (mut expected, mut open) = (self.expected.borrow_mut(), self.partition().producers());
        open.retain(|it| it.transaction_start.is_some_and(|start| start.0 < expected.mirror_end));
        open.sort_by_key(|it| it.transaction_start);
        for entry in &open {
            let kind = Kind::Marker { producer: entry.producer_id.0.try_into().unwrap(), commits: false };
            expected.push(&NewBatch { kind, records: Vec::new(), is_old: false }, 0, epoch);
        }
        open.iter().map(|it| (it.producer_id, it.epoch)).collect()
    }

    /// Adds the padding that extends the log to `end`.
    fn expect_end(&self, end: i64, epoch: LeaderEpoch) {
        let missing = end - self.expected.borrow().end();
        if missing > 0 {
            let gap = self.expect_padding(missing - 1, epoch);
            self.expected.borrow_mut().push(&PADDING, gap, epoch);
        }
    }

    /// Adds the padding inside a gap at the log end. Returns the rest of the gap.
    fn expect_padding(&self, mut gap: i64, epoch: LeaderEpoch) -> i64 {
        let (mut expected, position) = (self.expected.borrow_mut(), self.partition().position().unwrap());
        if gap > 0 && position.last_epoch != epoch && position.log_end.0 == expected.end() {
            expected.push(&PADDING, 0, epoch);
            gap -= 1;
        }
        while gap > GAP_MAX {
            expected.push(&PADDING, GAP_MAX, epoch);
            gap -= GAP_MAX + 1;
        }
        gap
    }
}
