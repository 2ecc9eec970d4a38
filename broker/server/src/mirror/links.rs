//! The connections of one mirror's fetcher: one to each source broker that leads a copied partition.
//!
//! Metadata requests go to the source's brokers in turn, so that one broker with stale metadata cannot confirm a divergence. They
//! use the broker's connection if there is one, and otherwise a temporary connection. A connection whose SASL session is about to
//! expire counts as closed, and its replacement authenticates again.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use futures::FutureExt as _;
use milena_client::Connection;
use milena_core::mirror::MirrorSettings;
use milena_core::mirror::fetch::{Event, SourceRequest};
use milena_protocol::NodeId;
use milena_protocol::messages::metadata::{MetadataRequest, MetadataResponse};
use milena_sync::Mutex;

use super::MirrorError;
use super::source::{self, Attempt};

/// The time after which a Metadata request is also sent to the next broker. It exceeds the wait of a fetch.
const NEXT_BROKER_DELAY: Duration = Duration::from_millis(750);

pub(super) struct Links {
    settings: MirrorSettings,
    config_dir: PathBuf,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    cluster_id: Option<ByteString>,
    addresses: BTreeMap<NodeId, String>,
    connections: BTreeMap<NodeId, Connection>,
    /// The brokers whose last request failed. Only the first failure is logged.
    failing: BTreeSet<NodeId>,
    metadata_requests: usize,
}

impl Links {
    pub(super) fn new(settings: MirrorSettings, config_dir: PathBuf) -> Arc<Self> {
        Arc::new(Self { settings, config_dir, state: Mutex::default() })
    }

    /// Reads the credentials for each connection, so that a changed file needs no restart.
    async fn dial(&self, address: &str) -> Result<Connection, MirrorError> {
        let options = source::options(&self.settings, &self.config_dir).await?;
        source::dial(address, options).await
    }

    /// Closes the connections that are no longer used.
    pub(super) fn retain(&self, is_used: impl Fn(NodeId) -> bool) {
        let mut state = self.state.lock();
        state.connections.retain(|node, _| is_used(*node));
        state.failing.retain(|node| is_used(*node));
    }

    pub(super) async fn send(self: Arc<Self>, node: NodeId, request: SourceRequest) -> Event {
        let event = self
            .try_send(node, request)
            .await
            .unwrap_or_else(|error| Event::Disconnected(node, Some(error.into())));
        let mut state = self.state.lock();
        if let Event::Disconnected(_, error) = &event {
            state.connections.remove(&node);
            if let Some(error) = error
                && state.failing.insert(node)
            {
                tracing::warn!(broker = node.0, %error, "cannot fetch from a source broker; retrying");
            }
        } else if state.failing.remove(&node) {
            tracing::info!(broker = node.0, "fetching from a source broker again");
        }
        event
    }

    async fn try_send(&self, node: NodeId, request: SourceRequest) -> Result<Event, MirrorError> {
        let (open, address) = {
            let state = self.state.lock();
            (state.connections.get(&node).cloned(), state.addresses.get(&node).cloned())
        };
        let connection = match open {
            // The request was planned for the old connection, and the partitions must be verified on a new one.
            Some(open) if open.is_closed() => return Ok(Event::Disconnected(node, None)),
            Some(open) => open,
            None => {
                let address = address.ok_or(MirrorError::Unavailable(node))?;
                let connection = self.dial(&address).await?;
                self.state.lock().connections.insert(node, connection.clone());
                connection
            }
        };
        let event = match request {
            SourceRequest::Fetch(request, newest) => {
                connection.send_up_to(newest, &request).await.map(|it| Event::Fetched(node, it))
            }
            SourceRequest::ListOffsets(request) => {
                connection.send(&request).await.map(|it| Event::Listed(node, it))
            }
        };
        Ok(event?)
    }

    pub(super) async fn metadata(self: Arc<Self>, request: MetadataRequest) -> Event {
        let response = source::first_success(self.metadata_attempts(&request), NEXT_BROKER_DELAY).await;
        if let Ok(response) = &response {
            let mut state = self.state.lock();
            state.addresses = source::addresses(response);
            state.cluster_id.clone_from(&response.cluster_id);
        }
        Event::Metadata(response.map_err(Into::into))
    }

    fn metadata_attempts<'a>(&'a self, request: &'a MetadataRequest) -> Vec<Attempt<'a, MetadataResponse>> {
        let mut state = self.state.lock();
        state.metadata_requests += 1;
        let mut attempts = Vec::new();
        for (node, address) in &state.addresses {
            let open = state.connections.get(node).filter(|it| !it.is_closed()).cloned();
            attempts.push(
                self.request_metadata(address.clone(), open, state.cluster_id.clone(), request).boxed(),
            );
        }
        attempts.rotate_left(state.metadata_requests % state.addresses.len().max(1));
        for address in &self.settings.bootstrap_servers {
            attempts.push(self.request_metadata(address.clone(), None, None, request).boxed());
        }
        attempts
    }

    async fn request_metadata(
        &self,
        address: String,
        open: Option<Connection>,
        cluster_id: Option<ByteString>,
        request: &MetadataRequest,
    ) -> Result<MetadataResponse, MirrorError> {
        let connection = match open {
            Some(open) => open,
            None => self.dial(&address).await?,
        };
        let response = source::metadata(&connection, request).await?;
        // Another cluster can reuse the address of a removed broker.
        if cluster_id.is_some() && cluster_id != response.cluster_id {
            return Err(MirrorError::OtherCluster { address });
        }
        Ok(response)
    }
}
