//! DescribeHealth (key 20008, version 0): the cluster's health report. Apache Kafka does not have this API.
//!
//! - Any broker responds from its own metadata, so the report needs no active controller.
//! - It asks all unfenced brokers and the quorum's leader at once. One that does not respond in time only lacks its part.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use milena_client::{ClientError, Refused};
use milena_core::balance::messages::BalanceRequest;
use milena_core::check_logs::{CheckLogsRequest, CheckLogsResponse};
use milena_core::clamp;
use milena_core::health::{DescribeHealthRequest, DescribeHealthResponse, Facts, Problem, Quorum, Report};
use milena_protocol::messages::DescribeLogDirsRequest;
use milena_protocol::{ErrorCode, NodeId};
use tokio::time::{Instant, timeout, timeout_at};

use crate::api::forward::describe_quorum;
use crate::broker::Broker;
use crate::request::RequestContext;
use crate::runtime::task;

/// Less than the time for which the operator waits for `/health`.
const TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    _request: DescribeHealthRequest,
) -> DescribeHealthResponse {
    match problems(broker).await {
        Some(problems) => DescribeHealthResponse { error_code: 0, problems },
        None => {
            DescribeHealthResponse { error_code: ErrorCode::UnknownServerError.code(), problems: Vec::new() }
        }
    }
}

/// Returns `None` if the broker is stopping.
pub(crate) async fn problems(broker: &Arc<Broker>) -> Option<Vec<Problem>> {
    let (facts, quorum) = join(facts(broker), quorum(broker)).await;
    let broker = broker.clone();
    let computed = task::spawn_blocking(move || {
        let image = broker.quorum.committed();
        let config = |topic: &str| image.topic_config(broker.node_id, topic, &broker.config.properties);
        let min_in_sync = &|topic: &str| clamp::count(config(topic).min_insync_replicas);
        Report { image: &image, facts: &facts, quorum, shows: &|_| true, min_in_sync }.problems()
    });
    computed.await.ok()
}

async fn facts(broker: &Broker) -> Facts {
    let ids = Vec::from_iter(broker.quorum.committed().brokers().filter(|it| !it.fenced).map(|it| it.id));
    let responses = join_all(ids.iter().map(|id| timeout(TIMEOUT, ask(broker, *id))));
    let (responses, is_stalled) = join(responses, timeout(TIMEOUT, are_moves_stalled(broker))).await;
    let mut facts = Facts { are_moves_stalled: is_stalled.unwrap_or(false), ..Facts::default() };
    for (id, response) in ids.into_iter().zip(responses) {
        match response {
            Ok(Ok((free_percent, logs))) => {
                facts.free_percent.extend(free_percent.map(|it| (id, it)));
                facts.logs.insert(id, logs);
            }
            Ok(Err(error)) => _ = facts.failures.insert(id, error.to_string()),
            Err(_) => _ = facts.failures.insert(id, "It does not respond in time.".to_owned()),
        }
    }
    facts
}

async fn are_moves_stalled(broker: &Broker) -> bool {
    match broker.balance.latest() {
        _ if broker.quorum.committed().partition_counts().reassigning == 0 => false,
        Some(report) => report.is_stalled,
        None => {
            broker.forwarding.send_to_leader(&BalanceRequest::default()).await.is_ok_and(|it| it.is_stalled)
        }
    }
}

/// Returns the free share of a broker's fullest disk, and the state of its logs.
async fn ask(broker: &Broker, id: NodeId) -> Result<(Option<u64>, CheckLogsResponse), ClientError> {
    let logs = match broker.probe_channel.send(id, &CheckLogsRequest::default()).await {
        // The broker is Apache Kafka.
        Err(ClientError::Version { .. }) => CheckLogsResponse::default(),
        logs => logs?,
    };
    Refused::check(logs.error_code, None)?;
    let dirs = broker.probe_channel.send(id, &DescribeLogDirsRequest { topics: Some(Vec::new()) }).await?;
    let known = dirs.results.iter().filter(|it| it.total_bytes > 0);
    let free =
        known.filter_map(|it| u64::try_from(it.usable_bytes.saturating_mul(100) / it.total_bytes).ok());
    Ok((free.min(), logs))
}

async fn quorum(broker: &Broker) -> Quorum {
    if broker.quorum.leader().borrow().id.is_none() {
        return Quorum::Leaderless;
    }
    let voters = match broker.quorum.view().await {
        Some((view, _)) => Vec::from_iter(view.voters.iter().map(super::describe_quorum::state)),
        None => {
            let (deadline, applied) = (Instant::now() + TIMEOUT, broker.quorum.applied_end());
            let Ok(Some(described)) = timeout_at(deadline, describe_quorum(broker)).await else {
                // This node remembers a dead leader. One that still commits metadata is only busy, or denies the request.
                let commits = timeout_at(deadline, broker.quorum.applied(applied + 1)).await.is_ok();
                return if commits { Quorum::Unknown } else { Quorum::Leaderless };
            };
            described.current_voters
        }
    };
    Quorum::CaughtUp(voters.iter().map(|it| (NodeId(it.replica_id), it.last_caught_up_timestamp)).collect())
}
