//! The partitions of one fetch session, with their fetch parameters and the offsets that were last sent to the client.
//!
//! Partitions are read in order. A partition that returns records moves to the end, so that no partition starves when the
//! response is too small for all of them.

use std::collections::{BTreeMap, HashMap};

use bytestring::ByteString;
use milena_protocol::messages::fetch::FetchPartition;
use milena_protocol::{ErrorCode, Offset, TopicId};

use super::{Outcome, PartitionKey, Wanted, name};

/// Marks an offset that has not been sent to the client yet.
const UNTOLD: Offset = Offset(-1);

#[derive(Debug, Default)]
pub(super) struct CachedPartitions {
    places: HashMap<PartitionKey, u64>,
    in_order: BTreeMap<u64, Cached>,
    place_next: u64,
}

#[derive(Debug)]
struct Cached {
    wanted: Wanted,
    high_watermark: Offset,
    log_start_offset: Offset,
}

impl CachedPartitions {
    /// Creates the partitions of a new session from the first fetch and its results.
    pub(super) fn new(partitions: &[Wanted], outcomes: &[Outcome]) -> Self {
        let mut cached = Self::default();
        for (target, outcome) in partitions.iter().zip(outcomes) {
            let mut entry =
                Cached { wanted: target.clone(), high_watermark: UNTOLD, log_start_offset: UNTOLD };
            entry.learn(outcome);
            cached.push(entry);
        }
        cached
    }

    pub(super) fn len(&self) -> usize {
        self.in_order.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.in_order.is_empty()
    }

    /// Updates the fetch parameters of a partition. A new partition is added at the end.
    pub(super) fn ask(&mut self, key: &PartitionKey, requested: &FetchPartition) {
        match self.places.get(key).and_then(|position| self.in_order.get_mut(position)) {
            Some(cached) => {
                // A client that has moved to another leader epoch ignored the last response.
                if cached.wanted.asked.current_leader_epoch != requested.current_leader_epoch {
                    cached.high_watermark = UNTOLD;
                }
                cached.wanted.asked = requested.clone();
            }
            None => self.push(Cached {
                wanted: Wanted { key: key.clone(), name: None, asked: requested.clone() },
                high_watermark: UNTOLD,
                log_start_offset: UNTOLD,
            }),
        }
    }

    pub(super) fn forget(&mut self, key: &PartitionKey) {
        if let Some(position) = self.places.remove(key) {
            self.in_order.remove(&position);
        }
    }

    /// Returns the partitions to read, in order. Retries the lookup of topic names that were unknown.
    pub(super) fn wanted(&mut self, name_of: impl Fn(TopicId) -> Option<ByteString>) -> Vec<Wanted> {
        let with_name = |cached: &mut Cached| {
            let target = &mut cached.wanted;
            if target.name.is_none() {
                target.name = name(&target.key, &name_of);
            }
            target.clone()
        };
        self.in_order.values_mut().map(with_name).collect()
    }

    /// Records the read results. Returns for each partition whether the response must include it.
    pub(super) fn learn(&mut self, partitions: &[Wanted], outcomes: &[Outcome]) -> Vec<bool> {
        let learn = |(target, outcome): (&Wanted, &Outcome)| {
            let Some(position) = self.places.get(&target.key).copied() else { return false };
            let is_included = self.in_order.get_mut(&position).is_some_and(|cached| cached.learn(outcome));
            if outcome.records_bytes > 0
                && let Some(cached) = self.in_order.remove(&position)
            {
                self.push(cached);
            }
            is_included
        };
        partitions.iter().zip(outcomes).map(learn).collect()
    }

    fn push(&mut self, cached: Cached) {
        self.places.insert(cached.wanted.key.clone(), self.place_next);
        self.in_order.insert(self.place_next, cached);
        self.place_next += 1;
    }
}

impl Cached {
    /// Records a read result. Returns true if the response must include it: it has records, an error, a redirection or changed
    /// offsets.
    fn learn(&mut self, outcome: &Outcome) -> bool {
        let is_failed = outcome.error != ErrorCode::None;
        let is_moved = self.high_watermark != outcome.high_watermark
            || self.log_start_offset != outcome.log_start_offset;
        // Send the high watermark again next time: the client must see that the error has cleared, and a follower with a
        // diverging log only truncates and ignores the rest of the response.
        let is_ignored = is_failed || outcome.is_redirected;
        self.high_watermark = if is_ignored { UNTOLD } else { outcome.high_watermark };
        self.log_start_offset = outcome.log_start_offset;
        outcome.records_bytes > 0 || is_failed || is_moved || outcome.is_redirected
    }
}
