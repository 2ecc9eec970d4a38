//! A group changes its type while it runs, as far as `group.consumer.migration.policy` allows. Offsets stay.
//!
//! | event | result |
//! |---|---|
//! | a member of the new protocol joins a classic group | a consumer group with classic members; the generation is its epoch |
//! | the last such member goes, or a classic one replaces it | a classic group; the epoch is its generation |
//!
//! A classic group that has to rebalance is written without a leader, so that the next coordinator begins that rebalance too.

use std::sync::Arc;

use bytestring::ByteString;
use milena_protocol::messages::client_data::consumer_protocol_assignment::ConsumerProtocolAssignment;
use milena_protocol::messages::group_records::group_metadata::MemberMetadata;
use milena_protocol::messages::group_records::{GroupMetadataKey, GroupMetadataValue};
use milena_protocol::{ErrorCode, Timestamp};

use super::classic_members::{assignment_bytes, by_names, embedded, subscription_of};
use super::{Change, Current, Draft, ModernGroup, ModernType, Partitions};
use crate::controller::Refusal;
use crate::group::Turn;
use crate::group::classic::{CONSUMER, ClassicGroup, State};
use crate::group::deadlines::Timer;
use crate::group::member::Member as ClassicMember;
use crate::group::rebalance::refuse_join;
use crate::group::record::GroupRecord;
use crate::group::request::Reply;
use crate::group::settings::GROUPS_MAX;
use crate::group::table::Groups;

const MALFORMED: &str = "the embedded consumer protocol is malformed";

/// The group that a new member joins.
pub(super) fn open_or_create(
    groups: &Groups,
    turn: &mut Turn<'_>,
    id: &ByteString,
    kind: ModernType,
) -> Result<Draft, Refusal> {
    let mut draft = Draft::new(ModernGroup::new(id, kind));
    match groups.classic(id) {
        Some(classic) if kind == ModernType::Consumer => {
            draft.records = groups.make_room(id, turn.now)?;
            draft.records.push(GroupRecord::group_tombstone(id));
            draft.upgrade(turn, classic).map_err(|reason| {
                let message =
                    format!("Cannot upgrade classic group {id} to consumer group because {reason}.");
                Refusal::new(ErrorCode::GroupIdNotFound, message)
            })?;
            Ok(draft)
        }
        _ if groups.contains(id) => Draft::open(groups, id, kind),
        _ if groups.len() >= GROUPS_MAX => Err(ErrorCode::GroupMaxSizeReached.into()),
        _ => Ok(draft),
    }
}

/// Sends the members of a classic group that is being upgraded back to join.
pub(super) fn end_classic(groups: &mut Groups, turn: &mut Turn<'_>, id: &ByteString) {
    let Some(classic) = groups.classic_mut(id) else { return };
    for member in classic.members.values_mut() {
        if let Some(ticket) = member.awaiting_join.take() {
            refuse_join(turn, ticket, ErrorCode::RebalanceInProgress, member.id.clone());
        }
        if let Some(ticket) = member.awaiting_sync.take() {
            turn.reply(ticket, Reply::Sync(Err(ErrorCode::RebalanceInProgress)));
        }
    }
    turn.deadlines.set(Timer::Converted(classic.id.clone()), turn.now);
}

impl Draft {
    fn upgrade(&mut self, turn: &mut Turn<'_>, classic: &ClassicGroup) -> Result<(), &'static str> {
        match () {
            () if classic.members.is_empty() => return Ok(()),
            () if !turn.settings.may_upgrade => return Err("online upgrade is disabled"),
            () if !classic.is_consumer() => {
                return Err("the group does not use the consumer embedded protocol");
            }
            () if classic.members.len() > turn.settings.group_consumer_max_size => {
                return Err("the group size exceeds the consumer group maximum size");
            }
            () => {}
        }
        let epoch = classic.generation;
        for (id, member) in &classic.members {
            let (subscription, owned) = subscription_of(turn, member).ok_or(MALFORMED)?;
            let mut held = assigned(turn, member)?.unwrap_or(owned);
            held.retain(|partition| !self.group.holders.contains_key(partition));
            let current = Current::stable((epoch, epoch), held.iter().copied());
            self.subscribe(id, subscription);
            self.write(Change::Target(id.clone(), Some(Arc::new(held))));
            self.write(Change::Current(id.clone(), Some(Arc::new(current))));
        }
        let hash = turn.topics.hash(&self.group.topics());
        self.write(Change::Epoch(Some((epoch, hash))));
        self.write(Change::TargetEpoch(Some((epoch, Timestamp(0)))));
        self.is_changed = !classic.is(State::Stable);
        Ok(())
    }

    /// Makes a classic group of a group that has only classic members. False where it stays as it is.
    pub(super) fn downgrade(&mut self, turn: &mut Turn<'_>) -> bool {
        let is_allowed = turn.settings.may_downgrade && self.group.len() <= turn.settings.group_max_size;
        let Some(value) = is_allowed.then(|| self.as_classic(turn)).flatten() else { return false };
        let group = self.group.id.clone();
        for id in self.group.members.keys() {
            turn.deadlines.cancel(&Timer::Rebalance(group.clone(), id.clone()));
        }
        turn.deadlines.set(Timer::Converted(group.clone()), turn.now);
        self.records.extend(self.group.tombstones());
        self.records.push(GroupRecord::Group { key: GroupMetadataKey { group }, value: Some(value) });
        true
    }

    fn as_classic(&self, turn: &Turn<'_>) -> Option<GroupMetadataValue> {
        let group = &self.group;
        let (first, protocols) =
            group.members.iter().next().and_then(|(id, it)| Some((id, it.classic()?)))?;
        let mut names = protocols.supported_protocols.iter().map(|protocol| &protocol.name);
        let protocol = names.find(|name| group.classic_members_support(name))?;
        let members = group.members.iter().map(|(id, member)| {
            let (asked, classic) = (&member.subscription, member.classic()?);
            let metadata = &classic.supported_protocols.iter().find(|it| it.name == *protocol)?.metadata;
            Some(MemberMetadata {
                member_id: id.clone(),
                group_instance_id: asked.instance_id.clone(),
                client_id: asked.client_id.clone(),
                client_host: asked.client_host.clone(),
                rebalance_timeout: asked.rebalance_timeout_ms,
                session_timeout: classic.session_timeout_ms,
                subscription: metadata.clone(),
                assignment: assignment_bytes(turn, member.current.held(), metadata),
            })
        });
        Some(GroupMetadataValue {
            protocol_type: CONSUMER.into(),
            generation: group.epoch,
            protocol: Some(protocol.clone()),
            leader: (!self.is_changed && group.is_stable()).then(|| first.clone()),
            current_state_timestamp: turn.now.0,
            members: members.collect::<Option<_>>()?,
        })
    }
}

/// `None` for a member that has no assignment in the middle of a rebalance.
fn assigned(turn: &Turn<'_>, member: &ClassicMember) -> Result<Option<Partitions>, &'static str> {
    if member.assignment.is_empty() {
        return Ok(None);
    }
    let assignment: ConsumerProtocolAssignment = embedded(&member.assignment).ok_or(MALFORMED)?;
    if assignment.user_data.is_some_and(|data| !data.is_empty()) {
        return Err("an unsupported custom assignor is in use");
    }
    Ok(Some(by_names(turn, assignment.assigned_partitions.iter().map(|it| (&it.topic, &it.partitions)))))
}
