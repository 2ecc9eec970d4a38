//! Detects immediately that a broker process has exited. The session timeout would detect it only seconds later.
//!
//! The active controller probes a broker when that broker's heartbeat connection closes. A controller also probes every unfenced
//! broker when it becomes the active controller. A probe resolves the broker's registered inter-broker address again and connects
//! to it:
//!
//! - If the connection is refused twice in a row, the process has exited and the broker is fenced.
//! - If the connection is accepted and closed soon after, the probe retries: an exiting process closes its sockets one by one.
//! - Any other result (connection stays open, host unreachable, timeout) is retried once, and then ends the probe. A slow or
//!   partitioned broker is fenced only after `broker.session.timeout.ms`.
//!
//! The address of a proxy, such as a Kubernetes Service, does not show the state of the process. Brokers must not register such
//! an address for their inter-broker listener. Only the inter-broker listener is probed, because other listeners may be reachable
//! only by clients. A controller without the broker role knows that listener only from its own `inter.broker.listener.name`, so
//! it probes only if that key is set.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use milena_core::config::broker::server;
use milena_core::controller::ProcessGone;
use milena_core::metadata::MetadataImage;
use milena_protocol::NodeId;
use milena_sync::Mutex;
use tokio::io::AsyncReadExt as _;
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::quorum::QuorumHandle;
use crate::request::{HeartbeatSource, RegistrationId};
use crate::runtime::net::{TcpStream, lookup_host};
use crate::runtime::task;

/// Maximum number of queued probe requests. Further requests are dropped, and the session timeout applies instead.
const HINTS_MAX: usize = 1024;
/// Maximum number of concurrent probes.
const PROBES_MAX: usize = 32;
/// Maximum number of connection attempts in one probe.
const CONNECT_ATTEMPTS_MAX: usize = 10;
/// Number of consecutive refused connections after which the process is considered dead.
const REFUSED_THRESHOLD: usize = 2;
/// A probe ends after this many inconclusive attempts (`StayedOpen` or `Unclear`). One is not enough: if the listener
/// closes during the TCP handshake, Linux can discard the connection without a reset, so that it seems to stay open.
const INCONCLUSIVE_MAX: usize = 2;
/// Pause between two connection attempts of one probe.
const CONNECT_PAUSE: Duration = Duration::from_millis(50);
/// Timeout for name resolution and connecting together.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// A connection that stays open for this long suggests that the process is alive. The next attempt must end within the second
/// for which `replication::leader_liveness` delays Metadata responses.
const ALIVE_AFTER: Duration = Duration::from_millis(500);

/// Handle to the failure detector task.
pub(crate) struct FailureDetector {
    hints: mpsc::Sender<RegistrationId>,
    inbox: Mutex<Option<mpsc::Receiver<RegistrationId>>>,
}

impl FailureDetector {
    pub(crate) fn new() -> Self {
        let (hints, inbox) = mpsc::channel(HINTS_MAX);
        Self { hints, inbox: Mutex::new(Some(inbox)) }
    }

    /// Queues a probe of the broker that sent heartbeats on a connection that has closed.
    pub(crate) fn closed(&self, source: &HeartbeatSource) {
        if let Some(registered) = source.last() {
            // The probe request is dropped if the queue is full.
            self.hints.try_send(registered).ok();
        }
    }

    /// Runs the queued probes until `stop` is cancelled. Call it only once.
    pub(crate) fn run(
        &self,
        quorum: QuorumHandle,
        config: Arc<Config>,
        stop: CancellationToken,
    ) -> impl Future<Output = ()> + Send + 'static {
        let inbox = self.inbox.lock().take();
        async move {
            if let Some(inbox) = inbox {
                probe(inbox, quorum, config, stop).await;
            }
        }
    }
}

async fn probe(
    mut inbox: mpsc::Receiver<RegistrationId>,
    quorum: QuorumHandle,
    config: Arc<Config>,
    stop: CancellationToken,
) {
    let mut leader = quorum.leader();
    let mut was_active = leader.borrow_and_update().is_local;
    let probes = Arc::new(Semaphore::new(PROBES_MAX));
    loop {
        let suspects = tokio::select! {
            () = stop.cancelled() => return,
            Some(hint) = inbox.recv() => vec![hint],
            Ok(()) = leader.changed() => {
                let is_active = leader.borrow_and_update().is_local;
                let begins = is_active && !was_active;
                was_active = is_active;
                if begins { unfenced(&quorum.committed(), config.node_id) } else { Vec::new() }
            }
        };
        for suspect in suspects {
            let Ok(permit) = probes.clone().acquire_owned().await else { return };
            let (quorum, config, stop) = (quorum.clone(), config.clone(), stop.clone());
            task::spawn(async move {
                let _permit = permit;
                stop.run_until_cancelled(check(&quorum, &config, suspect)).await;
            });
        }
    }
}

/// Returns all unfenced brokers except this node.
fn unfenced(image: &MetadataImage, own: NodeId) -> Vec<RegistrationId> {
    let alive = image.brokers().filter(|broker| !broker.fenced && broker.id != own);
    alive.map(|broker| RegistrationId { broker: broker.id, epoch: broker.epoch }).collect()
}

/// Fences the broker if its process has exited.
async fn check(quorum: &QuorumHandle, config: &Config, suspect: RegistrationId) {
    let RegistrationId { broker: id, epoch: broker_epoch } = suspect;
    if !quorum.leader().borrow().is_local {
        return;
    }
    let Some((host, port)) = address(config, &quorum.committed(), suspect) else { return };
    if !is_gone(&host, port).await || !quorum.leader().borrow().is_local {
        return;
    }
    tracing::info!(broker = id.0, broker_epoch, host, port, "broker refuses connections; fencing it");
    let gone = ProcessGone { broker: id, broker_epoch };
    if let Err(rejection) = quorum.submit_for_peer(gone).await.flatten() {
        tracing::info!(broker = id.0, ?rejection, "broker was not fenced");
    }
}

/// Returns the broker's inter-broker address, if its registration is still current and unfenced.
fn address(config: &Config, image: &MetadataImage, suspect: RegistrationId) -> Option<(String, u16)> {
    let is_set = config.properties.text(&server::INTER_BROKER_LISTENER_NAME).is_some();
    if !config.roles.is_broker && !is_set {
        return None;
    }
    let found = image.broker(suspect.broker).filter(|found| found.epoch == suspect.epoch && !found.fenced);
    let endpoint = found?.endpoint(&config.inter_broker_listener())?;
    Some((endpoint.host.to_string(), endpoint.port))
}

/// The result of one connection attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ConnectOutcome {
    StayedOpen,
    Dropped,
    Refused,
    /// Name resolution failed, the host is unreachable, or the attempt timed out.
    Unclear,
}

/// Returns true if the address refuses connections, which means that the process has exited.
async fn is_gone(host: &str, port: u16) -> bool {
    let mut refused_count = 0;
    let mut inconclusive_count = 0;
    for _ in 0..CONNECT_ATTEMPTS_MAX {
        match try_connect(host, port).await {
            ConnectOutcome::Refused => refused_count += 1,
            ConnectOutcome::Dropped => refused_count = 0,
            ConnectOutcome::StayedOpen | ConnectOutcome::Unclear => {
                refused_count = 0;
                inconclusive_count += 1;
            }
        }
        if inconclusive_count == INCONCLUSIVE_MAX {
            return false;
        }
        if refused_count == REFUSED_THRESHOLD {
            return true;
        }
        tokio::time::sleep(CONNECT_PAUSE).await;
    }
    false
}

async fn try_connect(host: &str, port: u16) -> ConnectOutcome {
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, connect(host, port)).await;
    let mut stream = match connected.unwrap_or(Err(ConnectOutcome::Unclear)) {
        Ok(stream) => stream,
        Err(outcome) => return outcome,
    };
    // A broker sends nothing before it receives a request, so this read only detects whether the connection closes.
    match tokio::time::timeout(ALIVE_AFTER, stream.read(&mut [0])).await {
        Err(_) | Ok(Ok(1..)) => ConnectOutcome::StayedOpen,
        Ok(Ok(0) | Err(_)) => ConnectOutcome::Dropped,
    }
}

/// Connects to the host. Returns `Refused` only if all of its addresses refuse the connection.
async fn connect(host: &str, port: u16) -> Result<TcpStream, ConnectOutcome> {
    let addresses = lookup_host((host, port)).await.map_err(|_| ConnectOutcome::Unclear)?;
    let mut outcome = ConnectOutcome::Unclear;
    for address in addresses {
        outcome = match TcpStream::connect(address).await {
            Ok(stream) => return Ok(stream),
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => ConnectOutcome::Refused,
            // The listener closed after the TCP handshake, but before this probe checked the socket.
            Err(error) if error.kind() == ErrorKind::ConnectionReset => return Err(ConnectOutcome::Dropped),
            Err(_) => return Err(ConnectOutcome::Unclear),
        };
    }
    Err(outcome)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use milena_core::metadata::MetadataLoader;
    use milena_protocol::Offset;
    use milena_protocol::messages::metadata_records::RegisterBrokerRecord;
    use milena_protocol::messages::metadata_records::register_broker_record::BrokerEndpoint;
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn only_the_inter_broker_address_is_probed() {
        let endpoint = |name: &str, port| BrokerEndpoint {
            name: name.into(),
            host: "localhost".into(),
            port,
            security_protocol: 0,
        };
        let record = RegisterBrokerRecord {
            broker_id: 2,
            end_points: vec![endpoint("EXTERNAL", 9094), endpoint("INTERNAL", 9092)],
            fenced: false,
            ..RegisterBrokerRecord::default()
        };
        let mut loader = MetadataLoader::default();
        loader.replay(Offset(0), &record.into()).unwrap();
        let probe_address = |keys: &[&str]| {
            let keys: Vec<String> = keys.iter().map(|key| (*key).to_owned()).collect();
            let config = Config::load(None, &keys, std::iter::empty()).unwrap();
            address(&config, loader.published(), RegistrationId { broker: NodeId(2), epoch: 0 })
        };
        assert_eq!(probe_address(&[]), None, "the broker has no PLAINTEXT listener");
        let controller = [
            "process.roles=controller",
            "listeners=CONTROLLER://:9093",
            "controller.listener.names=CONTROLLER",
            "controller.quorum.voters=1@localhost:9093",
        ];
        assert_eq!(probe_address(&controller), None, "the inter-broker listener name is not set");
        let with_listener_name = [&controller[..], &["inter.broker.listener.name=INTERNAL"]].concat();
        assert_eq!(probe_address(&with_listener_name), Some(("localhost".to_owned(), 9092)));
    }

    #[tokio::test]
    async fn only_a_refused_connection_shows_that_the_process_has_exited() {
        let socket = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let port = socket.local_addr().unwrap().port();
        assert!(!is_gone("127.0.0.1", port).await, "the connection stays open in the backlog");
        assert!(!is_gone("no-such-host.invalid", port).await);
        drop(socket);
        assert!(is_gone("127.0.0.1", port).await);
    }

    #[tokio::test]
    async fn a_listener_that_closes_during_connect_drops_the_connection() {
        let socket = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let port = socket.local_addr().unwrap().port();
        let mut connecting = std::pin::pin!(connect("127.0.0.1", port));
        assert!(futures::poll!(&mut connecting).is_pending());
        drop(socket);
        assert_eq!(connecting.await.err(), Some(ConnectOutcome::Dropped));
    }

    #[tokio::test]
    async fn a_half_open_connection_does_not_hide_that_the_process_has_exited() {
        let socket = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let port = socket.local_addr().unwrap().port();
        let gone = tokio::spawn(is_gone("127.0.0.1", port));
        let _never_closed = socket.accept().await.unwrap();
        drop(socket);
        assert!(gone.await.unwrap());
    }

    #[tokio::test]
    async fn an_exiting_process_is_probed_until_it_has_exited() {
        let socket = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let port = socket.local_addr().unwrap().port();
        let gone = tokio::spawn(is_gone("127.0.0.1", port));
        for _ in 0..3 {
            drop(socket.accept().await.unwrap());
        }
        drop(socket);
        assert!(gone.await.unwrap());
    }
}
