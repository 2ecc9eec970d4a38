//! Records all requests and responses of the clients of storage topics, and checks the invariants on them.
//!
//! The offset of a record is *known* once it was acknowledged or fetched. The invariants:
//!
//! - A known offset never holds another record, and a record never appears in another topic of the same name.
//! - A record has one offset, unless its first copy could be deleted together with the state of its producer.
//! - A fetch skips a known record, or the log start passes it, only if [`super::removal`] allows that.
//! - `read_committed` delivers no record of an open or aborted transaction, and hides none of a committed one.
//! - A new leader's log reaches beyond every known offset.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use milena_protocol::TopicId;

use super::fetched::{Fetched, RecordId};
use super::removal::{DeleteRequest, Reason};
use super::tier::Uploads;
use super::topic::Topic;
use crate::counters::count;
use crate::features::{Feature, occur};
use crate::history::History;

/// The state of a transaction as seen by the clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// No commit was requested, or a reader saw the abort.
    NotCommitted,
    /// A commit was requested and not confirmed.
    Unknown,
    Committed,
}

/// A batch that a producer has sent.
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) topic_id: TopicId,
    /// The timestamp of its records, which is the true time at which it was first sent.
    pub(super) timestamp_ms: i64,
    pub(super) size_bytes: u64,
    /// The key of each record.
    pub(super) keys: Vec<u64>,
    pub(super) transaction: Option<usize>,
    pub(super) base_offset: Option<i64>,
}

/// The partition of one topic id.
#[derive(Debug)]
pub(super) struct Log {
    pub(super) topic: Topic,
    pub(super) known: BTreeMap<i64, RecordId>,
    /// Indexes of the batches that were sent to this partition and whose offsets are not known.
    pub(super) unplaced: Vec<usize>,
    /// The highest log start offset and high watermark that a replica has reported.
    pub(super) start: i64,
    pub(super) high_watermark: i64,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) batches: Vec<Batch>,
    pub(super) transactions: Vec<Outcome>,
    pub(super) logs: BTreeMap<TopicId, Log>,
    pub(super) delete_requests: Vec<DeleteRequest>,
    pub(super) uploads: Uploads,
    /// The largest amount by which any broker's clock has been ahead.
    pub(super) skew_ms_max: i64,
}

/// The model of all storage topics. Clones share the state.
#[derive(Debug, Clone)]
pub(crate) struct Model {
    pub(super) state: Rc<RefCell<State>>,
    pub(super) history: History,
}

impl Model {
    pub(crate) fn new(history: History) -> Self {
        Self { state: Rc::default(), history }
    }

    pub(crate) fn clock_skewed(&self, skew_ms: i64) {
        let mut state = self.state.borrow_mut();
        state.skew_ms_max = state.skew_ms_max.max(skew_ms);
    }

    pub(super) fn begin_transaction(&self) -> usize {
        let transactions = &mut self.state.borrow_mut().transactions;
        transactions.push(Outcome::NotCommitted);
        transactions.len() - 1
    }

    pub(super) fn commit_requested(&self, transaction: usize) {
        self.state.borrow_mut().transactions[transaction] = Outcome::Unknown;
    }

    pub(super) fn commit_confirmed(&self, transaction: usize) {
        let before =
            std::mem::replace(&mut self.state.borrow_mut().transactions[transaction], Outcome::Committed);
        if before == Outcome::NotCommitted {
            self.history.violated(format!("transaction {transaction} is committed, but was read as aborted"));
        }
    }

    /// Returns the index that the next call of [`Model::sending`] assigns.
    pub(super) fn next_batch(&self) -> usize {
        self.state.borrow().batches.len()
    }

    pub(super) fn sending(&self, topic: &Topic, batch: Batch) {
        let state = &mut *self.state.borrow_mut();
        state.log(topic, batch.topic_id);
        state.logs.entry(batch.topic_id).and_modify(|log| log.unplaced.push(state.batches.len()));
        state.batches.push(batch);
    }

    pub(super) fn acknowledged(&self, batch: usize, base_offset: i64) {
        let mut state = self.state.borrow_mut();
        let (id, records) = (state.batches[batch].topic_id, state.batches[batch].keys.len());
        let name = &state.logs[&id].topic.name;
        let is_predecessor = |(other, log): (&TopicId, &Log)| *other != id && log.topic.name == *name;
        if state.logs[&id].known.is_empty() && state.logs.iter().any(is_predecessor) {
            occur(Feature::Recreation, "topics created again and written to");
        }
        count("records of storage topics acknowledged", records as u64);
        for (index, offset) in (0..records).zip(base_offset..) {
            if let Err(error) = state.record_offset(id, offset, RecordId { batch, index }) {
                self.history.violated(format!("{}: acknowledgement: {error}", state.logs[&id].topic.name));
            }
        }
    }

    /// Returns the lowest and the highest offset that are worth fetching.
    pub(super) fn bounds(&self, id: TopicId) -> (i64, i64) {
        self.state.borrow().logs.get(&id).map_or((0, 0), |log| (log.start, log.high_watermark))
    }

    /// Checks a successful fetch.
    pub(super) fn fetched(&self, topic: &Topic, fetched: &Fetched) {
        let mut state = self.state.borrow_mut();
        let log = state.log(topic, fetched.topic_id);
        log.high_watermark = log.high_watermark.max(fetched.high_watermark);
        if let Err(error) = state.check_records(fetched).and_then(|()| state.check_gaps(fetched)) {
            self.history.violated(format!("{} on node {}: {error}", topic.name, fetched.node.0));
        }
        drop(state);
        self.log_starts(topic, fetched.topic_id, fetched.node.0, fetched.log_start_offset);
    }

    /// Checks the log start offset that a replica has reported.
    pub(crate) fn log_starts(&self, topic: &Topic, id: TopicId, node: i32, start: i64) {
        let mut state = self.state.borrow_mut();
        let log = state.log(topic, id);
        let passed = log.start..start.max(log.start);
        log.start = passed.end;
        let log = &state.logs[&id];
        for (offset, record) in log.known.range(passed) {
            match state.reasons_to_delete(log, *offset, *record)[..] {
                [] if state.may_be_compacted(log, *offset, *record) => {}
                [] => {
                    let details = state.describe_limits(log, *offset, *record);
                    return self.history.violated(format!(
                        "{} on node {node}: the log starts at {start}, but offset {offset} must be kept ({details})",
                        topic.name
                    ));
                }
                [Reason::Age] => occur(Feature::TimeRetention, "records deleted by age"),
                [Reason::Size] => occur(Feature::SizeRetention, "records deleted by size"),
                [Reason::Request] => occur(Feature::DeleteRecords, "records deleted on request"),
                _ => {}
            }
        }
    }

    /// Checks the log end offset of a replica that becomes the leader.
    pub(crate) fn check_leader(&self, id: TopicId, node: usize, log_end: i64) {
        let state = self.state.borrow();
        let Some(log) = state.logs.get(&id) else { return };
        if let Some((last, _)) = log.known.last_key_value().filter(|(last, _)| **last >= log_end) {
            self.history.violated(format!(
                "{}: node {node} leads with a log that ends at {log_end}, but offset {last} is committed",
                log.topic.name
            ));
        }
    }
}

impl State {
    fn log(&mut self, topic: &Topic, id: TopicId) -> &mut Log {
        self.logs.entry(id).or_insert_with(|| Log {
            topic: topic.clone(),
            known: BTreeMap::new(),
            unplaced: Vec::new(),
            start: 0,
            high_watermark: 0,
        })
    }

    /// Returns the outcome of a batch's transaction. A batch outside a transaction counts as committed.
    pub(super) fn outcome(&self, batch: usize) -> Outcome {
        self.batches[batch].transaction.map_or(Outcome::Committed, |index| self.transactions[index])
    }

    pub(super) fn key(&self, record: RecordId) -> u64 {
        self.batches[record.batch].keys[record.index]
    }

    /// Records the offset of a record, and checks that it does not contradict earlier observations.
    fn record_offset(&mut self, id: TopicId, offset: i64, record: RecordId) -> Result<(), String> {
        let log = &self.logs[&id];
        match log.known.get(&offset) {
            Some(known) if *known == record => return Ok(()),
            Some(known) => return Err(format!("offset {offset} holds {record:?}, but held {known:?}")),
            None => {}
        }
        let batch = self.batches.get(record.batch).filter(|batch| record.index < batch.keys.len());
        let batch = batch.ok_or_else(|| format!("offset {offset} holds {record:?}, which was never sent"))?;
        if batch.topic_id != id {
            return Err(format!("offset {offset} holds {record:?} of a deleted topic"));
        }
        let base_offset = offset - record.index as i64;
        if let Some(other) = batch.base_offset.filter(|other| *other != base_offset)
            && self.reasons_to_delete(log, other.min(base_offset), record).is_empty()
        {
            return Err(format!("batch {} was appended twice, at {other} and {base_offset}", record.batch));
        }
        let records = batch.keys.len();
        self.batches[record.batch].base_offset = Some(base_offset);
        self.logs.entry(id).and_modify(|log| {
            // A fetch can begin in the middle of a batch.
            for (index, offset) in (0..records).zip(base_offset..) {
                log.known.entry(offset).or_insert(RecordId { index, ..record });
            }
            log.unplaced.retain(|batch| *batch != record.batch);
        });
        Ok(())
    }

    fn check_records(&mut self, fetched: &Fetched) -> Result<(), String> {
        if let Some(offset) = fetched.corrupt_at {
            return Err(format!("the batch at offset {offset} is corrupt"));
        }
        for (offset, record) in &fetched.records {
            self.record_offset(fetched.topic_id, *offset, record.id)?;
            let transaction = self.batches[record.id.batch].transaction;
            let Some(transaction) = transaction.filter(|_| fetched.is_read_committed) else { continue };
            let outcome = &mut self.transactions[transaction];
            *outcome = match (*outcome, record.is_delivered) {
                (Outcome::NotCommitted, true) => {
                    return Err(format!("read_committed delivers offset {offset}, which is aborted or open"));
                }
                (Outcome::Committed, false) => {
                    return Err(format!("read_committed hides offset {offset}, which is committed"));
                }
                (_, true) => Outcome::Committed,
                (_, false) => Outcome::NotCommitted,
            };
            count(
                if record.is_delivered { "committed records delivered" } else { "aborted records hidden" },
                1,
            );
        }
        Ok(())
    }

    fn check_gaps(&self, fetched: &Fetched) -> Result<(), String> {
        let log = &self.logs[&fetched.topic_id];
        let covered = log.known.range(fetched.offset..fetched.next_offset);
        for (offset, record) in covered.filter(|(offset, _)| !fetched.records.contains_key(offset)) {
            if !self.may_be_compacted(log, *offset, *record) {
                let (from, key) = (fetched.offset, self.key(*record));
                return Err(format!(
                    "a fetch from {from} skips offset {offset} (key {key}), which must be kept"
                ));
            }
            occur(Feature::Compaction, "compacted records skipped");
        }
        Ok(())
    }
}
