//! A read-only view of the image and settings for partition decisions. It computes the changes that follow when brokers join,
//! leave or lose directories.
//!
//! Each function returns records and does not apply them. If a call depends on the records of an earlier call, first replay those
//! records into the image.
//! Source: `ReplicationControlManager` of Apache Kafka.

use milena_protocol::messages::metadata_records::{
    BrokerRegistrationChangeRecord, MetadataRecord, UnregisterBrokerRecord,
};
use milena_protocol::{NodeId, PartitionIndex, Uuid};

use super::Settings;
use super::change::{Change, Election};
use crate::clamp;
use crate::config::topic;
use crate::metadata::features::ELIGIBLE_LEADER_REPLICAS_VERSION;
use crate::metadata::{BrokerImage, ConfigResource, MetadataImage, PartitionImage, ResourceType, TopicImage};
use crate::remote::awaits_first_leader;

/// The `fenced` value of a registration change that fences the broker.
const FENCE: i8 = 1;
/// The `fenced` value that unfences the broker.
const UNFENCE: i8 = -1;
/// The `in_controlled_shutdown` value that starts a controlled shutdown.
const IN_CONTROLLED_SHUTDOWN: i8 = 1;
/// The leader id of a leaderless partition.
pub(super) const NO_LEADER: NodeId = NodeId::NONE;

/// A metadata image together with the controller's settings.
#[derive(Debug, Clone, Copy)]
pub(super) struct View<'a> {
    pub(super) image: &'a MetadataImage,
    pub(super) settings: &'a Settings,
}

/// The topic configuration that affects ISR changes and elections.
#[derive(Debug, Clone, Copy)]
pub(super) struct ElectionPolicy {
    /// `min.insync.replicas`. A leader needs no more than all replicas, but an ELR exists only while one of them is missing.
    pub(super) min_isr: usize,
    /// `unclean.leader.election.enable`.
    pub(super) unclean: bool,
}

impl ElectionPolicy {
    /// Returns the election type to use when a partition needs a new leader.
    pub(super) fn election(self) -> Election {
        if self.unclean { Election::Unclean } else { Election::Online }
    }
}

/// A change of one broker's state that is being decided and is not yet in the image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BrokerTransition {
    /// No broker changes its state.
    None,
    /// The broker leaves all ISRs and gives up its leaderships.
    Leaves(NodeId),
    /// The broker becomes able to lead.
    Joins(NodeId),
    /// The broker restarts with all its data and cannot lead yet. It stays in the ISR or the ELR.
    Restarts(NodeId),
    /// The broker has lost data, or may have. It leaves the ISR and the ELR.
    Lost(NodeId),
}

impl BrokerTransition {
    fn leaver(self) -> Option<NodeId> {
        match self {
            Self::Leaves(node) | Self::Lost(node) => Some(node),
            Self::None | Self::Joins(_) | Self::Restarts(_) => None,
        }
    }
}

impl<'a> View<'a> {
    /// Returns true if eligible leader replicas are enabled (KIP-966).
    pub(super) fn has_elr(self) -> bool {
        self.image.features().get(ELIGIBLE_LEADER_REPLICAS_VERSION).is_some_and(|level| *level > 0)
    }

    pub(super) fn election_policy(self, topic: &TopicImage) -> ElectionPolicy {
        self.cached_election_policy(topic, &mut None)
    }

    /// `default` caches the policy of the topics that do not configure their own.
    fn cached_election_policy(
        self,
        topic: &TopicImage,
        default: &mut Option<ElectionPolicy>,
    ) -> ElectionPolicy {
        let resource = ConfigResource::new(ResourceType::Topic, topic.name.clone());
        let resolve = || {
            let layers = self.image.layers(self.settings.node_id, Some(&resource), &self.settings.properties);
            ElectionPolicy {
                min_isr: clamp::count(layers.integer(&topic::MIN_INSYNC_REPLICAS)),
                unclean: layers.boolean(&topic::UNCLEAN_LEADER_ELECTION_ENABLE),
            }
        };
        let has_own = self.image.config(&resource).is_some_and(|values| {
            values.contains_key(topic::MIN_INSYNC_REPLICAS.name)
                || values.contains_key(topic::UNCLEAN_LEADER_ELECTION_ENABLE.name)
        });
        if has_own { resolve() } else { *default.get_or_insert_with(resolve) }
    }

    /// Returns true if `node` may lead after the transition.
    pub(super) fn may_lead(self, transition: BrokerTransition, node: NodeId) -> bool {
        let is_staying = |broker: &BrokerImage| !broker.in_controlled_shutdown;
        match transition {
            BrokerTransition::Leaves(id) | BrokerTransition::Lost(id) | BrokerTransition::Restarts(id)
                if id == node =>
            {
                false
            }
            BrokerTransition::Joins(joiner) if joiner == node => {
                self.image.broker(node).is_some_and(is_staying)
            }
            _ => self.image.is_active(node),
        }
    }

    /// Returns the change records that the transition causes for all partitions that match `select`.
    pub(super) fn transition_records(
        self,
        transition: BrokerTransition,
        select: impl Fn(&PartitionImage) -> bool,
    ) -> Vec<MetadataRecord> {
        let mut records = Vec::new();
        let mut default = None;
        for topic in self.image.topics() {
            let mut policy = None;
            for (index, partition) in topic.partitions().filter(|(_, partition)| select(partition)) {
                let policy = *policy.get_or_insert_with(|| self.cached_election_policy(topic, &mut default));
                let change = self.transition_change(transition, topic, index, partition, policy);
                records.extend(change.build().map(MetadataRecord::from));
            }
        }
        records
    }

    pub(super) fn transition_change(
        self,
        transition: BrokerTransition,
        topic: &'a TopicImage,
        index: PartitionIndex,
        partition: &'a PartitionImage,
        policy: ElectionPolicy,
    ) -> Change<'a> {
        let mut change = Change::new(self, topic.id, index, partition, policy);
        change.transition = transition;
        change.election = policy.election();
        let leaver = match transition {
            // Without this replica, the ISR is below `min.insync.replicas`. Removing it from the ISR therefore puts it in the
            // ELR.
            BrokerTransition::Restarts(node) if self.has_elr() && partition.isr.len() <= policy.min_isr => {
                Some(node)
            }
            _ => transition.leaver(),
        };
        change.isr.retain(|node| leaver != Some(*node));
        change
    }

    /// Returns the records that remove the broker from all ISRs and leaderships, and then fence it.
    pub(super) fn fence(self, id: NodeId) -> Vec<MetadataRecord> {
        let mut records =
            self.transition_records(BrokerTransition::Leaves(id), |p| p.isr.contains(&id) || p.leader == id);
        records.extend(self.registration_change(id, |change| change.fenced = FENCE));
        records
    }

    /// Returns the records that unfence the broker and elect it for leaderless partitions where possible.
    pub(super) fn unfence(self, id: NodeId) -> Vec<MetadataRecord> {
        let mut records: Vec<_> =
            self.registration_change(id, |change| change.fenced = UNFENCE).into_iter().collect();
        records.extend(self.transition_records(BrokerTransition::Joins(id), |p| p.leader == NO_LEADER));
        records
    }

    /// Returns the records that start a controlled shutdown and move leadership to other brokers where possible.
    pub(super) fn begin_shutdown(self, id: NodeId) -> Vec<MetadataRecord> {
        let mut records = Vec::new();
        if self.image.broker(id).is_some_and(|broker| !broker.in_controlled_shutdown) {
            let begin = |change: &mut BrokerRegistrationChangeRecord| {
                change.in_controlled_shutdown = IN_CONTROLLED_SHUTDOWN;
            };
            records.extend(self.registration_change(id, begin));
        }
        records.extend(self.transition_records(BrokerTransition::Leaves(id), |p| p.isr.contains(&id)));
        records
    }

    /// Returns the partition changes that are needed because a broker has restarted. `is_clean` is true if it shut down cleanly
    /// and so lost no data. `present` lists its current directories; replicas in other directories are lost. After a clean
    /// shutdown, the broker stays in the ISR of the partitions that match `stays`.
    pub(super) fn end_incarnation(
        self,
        id: NodeId,
        is_clean: bool,
        present: &[Uuid],
        stays: impl Fn(&PartitionImage) -> bool,
    ) -> Vec<MetadataRecord> {
        // A broker syncs a restored log when it creates it, so a crash before the first election loses nothing.
        let was_led = |p: &PartitionImage| !awaits_first_leader(self.image, p);
        let is_lost =
            |p: &PartitionImage| self.has_elr() && !is_clean && was_led(p) || p.is_lost_without(id, present);
        let counts =
            |p: &PartitionImage| !is_lost(p) && (p.isr.contains(&id) || p.leader == id) && was_led(p);
        let mut records = self.lose(id, is_lost);
        let stays = |p: &PartitionImage| is_clean && stays(p);
        records.extend(self.transition_records(BrokerTransition::Leaves(id), |p| counts(p) && !stays(p)));
        records.extend(self.transition_records(BrokerTransition::Restarts(id), |p| counts(p) && stays(p)));
        records
    }

    /// Returns the partition changes after the broker has lost committed records. `select` identifies the affected partitions.
    fn lose(self, id: NodeId, select: impl Fn(&PartitionImage) -> bool) -> Vec<MetadataRecord> {
        let counts = |p: &PartitionImage| {
            p.isr.contains(&id) || p.eligible_leader_replicas.contains(&id) || p.leader == id
        };
        self.transition_records(BrokerTransition::Lost(id), |p| counts(p) && select(p))
    }

    /// Returns the records that remove the broker from all ISRs and unregister it.
    pub(super) fn unregister(self, id: NodeId, epoch: i64) -> Vec<MetadataRecord> {
        let has = |p: &PartitionImage| p.isr.contains(&id) || p.eligible_leader_replicas.contains(&id);
        let mut records = self.transition_records(BrokerTransition::Leaves(id), has);
        records.push(UnregisterBrokerRecord { broker_id: id.0, broker_epoch: epoch }.into());
        records
    }

    /// Returns the records for failed log directories. The replicas in these directories leave their ISRs.
    pub(super) fn directories_offline(self, id: NodeId, offline: &[Uuid]) -> Vec<MetadataRecord> {
        let Some(broker) = self.image.broker(id) else { return Vec::new() };
        let (lost, online): (Vec<Uuid>, Vec<Uuid>) =
            broker.log_dirs.iter().partition(|directory| offline.contains(directory));
        if lost.is_empty() {
            return Vec::new();
        }
        let is_affected =
            |p: &PartitionImage| p.directory(id).is_some_and(|directory| lost.contains(&directory));
        let mut records = self.transition_records(BrokerTransition::Leaves(id), is_affected);
        // If no directory is online, leave the registration unchanged: a record cannot express an empty directory list, and the
        // broker shuts down anyway.
        if !online.is_empty() {
            records.extend(self.registration_change(id, |change| change.log_dirs = online));
        }
        records
    }

    /// Returns the record that updates the broker's cordoned directories if they changed. A cordoned directory accepts no new
    /// replicas.
    pub(super) fn directories_cordoned(self, id: NodeId, cordoned: &[Uuid]) -> Option<MetadataRecord> {
        let before = self.image.broker(id)?.cordoned_log_dirs.as_deref();
        let is_same = |before: &[Uuid]| {
            before.iter().all(|directory| cordoned.contains(directory))
                && cordoned.iter().all(|directory| before.contains(directory))
        };
        if before.is_some_and(is_same) {
            return None;
        }
        self.registration_change(id, |change| change.cordoned_log_dirs = Some(cordoned.to_vec()))
    }

    fn registration_change(
        self,
        id: NodeId,
        make: impl FnOnce(&mut BrokerRegistrationChangeRecord),
    ) -> Option<MetadataRecord> {
        let broker = self.image.broker(id)?;
        let mut change = BrokerRegistrationChangeRecord {
            broker_id: id.0,
            broker_epoch: broker.epoch,
            ..Default::default()
        };
        make(&mut change);
        Some(change.into())
    }
}
