//! Members that go: they leave, an administrator removes them, or their time runs out.

use bytestring::ByteString;
use milena_protocol::{ErrorCode, Timestamp};

use super::{Draft, MemberState, ModernGroup, ModernType};
use crate::group::Turn;
use crate::group::deadlines::Timer;
use crate::group::member::owned;
use crate::group::request::{LeaveGroup, Left};
use crate::group::settings::EMPTY_GENERATION_RETRY_MS;
use crate::group::table::Groups;

impl Draft {
    /// Removes members. Their sessions end again shortly, in case the log refuses the records.
    pub(super) fn fence(&mut self, turn: &mut Turn<'_>, members: &[ByteString]) {
        for id in members {
            self.remove(id);
            let group = self.group.id.clone();
            turn.deadlines.cancel(&Timer::Rebalance(group.clone(), id.clone()));
            turn.deadlines.set(Timer::Session(group, owned(id)), turn.now.plus_ms(EMPTY_GENERATION_RETRY_MS));
        }
        self.is_changed = true;
        if !self.downgrade(turn) {
            self.update_epoch(turn);
        }
    }

    /// Milliseconds until the first session ends, if that is within `interval_ms`. Few calls have to look at all members.
    pub(super) fn expiry_within(&mut self, turn: &Turn<'_>, interval_ms: i32) -> Option<i32> {
        let near = |end: Timestamp| i32::try_from(end.ms_since(turn.now)).ok().filter(|ms| *ms < interval_ms);
        let (end, was_near) = self.notes.first_expiry;
        if end <= turn.now || near(end).is_some() && !was_near {
            let sessions =
                self.group.members.keys().map(|id| Timer::Session(self.group.id.clone(), id.clone()));
            let end = sessions.filter_map(|session| turn.deadlines.at(&session)).min()?;
            self.notes.first_expiry = (end, near(end).is_some());
        }
        near(self.notes.first_expiry.0)
    }
}

impl ModernGroup {
    /// Starts the timers of all members.
    pub(in crate::group) fn watch(&self, turn: &mut Turn<'_>) {
        let pace = self.pace(turn);
        for (id, member) in &self.members {
            let session_ms =
                member.classic().map_or(pace.session_timeout_ms, |classic| classic.session_timeout_ms);
            turn.deadlines.set(Timer::Session(self.id.clone(), id.clone()), turn.after_ms(session_ms));
            if member.current.state == MemberState::Unrevoked {
                let revoked_by = turn.after_ms(member.subscription.rebalance_timeout_ms);
                turn.deadlines.set(Timer::Rebalance(self.id.clone(), id.clone()), revoked_by);
            }
        }
    }
}

/// A member has been silent for too long.
pub(in crate::group) fn session_ended(
    groups: &mut Groups,
    turn: &mut Turn<'_>,
    group: &ByteString,
    id: ByteString,
) {
    let kind = groups.modern(group).filter(|group| group.members.contains_key(&id)).map(|group| group.kind);
    if let Some(Ok(mut draft)) = kind.map(|kind| Draft::open(groups, group, kind)) {
        draft.fence(turn, &[id]);
        draft.finish(groups, turn);
    }
}

/// A member has had its time to give up partitions, or as a classic member to join and sync.
pub(in crate::group) fn rebalance_ended(
    groups: &mut Groups,
    turn: &mut Turn<'_>,
    group: &ByteString,
    id: ByteString,
) {
    let member = groups.modern(group).and_then(|group| group.members.get(&id));
    if member.is_some_and(|member| member.classic().is_some() || !member.current.revoking.is_empty()) {
        session_ended(groups, turn, group, id);
    }
}

/// LeaveGroup, of classic members and of administrators. Those may name a static member by its instance id alone.
pub(in crate::group) fn leave(groups: &mut Groups, turn: &mut Turn<'_>, request: LeaveGroup) -> Vec<Left> {
    let Ok(mut draft) = Draft::open(groups, &request.group, ModernType::Consumer) else { return Vec::new() };
    let (mut leaving, mut left) = (Vec::new(), Vec::new());
    for (member, instance) in request.members {
        let named =
            instance.as_ref().filter(|_| member.is_empty()).and_then(|it| draft.group.instances.get(it));
        let id = named.unwrap_or(&member);
        let found = draft.group.caller(id, instance.as_ref()).map(|_| leaving.push(id.clone()));
        left.push(Left {
            member,
            instance,
            error: found.err().map_or(ErrorCode::None, |refusal| refusal.code),
        });
    }
    leaving.sort();
    leaving.dedup();
    if !leaving.is_empty() {
        draft.fence(turn, &leaving);
        draft.finish(groups, turn);
    }
    left
}
