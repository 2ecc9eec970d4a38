//! What time does to a group: sessions, rebalances and offsets run out.

use bytestring::ByteString;
use milena_protocol::Timestamp;

use super::Turn;
use super::classic::{ClassicGroup, State};
use super::deadlines::{Deadlines, Timer};
use super::modern::ModernType;
use super::offsets::Offsets;
use super::record::GroupRecord;
use super::settings::{EXPIRED_PER_TURN_MAX, EXPIRY_PAUSE_MS};
use super::table::Groups;

/// Starts the timers of groups that came from the log.
pub(super) fn watch_loaded(groups: &mut Groups, turn: &mut Turn<'_>) {
    turn.deadlines.set(Timer::Retention, turn.now.plus_ms(turn.settings.offsets_retention_check_interval_ms));
    groups.classics_mut().for_each(|group| watch(group, turn));
    groups.moderns().for_each(|group| group.watch(turn));
}

/// Starts the timers of a group that has changed its type.
pub(super) fn watch_converted(groups: &mut Groups, turn: &mut Turn<'_>, id: &str) {
    if let Some(group) = groups.modern(id) {
        group.watch(turn);
    } else if let Some(group) = groups.classic_mut(id).filter(|group| group.is(State::Stable)) {
        watch(group, turn);
    }
}

/// A group must rebalance if it is over a limit that shrank, or was a consumer group and has no leader.
fn watch(group: &mut ClassicGroup, turn: &mut Turn<'_>) {
    for id in group.members.keys() {
        group.renew_session(turn, id);
    }
    if group.members.len() > turn.settings.group_max_size || group.is(State::Stable) && group.leader.is_none()
    {
        group.prepare_rebalance(turn);
    }
}

/// A member, or one that was to become a member, has been silent for too long.
pub(super) fn session(groups: &mut Groups, turn: &mut Turn<'_>, group: &ByteString, member: &ByteString) {
    let Some(group) = groups.classic_mut(group) else { return };
    if group.pending.remove(member) {
        if group.is(State::PreparingRebalance) && group.all_joined() {
            group.complete_join(turn);
        }
        return;
    }
    if group.members.get(member).is_none_or(|member| member.is_parked()) {
        return;
    }
    group.expel(turn, member);
    match group.state {
        State::Stable | State::CompletingRebalance => group.prepare_rebalance(turn),
        State::PreparingRebalance if group.all_joined() => group.complete_join(turn),
        State::PreparingRebalance | State::Empty => {}
    }
}

/// The group has waited long enough for members to join.
pub(super) fn join(groups: &mut Groups, turn: &mut Turn<'_>, group: &ByteString) {
    let Some(group) = groups.classic_mut(group).filter(|group| group.is(State::PreparingRebalance)) else {
        return;
    };
    match group.initial {
        Some(initial) => group.end_initial_delay(turn, initial),
        None => group.complete_join(turn),
    }
}

/// The group has waited long enough for members to sync: those that did not are out.
pub(super) fn sync(groups: &mut Groups, turn: &mut Turn<'_>, group: &ByteString) {
    let Some(group) = groups.classic_mut(group).filter(|group| !group.pending_sync.is_empty()) else {
        return;
    };
    if !group.is(State::CompletingRebalance) && !group.is(State::Stable) {
        return;
    }
    for member in std::mem::take(&mut group.pending_sync) {
        group.expel(turn, &member);
    }
    group.prepare_rebalance(turn);
}

/// Removes offsets that nobody has used for the retention time, and groups that have nothing left.
///
/// As in Kafka, an offset stays while an open transaction holds a newer one for its partition: the tombstone would discard
/// both.
pub(super) fn retention(groups: &mut Groups, offsets: &Offsets, turn: &mut Turn<'_>) {
    groups.sweep_notes();
    let pending_groups = offsets.pending_groups();
    for group in groups.classics() {
        let unused_since =
            |topic: &ByteString, at| retention_start(group, at).filter(|_| !group.is_subscribed(topic));
        if expire_offsets(&group.id, offsets, turn, unused_since)
            && group.is(State::Empty)
            && !pending_groups.contains(&group.id)
        {
            turn.out.records.push(GroupRecord::group_tombstone(&group.id));
        }
    }
    for group in groups.moderns().filter(|group| group.kind == ModernType::Consumer) {
        let topics = group.topics();
        let unused_since = |topic: &ByteString, at| (!topics.contains(topic)).then_some(at);
        if expire_offsets(&group.id, offsets, turn, unused_since)
            && group.is_empty()
            && !pending_groups.contains(&group.id)
        {
            turn.out.records.extend(group.tombstones());
        }
    }
    let is_done = turn.out.records.len() < EXPIRED_PER_TURN_MAX;
    let pause_ms = if is_done { turn.settings.offsets_retention_check_interval_ms } else { EXPIRY_PAUSE_MS };
    turn.deadlines.set(Timer::Retention, turn.now.plus_ms(pause_ms));
}

/// True when no offset of the group remains. `unused_since` gets the topic of an offset and the time of its commit.
fn expire_offsets(
    group: &ByteString,
    offsets: &Offsets,
    turn: &mut Turn<'_>,
    unused_since: impl Fn(&ByteString, Timestamp) -> Option<Timestamp>,
) -> bool {
    if turn.out.records.len() >= EXPIRED_PER_TURN_MAX {
        return false;
    }
    let mut remains = false;
    for (topic, partition, offset) in offsets.of_group(group) {
        let is_old = unused_since(topic, offset.committed_at).is_some_and(|start| {
            turn.now >= offset.expires_at.unwrap_or(start.plus_ms(turn.settings.offsets_retention_ms))
        });
        let expires = is_old && !offsets.is_pending(group, topic, partition);
        if expires {
            turn.out.records.push(GroupRecord::offset_tombstone(group, topic, partition));
        }
        remains |= !expires;
    }
    !remains
}

/// Since when an offset is unused; `None` while it is in use, or may be (KIP-211).
fn retention_start(group: &ClassicGroup, committed_at: Timestamp) -> Option<Timestamp> {
    if group.protocol_type.is_none() {
        return Some(committed_at);
    }
    match group.state {
        State::Empty => Some(group.since.unwrap_or(committed_at)),
        State::Stable if group.is_consumer() && group.knows_subscriptions() => Some(committed_at),
        _ => None,
    }
}

/// Stops every timer of a group that is gone.
pub(super) fn forget(group: &ClassicGroup, deadlines: &mut Deadlines) {
    deadlines.cancel(&Timer::Join(group.id.clone()));
    deadlines.cancel(&Timer::Sync(group.id.clone()));
    for member in group.members.keys().chain(&group.pending) {
        deadlines.cancel(&Timer::Session(group.id.clone(), member.clone()));
    }
}
