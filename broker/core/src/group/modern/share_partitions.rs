//! The partitions that a share group has a state for. Share coordinators keep the states; callers carry the requests there.
//!
//! | a partition is | from | until |
//! |---|---|---|
//! | initializing | a member subscribes to its topic, or an administrator sets its start | the last attempt has succeeded |
//! | initialized | then; only these are assigned | its state or its topic is deleted |
//! | deleting | an administrator deletes its offsets or the group | the share coordinators have done so |
//!
//! A new partition of a known topic starts at offset 0: with `latest` its first records would be skipped (KAFKA-20742).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytestring::ByteString;
use milena_protocol::messages::group_records::share_group_state_partition_metadata::{
    ShareGroupStatePartitionMetadataValue as Value, TopicInfo, TopicPartitionsInfo,
};
use milena_protocol::{ErrorCode, Offset, TopicId};

use super::request::{AlterStarts, Initialization, SharedPartitions, SharedStep};
use super::{
    Change, Draft, ModernGroup, ModernType, Partitions, TopicPartition, by_topic, migration, of_topic,
};
use crate::controller::Refusal;
use crate::group::Turn;
use crate::group::settings::NAME_BYTES_MAX;
use crate::group::table::Groups;

/// The pause after an attempt that has failed.
const ATTEMPT_PAUSE_MS: i64 = 1_000;

/// See the file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct SharedTopics {
    initializing: Partitions,
    initialized: Partitions,
    deleting: BTreeSet<TopicId>,
    /// Of all these topics.
    names: BTreeMap<TopicId, ByteString>,
}

impl SharedTopics {
    pub(super) fn of_record(value: &Value) -> Self {
        let partitions = |topics: &[TopicPartitionsInfo]| {
            topics.iter().flat_map(|topic| of_topic(topic.topic_id, &topic.partitions)).collect()
        };
        let deleting = value.deleting_topics.iter().map(|it| (TopicId(it.topic_id), it.topic_name.clone()));
        let others = value.initializing_topics.iter().chain(&value.initialized_topics);
        Self {
            initializing: partitions(&value.initializing_topics),
            initialized: partitions(&value.initialized_topics),
            deleting: deleting.clone().map(|(id, _)| id).collect(),
            names: others.map(|it| (TopicId(it.topic_id), it.topic_name.clone())).chain(deleting).collect(),
        }
    }

    pub(super) fn to_record(&self) -> Value {
        let name = |id| self.names.get(&TopicId(id)).cloned().unwrap_or_default();
        let info =
            |(topic_id, partitions)| TopicPartitionsInfo { topic_id, topic_name: name(topic_id), partitions };
        Value {
            initializing_topics: by_topic(self.initializing.iter().copied()).map(info).collect(),
            initialized_topics: by_topic(self.initialized.iter().copied()).map(info).collect(),
            deleting_topics: self
                .deleting
                .iter()
                .map(|id| TopicInfo { topic_id: id.0, topic_name: name(id.0) })
                .collect(),
        }
    }

    fn initialized_topics(&self) -> BTreeSet<TopicId> {
        self.initialized.iter().map(|(topic, _)| *topic).collect()
    }

    fn remove(&mut self, topics: &BTreeSet<TopicId>) {
        self.initializing.retain(|(topic, _)| !topics.contains(topic));
        self.initialized.retain(|(topic, _)| !topics.contains(topic));
        self.deleting.retain(|topic| !topics.contains(topic));
    }
}

impl ModernGroup {
    /// The subscribed partitions that cannot be assigned yet.
    pub(super) fn uninitialized(&self, turn: &Turn<'_>) -> Partitions {
        match self.kind {
            ModernType::Consumer => Partitions::new(),
            ModernType::Share => &self.partitions(turn) - &self.shared.initialized,
        }
    }

    /// Whether share coordinators may have a state of the group.
    pub(in crate::group) fn has_share_state(&self) -> bool {
        !self.shared.names.is_empty()
    }

    fn check_empty(&self) -> Result<(), Refusal> {
        if self.is_empty() {
            Ok(())
        } else {
            Err(Refusal::new(ErrorCode::NonEmptyGroup, "The group is not empty."))
        }
    }
}

impl Draft {
    fn change_shared(&mut self, change: impl FnOnce(&mut SharedTopics)) {
        let mut shared = SharedTopics::clone(&self.group.shared);
        change(&mut shared);
        if shared != *self.group.shared {
            self.write(Change::Shared(Some(Arc::new(shared))));
            self.is_changed = true;
        }
    }

    /// Begins an attempt for the subscribed partitions without a state, unless an attempt runs.
    pub(super) fn initialize_subscribed(&mut self, turn: &mut Turn<'_>) -> Option<Initialization> {
        let patience_ms = turn.settings.group_share_initialize_retry_interval_ms;
        if (1..=patience_ms).contains(&self.notes.next_attempt_at.ms_since(turn.now)) {
            return None;
        }
        self.notes.attempt = None;
        let missing =
            (!self.is_checked(turn)).then(|| self.group.uninitialized(turn)).filter(|it| !it.is_empty())?;
        let known = self.group.shared.initialized_topics();
        let start =
            |it: TopicPartition| (it, if known.contains(&it.0) { Offset::ZERO } else { Offset::NONE });
        Some(self.initialize(turn, missing.into_iter().map(start).collect()))
    }

    fn initialize(&mut self, turn: &mut Turn<'_>, starts: Vec<(TopicPartition, Offset)>) -> Initialization {
        self.change_shared(|shared| {
            for (partition @ (topic, _), _) in &starts {
                let name = turn.topics.image.topic_by_id(*topic).map(|topic| topic.name.clone());
                shared.names.insert(*topic, name.unwrap_or_default());
                shared.deleting.remove(topic);
                shared.initializing.insert(*partition);
            }
        });
        self.is_changed = true;
        self.update_epoch(turn);
        self.notes.attempt = Some(self.group.epoch);
        self.notes.next_attempt_at = turn.now.plus_ms(turn.settings.group_share_initialize_retry_interval_ms);
        Initialization { state_epoch: self.group.epoch, starts }
    }

    /// Only the last attempt counts: a request of a later one could still reset a partition that members read.
    fn end_attempt(&mut self, turn: &Turn<'_>, state_epoch: i32, pause_ms: i64) -> Result<(), Refusal> {
        self.notes.attempt.take_if(|last| *last == state_epoch).ok_or(ErrorCode::CoordinatorNotAvailable)?;
        self.notes.next_attempt_at = turn.now.plus_ms(pause_ms);
        Ok(())
    }

    fn forget(&mut self, topics: &BTreeSet<TopicId>) {
        self.change_shared(|shared| {
            shared.remove(topics);
            shared.names.retain(|topic, _| !topics.contains(topic));
        });
    }

    /// Returns the partitions whose states are to be deleted. Share coordinators drop those of deleted topics by themselves.
    fn begin_deletion(&mut self, turn: &Turn<'_>, wanted: Option<BTreeSet<TopicId>>) -> Partitions {
        let known = self.group.shared.names.keys().copied();
        let topics = known.filter(|topic| wanted.as_ref().is_none_or(|wanted| wanted.contains(topic)));
        let (topics, gone) = topics.partition(|topic| turn.topics.image.topic_by_id(*topic).is_some());
        self.forget(&gone);
        self.change_shared(|shared| {
            shared.remove(&topics);
            shared.deleting.extend(&topics);
        });
        partitions_of(turn, &topics)
    }
}

fn partitions_of(turn: &Turn<'_>, topics: &BTreeSet<TopicId>) -> Partitions {
    let topics = topics.iter().filter_map(|id| turn.topics.image.topic_by_id(*id));
    topics.flat_map(|topic| topic.partitions().map(|(index, _)| (topic.id, index))).collect()
}

/// The other partitions of a topic that is new to the group are initialized too, or they would pass for new partitions.
pub(in crate::group) fn alter(
    groups: &mut Groups,
    turn: &mut Turn<'_>,
    AlterStarts(id, starts): AlterStarts,
) -> Result<Initialization, Refusal> {
    if id.is_empty() || id.len() > NAME_BYTES_MAX {
        return Err(ErrorCode::InvalidGroupId.into());
    }
    let mut draft = migration::open_or_create(groups, turn, &id, ModernType::Share)?;
    draft.group.check_empty()?;
    let topics = BTreeSet::from_iter(starts.iter().map(|((topic, _), _)| *topic));
    let others = partitions_of(turn, &(&topics - &draft.group.shared.initialized_topics()));
    let mut all = BTreeMap::from_iter(others.into_iter().map(|partition| (partition, Offset::NONE)));
    all.extend(starts);
    let initialization = draft.initialize(turn, all.into_iter().collect());
    draft.finish(groups, turn);
    Ok(initialization)
}

pub(in crate::group) fn step(
    groups: &mut Groups,
    turn: &mut Turn<'_>,
    SharedPartitions(id, step): SharedPartitions,
) -> Result<Partitions, Refusal> {
    let mut draft = Draft::open(groups, &id, ModernType::Share)?;
    let mut concerned = Partitions::new();
    match step {
        SharedStep::List => return Ok(draft.group.shared.initialized.clone()),
        SharedStep::Initialized(Initialization { state_epoch, starts }) => {
            draft.end_attempt(turn, state_epoch, 0)?;
            draft.change_shared(|shared| {
                concerned
                    .extend(starts.iter().filter_map(|(partition, _)| shared.initializing.take(partition)));
                shared.initialized.extend(&concerned);
            });
        }
        SharedStep::NotInitialized(state_epoch) => draft.end_attempt(turn, state_epoch, ATTEMPT_PAUSE_MS)?,
        SharedStep::Delete(topics) => {
            draft.group.check_empty()?;
            concerned = draft.begin_deletion(turn, topics.map(BTreeSet::from_iter));
        }
        SharedStep::Deleted(topics) => draft.forget(&topics.into_iter().collect()),
    }
    draft.update_epoch(turn);
    draft.finish(groups, turn);
    Ok(concerned)
}

/// Share groups forget topics that are gone.
pub(in crate::group) fn topics_deleted(
    groups: &Groups,
    turn: &mut Turn<'_>,
    topics: &[(ByteString, TopicId)],
) {
    let topics = topics.iter().map(|(_, id)| *id).collect();
    for group in groups.moderns().filter(|group| group.has_share_state()) {
        let mut draft = Draft::new(group.clone());
        draft.forget(&topics);
        turn.out.records.extend(draft.records);
    }
}
