//! ElectLeaders (key 43, versions 0-2): triggers leader elections.
//!
//! - A preferred election makes the first replica the leader if it is in sync. An unclean election elects a leader for a
//!   leaderless partition, even if records are lost. ELECTION_NOT_NEEDED if the partition already has a suitable leader.
//! - A null partition list selects all partitions. The response then omits those that need no election.
//! - Version 0 supports only preferred elections. REQUEST_TIMED_OUT after `timeout_ms`.

use std::sync::Arc;

use milena_core::controller::{ElectLeaders, Rejection};
use milena_protocol::PartitionIndex;
use milena_protocol::messages::elect_leaders::{
    ElectLeadersRequest, ElectLeadersResponse, PartitionResult, ReplicaElectionResult, TopicPartitions,
};

use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: ElectLeadersRequest,
) -> ElectLeadersResponse {
    let ElectLeadersRequest { election_type, topic_partitions, timeout_ms } = request;
    let requested = topic_partitions.clone().unwrap_or_default();
    let elect = ElectLeaders { election_type, topics: topic_partitions };
    match broker.quorum.submit_within(elect, timeout_ms).await.flatten() {
        Ok(topics) => {
            let topic = |(topic, partitions): (_, Vec<_>)| ReplicaElectionResult {
                topic,
                partition_result: partitions.into_iter().map(result).collect(),
            };
            ElectLeadersResponse {
                replica_election_results: topics.into_iter().map(topic).collect(),
                ..Default::default()
            }
        }
        Err(rejection) => ElectLeadersResponse {
            error_code: rejection.code.code(),
            replica_election_results: requested
                .into_iter()
                .map(|topic| reject_topic(topic, &rejection))
                .collect(),
            ..Default::default()
        },
    }
}

/// Sets the error on every partition of the topic, because version 0 has no top-level error code.
fn reject_topic(topic: TopicPartitions, rejection: &Rejection) -> ReplicaElectionResult {
    let reject = |index| result((PartitionIndex(index), Err(rejection.clone())));
    ReplicaElectionResult {
        topic: topic.topic,
        partition_result: topic.partitions.into_iter().map(reject).collect(),
    }
}

fn result((index, result): (PartitionIndex, Result<(), Rejection>)) -> PartitionResult {
    let rejection = result.err();
    PartitionResult {
        partition_id: index.0,
        error_code: rejection.as_ref().map_or(0, |rejection| rejection.code.code()),
        error_message: rejection.map(Rejection::text),
    }
}
