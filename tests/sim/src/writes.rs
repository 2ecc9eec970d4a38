//! The acknowledged writes of all clients of a cluster with a backup, with their true times.
//!
//! [`Writes::restore`] derives the writes that a restored cluster begins with, and its own clients add more. A transaction near
//! the point may have either outcome: the first read decides, and all other reads must agree.

use std::collections::BTreeMap;

use milena_core::fetcher::Key;
use milena_core::remote::PartitionCut;
use milena_protocol::messages::ProduceRequest;
use milena_protocol::records::{Record, RecordBatch, batches};
use milena_protocol::{LeaderEpoch, Offset, PartitionIndex, Records, Timestamp, TopicId};

use crate::clock;
use crate::history::PartitionName;

mod restore;
mod scan;

pub(crate) use restore::Source;
pub(crate) use scan::Scan;

#[derive(Debug, Clone, Default)]
pub(crate) struct Writes {
    logs: BTreeMap<Key, Log>,
    transactions: BTreeMap<String, Transaction>,
    /// The commits of the classic group.
    commits: BTreeMap<PartitionName, Vec<(Timestamp, i64)>>,
    /// For the group of each writer, the transactions that include an offset, oldest first.
    offset_transactions: BTreeMap<String, Vec<String>>,
}

#[derive(Debug, Clone, Default)]
struct Log {
    records: BTreeMap<Offset, Written>,
    /// Each rise of the highest log start of all replicas.
    starts: Vec<(Timestamp, Offset)>,
    /// In a restored cluster, the partition's part of the plan, and the plan's epoch.
    restored: Option<(PartitionCut, LeaderEpoch)>,
}

#[derive(Debug, Clone)]
struct Written {
    record: Record,
    acknowledged: Timestamp,
    transaction: Option<String>,
}

#[derive(Debug, Clone, Default)]
struct Transaction {
    commit_requested: Option<Timestamp>,
    outcome: Option<Outcome>,
    /// An earlier cluster ran it, so another restore must not change its outcome.
    is_restored: bool,
}

#[derive(Debug, Clone)]
struct Outcome {
    is_commit: bool,
    known_since: Timestamp,
    evidence: String,
}

impl Writes {
    /// Records the acknowledgement of a request with one batch.
    pub(crate) fn produced(
        &mut self,
        topic_id: TopicId,
        request: &ProduceRequest,
        base_offset: i64,
        transaction: Option<String>,
    ) -> Result<(), String> {
        let data = &request.topic_data[0].partition_data[0];
        let Some(Records::Bytes(bytes)) = &data.records else { return Ok(()) };
        let key = Key { topic_id, partition: PartitionIndex(data.index) };
        let log = self.logs.entry(key).or_default();
        if base_offset < log.restored_end().0 {
            return Err(format!(
                "{key:?} acknowledges the restored offset {base_offset}; {:?}",
                log.restored
            ));
        }
        let records = batches(bytes.clone()).map_while(Result::ok).filter_map(|batch| records_of(&batch));
        for (record, offset) in records.flatten().zip((base_offset..).map(Offset)) {
            let (record, transaction) = (Record { offset, ..record }, transaction.clone());
            if log.records.get(&offset).is_some_and(|earlier| earlier.record != record) {
                return Err(format!("{key:?} acknowledges two records at {offset:?}"));
            }
            log.records.insert(offset, Written { record, acknowledged: clock::now(), transaction });
        }
        Ok(())
    }

    pub(crate) fn log_start_rose(&mut self, key: Key, start: Offset) {
        self.logs.entry(key).or_default().starts.push((clock::now(), start));
    }

    pub(crate) fn offset_committed(&mut self, partition: &PartitionName, offset: i64) {
        self.commits.entry(partition.clone()).or_default().push((clock::now(), offset));
    }

    pub(crate) fn offset_added(&mut self, group: String, transaction: String) {
        self.offset_transactions.entry(group).or_default().push(transaction);
    }

    pub(crate) fn commit_requested(&mut self, transaction: String) {
        self.transactions.entry(transaction).or_default().commit_requested = Some(clock::now());
    }

    pub(crate) fn commit_confirmed(&mut self, transaction: &str) -> Result<(), String> {
        self.observe(transaction, true, "EndTxn succeeded".to_owned())
    }

    /// Returns the highest acknowledged commit of the classic group.
    pub(crate) fn committed_offset(&self, partition: &PartitionName) -> i64 {
        self.commits.get(partition).into_iter().flatten().map(|(_, offset)| *offset).max().unwrap_or(0)
    }

    pub(crate) fn restored_end(&self, key: Key) -> Offset {
        self.logs.get(&key).map_or(Offset::ZERO, Log::restored_end)
    }

    /// Returns the offset after the last restored or acknowledged one.
    pub(crate) fn end(&self, key: Key) -> Offset {
        let last = self.logs.get(&key).and_then(|log| log.records.keys().next_back());
        self.restored_end(key).max(Offset(last.map_or(0, |last| last.0 + 1)))
    }

    /// Checks that `last` is the last committed transaction with an offset of `group`.
    pub(crate) fn check_offset_transaction(&mut self, group: &str, last: Option<&str>) -> Result<(), String> {
        let evidence = format!("the group {group} has the offset of {last:?}");
        let all = self.offset_transactions.get(group).cloned().unwrap_or_default();
        for later in all.iter().rev().take_while(|name| Some(name.as_str()) != last) {
            self.observe(later, false, evidence.clone())?;
        }
        last.map_or(Ok(()), |last| self.observe(last, true, evidence))
    }

    /// Records an outcome of a transaction. Fails if it contradicts an earlier one.
    fn observe(&mut self, name: &str, is_commit: bool, evidence: String) -> Result<(), String> {
        let transaction = self.transactions.entry(name.to_owned()).or_default();
        if is_commit && transaction.commit_requested.is_none() {
            return Err(format!("transaction {name}: {evidence}, but no commit was requested in time"));
        }
        if let Some(known) = transaction.outcome.as_ref().filter(|known| known.is_commit != is_commit) {
            return Err(format!(
                "transaction {name} has two outcomes: {evidence}, but at {} {}; commit requested: {:?}",
                clock::format(known.known_since),
                known.evidence,
                transaction.commit_requested.map(clock::format)
            ));
        }
        transaction.outcome.get_or_insert(Outcome { is_commit, known_since: clock::now(), evidence });
        Ok(())
    }
}

impl Log {
    fn restored_end(&self) -> Offset {
        self.restored.as_ref().map_or(Offset::ZERO, |(cut, _)| cut.restored_end())
    }
}

/// Returns `None` if the batch is corrupt.
fn records_of(batch: &RecordBatch) -> Option<Vec<Record>> {
    batch.check_crc().ok()?;
    batch.records().ok()?.map(Result::ok).collect()
}
