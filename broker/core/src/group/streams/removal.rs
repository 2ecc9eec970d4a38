//! Removes the members of streams groups that leave or time out, and sets their timers.

use bytestring::ByteString;
use milena_protocol::Timestamp;

use super::heartbeat::session::Acknowledgement;
use super::pending_changes::PendingChanges;
use super::record::Change;
use super::{Member, StreamsGroup, TransientState};
use crate::controller::Rejection;
use crate::group::StepContext;
use crate::group::deadlines::Timer;
use crate::group::member::owned;
use crate::group::modern::MemberState;
use crate::group::settings::EMPTY_GENERATION_RETRY_MS;
use crate::group::table::Groups;

/// The endpoint epoch of a loaded group starts below this value.
const LOADED_ENDPOINT_EPOCH_MAX: i64 = 1 << 30;

impl PendingChanges {
    /// Removes a member, and sets a short session timer for it. If the records cannot be appended, the member stays in the group,
    /// and that timer retries the removal.
    pub(super) fn fence(&mut self, context: &mut StepContext<'_>, id: &ByteString) -> Result<(), Rejection> {
        if self.group.member(id)?.metadata.user_endpoint.is_some() {
            self.bump_endpoint_epoch();
        }
        self.remove_members([id]);
        let retry_at = context.now.plus_ms(EMPTY_GENERATION_RETRY_MS);
        context.deadlines.cancel(&Timer::Rebalance(self.group.id.clone(), id.clone()));
        context.deadlines.set(Timer::Session(self.group.id.clone(), owned(id)), retry_at);
        Ok(())
    }

    fn remove_members<'a>(&mut self, ids: impl IntoIterator<Item = &'a ByteString>) {
        for id in ids {
            self.remove(id);
        }
        self.bump_epoch((*self.group.metadata).clone());
        if self.group.is_empty() {
            // With this timestamp, the next member does not wait for the assignment interval.
            self.write(Change::TargetEpoch(Some((self.group.epoch(), Timestamp(0)))));
        }
    }
}

impl StreamsGroup {
    fn start_timers(&self, context: &mut StepContext<'_>) {
        let session_timeout_ms = self.settings(context).timeouts.session_timeout_ms;
        for id in self.members.keys() {
            self.renew_timers(context, id, session_timeout_ms);
        }
    }

    /// Restarts a member's session timer. Starts its rebalance timer if it has tasks to revoke and that timer is not running.
    pub(super) fn renew_timers(
        &self,
        context: &mut StepContext<'_>,
        id: &ByteString,
        session_timeout_ms: i32,
    ) {
        let Some((id, Member { metadata, current })) = self.members.get_key_value(id) else { return };
        let (expires_at, revoked_by) =
            (context.after_ms(session_timeout_ms), context.after_ms(metadata.rebalance_timeout_ms));
        context.deadlines.set(Timer::Session(self.id.clone(), id.clone()), expires_at);
        if current.state == MemberState::Unrevoked {
            context.deadlines.start(Timer::Rebalance(self.id.clone(), id.clone()), revoked_by);
        }
    }
}

/// Starts the timers of all members after the log is loaded. Endpoint epochs are not in the log. They start at a value from the
/// clock, so that they differ from the epochs that the members received from the previous coordinator.
pub(in crate::group) fn start_timers(groups: &mut Groups, context: &mut StepContext<'_>) {
    let endpoint_epoch =
        i32::try_from(context.now.0.rem_euclid(LOADED_ENDPOINT_EPOCH_MAX)).unwrap_or_default();
    let mut states = Vec::new();
    for group in groups.streams_groups().filter(|group| !group.is_empty()) {
        group.start_timers(context);
        states.push((group.id.clone(), TransientState { endpoint_epoch, ..TransientState::default() }));
    }
    groups.streams_transient.extend(states);
}

/// Starts the timers of a group after the removal of the classic group that had replaced it.
pub(in crate::group) fn resume(groups: &mut Groups, context: &mut StepContext<'_>, id: &str) {
    if let Some(group) = groups.streams(id) {
        group.start_timers(context);
    }
    // The cache can hold the topology of a join whose records were not appended.
    if let Some(transient) = groups.streams_transient.get_mut(id) {
        transient.configured = None;
    }
}

/// Removes the members of all streams groups.
pub(in crate::group) fn remove_all(groups: &Groups, context: &mut StepContext<'_>) {
    for group in groups.streams_groups().filter(|group| !group.is_empty()) {
        let mut pending = PendingChanges::new(group.clone());
        pending.remove_members(group.members.keys());
        context.out.records.extend(pending.records);
    }
}

/// Handles a member's session timeout. The member or its group may no longer exist.
pub(in crate::group) fn session_ended(
    groups: &mut Groups,
    context: &mut StepContext<'_>,
    group: &ByteString,
    id: &ByteString,
) {
    if let Ok(mut pending) = PendingChanges::open(groups, group)
        && pending.fence(context, id).is_ok()
    {
        pending.finish(groups, context);
    }
}

/// Handles the deadline for a member to revoke tasks, or to send the report that a revocation waits for.
pub(in crate::group) fn rebalance_ended(
    groups: &mut Groups,
    context: &mut StepContext<'_>,
    group: &ByteString,
    id: &ByteString,
) {
    let member = groups.streams(group).and_then(|group| group.members.get(id));
    if member.is_some_and(Member::has_left) {
        return;
    }
    let session = groups.streams_transient.get(group).and_then(|transient| transient.sessions.get(id));
    if member.is_some_and(|member| member.current.state == MemberState::Unrevoked)
        || session.is_some_and(|session| matches!(session.acknowledgement, Acknowledgement::Pending(_)))
    {
        session_ended(groups, context, group, id);
    }
}
