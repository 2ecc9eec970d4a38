//! `milena migrate wait`: polls until a restarted node is ready.
//!
//! The cluster lists a killed broker as unfenced and in sync until its session expires. The broker must therefore confirm the
//! state itself. It accepts clients only after its metadata has its new registration, and with it all earlier ISR changes.

use std::time::Duration;

use milena_client::{Admin, ClientError};
use milena_core::migrate::{QuorumProgress, broker_delay};
use milena_protocol::ErrorCode;
use tokio::time::{Instant, sleep, timeout};

use super::requests;
use crate::failure::Failure;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The interval at which the reason for waiting is printed.
const NOTE_INTERVAL: Duration = Duration::from_secs(10);
const ACCESS_ERRORS: [ErrorCode; 3] = [
    ErrorCode::ClusterAuthorizationFailed,
    ErrorCode::SaslAuthenticationFailed,
    ErrorCode::UnsupportedSaslMechanism,
];

pub(super) async fn run(admin: &Admin, node: i32, limit: Duration) -> Result<(), Failure> {
    let mut reason = "no broker or no active controller responds".to_owned();
    let result = timeout(limit, poll(admin, node, &mut reason)).await;
    result
        .map_err(|_| {
            Failure::Failed(format!("Node {node} is not ready after {} s: {reason}", limit.as_secs()))
        })?
        .map_err(|error| Failure::Failed(format!("Cannot read the state of node {node}: {error}")))?;
    eprintln!("Node {node} is ready.");
    Ok(())
}

/// Returns when the node is ready. Until then, `reason` has the latest reason for waiting.
async fn poll(admin: &Admin, node: i32, reason: &mut String) -> Result<(), ClientError> {
    let (mut progress, mut noted_at) = (QuorumProgress::default(), Instant::now());
    loop {
        *reason = match delay(admin, node, &mut progress).await {
            Ok(None) => return Ok(()),
            Ok(Some(reason)) => reason,
            Err(error @ ClientError::Version { .. }) => return Err(error),
            Err(ClientError::Refused(rejection)) if ACCESS_ERRORS.contains(&rejection.code) => {
                return Err(rejection.into());
            }
            Err(error) => {
                progress = QuorumProgress::default();
                admin.move_on().await;
                error.to_string()
            }
        };
        if noted_at.elapsed() >= NOTE_INTERVAL {
            eprintln!("Waiting for node {node}: {reason}");
            noted_at = Instant::now();
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the reason why the node is not ready.
async fn delay(
    admin: &Admin,
    node: i32,
    progress: &mut QuorumProgress,
) -> Result<Option<String>, ClientError> {
    let connection = admin.connection().await?;
    let metadata = requests::metadata(&connection).await?;
    let quorum = requests::quorum(&connection).await?;
    // Kafka 3.9 does not list fenced brokers. `broker_delay` then recognizes them by their replicas.
    let is_registered = admin.describe_cluster().await?.brokers.iter().any(|broker| broker.id.0 == node);
    let is_broker = is_registered || quorum.current_voters.iter().all(|voter| voter.replica_id != node);
    let mut reason = broker_delay(&metadata, node, is_broker);
    if reason.is_none()
        && let Some(broker) = metadata.brokers.iter().find(|broker| broker.node_id == node)
    {
        let direct = requests::connect(admin, broker).await?;
        let own = requests::metadata(&direct).await?;
        let hidden = requests::hidden_topics(&direct, &own).await?.pop();
        let hidden = hidden
            .map(|name| format!("the ISRs of topic {name} are not visible: allow DESCRIBE on all topics"));
        reason = broker_delay(&own, node, true).or(hidden);
    }
    // Progress from before the other conditions were met could be outdated.
    if reason.is_some() {
        *progress = QuorumProgress::default();
        return Ok(reason);
    }
    progress.observe(quorum);
    Ok((!progress.is_caught_up(node)).then(|| "it has not caught up with the metadata quorum".to_owned()))
}
