//! DeleteRecords (key 21, versions 0-2): advances the log start offset of partitions (KIP-107).
//!
//! - Offset -1 means the high watermark. An offset above the high watermark, or any other negative offset, gets
//!   OFFSET_OUT_OF_RANGE. An offset below the log start offset succeeds and changes nothing.
//! - A topic whose only cleanup policy is `compact` gets POLICY_VIOLATION. An internal topic gets INVALID_TOPIC_EXCEPTION.
//! - The response contains the low watermark, or -1 on error. The low watermark is the lowest log start offset of the leader and
//!   its live followers. Followers adopt the leader's log start offset when they fetch.
//! - `timeout_ms` limits only the wait for followers (REQUEST_TIMED_OUT). The leader always finishes its own work before it
//!   responds.
//! - Segments below the log start offset are deleted immediately.
//!
//! Deliberate difference: the log start offset is on disk before the response is sent. Apache Kafka writes it within a minute, so
//! deleted records can reappear after a crash.

use std::sync::Arc;

use milena_core::clamp;
use milena_core::metadata::topic_name;
use milena_protocol::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsPartitionResult, DeleteRecordsRequest, DeleteRecordsResponse,
    DeleteRecordsTopic, DeleteRecordsTopicResult,
};
use milena_protocol::{ErrorCode, Offset, PartitionIndex};
use tokio::time::{Instant, timeout_at};

use crate::broker::Broker;
use crate::replica::registry::NewStart;
use crate::request::HandlerResult;
use crate::request::RequestContext;
use crate::runtime::task;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: DeleteRecordsRequest,
) -> HandlerResult<DeleteRecordsResponse> {
    // Resolve the offsets before the first await, so that records produced after this request are not deleted.
    let requested: Vec<_> = request.topics.into_iter().filter(|topic| !topic.partitions.is_empty()).collect();
    let deadline = Instant::now() + clamp::millis(request.timeout_ms);
    let plans: Vec<_> = requested.iter().flat_map(|topic| plan_topic(broker, topic)).collect();
    let planned: Vec<_> = plans.iter().map(|plan| plan.as_ref().ok().cloned()).collect();
    let partitions = broker.partitions.clone();
    let moved = task::spawn_blocking(move || partitions.move_starts(plans)).await;
    let Ok(moved) = moved else { return HandlerResult::Close("DeleteRecords task failed".to_owned()) };
    let mut low_watermarks = Vec::with_capacity(moved.len());
    for (planned, moved) in planned.into_iter().zip(moved) {
        low_watermarks.push(match (planned, moved) {
            (Some(new), Ok(_)) => wait_for_followers(&new, deadline).await,
            (_, moved) => moved,
        });
    }
    let mut moved = low_watermarks.into_iter();
    let topics = requested.into_iter().map(|topic| DeleteRecordsTopicResult {
        name: topic.name,
        partitions: topic.partitions.iter().zip(&mut moved).map(partition_result).collect(),
    });
    HandlerResult::Send(DeleteRecordsResponse {
        topics: topics.collect(),
        ..DeleteRecordsResponse::default()
    })
}

async fn wait_for_followers(new: &NewStart, deadline: Instant) -> Result<Offset, ErrorCode> {
    let deleted = timeout_at(deadline, new.partition.deleted_below(new.offset)).await;
    deleted.unwrap_or(Err(ErrorCode::RequestTimedOut))
}

fn plan_topic(
    broker: &Broker,
    topic: &DeleteRecordsTopic,
) -> impl Iterator<Item = Result<NewStart, ErrorCode>> {
    topic.partitions.iter().map(|partition| plan(broker, &topic.name, partition))
}

fn plan(broker: &Broker, topic: &str, request: &DeleteRecordsPartition) -> Result<NewStart, ErrorCode> {
    let index = PartitionIndex(request.partition_index);
    if topic_name::is_internal(topic) && broker.image().partition(topic, index).is_some() {
        return Err(ErrorCode::InvalidTopicException);
    }
    let partition = broker.partitions.by_name(topic, index)?;
    let offset = partition.plan_new_start(Offset(request.offset))?;
    Ok(NewStart { partition, offset })
}

fn partition_result(
    (request, moved): (&DeleteRecordsPartition, Result<Offset, ErrorCode>),
) -> DeleteRecordsPartitionResult {
    let (low_watermark, error_code) = match moved {
        Ok(offset) => (offset, ErrorCode::None),
        Err(code) => (Offset::NONE, code),
    };
    DeleteRecordsPartitionResult {
        partition_index: request.partition_index,
        low_watermark: low_watermark.0,
        error_code: error_code.code(),
    }
}
