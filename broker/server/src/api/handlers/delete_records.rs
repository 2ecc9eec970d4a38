//! DeleteRecords (key 21, versions 0-2): advances the log start offset of partitions (KIP-107).
//!
//! - Offset -1 means the high watermark. An offset above the high watermark, or any other negative offset, gets
//!   OFFSET_OUT_OF_RANGE. An offset below the log start offset succeeds and changes nothing.
//! - A topic whose only cleanup policy is `compact` gets POLICY_VIOLATION. An internal topic gets INVALID_TOPIC_EXCEPTION.
//! - The response contains the low watermark, or -1 on error. The low watermark is the lowest log start offset of the leader and
//!   its live followers. Followers adopt the leader's log start offset when they fetch.
//! - `timeout_ms` limits only the wait for followers (REQUEST_TIMED_OUT). The leader always finishes its own work before it
//!   responds, unless the log directory stalls (KAFKA_STORAGE_ERROR).
//! - Segments below the log start offset are deleted immediately.
//!
//! Deliberate difference: the log start offset is on disk before the response is sent. Apache Kafka writes it within a minute, so
//! deleted records can reappear after a crash.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use milena_core::clamp;
use milena_core::metadata::topic_name;
use milena_protocol::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsPartitionResult, DeleteRecordsRequest, DeleteRecordsResponse,
    DeleteRecordsTopic, DeleteRecordsTopicResult,
};
use milena_protocol::{ErrorCode, Offset, PartitionIndex};
use tokio::time::{Instant, sleep, timeout_at};

use crate::broker::Broker;
use crate::replica::registry::NewStart;
use crate::request::HandlerResult;
use crate::request::RequestContext;

/// With a backup, a deletion waits this long. A restore undoes the commits of the last two margins, and their input must then
/// still exist. Kafka Streams deletes it right after the commit.
const BACKUP_DELAY: Duration = Duration::from_secs(1);

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: DeleteRecordsRequest,
) -> HandlerResult<DeleteRecordsResponse> {
    let requested: Vec<_> = request.topics.into_iter().filter(|topic| !topic.partitions.is_empty()).collect();
    let plans: Vec<_> = requested.iter().flat_map(|topic| plan_topic(broker, topic)).collect();
    let planned: Vec<_> = plans.iter().map(|plan| plan.as_ref().ok().cloned()).collect();
    if broker.config.backs_up()
        && planned.iter().flatten().any(|new| new.offset > new.partition.log_start_offset())
    {
        sleep(BACKUP_DELAY).await;
    }
    let deadline = Instant::now() + clamp::millis(request.timeout_ms);
    let moved = move_starts(broker, plans).await;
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

/// Executes the plans on the threads of their log directories, and returns a result for each.
async fn move_starts(
    broker: &Broker,
    plans: Vec<Result<NewStart, ErrorCode>>,
) -> Vec<Result<Offset, ErrorCode>> {
    let mut results = vec![Err(ErrorCode::KafkaStorageError); plans.len()];
    let mut by_dir = BTreeMap::<_, (_, Vec<_>)>::new();
    for (position, plan) in plans.into_iter().enumerate() {
        match plan {
            Ok(plan) => {
                let dir = plan.partition.dir();
                by_dir.entry(dir.id).or_insert_with(|| (dir, Vec::new())).1.push((position, Ok(plan)));
            }
            Err(code) => results[position] = Err(code),
        }
    }
    let mut jobs = Vec::new();
    for (dir, plans) in by_dir.into_values() {
        let (positions, plans): (Vec<usize>, Vec<_>) = plans.into_iter().unzip();
        let partitions = broker.partitions.clone();
        jobs.push((positions, dir.io.read(move || partitions.move_starts(plans))));
    }
    for (positions, job) in jobs {
        let moved = job.await.unwrap_or_default();
        positions.into_iter().zip(moved).for_each(|(position, moved)| results[position] = moved);
    }
    results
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
    partition.dir().health.check_read()?;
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
