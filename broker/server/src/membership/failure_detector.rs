//! Fences a broker that has exited or is silent, long before its session would expire. The active controller runs it.
//!
//! | trigger | the broker is fenced if |
//! |---|---|
//! | Its heartbeat connection closes, or this controller becomes active. | It refuses connections. |
//! | It has sent no heartbeat for [`SILENCE`], or none to this new controller. | It does not respond for [`SILENCE`], but another broker does. |
//!
//! The other broker shows that the fault is not in the controller's own network. The second row applies only to brokers with
//! `FAST_FENCING_FEATURE`, and only if `broker.session.timeout.ms` is not above its default.
//!
//! The address of a proxy, such as a Kubernetes Service, does not show the state of the process. Brokers must not register such
//! an address for their inter-broker listener. Only the inter-broker listener is probed, because other listeners may be reachable
//! only by clients. A controller without the broker role knows that listener only from its own `inter.broker.listener.name`, so
//! it probes only if that key is set.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::{join, join_all};
use futures::stream::FuturesUnordered;
use milena_core::config::Properties;
use milena_core::config::broker::{quorum, server};
use milena_core::controller::{ProcessGone, has_fast_fencing};
use milena_core::metadata::{BrokerImage, MetadataImage};
use milena_protocol::NodeId;
use milena_sync::Mutex;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, sleep_until};

use crate::config::Config;
use crate::quorum::QuorumHandle;
use crate::request::{HeartbeatSource, RegistrationId};
use crate::runtime::probe::{Reaction, is_gone, react};

pub(super) const FAST_HEARTBEAT_MS: i64 = 200;
/// Three missed heartbeats.
const SILENCE: Duration = Duration::from_millis(600);
/// The probe of the previous controller is shorter, because the election has already waited for it.
const PREDECESSOR_SILENCE: Duration = Duration::from_millis(250);
/// Most brokers have sent their first heartbeat to a new controller after this time.
const FIRST_HEARTBEAT_TIME: Duration = Duration::from_millis(50);
/// Maximum number of other brokers that are probed together with a silent one.
const WITNESSES_MAX: usize = 3;
/// Maximum number of queued probe requests. Further requests are dropped, and the session timeout applies instead.
const HINTS_MAX: usize = 1024;
/// Maximum number of concurrent checks.
const CHECKS_MAX: usize = 32;

/// Handle to the failure detector task.
pub(crate) struct FailureDetector {
    hints: mpsc::Sender<RegistrationId>,
    inbox: Mutex<Option<mpsc::Receiver<RegistrationId>>>,
    /// The last heartbeat of each registered broker in this term.
    heard: Mutex<BTreeMap<NodeId, Instant>>,
    checks: Semaphore,
}

#[derive(Debug, Clone, Copy)]
enum Suspicion {
    Exited,
    /// The time for its response.
    Silent(Duration),
}

impl FailureDetector {
    pub(crate) fn new() -> Self {
        let (hints, inbox) = mpsc::channel(HINTS_MAX);
        let (heard, checks) = (Mutex::default(), Semaphore::new(CHECKS_MAX));
        Self { hints, inbox: Mutex::new(Some(inbox)), heard, checks }
    }

    /// Queues a probe of the broker that sent heartbeats on a connection that has closed.
    pub(crate) fn closed(&self, source: &HeartbeatSource) {
        if let Some(registered) = source.last() {
            // The probe request is dropped if the queue is full.
            self.hints.try_send(registered).ok();
        }
    }

    /// Records the arrival of a heartbeat or a registration.
    pub(crate) fn heard(&self, image: &MetadataImage, id: NodeId) {
        if image.broker(id).is_some() {
            self.heard.lock().insert(id, Instant::now());
        }
    }

    /// Checks the brokers during each term of this node's controller. Call it only once.
    pub(crate) async fn run(&self, quorum: &QuorumHandle, config: &Config) {
        let Some(mut inbox) = self.inbox.lock().take() else { return };
        let (mut leader, mut predecessor) = (quorum.leader(), None);
        loop {
            let is_local = leader.wait_for(|it| {
                predecessor = it.id.filter(|id| *id != config.node_id).or(predecessor);
                it.is_local
            });
            let Ok(epoch) = is_local.await.map(|it| it.epoch) else { return };
            self.heard.lock().clear();
            tokio::select! {
                biased;
                ended = leader.wait_for(|it| !it.is_local || it.epoch != epoch) => if ended.is_err() { return },
                () = self.watch(&mut inbox, quorum, config, predecessor.take()) => {}
            }
        }
    }

    /// Runs the checks of one term. Never completes.
    async fn watch(
        &self,
        inbox: &mut mpsc::Receiver<RegistrationId>,
        quorum: &QuorumHandle,
        config: &Config,
        predecessor: Option<NodeId>,
    ) {
        let check = |suspect, suspicion| self.check(quorum, config, suspect, suspicion);
        let mut checks: FuturesUnordered<_> = others(&quorum.committed(), config)
            .map(|it| check(registration(it), Suspicion::Exited))
            .collect();
        let key = &quorum::BROKER_SESSION_TIMEOUT_MS;
        let fences_silent = config.properties.int(key) <= Properties::default().int(key);
        let (mut probed, mut next) = (BTreeMap::new(), Instant::now() + FIRST_HEARTBEAT_TIME);
        loop {
            tokio::select! {
                biased;
                Some(()) = checks.next() => {}
                Some(hint) = inbox.recv(), if checks.len() < HINTS_MAX => checks.push(check(hint, Suspicion::Exited)),
                () = sleep_until(next) => {
                    let (now, image) = (Instant::now(), quorum.committed());
                    next = now + SILENCE;
                    for broker in others(&image, config).filter(|it| fences_silent && has_fast_fencing(it)) {
                        let last = self.heard.lock().get(&broker.id).max(probed.get(&broker.id)).copied();
                        if let Some(due) = last.map(|at| at + SILENCE).filter(|due| *due > now) {
                            next = next.min(due);
                        } else if checks.len() < HINTS_MAX {
                            // The next check begins after this one has had its effect.
                            probed.insert(broker.id, now + SILENCE / 3);
                            let is_overdue = last.is_none() && predecessor == Some(broker.id);
                            let time = if is_overdue { PREDECESSOR_SILENCE } else { SILENCE };
                            checks.push(check(registration(broker), Suspicion::Silent(time)));
                        }
                    }
                }
            }
        }
    }

    /// Fences the broker if a probe confirms the suspicion.
    async fn check(
        &self,
        quorum: &QuorumHandle,
        config: &Config,
        suspect: RegistrationId,
        suspicion: Suspicion,
    ) {
        let _permit = self.checks.acquire().await;
        let (RegistrationId { broker: id, epoch: broker_epoch }, image) = (suspect, quorum.committed());
        let Some((host, port)) = address(config, &image, suspect) else { return };
        let reason = match suspicion {
            Suspicion::Exited if is_gone(&host, port).await => "broker refuses connections; fencing it",
            Suspicion::Silent(time) if self.is_silent(&image, config, id, (&host, port), time).await => {
                "broker is silent; fencing it"
            }
            _ => return,
        };
        tracing::info!(broker = id.0, broker_epoch, host, port, "{reason}");
        let gone = ProcessGone { broker: id, broker_epoch };
        if let Err(rejection) = quorum.submit_for_peer(gone).await.flatten() {
            tracing::info!(broker = id.0, ?rejection, "broker was not fenced");
        }
    }

    async fn is_silent(
        &self,
        image: &MetadataImage,
        config: &Config,
        id: NodeId,
        (host, port): (&str, u16),
        time: Duration,
    ) -> bool {
        let heard = |id: NodeId| self.heard.lock().get(&id).copied();
        let before = heard(id);
        let mut witnesses = Vec::from_iter(others(image, config).filter(|it| it.id != id));
        witnesses.sort_by_cached_key(|it| std::cmp::Reverse(heard(it.id)));
        let addresses = witnesses.into_iter().filter_map(|it| address(config, image, registration(it)));
        let probes = addresses.take(WITNESSES_MAX).map(async |(host, port)| react(&host, port, time).await);
        let (reaction, of_witnesses) = join(react(host, port, time), join_all(probes)).await;
        reaction == Reaction::Silent && of_witnesses.contains(&Reaction::Responds) && heard(id) == before
    }
}

/// Returns all unfenced brokers except this node.
fn others<'a>(image: &'a MetadataImage, config: &'a Config) -> impl Iterator<Item = &'a BrokerImage> {
    image.brokers().filter(|broker| !broker.fenced && broker.id != config.node_id)
}

fn registration(broker: &BrokerImage) -> RegistrationId {
    RegistrationId { broker: broker.id, epoch: broker.epoch }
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

#[cfg(test)]
mod tests {
    use milena_core::metadata::MetadataLoader;
    use milena_protocol::Offset;
    use milena_protocol::messages::metadata_records::RegisterBrokerRecord;
    use milena_protocol::messages::metadata_records::register_broker_record::BrokerEndpoint;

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
}
