//! Heartbeat and LeaveGroup for classic groups.

use bytestring::ByteString;
use milena_protocol::ErrorCode;

use super::classic::{ClassicGroup, State};
use super::deadlines::Timer;
use super::request::{Caller, LeaveGroup, LeaveResult, Reply};
use super::table::Groups;
use super::{CallId, StepContext};

pub(super) fn heartbeat(
    groups: &Groups,
    context: &mut StepContext<'_>,
    caller: &Caller,
) -> Result<(), ErrorCode> {
    if caller.group.is_empty() {
        return Err(ErrorCode::InvalidGroupId);
    }
    let group = groups.classic(&caller.group).ok_or(ErrorCode::UnknownMemberId)?;
    group.validate_member(&caller.member, caller.instance.as_ref())?;
    if caller.generation != group.generation {
        return Err(ErrorCode::IllegalGeneration);
    }
    group.renew_session(context, &caller.member);
    if group.is(State::PreparingRebalance) { Err(ErrorCode::RebalanceInProgress) } else { Ok(()) }
}

pub(super) fn leave(
    groups: &mut Groups,
    context: &mut StepContext<'_>,
    call_id: CallId,
    request: LeaveGroup,
) {
    let mut group = groups.classic_mut(&request.group);
    let mut left = Vec::with_capacity(request.members.len());
    for (member, instance) in request.members {
        let removed = match group.as_deref_mut() {
            Some(group) => remove(group, context, &member, instance.as_ref()),
            None => Err(ErrorCode::UnknownMemberId),
        };
        left.push(LeaveResult { member, instance, error: removed.err().unwrap_or(ErrorCode::None) });
    }
    let any_left = left.iter().any(|left| left.error == ErrorCode::None);
    context.reply(call_id, Reply::Leave(left));
    if let Some(group) = group.filter(|group| any_left && !group.is(State::Empty)) {
        group.rebalance_or_complete(context);
    }
}

fn remove(
    group: &mut ClassicGroup,
    context: &mut StepContext<'_>,
    member: &ByteString,
    instance: Option<&ByteString>,
) -> Result<(), ErrorCode> {
    if member.is_empty() {
        // An administrator removes a static member by its group instance id.
        let current = instance.and_then(|instance| group.static_member(instance)).cloned();
        group.expel(context, &current.ok_or(ErrorCode::UnknownMemberId)?);
        return Ok(());
    }
    if group.pending.remove(member) {
        context.deadlines.cancel(&Timer::Session(group.id.clone(), member.clone()));
        return Ok(());
    }
    group.validate_member(member, instance)?;
    group.expel(context, member);
    Ok(())
}
