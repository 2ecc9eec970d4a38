//! Finds out at once that the process of a broker is gone, where its session would tell seconds later.
//!
//! On the active controller a closed connection that heartbeats came on is a hint, and so is the beginning of the
//! controller's own term for every unfenced broker. A hint is checked: the broker's registered inter-broker address is
//! dialled, its name resolved anew. Refused twice in a row means that nobody listens there any more, and the broker is
//! fenced. A connection that is accepted and soon dropped says nothing yet: a process that ends closes its sockets one
//! after the other. Anything else (accepted and held, unreachable, no answer) changes nothing: a broker that is slow or cut
//! off is never declared dead here, `broker.session.timeout.ms` decides. An address that somebody else answers for, such as a
//! Kubernetes Service, says nothing about the process; brokers must not register one for their inter-broker listener. Other
//! listeners may name what only clients reach, so a controller that is no broker dials nobody unless
//! `inter.broker.listener.name` is set for it too.

use std::io::ErrorKind;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use milena_core::config::broker::server;
use milena_core::controller::ProcessGone;
use milena_core::metadata::MetadataImage;
use milena_protocol::NodeId;
use tokio::io::AsyncReadExt as _;
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::quorum::QuorumHandle;
use crate::request::{Heard, Registered};
use crate::runtime::net::{TcpStream, lookup_host};
use crate::runtime::task;

/// Hints that wait for the prober; more are dropped, and the sessions decide.
const HINTS_MAX: usize = 1024;
/// Brokers that are probed at a time.
const PROBES_MAX: usize = 32;
/// Dials of one probe.
const DIALS_MAX: usize = 10;
/// Refusals in a row that decide.
const REFUSALS: usize = 2;
/// Pause between two dials of one probe.
const DIAL_PAUSE: Duration = Duration::from_millis(50);
/// Longest wait for a name and a connection together.
const DIAL_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a connection is held by a process that lives.
const HELD: Duration = Duration::from_secs(1);

/// The way to the prober.
pub(crate) struct Prober {
    hints: mpsc::Sender<Registered>,
    inbox: Mutex<Option<mpsc::Receiver<Registered>>>,
}

impl Prober {
    pub(crate) fn new() -> Self {
        let (hints, inbox) = mpsc::channel(HINTS_MAX);
        Self { hints, inbox: Mutex::new(Some(inbox)) }
    }

    /// The connection of `heard` is closed.
    pub(crate) fn closed(&self, heard: &Heard) {
        if let Some(registered) = heard.last() {
            // A hint that finds no room is lost.
            self.hints.try_send(registered).ok();
        }
    }

    /// Checks hints until `stop`. To be called once.
    pub(crate) fn run(
        &self,
        quorum: QuorumHandle,
        config: Arc<Config>,
        stop: CancellationToken,
    ) -> impl Future<Output = ()> + Send + 'static {
        let inbox = self.inbox.lock().unwrap_or_else(PoisonError::into_inner).take();
        async move {
            if let Some(inbox) = inbox {
                probe(inbox, quorum, config, stop).await;
            }
        }
    }
}

async fn probe(
    mut inbox: mpsc::Receiver<Registered>,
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

/// Every other broker that counts as alive.
fn unfenced(image: &MetadataImage, own: NodeId) -> Vec<Registered> {
    let alive = image.brokers().filter(|broker| !broker.fenced && broker.id != own);
    alive.map(|broker| Registered { broker: broker.id, epoch: broker.epoch }).collect()
}

/// Has the broker fenced if its process is gone.
async fn check(quorum: &QuorumHandle, config: &Config, suspect: Registered) {
    let Registered { broker: id, epoch: broker_epoch } = suspect;
    if !quorum.leader().borrow().is_local {
        return;
    }
    let Some(address) = address(config, &quorum.committed(), suspect) else { return };
    if !is_gone(&address).await || !quorum.leader().borrow().is_local {
        return;
    }
    tracing::info!(
        broker = id.0,
        broker_epoch,
        host = address.0,
        port = address.1,
        "nobody listens where a broker was"
    );
    let gone = ProcessGone { broker: id, broker_epoch };
    if let Err(refusal) = quorum.submit_for_peer(gone).await.flatten() {
        tracing::info!(broker = id.0, ?refusal, "broker was not fenced");
    }
}

/// Where the broker is dialled by others, while the registration stands and counts as alive.
fn address(config: &Config, image: &MetadataImage, suspect: Registered) -> Option<(String, u16)> {
    let is_set = config.properties.text(&server::INTER_BROKER_LISTENER_NAME).is_some();
    if !config.roles.is_broker && !is_set {
        return None;
    }
    let found = image.broker(suspect.broker).filter(|found| found.epoch == suspect.epoch && !found.fenced);
    let endpoint = found?.endpoint(&config.inter_broker_listener())?;
    Some((endpoint.host.to_string(), endpoint.port))
}

/// What a dial came to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Dialled {
    Held,
    Dropped,
    Refused,
    /// The name is unknown, the host unreachable, or nothing answers.
    Unclear,
}

/// Whether nobody listens any more where a process did.
async fn is_gone((host, port): &(String, u16)) -> bool {
    let mut refusals = 0;
    for _ in 0..DIALS_MAX {
        match dial(host, *port).await {
            Dialled::Refused => refusals += 1,
            Dialled::Dropped => refusals = 0,
            Dialled::Held | Dialled::Unclear => return false,
        }
        if refusals == REFUSALS {
            return true;
        }
        tokio::time::sleep(DIAL_PAUSE).await;
    }
    false
}

async fn dial(host: &str, port: u16) -> Dialled {
    let connected = tokio::time::timeout(DIAL_TIMEOUT, connect(host, port)).await;
    let mut stream = match connected.unwrap_or(Err(Dialled::Unclear)) {
        Ok(stream) => stream,
        Err(dialled) => return dialled,
    };
    // A broker says nothing before it is asked.
    match tokio::time::timeout(HELD, stream.read(&mut [0])).await {
        Err(_) | Ok(Ok(1..)) => Dialled::Held,
        Ok(Ok(0) | Err(_)) => Dialled::Dropped,
    }
}

/// Refused only where every address of the name refuses.
async fn connect(host: &str, port: u16) -> Result<TcpStream, Dialled> {
    let addresses = lookup_host((host, port)).await.map_err(|_| Dialled::Unclear)?;
    let mut dialled = Dialled::Unclear;
    for address in addresses {
        dialled = match TcpStream::connect(address).await {
            Ok(stream) => return Ok(stream),
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => Dialled::Refused,
            // The listener was closed between the handshake and the first look at the socket.
            Err(error) if error.kind() == ErrorKind::ConnectionReset => return Err(Dialled::Dropped),
            Err(_) => return Err(Dialled::Unclear),
        };
    }
    Err(dialled)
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
    fn only_the_address_for_other_brokers_is_dialled() {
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
        let dialled = |keys: &[&str]| {
            let keys: Vec<String> = keys.iter().map(|key| (*key).to_owned()).collect();
            let config = Config::load(None, &keys, std::iter::empty()).unwrap();
            address(&config, loader.published(), Registered { broker: NodeId(2), epoch: 0 })
        };
        assert_eq!(dialled(&[]), None, "it has no listener PLAINTEXT");
        let controller = [
            "process.roles=controller",
            "listeners=CONTROLLER://:9093",
            "controller.listener.names=CONTROLLER",
            "controller.quorum.voters=1@localhost:9093",
        ];
        assert_eq!(dialled(&controller), None, "it cannot know which one");
        let told = [&controller[..], &["inter.broker.listener.name=INTERNAL"]].concat();
        assert_eq!(dialled(&told), Some(("localhost".to_owned(), 9092)));
    }

    #[tokio::test]
    async fn only_a_refusal_says_that_the_process_is_gone() {
        let socket = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let port = socket.local_addr().unwrap().port();
        let address = ("127.0.0.1".to_owned(), port);
        assert!(!is_gone(&address).await, "the backlog holds it");
        assert!(!is_gone(&("no-such-host.invalid".to_owned(), port)).await);
        drop(socket);
        assert!(is_gone(&address).await);
    }

    #[tokio::test]
    async fn a_listener_that_closes_while_it_is_dialled_drops_the_connection() {
        let socket = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let port = socket.local_addr().unwrap().port();
        let mut dialled = std::pin::pin!(connect("127.0.0.1", port));
        assert!(futures::poll!(&mut dialled).is_pending());
        drop(socket);
        assert_eq!(dialled.await.err(), Some(Dialled::Dropped));
    }

    #[tokio::test]
    async fn a_process_that_is_about_to_end_is_dialled_until_it_has() {
        let socket = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = ("127.0.0.1".to_owned(), socket.local_addr().unwrap().port());
        let gone = tokio::spawn(async move { is_gone(&address).await });
        for _ in 0..3 {
            drop(socket.accept().await.unwrap());
        }
        drop(socket);
        assert!(gone.await.unwrap());
    }
}
