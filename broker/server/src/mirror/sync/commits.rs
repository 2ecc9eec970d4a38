//! Sends copied group offsets to the coordinators of this cluster. OffsetCommit has one group, so the requests are pipelined.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use milena_core::group::Coordinator;
use milena_core::mirror::sync::Findings;
use milena_protocol::messages::{FindCoordinatorRequest, OffsetCommitRequest, OffsetCommitResponse};
use milena_protocol::{ErrorCode, NodeId};
use tokio::time::timeout;

use super::SyncContext;
use crate::coordinator::{Coordinators, OFFSETS_TOPIC};
use crate::mirror::MirrorError;
use crate::rpc::broker_channel::BrokerChannel;

/// Maximum number of concurrent requests to one broker.
const IN_FLIGHT_MAX: usize = 64;
/// The time limit for one set of concurrent requests.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(6);

/// Commits offsets on connections of its own, because each response waits for replication.
pub(super) struct Committer {
    context: Arc<SyncContext>,
    channel: BrokerChannel,
}

impl Committer {
    pub(super) fn new(context: &Arc<SyncContext>) -> Self {
        Self {
            context: context.clone(),
            channel: BrokerChannel::new(context.local.clone(), context.quorum.clone(), &context.config),
        }
    }

    /// Sends `requests`. A temporary problem becomes the error in `findings`. A rejection blocks the promotion of its topic.
    pub(super) async fn commit(&self, requests: Vec<OffsetCommitRequest>, findings: &mut Findings) {
        let Some(first) = requests.first() else { return };
        // The first lookup in a cluster creates the offsets topic.
        let lookup =
            FindCoordinatorRequest { coordinator_keys: vec![first.group_id.clone()], ..Default::default() };
        if let Err(error) = self.channel.send(self.context.config.node_id, &lookup).await {
            findings.fail(format!("cannot find a group coordinator in this cluster: {error}"));
        }
        let image = self.context.quorum.image();
        let mut by_node: BTreeMap<NodeId, Vec<OffsetCommitRequest>> = BTreeMap::new();
        for request in requests {
            let partition = Coordinators::<Coordinator>::partition_of(&image, &request.group_id);
            match partition.and_then(|index| image.leader(OFFSETS_TOPIC, index)) {
                Some(node) => by_node.entry(node).or_default().push(request),
                None => findings.fail(problem(&request, ErrorCode::CoordinatorNotAvailable.name())),
            }
        }
        let sent: Vec<_> = by_node.iter().map(|(node, requests)| self.send_all(*node, requests)).collect();
        let results = join_all(sent).await;
        for ((node, requests), result) in by_node.iter().zip(results) {
            match result {
                Ok(responses) => {
                    requests.iter().zip(responses).for_each(|(request, it)| check(request, it, findings))
                }
                Err(error) => findings.fail(format!("cannot store group offsets on broker {node}: {error}")),
            }
        }
    }

    async fn send_all(
        &self,
        node: NodeId,
        requests: &[OffsetCommitRequest],
    ) -> Result<Vec<OffsetCommitResponse>, MirrorError> {
        let mut responses = Vec::with_capacity(requests.len());
        while responses.len() < requests.len() {
            // The first request goes alone, because concurrent requests would each open a connection.
            let count = if responses.is_empty() { 1 } else { IN_FLIGHT_MAX };
            let sent: Vec<_> = requests[responses.len()..]
                .iter()
                .take(count)
                .map(|it| self.channel.send(node, it))
                .collect();
            let result = timeout(COMMIT_TIMEOUT, try_join_all(sent)).await;
            responses.extend(result.map_err(|_| MirrorError::Timeout)??);
        }
        Ok(responses)
    }
}

fn check(request: &OffsetCommitRequest, response: OffsetCommitResponse, findings: &mut Findings) {
    for topic in response.topics {
        let Some(rejected) = topic.partitions.iter().find(|it| it.error_code != 0) else { continue };
        let name = request.topics.iter().find(|it| it.topic_id == topic.topic_id).map(|it| &it.name);
        match ErrorCode::from(rejected.error_code) {
            ErrorCode::UnknownMemberId => {
                findings.warn_and_block(name, problem(request, "the group has members here"))
            }
            code if code.retriable() => findings.fail(problem(request, code.name())),
            code => findings.warn_and_block(name, problem(request, code.name())),
        }
    }
}

fn problem(request: &OffsetCommitRequest, cause: &str) -> String {
    format!("the broker cannot store the offsets of group {} in this cluster: {cause}", request.group_id)
}
