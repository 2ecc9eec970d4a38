//! Records the responses that clients received and checks that they are consistent.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::disk::Value;
use crate::writes::Writes;

/// A partition of a topic that is never deleted.
pub(crate) type PartitionName = (String, i32);

/// The responses that all clients received. Clones share the history.
#[derive(Debug, Clone, Default)]
pub(crate) struct History(Arc<Mutex<HistoryState>>);

#[derive(Debug, Default)]
struct HistoryState {
    /// For each lane, the number below which all values were sent.
    sent: BTreeMap<u32, u32>,
    /// The offsets of acknowledged records. `None` for a record that was acknowledged as a duplicate, without an offset.
    acknowledged: BTreeMap<PartitionName, BTreeMap<Value, Option<i64>>>,
    read: BTreeMap<PartitionName, BTreeMap<i64, Value>>,
    /// Topics whose creation (true) or deletion (false) was confirmed.
    topics: BTreeMap<String, bool>,
    /// The highest offset that a member tried to commit for each partition.
    commits: BTreeMap<PartitionName, i64>,
    /// Acknowledged commits, by the generation of their member.
    committed: BTreeMap<PartitionName, BTreeMap<i32, i64>>,
    /// `None` unless the cluster can be restored.
    writes: Option<Writes>,
    violations: Vec<String>,
}

impl History {
    fn lock(&self) -> MutexGuard<'_, HistoryState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a violation of an invariant.
    pub(crate) fn violated(&self, message: String) {
        let mut state = self.lock();
        if !state.violations.contains(&message) {
            tracing::error!("simulation: violation: {message}");
            state.violations.push(message);
        }
    }

    pub(crate) fn violations(&self) -> Vec<String> {
        self.lock().violations.clone()
    }

    /// Records all writes from now on, in addition to `earlier`.
    pub(crate) fn record_writes(&self, earlier: Writes) {
        self.lock().writes = Some(earlier);
    }

    /// Calls `act` if writes are recorded. It must not use this history.
    pub(crate) fn writes<R>(&self, act: impl FnOnce(&mut Writes) -> R) -> Option<R> {
        self.lock().writes.as_mut().map(act)
    }

    /// Like [`Self::writes`], and records an error as a violation.
    pub(crate) fn check_writes(&self, check: impl FnOnce(&mut Writes) -> Result<(), String>) {
        if let Some(Err(violation)) = self.writes(check) {
            self.violated(violation);
        }
    }

    /// Records that a lane is about to send every number below `end`.
    pub(crate) fn sends(&self, lane: u32, end: u32) {
        self.lock().sent.insert(lane, end);
    }

    /// Records that a record was acknowledged, with the offset from the response if it had one.
    pub(crate) fn acknowledged(&self, partition_key: &PartitionName, value: Value, offset: Option<i64>) {
        self.lock().acknowledged.entry(partition_key.clone()).or_default().insert(value, offset);
    }

    /// Records that a committed record was read.
    pub(crate) fn read(&self, partition_key: &PartitionName, offset: i64, value: Value) {
        let before = self.lock().read.entry(partition_key.clone()).or_default().insert(offset, value);
        if let Some(before) = before.filter(|before| *before != value) {
            self.violated(format!("{partition_key:?} had {before:?} and {value:?} at offset {offset}"));
        }
    }

    /// Records that a topic's creation or deletion was confirmed.
    pub(crate) fn topic(&self, name: &str, exists: bool) {
        self.lock().topics.insert(name.to_owned(), exists);
    }

    /// Records that it is unknown whether a topic exists, because a request got no response.
    pub(crate) fn topic_is_unclear(&self, name: &str) {
        self.lock().topics.remove(name);
    }

    pub(crate) fn topics(&self) -> BTreeMap<String, bool> {
        self.lock().topics.clone()
    }

    /// Records that a member is about to commit `offset`.
    pub(crate) fn commits(&self, partition_key: &PartitionName, offset: i64) {
        let mut state = self.lock();
        let highest = state.commits.entry(partition_key.clone()).or_default();
        *highest = offset.max(*highest);
    }

    /// Records that a member's commit was acknowledged.
    pub(crate) fn committed(&self, partition_key: &PartitionName, generation: i32, offset: i64) {
        self.writes(|writes| writes.offset_committed(partition_key, offset));
        let mut state = self.lock();
        let by_generation = state.committed.entry(partition_key.clone()).or_default();
        let last = by_generation.entry(generation).or_default();
        *last = offset.max(*last);
    }

    /// Returns the highest acknowledged commit of `generation` and earlier generations.
    pub(crate) fn committed_until(&self, partition_key: &PartitionName, generation: i32) -> i64 {
        let state = self.lock();
        let by_generation = state.committed.get(partition_key);
        by_generation
            .and_then(|by_generation| by_generation.range(..=generation).map(|(_, offset)| *offset).max())
            .unwrap_or(0)
    }

    /// Checks the committed `offset` that a coordinator returned after commits up to `floor` were acknowledged.
    pub(crate) fn check_committed(&self, partition_key: &PartitionName, offset: i64, floor: i64) {
        let sent = self.lock().commits.get(partition_key).copied().unwrap_or(0);
        if offset < floor {
            self.violated(format!("{partition_key:?} is committed up to {offset}, {floor} was acknowledged"));
        }
        if offset > sent {
            self.violated(format!(
                "{partition_key:?} is committed up to {offset}, above the highest commit or restored end {sent}"
            ));
        }
    }

    /// Returns the number of acknowledged records.
    pub(crate) fn acknowledgements(&self) -> u64 {
        self.lock().acknowledged.values().map(|records| records.len() as u64).sum()
    }

    /// Returns the number of records that were read.
    pub(crate) fn reads(&self) -> u64 {
        self.lock().read.values().map(|records| records.len() as u64).sum()
    }

    /// Checks that a leader's log contains every record acknowledged so far.
    pub(crate) fn check_leader(
        &self,
        partition_key: &PartitionName,
        log: &BTreeMap<i64, Value>,
        leader: &str,
    ) {
        let missing = {
            let state = self.lock();
            let Some(acknowledged) = state.acknowledged.get(partition_key) else { return };
            let is_missing = |(value, offset): &(&Value, &Option<i64>)| match offset {
                Some(offset) => log.get(offset) != Some(*value),
                None => !log.values().any(|found| found == *value),
            };
            acknowledged.iter().find(is_missing).map(|(value, offset)| (*value, *offset))
        };
        if let Some((value, offset)) = missing {
            self.violated(format!(
                "{leader} leads {partition_key:?} without {value:?}, acknowledged at offset {offset:?}"
            ));
        }
    }

    /// Checks the final log of a partition: it contains every acknowledged or read record, no duplicates and no unsent records,
    /// and each lane is in order.
    pub(crate) fn check_end(&self, partition_key: &PartitionName, log: &BTreeMap<i64, Value>) {
        self.check_leader(partition_key, log, "at the end, a broker");
        let mut next: BTreeMap<u32, u32> = BTreeMap::new();
        let mut wrong = Vec::new();
        {
            let state = self.lock();
            for (offset, value) in log {
                let sent = state.sent.get(&value.lane).copied().unwrap_or(0);
                let expected = next.entry(value.lane).or_default();
                if value.number >= sent {
                    wrong
                        .push(format!("{partition_key:?} holds {value:?} at {offset}, which no client sent"));
                } else if value.number < *expected {
                    wrong.push(format!(
                        "{partition_key:?} holds {value:?} at {offset} as a duplicate or out of order"
                    ));
                }
                *expected = (*expected).max(value.number + 1);
            }
            for (offset, value) in state.read.get(partition_key).into_iter().flatten() {
                if log.get(offset) != Some(value) {
                    wrong.push(format!(
                        "{value:?} was read from {partition_key:?} at {offset} but is no longer in the log"
                    ));
                }
            }
        }
        wrong.into_iter().for_each(|message| self.violated(message));
    }
}
