//! Records the transactions that writers requested and the responses that they got, and checks them against the logs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use milena_protocol::records::{ControlRecordType, RecordBatch, control_record_type};

use super::FIRST_LANE;
use crate::counters::count;
use crate::disk::{Value, values};
use crate::history::{History, PartitionName};

/// The outcome of a transaction, as known to its writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// The commit was not requested, or it was rejected.
    NotCommitted,
    /// The commit was requested and may have succeeded.
    Unknown,
    Committed,
}

#[derive(Debug)]
struct Entry {
    id: u32,
    records: BTreeMap<Value, PartitionName>,
    /// The offset that the transaction commits for the writer's group.
    offset: Option<i64>,
    outcome: Outcome,
}

#[derive(Debug, Default)]
struct TransactionLogState {
    entries: Vec<Entry>,
    transaction_by_value: BTreeMap<Value, usize>,
    numbers: BTreeMap<u32, u32>,
    sessions: BTreeMap<u32, u64>,
    read: BTreeMap<PartitionName, BTreeMap<i64, Value>>,
    /// The offset of each writer's group at the end.
    offsets: BTreeMap<u32, i64>,
}

/// The record of all transactions. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct TransactionHistory(Arc<Mutex<TransactionLogState>>);

/// The records that a `read_committed` consumer sees, by offset.
pub(super) type Visible = BTreeMap<i64, Value>;

impl TransactionHistory {
    fn lock(&self) -> MutexGuard<'_, TransactionLogState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a writer has taken over the transactional id. Returns the number of its session.
    pub(super) fn begin_session(&self, id: u32) -> u64 {
        let mut state = self.lock();
        let session = state.sessions.entry(id).or_default();
        *session += 1;
        *session
    }

    pub(super) fn is_over(&self, id: u32, session: u64) -> bool {
        self.lock().sessions.get(&id) != Some(&session)
    }

    pub(super) fn begin(&self, id: u32) -> usize {
        let mut state = self.lock();
        state.entries.push(Entry {
            id,
            records: BTreeMap::new(),
            offset: None,
            outcome: Outcome::NotCommitted,
        });
        state.entries.len() - 1
    }

    /// Creates the next record of a transaction.
    pub(super) fn write(&self, transaction: usize, partition_key: &PartitionName) -> Value {
        let mut state = self.lock();
        let id = state.entries[transaction].id;
        let next = state.numbers.entry(id).or_default();
        *next += 1;
        let value = Value { lane: FIRST_LANE + id, number: *next };
        state.transaction_by_value.insert(value, transaction);
        state.entries[transaction].records.insert(value, partition_key.clone());
        value
    }

    pub(super) fn commits_offset(&self, transaction: usize, offset: i64) {
        self.lock().entries[transaction].offset = Some(offset);
    }

    pub(super) fn commit_requested(&self, transaction: usize) {
        self.lock().entries[transaction].outcome = Outcome::Unknown;
    }

    pub(super) fn committed(&self, transaction: usize) {
        self.lock().entries[transaction].outcome = Outcome::Committed;
        count("transactions committed", 1);
    }

    pub(super) fn rejected(&self, transaction: usize) {
        self.lock().entries[transaction].outcome = Outcome::NotCommitted;
    }

    pub(super) fn ends_with(&self, id: u32, offset: i64) {
        self.lock().offsets.insert(id, offset);
    }

    /// Records and checks a record that a `read_committed` reader received.
    pub(super) fn read(&self, history: &History, partition_key: &PartitionName, offset: i64, value: Value) {
        let mut state = self.lock();
        let outcome = state.transaction_by_value.get(&value).map(|index| state.entries[*index].outcome);
        if matches!(outcome, None | Some(Outcome::NotCommitted)) {
            history.violated(format!(
                "{value:?} was read from {partition_key:?} at {offset}, its transaction is {outcome:?}"
            ));
        }
        let before = state.read.entry(partition_key.clone()).or_default().insert(offset, value);
        if before.is_some_and(|before| before != value) {
            history.violated(format!("{partition_key:?} had {before:?} and {value:?} at offset {offset}"));
        }
    }

    /// Checks the final logs: each transaction and its offset commit is either completely present or absent, and readers saw
    /// exactly the committed records.
    pub(super) fn check(&self, history: &History, logs: &BTreeMap<PartitionName, Visible>) {
        let state = self.lock();
        let mut offsets: BTreeMap<u32, i64> = BTreeMap::new();
        let present: BTreeSet<Value> = logs.values().flat_map(BTreeMap::values).copied().collect();
        let total: usize = logs.values().map(BTreeMap::len).sum();
        if present.len() != total {
            history.violated(format!("{} transactional records are duplicated", total - present.len()));
        }
        for entry in &state.entries {
            let found = entry.records.keys().filter(|value| present.contains(value)).count();
            let is_complete = found == entry.records.len();
            let is_fine = match entry.outcome {
                Outcome::NotCommitted => found == 0,
                Outcome::Unknown => is_complete || found == 0,
                Outcome::Committed => is_complete,
            };
            if !is_fine {
                history.violated(format!("the logs contain {found} records of {entry:?}"));
            }
            if found > 0 && is_complete {
                offsets.extend(entry.offset.map(|offset| (entry.id, offset)));
            }
        }
        for (partition_key, read) in &state.read {
            let Some((last, _)) = read.last_key_value() else { continue };
            let until: Vec<_> = logs[partition_key].range(..=last).collect();
            if !read.iter().eq(until) {
                history
                    .violated(format!("a reader of {partition_key:?} saw other records than are committed"));
            }
        }
        for (id, offset) in &state.offsets {
            let expected = offsets.get(id).copied().unwrap_or(-1);
            if *offset != expected {
                history.violated(format!(
                    "the group of writer {id} is at {offset}, its last transaction at {expected}"
                ));
            }
        }
    }
}

/// Returns the visible records of a log, and the first offset of each producer's open transaction.
pub(super) fn resolve_transactions(log: &[RecordBatch]) -> (Visible, BTreeMap<i64, i64>) {
    let (mut visible, mut open) = (Visible::new(), BTreeMap::<i64, (i64, Visible)>::new());
    for batch in log {
        let header = batch.header();
        let producer = header.producer_id.0;
        if header.attributes.is_control() {
            let is_commit = batch.records().ok().and_then(|mut records| records.next()?.ok());
            let is_commit = is_commit.and_then(|record| control_record_type(&record));
            if let Some((_, records)) = open.remove(&producer)
                && is_commit == Some(ControlRecordType::Commit)
            {
                visible.extend(records);
            }
            continue;
        }
        let records = values(std::slice::from_ref(batch));
        if header.attributes.is_transactional() {
            let first = (header.base_offset.0, Visible::new());
            open.entry(producer).or_insert(first).1.extend(records);
        } else {
            visible.extend(records);
        }
    }
    (visible, open.into_iter().map(|(producer, (first, _))| (producer, first)).collect())
}
