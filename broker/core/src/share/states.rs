//! The share coordinator of one `__share_group_state` partition: the stored state of share partitions.
//!
//! - Initialize sets the state epoch, Read sets the leader epoch, and Write sets neither. Older epochs are fenced.
//! - Unlike in Kafka, a Write between Initialize and the first Read is fenced, because its sender has loaded an earlier state.
//!   The state epoch does not show this if the group was deleted and created again.
//! - The topic is not compacted. Instead, [`Snapshots`] writes a new snapshot of every share partition. All earlier records can
//!   then be deleted.
//! - A delayed Write never moves the start offset back or makes a finished record available again. Kafka's
//!   `ShareCoordinatorShard` allows the latter.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use milena_protocol::{ErrorCode, LeaderEpoch, Offset, Timestamp, TopicId};

use super::ranges::{Ranges, inclusive, parts, remove_below};
use super::record::{ACKNOWLEDGED, ARCHIVING, state_batch};
use super::{ShareKey, ShareRecord, Stored};
use crate::config::topic::CLEANUP_POLICY;
use crate::group::TopicPartition;
use crate::machine::{CallId, EntrySize, Machine, MemoryUse, Outcome, typed_requests};
use crate::metadata::{ConfigResource, MetadataImage, ResourceType, topic_name};

/// The maximum number of share partitions per coordinator.
const STATES_MAX: usize = 200_000;
/// The maximum number of ranges per share partition, so that its snapshot fits into a batch of one megabyte.
pub(super) const RANGES_MAX: usize = 48_000;
/// The stored leader epoch until the first Read. Summary reports 0 instead, as Kafka does.
const UNREAD: i32 = -1;

/// A request to the share coordinator.
#[derive(Debug, Clone, PartialEq)]
pub enum StateRequest {
    /// An operation on one share partition.
    Step(StateStep),
    /// Writes snapshots of all share partitions.
    Snapshots(Snapshots),
    /// Removes the state of deleted topics.
    TopicsDeleted(Vec<TopicId>),
}

/// The reply to a [`StateRequest`].
#[derive(Debug, Clone, PartialEq)]
pub enum StateReply {
    /// The state, for Read and Summary.
    Step(Result<Stored, ErrorCode>),
    /// False if `Snapshots` was skipped because it would not shorten the log. Otherwise true.
    Done(bool),
}

/// An operation on a share partition.
#[derive(Debug, Clone, PartialEq)]
pub struct StateStep(pub ShareKey, pub Operation);

/// Writes a snapshot of every share partition, so that the earlier records can be deleted. The value is the current number of
/// records in the log. The snapshots are written only if there would be fewer snapshots than that number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Snapshots(pub i64);

/// The operation of a [`StateStep`]. An epoch of -1 is not checked.
#[derive(Debug, Clone, PartialEq)]
pub enum Operation {
    /// Resets the state with this state epoch and start offset.
    Initialize(i32, Offset),
    /// Returns the state to a partition leader. The value is that leader's epoch.
    Read(LeaderEpoch),
    /// Returns the state without its ranges.
    Summary,
    /// Like `Summary`, with the leader epoch -1 if no leader has read the state.
    ExactSummary,
    /// Like `Summary`, with -2 minus `changed_in_epoch` as the leader epoch. Coordinators without this operation return at least -1.
    ChangedInEpoch,
    /// Stores a new start offset and changed ranges.
    Write(Stored),
    /// Removes the state.
    Delete,
}

typed_requests! {
    ShareStates:
    StateStep(it) => StateRequest::Step(it), StateReply::Step(response) => response, Result<Stored, ErrorCode>;
    Snapshots(it) => StateRequest::Snapshots(it), StateReply::Done(response) => response, bool;
}

/// The state of one share partition.
#[derive(Debug, Clone, Default, PartialEq)]
struct State {
    /// The stored state without its ranges.
    summary: Stored,
    /// The delivery count and delivery state of each range.
    ranges: Ranges<(i16, i8)>,
    updates_since_snapshot: i32,
}

impl State {
    fn merge(&mut self, update: &Stored) {
        self.summary.start_offset = self.summary.start_offset.max(update.start_offset);
        self.summary.leader_epoch = self.summary.leader_epoch.max(update.leader_epoch);
        self.summary.delivery_complete_count = update.delivery_complete_count;
        self.summary.changed_in_epoch = update.changed_in_epoch;
        let progress = |(count, state): (i16, i8)| (state >= ACKNOWLEDGED, count, state);
        for batch in &update.state_batches {
            let new = (batch.delivery_count, batch.delivery_state);
            for (part, old) in parts(&self.ranges, inclusive(batch.first_offset, batch.last_offset)) {
                if old.map(progress) < Some(progress(new)) {
                    self.ranges.insert(part, new);
                }
            }
        }
        remove_below(&mut self.ranges, self.summary.start_offset);
    }

    /// Removes the state of the offsets from `end` on. Returns false if there is none.
    fn truncate(&mut self, end: i64) -> bool {
        if self.summary.start_offset <= end && self.ranges.iter().all(|(offsets, _)| offsets.end <= end) {
            return false;
        }
        self.ranges.remove(end..i64::MAX);
        let finished =
            self.ranges.iter().filter(|(_, (_, state))| *state >= ACKNOWLEDGED && *state != ARCHIVING);
        let count: i64 = finished.map(|(offsets, _)| offsets.end - offsets.start).sum();
        self.summary.delivery_complete_count = i32::try_from(count).unwrap_or(i32::MAX);
        self.summary.start_offset = self.summary.start_offset.min(end);
        true
    }

    fn whole(&self) -> Stored {
        let first = self.ranges.iter().next().map(|(offsets, _)| offsets.start);
        debug_assert!(first.is_none_or(|it| it >= self.summary.start_offset), "no state is below the start");
        let batches =
            self.ranges.iter().map(|(offsets, (count, state))| state_batch(offsets, *state, *count));
        Stored { state_batches: batches.collect(), ..self.summary }
    }

    fn snapshot(&self, key: &ShareKey, now: Timestamp) -> ShareRecord {
        let snapshot_epoch = self.summary.snapshot_epoch.wrapping_add(1);
        ShareRecord::Snapshot(
            key.clone(),
            Some(Stored { snapshot_epoch, write_timestamp: now.0, ..self.whole() }),
        )
    }

    /// Returns the update that stores a leader's write. `epoch` is the leader epoch in the coordinator's metadata.
    fn update_for(&self, write: Stored, epoch: i32) -> Stored {
        let Stored { snapshot_epoch, leader_epoch, start_offset, delivery_complete_count, .. } = self.summary;
        // A delayed Write does not lower the count either.
        let (start_offset, delivery_complete_count) =
            (start_offset, delivery_complete_count).max((write.start_offset, write.delivery_complete_count));
        let changed_in_epoch = epoch.max(write.leader_epoch).max(self.summary.changed_in_epoch);
        Stored {
            snapshot_epoch,
            leader_epoch,
            start_offset,
            delivery_complete_count,
            changed_in_epoch,
            ..write
        }
    }

    fn check(&self, leader_epoch: i32, state_epoch: i32) -> Result<(), ErrorCode> {
        let is_older = |requested: i32, known: i32| requested != -1 && requested < known;
        match () {
            () if is_older(leader_epoch, self.summary.leader_epoch) => Err(ErrorCode::FencedLeaderEpoch),
            () if is_older(state_epoch, self.summary.state_epoch) => Err(ErrorCode::FencedStateEpoch),
            () => Ok(()),
        }
    }
}

/// The state machine of a share coordinator.
#[derive(Debug, Clone, PartialEq)]
pub struct ShareStates {
    updates_per_snapshot: i32,
    image: Arc<MetadataImage>,
    states: BTreeMap<ShareKey, State>,
}

impl ShareStates {
    /// Creates an empty coordinator. `replay` loads its state.
    pub fn new(updates_per_snapshot: i32) -> Self {
        Self { updates_per_snapshot, image: Arc::default(), states: BTreeMap::new() }
    }

    /// Sets the metadata image. Call this before each step.
    pub fn set_image(&mut self, image: Arc<MetadataImage>) {
        self.image = image;
    }

    /// Returns the records that limit each share partition to the end of its restored partition.
    ///
    /// `left_out` has the records that the restore has removed from the end of the log. The first snapshot of an unknown share
    /// partition is written again, because pruning may have deleted the earlier ones.
    pub fn into_restore_records(
        mut self,
        now: Timestamp,
        left_out: Vec<ShareRecord>,
        end_of: impl Fn(TopicPartition) -> Offset,
    ) -> Vec<ShareRecord> {
        let mut records = Vec::new();
        for record in left_out {
            if matches!(&record, ShareRecord::Snapshot(key, Some(_)) if !self.states.contains_key(key)) {
                self.replay(&record);
                records.push(record);
            }
        }
        for (key, mut state) in self.states {
            if state.truncate(end_of(key.partition).0) {
                records.push(state.snapshot(&key, now));
            }
        }
        records
    }

    /// Returns `None` if the partition does not exist.
    fn current_epoch(&self, ShareKey { partition: (topic, index), .. }: &ShareKey) -> Option<i32> {
        Some(self.image.topic_by_id(*topic)?.partition(*index)?.leader_epoch.0)
    }

    fn step(
        &self,
        now: Timestamp,
        step: StateStep,
        records: &mut Vec<ShareRecord>,
    ) -> Result<Stored, ErrorCode> {
        let StateStep(key, operation) = step;
        if key.partition.1.0 < 0 || key.group.is_empty() || i16::try_from(key.group.len()).is_err() {
            return Err(ErrorCode::InvalidRequest);
        }
        let nothing = Stored { start_offset: Offset::NONE.0, ..Stored::default() };
        let epoch = self.current_epoch(&key).unwrap_or(-1);
        match (operation, self.states.get(&key)) {
            (Operation::Read(_) | Operation::Write(_), None) => return Err(ErrorCode::InvalidRequest),
            _ if self.current_epoch(&key).is_none() => return Err(ErrorCode::UnknownTopicOrPartition),
            (Operation::Summary | Operation::ExactSummary | Operation::ChangedInEpoch, None) => {}
            (Operation::ChangedInEpoch, Some(State { summary, .. })) => {
                return Ok(Stored {
                    leader_epoch: (-2_i32).saturating_sub(summary.changed_in_epoch),
                    ..summary.clone()
                });
            }
            (Operation::ExactSummary, Some(state)) => return Ok(state.summary.clone()),
            (Operation::Summary, Some(State { summary, .. })) => {
                return Ok(Stored { leader_epoch: summary.leader_epoch.max(0), ..summary.clone() });
            }
            (Operation::Delete, state) => records.extend(state.map(|_| ShareRecord::Snapshot(key, None))),
            (Operation::Initialize(..), None) if self.states.len() >= STATES_MAX => {
                return Err(ErrorCode::GroupMaxSizeReached);
            }
            (Operation::Initialize(state_epoch, start), state) => {
                state.map_or(Ok(()), |state| state.check(-1, state_epoch))?;
                let first = Stored {
                    snapshot_epoch: state.map_or(0, |state| state.summary.snapshot_epoch.wrapping_add(1)),
                    state_epoch,
                    leader_epoch: UNREAD,
                    start_offset: start.0.max(-1),
                    delivery_complete_count: if start.0 < 0 { -1 } else { 0 },
                    create_timestamp: now.0,
                    write_timestamp: now.0,
                    state_batches: Vec::new(),
                    changed_in_epoch: epoch,
                };
                records.push(ShareRecord::Snapshot(key, Some(first)));
            }
            (Operation::Read(LeaderEpoch(leader_epoch)), Some(state)) => {
                state.check(leader_epoch, -1)?;
                if leader_epoch > state.summary.leader_epoch {
                    records.push(self.update(
                        now,
                        key,
                        state,
                        Stored { leader_epoch, ..state.summary.clone() },
                    )?);
                }
                return Ok(state.whole());
            }
            (Operation::Write(_), Some(state)) if state.summary.leader_epoch == UNREAD => {
                return Err(ErrorCode::FencedStateEpoch);
            }
            (Operation::Write(write), Some(state)) => {
                state.check(write.leader_epoch, write.state_epoch)?;
                records.push(self.update(now, key, state, state.update_for(write, epoch))?);
            }
        }
        Ok(nothing)
    }

    fn update(
        &self,
        now: Timestamp,
        key: ShareKey,
        state: &State,
        update: Stored,
    ) -> Result<ShareRecord, ErrorCode> {
        debug_assert!(
            update.start_offset >= state.summary.start_offset,
            "the start offset does not decrease"
        );
        debug_assert!(
            update.leader_epoch >= state.summary.leader_epoch,
            "the leader epoch does not decrease"
        );
        let fits = 2 * (state.ranges.len() + update.state_batches.len()) <= RANGES_MAX;
        if fits && state.updates_since_snapshot < self.updates_per_snapshot && !self.is_compacted() {
            return Ok(ShareRecord::Update(key, update));
        }
        let mut state = state.clone();
        state.merge(&update);
        if state.ranges.len() <= RANGES_MAX {
            Ok(state.snapshot(&key, now))
        } else {
            Err(ErrorCode::InvalidRequest)
        }
    }

    /// Returns true if the state topic is compacted. Milena 0.1 created the topic with compaction. Compaction would remove
    /// updates that are still needed, so the coordinator then writes only snapshots.
    fn is_compacted(&self) -> bool {
        let topic = ConfigResource::new(ResourceType::Topic, topic_name::SHARE_GROUP_STATE);
        let policy = self.image.config(&topic).and_then(|values| values.get(CLEANUP_POLICY.name));
        policy.is_some_and(|policy| policy.contains("compact"))
    }
}

/// The states count with the share group that initializes them.
impl MemoryUse for ShareStates {
    fn entry_sizes(_: &ShareRecord, _: &mut Vec<EntrySize>) {}
}

impl Machine for ShareStates {
    type Request = StateRequest;
    type Record = ShareRecord;
    type Reply = StateReply;
    type Effect = Infallible;

    fn handle(
        &mut self,
        now: Timestamp,
        call_id: CallId,
        request: StateRequest,
    ) -> Outcome<ShareRecord, StateReply> {
        let mut records = Vec::new();
        let tombstone = |key: &ShareKey| ShareRecord::Snapshot(key.clone(), None);
        let reply = match request {
            StateRequest::Step(step) => StateReply::Step(self.step(now, step, &mut records)),
            StateRequest::Snapshots(Snapshots(count)) => {
                let is_shorter = usize::try_from(count).is_ok_and(|count| count > self.states.len());
                let states = self.states.iter().filter(|_| is_shorter);
                records.extend(states.map(|(key, it)| {
                    if self.current_epoch(key).is_some() { it.snapshot(key, now) } else { tombstone(key) }
                }));
                StateReply::Done(is_shorter)
            }
            StateRequest::TopicsDeleted(topics) => {
                records.extend(
                    self.states.keys().filter(|key| topics.contains(&key.partition.0)).map(tombstone),
                );
                StateReply::Done(true)
            }
        };
        Outcome { records, ..Outcome::reply(call_id, reply) }
    }

    fn replay(&mut self, record: &ShareRecord) {
        match record {
            ShareRecord::Snapshot(key, None) => drop(self.states.remove(key)),
            ShareRecord::Snapshot(key, Some(stored)) => {
                let mut state =
                    State { summary: Stored { state_batches: Vec::new(), ..*stored }, ..State::default() };
                state.merge(stored);
                self.states.insert(key.clone(), state);
            }
            // Skip an update for an unknown share partition. The snapshot before this update was in the deleted part of the log,
            // and a newer snapshot follows later in the log.
            ShareRecord::Update(key, update) => {
                if let Some(state) = self.states.get_mut(key) {
                    state.merge(update);
                    state.updates_since_snapshot = state.updates_since_snapshot.saturating_add(1);
                }
            }
        }
    }

    fn next_deadline(&self) -> Option<Timestamp> {
        None
    }

    fn on_deadline(&mut self, _now: Timestamp) -> Outcome<ShareRecord, StateReply> {
        Outcome::default()
    }
}
