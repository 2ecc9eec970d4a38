//! Tracks transactions during compaction. Records of aborted transactions are removed immediately. A marker may be removed only
//! after all records of its transaction are removed (KIP-98, KIP-534).

use std::collections::{BTreeMap, BTreeSet};

use milena_protocol::records::{BatchError, ControlRecordType, RecordBatch, control_record_type};
use milena_protocol::{Offset, ProducerId};

use crate::aborted::AbortedTransaction;

/// The state of the transactions at the current position in the log.
#[derive(Debug, Default)]
pub(super) struct Transactions {
    /// Aborted transactions that start after the current position.
    upcoming: BTreeSet<AbortedTransaction>,
    /// Aborted transactions that have started, each with a flag for whether one of its batches was read.
    aborted: BTreeMap<ProducerId, (AbortedTransaction, bool)>,
    /// The producers that have had a batch of a non-aborted transaction since their last commit marker.
    committed: BTreeSet<ProducerId>,
    /// The aborted transactions that begin below this offset were loaded.
    pub(super) loaded_end: Offset,
}

/// The result of classifying a batch by its transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TxnOutcome {
    /// The transaction state gives no reason to remove the batch.
    Needed,
    /// A batch of an aborted transaction, or a marker whose transaction has no batches left.
    Unneeded,
    /// The marker of an aborted transaction that still has batches. Its entry must be added to the aborted index.
    Aborts(AbortedTransaction),
}

impl Transactions {
    /// Adds `aborted`, the aborted transactions with records between the next batch and offset `end`. Transactions that are
    /// already known are skipped.
    pub(super) fn load(&mut self, aborted: Vec<AbortedTransaction>, end: Offset) {
        self.loaded_end = end;
        let is_new = |aborted: &AbortedTransaction| {
            self.aborted.get(&aborted.producer_id).is_none_or(|(known, _)| known != aborted)
        };
        self.upcoming.extend(aborted.into_iter().filter(is_new));
    }

    /// Classifies the next batch of the log and updates the transaction state.
    pub(super) fn classify(&mut self, batch: &RecordBatch) -> Result<TxnOutcome, BatchError> {
        let header = batch.header();
        self.begin_up_to(header.last_offset());
        if header.attributes.is_control() {
            return self.classify_marker(batch);
        }
        if !header.attributes.is_transactional() {
            return Ok(TxnOutcome::Needed);
        }
        Ok(match self.aborted.get_mut(&header.producer_id) {
            Some((_, is_seen)) => {
                *is_seen = true;
                TxnOutcome::Unneeded
            }
            None => {
                self.committed.insert(header.producer_id);
                TxnOutcome::Needed
            }
        })
    }

    fn begin_up_to(&mut self, offset: Offset) {
        while let Some(aborted) = self.upcoming.first().copied().filter(|next| next.first_offset <= offset) {
            self.upcoming.remove(&aborted);
            self.aborted.entry(aborted.producer_id).or_insert((aborted, false));
        }
    }

    fn classify_marker(&mut self, batch: &RecordBatch) -> Result<TxnOutcome, BatchError> {
        let producer_id = batch.header().producer_id;
        // A marker batch has no record if an earlier compaction has already emptied it.
        let Some(record) = batch.records()?.next().transpose()? else { return Ok(TxnOutcome::Unneeded) };
        Ok(match control_record_type(&record) {
            Some(ControlRecordType::Abort) => match self.aborted.remove(&producer_id) {
                Some((aborted, true)) => TxnOutcome::Aborts(aborted),
                _ => TxnOutcome::Unneeded,
            },
            Some(ControlRecordType::Commit) if !self.committed.remove(&producer_id) => TxnOutcome::Unneeded,
            _ => TxnOutcome::Needed,
        })
    }
}
