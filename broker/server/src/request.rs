//! Request context and handler result types. The modules that handle, forward or send requests depend on this module; it depends
//! on none of them.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytestring::ByteString;
use futures::future::BoxFuture;
use milena_client::ClientError;
use milena_core::config::SecurityProtocol;
use milena_core::controller::Client;
use milena_core::principal::Principal;
use milena_protocol::frames::{self, RequestFrame};
use milena_protocol::{Encoder, NodeId, Request};
use milena_sync::Mutex;

use crate::config::{Config, Listener};
use crate::request::session::Session;

pub(crate) mod connection_limits;
mod meter;
mod pipeline;
pub(crate) mod quotas;
mod refresh;
mod revocation;
pub(crate) mod session;

pub(crate) use meter::Meter;
pub(crate) use pipeline::{Overlap, PipelinePosition};
pub(crate) use refresh::{Arrival, ProducerConnections, Rebootstraps, Refreshes, Silence, TopicChange};

const WAIT_MAX: Duration = Duration::from_secs(5 * 60);

/// The peer, listener and state of the connection on which a request arrived.
#[derive(Clone)]
pub(crate) struct Origin {
    pub(crate) peer: SocketAddr,
    pub(crate) listener: Arc<Listener>,
    /// The client's authentication state.
    pub(crate) session: Session,
    /// The broker whose heartbeats arrive on this connection.
    pub(crate) heartbeat_source: HeartbeatSource,
    pub(crate) meter: Meter,
    pub(crate) refreshes: Refreshes,
}

impl Origin {
    /// Creates the origin of an unauthenticated client.
    pub(crate) fn new(peer: SocketAddr, listener: Arc<Listener>) -> Self {
        Self {
            peer,
            listener,
            session: Session::anonymous(),
            heartbeat_source: HeartbeatSource::default(),
            meter: Meter::default(),
            refreshes: Refreshes::default(),
        }
    }

    /// Creates the origin of requests that this process sends to itself. They appear to arrive on its controller listener or on a
    /// broker listener. A process never sends such requests to a role that it does not have.
    fn local(config: &Config, is_controller: bool) -> Self {
        let role = config.listeners.iter().find(|listener| listener.is_controller == is_controller);
        let listener = Arc::new(role.or(config.listeners.first()).expect("a process has a listener").clone());
        let session = Session::local();
        Self { session, ..Self::new(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)), listener) }
    }
}

/// Everything that a handler needs besides the request body.
#[derive(Clone)]
pub(crate) struct RequestContext {
    pub(crate) version: i16,
    pub(crate) client_id: ByteString,
    pub(crate) peer: SocketAddr,
    pub(crate) principal: Arc<Principal>,
    /// The authentication state of the connection.
    pub(crate) session: Session,
    pub(crate) listener: Arc<Listener>,
    /// The broker whose heartbeats arrive on this request's connection.
    pub(crate) heartbeat_source: HeartbeatSource,
    /// Tracks the resource usage of the connection for quotas.
    pub(crate) meter: Meter,
    pub(crate) refreshes: Refreshes,
    /// Lets the handler wait until the earlier requests of its connection have completed.
    pub(crate) position: PipelinePosition,
    /// Upper limit for the time that the request waits for records, regardless of its `max_wait_ms`.
    pub(crate) wait_max: Duration,
}

impl RequestContext {
    pub(crate) fn new(
        origin: &Origin,
        version: i16,
        client_id: ByteString,
        position: PipelinePosition,
    ) -> Self {
        Self {
            version,
            client_id,
            peer: origin.peer,
            principal: origin.session.principal(),
            session: origin.session.clone(),
            listener: origin.listener.clone(),
            heartbeat_source: origin.heartbeat_source.clone(),
            meter: origin.meter.clone(),
            refreshes: origin.refreshes.clone(),
            position,
            wait_max: WAIT_MAX,
        }
    }

    /// Copies the client id, so that the context does not keep the frame in memory.
    pub(crate) fn for_frame(origin: &Origin, frame: &RequestFrame, position: PipelinePosition) -> Self {
        origin.refreshes.received(frame.key);
        Self::new(origin, frame.version, frame.client_id.as_deref().unwrap_or_default().into(), position)
    }

    /// Returns the client's address as `/IP`, which is how Java prints an address without a host name.
    pub(crate) fn client_host(&self) -> ByteString {
        format!("/{}", self.peer.ip().to_canonical()).into()
    }

    /// Returns the client to charge for a controller mutation. If the request version is at least `strict_version`, a request
    /// that exceeds the quota is rejected.
    pub(crate) fn quota_client(&self, strict_version: i16) -> Client {
        let (user, client_id) = (self.principal.name.clone(), self.client_id.clone());
        Client { user, client_id, is_strict: self.version >= strict_version }
    }
}

impl RequestContext {
    /// Returns true if the client may send delegation token requests. The client must have authenticated by a method other than a
    /// delegation token. For a forwarded request, the forwarding broker has already checked the authentication.
    pub(crate) fn may_use_tokens(&self) -> bool {
        let is_authenticated = match self.listener.protocol {
            SecurityProtocol::Plaintext => false,
            SecurityProtocol::Ssl => *self.principal != *Principal::anonymous(),
            SecurityProtocol::SaslPlaintext | SecurityProtocol::SaslSsl => true,
        };
        !self.principal.by_token && (is_authenticated || !self.session.is_direct())
    }
}

/// Identifies one registration of a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RegistrationId {
    pub(crate) broker: NodeId,
    pub(crate) epoch: i64,
}

/// The broker whose heartbeats arrive on a connection. Clones share the value.
#[derive(Debug, Clone, Default)]
pub(crate) struct HeartbeatSource(Arc<Mutex<Option<RegistrationId>>>);

impl HeartbeatSource {
    /// Records a heartbeat from this broker registration.
    pub(crate) fn record(&self, registered: RegistrationId) {
        *self.0.lock() = Some(registered);
    }

    pub(crate) fn last(&self) -> Option<RegistrationId> {
        *self.0.lock()
    }
}

/// Signals that the connection must be closed. Holds the reason to log, or `None` for a normal close.
#[derive(Debug)]
pub(crate) struct Close(Option<String>);

impl Close {
    pub(crate) fn with_reason(reason: String) -> Self {
        Self(Some(reason))
    }

    pub(crate) fn new(end: Option<String>) -> Self {
        Self(end)
    }

    pub(crate) fn reason(self) -> Option<String> {
        self.0
    }
}

/// The result of a handler. A plain response converts into `Send`.
pub(crate) enum HandlerResult<R> {
    Send(R),
    /// The request needs no response.
    NoResponse,
    /// The connection must be closed with this reason.
    Close(String),
}

impl<R> From<R> for HandlerResult<R> {
    fn from(response: R) -> Self {
        Self::Send(response)
    }
}

/// A future for the encoded response. It returns `None` if the request needs no response (Produce with `acks=0`).
pub(crate) type ResponseFuture = BoxFuture<'static, Result<Option<Encoder>, Close>>;

/// Handles all requests to this process, both from the network and from its own components.
pub(crate) trait Handler: Send + Sync {
    /// Returns the highest supported version of an API.
    fn max_version(&self, key: i16) -> i16;

    /// Starts the handler for `frame`.
    fn start(self: Arc<Self>, origin: &Origin, frame: RequestFrame) -> Result<ResponseFuture, Close>;
}

/// Sends requests from a component of this process directly to its own handlers.
#[derive(Clone)]
pub(crate) struct LocalChannel {
    handler: Weak<dyn Handler>,
    origin: Origin,
}

impl LocalChannel {
    pub(crate) fn broker(handler: Weak<dyn Handler>, config: &Config) -> Self {
        Self { handler, origin: Origin::local(config, false) }
    }

    pub(crate) fn controller(handler: Weak<dyn Handler>, config: &Config) -> Self {
        Self { handler, origin: Origin::local(config, true) }
    }

    /// Sends a request to the same handler that serves network requests, and returns the response.
    pub(crate) async fn send<R: Request>(
        &self,
        client_id: ByteString,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        let ended = |reason: &str| ClientError::Closed {
            address: "this process".to_owned(),
            reason: reason.to_owned(),
        };
        let handler = self.handler.upgrade().ok_or_else(|| ended("the broker is not running"))?;
        let version = handler.max_version(R::KEY).min(*R::VERSIONS.end());
        let unreadable = |_| ended("the request cannot be encoded");
        let bytes =
            frames::request_frame(0, Some(client_id), version, request).into_bytes().map_err(unreadable)?;
        let frame = frames::parse_request(bytes.slice(size_of::<i32>()..)).map_err(ClientError::Decode)?;
        let closed = |close: Close| ended(close.reason().as_deref().unwrap_or("no reason"));
        let response = handler.start(&self.origin, frame).map_err(closed)?.await.map_err(closed)?;
        let response = response.ok_or_else(|| ended("the request has no response"))?;
        // Fetched records can be slices of files.
        let bytes = match R::KEY == milena_protocol::messages::FetchRequest::KEY {
            true => {
                crate::runtime::task::spawn_blocking(move || response.into_bytes().ok()).await.ok().flatten()
            }
            false => response.into_bytes().ok(),
        };
        let bytes = bytes.ok_or_else(|| ended("the response cannot be read"))?;
        frames::decode_response::<R>(bytes.slice(size_of::<i32>()..), version).map_err(ClientError::Decode)
    }
}
