//! Streams groups (KIP-1071). The members share a topology, and the coordinator assigns its tasks to them.
//!
//! | state | condition |
//! |---|---|
//! | Empty | the group has no members |
//! | NotReady | topics of the topology are missing or have the wrong number of partitions |
//! | Assigning | the group epoch is above the target epoch, because members, topics or settings have changed |
//! | Reconciling | a member has not reached its target assignment |
//! | Stable | all members have reached their target assignments |
//!
//! A step works on a cheap copy of the group (`streams/pending_changes.rs`). The group itself changes only by replay. Replay
//! accepts every record in every state, because compaction may have removed any of the records before it.
//!
//! A streams group and a classic group can replace each other while they are empty. The committed offsets are kept.

use std::sync::Arc;

use bytestring::ByteString;
use imbl::OrdMap;
use milena_protocol::messages::group_records::StreamsGroupMemberMetadataValue as MemberMetadataValue;
use milena_protocol::messages::group_records::StreamsGroupMetadataValue as MetadataValue;
use milena_protocol::{ErrorCode, Offset, Timestamp};

use super::StepContext;
use super::deadlines::FirstExpiry;
use super::member::owned;
use super::modern::put;
use super::record::GroupRecord;
use super::settings::StreamsSettings;
use crate::controller::Rejection;

mod assignor;
mod commits;
mod configure;
pub(super) mod describe;
pub(super) mod descriptions;
mod endpoints;
pub(super) mod heartbeat;
pub(super) mod limits;
mod membership;
mod pending_changes;
mod reconcile;
pub(super) mod record;
pub(super) mod removal;
pub(super) mod request;
mod task_offsets;
mod tasks;
mod topology;
mod transitions;
mod validate;

use configure::ConfiguredTopology;
use reconcile::{CurrentAssignment, Holders};
use record::{Change, StreamsRecord};
use tasks::Tasks;
use topology::Topology;

/// Kafka's name of the state in which the topics do not fit the topology.
pub(super) const NOT_READY: &str = "NotReady";
/// The group epoch and the target epoch of a new group.
const FIRST_EPOCH: i32 = 1;

/// A member's metadata and current assignment.
#[derive(Debug, Clone, PartialEq)]
struct Member {
    metadata: Arc<MemberMetadataValue>,
    current: Arc<CurrentAssignment>,
}

impl Default for Member {
    fn default() -> Self {
        let metadata = MemberMetadataValue {
            instance_id: None,
            rack_id: None,
            topology_epoch: -1,
            ..MemberMetadataValue::default()
        };
        Self { metadata: Arc::new(metadata), current: Arc::default() }
    }
}

/// The part of a group's state that is not written to the log. An empty group has none.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct TransientState {
    /// The configured topology, with the `Topics::version` and the metadata hash for which it is valid.
    configured: Option<(Offset, i64, Arc<ConfiguredTopology>)>,
    /// Changes whenever the partitions of the members' endpoints may have changed.
    endpoint_epoch: i32,
    /// The first member that requested the shutdown of the application.
    shutdown_by: Option<ByteString>,
    first_expiry: FirstExpiry,
    /// Has at most one entry for each member.
    sessions: OrdMap<ByteString, heartbeat::session::MemberSession>,
    task_offsets: task_offsets::TaskOffsets,
    description_backoff: descriptions::DescriptionBackoff,
}

/// A streams group.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct StreamsGroup {
    pub(super) id: ByteString,
    /// The group epoch, with the metadata hash, the validated topology epoch and the assignment settings at its start.
    metadata: Arc<MetadataValue>,
    target_epoch: i32,
    /// The time at which the target assignment was computed, or 0 if it was not.
    assigned_at: Timestamp,
    topology: Option<Arc<Topology>>,
    members: OrdMap<ByteString, Member>,
    targets: OrdMap<ByteString, Arc<Tasks>>,
    holders: Holders,
}

impl StreamsGroup {
    pub(super) fn new(id: &ByteString) -> Self {
        Self {
            id: owned(id),
            metadata: Arc::new(MetadataValue { epoch: FIRST_EPOCH, ..MetadataValue::default() }),
            target_epoch: FIRST_EPOCH,
            assigned_at: Timestamp(0),
            topology: None,
            members: OrdMap::new(),
            targets: OrdMap::new(),
            holders: Holders::default(),
        }
    }

    pub(super) fn epoch(&self) -> i32 {
        self.metadata.epoch
    }

    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Returns Kafka's name for the group's state.
    pub(super) fn state(&self) -> &'static str {
        let validated = self.metadata.validated_topology_epoch;
        match () {
            () if self.is_empty() => "Empty",
            () if self.topology.as_ref().is_none_or(|topology| topology.epoch() != validated) => NOT_READY,
            () if self.epoch() > self.target_epoch => "Assigning",
            () if self.members.values().all(|it| it.current.has_reached(self.target_epoch)) => "Stable",
            () => "Reconciling",
        }
    }

    fn member(&self, id: &ByteString) -> Result<&Member, Rejection> {
        let message = || format!("Member {id} is not a member of group {}.", self.id);
        self.members.get(id).ok_or_else(|| Rejection::new(ErrorCode::UnknownMemberId, message()))
    }

    fn target(&self, id: &ByteString) -> Arc<Tasks> {
        self.targets.get(id).cloned().unwrap_or_default()
    }

    fn settings(&self, context: &StepContext<'_>) -> StreamsSettings {
        context.settings.streams(&context.topics.image, &self.id)
    }

    /// Returns tombstones for all records of the group, in the order that Kafka's replay expects.
    pub(super) fn tombstones(&self) -> Vec<GroupRecord> {
        let members = || self.members.keys().cloned();
        let mut changes: Vec<_> = members().map(|id| Change::Current(id, None)).collect();
        changes.extend(self.targets.keys().map(|id| Change::Target(id.clone(), None)));
        changes.push(Change::TargetEpoch(None));
        changes.extend(members().map(|id| Change::Member(id, None)));
        // The epoch's tombstone removes the group, so it is last. If only some batches are appended, retention removes the rest.
        changes.extend([Change::Topology(None), Change::Epoch(None)]);
        changes.into_iter().map(|change| self.record(change)).collect()
    }

    fn record(&self, change: Change) -> GroupRecord {
        GroupRecord::Streams(StreamsRecord { group: self.id.clone(), change })
    }

    /// Applies a record. Returns true if the record removes the group.
    pub(super) fn replay(&mut self, record: &StreamsRecord) -> bool {
        self.apply(&record.change);
        matches!(record.change, Change::Epoch(None))
    }

    fn apply(&mut self, change: &Change) {
        match change {
            Change::Epoch(metadata) => self.metadata = metadata.clone().unwrap_or_default(),
            Change::Topology(topology) => self.topology.clone_from(topology),
            Change::TargetEpoch(epoch) => {
                (self.target_epoch, self.assigned_at) = epoch.unwrap_or((FIRST_EPOCH, Timestamp(0)));
            }
            Change::Target(id, target) => put(&mut self.targets, id, target.clone()),
            Change::Member(id, None) => self.put_member(id, None),
            Change::Member(id, Some(metadata)) => {
                let member = self.members.get(id).cloned().unwrap_or_default();
                self.put_member(id, Some(Member { metadata: metadata.clone(), ..member }));
            }
            Change::Current(id, None) if !self.members.contains_key(id) => {}
            Change::Current(id, current) => {
                let member = self.members.get(id).cloned().unwrap_or_default();
                self.put_member(id, Some(Member { current: current.clone().unwrap_or_default(), ..member }));
            }
        }
    }

    fn put_member(&mut self, id: &ByteString, member: Option<Member>) {
        if let Some(before) = self.members.get(id) {
            self.holders.remove(before);
        }
        if let Some(member) = &member {
            self.holders.add(member);
        }
        put(&mut self.members, id, member);
    }
}
