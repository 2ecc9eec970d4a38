//! One connection to one address.
//!
//! Requests are pipelined: any number of tasks can send concurrently, at most [`Options::in_flight_max`] requests are in flight,
//! and responses arrive in request order (Kafka guarantees this per connection). The first request is ApiVersions. Each later
//! request uses the highest version that both sides support. The connection closes if a response is out of order, is larger than
//! [`Options::response_bytes_max`], or times out.
//!
//! The connection also closes when its last handle is dropped. It never reconnects by itself: call [`Connection::dial`] again,
//! which also repeats the DNS lookup.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use bytestring::ByteString;
use milena_protocol::{ErrorCode, Request, Segment, frames};
use tokio::sync::{Notify, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout};
use transport::{Call, PendingCalls, Reply};

use crate::net::{self, TcpStream, spawn};
use crate::{ClientError, Security};

mod cause;
mod negotiate;
mod transport;

pub use negotiate::{Versions, api_versions_request};
/// A connection sends requests only during this fraction of its SASL session's lifetime. After that it counts as closed.
const SESSION_LIFETIME_FRACTION: f64 = 0.85;

const TIMED_OUT: &str = "a request timed out";

/// Error codes that mean authentication failed.
const AUTHENTICATION_ERRORS: [ErrorCode; 2] =
    [ErrorCode::SaslAuthenticationFailed, ErrorCode::UnsupportedSaslMechanism];

/// Connection settings.
#[derive(Debug, Clone)]
pub struct Options {
    /// Identifies this client in the broker's log and quotas.
    pub client_id: ByteString,
    /// Total timeout for name resolution, connecting and the handshake.
    pub connect_timeout: Duration,
    /// Timeout for one response, measured from the start of the call.
    pub request_timeout: Duration,
    /// Maximum number of requests in flight. Further requests wait.
    pub in_flight_max: usize,
    /// Maximum size of a response.
    pub response_bytes_max: usize,
    /// Size of the socket's receive buffer. `None` lets the kernel tune it.
    pub receive_buffer_bytes: Option<usize>,
    /// How the connection is secured.
    pub security: Security,
    /// True if `security` is known to suit the listener. A closed connection is then not explained by a missing login.
    pub knows_listener: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            client_id: ByteString::from_static("milena"),
            connect_timeout: Duration::from_secs(10),
            request_timeout: Duration::from_secs(30),
            in_flight_max: 5,
            response_bytes_max: 100 * 1024 * 1024,
            receive_buffer_bytes: None,
            security: Security::default(),
            knows_listener: false,
        }
    }
}

/// A handle on an open connection; clones share it.
#[derive(Clone, derive_more::Debug)]
#[debug("Connection({}, {:?})", inner.address, inner.end)]
pub struct Connection {
    inner: Arc<Inner>,
}

struct Inner {
    address: String,
    options: Options,
    calls: mpsc::Sender<Call>,
    in_flight: Arc<Semaphore>,
    pending: Weak<PendingCalls>,
    correlation_id: AtomicI32,
    versions: OnceLock<Versions>,
    /// When the SASL session must be renewed. After that time no request is sent, and callers must open a new connection.
    expires: OnceLock<Instant>,
    /// True for a connection without SASL, until the first response after the version negotiation.
    may_need_login: AtomicBool,
    /// Receives the error if the connection closes while `may_need_login` is true.
    report: OnceLock<fn(&ClientError)>,
    end: Arc<CloseSignal>,
}

/// Signals the connection task to stop, and records the reason.
#[derive(Debug, Default)]
struct CloseSignal {
    requested: Notify,
    reason: OnceLock<String>,
}

impl CloseSignal {
    /// Closes the connection. Only the first reason is recorded.
    fn finish(&self, reason: impl Into<String>) {
        self.reason.set(reason.into()).ok();
        self.requested.notify_one();
    }
}

/// Formats an address for [`Connection::dial`]. An IPv6 address is put in brackets.
pub fn address(host: &str, port: impl std::fmt::Display) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

impl Connection {
    /// Resolves `address` (`host:port`), connects, requests the broker's API versions, and authenticates.
    pub async fn dial(address: &str, options: Options) -> Result<Self, ClientError> {
        let failed = |reason: String| ClientError::Dial { address: address.to_owned(), reason };
        let connect_timeout = options.connect_timeout;
        // Box the future of `open`, which the TLS handshake makes large. Otherwise it would be stored inline in the future of
        // every request that may need to connect.
        timeout(connect_timeout, Box::pin(Self::open(address, options)))
            .await
            .unwrap_or_else(|_| Err(failed(format!("no response within {} ms", connect_timeout.as_millis()))))
            .map_err(|error| match &error {
                ClientError::Dial { .. } => error,
                // Do not convert an authentication error to the retriable `Dial` error, because a retry would fail in the same
                // way.
                ClientError::Refused(rejection) if AUTHENTICATION_ERRORS.contains(&rejection.code) => error,
                _ => failed(error.to_string()),
            })
    }

    async fn open(address: &str, options: Options) -> Result<Self, ClientError> {
        let failed = |reason: String| ClientError::Dial { address: address.to_owned(), reason };
        let stream = connect(address, options.receive_buffer_bytes)
            .await
            .map_err(|error| failed(cause::of_connect(&error)))?;
        let (calls, queue) = mpsc::channel(options.in_flight_max);
        let end = Arc::new(CloseSignal::default());
        let (bytes_max, ended) = (options.response_bytes_max, end.clone());
        let waiting = Arc::new(PendingCalls::default());
        let pending = Arc::downgrade(&waiting);
        match &options.security.tls {
            None => {
                let (reader, writer) = stream.into_split();
                spawn(transport::run(reader, writer, queue, bytes_max, ended, waiting))
            }
            Some(tls) => {
                let stream = tls
                    .connect(address, stream)
                    .await
                    .map_err(|error| failed(cause::of_handshake(&error)))?;
                let (reader, writer) = tokio::io::split(stream);
                spawn(transport::run(reader, writer, queue, bytes_max, ended, waiting))
            }
        };
        let connection = Self {
            inner: Arc::new(Inner {
                address: address.to_owned(),
                calls,
                pending,
                in_flight: Arc::new(Semaphore::new(options.in_flight_max)),
                correlation_id: AtomicI32::new(0),
                versions: OnceLock::new(),
                expires: OnceLock::new(),
                may_need_login: AtomicBool::new(false),
                report: OnceLock::new(),
                options,
                end,
            }),
        };
        let security = &connection.inner.options.security;
        let versions = negotiate::negotiate(&connection)
            .await
            .map_err(|error| cause::of_negotiation(error, security.tls.is_some()))?;
        connection
            .inner
            .may_need_login
            .store(security.login.is_none() && !connection.inner.options.knows_listener, Ordering::Relaxed);
        // `set` cannot fail, because no other handle exists that could have set the versions.
        connection.inner.versions.set(versions).ok();
        if let Some(login) = security.login.clone()
            && let Some(lifetime) = login.run(&connection).await.map_err(cause::of_login)?
        {
            connection.inner.expires.set(Instant::now() + lifetime.mul_f64(SESSION_LIFETIME_FRACTION)).ok();
        }
        Ok(connection)
    }

    /// Calls `report` if the connection closes at its first request, which indicates a missing login.
    pub(crate) fn report_missing_login(&self, report: fn(&ClientError)) {
        self.inner.report.get_or_init(|| report);
    }

    /// Returns the `host:port` that was passed to `dial`.
    pub fn address(&self) -> &str {
        &self.inner.address
    }

    /// Whether requests can no longer be sent.
    pub fn is_closed(&self) -> bool {
        if self.inner.pending.upgrade().is_some_and(|pending| pending.has_expired_call()) {
            self.inner.end.finish(TIMED_OUT);
        }
        self.inner.end.reason.get().is_some() || self.inner.calls.is_closed() || self.has_expired()
    }

    fn has_expired(&self) -> bool {
        self.inner.expires.get().is_some_and(|end| *end <= Instant::now())
    }

    /// Returns the API versions and features that the broker reported.
    pub fn versions(&self) -> &Versions {
        self.inner.versions.get_or_init(Versions::default)
    }

    /// Returns the connection settings.
    pub fn options(&self) -> &Options {
        &self.inner.options
    }

    /// Sends a request at the highest version that both sides support and waits for the response.
    pub async fn send<R: Request>(&self, request: &R) -> Result<R::Response, ClientError> {
        self.send_up_to(*R::VERSIONS.end(), request).await
    }

    /// Like `send`, but uses at most version `newest`.
    pub async fn send_up_to<R: Request>(&self, newest: i16, request: &R) -> Result<R::Response, ClientError> {
        self.send_at(self.version::<R>(newest)?, request).await
    }

    /// Like `send`, but uses the given timeout instead of the connection's request timeout.
    pub async fn send_within<R: Request>(
        &self,
        max_wait: Duration,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        let version = self.version::<R>(*R::VERSIONS.end())?;
        let frame = self.exchange_within(max_wait, version, request).await?;
        Ok(frames::decode_response::<R>(frame, version)?)
    }

    /// Sends a request at `version` and waits for the response.
    pub async fn send_at<R: Request>(&self, version: i16, request: &R) -> Result<R::Response, ClientError> {
        let frame = self.exchange(version, request).await?;
        Ok(frames::decode_response::<R>(frame, version)?)
    }

    /// Sends a request that has no response, such as Produce with `acks=0`.
    pub async fn tell<R: Request>(&self, newest: i16, request: &R) -> Result<(), ClientError> {
        let version = self.version::<R>(newest)?;
        let frame = self.frame(version, request)?.1;
        self.inner.calls.send(Call { frame, reply: None }).await.map_err(|_| self.closed())
    }

    fn version<R: Request>(&self, newest: i16) -> Result<i16, ClientError> {
        self.versions()
            .highest(R::KEY, *R::VERSIONS.start()..=newest.min(*R::VERSIONS.end()))
            .ok_or_else(|| ClientError::Version { address: self.inner.address.clone(), api: R::NAME })
    }

    /// Sends a request and returns the response frame without its size prefix.
    async fn exchange<R: Request>(&self, version: i16, request: &R) -> Result<Bytes, ClientError> {
        self.exchange_within(self.inner.options.request_timeout, version, request).await
    }

    async fn exchange_within<R: Request>(
        &self,
        max_wait: Duration,
        version: i16,
        request: &R,
    ) -> Result<Bytes, ClientError> {
        match timeout(max_wait, self.call(max_wait, version, request)).await {
            Ok(Ok(frame)) => {
                self.inner.may_need_login.store(false, Ordering::Relaxed);
                Ok(frame)
            }
            Ok(Err(error)) => Err(error),
            Err(_) => {
                self.inner.may_need_login.store(false, Ordering::Relaxed);
                self.inner.end.finish(TIMED_OUT);
                let timeout_ms = u64::try_from(max_wait.as_millis()).unwrap_or(u64::MAX);
                Err(ClientError::Timeout { address: self.inner.address.clone(), timeout_ms })
            }
        }
    }

    /// Queues a request and waits for its response frame. Fails if the connection is closed or has expired.
    async fn call<R: Request>(
        &self,
        max_wait: Duration,
        version: i16,
        request: &R,
    ) -> Result<Bytes, ClientError> {
        let deadline = Instant::now().checked_add(max_wait);
        let permit = self.inner.in_flight.clone().acquire_owned().await.map_err(|_| self.closed())?;
        if self.has_expired() {
            return Err(self.closed());
        }
        let (correlation_id, frame) = self.frame(version, request)?;
        let (sender, mut waiting) = oneshot::channel();
        let reply = Some(Reply { correlation_id, sender, deadline, _permit: permit });
        self.inner.calls.send(Call { frame, reply }).await.map_err(|_| self.closed())?;
        let response = tokio::select! {
            biased;
            response = &mut waiting => response.ok(),
            // A call that is queued at the moment when the I/O task ends stays in the channel, so its sender is never dropped.
            () = self.inner.calls.closed() => waiting.try_recv().ok(),
        };
        response.ok_or_else(|| self.closed())
    }

    /// Encodes a request. Returns its correlation id and its frame.
    fn frame<R: Request>(&self, version: i16, request: &R) -> Result<(i32, Vec<Segment>), ClientError> {
        let correlation_id = self.inner.correlation_id.fetch_add(1, Ordering::Relaxed);
        let client_id = Some(self.inner.options.client_id.clone());
        let encoder = frames::request_frame(correlation_id, client_id, version, request);
        encoder.check().map_err(|reason| ClientError::Encode { api: R::NAME, reason })?;
        Ok((correlation_id, encoder.into_segments()))
    }

    fn closed(&self) -> ClientError {
        let unknown = if self.has_expired() { "the SASL session has expired" } else { "no reason given" };
        let reason = self.inner.end.reason.get().map_or(unknown, String::as_str).to_owned();
        let address = self.inner.address.clone();
        if !self.inner.may_need_login.load(Ordering::Relaxed) {
            return ClientError::Closed { address, reason };
        }
        let error = ClientError::Closed { address, reason: format!("{reason}; {}", cause::MISSING_LOGIN) };
        if let Some(report) = self.inner.report.get() {
            report(&error);
        }
        error
    }
}

async fn connect(address: &str, receive_buffer_bytes: Option<usize>) -> io::Result<TcpStream> {
    let stream = match receive_buffer_bytes {
        Some(bytes) => net::connect_with(address, bytes).await?,
        None => TcpStream::connect(address).await?,
    };
    stream.set_nodelay(true)?;
    Ok(stream)
}

#[cfg(test)]
mod tests;
