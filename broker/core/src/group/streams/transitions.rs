//! The changes that heartbeats and timers make to a streams group, in the order of their records.
//!
//! | change | trigger |
//! |---|---|
//! | member metadata | a member joins, or sends other metadata |
//! | topology | a member joins a new or empty group |
//! | group epoch | the members, their metadata, the topics, the number of standby replicas or the rack-aware tags change |
//! | target assignment | the group epoch is ahead, and the initial delay and the assignment interval have ended |
//! | current assignment | a member that has not reached its target sends a heartbeat; see `heartbeat.rs` |

use std::collections::BTreeMap;
use std::sync::Arc;

use bytestring::ByteString;
use milena_protocol::ErrorCode;
use milena_protocol::messages::group_records::streams_group_member_metadata::{
    Endpoint, KeyValue, StreamsGroupMemberMetadataValue as MemberMetadata,
};
use milena_protocol::messages::group_records::streams_group_metadata::{
    LastAssignmentConfig, StreamsGroupMetadataValue as GroupMetadata,
};
use milena_protocol::messages::streams_group_heartbeat::{self as wire, Status};

use super::Member;
use super::assignor::assign;
use super::configure::ConfiguredTopology;
use super::pending_changes::PendingChanges;
use super::record::Change;
use super::request::{StreamsHeartbeat, StreamsStatus};
use super::topology::Topology;
use super::validate::JOIN_EPOCH;
use crate::controller::Rejection;
use crate::group::StepContext;
use crate::group::deadlines::Timer;
use crate::group::modern::detached;
use crate::group::settings::StreamsSettings;

impl PendingChanges {
    /// Stores a member's metadata. Returns true if the group must rebalance. For a static member, only assignor inputs count.
    pub(super) fn update_member(&mut self, before: &Member, heartbeat: &StreamsHeartbeat) -> bool {
        let id = &heartbeat.request.member_id;
        let metadata = updated_metadata(&before.metadata, heartbeat);
        let (stored, is_new) = (&*before.metadata, !self.group.members.contains_key(id));
        if !is_new && metadata == *stored {
            return false;
        }
        let needs_rebalance = is_new
            || heartbeat.request.instance_id.is_none()
            || metadata.topology_epoch != stored.topology_epoch
            || metadata.rack_id != stored.rack_id
            || metadata.client_tags != stored.client_tags
            || metadata.process_id != stored.process_id;
        self.write(Change::Member(id.clone(), Some(Arc::new(detached(metadata)))));
        needs_rebalance
    }

    /// Stores the group's first topology. Later members must have the same topology, or one with an older epoch.
    pub(super) fn initialize_topology(
        &mut self,
        topology: Topology,
        was_empty: bool,
    ) -> Result<(), Rejection> {
        let Some(stored) = self.group.topology.clone() else {
            self.write(Change::Topology(Some(Arc::new(topology))));
            return Ok(());
        };
        if topology.epoch() < stored.epoch() || stored.is_same(&topology) {
            // If a classic group has replaced this group and was then removed, Kafka's replay has dropped the topology.
            if was_empty {
                self.write(Change::Topology(Some(stored)));
            }
            return Ok(());
        }
        Err(Rejection::new(ErrorCode::InvalidRequest, "Topology updates are not supported yet."))
    }

    /// Bumps the group epoch if an input of the assignor has changed. Returns the topology as configured for the current topics.
    pub(super) fn update_epoch(
        &mut self,
        context: &mut StepContext<'_>,
        settings: &StreamsSettings,
        is_member_changed: bool,
    ) -> Result<Arc<ConfiguredTopology>, Rejection> {
        let (metadata_hash, configured) = self.configured(context.topics)?;
        let validated = self.group.topology.as_ref().filter(|_| configured.is_ready());
        let stored_configs = self.group.metadata.last_assignment_configs.as_deref().unwrap_or_default();
        let metadata = GroupMetadata {
            metadata_hash,
            validated_topology_epoch: validated.map_or(-1, |topology| topology.epoch()),
            last_assignment_configs: Some(assignment_configs(stored_configs, settings)),
            ..*self.group.metadata
        };
        if is_member_changed || metadata != *self.group.metadata {
            self.bump_epoch(metadata);
        }
        Ok(configured)
    }

    /// Stores `metadata` with the next group epoch.
    pub(super) fn bump_epoch(&mut self, metadata: GroupMetadata) {
        let epoch = self.group.epoch().saturating_add(1);
        self.write(Change::Epoch(Some(Arc::new(GroupMetadata { epoch, ..metadata }))));
    }

    /// Computes the target assignment for a new group epoch. Returns a status if that has to wait.
    pub(super) fn update_target(
        &mut self,
        context: &StepContext<'_>,
        settings: &StreamsSettings,
        configured: &ConfiguredTopology,
    ) -> Option<Status> {
        let delayed = |cause: &str| {
            let detail = format!("Assignment delayed due to the configured {cause}.");
            Some(StreamsStatus::AssignmentDelayed.with_detail(detail))
        };
        if context.deadlines.at(&Timer::InitialDelay(self.group.id.clone())).is_some() {
            return delayed("initial rebalance delay");
        }
        if self.group.epoch() <= self.group.target_epoch {
            return None;
        }
        let interval_ms = i64::from(settings.timeouts.assignment_interval_ms);
        if (0..interval_ms).contains(&context.now.ms_since(self.group.assigned_at)) {
            return delayed("assignment interval");
        }
        for (id, target) in
            assign(&self.group, configured, settings.standby_replicas, &self.transient.task_offsets)
        {
            if self.group.targets.get(&id).is_none_or(|before| **before != target) {
                self.write(Change::Target(id, Some(Arc::new(target))));
            }
        }
        self.write(Change::TargetEpoch(Some((self.group.epoch(), context.now))));
        None
    }

    /// Makes the next response to each member include the endpoints. The epoch is never -1, which a new client sends.
    pub(super) fn bump_endpoint_epoch(&mut self) {
        self.transient.endpoint_epoch = self.transient.endpoint_epoch.checked_add(1).unwrap_or(1);
    }
}

/// Returns the settings whose change causes a rebalance. Keeps the stored order, which varies in Kafka's records.
fn assignment_configs(
    stored: &[LastAssignmentConfig],
    settings: &StreamsSettings,
) -> Vec<LastAssignmentConfig> {
    let entry = |key: &'static str, value: String| LastAssignmentConfig {
        key: ByteString::from_static(key),
        value: value.into(),
    };
    let mut configs = vec![entry("num.standby.replicas", settings.standby_replicas.to_string())];
    if !settings.rack_aware_tags.is_empty() {
        configs.push(entry("rack.aware.assignment.tags", settings.rack_aware_tags.join(",")));
    }
    configs.sort_by_key(|config| stored.iter().position(|it| it.key == config.key).unwrap_or(usize::MAX));
    configs
}

/// A null field keeps its stored value, except for the endpoint of a joining member.
fn updated_metadata(before: &MemberMetadata, heartbeat: &StreamsHeartbeat) -> MemberMetadata {
    let request = &heartbeat.request;
    MemberMetadata {
        instance_id: request.instance_id.as_ref().or(before.instance_id.as_ref()).cloned(),
        rack_id: request.rack_id.as_ref().or(before.rack_id.as_ref()).cloned(),
        client_id: heartbeat.client_id.clone(),
        client_host: heartbeat.client_host.clone(),
        rebalance_timeout_ms: match request.rebalance_timeout_ms {
            -1 => before.rebalance_timeout_ms,
            value => value,
        },
        topology_epoch: request.topology.as_ref().map_or(before.topology_epoch, |topology| topology.epoch),
        process_id: request.process_id.as_ref().unwrap_or(&before.process_id).clone(),
        user_endpoint: match &request.user_endpoint {
            Some(endpoint) => Some(Endpoint { host: endpoint.host.clone(), port: endpoint.port }),
            None if request.member_epoch == JOIN_EPOCH => None,
            None => before.user_endpoint.clone(),
        },
        client_tags: updated_tags(&before.client_tags, request.client_tags.as_deref()),
    }
}

/// Keeps the stored tags if only their order differs, so that the group does not rebalance.
fn updated_tags(before: &[KeyValue], tags: Option<&[wire::KeyValue]>) -> Vec<KeyValue> {
    let Some(tags) = tags else { return before.to_vec() };
    let tags = BTreeMap::from_iter(tags.iter().map(|tag| (&tag.key, &tag.value)));
    if tags == BTreeMap::from_iter(before.iter().map(|tag| (&tag.key, &tag.value))) {
        return before.to_vec();
    }
    tags.into_iter().map(|(key, value)| KeyValue { key: key.clone(), value: value.clone() }).collect()
}
