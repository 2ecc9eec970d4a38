//! Removes members that leave, are removed by an administrator, or time out.

use bytestring::ByteString;
use milena_protocol::{ErrorCode, Timestamp};

use super::{Change, MemberState, ModernGroup, ModernType, PendingChanges};
use crate::group::StepContext;
use crate::group::deadlines::Timer;
use crate::group::member::owned;
use crate::group::request::{LeaveGroup, LeaveResult};
use crate::group::settings::EMPTY_GENERATION_RETRY_MS;
use crate::group::table::Groups;

impl PendingChanges {
    /// Removes members. Also sets a short session timer for each member. If the records cannot be appended, the member stays in
    /// the group, and that timer retries the removal.
    pub(super) fn fence(&mut self, context: &mut StepContext<'_>, members: &[ByteString]) {
        for id in members {
            self.remove(id);
            let group = self.group.id.clone();
            context.deadlines.cancel(&Timer::Rebalance(group.clone(), id.clone()));
            context
                .deadlines
                .set(Timer::Session(group, owned(id)), context.now.plus_ms(EMPTY_GENERATION_RETRY_MS));
        }
        self.is_changed = true;
        if !self.downgrade(context) {
            self.update_epoch(context);
            if self.group.is_empty() {
                // Without an assignment time, the next member does not wait for the assignment interval.
                self.write(Change::TargetEpoch(Some((self.group.epoch, Timestamp(0)))));
            }
        }
    }

    /// Returns the milliseconds until the earliest session expiry, if that is within `interval_ms`.
    pub(super) fn expiry_within(&mut self, context: &StepContext<'_>, interval_ms: i32) -> Option<i32> {
        let sessions = self.group.members.keys().map(|id| Timer::Session(self.group.id.clone(), id.clone()));
        self.transient.first_expiry.within(context, sessions, interval_ms)
    }
}

impl ModernGroup {
    /// Starts the timers of all members.
    pub(in crate::group) fn start_timers(&self, context: &mut StepContext<'_>) {
        let timeouts = self.timeouts(context);
        for (id, member) in &self.members {
            let session_ms =
                member.classic().map_or(timeouts.session_timeout_ms, |classic| classic.session_timeout_ms);
            context.deadlines.set(Timer::Session(self.id.clone(), id.clone()), context.after_ms(session_ms));
            if member.current.state == MemberState::Unrevoked {
                let revoked_by = context.after_ms(member.subscription.rebalance_timeout_ms);
                context.deadlines.set(Timer::Rebalance(self.id.clone(), id.clone()), revoked_by);
            }
        }
    }
}

/// Removes the members of all groups.
pub(in crate::group) fn remove_all(groups: &Groups, context: &mut StepContext<'_>) {
    for group in groups.moderns().filter(|group| !group.is_empty()) {
        let mut pending = PendingChanges { is_changed: true, ..PendingChanges::new(group.clone()) };
        group.members.keys().for_each(|id| pending.remove(id));
        pending.update_epoch(context);
        context.out.records.extend(pending.records);
    }
}

/// Handles a member's session timeout.
pub(in crate::group) fn session_ended(
    groups: &mut Groups,
    context: &mut StepContext<'_>,
    group: &ByteString,
    id: ByteString,
) {
    let kind = groups.modern(group).filter(|group| group.members.contains_key(&id)).map(|group| group.kind);
    if let Some(Ok(mut pending)) = kind.map(|kind| PendingChanges::open(groups, group, kind)) {
        pending.fence(context, &[id]);
        pending.finish(groups, context);
    }
}

/// Handles a member's rebalance timeout: the deadline to revoke partitions or, for a classic member, to join and sync.
pub(in crate::group) fn rebalance_ended(
    groups: &mut Groups,
    context: &mut StepContext<'_>,
    group: &ByteString,
    id: ByteString,
) {
    let member = groups.modern(group).and_then(|group| group.members.get(&id));
    if member.is_some_and(|member| member.classic().is_some() || !member.current.revoking.is_empty()) {
        session_ended(groups, context, group, id);
    }
}

/// Handles LeaveGroup from classic members and administrators. An administrator may identify a static member by its instance id
/// alone.
pub(in crate::group) fn leave(
    groups: &mut Groups,
    context: &mut StepContext<'_>,
    request: LeaveGroup,
) -> Vec<LeaveResult> {
    let Ok(mut pending) = PendingChanges::open(groups, &request.group, ModernType::Consumer) else {
        return Vec::new();
    };
    let (mut leaving, mut left) = (Vec::new(), Vec::new());
    for (member, instance) in request.members {
        let named =
            instance.as_ref().filter(|_| member.is_empty()).and_then(|it| pending.group.instances.get(it));
        let id = named.unwrap_or(&member);
        let found = pending.group.caller(id, instance.as_ref()).map(|_| leaving.push(id.clone()));
        left.push(LeaveResult {
            member,
            instance,
            error: found.err().map_or(ErrorCode::None, |rejection| rejection.code),
        });
    }
    leaving.sort();
    leaving.dedup();
    if !leaving.is_empty() {
        pending.fence(context, &leaving);
        pending.finish(groups, context);
    }
    left
}
