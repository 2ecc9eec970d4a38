//! The waits between the append of a Produce request and its response.

use milena_protocol::ErrorCode;
use milena_protocol::records::Rejection;
use tokio::time::{Instant, timeout_at};

use super::{ACKS_ALL, TopicAttempt};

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
