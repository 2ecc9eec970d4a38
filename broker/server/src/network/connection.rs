//! One client connection: reads request frames and writes the responses in request order.
//!
//! A single task owns the socket. It starts a request when the earlier responses have been sent, unless the API declares an
//! [`Overlap`]. Pipelined Produce requests are appended in order, and wait for replication concurrently.
//!
//! Limits: `socket.request.max.bytes` per frame, and [`REQUESTS_IN_FLIGHT_MAX`] requests per connection. After more than
//! [`UNACCOUNTED_FRAME_BYTES_MAX`] bytes of a frame have arrived, the frame also counts against the broker's
//! [`RequestMemory`](crate::request::memory::RequestMemory). A length prefix does not reserve memory. The buffer grows with the
//! bytes that arrive. It can also grow in advance to the size of the previous frame, up to [`READ_AHEAD_BYTES_MAX`]. An idle
//! connection holds no buffer.
//!
//! Nothing is read while a response is being written. A client that never reads therefore holds at most [`RESPONSE_BYTES_MAX`]
//! plus one response and one buffer. Its connection is closed after `connections.max.idle.ms`, or sooner if the broker's
//! [`ResponseMemory`](crate::request::memory::ResponseMemory) is full.
//!
//! Source: the Kafka protocol guide, "Network". The conditions that close a connection follow `SocketServer` and `Processor` of
//! Apache Kafka.

use std::collections::VecDeque;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::FutureExt as _;
use milena_protocol::frames;
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, Sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::api::dispatch;
use crate::broker::Broker;
use crate::logging::truncated;
use crate::request::connection_limits::Slot;
use crate::request::memory::RequestPermit;
use crate::request::session::AuthState;
use crate::request::{Close, Origin, Overlap, PipelinePosition};
use crate::runtime::net::{Stream, TcpStream};

mod authentication;
mod handshake;
mod in_flight;
mod io_budget;
mod muting;
mod write;

use in_flight::{Completed, InFlight, Outgoing, front, front_if_any, outgoing};
use io_budget::{ARRIVAL, IoLimits, IoTimeBudget, UNDER_PRESSURE};
use write::WriteTimeouts;

/// Maximum number of requests in flight on one connection. Further frames stay in the socket.
const REQUESTS_IN_FLIGHT_MAX: usize = 64;
/// The connection starts no further request once the finished responses in its queue reach this size. The last response can
/// exceed the limit.
const RESPONSE_BYTES_MAX: usize = 256 * 1024;
/// Number of bytes by which the read buffer grows at a time, until the client has sent a larger frame.
const READ_CHUNK_BYTES: usize = 16 * 1024;
/// If the previous frame was larger than [`READ_CHUNK_BYTES`], the read buffer grows by the size of that frame, up to this limit.
/// A client's frames have similar sizes, so most arrive in one read, in a buffer that is just large enough.
const READ_AHEAD_BYTES_MAX: usize = 128 * 1024;
/// A frame is charged to [`RequestMemory`](crate::request::memory::RequestMemory) only after more than this many of its bytes
/// have arrived.
const UNACCOUNTED_FRAME_BYTES_MAX: usize = 64 * 1024;
/// Frames up to this size are copied, so that a waiting request does not keep the whole read buffer alive.
const COPIED_FRAME_BYTES_MAX: usize = READ_CHUNK_BYTES / 8;

/// The first bytes of a TLS handshake.
const TLS_HANDSHAKE: [u8; 2] = [0x16, 3];

/// The reason why a connection was closed, for the log. `None` is a normal close.
type CloseReason = Option<String>;

/// Serves `stream` until the peer disconnects, violates the protocol or is idle for too long. If `stop` is cancelled, returns
/// after responding to the requests in flight.
pub(crate) async fn serve(
    broker: Arc<Broker>,
    origin: Origin,
    stream: TcpStream,
    slot: &Slot,
    stop: CancellationToken,
) {
    let (peer, heartbeat_source, listener) =
        (origin.peer, origin.heartbeat_source.clone(), origin.listener.clone());
    // Every check of a token takes its lock, which the connections would otherwise share.
    let stop = stop.child_token();
    let served = async {
        let opened = stop.run_until_cancelled(handshake::open(&broker, &origin.listener, stream));
        let opened = opened.await?;
        match opened {
            Ok((stream, session)) => {
                serve_open(&broker, Origin { session, ..origin }, stream, slot, &stop).await
            }
            Err(end) => end,
        }
    };
    let end = tokio::select! {
        end = served => end,
        () = slot.in_excess() => Some("max.connections reached; making room for another connection".to_owned()),
    };
    broker.failure_detector.closed(&heartbeat_source);
    broker.shares.disconnected(peer, &listener);
    if let Some(reason) = end {
        tracing::info!(%peer, reason = truncated(&reason), "closed connection");
    }
}

async fn serve_open(
    broker: &Arc<Broker>,
    origin: Origin,
    stream: Stream,
    slot: &Slot,
    stop: &CancellationToken,
) -> CloseReason {
    let session = origin.session.clone();
    let requires_authentication = broker.config.security.is_secured(&origin.listener.name);
    let mut connection = Connection {
        requires_authentication,
        slot,
        idle: broker.config.connections_max_idle(),
        frame_bytes_max: broker.config.socket_request_max_bytes(),
        broker: broker.clone(),
        origin,
        stream,
        buffer: BytesMut::new(),
        in_flight: VecDeque::new(),
        last_frame_bytes: 0,
        memory: RequestPermit::default(),
        read_at: Instant::now(),
        is_gated: false,
        position: PipelinePosition::default(),
    };
    let meter = connection.origin.meter.clone();
    let end = {
        let running = pin!(connection.run(stop));
        tokio::select! {
            end = meter.run(|| broker.quotas.has_time_quota(), running) => end,
            reason = authentication::timed_out(&session), if requires_authentication => Some(reason),
        }
    };
    connection.stream.close().await;
    end
}

struct Connection<'a> {
    /// True if the listener authenticates clients.
    requires_authentication: bool,
    slot: &'a Slot,
    broker: Arc<Broker>,
    origin: Origin,
    stream: Stream,
    buffer: BytesMut,
    in_flight: VecDeque<InFlight>,
    /// Size of the last whole frame, its prefix included.
    last_frame_bytes: usize,
    /// The memory permit for the frame that is currently arriving.
    memory: RequestPermit,
    /// The time of the last read.
    read_at: Instant,
    frame_bytes_max: usize,
    idle: Option<Duration>,
    /// True if no request may start because the broker's response memory is full.
    is_gated: bool,
    position: PipelinePosition,
}

/// The next event that the connection handles.
enum Step {
    Read(usize),
    Respond(Completed),
    /// Response memory was freed, or the connection was unmuted.
    Resume,
    Stop,
    Idle,
}

impl Connection<'_> {
    async fn run(&mut self, stop: &CancellationToken) -> CloseReason {
        // Both stay registered from one request to the next.
        let mut stopped = pin!(stop.cancelled().fuse());
        let mut idle_check = pin!(tokio::time::sleep(self.idle.unwrap_or(Duration::MAX)));
        loop {
            match self.start_buffered_requests().await {
                Ok(()) => {}
                Err(close) => return close.reason(),
            }
            if stop.is_cancelled() && self.in_flight.is_empty() {
                return None;
            }
            match self.step(stop, stopped.as_mut(), idle_check.as_mut()).await {
                Ok(Step::Read(0)) => return self.end_of_stream(),
                Ok(Step::Read(_)) => self.read_at = Instant::now(),
                Ok(Step::Resume | Step::Stop) => {}
                Ok(Step::Idle) => return self.idle_end(),
                Ok(Step::Respond(completed)) => {
                    if let Err(close) = self.respond(completed).await {
                        return close.reason();
                    }
                }
                Err(error) => return close_reason(error),
            }
        }
    }

    /// Waits for the next event: the response to the oldest request is ready, bytes arrive, `stop` is cancelled, or the idle
    /// timeout expires.
    async fn step(
        &mut self,
        stop: &CancellationToken,
        stopped: Pin<&mut impl Future<Output = ()>>,
        idle_check: Pin<&mut Sleep>,
    ) -> std::io::Result<Step> {
        if let Some(until) = self.origin.meter.muted_until().filter(|_| !stop.is_cancelled()) {
            return Ok(self.step_muted(until, stop).await);
        }
        let memory = &self.broker.response_memory;
        let (may_read, is_gated) = (self.may_start() && !stop.is_cancelled(), self.is_gated);
        let idle = if self.in_flight.is_empty() { self.idle } else { None };
        let room = self.read_ahead_bytes();
        // `stop` may have been cancelled since `run` checked it.
        let awaits_stop = may_read || self.in_flight.is_empty();
        let Self { stream, buffer, in_flight, .. } = self;
        tokio::select! {
            biased;
            response = front(in_flight, memory) => Ok(Step::Respond(response)),
            () = stopped, if awaits_stop => Ok(Step::Stop),
            () = memory.room(), if may_read && is_gated => Ok(Step::Resume),
            read = read(stream, buffer, room), if may_read && !is_gated => read.map(Step::Read),
            () = idle_for(idle, idle_check), if idle.is_some() => Ok(Step::Idle),
        }
    }

    /// Returns the buffer space to reserve for a frame that is not charged to the request memory.
    fn read_ahead_bytes(&self) -> usize {
        self.last_frame_bytes.clamp(READ_CHUNK_BYTES, READ_AHEAD_BYTES_MAX)
    }

    fn may_start(&self) -> bool {
        let response_bytes: usize = self.in_flight.iter().map(InFlight::response_bytes).sum();
        // After a failed authentication, only the error response is sent.
        !(self.requires_authentication && self.origin.session.rejection().is_some())
            && self.in_flight.len() < REQUESTS_IN_FLIGHT_MAX
            && response_bytes < RESPONSE_BYTES_MAX
            && self.may_overlap()
            && self.origin.meter.muted_until().is_none()
    }

    /// Returns false if the next request must wait for the earlier ones. Reading continues until its API key has arrived.
    fn may_overlap(&self) -> bool {
        let (Some(last), Some(&[high, low])) = (self.in_flight.back(), self.buffer.get(4..6)) else {
            return true;
        };
        last.overlap.is_some() && last.overlap == dispatch::overlap(i16::from_be_bytes([high, low]))
    }

    fn idle_end(&self) -> CloseReason {
        self.broker.metrics.connections.for_listener(&self.origin.listener.name).expired();
        Some("idle for longer than connections.max.idle.ms".to_owned())
    }

    fn end_of_stream(&self) -> CloseReason {
        let is_whole = self.buffer.is_empty();
        let partial = (!is_whole).then(|| format!("stream ended {} bytes into a frame", self.buffer.len()));
        partial.or_else(|| self.origin.session.pending_rejection().filter(|_| self.requires_authentication))
    }

    /// Starts a request for every complete frame in the buffer, and reserves space for the next read.
    async fn start_buffered_requests(&mut self) -> Result<(), Close> {
        while self.may_start() {
            self.is_gated = self.broker.response_memory.is_full();
            if self.is_gated {
                break;
            }
            let Some(frame) = self.next_frame().await? else { break };
            let memory = std::mem::take(&mut self.memory);
            self.start(frame, memory).await?;
        }
        Ok(())
    }

    /// Removes a complete frame from the buffer. If there is none, reserves space for the next read.
    async fn next_frame(&mut self) -> Result<Option<Bytes>, Close> {
        let Some(prefix) = self.buffer.first_chunk::<4>() else {
            if self.buffer.is_empty() {
                self.buffer = BytesMut::new();
            }
            return Ok(None);
        };
        let declared = i32::from_be_bytes(*prefix);
        let bytes_max = match self.requires_authentication {
            true => authentication::frame_bytes_max(
                &self.origin.session,
                &self.broker.config.properties,
                self.frame_bytes_max,
            ),
            false => self.frame_bytes_max,
        };
        let length =
            usize::try_from(declared).ok().filter(|length| *length <= bytes_max).ok_or_else(|| {
                let is_tls = prefix.starts_with(&TLS_HANDSHAKE) && matches!(self.stream, Stream::Plain(_));
                Close::with_reason(if is_tls {
                    "the client uses TLS, but this listener is plaintext".to_owned()
                } else {
                    format!("request of {declared} bytes is outside the allowed range of 0 to {bytes_max}")
                })
            })?;
        if self.buffer.len() < 4 + length && self.buffer.len() > UNACCOUNTED_FRAME_BYTES_MAX {
            self.receive_charged(length).await?;
        }
        if self.buffer.len() < 4 + length {
            self.buffer.reserve((4 + length - self.buffer.len()).min(self.read_ahead_bytes()));
            return Ok(None);
        }
        self.last_frame_bytes = 4 + length;
        self.slot.active();
        self.buffer.advance(4);
        let frame = self.buffer.split_to(length);
        let is_small = frame.len() <= COPIED_FRAME_BYTES_MAX;
        Ok(Some(if is_small { Bytes::copy_from_slice(&frame) } else { frame.freeze() }))
    }

    /// Receives the rest of a large frame and charges the buffer growth to the request memory. Requests in flight are completed
    /// first, because this frame may need the memory that they hold.
    async fn receive_charged(&mut self, length: usize) -> Result<(), Close> {
        while let Some(completed) = front_if_any(&mut self.in_flight, &self.broker.response_memory).await {
            self.respond(completed).await?;
        }
        let mut budget = IoTimeBudget::new(ARRIVAL);
        while self.buffer.len() < 4 + length {
            let missing = 4 + length - self.buffer.len();
            if self.buffer.capacity() == self.buffer.len() {
                // At most double the buffer in each step. A client that stops sending then holds at most twice the bytes that it
                // has sent.
                let room = missing.min(self.buffer.len().max(self.read_ahead_bytes()));
                self.broker.request_memory.grow(&mut self.memory, room).await;
                self.buffer.reserve(room);
            }
            if self.receive(length, &mut budget).await? == 0 {
                return Err(Close::with_reason(format!(
                    "stream ended with {missing} bytes of a frame missing"
                )));
            }
            self.read_at = Instant::now();
        }
        Ok(())
    }

    /// Reads once, and never past the end of the frame. If the buffer also held a byte of the next frame, the large buffer could
    /// not be freed after this request. Only the time spent waiting for the client counts against the budget, not the wait for
    /// memory.
    async fn receive(&mut self, length: usize, budget: &mut IoTimeBudget) -> Result<usize, Close> {
        loop {
            let limits = if self.broker.request_memory.has_waiters() { UNDER_PRESSURE } else { ARRIVAL };
            let Some(wait) = budget.wait(limits) else {
                return Err(Close::with_reason(format!("frame of {length} bytes took too long to arrive")));
            };
            let started = Instant::now();
            let missing = 4 + length - self.buffer.len();
            let mut rest = (&mut self.buffer).limit(missing);
            let read = timeout(wait, self.stream.read_buf(&mut rest)).await;
            let bytes = read.as_ref().map_or(0, |read| *read.as_ref().unwrap_or(&0));
            budget.record_transfer(started.elapsed(), bytes, limits);
            if let Ok(read) = read {
                return read.map_err(Close::from_io);
            }
        }
    }

    async fn start(&mut self, frame: Bytes, memory: RequestPermit) -> Result<(), Close> {
        let bytes = frame.len() + 4;
        let is_raw_token =
            self.requires_authentication && self.origin.session.auth_state() == AuthState::AwaitingRawToken;
        let request = match self.requires_authentication {
            true => authentication::admit(&self.broker, &self.origin, frame)?,
            false => frames::parse_request(frame).map_err(|error| Close::with_reason(error.to_string()))?,
        };
        let requests = &self.broker.metrics.requests;
        let mut timing = requests.started(request.key, bytes, self.read_at.into_std());
        let overlap = dispatch::overlap(request.key);
        let behind = overlap.filter(|_| !self.in_flight.is_empty());
        let position = self.position.next(behind == Some(Overlap::Ordered));
        let mut response = match is_raw_token {
            true => dispatch::raw_sasl_token(&self.broker, &self.origin, position, request.body),
            false => dispatch::dispatch(&self.broker, &self.origin, position, request)?,
        };
        let done = match futures::poll!(&mut response) {
            std::task::Poll::Ready(result) => Some(outgoing(result, &self.broker.response_memory)),
            std::task::Poll::Pending => None,
        };
        self.broker.metrics.requests.polled(&mut timing, done.is_some());
        if done.is_none() && behind == Some(Overlap::Independent) {
            response = in_flight::spawn(response);
        }
        let overlap = overlap.filter(|it| *it == Overlap::Independent || self.position.starts_next());
        self.in_flight.push_back(InFlight { timing, overlap, response, done, _memory: memory });
        Ok(())
    }

    async fn respond(&mut self, completed: Completed) -> Result<(), Close> {
        let Completed { result, timing } = completed;
        let bytes = match result? {
            Some(outgoing) => {
                self.broker.metrics.requests.record_errors(&timing, outgoing.response.errors());
                Some(self.write(outgoing).await.map_err(Close::new)?)
            }
            None => None,
        };
        self.broker.metrics.requests.finished(&timing, bytes);
        match self.origin.session.rejection().filter(|_| self.requires_authentication) {
            Some(reason) => Err(Close::with_reason(reason)),
            None => Ok(()),
        }
    }

    async fn write(&mut self, outgoing: Outgoing) -> Result<usize, CloseReason> {
        let Outgoing { response, charge } = outgoing;
        let pause_max = self.idle.unwrap_or(Duration::MAX);
        let waiting = self.in_flight.iter().filter_map(InFlight::finished);
        let held_bytes = charge.bytes() + waiting.map(|waiting| waiting.charge.bytes()).sum::<usize>();
        let limits = IoLimits { pause_max, bytes_per_second_min: 1 };
        let timeouts = WriteTimeouts::new(limits, &self.broker.response_memory, held_bytes);
        let bytes = write::response(&mut self.stream, response, &self.broker.disk_io, timeouts)
            .await
            .map_err(close_reason)?;
        self.slot.active();
        Ok(bytes)
    }
}

/// Reads into `buffer`, and reserves space only when the stream is readable. Cancel safe.
async fn read(stream: &mut Stream, buffer: &mut BytesMut, room: usize) -> std::io::Result<usize> {
    if buffer.capacity() == buffer.len() {
        stream.readable().await?;
        buffer.reserve(room);
    }
    stream.read_buf(buffer).await
}

/// Waits for `duration`. `check` expires no later than that, and is set again only when it expires.
async fn idle_for(duration: Option<Duration>, mut check: Pin<&mut Sleep>) {
    let Some(deadline) = duration.and_then(|duration| Instant::now().checked_add(duration)) else {
        return std::future::pending().await;
    };
    check.as_mut().await;
    check.as_mut().reset(deadline);
    check.await;
}

/// Converts an I/O error to a close reason. A peer disconnect is normal and is not logged.
fn close_reason(error: std::io::Error) -> CloseReason {
    use std::io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, TimedOut};
    match error.kind() {
        BrokenPipe | ConnectionAborted | ConnectionReset | TimedOut => None,
        _ => Some(error.to_string()),
    }
}

impl Close {
    fn from_io(error: std::io::Error) -> Self {
        Self::new(close_reason(error))
    }
}
