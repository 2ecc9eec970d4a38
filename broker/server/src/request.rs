//! What is known of a request beside its body, and what becomes of it. Everything that handles, forwards or asks knows this file;
//! it knows none of them.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use bytestring::ByteString;
use futures::future::BoxFuture;
use milena_client::ClientError;
use milena_core::config::SecurityProtocol;
use milena_core::controller::Client;
use milena_core::principal::Principal;
use milena_protocol::frames::{self, RequestFrame};
use milena_protocol::{Encoder, NodeId, Request};

use crate::config::{Config, Listener};
use crate::request::session::Session;

pub(crate) mod connection_limits;
pub(crate) mod memory;
mod meter;
mod pipeline;
pub(crate) mod quotas;
pub(crate) mod session;

pub(crate) use meter::Meter;
pub(crate) use pipeline::{Turn, Turns};

/// Where a connection came from.
#[derive(Clone)]
pub(crate) struct Origin {
    pub(crate) peer: SocketAddr,
    pub(crate) listener: Arc<Listener>,
    /// Who speaks.
    pub(crate) session: Session,
    /// Whose heartbeats come from here.
    pub(crate) heard: Heard,
    pub(crate) meter: Meter,
}

impl Origin {
    /// Of a client that has shown nothing yet.
    pub(crate) fn new(peer: SocketAddr, listener: Arc<Listener>) -> Self {
        Self {
            peer,
            listener,
            session: Session::anonymous(),
            heard: Heard::default(),
            meter: Meter::default(),
        }
    }

    /// Of what this process asks of itself, as if it came by the listener of its controller, or by one of its broker's. A
    /// process without that role never asks it.
    fn local(config: &Config, is_controller: bool) -> Self {
        let role = config.listeners.iter().find(|listener| listener.is_controller == is_controller);
        let listener = Arc::new(role.or(config.listeners.first()).expect("a process has a listener").clone());
        let session = Session::own();
        Self { session, ..Self::new(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)), listener) }
    }
}

/// What a handler knows of the request beside its body.
#[derive(Clone)]
pub(crate) struct RequestContext {
    pub(crate) version: i16,
    pub(crate) client_id: ByteString,
    pub(crate) peer: SocketAddr,
    pub(crate) principal: Arc<Principal>,
    /// What the connection has shown of its client.
    pub(crate) session: Session,
    pub(crate) listener: Arc<Listener>,
    /// Whose heartbeats come from where this comes from.
    pub(crate) heard: Heard,
    /// What its connection costs.
    pub(crate) meter: Meter,
    /// Whether the requests before it, on its connection, are answered.
    pub(crate) turn: Turn,
}

impl RequestContext {
    pub(crate) fn new(origin: &Origin, (version, client_id): (i16, ByteString), turn: Turn) -> Self {
        Self {
            version,
            client_id,
            peer: origin.peer,
            principal: origin.session.principal(),
            session: origin.session.clone(),
            listener: origin.listener.clone(),
            heard: origin.heard.clone(),
            meter: origin.meter.clone(),
            turn,
        }
    }

    /// The client's address, as Java prints an address without a name.
    pub(crate) fn client_host(&self) -> ByteString {
        format!("/{}", self.peer.ip().to_canonical()).into()
    }

    /// Who pays for a change of the cluster. Above its quota it is refused from `strict_version` on.
    pub(crate) fn payer(&self, strict_version: i16) -> Client {
        let (user, client_id) = (self.principal.name.clone(), self.client_id.clone());
        Client { user, client_id, is_strict: self.version >= strict_version }
    }
}

impl RequestContext {
    /// Whether the client may ask about delegation tokens: it has shown who it is, and by something else than a token. What
    /// another broker forwards it has looked at.
    pub(crate) fn may_have_tokens(&self) -> bool {
        let is_known = match self.listener.protocol {
            SecurityProtocol::Plaintext => false,
            SecurityProtocol::Ssl => *self.principal != *Principal::anonymous(),
            SecurityProtocol::SaslPlaintext | SecurityProtocol::SaslSsl => true,
        };
        !self.principal.by_token && (is_known || !self.session.is_of_client())
    }
}

/// A registration of a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Registered {
    pub(crate) broker: NodeId,
    pub(crate) epoch: i64,
}

/// Whose heartbeats come on a connection; clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Heard(Arc<Mutex<Option<Registered>>>);

impl Heard {
    /// A heartbeat came.
    pub(crate) fn of(&self, registered: Registered) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(registered);
    }

    pub(crate) fn last(&self) -> Option<Registered> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The connection is beyond repair; the reason is its log line, `None` for an ordinary end.
#[derive(Debug)]
pub(crate) struct Close(Option<String>);

impl Close {
    pub(crate) fn because(reason: String) -> Self {
        Self(Some(reason))
    }

    pub(crate) fn from_end(end: Option<String>) -> Self {
        Self(end)
    }

    pub(crate) fn reason(self) -> Option<String> {
        self.0
    }
}

/// What a handler makes of its request. A plain response converts into `Send`.
pub(crate) enum Answer<R> {
    Send(R),
    /// The request asks for no answer.
    Silent,
    /// The connection must end, with this log line.
    Close(String),
}

impl<R> From<R> for Answer<R> {
    fn from(response: R) -> Self {
        Self::Send(response)
    }
}

/// The answer to come: `None` where the request asks for no answer (produce with `acks=0`).
pub(crate) type Response = BoxFuture<'static, Result<Option<Encoder>, Close>>;

/// What handles the requests of this process, those of its own parts as well as those that come by wire.
pub(crate) trait Handler: Send + Sync {
    /// The newest version of an API that is served.
    fn newest(&self, key: i16) -> i16;

    /// Starts the handler of `frame`. The future does its ordered part in its first poll.
    fn start(self: Arc<Self>, origin: &Origin, frame: RequestFrame) -> Result<Response, Close>;
}

/// The way from a part of this process to its own handlers.
#[derive(Clone)]
pub(crate) struct Own {
    handler: Weak<dyn Handler>,
    origin: Origin,
}

impl Own {
    pub(crate) fn broker(handler: Weak<dyn Handler>, config: &Config) -> Self {
        Self { handler, origin: Origin::local(config, false) }
    }

    pub(crate) fn controller(handler: Weak<dyn Handler>, config: &Config) -> Self {
        Self { handler, origin: Origin::local(config, true) }
    }

    /// Asks the handler that serves the wire.
    pub(crate) async fn ask<R: Request>(
        &self,
        client_id: ByteString,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        let ended = |reason: &str| ClientError::Closed {
            address: "this process".to_owned(),
            reason: reason.to_owned(),
        };
        let handler = self.handler.upgrade().ok_or_else(|| ended("the broker is not running"))?;
        let version = handler.newest(R::KEY);
        let unreadable = |_| ended("the request cannot be framed");
        let bytes =
            frames::request_frame(0, Some(client_id), version, request).into_bytes().map_err(unreadable)?;
        let frame = frames::parse_request(bytes.slice(size_of::<i32>()..)).map_err(ClientError::Decode)?;
        let closed = |close: Close| ended(close.reason().as_deref().unwrap_or("no reason"));
        let response = handler.start(&self.origin, frame).map_err(closed)?.await.map_err(closed)?;
        let response = response.ok_or_else(|| ended("the request has no answer"))?;
        let bytes = response.into_bytes().map_err(|_| ended("the answer cannot be read"))?;
        frames::decode_response::<R>(bytes.slice(size_of::<i32>()..), version).map_err(ClientError::Decode)
    }
}
