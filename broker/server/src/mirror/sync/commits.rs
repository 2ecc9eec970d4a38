//! Sends copied group offsets to the coordinators of this cluster. OffsetCommit has one group, so the requests are pipelined.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use futures::future::{join_all, try_join_all};
use milena_core::group::Coordinator;
use milena_core::mirror::sync::offsets::Commits;
use milena_core::mirror::sync::{Findings, share_groups};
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

    /// Stores `commits`. A temporary problem becomes the error in `findings`. A rejection blocks the promotion of its topic.
    pub(super) async fn commit(&self, commits: Commits, findings: &mut Findings) {
        let by_node = self.route(commits.groups, findings).await;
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
        let by_node = self.route(commits.share_groups, findings).await;
        for (node, requests) in by_node {
            if let Err(error) = self.advance_all(node, &requests, findings).await {
                findings.fail(format!("cannot store share group offsets on broker {node}: {error}"));
            }
        }
    }

    /// Returns the requests by the coordinators of their groups.
    async fn route(
        &self,
        requests: Vec<OffsetCommitRequest>,
        findings: &mut Findings,
    ) -> BTreeMap<NodeId, Vec<OffsetCommitRequest>> {
        let Some(first) = requests.first() else { return BTreeMap::new() };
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
        by_node
    }

    /// Raises the start offsets of share groups, one request at a time, because a second change of a group aborts the first.
    async fn advance_all(
        &self,
        node: NodeId,
        requests: &[OffsetCommitRequest],
        findings: &mut Findings,
    ) -> Result<(), MirrorError> {
        for wanted in requests {
            let result = timeout(COMMIT_TIMEOUT, self.advance(node, wanted)).await;
            let code = result.map_err(|_| MirrorError::Timeout)??;
            for topic in wanted.topics.iter().filter(|_| !code.is_none()) {
                report(wanted, Some(&topic.name), code, findings);
            }
        }
        Ok(())
    }

    /// Returns the first error code of the coordinator.
    async fn advance(&self, node: NodeId, wanted: &OffsetCommitRequest) -> Result<ErrorCode, MirrorError> {
        let describe = share_groups::describe_request(vec![wanted.group_id.clone()]);
        let described = self.channel.send(node, &describe).await?;
        let here = share_groups::start_offsets(described).pop().unwrap_or_default();
        let request = match share_groups::advance(wanted, &here) {
            Ok(request) if request.topics.is_empty() => return Ok(ErrorCode::None),
            Ok(request) => request,
            Err(code) => return Ok(code),
        };
        let response = self.channel.send(node, &request).await?;
        let mut codes = response.responses.iter().flat_map(|it| &it.partitions).map(|it| it.error_code);
        Ok(ErrorCode::from(codes.find(|code| *code != 0).unwrap_or(response.error_code)))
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
        report(request, name, ErrorCode::from(rejected.error_code), findings);
    }
}

fn report(
    request: &OffsetCommitRequest,
    topic: Option<&ByteString>,
    code: ErrorCode,
    findings: &mut Findings,
) {
    match code {
        ErrorCode::UnknownMemberId | ErrorCode::NonEmptyGroup => {
            findings.warn_and_block(topic, problem(request, "the group has members here"))
        }
        code if code.retriable() => findings.fail(problem(request, code.name())),
        code => findings.warn_and_block(topic, problem(request, code.name())),
    }
}

fn problem(request: &OffsetCommitRequest, cause: &str) -> String {
    format!("the broker cannot store the offsets of group {} in this cluster: {cause}", request.group_id)
}
