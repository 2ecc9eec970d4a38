//! Sends this broker's ISR changes to the active controller with AlterPartition requests.
//!
//! A leader proposes at most one change per partition at a time ([`milena_core::partition::isr`]), and the result is passed back
//! to the partition. If the controller does not respond, or omits the partition, the request is retried as long as the partition
//! still needs the change. A timer checks for lagging followers at half of `replica.lag.time.max.ms`.
//!
//! Source: `AlterPartitionManager` of Apache Kafka, KIP-497.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use milena_client::ClientError;
use milena_core::partition::{IsrProposal, IsrResponse};
use milena_protocol::messages::alter_partition::{
    AlterPartitionRequest, AlterPartitionResponse, BrokerState, RequestPartitionData, RequestTopicData,
    ResponsePartitionData,
};
use milena_protocol::{ErrorCode, LeaderEpoch, NodeId, PartitionIndex, TopicId};
use tokio_util::sync::CancellationToken;

use crate::replica::partition::Partition;
use crate::replica::registry::Partitions;
use crate::rpc::update_queue::{BatchLimits, Key, UpdateQueue};
use crate::runtime::task;

/// The changes in one response that are logged one by one at level INFO.
const LOGGED_CHANGES_MAX: usize = 20;
/// A response is applied without yielding, so the batch size bounds how long other tasks wait.
const BATCH_LIMITS: BatchLimits = BatchLimits { partitions_max: 1_000, pause: Duration::from_millis(50) };
/// The leader recovery state RECOVERED. Milena's leaders never report that they are recovering from an unclean election.
const RECOVERED: i8 = 0;

/// Pending ISR changes. Clones share the queue.
#[derive(Clone, Default)]
pub(crate) struct IsrChanges(UpdateQueue<Change>);

struct Change {
    partition: Arc<Partition>,
    proposal: IsrProposal,
    /// The ISR at the time of the proposal.
    before: Vec<NodeId>,
}

impl IsrChanges {
    /// Queues an ISR proposal for the controller.
    pub(crate) fn submit(&self, partition: Arc<Partition>, proposal: IsrProposal) {
        let before = partition.with_state(|state| state.isr().to_vec());
        self.0.submit(partition.id(), Change { partition, proposal, before });
    }

    /// Checks for lagging followers every `lag / 2` and proposes their removal, until `stop` is cancelled.
    pub(crate) async fn shrink(self, partitions: Partitions, lag: Duration, stop: CancellationToken) {
        let mut ticks = tokio::time::interval((lag / 2).max(Duration::from_millis(1)));
        while stop.run_until_cancelled(ticks.tick()).await.is_some() {
            let (changes, partitions) = (self.clone(), partitions.clone());
            let check = move || {
                partitions.scan(|partition| {
                    if let Some(proposal) = partition.shrink_isr() {
                        changes.submit(partition.clone(), proposal);
                    }
                });
            };
            // The check visits every partition, which takes too long for a network thread.
            task::spawn_blocking(task::report_panic("replicas that lag", check)).await.ok();
        }
    }

    /// Sends the queued changes with `send` until `stop` is cancelled. `broker` returns this broker's id and epoch.
    pub(crate) async fn run<F>(
        self,
        send: impl Fn(AlterPartitionRequest) -> F,
        broker: impl Fn() -> (NodeId, i64),
        stop: CancellationToken,
    ) where
        F: Future<Output = Result<AlterPartitionResponse, ClientError>>,
    {
        let send_batch = |changes| {
            let (broker_id, broker_epoch) = broker();
            let pending = send(request(broker_id, broker_epoch, &changes));
            async { apply_response(changes, pending.await) }
        };
        self.0.run(BATCH_LIMITS, send_batch, &stop).await;
    }
}

fn request(
    NodeId(broker_id): NodeId,
    broker_epoch: i64,
    changes: &BTreeMap<Key, Change>,
) -> AlterPartitionRequest {
    let mut topics: Vec<RequestTopicData> = Vec::new();
    for ((TopicId(topic_id), index), Change { proposal, .. }) in changes {
        let state = |(node, epoch): &(NodeId, i64)| BrokerState {
            broker_id: node.0,
            broker_epoch: if node.0 == broker_id { broker_epoch } else { *epoch },
        };
        let partition = RequestPartitionData {
            partition_index: index.0,
            leader_epoch: proposal.leader_epoch.0,
            new_isr: Vec::new(),
            new_isr_with_epochs: proposal.isr.iter().map(state).collect(),
            leader_recovery_state: RECOVERED,
            partition_epoch: proposal.partition_epoch,
        };
        match topics.last_mut() {
            Some(last) if last.topic_id == *topic_id => last.partitions.push(partition),
            _ => topics.push(RequestTopicData { topic_id: *topic_id, partitions: vec![partition] }),
        }
    }
    AlterPartitionRequest { broker_id, broker_epoch, topics }
}

/// Passes the results to the partitions. Returns the changes to retry.
fn apply_response(
    changes: BTreeMap<Key, Change>,
    result: Result<AlterPartitionResponse, ClientError>,
) -> BTreeMap<Key, Change> {
    let results = match result {
        Ok(response) if response.error_code == ErrorCode::None.code() => by_partition(response),
        Ok(response) => {
            let code = ErrorCode::from(response.error_code);
            tracing::warn!(%code, "the controller rejected ISR changes; retrying");
            BTreeMap::new()
        }
        Err(error) => {
            tracing::warn!(%error, "cannot send ISR changes to the controller; retrying");
            BTreeMap::new()
        }
    };
    log_accepted(&changes, &results);
    let should_retry = |(key, change): &(Key, Change)| {
        // The outcome is unknown for a partition that is missing from the response.
        let result = results.get(key).cloned().unwrap_or(Err(ErrorCode::RequestTimedOut));
        if let Err(code) = &result {
            let (topic, partition) = (change.partition.topic(), change.partition.index().0);
            tracing::debug!(%topic, partition, %code, "ISR change failed");
        }
        change.partition.on_isr_response(&change.proposal, result)
    };
    changes.into_iter().filter(should_retry).collect()
}

fn log_accepted(changes: &BTreeMap<Key, Change>, results: &BTreeMap<Key, Result<IsrResponse, ErrorCode>>) {
    let mut accepted =
        changes.iter().filter_map(|(key, change)| Some((change, results.get(key)?.as_ref().ok()?)));
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0.to_string()).collect::<Vec<_>>().join(",");
    for (change, response) in accepted.by_ref().take(LOGGED_CHANGES_MAX) {
        let (topic, partition) = (change.partition.topic(), change.partition.index().0);
        let (epoch, from, to) = (response.leader_epoch.0, ids(&change.before), ids(&response.isr));
        tracing::info!(%topic, partition, epoch, from, to, "in-sync replicas changed");
    }
    let partitions = accepted.count();
    if partitions > 0 {
        tracing::info!(partitions, "in-sync replicas of further partitions changed");
    }
}

fn by_partition(response: AlterPartitionResponse) -> BTreeMap<Key, Result<IsrResponse, ErrorCode>> {
    let to_result = |partition: ResponsePartitionData| match ErrorCode::from(partition.error_code) {
        ErrorCode::None => Ok(IsrResponse {
            leader_epoch: LeaderEpoch(partition.leader_epoch),
            partition_epoch: partition.partition_epoch,
            isr: partition.isr.into_iter().map(NodeId).collect(),
        }),
        code => Err(code),
    };
    let topics = response.topics.into_iter().flat_map(|topic| {
        let topic_entries = move |partition: ResponsePartitionData| {
            ((TopicId(topic.topic_id), PartitionIndex(partition.partition_index)), to_result(partition))
        };
        topic.partitions.into_iter().map(topic_entries)
    });
    topics.collect()
}
