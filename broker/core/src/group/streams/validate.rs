//! Checks of a streams group heartbeat that do not depend on the member. Their order and messages are Kafka's. Kafka has no size
//! limits.

use bytestring::ByteString;
use milena_protocol::ErrorCode;
use milena_protocol::messages::streams_group_heartbeat::{
    RequestTaskIds, StreamsGroupHeartbeatRequest as Request,
};

use super::configure::ConfiguredTopology;
use crate::controller::Rejection;
use crate::group::settings::{
    MEMBER_METADATA_BYTES_MAX, NAME_BYTES_MAX, SUBTOPOLOGY_ID_BYTES_MAX, TASKS_MAX,
};

pub(super) const JOIN_EPOCH: i32 = 0;
pub(super) const STATIC_LEAVE_EPOCH: i32 = -2;
/// The size that a client tag counts for, in addition to its key and value.
const TAG_OVERHEAD_BYTES: usize = 64;

/// Checks a request, except for the contents of its topology. A valid request has a topology exactly if it joins.
pub(super) fn check_request(request: &Request) -> Result<(), Rejection> {
    let error = unsupported_feature(request).map(String::from);
    reject_if(error.or_else(|| invalid_field(request)).or_else(|| exceeded_limit(request)))
}

/// Checks that the reported tasks exist. The tasks of a topology are unknown until it is ready.
pub(super) fn check_tasks(request: &Request, configured: &ConfiguredTopology) -> Result<(), Rejection> {
    if !configured.is_ready() {
        return Ok(());
    }
    reject_if(task_lists(request).flatten().find_map(|tasks| unknown_task(tasks, configured)))
}

fn reject_if(error: Option<String>) -> Result<(), Rejection> {
    error.map_or(Ok(()), |message| Err(Rejection::new(ErrorCode::InvalidRequest, message)))
}

/// Returns the lists of tasks that are not null.
fn task_lists(request: &Request) -> impl Iterator<Item = &Vec<RequestTaskIds>> {
    request.active_tasks.iter().chain(&request.standby_tasks).chain(&request.warmup_tasks)
}

fn unsupported_feature(request: &Request) -> Option<&'static str> {
    let mut subtopologies = request.topology.iter().flat_map(|topology| &topology.subtopologies);
    let has_regex = subtopologies.any(|subtopology| !subtopology.source_topic_regex.is_empty());
    has_regex.then_some("Regular expressions for source topics are not supported yet.")
}

fn invalid_field(request: &Request) -> Option<String> {
    let is_blank = |text: &ByteString| text.trim().is_empty();
    let is_empty = |tasks: &Option<Vec<RequestTaskIds>>| tasks.as_ref().is_some_and(Vec::is_empty);
    let epoch = request.member_epoch;
    let message = match epoch {
        _ if is_blank(&request.member_id) => "MemberId can't be empty.",
        _ if is_blank(&request.group_id) => "GroupId can't be empty.",
        _ if request.instance_id.as_ref().is_some_and(is_blank) => "InstanceId can't be empty.",
        _ if request.rack_id.as_ref().is_some_and(is_blank) => "RackId can't be empty.",
        JOIN_EPOCH if request.rebalance_timeout_ms == -1 => {
            "RebalanceTimeoutMs must be provided in first request."
        }
        JOIN_EPOCH if !is_empty(&request.active_tasks) => "ActiveTasks must be empty when (re-)joining.",
        JOIN_EPOCH if !is_empty(&request.standby_tasks) => "StandbyTasks must be empty when (re-)joining.",
        JOIN_EPOCH if !is_empty(&request.warmup_tasks) => "WarmupTasks must be empty when (re-)joining.",
        JOIN_EPOCH if request.topology.is_none() => "Topology must be non-null when (re-)joining.",
        JOIN_EPOCH => return None,
        STATIC_LEAVE_EPOCH if request.instance_id.is_none() => "InstanceId can't be null.",
        _ if epoch < STATIC_LEAVE_EPOCH => {
            return Some(format!("MemberEpoch is {epoch}, but must be greater than or equal to -2."));
        }
        _ if matches!(task_lists(request).count(), 1 | 2) => {
            "If one task-type is non-null, all must be non-null."
        }
        _ if request.topology.is_some() => "Topology can only be provided when (re-)joining.",
        _ => return None,
    };
    Some(message.to_owned())
}

fn exceeded_limit(request: &Request) -> Option<String> {
    let task_counts =
        task_lists(request).map(|list| list.iter().map(|tasks| tasks.partitions.len().max(1)).sum::<usize>());
    let id_lengths = task_lists(request).flatten().map(|tasks| tasks.subtopology_id.len());
    let limits = [
        (request.group_id.len(), NAME_BYTES_MAX, "bytes in GroupId"),
        (
            metadata_bytes(request),
            MEMBER_METADATA_BYTES_MAX,
            "bytes in MemberId, InstanceId, RackId, ProcessId, UserEndpoint and ClientTags",
        ),
        (task_counts.max().unwrap_or(0), TASKS_MAX, "tasks of one type"),
        (id_lengths.max().unwrap_or(0), SUBTOPOLOGY_ID_BYTES_MAX, "bytes in a SubtopologyId"),
    ];
    let (size, max, unit) = limits.into_iter().find(|(size, max, _)| size > max)?;
    Some(format!("The request has {size} {unit}, but the limit is {max}."))
}

fn metadata_bytes(request: &Request) -> usize {
    let host = request.user_endpoint.iter().map(|endpoint| &endpoint.host);
    let texts = host
        .chain([&request.member_id])
        .chain(&request.instance_id)
        .chain(&request.rack_id)
        .chain(&request.process_id);
    let tags = request.client_tags.iter().flatten();
    let tag_bytes = tags.map(|tag| tag.key.len() + tag.value.len() + TAG_OVERHEAD_BYTES);
    texts.map(|text| text.len()).chain(tag_bytes).sum()
}

fn unknown_task(tasks: &RequestTaskIds, configured: &ConfiguredTopology) -> Option<String> {
    let id = &tasks.subtopology_id;
    let Some(count) = configured.subtopologies.get(id).map(|subtopology| subtopology.task_count) else {
        return Some(format!("Subtopology {id} does not exist in the topology."));
    };
    let task = tasks.partitions.iter().copied().find(|task| !(0..count).contains(task))?;
    Some(format!(
        "Task {task} for subtopology {id} is invalid. Number of tasks for this subtopology: {count}"
    ))
}
