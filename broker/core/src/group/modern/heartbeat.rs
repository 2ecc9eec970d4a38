//! The heartbeat of a member: it joins (epoch 0), stays, leaves (-1), or as a static member leaves for a while (-2).
//!
//! Differences from Kafka's `GroupMetadataManager`:
//!
//! - The heartbeat interval is short while a member waits for partitions or gives some up, and it ends just after the session of
//!   a silent member. In Kafka a free partition waits up to five seconds for the next heartbeat of its new owner.
//! - A static member may repeat its first heartbeat. Kafka answers UNRELEASED_INSTANCE_ID, which ends the client.

use std::sync::Arc;

use bytestring::ByteString;
use milena_protocol::ErrorCode;
use milena_protocol::messages::ConsumerGroupHeartbeatRequest as Request;

use super::request::{MemberHeartbeat, Membership};
use super::{Change, Current, Draft, MemberState, ModernType, Partitions, Subscription, migration, of_topic};
use crate::controller::Refusal;
use crate::group::deadlines::Timer;
use crate::group::settings::{NAME_BYTES_MAX, WAITING_INTERVAL_MS};
use crate::group::table::Groups;
use crate::group::{GroupSettings, Turn};

const JOINS: i32 = 0;
const LEAVES_FOR_A_WHILE: i32 = -2;

pub(in crate::group) fn heartbeat(
    groups: &mut Groups,
    turn: &mut Turn<'_>,
    beat: &MemberHeartbeat,
) -> Result<Membership, Refusal> {
    let request = &beat.request;
    if let Some(flaw) = flaw(beat.kind, request) {
        return Err(Refusal::new(ErrorCode::InvalidRequest, flaw));
    }
    check_assignor(turn.settings, request.server_assignor.as_deref())?;
    let mut draft = match request.member_epoch {
        JOINS => migration::open_or_create(groups, turn, &request.group_id, beat.kind)?,
        _ => Draft::open(groups, &request.group_id, beat.kind)?,
    };
    let membership = match request.member_epoch {
        JOINS.. => stay(&mut draft, turn, beat)?,
        _ => leave(&mut draft, turn, request)?,
    };
    migration::end_classic(groups, turn, &request.group_id);
    draft.finish(groups, turn);
    Ok(membership)
}

fn flaw(kind: ModernType, request: &Request) -> Option<&'static str> {
    let is_blank = |text: &ByteString| text.trim().is_empty();
    let (epoch, names) = (request.member_epoch, request.subscribed_topic_names.as_ref());
    let is_share = kind == ModernType::Share;
    let keys = [&request.group_id, &request.member_id].into_iter();
    let mut keys = keys.chain(&request.instance_id).chain(&request.subscribed_topic_regex);
    Some(match epoch {
        _ if is_blank(&request.member_id) => "MemberId can't be empty.",
        _ if is_blank(&request.group_id) => "GroupId can't be empty.",
        _ if request.instance_id.as_ref().is_some_and(is_blank) => "InstanceId can't be empty.",
        _ if request.rack_id.as_ref().is_some_and(is_blank) => "RackId can't be empty.",
        _ if keys.any(|key| key.len() > NAME_BYTES_MAX) => "An id or a regular expression is too long.",
        JOINS if is_share && names.is_none_or(Vec::is_empty) => {
            "SubscribedTopicNames must be set in first request."
        }
        JOINS if is_share => return None,
        JOINS if request.rebalance_timeout_ms == -1 => {
            "RebalanceTimeoutMs must be provided in first request."
        }
        JOINS if request.topic_partitions.as_ref().is_none_or(|owned| !owned.is_empty()) => {
            "TopicPartitions must be empty when (re-)joining."
        }
        JOINS if names.is_none() && request.subscribed_topic_regex.is_none() => {
            "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining."
        }
        LEAVES_FOR_A_WHILE if request.instance_id.is_some() => return None,
        LEAVES_FOR_A_WHILE if !is_share => "InstanceId can't be null.",
        ..=LEAVES_FOR_A_WHILE => "MemberEpoch is invalid.",
        _ => return None,
    })
}

fn check_assignor(settings: &GroupSettings, wish: Option<&str>) -> Result<(), Refusal> {
    let names = || settings.group_consumer_assignors.iter().map(|assignor| assignor.name());
    let Some(wish) = wish.filter(|wish| !names().any(|name| name == *wish)) else { return Ok(()) };
    let names = Vec::from_iter(names()).join(", ");
    let message = format!("ServerAssignor {wish} is not supported. Supported assignors: {names}.");
    Err(Refusal::new(ErrorCode::UnsupportedAssignor, message))
}

fn stay(draft: &mut Draft, turn: &mut Turn<'_>, beat: &MemberHeartbeat) -> Result<Membership, Refusal> {
    let (request, id) = (&beat.request, &beat.request.member_id);
    let owned: Option<Partitions> = request
        .topic_partitions
        .as_ref()
        .map(|topics| topics.iter().flat_map(|topic| of_topic(topic.topic_id, &topic.partitions)).collect());
    admit(draft, turn, request, owned.as_ref())?;
    let before = draft.group.members.get(id).cloned().unwrap_or_default();
    let subscription = updated(&before.subscription, beat);
    let revoked_by = turn.after_ms(subscription.rebalance_timeout_ms);
    let has_other_topics = draft.subscribe(id, subscription);
    let (pace, initialization) = (draft.group.pace(turn), draft.initialize_subscribed(turn));
    draft.update_epoch(turn);
    draft.update_target(turn, pace);
    let current = draft.reconcile(turn, id, owned.as_ref(), has_other_topics);
    let unresolved = draft.outdated_pattern(turn, id);

    let group = &draft.group;
    let id = group.members.get_key_value(id).map_or(id, |(kept, _)| kept);
    turn.deadlines.set(Timer::Session(group.id.clone(), id.clone()), turn.after_ms(pace.session_timeout_ms));
    let timer = Timer::Rebalance(group.id.clone(), id.clone());
    match current.state {
        MemberState::Unrevoked if current == before.current => turn.deadlines.start(timer, revoked_by),
        MemberState::Unrevoked => turn.deadlines.set(timer, revoked_by),
        MemberState::Stable | MemberState::Unreleased => turn.deadlines.cancel(&timer),
    }
    let is_waiting = current.state != MemberState::Stable
        || group.epoch > group.target_epoch
        || draft.notes.attempt.is_some()
        || unresolved.is_some()
        || group.members[id].pattern().is_some_and(|pattern| !group.patterns.contains_key(pattern));
    let is_news = request.member_epoch != before.current.epoch
        || !current.assigned.keys().eq(before.current.assigned.keys());
    let change_in_ms =
        if is_waiting { Some(0) } else { draft.expiry_within(turn, pace.heartbeat_interval_ms) };
    let wanted_ms = change_in_ms.map_or(i32::MAX, |ms| ms.max(0).saturating_add(WAITING_INTERVAL_MS));
    Ok(Membership {
        epoch: current.epoch,
        interval_ms: pace.heartbeat_interval_ms.min(wanted_ms),
        assignment: (is_full(beat) || is_news).then(|| current.assigned.keys().copied().collect()),
        unresolved,
        initialization,
    })
}

/// Clients send every field when they join and after every failure.
fn is_full(MemberHeartbeat { kind, request, .. }: &MemberHeartbeat) -> bool {
    let has_rest = request.rebalance_timeout_ms != -1 && request.topic_partitions.is_some();
    (request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some())
        && (has_rest || *kind == ModernType::Share)
}

fn admit(
    draft: &mut Draft,
    turn: &Turn<'_>,
    request: &Request,
    owned: Option<&Partitions>,
) -> Result<(), Refusal> {
    let (id, instance, epoch) = (&request.member_id, request.instance_id.as_ref(), request.member_epoch);
    draft.check_room(turn, id, instance)?;
    if epoch == JOINS {
        return instance.map_or(Ok(()), |instance| inherit(draft, id, instance));
    }
    let current = &draft.group.caller(id, instance)?.current;
    let owns_no_more = draft.group.kind == ModernType::Share
        || owned.is_some_and(|owned| owned.iter().all(|partition| current.assigned.contains_key(partition)));
    let has_missed_reply = epoch < current.epoch && epoch == current.previous_epoch && owns_no_more;
    if epoch == current.epoch || has_missed_reply {
        return Ok(());
    }
    let message = format!(
        "The member has epoch {epoch}, and the group coordinator has {} for it. The member must abandon all its partitions and \
         rejoin.",
        current.epoch
    );
    Err(Refusal::new(ErrorCode::FencedMemberEpoch, message))
}

fn inherit(draft: &mut Draft, id: &ByteString, instance: &ByteString) -> Result<(), Refusal> {
    let Some(owner) = draft.group.instances.get(instance).cloned() else { return Ok(()) };
    let member = draft.group.member(&owner)?;
    if member.current.epoch != LEAVES_FOR_A_WHILE && member.classic().is_none() && owner != *id {
        let message = format!(
            "Static member {id} with instance id {instance} cannot join the group because the instance id is owned by {owner} \
             member."
        );
        return Err(Refusal::new(ErrorCode::UnreleasedInstanceId, message));
    }
    draft.replace(&owner, id);
    Ok(())
}

fn updated(before: &Subscription, beat: &MemberHeartbeat) -> Subscription {
    let request = &beat.request;
    let newer =
        |given: &Option<ByteString>, before: &Option<ByteString>| given.as_ref().or(before.as_ref()).cloned();
    let names = request.subscribed_topic_names.as_ref().unwrap_or(&before.subscribed_topic_names);
    Subscription {
        instance_id: newer(&request.instance_id, &before.instance_id),
        rack_id: newer(&request.rack_id, &before.rack_id),
        client_id: beat.client_id.clone(),
        client_host: beat.client_host.clone(),
        subscribed_topic_names: names.clone(),
        subscribed_topic_regex: newer(&request.subscribed_topic_regex, &before.subscribed_topic_regex),
        rebalance_timeout_ms: match request.rebalance_timeout_ms {
            -1 => before.rebalance_timeout_ms,
            given => given,
        },
        server_assignor: newer(&request.server_assignor, &before.server_assignor),
        classic_member_metadata: None,
    }
}

fn leave(draft: &mut Draft, turn: &mut Turn<'_>, request: &Request) -> Result<Membership, Refusal> {
    let (id, epoch) = (&request.member_id, request.member_epoch);
    let current = &draft.group.caller(id, request.instance_id.as_ref())?.current;
    if epoch == LEAVES_FOR_A_WHILE {
        let kept = Current::stable((current.previous_epoch, 0), current.assigned.keys().copied());
        draft.write(Change::Current(id.clone(), Some(Arc::new(Current { epoch, ..kept }))));
    } else {
        draft.fence(turn, std::slice::from_ref(id));
    }
    Ok(Membership { epoch, ..Membership::default() })
}
