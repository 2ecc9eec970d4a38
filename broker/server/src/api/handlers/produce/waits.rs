//! The waits of a Produce request.

use milena_protocol::messages::ProduceRequest;
use milena_protocol::records::Rejection;
use milena_protocol::{ErrorCode, PartitionIndex};
use tokio::time::{Instant, timeout_at};

use super::{ACKS_ALL, Target, TopicAttempt, Verifications};
use crate::broker::Broker;
use crate::request::RequestContext;

/// Returns true if this broker has one of the request's partitions. Denied topics have been removed before.
pub(super) fn has_replica(broker: &Broker, context: &RequestContext, request: &ProduceRequest) -> bool {
    let none = Verifications::new();
    request.topic_data.iter().any(|topic| {
        let target = Target::new(topic, request.acks, broker, context, &none);
        topic.partition_data.iter().any(|it| target.find(PartitionIndex(it.index)).is_ok())
    })
}

/// Waits until the queued batches are in their logs. The last one is awaited first, so that the task is usually woken only once.
pub(super) async fn await_appends(attempts: &mut [TopicAttempt]) {
    for attempt in attempts.iter_mut().flat_map(|topic| &mut topic.partitions).rev() {
        let Some(pending) = attempt.pending.take() else { continue };
        match pending.wait().await.map_err(ErrorCode::from).flatten() {
            Ok(appended) => attempt.appended = Some(appended),
            Err(code) => attempt.result = Err(Rejection::new(code, "")),
        }
    }
}

/// Waits for every append, at most until `deadline`. With `acks=all`, an append must be replicated to the ISR. With other `acks`
/// values, it only waits for a sync, if the leader's commit requires one. Waiting in sequence is as fast as waiting
/// concurrently, because the response needs all results.
pub(super) async fn commit_all(attempt: &mut [TopicAttempt], acks: i16, deadline: Instant) {
    for attempt in attempt.iter_mut().flat_map(|topic| &mut topic.partitions) {
        let (Some(partition), Some(appended)) = (&attempt.partition, &attempt.appended) else { continue };
        let settled = async {
            if acks == ACKS_ALL {
                partition.committed(appended).await
            } else {
                partition.durable(appended).await
            }
        };
        if let Err(code) = timeout_at(deadline, settled).await.unwrap_or(Err(ErrorCode::RequestTimedOut)) {
            attempt.result = Err(Rejection::new(code, ""));
        }
    }
}
