//! Tracks the partitions for which a share group has state. Share coordinators store that state, and request handlers send the
//! requests to those coordinators.
//!
//! | a partition is | from | until |
//! |---|---|---|
//! | initializing | a member subscribes to its topic, or an administrator sets its start offset | the latest attempt succeeds |
//! | initialized | that attempt succeeds; only these partitions are assigned | its state or its topic is deleted |
//! | deleting | an administrator deletes its offsets or the group | the share coordinators have deleted the state |
//!
//! A partition that is added to an already initialized topic starts at offset 0. With `share.auto.offset.reset=latest`, the group
//! would otherwise skip the first records of that partition (KAFKA-20742).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytestring::ByteString;
use milena_protocol::messages::group_records::share_group_state_partition_metadata::{
    ShareGroupStatePartitionMetadataValue as Value, TopicInfo, TopicPartitionsInfo,
};
use milena_protocol::{ErrorCode, Offset, TopicId};

use super::request::{AlterStarts, Initialization, SharedPartitions, SharedStep};
use super::{
    Change, ModernGroup, ModernType, Partitions, PendingChanges, TopicPartition, by_topic, migration,
    topic_partitions,
};
use crate::controller::Rejection;
use crate::group::StepContext;
use crate::group::settings::NAME_BYTES_MAX;
use crate::group::table::Groups;

/// The backoff after a failed initialization attempt.
const ATTEMPT_PAUSE_MS: i64 = 1_000;

/// The partitions of a share group, by the state of their initialization.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct SharedTopics {
    initializing: Partitions,
    initialized: Partitions,
    deleting: BTreeSet<TopicId>,
    /// The names of all topics in the sets above.
    names: BTreeMap<TopicId, ByteString>,
}

impl SharedTopics {
    pub(super) fn from_record(value: &Value) -> Self {
        let partitions = |topics: &[TopicPartitionsInfo]| {
            topics.iter().flat_map(|topic| topic_partitions(topic.topic_id, &topic.partitions)).collect()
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
    /// Returns the subscribed partitions that cannot be assigned yet because they are not initialized.
    pub(super) fn uninitialized(&self, context: &StepContext<'_>) -> Partitions {
        match self.kind {
            ModernType::Consumer => Partitions::new(),
            ModernType::Share => &self.partitions(context) - &self.shared.initialized,
        }
    }

    /// Returns true if share coordinators may have state for the group.
    pub(in crate::group) fn has_share_state(&self) -> bool {
        !self.shared.names.is_empty()
    }

    fn check_empty(&self) -> Result<(), Rejection> {
        if self.is_empty() {
            Ok(())
        } else {
            Err(Rejection::new(ErrorCode::NonEmptyGroup, "The group is not empty."))
        }
    }
}

impl PendingChanges {
    fn change_shared(&mut self, change: impl FnOnce(&mut SharedTopics)) {
        let mut shared = SharedTopics::clone(&self.group.shared);
        change(&mut shared);
        if shared != *self.group.shared {
            self.write(Change::Shared(Some(Arc::new(shared))));
            self.is_changed = true;
        }
    }

    /// Starts initializing the subscribed partitions that have no state, unless an attempt is already running.
    pub(super) fn initialize_subscribed(&mut self, context: &mut StepContext<'_>) -> Option<Initialization> {
        let retry_interval_ms = context.settings.group_share_initialize_retry_interval_ms;
        if (1..=retry_interval_ms).contains(&self.transient.next_attempt_at.ms_since(context.now)) {
            return None;
        }
        self.transient.attempt = None;
        let missing = (!self.is_checked(context))
            .then(|| self.group.uninitialized(context))
            .filter(|it| !it.is_empty())?;
        let known = self.group.shared.initialized_topics();
        let start =
            |it: TopicPartition| (it, if known.contains(&it.0) { Offset::ZERO } else { Offset::NONE });
        Some(self.initialize(context, missing.into_iter().map(start).collect()))
    }

    fn initialize(
        &mut self,
        context: &mut StepContext<'_>,
        starts: Vec<(TopicPartition, Offset)>,
    ) -> Initialization {
        self.change_shared(|shared| {
            for (partition @ (topic, _), _) in &starts {
                let name = context.topics.image.topic_by_id(*topic).map(|topic| topic.name.clone());
                shared.names.insert(*topic, name.unwrap_or_default());
                shared.deleting.remove(topic);
                shared.initializing.insert(*partition);
            }
        });
        self.is_changed = true;
        self.update_epoch(context);
        self.transient.attempt = Some(self.group.epoch);
        self.transient.next_attempt_at =
            context.now.plus_ms(context.settings.group_share_initialize_retry_interval_ms);
        Initialization { state_epoch: self.group.epoch, starts }
    }

    /// Ends an initialization attempt, which `state_epoch` identifies. Fails if a newer attempt has started. The newer attempt
    /// can still reset the partitions, so members must not read them yet.
    fn end_attempt(
        &mut self,
        context: &StepContext<'_>,
        state_epoch: i32,
        pause_ms: i64,
    ) -> Result<(), Rejection> {
        self.transient
            .attempt
            .take_if(|last| *last == state_epoch)
            .ok_or(ErrorCode::CoordinatorNotAvailable)?;
        self.transient.next_attempt_at = context.now.plus_ms(pause_ms);
        Ok(())
    }

    fn remove_topics(&mut self, topics: &BTreeSet<TopicId>) {
        self.change_shared(|shared| {
            shared.remove(topics);
            shared.names.retain(|topic, _| !topics.contains(topic));
        });
    }

    /// Returns the partitions whose state must be deleted. Share coordinators remove the state of deleted topics on their own.
    fn begin_deletion(
        &mut self,
        context: &StepContext<'_>,
        requested: Option<BTreeSet<TopicId>>,
    ) -> Partitions {
        let known = self.group.shared.names.keys().copied();
        let topics =
            known.filter(|topic| requested.as_ref().is_none_or(|requested| requested.contains(topic)));
        let (topics, gone) = topics.partition(|topic| context.topics.image.topic_by_id(*topic).is_some());
        self.remove_topics(&gone);
        self.change_shared(|shared| {
            shared.remove(&topics);
            shared.deleting.extend(&topics);
        });
        partitions_of(context, &topics)
    }
}

fn partitions_of(context: &StepContext<'_>, topics: &BTreeSet<TopicId>) -> Partitions {
    let topics = topics.iter().filter_map(|id| context.topics.image.topic_by_id(*id));
    topics.flat_map(|topic| topic.partitions().map(|(index, _)| (topic.id, index))).collect()
}

/// Starts changing start offsets. If a topic is new to the group, its partitions that are missing from the request are
/// initialized too. Otherwise they would later look like newly added partitions, and would start at offset 0.
pub(in crate::group) fn alter(
    groups: &mut Groups,
    context: &mut StepContext<'_>,
    AlterStarts(id, starts): AlterStarts,
) -> Result<Initialization, Rejection> {
    if id.is_empty() || id.len() > NAME_BYTES_MAX {
        return Err(ErrorCode::InvalidGroupId.into());
    }
    let mut pending = migration::open_or_create(groups, context, &id, ModernType::Share)?;
    pending.group.check_empty()?;
    let topics = BTreeSet::from_iter(starts.iter().map(|((topic, _), _)| *topic));
    let others = partitions_of(context, &(&topics - &pending.group.shared.initialized_topics()));
    let mut all = BTreeMap::from_iter(others.into_iter().map(|partition| (partition, Offset::NONE)));
    all.extend(starts);
    let initialization = pending.initialize(context, all.into_iter().collect());
    pending.finish(groups, context);
    Ok(initialization)
}

pub(in crate::group) fn step(
    groups: &mut Groups,
    context: &mut StepContext<'_>,
    SharedPartitions(id, step): SharedPartitions,
) -> Result<Partitions, Rejection> {
    let mut pending = PendingChanges::open(groups, &id, ModernType::Share)?;
    let mut affected = Partitions::new();
    match step {
        SharedStep::List => return Ok(pending.group.shared.initialized.clone()),
        SharedStep::Initialized(Initialization { state_epoch, starts }) => {
            pending.end_attempt(context, state_epoch, 0)?;
            pending.change_shared(|shared| {
                affected
                    .extend(starts.iter().filter_map(|(partition, _)| shared.initializing.take(partition)));
                shared.initialized.extend(&affected);
            });
        }
        SharedStep::NotInitialized(state_epoch) => {
            pending.end_attempt(context, state_epoch, ATTEMPT_PAUSE_MS)?
        }
        SharedStep::Delete(topics) => {
            pending.group.check_empty()?;
            affected = pending.begin_deletion(context, topics.map(BTreeSet::from_iter));
        }
        SharedStep::Deleted(topics) => pending.remove_topics(&topics.into_iter().collect()),
    }
    pending.update_epoch(context);
    pending.finish(groups, context);
    Ok(affected)
}

/// Removes deleted topics from all share groups.
pub(in crate::group) fn topics_deleted(
    groups: &Groups,
    context: &mut StepContext<'_>,
    topics: &[(ByteString, TopicId)],
) {
    let topics = topics.iter().map(|(_, id)| *id).collect();
    for group in groups.moderns().filter(|group| group.has_share_state()) {
        let mut pending = PendingChanges::new(group.clone());
        pending.remove_topics(&topics);
        context.out.records.extend(pending.records);
    }
}
