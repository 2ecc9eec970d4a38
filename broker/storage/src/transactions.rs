//! The open transactions of a log, from which the log derives its aborted index.

use std::collections::{BTreeMap, BTreeSet};

use milena_protocol::messages::control_records::EndTxnMarker;
use milena_protocol::records::{BatchHeader, ControlRecordType, RecordBatch, control_record_type};
use milena_protocol::{Message as _, Offset, ProducerId};

use crate::aborted::AbortedTransaction;
use crate::producers::{ProducerEntry, ProducerState};

/// Maximum number of entries in [`EndedTransactions`]. The last entry then spans all further transactions.
const ENDED_MAX: usize = 100_000;

/// The contents of a transaction marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Marker {
    /// The epoch of the coordinator that wrote it.
    pub coordinator_epoch: i32,
    pub(crate) is_abort: bool,
}

impl Marker {
    /// Returns true for a control batch that neither commits nor aborts. Other products write such batches, and a mirror copies
    /// them. They do not affect their producer. `marker` is the decoded batch.
    pub fn is_other_control(header: &BatchHeader, marker: Option<Self>) -> bool {
        header.attributes.is_control() && header.count != 0 && marker.is_none()
    }

    /// Decodes a transaction marker. Returns `None` for any other batch, and for a marker whose record the cleaner removed.
    pub(crate) fn from_batch(batch: &RecordBatch) -> Option<Self> {
        if !ends_transaction(batch.header()) {
            return None;
        }
        let record = batch.records().ok()?.next()?.ok()?;
        let is_abort = match control_record_type(&record)? {
            ControlRecordType::Abort => true,
            ControlRecordType::Commit => false,
            _ => return None,
        };
        let value = record.value.and_then(|value| EndTxnMarker::from_versioned_bytes(value).ok());
        Some(Self { is_abort, coordinator_epoch: value.map_or(-1, |value| value.coordinator_epoch) })
    }
}

pub(crate) fn ends_transaction(header: &BatchHeader) -> bool {
    header.attributes.is_control() && header.has_producer_id()
}

/// Whether the batch can open or end a transaction.
pub(crate) fn is_transactional(header: &BatchHeader) -> bool {
    (header.attributes.is_transactional() || header.attributes.is_control()) && header.has_producer_id()
}

/// The first offset of each open transaction.
#[derive(Debug, Default)]
pub(crate) struct OpenTransactions {
    by_producer: BTreeMap<ProducerId, Offset>,
    by_offset: BTreeSet<(Offset, ProducerId)>,
}

impl OpenTransactions {
    pub(crate) fn from_snapshot(entries: &[ProducerEntry]) -> Self {
        let mut open = Self::default();
        for entry in entries.iter().filter(|entry| entry.transaction_start >= Offset::ZERO) {
            open.set(entry.producer_id, Some(entry.transaction_start));
        }
        open
    }

    pub(crate) fn first_offset(&self, producer: ProducerId) -> Option<Offset> {
        self.by_producer.get(&producer).copied()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (ProducerId, Offset)> {
        self.by_producer.iter().map(|(producer, first)| (*producer, *first))
    }

    pub(crate) fn set(&mut self, producer: ProducerId, first_offset: Option<Offset>) {
        if let Some(before) = self.by_producer.remove(&producer) {
            self.by_offset.remove(&(before, producer));
        }
        if let Some(offset) = first_offset {
            self.by_producer.insert(producer, offset);
            self.by_offset.insert((offset, producer));
        }
        debug_assert_eq!(self.by_offset.len(), self.by_producer.len(), "a producer has one open transaction");
    }

    /// Applies the next batch of the log. Returns the transaction that it aborts, if any.
    pub(crate) fn apply(
        &mut self,
        header: &BatchHeader,
        marker: Option<Marker>,
    ) -> Option<AbortedTransaction> {
        if !is_transactional(header) || Marker::is_other_control(header, marker) {
            return None;
        }
        let (producer_id, offset) = (header.producer_id, header.base_offset);
        let first_offset = self.first_offset(producer_id);
        if !ends_transaction(header) {
            if first_offset.is_none() {
                self.set(producer_id, Some(offset));
            }
            return None;
        }
        self.set(producer_id, None);
        let last_stable_offset = self.by_offset.first().map_or(header.next_offset(), |(first, _)| *first);
        let aborted = AbortedTransaction {
            first_offset: first_offset?,
            producer_id,
            last_offset: offset,
            last_stable_offset,
        };
        marker?.is_abort.then_some(aborted)
    }
}

/// Collects the transactions of a replay whose markers are at or after an offset.
pub(crate) struct EndedTransactions {
    from: Offset,
    open: OpenTransactions,
    /// The first offset and the marker's offset of each transaction.
    pub(crate) found: Vec<(Offset, Offset)>,
}

impl EndedTransactions {
    pub(crate) fn new(from: Offset) -> Self {
        Self { from, open: OpenTransactions::default(), found: Vec::new() }
    }
}

impl ProducerState for EndedTransactions {
    fn snapshot(&self) -> Option<Vec<ProducerEntry>> {
        None
    }

    fn restore(&mut self, entries: Vec<ProducerEntry>) {
        self.open = OpenTransactions::from_snapshot(&entries);
    }

    fn apply(&mut self, header: &BatchHeader, marker: Option<Marker>) {
        let (start, offset) = (self.open.first_offset(header.producer_id), header.base_offset);
        self.open.apply(header, marker);
        let has_ended = offset >= self.from && self.open.first_offset(header.producer_id).is_none();
        let Some(start) = start.filter(|_| has_ended) else { return };
        match self.found.get_mut(ENDED_MAX - 1) {
            Some(last) => *last = (last.0.min(start), offset),
            None => self.found.push((start, offset)),
        }
    }
}
