//! Channel for this broker's requests to the active controller.
//!
//! If the local controller is active, the request goes directly to the same handler that serves network requests. Otherwise it
//! goes to the leader's controller listener. The host name is resolved on every connection attempt, because pod addresses change.
//!
//! NOT_CONTROLLER, a refused connection and a lost connection are retried until the caller's timeout expires. The retry is
//! immediate if a new leader is known; otherwise it follows a pause. A request may therefore be executed despite an error, or
//! executed twice, as with Apache Kafka's `NodeToControllerRequestThread`.
//!
//! A channel has one connection, and responses arrive in order. A caller that must not wait behind other requests creates a
//! separate connection with [`ControllerChannel::with_separate_connection`].

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use milena_client::{ClientError, Connection, Dialer, Options, address};
use milena_core::balance::messages::ReportLoadRequest;
use milena_core::clamp;
use milena_core::config::broker::quorum;
use milena_core::controller::ReportLogEndsRequest;
use milena_protocol::messages::allocate_producer_ids::AllocateProducerIdsRequest;
use milena_protocol::messages::alter_partition::AlterPartitionRequest;
use milena_protocol::messages::assign_replicas_to_dirs::AssignReplicasToDirsRequest;
use milena_protocol::messages::broker_heartbeat::BrokerHeartbeatRequest;
use milena_protocol::messages::broker_registration::BrokerRegistrationRequest;
use milena_protocol::messages::controller_registration::ControllerRegistrationRequest;
use milena_protocol::messages::create_topics::CreateTopicsRequest;
use milena_protocol::messages::envelope::EnvelopeRequest;
use milena_protocol::messages::{CreateAclsRequest, CreatePartitionsRequest, IncrementalAlterConfigsRequest};
use milena_protocol::{ErrorCode, Request};
use milena_sync::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use crate::config::{Config, dialer};
use crate::quorum::QuorumLeader;
use crate::quorum::history::LocalHistory;
use crate::request::LocalChannel;

/// Default time limit for getting a response from the active controller, including retries.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause before a retry with the same leader.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Timeout for name resolution, connecting and the ApiVersions exchange together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of in-flight requests on one connection. Matches the limit of the receiving side.
const IN_FLIGHT_MAX: usize = 64;

/// A request for the active controller. Its response has a top-level error code that can report NOT_CONTROLLER.
pub(crate) trait ToController: Request<Response: Send> + Send + Sync {
    /// Returns the top-level error code of the response.
    fn error_code(response: &Self::Response) -> i16;
}

macro_rules! to_controller {
    ($($request:ty;)*) => {
        $(impl ToController for $request {
            fn error_code(response: &Self::Response) -> i16 {
                response.error_code
            }
        })*
    };
}

to_controller! {
    AllocateProducerIdsRequest;
    AlterPartitionRequest;
    AssignReplicasToDirsRequest;
    BrokerHeartbeatRequest;
    BrokerRegistrationRequest;
    ControllerRegistrationRequest;
    EnvelopeRequest;
    ReportLoadRequest;
    ReportLogEndsRequest;
}

/// For responses that have only results per item. An item that fails authorization can have another error than the rest.
macro_rules! to_controller_by_item {
    ($($request:ty, $items:ident;)*) => {
        $(impl ToController for $request {
            fn error_code(response: &Self::Response) -> i16 {
                let mut codes = response.$items.iter().map(|item| item.error_code);
                codes.find(|code| *code == ErrorCode::NotController.code()).unwrap_or(0)
            }
        })*
    };
}

to_controller_by_item! {
    CreateAclsRequest, results;
    CreatePartitionsRequest, results;
    CreateTopicsRequest, topics;
    IncrementalAlterConfigsRequest, responses;
}

/// Channel to the active controller. Clones share one connection.
#[derive(Clone)]
pub(crate) struct ControllerChannel {
    local: LocalChannel,
    dialer: Arc<Dialer>,
    history: LocalHistory,
    leader: watch::Receiver<QuorumLeader>,
    connection: Arc<Mutex<Option<Dial>>>,
}

/// A connection attempt that any caller can complete.
struct Dial {
    address: String,
    result: Shared<BoxFuture<'static, Result<Connection, ClientError>>>,
}

impl Dial {
    fn may_reach(&self, address: &str) -> bool {
        self.address == address
            && self.result.peek().is_none_or(|result| result.as_ref().is_ok_and(|it| !it.is_closed()))
    }
}

impl ControllerChannel {
    /// Creates a channel that follows `leader`. `local` handles the requests while this node is the active controller.
    pub(crate) fn new(
        local: LocalChannel,
        leader: watch::Receiver<QuorumLeader>,
        history: LocalHistory,
        config: &Config,
    ) -> Self {
        let timeout_ms = config.properties.int(&quorum::CONTROLLER_SOCKET_TIMEOUT_MS);
        let options = Options {
            client_id: format!("broker-{}", config.node_id).into(),
            connect_timeout: CONNECT_TIMEOUT,
            request_timeout: clamp::millis(timeout_ms),
            in_flight_max: IN_FLIGHT_MAX,
            ..Options::default()
        };
        let dialer = Arc::new(dialer::dialer(config, &config.controller_listener_name(), options));
        Self { local, dialer, history, leader, connection: Arc::default() }
    }

    /// Returns a function that sends requests like [`ControllerChannel::send`], on a separate connection.
    pub(crate) fn sender<R: ToController + 'static>(
        &self,
    ) -> impl Fn(R) -> BoxFuture<'static, Result<R::Response, ClientError>> + use<R> {
        let channel = self.with_separate_connection();
        move |request| {
            let channel = channel.clone();
            async move { channel.send(&request).await }.boxed()
        }
    }

    /// Returns a channel to the same controller with a separate connection.
    pub(crate) fn with_separate_connection(&self) -> Self {
        Self { connection: Arc::default(), ..self.clone() }
    }

    /// Sends a request to the active controller. Fails if no controller responds in time or the controller does not support the
    /// request.
    pub(crate) async fn send<R: ToController>(&self, request: &R) -> Result<R::Response, ClientError> {
        self.send_within(request, DEFAULT_TIMEOUT).await
    }

    /// Like `send`, with a custom timeout.
    pub(crate) async fn send_within<R: ToController>(
        &self,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, ClientError> {
        let deadline = Instant::now() + timeout;
        let mut leader = self.leader.clone();
        let mut failure = no_controller_error(format!("it has not responded within {timeout:?}"));
        loop {
            let target = leader.borrow_and_update().clone();
            let result = tokio::select! {
                biased;
                result = timeout_at(deadline, self.attempt(&target, request)) => result,
                () = leader_replaced(leader.clone(), &target) => continue,
            };
            match result {
                Ok(Ok(response)) if R::error_code(&response) != ErrorCode::NotController.code() => {
                    return Ok(response);
                }
                // After a timeout, the next request must not wait behind this one on a connection that may be dead.
                Ok(Ok(_)) | Err(_) => {}
                Ok(Err(
                    error @ (ClientError::Version { .. }
                    | ClientError::Encode { .. }
                    | ClientError::Decode(_)),
                )) => return Err(error),
                Ok(Err(error)) => failure = error,
            }
            self.connection.lock().take_if(|dial| dial.result.peek().is_some());
            let pause = tokio::time::timeout(RETRY_PAUSE, changed(&mut leader));
            if Instant::now() >= deadline || timeout_at(deadline, pause).await.is_err() {
                return Err(failure);
            }
        }
    }

    /// Sends a request to the quorum leader on another node, without retries. Fails if the leader changes first.
    pub(crate) async fn send_to_leader<R: Request>(&self, request: &R) -> Result<R::Response, ClientError> {
        let leader = self.leader.borrow().clone();
        tokio::select! {
            biased;
            response = async { self.connection(&leader).await?.send(request).await } => response,
            () = leader_replaced(self.leader.clone(), &leader) => Err(no_controller_error("it has changed")),
        }
    }

    async fn attempt<R: ToController>(
        &self,
        leader: &QuorumLeader,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        if leader.is_local {
            self.local.send(self.dialer.options().client_id.clone(), request).await
        } else {
            self.connection(leader).await?.send(request).await
        }
    }

    /// Returns the open connection to `leader`, or opens a new one.
    async fn connection(&self, leader: &QuorumLeader) -> Result<Connection, ClientError> {
        let Some((host, port)) = leader.endpoint.as_ref().filter(|_| leader.id.is_some()) else {
            // The caller cancels this sleep when a leader becomes known.
            sleep(RETRY_PAUSE).await;
            return Err(no_controller_error("the metadata quorum has no leader that this node knows"));
        };
        let address = address(host, *port);
        let result = {
            let mut current = self.connection.lock();
            current.take_if(|dial| !dial.may_reach(&address));
            let (dialer, history) = (self.dialer.clone(), self.history.clone());
            let dial = || Dial {
                address: address.clone(),
                result: async move {
                    let connection = dialer.dial(&address).await?;
                    history.check(&connection).await.map(|_| connection)
                }
                .boxed()
                .shared(),
            };
            current.get_or_insert_with(dial).result.clone()
        };
        result.await
    }
}

/// Waits until the leader changes. Never completes after the quorum has stopped, so that retries still pause.
async fn changed(leader: &mut watch::Receiver<QuorumLeader>) {
    if leader.changed().await.is_err() {
        std::future::pending().await
    }
}

/// Waits until a leader other than `target` is known.
async fn leader_replaced(mut leader: watch::Receiver<QuorumLeader>, target: &QuorumLeader) {
    let moved = |now: &QuorumLeader| now.id.is_some() && (now.id, now.epoch) != (target.id, target.epoch);
    if leader.wait_for(moved).await.is_err() {
        std::future::pending().await
    }
}

fn no_controller_error(reason: impl Into<String>) -> ClientError {
    ClientError::Dial { address: "the active controller".to_owned(), reason: reason.into() }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::Weak;

    use bytes::{Buf as _, BytesMut};
    use milena_protocol::frames::RequestFrame;
    use milena_protocol::messages::allocate_producer_ids::AllocateProducerIdsResponse;
    use milena_protocol::messages::api_versions::{ApiVersion, ApiVersionsRequest, ApiVersionsResponse};
    use milena_protocol::{LeaderEpoch, NodeId, frames};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::request::{Close, Handler, Origin, ResponseFuture};

    const REQUEST: AllocateProducerIdsRequest = AllocateProducerIdsRequest { broker_id: 1, broker_epoch: 5 };

    /// Starts a controller that responds to every AllocateProducerIds request with `error_code`.
    async fn controller(id: i32, error_code: ErrorCode) -> QuorumLeader {
        let socket = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let port = socket.local_addr().unwrap().port();
        tokio::spawn(async move {
            while let Ok((stream, _)) = socket.accept().await {
                tokio::spawn(respond(stream, error_code));
            }
        });
        let endpoint = Some(("127.0.0.1".into(), port));
        QuorumLeader { id: Some(NodeId(id)), epoch: LeaderEpoch(id), endpoint, ..QuorumLeader::default() }
    }

    async fn respond(mut stream: TcpStream, error_code: ErrorCode) {
        let mut buffer = BytesMut::new();
        while stream.read_buf(&mut buffer).await.is_ok_and(|bytes| bytes > 0) {
            let Some(size) = buffer.first_chunk::<4>().map(|size| i32::from_be_bytes(*size) as usize) else {
                continue;
            };
            if buffer.len() < 4 + size {
                continue;
            }
            buffer.advance(4);
            let frame = frames::parse_request(buffer.split_to(size).freeze()).unwrap();
            let response = if frame.key == ApiVersionsRequest::KEY {
                let served = |api_key| ApiVersion { api_key, min_version: 0, max_version: 0 };
                let api_keys = vec![served(ApiVersionsRequest::KEY), served(AllocateProducerIdsRequest::KEY)];
                frames::response_frame(&frame, &ApiVersionsResponse { api_keys, ..Default::default() })
            } else {
                let error_code = error_code.code();
                let body = AllocateProducerIdsResponse { error_code, ..Default::default() };
                frames::response_frame(&frame, &body)
            };
            stream.write_all(&response.into_bytes().unwrap()).await.unwrap();
        }
    }

    /// A local handler that rejects every request.
    struct RejectingHandler;

    impl Handler for RejectingHandler {
        fn max_version(&self, _key: i16) -> i16 {
            0
        }

        fn start(self: Arc<Self>, _origin: &Origin, _frame: RequestFrame) -> Result<ResponseFuture, Close> {
            Err(Close::with_reason("no local controller".to_owned()))
        }
    }

    fn channel(leader: watch::Receiver<QuorumLeader>) -> ControllerChannel {
        let config = Config::load(None, &[], std::iter::empty()).unwrap();
        ControllerChannel::new(
            LocalChannel::controller(Weak::<RejectingHandler>::new(), &config),
            leader,
            LocalHistory::empty(),
            &config,
        )
    }

    #[tokio::test]
    async fn a_request_follows_the_controller_until_one_responds() {
        let (moves, leader) = watch::channel(QuorumLeader::default());
        let channel = channel(leader);
        let pending = tokio::spawn(async move { channel.send(&REQUEST).await });
        let gone =
            QuorumLeader { endpoint: Some(("127.0.0.1".into(), 1)), ..controller(1, ErrorCode::None).await };
        moves.send_replace(gone);
        moves.send_replace(controller(2, ErrorCode::NotController).await);
        moves.send_replace(controller(3, ErrorCode::StaleBrokerEpoch).await);
        assert_eq!(pending.await.unwrap().unwrap().error_code, ErrorCode::StaleBrokerEpoch.code());
    }

    #[tokio::test]
    async fn queued_request_that_is_not_polled_blocks_no_other() {
        let (_moves, leader) = watch::channel(controller(1, ErrorCode::None).await);
        let channel = channel(leader);
        let mut queued = std::pin::pin!(channel.send(&REQUEST));
        assert!(futures::poll!(&mut queued).is_pending());
        channel.send(&REQUEST).await.unwrap();
        queued.await.unwrap();
    }

    #[tokio::test]
    async fn requests_to_a_silent_controller_end_when_the_leader_changes() {
        let socket = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let endpoint = Some(("127.0.0.1".into(), socket.local_addr().unwrap().port()));
        let (moves, leader) =
            watch::channel(QuorumLeader { id: Some(NodeId(1)), endpoint, ..QuorumLeader::default() });
        let (channel, request) = (channel(leader), REQUEST);
        let (mut retried, mut single) =
            (Box::pin(channel.send(&request)), Box::pin(channel.send_to_leader(&request)));
        assert!(futures::poll!(&mut retried).is_pending());
        assert!(futures::poll!(&mut single).is_pending());
        moves.send_replace(controller(2, ErrorCode::None).await);
        assert!(single.now_or_never().unwrap().is_err());
        retried.await.unwrap();
    }

    #[tokio::test]
    async fn request_after_a_timeout_uses_a_new_connection() {
        let socket = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let endpoint = Some(("127.0.0.1".into(), socket.local_addr().unwrap().port()));
        let (_moves, leader) =
            watch::channel(QuorumLeader { id: Some(NodeId(1)), endpoint, ..QuorumLeader::default() });
        let channel = channel(leader);
        let serve = async || respond(socket.accept().await.unwrap().0, ErrorCode::None).await;
        let (mut first, mut second) = (Box::pin(serve()), Box::pin(serve()));
        for connection in [&mut first, &mut second] {
            tokio::select! {
                () = connection => panic!("the connection has ended"),
                response = channel.send_within(&REQUEST, Duration::from_secs(10)) => drop(response.unwrap()),
            }
            // The connection stays open, but is no longer served.
            assert!(channel.send_within(&REQUEST, Duration::from_millis(50)).await.is_err());
        }
    }

    #[tokio::test]
    async fn request_times_out_without_an_active_controller() {
        let (moves, leader) = watch::channel(controller(1, ErrorCode::NotController).await);
        let channel = channel(leader);
        let timeout = Duration::from_millis(200);
        assert!(channel.send_within(&REQUEST, timeout).await.is_err());
        moves.send_replace(QuorumLeader::default());
        assert!(channel.send_within(&REQUEST, timeout).await.is_err());
    }
}
