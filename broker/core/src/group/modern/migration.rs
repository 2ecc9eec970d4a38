//! Online conversion between classic and consumer groups, as far as `group.consumer.migration.policy` allows. Committed offsets
//! are kept.
//!
//! | event | result |
//! |---|---|
//! | a consumer-protocol member joins a classic group | a consumer group with classic members; the generation becomes its epoch |
//! | the last consumer-protocol member leaves or becomes a classic member | a classic group; the epoch becomes its generation |
//!
//! If a group needs a rebalance after its conversion to a classic group, its record is written without a leader. A coordinator
//! that loads such a record starts the rebalance, so a coordinator change does not lose it.

use std::sync::Arc;

use bytestring::ByteString;
use milena_protocol::messages::client_data::consumer_protocol_assignment::ConsumerProtocolAssignment;
use milena_protocol::messages::group_records::group_metadata::MemberMetadata;
use milena_protocol::messages::group_records::{GroupMetadataKey, GroupMetadataValue};
use milena_protocol::{ErrorCode, Timestamp};

use super::classic_members::{assignment_bytes, by_names, embedded, subscription_of};
use super::{Change, CurrentAssignment, ModernGroup, ModernType, Partitions, PendingChanges};
use crate::controller::Rejection;
use crate::group::StepContext;
use crate::group::classic::{CONSUMER, ClassicGroup, State};
use crate::group::deadlines::Timer;
use crate::group::member::Member as ClassicMember;
use crate::group::rebalance::reject_join;
use crate::group::record::GroupRecord;
use crate::group::request::Reply;
use crate::group::settings::GROUPS_MAX;
use crate::group::table::Groups;

const MALFORMED: &str = "the embedded consumer protocol is malformed";

/// Opens the group that a new member joins. Creates the group, or upgrades a classic group, if necessary.
pub(super) fn open_or_create(
    groups: &Groups,
    context: &mut StepContext<'_>,
    id: &ByteString,
    kind: ModernType,
) -> Result<PendingChanges, Rejection> {
    let mut pending = PendingChanges::new(ModernGroup::new(id, kind));
    match groups.classic(id) {
        Some(classic) if kind == ModernType::Consumer => {
            pending.records = classic.tombstones();
            pending.upgrade(context, classic).map_err(|reason| {
                let message =
                    format!("Cannot upgrade classic group {id} to consumer group because {reason}.");
                Rejection::new(ErrorCode::GroupIdNotFound, message)
            })?;
            Ok(pending)
        }
        _ if groups.contains(id) => PendingChanges::open(groups, id, kind),
        _ if groups.len() >= GROUPS_MAX => Err(ErrorCode::GroupMaxSizeReached.into()),
        _ => Ok(pending),
    }
}

/// Fails the pending requests of a classic group that is being upgraded, so that its members rejoin.
pub(super) fn end_classic(groups: &mut Groups, context: &mut StepContext<'_>, id: &ByteString) {
    let Some(classic) = groups.classic_mut(id) else { return };
    for member in classic.members.values_mut() {
        if let Some(call_id) = member.awaiting_join.take() {
            reject_join(context, call_id, ErrorCode::RebalanceInProgress, member.id.clone());
        }
        if let Some(call_id) = member.awaiting_sync.take() {
            context.reply(call_id, Reply::Sync(Err(ErrorCode::RebalanceInProgress)));
        }
    }
    context.deadlines.set(Timer::Converted(classic.id.clone()), context.now);
}

impl PendingChanges {
    fn upgrade(&mut self, context: &mut StepContext<'_>, classic: &ClassicGroup) -> Result<(), &'static str> {
        match () {
            () if classic.members.is_empty() => return Ok(()),
            () if !context.settings.may_upgrade => return Err("online upgrade is disabled"),
            () if !classic.is_consumer() => {
                return Err("the group does not use the consumer embedded protocol");
            }
            () if classic.members.len() > context.settings.group_consumer_max_size => {
                return Err("the group size exceeds the consumer group maximum size");
            }
            () => {}
        }
        let epoch = classic.generation;
        for (id, member) in &classic.members {
            let (subscription, owned) = subscription_of(context, member).ok_or(MALFORMED)?;
            let mut held = assigned(context, member)?.unwrap_or(owned);
            held.retain(|partition| !self.group.holders.contains_key(partition));
            let current = CurrentAssignment::stable(epoch, epoch, held.iter().copied());
            self.subscribe(id, subscription);
            self.write(Change::Target(id.clone(), Some(Arc::new(held))));
            self.write(Change::Current(id.clone(), Some(Arc::new(current))));
        }
        let hash = context.topics.hash(&self.group.topics());
        self.write(Change::Epoch(Some((epoch, hash))));
        self.write(Change::TargetEpoch(Some((epoch, Timestamp(0)))));
        self.is_changed = !classic.is(State::Stable);
        Ok(())
    }

    /// Converts a group that has only classic members to a classic group. Returns false if the group is not converted.
    pub(super) fn downgrade(&mut self, context: &mut StepContext<'_>) -> bool {
        let is_allowed =
            context.settings.may_downgrade && self.group.len() <= context.settings.group_max_size;
        let Some(value) = is_allowed.then(|| self.as_classic(context)).flatten() else { return false };
        let group = self.group.id.clone();
        for id in self.group.members.keys() {
            context.deadlines.cancel(&Timer::Rebalance(group.clone(), id.clone()));
        }
        context.deadlines.set(Timer::Converted(group.clone()), context.now);
        self.records.extend(self.group.tombstones());
        self.records.push(GroupRecord::Group { key: GroupMetadataKey { group }, value: Some(value) });
        true
    }

    fn as_classic(&self, context: &StepContext<'_>) -> Option<GroupMetadataValue> {
        let group = &self.group;
        let (first, protocols) =
            group.members.iter().next().and_then(|(id, it)| Some((id, it.classic()?)))?;
        let mut names = protocols.supported_protocols.iter().map(|protocol| &protocol.name);
        let protocol = names.find(|name| group.classic_members_support(name))?;
        let members = group.members.iter().map(|(id, member)| {
            let (subscription, classic) = (&member.subscription, member.classic()?);
            let metadata = &classic.supported_protocols.iter().find(|it| it.name == *protocol)?.metadata;
            Some(MemberMetadata {
                member_id: id.clone(),
                group_instance_id: subscription.instance_id.clone(),
                client_id: subscription.client_id.clone(),
                client_host: subscription.client_host.clone(),
                rebalance_timeout: subscription.rebalance_timeout_ms,
                session_timeout: classic.session_timeout_ms,
                subscription: metadata.clone(),
                assignment: assignment_bytes(context, member.current.held(), metadata),
            })
        });
        Some(GroupMetadataValue {
            protocol_type: CONSUMER.into(),
            generation: group.epoch,
            protocol: Some(protocol.clone()),
            leader: (!self.is_changed && group.is_stable()).then(|| first.clone()),
            current_state_timestamp: context.now.0,
            members: members.collect::<Option<_>>()?,
        })
    }
}

/// Decodes a classic member's assignment. Returns `None` if the member has none because a rebalance is in progress.
fn assigned(context: &StepContext<'_>, member: &ClassicMember) -> Result<Option<Partitions>, &'static str> {
    if member.assignment.is_empty() {
        return Ok(None);
    }
    let assignment: ConsumerProtocolAssignment = embedded(&member.assignment).ok_or(MALFORMED)?;
    if assignment.user_data.is_some_and(|data| !data.is_empty()) {
        return Err("an unsupported custom assignor is in use");
    }
    Ok(Some(by_names(context, assignment.assigned_partitions.iter().map(|it| (&it.topic, &it.partitions)))))
}
