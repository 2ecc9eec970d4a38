//! Channel for the requests that coordinators and partition leaders send to other brokers.
//!
//! A channel has one connection to each broker's inter-broker listener. Responses arrive in order, so long-running requests need
//! their own channel. Requests to this broker call its handlers directly. A channel never retries; the caller decides how to
//! handle a lost response.

use std::collections::HashMap;
use std::time::Duration;

use milena_client::{ClientError, Connection, Dialer, Options, address};
use milena_core::clamp;
use milena_core::config::broker::server;
use milena_protocol::{NodeId, Request};
use milena_sync::Mutex;

use crate::config::{Config, dialer};
use crate::quorum::QuorumHandle;
use crate::request::LocalChannel;

/// Timeout for name resolution, connecting and the ApiVersions exchange together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of in-flight requests on one connection. Matches the limit of the receiving side.
const IN_FLIGHT_MAX: usize = 64;

/// Connections to brokers.
pub(crate) struct BrokerChannel {
    node_id: NodeId,
    local: LocalChannel,
    quorum: QuorumHandle,
    dialer: Dialer,
    /// The name of the inter-broker listener.
    listener: String,
    connections: Mutex<HashMap<NodeId, Connection>>,
}

impl BrokerChannel {
    pub(crate) fn new(local: LocalChannel, quorum: QuorumHandle, config: &Config) -> Self {
        let timeout_ms = config.properties.int(&server::REQUEST_TIMEOUT_MS);
        let options = Options {
            client_id: format!("broker-{}", config.node_id).into(),
            connect_timeout: CONNECT_TIMEOUT,
            request_timeout: clamp::millis(timeout_ms),
            in_flight_max: IN_FLIGHT_MAX,
            ..Options::default()
        };
        Self {
            node_id: config.node_id,
            local,
            quorum,
            dialer: dialer::dialer(config, &config.inter_broker_listener(), options),
            listener: config.inter_broker_listener(),
            connections: Mutex::default(),
        }
    }

    /// Sends a request to the broker `to`, without retries.
    pub(crate) async fn send<R: Request>(&self, to: NodeId, request: &R) -> Result<R::Response, ClientError> {
        if to == self.node_id {
            return self.local.send(self.dialer.options().client_id.clone(), request).await;
        }
        // The image that started the caller may not be fully applied yet.
        let image = self.quorum.committed();
        let endpoint = image.broker(to).and_then(|known| known.endpoint(&self.listener));
        let Some(address) = endpoint.map(|endpoint| address(&endpoint.host, endpoint.port)) else {
            let reason = format!("the broker has no listener {} in the metadata", self.listener);
            return Err(ClientError::Dial { address: format!("broker {to}"), reason });
        };
        drop(image);
        self.connection(to, &address).await?.send(request).await
    }

    /// Returns the open connection to a broker, or opens a new one.
    async fn connection(&self, to: NodeId, address: &str) -> Result<Connection, ClientError> {
        let open = self.connections.lock().get(&to).cloned();
        if let Some(open) = open.filter(|open| open.address() == address && !open.is_closed()) {
            return Ok(open);
        }
        let connection = self.dialer.dial(address).await?;
        self.quorum.history().check(&connection).await?;
        let mut connections = self.connections.lock();
        connections.retain(|_, connection| !connection.is_closed());
        connections.insert(to, connection.clone());
        Ok(connection)
    }
}
