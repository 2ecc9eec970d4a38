//! The model: a list of the log's batches, and the offsets and records that readers must get.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use milena_protocol::messages::control_records::EndTxnMarker;
use milena_protocol::records::{BatchBuilder, ControlRecordType, NewRecord, RecordBatch};
use milena_protocol::{LeaderEpoch, Message as _, Offset, ProducerEpoch, ProducerId, Timestamp};

use super::steps::{Kind, NewBatch, PRODUCERS, Topic};
use crate::object_storage::chunk::BuiltChunk;

/// The timestamp of records that are older than `retention.ms`.
pub(super) const OLD: Timestamp = Timestamp(1_000);
pub(super) const PADDING: NewBatch = NewBatch { kind: Kind::Plain, records: Vec::new(), is_old: true };

#[derive(Debug, Clone)]
pub(super) struct Batch {
    pub(super) kind: Kind,
    pub(super) base: i64,
    pub(super) epoch: LeaderEpoch,
    pub(super) bytes: RecordBatch,
    /// Empty for a marker.
    pub(super) records: Vec<Record>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Record {
    pub(super) key: u8,
    /// Unique in a case. `None` is a tombstone.
    pub(super) value: Option<u32>,
    /// True if a cleaning was allowed to remove the record.
    pub(super) may_be_gone: bool,
    /// True if a cleaning has removed the record, and damage has then truncated a later record with its key.
    pub(super) has_lost_replacement: bool,
}

/// The outcome of the transaction of a batch. A batch outside of transactions is committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Open,
    Committed,
    Aborted,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Expected {
    /// Deleted batches stay in the list.
    pub(super) batches: Vec<Batch>,
    /// An acknowledged DeleteRecords removed the records below this offset.
    pub(super) start_min: i64,
    /// Retention and DeleteRecords were allowed to remove the records below this offset.
    pub(super) start_max: i64,
    /// The records below this offset survive a power loss.
    pub(super) durable_end: i64,
    /// The high watermark at the last cleaning. No leader truncates below it.
    pub(super) cleaned_end: i64,
    /// A marker that a cleaning relied on was lost, so its transaction is open again.
    pub(super) has_lost_cleaned_marker: bool,
    /// The producer state may have been rebuilt from only the remaining batches.
    pub(super) has_rebuilt_producers: bool,
    pub(super) next_value: u32,
    /// The batches below this offset are from the source of a mirror.
    pub(super) mirror_end: i64,
    /// The objects of a tiered topic.
    pub(super) chunks: Vec<BuiltChunk>,
}

impl Batch {
    pub(super) fn end(&self) -> i64 {
        self.bytes.header().next_offset().0
    }
}

impl Expected {
    pub(super) fn new(topic: Topic) -> Self {
        Self { mirror_end: if topic.mirror_gap.is_some() { i64::MAX } else { 0 }, ..Self::default() }
    }

    pub(super) fn is_mirroring(&self) -> bool {
        self.mirror_end == i64::MAX
    }

    /// Returns the batches of this cluster's producers.
    pub(super) fn local_batches(&self) -> &[Batch] {
        &self.batches[self.batches.partition_point(|batch| batch.base < self.mirror_end)..]
    }

    pub(super) fn end(&self) -> i64 {
        self.batches.last().map_or(0, Batch::end)
    }

    /// Adds a batch after a gap of offsets.
    pub(super) fn push(&mut self, new: &NewBatch, gap: i64, epoch: LeaderEpoch) -> Batch {
        let (base, timestamp) =
            (self.end() + gap, if new.is_old { OLD } else { crate::runtime::clock::now() });
        let builder = BatchBuilder::default().base_offset(Offset(base)).leader_epoch(epoch);
        // The source has the same producer ids. Its coordinator and one producer of each kind have higher epochs.
        let is_source = self.is_mirroring();
        let producer_epoch = |producer: u8| ProducerEpoch(if is_source { producer.into() } else { 0 });
        let earlier = if is_source { &self.batches[..] } else { self.local_batches() };
        let sequence = earlier.iter().filter(|it| it.kind == new.kind).map(|it| it.records.len());
        let sequence = i32::try_from(sequence.sum::<usize>()).unwrap();
        let id = |producer: u8| ProducerId(producer.into());
        let mut builder = match new.kind {
            Kind::Plain => builder,
            Kind::Idempotent(producer) => {
                builder.producer(id(PRODUCERS + producer), producer_epoch(producer), sequence)
            }
            Kind::Transactional(producer) => {
                builder.producer(id(producer), producer_epoch(producer), sequence).transactional()
            }
            Kind::Marker { producer, .. } => {
                builder.producer(id(producer), producer_epoch(producer), -1).transactional()
            }
        };
        let mut records = Vec::new();
        if let Kind::Marker { commits, .. } = new.kind {
            let kind = if commits { ControlRecordType::Commit } else { ControlRecordType::Abort };
            builder.push_control(
                kind,
                timestamp,
                &EndTxnMarker { coordinator_epoch: is_source.into() }.to_versioned_bytes(0),
            );
        } else {
            for (key, is_tombstone) in new.records.iter().copied() {
                self.next_value += 1;
                let value = (!is_tombstone).then_some(self.next_value);
                let bytes = value.map(u32::to_be_bytes);
                let (key_bytes, value_bytes) = (Some(&[key][..]), bytes.as_ref().map(|it| &it[..]));
                builder.push(NewRecord { timestamp, key: key_bytes, value: value_bytes, headers: &[] });
                records.push(Record { key, value, may_be_gone: false, has_lost_replacement: false });
            }
        }
        let batch = Batch { kind: new.kind, base, epoch, bytes: builder.build(), records };
        self.batches.push(batch.clone());
        batch
    }

    /// Adds a deleted batch that ends at `start`, if a gap precedes that offset. An empty log can end there.
    pub(super) fn fill_gap_before(&mut self, start: i64) {
        let index = self.batches.partition_point(|batch| batch.end() < start);
        if let Some(next) = self.batches.get(index).filter(|next| (1..=next.base).contains(&start)) {
            let batch = Self::default().push(&PADDING, start - 1, next.epoch);
            self.batches.insert(index, batch);
        }
    }

    /// Sets the model's end to the actual log end, after an operation that may have completed only partly.
    pub(super) fn end_at(&mut self, end: i64, allowed: RangeInclusive<i64>) {
        assert!(allowed.contains(&end), "the log ends at {end}, not in {allowed:?}");
        // A cleaning may have removed a producer's earlier batches, because its last batch was still there.
        self.has_rebuilt_producers |= end < self.end() && self.cleaned_end > 0;
        let mut lost = self.batches.iter().filter(|batch| (end..self.cleaned_end).contains(&batch.base));
        self.has_lost_cleaned_marker |= lost.any(|batch| matches!(batch.kind, Kind::Marker { .. }));
        self.batches.retain(|batch| batch.end() <= end);
        assert_eq!(self.end(), end, "the log ends after a batch");
        for offset in [&mut self.start_min, &mut self.start_max, &mut self.durable_end, &mut self.cleaned_end]
        {
            *offset = end.min(*offset);
        }
    }

    /// Returns the keys from `offset` on whose records a cleaning may have taken as replacements.
    pub(super) fn cleaned_keys_from(&self, offset: i64) -> Vec<u8> {
        let batches = self.batches.iter().filter(|batch| (offset..self.cleaned_end).contains(&batch.base));
        batches.flat_map(|batch| &batch.records).map(|record| record.key).collect()
    }

    /// Marks the records with these keys that the log no longer has.
    pub(super) fn lose_replacements(&mut self, keys: &[u8], is_in_log: impl Fn(i64) -> bool) {
        for batch in &mut self.batches {
            for (offset, record) in (batch.base..).zip(&mut batch.records) {
                record.has_lost_replacement |= keys.contains(&record.key) && !is_in_log(offset);
            }
        }
    }

    /// Returns the outcome of the batch at `index`, based on the markers below the high watermark.
    pub(super) fn outcome(&self, index: usize, high_watermark: i64) -> Outcome {
        let Kind::Transactional(writer) = self.batches[index].kind else { return Outcome::Committed };
        let later = self.batches[index..].iter().take_while(|batch| batch.end() <= high_watermark);
        let mut outcomes = later.filter_map(|batch| match batch.kind {
            Kind::Marker { producer, commits: true } if producer == writer => Some(Outcome::Committed),
            Kind::Marker { producer, commits: false } if producer == writer => Some(Outcome::Aborted),
            _ => None,
        });
        outcomes.next().unwrap_or(Outcome::Open)
    }

    /// Returns the first offset of an open transaction among the batches that end after `start`, or else the high watermark.
    pub(super) fn stable_end(&self, start: i64, high_watermark: i64) -> i64 {
        let is_open = |index: &usize| {
            self.batches[*index].end() > start && self.outcome(*index, high_watermark) == Outcome::Open
        };
        let first = (0..self.batches.len()).find(is_open).map(|index| self.batches[index].base);
        first.unwrap_or(high_watermark).min(high_watermark)
    }

    /// Marks the records that a cleaning may remove now.
    pub(super) fn allow_cleaning(&mut self, start: i64, high_watermark: i64, drops_tombstones: bool) {
        self.cleaned_end = self.cleaned_end.max(high_watermark);
        let stable_end = self.stable_end(start, high_watermark);
        let mut has_later_value = BTreeMap::new();
        for index in (0..self.batches.len()).rev() {
            let outcome = self.outcome(index, high_watermark);
            let batch = &mut self.batches[index];
            if batch.end() > stable_end {
                continue;
            }
            for record in batch.records.iter_mut().rev() {
                record.may_be_gone |= outcome == Outcome::Aborted
                    || has_later_value.insert(record.key, ()).is_some()
                    || record.value.is_none() && drops_tombstones;
            }
        }
    }

    /// Returns every record in `range` with its offset and the outcome of its transaction.
    pub(super) fn records(
        &self,
        range: std::ops::Range<i64>,
        high_watermark: i64,
    ) -> impl Iterator<Item = (i64, Record, Outcome)> {
        let all = self.batches.iter().enumerate().flat_map(move |(index, batch)| {
            let outcome = self.outcome(index, high_watermark);
            (batch.base..).zip(&batch.records).map(move |(offset, record)| (offset, *record, outcome))
        });
        all.filter(move |(offset, ..)| range.contains(offset))
    }
}
