//! Reports the directories of this broker's logs to the active controller with AssignReplicasToDirs (KIP-858).
//!
//! Rejected assignments are retried. An assignment is dropped if this broker is no longer a replica of the partition.
//!
//! Source: `AssignmentsManager` of Apache Kafka.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_client::ClientError;
use milena_protocol::messages::assign_replicas_to_dirs::{
    AssignReplicasToDirsRequest, AssignReplicasToDirsResponse, RequestDirectoryData, RequestPartitionData,
    RequestTopicData,
};
use milena_protocol::{ErrorCode, NodeId, PartitionIndex, TopicId, Uuid};
use tokio_util::sync::CancellationToken;

use crate::rpc::update_queue::{BatchLimits, Key, UpdateQueue};

/// Apache Kafka's controller accepts at most this many partitions in one request.
const BATCH_LIMITS: BatchLimits = BatchLimits { partitions_max: 2_250, pause: Duration::from_millis(200) };

/// How often and how long a caller waits for earlier assignments to be sent.
const QUEUE_CHECKS_MAX: usize = 50;
const QUEUE_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Pending directory assignments. Clones share the queue.
#[derive(Clone, Default)]
pub(crate) struct Assignments(UpdateQueue<Uuid>);

impl Assignments {
    /// Queues a report to the controller that the log is in the directory `id`.
    pub(super) fn submit(&self, key: Key, id: Uuid) {
        self.0.submit(key, id);
    }

    /// Removes the queued report of a log if it names the directory `id`.
    pub(super) fn cancel(&self, key: &Key, id: Uuid) {
        let mut waiting = self.0.waiting();
        if waiting.get(key) == Some(&id) {
            waiting.remove(key);
        }
    }

    /// Waits a limited time until the queued assignments fit into one request.
    pub(super) async fn await_short_queue(&self) {
        for _ in 0..QUEUE_CHECKS_MAX {
            if self.0.waiting().len() <= BATCH_LIMITS.partitions_max {
                return;
            }
            tokio::time::sleep(QUEUE_CHECK_INTERVAL).await;
        }
    }

    #[cfg(test)]
    pub(super) fn waiting(&self) -> BTreeMap<Key, Uuid> {
        self.0.waiting().clone()
    }

    #[cfg(test)]
    pub(super) fn take_waiting(&self) -> BTreeMap<Key, Uuid> {
        std::mem::take(&mut self.0.waiting())
    }

    /// Sends the queued assignments with `send` until `stop` is cancelled. `broker` returns this broker's id and epoch.
    pub(crate) async fn run<F>(
        self,
        send: impl Fn(AssignReplicasToDirsRequest) -> F,
        broker: impl Fn() -> (NodeId, i64),
        stop: CancellationToken,
    ) where
        F: Future<Output = Result<AssignReplicasToDirsResponse, ClientError>>,
    {
        let send_batch = |assigned| {
            let (broker_id, broker_epoch) = broker();
            let pending = send(request(broker_id, broker_epoch, &assigned));
            async { to_retry(assigned, pending.await) }
        };
        self.0.run(BATCH_LIMITS, send_batch, &stop).await;
    }
}

fn request(
    NodeId(broker_id): NodeId,
    broker_epoch: i64,
    assigned: &BTreeMap<Key, Uuid>,
) -> AssignReplicasToDirsRequest {
    let mut directories = BTreeMap::<Uuid, Vec<RequestTopicData>>::new();
    for ((TopicId(topic_id), PartitionIndex(partition_index)), id) in assigned {
        let topics = directories.entry(*id).or_default();
        let partition = RequestPartitionData { partition_index: *partition_index };
        match topics.last_mut() {
            Some(last) if last.topic_id == *topic_id => last.partitions.push(partition),
            _ => topics.push(RequestTopicData { topic_id: *topic_id, partitions: vec![partition] }),
        }
    }
    let directory = |(id, topics)| RequestDirectoryData { id, topics };
    AssignReplicasToDirsRequest {
        broker_id,
        broker_epoch,
        directories: directories.into_iter().map(directory).collect(),
    }
}

/// Returns the assignments to retry: those without a response and those rejected with a retriable error.
fn to_retry(
    mut assigned: BTreeMap<Key, Uuid>,
    result: Result<AssignReplicasToDirsResponse, ClientError>,
) -> BTreeMap<Key, Uuid> {
    let response = match result {
        Ok(response) if response.error_code == ErrorCode::None.code() => response,
        Ok(response) => {
            let code = ErrorCode::from(response.error_code);
            tracing::warn!(%code, "the controller rejected log directory assignments; retrying");
            return assigned;
        }
        Err(error) => {
            tracing::warn!(%error, "cannot send log directory assignments to the controller; retrying");
            return assigned;
        }
    };
    for topic in response.directories.into_iter().flat_map(|directory| directory.topics) {
        for partition in topic.partitions {
            let code = ErrorCode::from(partition.error_code);
            let is_settled = matches!(
                code,
                ErrorCode::None
                    | ErrorCode::NotLeaderOrFollower
                    | ErrorCode::UnknownTopicId
                    | ErrorCode::UnknownTopicOrPartition
            );
            if is_settled {
                assigned.remove(&(TopicId(topic.topic_id), PartitionIndex(partition.partition_index)));
            }
        }
    }
    assigned
}

#[cfg(test)]
mod tests;
