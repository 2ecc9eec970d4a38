//! Stores the wish for moves, and executes the steps of [`crate::balance`] as ordinary reassignments.
//!
//! A step was chosen from an earlier image, so it is checked again, and skipped if it no longer fits. The throttles are derived
//! from the running moves: they commit with the start of a move, and any controller removes them after its end.

use std::collections::{BTreeMap, BTreeSet};

use bytestring::ByteString;
use milena_protocol::NodeId;
use milena_protocol::messages::metadata_records::{MetadataRecord, PartitionChangeRecord};

use super::change::Election;
use super::{Controller, ControllerReply, Decision, MoveReplicas};
use crate::balance::messages::BalanceRequest;
use crate::balance::wish::Wish;
use crate::balance::{PartitionId, throttle};
use crate::metadata::{ConfigResource, MetadataImage, ResourceType};

/// One reassignment that starts or is cancelled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MoveStep {
    /// The partition.
    pub id: PartitionId,
    /// The state for which the step was chosen.
    pub partition_epoch: i32,
    /// The new replicas, or `None` to cancel. If none is added, the first one becomes the leader.
    pub replicas: Option<Vec<NodeId>>,
    /// False if the step needs balancing to be enabled.
    pub is_required: bool,
}

/// The inputs of the throttles that are not in the image.
#[derive(Debug, Clone)]
pub(super) struct Throttles {
    /// The topics that have entries of the controller.
    topics: BTreeSet<ByteString>,
    live: BTreeMap<PartitionId, i64>,
    pub(super) are_outdated: bool,
}

impl Throttles {
    pub(super) fn new(image: &MetadataImage) -> Self {
        let marked = image.configs().filter(|(resource, _)| throttle::has_own_entries(image, resource));
        let topics = BTreeSet::from_iter(marked.map(|(resource, _)| resource.name.clone()));
        let has_rates =
            image.broker_configs().any(|(_, values)| values.keys().any(|name| throttle::is_move_key(name)));
        Self { are_outdated: has_rates || !topics.is_empty(), topics, live: BTreeMap::new() }
    }

    pub(super) fn replay(&mut self, image: &MetadataImage, record: &MetadataRecord) {
        let was_throttling = !self.topics.is_empty();
        let is_relevant = match record {
            MetadataRecord::ConfigRecord(config) => {
                let topic = ConfigResource::new(ResourceType::Topic, config.resource_name.clone());
                match throttle::has_own_entries(image, &topic) {
                    true => self.topics.insert(topic.name),
                    false => self.topics.remove(&topic.name),
                };
                true
            }
            MetadataRecord::RemoveTopicRecord(_) => {
                self.topics.retain(|name| image.topic(name).is_some());
                true
            }
            MetadataRecord::PartitionChangeRecord(_) => true,
            _ => false,
        };
        self.are_outdated |= is_relevant && (was_throttling || !self.topics.is_empty());
    }
}

impl Controller {
    pub(super) fn change_wish(&mut self, request: &BalanceRequest) -> Decision {
        let mut wish = match Wish::requested(&self.image, request) {
            Ok(wish) => wish,
            Err(rejection) => return (Vec::new(), ControllerReply::Done(Err(rejection))),
        };
        wish.expire(&self.image);
        let mut records = wish.records(&self.image);
        for topic in
            self.throttles.topics.iter().filter(|_| request.cancels).filter_map(|name| self.image.topic(name))
        {
            let own = throttle::own_moves(&self.image, topic).into_iter();
            records.extend(own.filter_map(|index| self.revert((topic.id, index))).map(Into::into));
        }
        (records, ControllerReply::Done(Ok(())))
    }

    pub(super) fn move_replicas(&mut self, request: MoveReplicas) -> Decision {
        let mut wish = Wish::read(&self.image);
        let (mut records, mut started, mut topics) =
            (Vec::new(), BTreeSet::new(), self.throttles.topics.clone());
        let mut changed = BTreeSet::new();
        for step in request.steps.into_iter().filter(|step| changed.insert(step.id)) {
            let (id, Some(record)) = (step.id, self.step_record(&wish, step)) else { continue };
            if record.adding_replicas.as_ref().is_some_and(|adding| !adding.is_empty()) {
                started.insert(id);
                topics.extend(self.image.topic_by_id(id.0).map(|topic| topic.name.clone()));
            }
            records.push(record.into());
        }
        self.throttles.live = request.live;
        let image = self.image_after(&records);
        records.extend(throttle::records(&image, &topics, &started, &self.throttles.live));
        wish.expire(&image);
        records.extend(wish.records(&image));
        (records, ControllerReply::Done(Ok(())))
    }

    fn step_record(&self, wish: &Wish, step: MoveStep) -> Option<PartitionChangeRecord> {
        let topic = self.image.topic_by_id(step.id.0)?;
        let partition = topic.partition(step.id.1).filter(|it| it.partition_epoch == step.partition_epoch)?;
        let Some(replicas) = step.replicas else { return self.revert(step.id) };
        let is_usable = |node: &NodeId| {
            partition.replicas.contains(node)
                || !wish.drain.contains(node)
                    && self.image.broker(*node).is_some_and(|it| it.is_active() && it.takes_replicas())
        };
        let is_wanted = !wish.is_paused
            && (step.is_required || wish.is_enabled)
            && wish
                .factors
                .get(&topic.id)
                .is_none_or(|factor| replicas.len() >= partition.replicas.len().min(*factor));
        // Only a wish or a drain can be the reason for fewer replicas, and either may have been withdrawn.
        let may_shrink = wish.factors.contains_key(&topic.id)
            || partition.replicas.iter().all(|node| {
                replicas.contains(node) || wish.drain.contains(node) || self.image.broker(*node).is_none()
            });
        let fits = !partition.is_reassigning() && replicas.iter().all(is_usable);
        if !is_wanted || !fits || replicas.len() < partition.replicas.len() && !may_shrink {
            return None;
        }
        let elects = replicas.iter().all(|node| partition.replicas.contains(node));
        self.begin(
            topic,
            step.id.1,
            partition,
            replicas,
            if elects { Election::Preferred } else { Election::Online },
        )
    }

    /// Cancels a reassignment, unless only its new replicas are in sync.
    fn revert(&self, id: PartitionId) -> Option<PartitionChangeRecord> {
        let (topic, partition) = self.image.topic_by_id(id.0).zip(self.image.partition_by_id(id))?;
        partition.isr.iter().find(|node| !partition.adding_replicas.contains(node))?;
        self.cancel(topic, id.1, partition).ok()?
    }

    /// Returns the records that bring the throttles up to date.
    pub(super) fn update_throttles(&mut self) -> Vec<MetadataRecord> {
        if !std::mem::take(&mut self.throttles.are_outdated) {
            return Vec::new();
        }
        throttle::records(&self.image, &self.throttles.topics, &BTreeSet::new(), &self.throttles.live)
    }
}
