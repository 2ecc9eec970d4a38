//! Connections to the other replicas of the quorum. Each address has one connection for Fetch and one for all other requests, so
//! that a vote never waits behind a long-polling Fetch.
//!
//! Host names are resolved on every connection attempt. Delivery failures are returned immediately, with their kind: a refused or
//! broken connection and a silent node indicate that the peer's process is down, while a timeout does not.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytestring::ByteString;
use futures::FutureExt as _;
use milena_client::{ClientError, Connection, Dialer, Options, address};
use milena_core::clamp;
use milena_core::config::broker::quorum;
use milena_core::metadata::history::Activation;
use milena_core::raft::{Address, FetchContent, PeerRequest, PeerResponse, RequestFailure};
use milena_protocol::{ErrorCode, NodeId};
use milena_sync::Mutex;
use tokio::sync::watch;

use super::history::{self, DescribeHistoryResponse, LocalHistory, REMEDIES};
use super::peer_reader::Transport;
use super::wire;
use crate::config::{Config, dialer};
use crate::runtime::probe::{Reaction, react};

/// The leader asks a new voter which levels of this feature it supports.
const KRAFT_VERSION: &str = "kraft.version";
/// Maximum number of in-flight requests on one connection.
const IN_FLIGHT_MAX: usize = 8;
/// Maximum number of replicas whose last failure is stored. A stored failure is not logged again.
const FAILURES_MAX: usize = 64;

/// A leader holds a fetch for at most 500 ms.
const OVERDUE_TIME: Duration = Duration::from_millis(600);
const PROBE_TIME: Duration = Duration::from_millis(500);

/// Selects the connection: `Fetch` for Fetch and FetchSnapshot, `Control` for all other requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Lane {
    Fetch,
    Control,
}

/// Open connections; clones share them.
#[derive(Clone)]
pub(super) struct Peers(Arc<Inner>);

struct Inner {
    cluster_id: ByteString,
    listener: ByteString,
    dialer: Dialer,
    fetch_bytes_max: i32,
    snapshot_bytes_max: i32,
    /// False if the user has chosen a fetch timeout.
    detects_silence: bool,
    history: LocalHistory,
    blocked: watch::Sender<Option<String>>,
    connections: Mutex<HashMap<(Address, Lane), Arc<Link>>>,
    /// The last error of each unreachable replica. Removed when the replica responds.
    failures: Mutex<HashMap<Address, String>>,
}

struct Link {
    connection: Connection,
    /// The peer's last activation, if the previous fetch continued the log. While it is also this node's, fetches need no check.
    checked: Mutex<Option<Activation>>,
    reported_at: Mutex<Option<Instant>>,
}

impl Link {
    /// On the leader, logs a voter with another history. That node reports nothing if it leads a quorum of its own.
    fn report(&self, voter: NodeId, error: &ClientError) {
        let mut reported_at = self.reported_at.lock();
        if reported_at.is_none_or(|at| at.elapsed() >= history::REPORT_INTERVAL) {
            *reported_at = Some(Instant::now());
            let error = format!(
                "{error}; if this quorum has the right data, keep a copy and empty the directories of voter {voter}"
            );
            tracing::error!(error, "a voter does not belong to this quorum");
        }
    }
}

impl Peers {
    pub(super) fn new(
        config: &Config,
        cluster_id: ByteString,
        history: LocalHistory,
        blocked: watch::Sender<Option<String>>,
    ) -> Self {
        let timeout_ms = config.properties.int(&quorum::CONTROLLER_QUORUM_REQUEST_TIMEOUT_MS);
        let timeout = clamp::millis(timeout_ms.max(1));
        let fetch_bytes_max = config.properties.int(&quorum::CONTROLLER_QUORUM_FETCH_MAX_BYTES);
        let snapshot_bytes_max = config.properties.int(&quorum::CONTROLLER_QUORUM_FETCH_SNAPSHOT_MAX_BYTES);
        Self(Arc::new(Inner {
            cluster_id,
            listener: config.controller_listener_name(),
            dialer: dialer::dialer(
                config,
                &config.controller_listener_name(),
                Options {
                    client_id: format!("raft-client-{}", config.node_id).into(),
                    connect_timeout: timeout,
                    request_timeout: timeout,
                    in_flight_max: IN_FLIGHT_MAX,
                    response_bytes_max: dialer::FETCH_RESPONSE_BYTES_MAX,
                    ..Options::default()
                },
            ),
            fetch_bytes_max,
            snapshot_bytes_max,
            detects_silence: config
                .properties
                .explicit(&quorum::CONTROLLER_QUORUM_FETCH_TIMEOUT_MS)
                .is_none(),
            history,
            blocked,
            connections: Mutex::default(),
            failures: Mutex::default(),
        }))
    }

    pub(super) fn into_transport(self) -> Transport {
        Box::new(move |to: Address, request: PeerRequest| {
            let peers = self.clone();
            async move { peers.request(&to, request).await.ok() }.boxed()
        })
    }

    /// Sends a request to the replica at `to` and returns its response.
    pub(super) async fn request(
        &self,
        to: &Address,
        request: PeerRequest,
    ) -> Result<PeerResponse, RequestFailure> {
        let is_fetch = matches!(request, PeerRequest::Fetch(_) | PeerRequest::FetchSnapshot { .. });
        let lane = if is_fetch { Lane::Fetch } else { Lane::Control };
        let started_at = Instant::now();
        let response = tokio::select! {
            biased;
            response = self.check_and_send(to, lane, request) => response,
            error = self.fell_silent(to), if is_fetch && self.0.detects_silence => Err(error),
        };
        self.log_failure(to, response.as_ref().err());
        response.map_err(|error| {
            match error {
                ClientError::Version { .. } => RequestFailure::Unsupported,
                ClientError::Timeout { .. } => RequestFailure::TimedOut,
                // The connection attempt timed out.
                _ if started_at.elapsed() >= self.0.dialer.options().connect_timeout => {
                    RequestFailure::TimedOut
                }
                _ => RequestFailure::Closed,
            }
        })
    }

    /// Completes if a fetch is overdue, and the peer's process does not respond either. A leader with a slow disk does.
    async fn fell_silent(&self, to: &Address) -> ClientError {
        tokio::time::sleep(OVERDUE_TIME).await;
        if react(&to.host, to.port, PROBE_TIME).await != Reaction::Silent {
            std::future::pending::<()>().await;
        }
        self.0.connections.lock().remove(&(to.clone(), Lane::Fetch));
        ClientError::Closed { address: address(&to.host, to.port), reason: "the node is silent".to_owned() }
    }

    /// Logs a replica's failure once. It is logged again only if the cause changes or the replica has responded since.
    fn log_failure(&self, to: &Address, error: Option<&ClientError>) {
        let mut failures = self.0.failures.lock();
        let Some(error) = error else {
            failures.remove(to);
            return;
        };
        if failures.len() >= FAILURES_MAX {
            failures.clear();
        }
        let reason = error.to_string();
        if failures.get(to) != Some(&reason) {
            tracing::warn!(host = %to.host, port = to.port, %error, "no response from quorum replica");
            failures.insert(to.clone(), reason);
        }
    }

    pub(super) async fn describe_history(
        &self,
        to: &Address,
    ) -> Result<Option<DescribeHistoryResponse>, ClientError> {
        let response =
            async { history::describe(&self.link(to, Lane::Control).await?.connection).await }.await;
        self.log_failure(to, response.as_ref().err());
        response
    }

    async fn link(&self, to: &Address, lane: Lane) -> Result<Arc<Link>, ClientError> {
        let key = (to.clone(), lane);
        let open = self.0.connections.lock().get(&key).cloned();
        if let Some(link) = open.filter(|link| !link.connection.is_closed()) {
            return Ok(link);
        }
        let connection = self.0.dialer.dial(&address(&to.host, to.port)).await?;
        let link = Arc::new(Link { connection, checked: Mutex::default(), reported_at: Mutex::default() });
        let mut connections = self.0.connections.lock();
        connections.retain(|_, link| !link.connection.is_closed());
        connections.insert(key, link.clone());
        Ok(link)
    }

    async fn check_and_send(
        &self,
        to: &Address,
        lane: Lane,
        request: PeerRequest,
    ) -> Result<PeerResponse, ClientError> {
        let link = self.link(to, lane).await?;
        let mut checked = link.checked.lock().take();
        if checked != self.0.history.current().last() {
            checked = self.0.history.check(&link.connection).await.inspect_err(|error| {
                match (error, &request) {
                    (ClientError::Dial { .. }, PeerRequest::Fetch(_) | PeerRequest::Vote(_)) => {
                        self.0.blocked.send_replace(Some(format!("{error}; {REMEDIES}")));
                    }
                    (ClientError::Dial { .. }, PeerRequest::BeginEpoch { voter: Some(voter), .. }) => {
                        link.report(voter.id, error)
                    }
                    _ => {}
                }
            })?;
        }
        let voter = if let PeerRequest::Vote(vote) = &request { vote.voter } else { None };
        let response = self.send(&link.connection, request).await?;
        if let (PeerResponse::Vote(status, _), Some(voter)) = (&response, voter)
            && status.error == ErrorCode::InvalidVoterKey
        {
            self.0.blocked.send_replace(Some(history::replaced_directory(voter)));
        }
        if let PeerResponse::Fetch { status, content: FetchContent::Records(_), .. } = &response
            && status.error == ErrorCode::None
        {
            *link.checked.lock() = checked;
            self.0.blocked.send_if_modified(|reason| reason.take().is_some());
        }
        Ok(response)
    }

    async fn send(&self, connection: &Connection, request: PeerRequest) -> Result<PeerResponse, ClientError> {
        let (cluster, listener) = (&self.0.cluster_id, &self.0.listener);
        Ok(match request {
            PeerRequest::Vote(request) => {
                let wire_request = wire::vote_request(&request, cluster);
                // Pre-votes need version 2 of Vote (API key 52). With an older version, the replica would treat a pre-vote as a
                // real vote.
                let known = connection.versions().highest(52, 2..=2);
                if request.pre_vote && known.is_none() {
                    let address = connection.address().to_owned();
                    return Err(ClientError::Version { address, api: "VoteRequest" });
                }
                wire::from_vote_response(connection.send(&wire_request).await?, listener)
            }
            PeerRequest::BeginEpoch { leader, epoch, voter, endpoints } => {
                let wire_request = wire::begin_request(leader, epoch, voter, &endpoints, cluster);
                wire::from_begin_response(connection.send(&wire_request).await?, listener)
            }
            PeerRequest::EndEpoch { leader, epoch, successors, endpoints } => {
                let wire_request = wire::end_request(leader, epoch, &successors, &endpoints, cluster);
                wire::from_end_response(connection.send(&wire_request).await?, listener)
            }
            PeerRequest::Fetch(request) => {
                let wire_request = wire::fetch_request(&request, cluster, self.0.fetch_bytes_max);
                wire::from_fetch_response(connection.send(&wire_request).await?, listener)
            }
            PeerRequest::FetchSnapshot { replica, epoch, id, position } => {
                let wire_request =
                    wire::snapshot_request(replica, epoch, id, position, cluster, self.0.snapshot_bytes_max);
                wire::from_snapshot_response(connection.send(&wire_request).await?, listener)
            }
            PeerRequest::ApiVersions => {
                let response = connection.send(&milena_client::api_versions_request()).await?;
                let levels = response.supported_features.iter().find(|feature| feature.name == KRAFT_VERSION);
                PeerResponse::KraftVersions(levels.map(|levels| levels.min_version..=levels.max_version))
            }
            PeerRequest::AddVoter { voter, ack_when_committed, timeout_ms } => {
                let wire_request = wire::add_request(&voter, ack_when_committed, timeout_ms, cluster);
                let response = connection.send(&wire_request).await?;
                membership(response.error_code, response.error_message)
            }
            PeerRequest::RemoveVoter(key) => {
                let response = connection.send(&wire::remove_request(key, cluster)).await?;
                membership(response.error_code, response.error_message)
            }
            PeerRequest::UpdateVoter { voter, epoch } => {
                let wire_request = wire::update_request(&voter, epoch, cluster);
                wire::from_update_response(connection.send(&wire_request).await?, listener)
            }
        })
    }
}

fn membership(error: i16, message: Option<ByteString>) -> PeerResponse {
    PeerResponse::Membership { error: error.into(), message: message.map(|message| message.to_string()) }
}
