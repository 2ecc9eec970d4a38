//! Heartbeats of streams group members (KIP-1071). A member joins (epoch 0), stays, or leaves (-1, or -2 to keep its tasks).
//!
//! Differences from Kafka's `GroupMetadataManager`:
//!
//! - The heartbeat interval is shortened while a member revokes tasks, or waits for tasks, an assignment or internal topics. If
//!   another member's session is about to expire, the next heartbeat is due just after that expiry.
//! - A member that reports an old epoch, or other tasks than the assigned ones, receives its tasks again. Kafka sends each change
//!   once, even if that response is lost.
//! - Members also receive the endpoints after a member with an endpoint was removed, after a change of the coordinator, and when
//!   they rejoin. A waiting member whose tasks do not change receives them once per configured heartbeat interval.
//! - A revocation starts and ends only after the member has reported its assigned tasks; see `heartbeat/session.rs`.
//! - A member that has missed the promotion of a standby task, or the start of a second revocation, is not fenced.
//! - Only members without tasks get the status ASSIGNMENT_DELAYED, because Kafka Streams pauses all tasks while it has that status.

use std::sync::Arc;

use bytestring::ByteString;
use milena_protocol::ErrorCode;
use milena_protocol::messages::streams_group_heartbeat::{
    RequestTaskIds, ResponseTaskIds, Status, StreamsGroupHeartbeatRequest as Request,
    StreamsGroupHeartbeatResponse as Response,
};

use super::Member;
use super::configure::ConfiguredTopology;
use super::endpoints::endpoints;
use super::pending_changes::PendingChanges;
use super::record::Change;
use super::request::{StreamsHeartbeat, StreamsMembership, StreamsStatus};
use super::tasks::{TaskSet, Tasks, by_subtopology, task_ids};
use super::topology::Topology;
use super::validate::{JOIN_EPOCH, check_request, check_tasks};
use crate::controller::Rejection;
use crate::group::StepContext;
use crate::group::deadlines::Timer;
use crate::group::member::owned;
use crate::group::modern::{MemberState, put};
use crate::group::settings::{StreamsSettings, WAITING_INTERVAL_MS};
use crate::group::table::Groups;

pub(super) mod session;

use session::{Acknowledgement, MemberSession};

/// The maximum length of the list of missing tags in a status, which must fit in a protocol string.
const LISTED_TAGS_CHARS_MAX: usize = 4_000;

pub(in crate::group) fn heartbeat(
    groups: &mut Groups,
    context: &mut StepContext<'_>,
    heartbeat: &StreamsHeartbeat,
) -> Result<StreamsMembership, Rejection> {
    let (request, group) = (&heartbeat.request, &heartbeat.request.group_id);
    check_request(request)?;
    let topology = request.topology.as_ref().map(Topology::from_request).transpose()?;
    let mut pending = match request.member_epoch {
        JOIN_EPOCH => PendingChanges::open_or_create(groups, group)?,
        epoch if epoch > JOIN_EPOCH => PendingChanges::open(groups, group)?,
        _ if groups.contains(group) => return leave(groups, context, request),
        _ => return Err(Rejection::new(ErrorCode::GroupIdNotFound, format!("Group {group} not found."))),
    };
    let settings = pending.group.settings(context);
    let mut membership = join_or_renew(&mut pending, context, &settings, heartbeat, topology)?;
    if heartbeat.version >= 1 {
        let (member, response) = (pending.group.member(&request.member_id)?, &mut membership.response);
        response.status.get_or_insert_default().extend(missing_tags(member, &settings));
        response.topology_description_required = context.settings.stores_topology_descriptions
            && groups.topology_descriptions.needs_description(&pending.group, member)
            && pending.transient.description_backoff.try_request(context.now);
    }
    // The tombstone of a replaced classic group cancels the session timers of its pending member ids.
    if let Some(classic) = groups.classic_mut(group) {
        classic.pending.remove(&request.member_id);
    }
    pending.finish(groups, context);
    Ok(membership)
}

/// Computes the first target assignment of a group that was empty. If that fails, the next heartbeat computes it or receives the
/// error.
pub(in crate::group) fn initial_delay_ended(
    groups: &mut Groups,
    context: &mut StepContext<'_>,
    group: &ByteString,
) {
    let Ok(mut pending) = PendingChanges::open(groups, group) else { return };
    let settings = pending.group.settings(context);
    if !pending.group.is_empty()
        && let Ok(configured) = pending.update_epoch(context, &settings, false)
    {
        pending.update_target(context, &settings, &configured);
        pending.finish(groups, context);
    }
}

fn join_or_renew(
    pending: &mut PendingChanges,
    context: &mut StepContext<'_>,
    settings: &StreamsSettings,
    heartbeat: &StreamsHeartbeat,
    topology: Option<Topology>,
) -> Result<StreamsMembership, Rejection> {
    let (request, id) = (&heartbeat.request, &heartbeat.request.member_id);
    let was_empty = pending.group.is_empty();
    let reported = reported_tasks(request);
    let before = pending.admit(context, request, reported.as_ref())?;
    let is_member_changed = pending.update_member(&before, heartbeat);
    if let Some(topology) = topology {
        pending.initialize_topology(topology, was_empty)?;
    }
    let configured = pending.update_epoch(context, settings, is_member_changed)?;
    check_tasks(request, &configured)?;
    pending.transient.task_offsets.update(&pending.group, request)?;

    // A rejection does not undo timers, but a join is not rejected after this point.
    if was_empty && settings.initial_delay_ms > 0 {
        let ends_at = context.after_ms(settings.initial_delay_ms);
        context.deadlines.start(Timer::InitialDelay(pending.group.id.clone()), ends_at);
    }
    let delay = pending.update_target(context, settings, &configured);
    let stored = pending.transient.sessions.get(id).copied();
    let mut session = stored.unwrap_or_default();
    let interval_ms = settings.timeouts.heartbeat_interval_ms;
    let has_other_tasks = reconcile(pending, context, request, reported.as_ref(), &mut session, interval_ms)?;
    let member = pending.group.member(id)?.clone();
    pending.group.renew_timers(context, id, settings.timeouts.session_timeout_ms);
    store_shutdown_request(pending, request);
    let (assigned, endpoint) = (&member.current.assigned, &member.metadata.user_endpoint);
    if *endpoint != before.metadata.user_endpoint || has_other_tasks && endpoint.is_some() {
        pending.bump_endpoint_epoch();
    }

    let needs_tasks = has_other_tasks
        || request.member_epoch == JOIN_EPOCH
        || request.member_epoch != before.current.epoch
        || reported.is_some_and(|reported| reported != *assigned);
    let is_waiting = member.current.state != MemberState::Stable || delay.is_some();
    let endpoint_epoch = pending.transient.endpoint_epoch;
    let sends_endpoints = needs_endpoints(request, endpoint_epoch)
        && session.try_send_endpoints(context.now, if is_waiting && !needs_tasks { interval_ms } else { 0 });
    // A join stores no entry, because it would never be removed if the append fails.
    let session = (request.member_epoch != JOIN_EPOCH).then_some(session);
    if session != stored {
        put(&mut pending.transient.sessions, id, session);
    }
    let response = Response {
        member_id: id.clone(),
        member_epoch: member.current.epoch,
        heartbeat_interval_ms: next_heartbeat_ms(pending, context, &configured, is_waiting, interval_ms),
        task_offset_interval_ms: settings.task_offset_interval_ms,
        acceptable_recovery_lag: settings.acceptable_recovery_lag,
        status: Some(statuses(pending, &member, delay.filter(|_| assigned.is_empty()), &configured)),
        active_tasks: needs_tasks.then(|| response_tasks(&assigned.active)),
        standby_tasks: needs_tasks.then(|| response_tasks(&assigned.standby)),
        warmup_tasks: needs_tasks.then(|| response_tasks(&assigned.warmup)),
        endpoint_information_epoch: if sends_endpoints {
            endpoint_epoch
        } else {
            request.endpoint_information_epoch
        },
        partitions_by_user_endpoint: sends_endpoints
            .then(|| endpoints(&pending.group, &configured, &context.topics.image)),
        ..Response::default()
    };
    Ok(StreamsMembership { response, missing_topics: configured.missing_topics.clone() })
}

/// Moves a member one step towards its target assignment. Returns true if its tasks change.
fn reconcile(
    pending: &mut PendingChanges,
    context: &mut StepContext<'_>,
    request: &Request,
    reported: Option<&Tasks>,
    session: &mut MemberSession,
    interval_ms: i32,
) -> Result<bool, Rejection> {
    let (group, id) = (&pending.group, &request.member_id);
    let member = group.member(id)?;
    let assigned = &member.current.assigned;
    if let Some(reported) = reported {
        session.record_report(reported, assigned, context.now);
    }
    // A joining member has closed all its tasks.
    let is_up_to_date =
        request.member_epoch == JOIN_EPOCH || session.acknowledgement == Acknowledgement::Received;
    let running = reported.filter(|_| is_up_to_date);
    let Some(next) = group.next_assignment(member, &group.target(id), running) else { return Ok(false) };
    let timer = Timer::Rebalance(group.id.clone(), owned(id));
    if !is_up_to_date && !assigned.are_kept_in(&next.assigned) {
        if reported.is_none() && !session.expects_report(context.now, interval_ms) {
            // After this error, the client keeps its tasks and its coordinator, and retries with a report.
            let message = "The coordinator needs the member's current tasks. Retry with all task lists.";
            return Err(Rejection::new(ErrorCode::CoordinatorLoadInProgress, message));
        }
        let reported_by = context.after_ms(member.metadata.rebalance_timeout_ms);
        context.deadlines.start(timer, reported_by);
        return Ok(false);
    }
    let has_other_tasks = next.assigned != *assigned;
    if has_other_tasks {
        session.acknowledgement = Acknowledgement::Unknown;
    }
    context.deadlines.cancel(&timer);
    pending.write(Change::Current(id.clone(), Some(Arc::new(next))));
    Ok(has_other_tasks)
}

fn leave(
    groups: &mut Groups,
    context: &mut StepContext<'_>,
    request: &Request,
) -> Result<StreamsMembership, Rejection> {
    let mut pending = PendingChanges::open(groups, &request.group_id)?;
    // As in Kafka, a member that has already been removed can still shut the application down.
    store_shutdown_request(&mut pending, request);
    let removed = pending.leave(context, request);
    pending.finish(groups, context);
    let response = Response {
        member_id: request.member_id.clone(),
        member_epoch: request.member_epoch,
        status: Some(Vec::new()),
        ..Response::default()
    };
    removed.map(|()| StreamsMembership { response, missing_topics: Vec::new() })
}

fn store_shutdown_request(pending: &mut PendingChanges, request: &Request) {
    if request.shutdown_application && pending.transient.shutdown_by.is_none() {
        pending.transient.shutdown_by = Some(owned(&request.member_id));
    }
}

/// Returns the tasks that the member says it runs. Clients omit them if they have not changed.
fn reported_tasks(request: &Request) -> Option<Tasks> {
    let task_set = |list: &[RequestTaskIds]| -> TaskSet {
        list.iter().flat_map(|tasks| task_ids(&tasks.subtopology_id, &tasks.partitions)).collect()
    };
    Some(Tasks {
        active: task_set(request.active_tasks.as_deref()?),
        standby: task_set(request.standby_tasks.as_deref()?),
        warmup: task_set(request.warmup_tasks.as_deref()?),
    })
}

fn response_tasks(tasks: &TaskSet) -> Vec<ResponseTaskIds> {
    let lists = by_subtopology(tasks).into_iter();
    lists.map(|(subtopology_id, partitions)| ResponseTaskIds { subtopology_id, partitions }).collect()
}

/// The endpoint epoch restarts at 0, without endpoints, when a group becomes empty. A member that rejoins can therefore have
/// the same epoch for other endpoints.
fn needs_endpoints(request: &Request, endpoint_epoch: i32) -> bool {
    request.endpoint_information_epoch != endpoint_epoch
        || request.member_epoch == JOIN_EPOCH && endpoint_epoch != 0
}

/// Returns `interval_ms`, or less if the member's tasks are likely to change earlier.
fn next_heartbeat_ms(
    pending: &mut PendingChanges,
    context: &StepContext<'_>,
    configured: &ConfiguredTopology,
    is_waiting: bool,
    interval_ms: i32,
) -> i32 {
    let change_in_ms = match &configured.status {
        Some(status) if status.status_code == StreamsStatus::MissingInternalTopics.code() => Some(0),
        // Kafka Streams fails if source topics are missing for two heartbeat intervals.
        Some(_) => None,
        None if is_waiting => Some(0),
        None => {
            let group = &pending.group;
            let sessions = group.members.keys().map(|id| Timer::Session(group.id.clone(), id.clone()));
            pending.transient.first_expiry.within(context, sessions, interval_ms)
        }
    };
    change_in_ms.map_or(interval_ms, |ms| interval_ms.min(ms.max(0).saturating_add(WAITING_INTERVAL_MS)))
}

fn statuses(
    pending: &PendingChanges,
    member: &Member,
    delay: Option<Status>,
    configured: &ConfiguredTopology,
) -> Vec<Status> {
    let epoch = member.metadata.topology_epoch;
    let latest = pending.group.topology.as_ref().map_or(epoch, |topology| topology.epoch());
    let stale = (epoch < latest).then(|| {
        let detail =
            format!("The member's topology epoch {epoch} is behind the group's topology epoch {latest}.");
        StreamsStatus::StaleTopology.with_detail(detail)
    });
    let shutdown = pending.transient.shutdown_by.as_ref().map(|id| {
        StreamsStatus::ShutdownApplication.with_detail(format!(
            "Streams group member {id} encountered a fatal error and requested a shutdown for the entire application."
        ))
    });
    [stale, delay, configured.status.clone(), shutdown].into_iter().flatten().collect()
}

fn missing_tags(member: &Member, settings: &StreamsSettings) -> Option<Status> {
    let mut missing: Vec<&str> = settings.rack_aware_tags.iter().map(String::as_str).collect();
    missing.retain(|&key| !member.metadata.client_tags.iter().any(|tag| tag.key == key));
    if missing.is_empty() {
        return None;
    }
    let keys: String = missing.join(", ").chars().take(LISTED_TAGS_CHARS_MAX).collect();
    let detail = format!(
        "Missing required client tags for rack-aware standby assignment: [{keys}]. Configure them via 'client.tag.<tagKey>' in \
         your Streams config."
    );
    Some(StreamsStatus::MissingClientTags.with_detail(detail))
}
