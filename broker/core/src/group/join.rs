//! JoinGroup: admits members and starts rebalances.
//!
//! - A new dynamic member receives an id and must join again with it (KIP-394). Older clients are admitted immediately.
//! - A static member that rejoins without its member id replaces its previous instance. If the group is stable and would select
//!   the same protocol, there is no rebalance. The replacement is then written to the log, so that the next coordinator knows the
//!   new id (KIP-345, KAFKA-10284).
//! - A member that repeats its request in CompletingRebalance gets the same response again. A request with changed protocols
//!   starts a rebalance. In a stable group, a request from the leader also starts a rebalance.

use bytestring::ByteString;
use milena_protocol::ErrorCode;

use super::classic::{ClassicGroup, State};
use super::deadlines::Timer;
use super::member::Member;
use super::modern::classic_members;
use super::rebalance::reject_join;
use super::request::{JoinGroup, JoinResult, Protocol, Reply};
use super::settings::{
    GROUPS_MAX, MEMBER_NAME_BYTES_MAX, NAME_BYTES_MAX, PENDING_MEMBERS_MAX, PROTOCOLS_MAX,
};
use super::table::Groups;
use super::{CallId, StepContext};

pub(super) fn join(groups: &mut Groups, context: &mut StepContext<'_>, call_id: CallId, request: JoinGroup) {
    let settings = context.settings;
    if request.group.is_empty() || request.group.len() > NAME_BYTES_MAX {
        return reject_join(context, call_id, ErrorCode::InvalidGroupId, request.member);
    }
    let bounds = settings.group_min_session_timeout_ms..=settings.group_max_session_timeout_ms;
    if !bounds.contains(&request.session_timeout_ms) {
        return reject_join(context, call_id, ErrorCode::InvalidSessionTimeout, request.member);
    }
    if request.instance.as_ref().is_some_and(|instance| instance.len() > MEMBER_NAME_BYTES_MAX) {
        return reject_join(context, call_id, ErrorCode::InvalidRequest, request.member);
    }
    if !are_bounded(&request.protocol_type, &request.protocols) {
        return reject_join(context, call_id, ErrorCode::InconsistentGroupProtocol, request.member);
    }
    if groups.consumer(&request.group).is_some_and(|group| !group.is_empty()) {
        let joined = classic_members::join(groups, context, request);
        return context.reply(call_id, Reply::Join(joined));
    }
    let tombstones = match groups.make_room(&request.group) {
        Ok(tombstones) => tombstones,
        Err(error) => return reject_join(context, call_id, error, ByteString::new()),
    };
    if let Some(group) = groups.classic_mut(&request.group) {
        context.out.records = tombstones;
        return join_existing(group, context, call_id, request);
    }
    if !request.member.is_empty() {
        return reject_join(context, call_id, ErrorCode::UnknownMemberId, request.member);
    }
    if groups.len() >= GROUPS_MAX {
        return reject_join(context, call_id, ErrorCode::GroupMaxSizeReached, ByteString::new());
    }
    let mut group = ClassicGroup::new(request.group.clone());
    group.since = Some(context.now);
    // The first record only stores that the group exists. Replaying it does not affect the joining member.
    let created = ClassicGroup::new(request.group.clone()).empty_record(0, context.now);
    if new_member(&mut group, context, call_id, request) {
        context.out.records.extend(tombstones.into_iter().chain([created]));
        groups.insert(group);
    }
}

fn are_bounded(protocol_type: &ByteString, protocols: &[Protocol]) -> bool {
    let names = protocols.iter().map(|protocol| &protocol.name).chain([protocol_type]);
    protocols.len() <= PROTOCOLS_MAX && names.into_iter().all(|name| name.len() <= NAME_BYTES_MAX)
}

fn join_existing(
    group: &mut ClassicGroup,
    context: &mut StepContext<'_>,
    call_id: CallId,
    request: JoinGroup,
) {
    if !has_room(group, context, &request.member) {
        group.expel(context, &request.member);
        return reject_join(context, call_id, ErrorCode::GroupMaxSizeReached, ByteString::new());
    }
    if request.member.is_empty() {
        new_member(group, context, call_id, request);
    } else {
        known_member(group, context, call_id, request);
    }
}

/// Checks the group size limit. During a rebalance only the members that have joined count, so an oversized group drops the
/// members that join last.
fn has_room(group: &ClassicGroup, context: &StepContext<'_>, member: &str) -> bool {
    let (known, max) = (group.members.get(member), context.settings.group_max_size);
    match group.state {
        State::Empty => true,
        State::PreparingRebalance => {
            known.is_some_and(|known| known.awaiting_join.is_some()) || group.awaiting_join() < max
        }
        State::CompletingRebalance | State::Stable => known.is_some() || group.members.len() < max,
    }
}

/// Handles a join without a member id. Returns true if the request changed the group.
fn new_member(
    group: &mut ClassicGroup,
    context: &mut StepContext<'_>,
    call_id: CallId,
    request: JoinGroup,
) -> bool {
    if !group.supports(&request.protocol_type, &request.protocols) {
        reject_join(context, call_id, ErrorCode::InconsistentGroupProtocol, ByteString::new());
        return false;
    }
    let name = request.instance.as_ref().unwrap_or(&request.client_id);
    let name = &name[..name.floor_char_boundary(MEMBER_NAME_BYTES_MAX)];
    let id = ByteString::from(format!("{name}-{}", request.random));
    let current = request.instance.as_ref().and_then(|instance| group.static_member(instance)).cloned();
    match (&request.instance, current) {
        (Some(_), Some(current)) => replace_static(group, context, call_id, current, id, request),
        (None, _) if request.requires_known_member => {
            return issue_member_id(group, context, call_id, id, &request);
        }
        _ => {
            let protocol_type = request.protocol_type.clone();
            group.admit(context, Member::joining(id, request, call_id), protocol_type);
        }
    }
    true
}

fn issue_member_id(
    group: &mut ClassicGroup,
    context: &mut StepContext<'_>,
    call_id: CallId,
    id: ByteString,
    request: &JoinGroup,
) -> bool {
    if group.pending.len() >= PENDING_MEMBERS_MAX {
        reject_join(context, call_id, ErrorCode::GroupMaxSizeReached, ByteString::new());
        return false;
    }
    group.pending.insert(id.clone());
    let timer = Timer::Session(group.id.clone(), id.clone());
    context.deadlines.set(timer, context.after_ms(request.session_timeout_ms));
    reject_join(context, call_id, ErrorCode::MemberIdRequired, id);
    true
}

fn known_member(
    group: &mut ClassicGroup,
    context: &mut StepContext<'_>,
    call_id: CallId,
    request: JoinGroup,
) {
    if !group.supports(&request.protocol_type, &request.protocols) {
        return reject_join(context, call_id, ErrorCode::InconsistentGroupProtocol, request.member);
    }
    if group.pending.contains(&request.member) && request.instance.is_none() {
        let protocol_type = request.protocol_type.clone();
        return group.admit(
            context,
            Member::joining(request.member.clone(), request, call_id),
            protocol_type,
        );
    }
    if let Err(error) = group.validate_member(&request.member, request.instance.as_ref()) {
        return reject_join(context, call_id, error, request.member);
    }
    let is_same =
        group.members.get(&request.member).is_some_and(|member| member.protocols == request.protocols);
    let repeats = match group.state {
        State::Empty | State::PreparingRebalance => false,
        State::CompletingRebalance => is_same,
        State::Stable => is_same && !group.is_leader(&request.member),
    };
    if repeats {
        context.reply(call_id, Reply::Join(Ok(group.join_response(&request.member))));
    } else {
        group.rejoin(context, call_id, request);
    }
}

/// Replaces the static member `current` with a new member `id`.
fn replace_static(
    group: &mut ClassicGroup,
    context: &mut StepContext<'_>,
    call_id: CallId,
    current: ByteString,
    id: ByteString,
    request: JoinGroup,
) {
    let Some(old) = group.members.get_mut(&current) else { return };
    let (awaiting_join, awaiting_sync) = (old.awaiting_join.take(), old.awaiting_sync.take());
    let new = old.replacement(id, &request);
    if let Some(fenced) = awaiting_join {
        reject_join(context, fenced, ErrorCode::FencedInstanceId, current.clone());
    }
    if let Some(fenced) = awaiting_sync {
        context.reply(fenced, Reply::Sync(Err(ErrorCode::FencedInstanceId)));
    }
    let timer = Timer::Session(group.id.clone(), new.id.clone());
    context.deadlines.set(timer, context.after_ms(new.session_timeout_ms));
    if group.is(State::Stable) && keeps_protocol(group, &current, &new) {
        return write_static_replacement(group, context, call_id, &current, new, request.may_skip_assignment);
    }
    context.deadlines.cancel(&Timer::Session(group.id.clone(), current.clone()));
    group.replace(&current, Member { awaiting_join: Some(call_id), ..new });
    group.rebalance_or_complete(context);
}

/// Returns true if the group would select the same protocol after `new` replaces `current`.
fn keeps_protocol(group: &ClassicGroup, current: &ByteString, new: &Member) -> bool {
    let others = group.members.values().filter(|member| member.id != *current);
    ClassicGroup::vote(others.chain(std::iter::once(new))) == group.protocol
}

/// Writes a group record in which the member `new` replaces the member `current`. The group in memory changes only when that
/// record is replayed.
fn write_static_replacement(
    group: &mut ClassicGroup,
    context: &mut StepContext<'_>,
    call_id: CallId,
    current: &ByteString,
    new: Member,
    may_skip_assignment: bool,
) {
    let mut after = group.clone();
    after.replace(current, new.clone());
    let members = after.members.values().map(|member| (member, member.assignment.clone()));
    context.out.records.push(after.record(members));
    let joined = after.join_response(&new.id);
    let joined = if may_skip_assignment {
        JoinResult { skip_assignment: after.is_leader(&new.id), ..joined }
    } else {
        // An older client cannot be told to skip the assignment. If it saw itself as the leader, it would compute an assignment
        // that is never used. So if the client was the leader, the response names its previous member id as the leader.
        JoinResult { leader: group.leader.clone().unwrap_or_default(), members: Vec::new(), ..joined }
    };
    context.reply(call_id, Reply::Join(Ok(joined)));
    group.arriving = Some(new);
}
