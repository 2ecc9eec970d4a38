//! The broker's membership in the cluster. Runs the `core::lifecycle` state machine and sends its registrations and heartbeats to
//! the active controller.
//!
//! It uses a dedicated thread and connection, so that neither a stalled disk nor another slow request can delay a heartbeat.
//! [`Lifecycle::join`] registers the broker, [`Lifecycle::ready`] gets it unfenced, and [`Lifecycle::leave`] moves its
//! leaderships to other brokers while clients are still served.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use futures::future::BoxFuture;
use milena_core::clamp;
use milena_core::config::broker::{quorum, server};
use milena_core::controller::{FAST_FENCING_FEATURE, has_fast_fencing};
use milena_core::lifecycle::{
    Heartbeat, HeartbeatResponse, Input, Lifecycle as Machine, Output, Settings, State,
};
use milena_core::metadata::{BrokerImage, MetadataImage};
use milena_protocol::messages::broker_heartbeat::BrokerHeartbeatRequest;
use milena_protocol::messages::broker_registration::{BrokerRegistrationRequest, Feature, Listener};
use milena_protocol::{ErrorCode, NodeId, Offset, Timestamp, Uuid};
use milena_storage::BrokerRun;
use milena_sync::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::config::Config;
use crate::membership::advertised::Advertised;
use crate::membership::failure_detector::FAST_HEARTBEAT_MS;
use crate::membership::registration::{Incarnation, config_features, features, range, registration};
use crate::membership::unreplicated::UnreplicatedWrites;
use crate::quorum::QuorumHandle;
use crate::replica::registry::Partitions;
use crate::rpc::controller_channel::ControllerChannel;
use crate::runtime::task;

/// Capacity of the lifecycle thread's input queue.
const INPUTS_MAX: usize = 16;
/// Maximum wait for leaderships to move during a controlled shutdown.
const CONTROLLED_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a broker that is shutting down searches for a controller. Long enough for an election, but short enough not to delay
/// the shutdown much.
const SHUTDOWN_HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a broker that is shutting down waits for the response to its first registration.
const SHUTDOWN_REGISTRATION_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between attempts to write the run marker before the registration. They continue until the disk has space.
const MARKER_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The lifecycle status that the thread publishes.
#[derive(Debug, Clone, Copy, Default)]
struct Status {
    state: State,
    epoch: Option<i64>,
    failed: bool,
}

/// Handle to the lifecycle thread.
pub(crate) struct Lifecycle {
    node_id: NodeId,
    inputs: mpsc::Sender<Input>,
    status: watch::Receiver<Status>,
    thread_channels: Mutex<Option<ThreadChannels>>,
    pub(crate) unreplicated: Arc<UnreplicatedWrites>,
}

/// The channel ends that the thread takes over when it starts.
struct ThreadChannels {
    inbox: mpsc::Receiver<Input>,
    status: watch::Sender<Status>,
}

/// The state of the lifecycle thread.
struct Member {
    registration: BrokerRegistrationRequest,
    /// See [`config_features`].
    config_features: Vec<Feature>,
    addresses: Advertised,
    settings: Settings,
    unreplicated: Arc<UnreplicatedWrites>,
    has_fast_heartbeats: bool,
    /// True if the registration must have [`FAST_FENCING_FEATURE`].
    wants_fast_fencing: AtomicBool,
    /// How long each request keeps searching for a controller.
    request_timeout: Duration,
    quorum: QuorumHandle,
    controller: ControllerChannel,
    partitions: Partitions,
}

impl Lifecycle {
    /// Creates the handle of a broker that is not registered yet.
    pub(crate) fn new(config: &Config) -> Self {
        let (inputs, inbox) = mpsc::channel(INPUTS_MAX);
        let (sender, status) = watch::channel(Status::default());
        Self {
            node_id: config.node_id,
            inputs,
            status,
            thread_channels: Mutex::new(Some(ThreadChannels { inbox, status: sender })),
            unreplicated: Arc::new(UnreplicatedWrites::new(session_timeout(config))),
        }
    }

    /// Returns the broker's lifecycle state.
    pub(crate) fn state(&self) -> State {
        self.status.borrow().state
    }

    /// Returns the broker epoch, or -1 before the broker is registered.
    pub(crate) fn epoch(&self) -> i64 {
        self.status.borrow().epoch.unwrap_or(-1)
    }

    /// Registers the broker and the directories of `partitions` with the active controller. Returns the first image that contains
    /// the registration. Call it only once.
    pub(crate) async fn join(
        &self,
        config: &Config,
        quorum: &QuorumHandle,
        controller: &ControllerChannel,
        partitions: &Partitions,
    ) -> anyhow::Result<Arc<MetadataImage>> {
        // The controller waits for the bucket without a limit, so the timeout of the registration must start afterwards.
        if config.restores() && quorum.committed().features().is_empty() {
            tracing::info!("waiting for the cluster's metadata from the controller");
            quorum.committed_where(|image| !image.features().is_empty()).await;
        }
        // The registration replaces the epoch that shows an old directory.
        let limit = clamp::millis(settings(config).registration_timeout_ms);
        while partitions.has_intact_dir() && tokio::time::timeout(limit, quorum.loaded()).await.is_err() {
            ensure!(is_waiting(quorum), UNREGISTERED);
        }
        partitions.compare_runs(quorum.committed().broker(self.node_id));
        let online = partitions.dirs().iter().filter(|dir| dir.is_online());
        let incarnation = Incarnation::after(partitions.last_run(), online.map(|dir| dir.id).collect());
        let (node_id, incarnation_id) = (self.node_id, incarnation.id);
        let new_run =
            BrokerRun { broker_epoch: incarnation.previous_epoch, registers_as: Some(incarnation_id) };
        // The only broker does not wait, because no other replica can be elected in its place.
        let is_alone = || quorum.committed().brokers().map(|broker| broker.id).eq([node_id]);
        while !partitions.mark_run(new_run).await && !is_alone() {
            tokio::time::sleep(MARKER_RETRY_PAUSE).await;
        }
        let registration = registration(config, quorum, incarnation);
        self.run(Member {
            registration,
            config_features: config_features(config),
            addresses: Advertised::follow(config)?,
            settings: settings(config),
            unreplicated: self.unreplicated.clone(),
            has_fast_heartbeats: has_fast_heartbeats(config),
            wants_fast_fencing: has_fast_heartbeats(config).into(),
            request_timeout: session_timeout(config),
            quorum: quorum.clone(),
            controller: controller.with_separate_connection(),
            partitions: partitions.clone(),
        })?;
        self.send(Input::Start).await;
        let is_known = |broker: &BrokerImage| broker.incarnation_id == incarnation_id;
        let image = quorum.committed_where(|image| image.broker(node_id).is_some_and(is_known)).await;
        // The controller has removed the feature if the previous process took such writes.
        let has_lost_feature =
            has_fast_heartbeats(config) && !image.broker(node_id).is_some_and(has_fast_fencing);
        if has_lost_feature {
            self.unreplicated.record();
        }
        self.send(Input::CaughtUp).await;
        if has_lost_feature {
            // The only broker takes it back.
            self.send(Input::RegistrationChanged).await;
        }
        self.status.clone().wait_for(|status| status.epoch.is_some()).await.context(ENDED)?;
        partitions.mark_run(BrokerRun::registered(self.epoch())).await;
        let epoch = self.epoch();
        if has_registration(&image, node_id, epoch) {
            return Ok(image);
        }
        // A reused incarnation id also matches an image from before a run of Apache Kafka. That image lacks the newer logs.
        Ok(quorum.committed_where(|image| has_registration(image, node_id, epoch)).await)
    }

    /// Reports a permanently failed log directory to the controller.
    pub(crate) async fn dir_failed(&self, id: Uuid) {
        self.send(Input::LogDirFailed(id)).await;
    }

    /// Requests unfencing. Completes once the broker has applied the metadata that shows it as unfenced.
    pub(crate) async fn ready(&self, quorum: &QuorumHandle) -> anyhow::Result<()> {
        quorum.applied(Offset(self.epoch() + 1)).await;
        self.send(Input::Ready).await;
        self.status.clone().wait_for(|status| status.state >= State::Running).await.context(ENDED)?;
        let is_served = |broker: &BrokerImage| !broker.fenced;
        let image = quorum.committed_where(|image| image.broker(self.node_id).is_some_and(is_served)).await;
        quorum.applied(image.next_offset()).await;
        Ok(())
    }

    /// Runs the controlled shutdown, which moves leaderships to other brokers. Completes when the broker may close its listeners.
    /// Has a time limit.
    pub(crate) async fn leave(&self, config: &Config, image: &MetadataImage) {
        let could_lead = |broker: &BrokerImage| !broker.fenced && !broker.in_controlled_shutdown;
        let others = image.brokers().filter(|broker| broker.id != self.node_id);
        let is_enabled = config.properties.boolean(&server::CONTROLLED_SHUTDOWN_ENABLE);
        let has_others = is_enabled && others.into_iter().any(could_lead);
        self.send(Input::Stop { has_others }).await;
        let has_thread = self.thread_channels.lock().is_none();
        let has_left = |status: &Status| !has_thread || status.state == State::ShuttingDown;
        self.status.clone().wait_for(has_left).await.ok();
    }

    /// Returns an error if the registration fails or the lifecycle thread exits unexpectedly. Otherwise never completes.
    pub(crate) async fn failed(&self) -> anyhow::Error {
        match self.status.clone().wait_for(|status| status.failed).await {
            Ok(_) => anyhow!(UNREGISTERED),
            Err(_) if self.state() == State::ShuttingDown => std::future::pending().await,
            Err(_) => anyhow!(ENDED),
        }
    }

    async fn send(&self, input: Input) {
        // Sending fails only if the lifecycle thread has exited, and then the input is no longer needed.
        self.inputs.send(input).await.ok();
    }

    fn run(&self, member: Member) -> anyhow::Result<()> {
        let channels = self.thread_channels.lock().take();
        let ThreadChannels { inbox, status } = channels.context("this broker has joined already")?;
        task::run_on_dedicated_thread("lifecycle", member.run(inbox, status))
            .context("start the lifecycle thread")
    }
}

const ENDED: &str = "the broker heartbeat thread exited";
const UNREGISTERED: &str = "unable to register with the controller quorum";

/// Returns true while the node waits for an admin, and therefore does not exit.
fn is_waiting(quorum: &QuorumHandle) -> bool {
    quorum.blocked_reason().or_else(|| quorum.restricted_vote()).is_some()
}

impl Member {
    async fn run(self, mut inbox: mpsc::Receiver<Input>, status: watch::Sender<Status>) {
        let started = Instant::now();
        let now = || Timestamp(i64::try_from(started.elapsed().as_millis()).unwrap_or(i64::MAX));
        let mut machine = Machine::new(self.settings);
        let mut in_flight: Option<BoxFuture<'_, Input>> = None;
        let (mut addresses, mut is_current) = (self.addresses.clone(), false);
        let (mut leader, mut applied) = (self.quorum.leader(), self.quorum.applied_ends());
        while machine.state() != State::ShuttingDown {
            let due = machine.next_deadline().map(|due| Instant::now() + clamp::millis(due.ms_since(now())));
            let input = if self.choose_fencing() {
                Input::RegistrationChanged
            } else {
                tokio::select! {
                    Some(input) = inbox.recv() => input,
                    Ok(()) = leader.changed() => match leader.borrow_and_update().id {
                        Some(_) => Input::HeartbeatNeeded,
                        None => continue,
                    },
                    Ok(()) = applied.changed() => {
                        let image = self.quorum.image();
                        let was_current = std::mem::replace(&mut is_current, self.is_current(&image));
                        // A registration on an abandoned connection can arrive after a newer one.
                        if was_current && !is_current {
                            Input::RegistrationChanged
                        } else if image.brokers().any(is_leaving) {
                            Input::HeartbeatNeeded
                        } else {
                            continue;
                        }
                    }
                    () = addresses.changed() => Input::RegistrationChanged,
                    response = next_response(&mut in_flight) => response,
                    () = until(due) => Input::Deadline,
                    () = self.unreplicated.began.notified() => continue,
                }
            };
            if is_waiting(&self.quorum) {
                machine.extend_registration(now());
            }
            let before = machine.state();
            let output = machine.step(now(), input);
            finish_registration(&mut machine, &mut in_flight, now()).await;
            let (state, epoch) = (machine.state(), machine.epoch());
            if state != before {
                tracing::info!(from = ?before, to = ?state, "broker state changed");
            }
            let failed = output == Some(Output::Fail);
            status.send_replace(Status { state, epoch, failed });
            match output {
                Some(Output::Register { epoch_before }) => {
                    in_flight = Some(Box::pin(self.register(epoch_before, state)))
                }
                Some(Output::Heartbeat(heartbeat)) => in_flight = Some(Box::pin(self.heartbeat(heartbeat))),
                Some(Output::Fail) | None => {}
            }
        }
    }

    /// Decides whether this broker may be fenced as silent, and returns true if that has changed. The only broker never is.
    fn choose_fencing(&self) -> bool {
        let image = self.quorum.image();
        let is_alone = self.quorum.committed().brokers().nth(1).is_none();
        let is_fast = self.has_fast_heartbeats && (is_alone || !self.unreplicated.are_recent(Instant::now()));
        self.unreplicated.set_safe(is_alone || !is_fast && !self.own(&image).is_some_and(has_fast_fencing));
        self.wants_fast_fencing.swap(is_fast, Ordering::Relaxed) != is_fast
    }

    /// Returns the registration of this process.
    fn own<'a>(&self, image: &'a MetadataImage) -> Option<&'a BrokerImage> {
        let own = image.broker(NodeId(self.registration.broker_id));
        own.filter(|own| own.incarnation_id == self.registration.incarnation_id)
    }

    /// Returns false if `image` has an outdated registration of this process.
    fn is_current(&self, image: &MetadataImage) -> bool {
        self.own(image).is_none_or(|own| {
            let is_listed = |it: &Listener| {
                own.endpoint(&it.name).is_some_and(|at| at.host == it.host && at.port == it.port)
            };
            self.addresses.apply(&self.registration.listeners).iter().all(is_listed)
                && self.addresses.rack().is_none_or(|rack| own.rack == Some(rack))
                && has_fast_fencing(own) == self.wants_fast_fencing.load(Ordering::Relaxed)
        })
    }

    async fn register(&self, epoch_before: Option<i64>, state: State) -> Input {
        let mut request = self.registration.clone();
        request.features = features(&self.quorum.committed(), &self.config_features);
        let is_fast = self.wants_fast_fencing.load(Ordering::Relaxed);
        request.features.extend(is_fast.then(|| range(FAST_FENCING_FEATURE.into(), 0, 1)));
        // A failed directory stays in the list until a heartbeat has reported it, because only that changes the leaders.
        if let Some(own) = self.own(&self.quorum.committed()) {
            let is_online = |id| self.partitions.dirs().iter().any(|it| it.id == id && it.is_online());
            request.log_dirs.retain(|id| is_online(*id) || own.log_dirs.contains(id));
        }
        request.rack = request.rack.or(self.addresses.rack());
        request.listeners = self.addresses.apply(&request.listeners);
        // A broker that registers again without a restart has lost no data. It reports this by sending the epoch that it had so
        // far. That also makes the controller accept its features, so `join` must have read the registration first.
        let known_epoch = epoch_before.filter(|_| state > State::Starting);
        request.previous_broker_epoch = known_epoch.unwrap_or(request.previous_broker_epoch);
        match self.controller.send_within(&request, self.request_timeout).await {
            Ok(response) if response.error_code == 0 => {
                let broker_epoch = response.broker_epoch;
                tracing::info!(broker_epoch, "broker registered with the controller");
                if epoch_before.is_some() {
                    drop(self.partitions.mark_run(BrokerRun::registered(broker_epoch)));
                }
                Input::Registered(Ok(broker_epoch))
            }
            Ok(response) => {
                let code = ErrorCode::from(response.error_code);
                if code == ErrorCode::DuplicateBrokerRegistration {
                    tracing::info!(
                        "the session of the previous process with this node.id has not expired yet; waiting for that, which takes \
                         broker.session.timeout.ms unless that process still runs"
                    );
                } else {
                    tracing::warn!(%code, "the controller rejected the broker registration; retrying");
                }
                Input::Registered(Err(code))
            }
            Err(error) => no_response(&error),
        }
    }

    async fn heartbeat(&self, heartbeat: Heartbeat) -> Input {
        let timeout =
            if heartbeat.want_shut_down { SHUTDOWN_HEARTBEAT_TIMEOUT } else { self.request_timeout };
        let request = BrokerHeartbeatRequest {
            broker_id: self.registration.broker_id,
            broker_epoch: heartbeat.broker_epoch,
            current_metadata_offset: self.quorum.applied_end().0 - 1,
            want_fence: heartbeat.want_fence,
            want_shut_down: heartbeat.want_shut_down,
            offline_log_dirs: heartbeat.offline_log_dirs.into_iter().collect(),
            cordoned_log_dirs: Some(self.partitions.cordoned()),
        };
        match self.controller.send_within(&request, timeout).await {
            Ok(response) if response.error_code == 0 => {
                let (is_fenced, should_shut_down) = (response.is_fenced, response.should_shut_down);
                Input::Heartbeat(Ok(HeartbeatResponse { is_fenced, should_shut_down }))
            }
            Ok(response) => {
                let code = ErrorCode::from(response.error_code);
                tracing::warn!(%code, "the controller rejected a heartbeat");
                Input::Heartbeat(Err(code))
            }
            Err(error) => no_response(&error),
        }
    }
}

fn is_leaving(broker: &BrokerImage) -> bool {
    broker.in_controlled_shutdown && !broker.fenced
}

fn no_response(error: &milena_client::ClientError) -> Input {
    tracing::warn!(%error, "no response from any controller");
    Input::NoResponse
}

/// Waits for the response to the in-flight request and clears the slot. Never completes if the slot is empty. Cancel safe.
async fn next_response(in_flight: &mut Option<BoxFuture<'_, Input>>) -> Input {
    let Some(pending) = in_flight else { return std::future::pending().await };
    let response = pending.await;
    *in_flight = None;
    response
}

/// At a shutdown, waits briefly for a registration in flight, so that the shutdown stores the new broker epoch. Otherwise a start
/// after a reboot or a remount would register as after a power loss.
async fn finish_registration(
    machine: &mut Machine,
    in_flight: &mut Option<BoxFuture<'_, Input>>,
    now: Timestamp,
) {
    if (machine.state(), machine.epoch()) == (State::ShuttingDown, None)
        && let Some(request) = in_flight.take()
        && let Ok(response) = tokio::time::timeout(SHUTDOWN_REGISTRATION_TIMEOUT, request).await
    {
        machine.step(now, response);
    }
}

async fn until(due: Option<Instant>) {
    match due {
        Some(due) => tokio::time::sleep_until(due).await,
        None => std::future::pending().await,
    }
}

fn settings(config: &Config) -> Settings {
    let ms = |key| i64::from(config.properties.int(key));
    Settings {
        heartbeat_interval_ms: match has_fast_heartbeats(config) {
            true => FAST_HEARTBEAT_MS,
            false => ms(&quorum::BROKER_HEARTBEAT_INTERVAL_MS),
        },
        registration_timeout_ms: ms(&quorum::INITIAL_BROKER_REGISTRATION_TIMEOUT_MS),
        controlled_shutdown_timeout_ms: i64::try_from(CONTROLLED_SHUTDOWN_TIMEOUT.as_millis())
            .unwrap_or(i64::MAX),
    }
}

fn has_fast_heartbeats(config: &Config) -> bool {
    config.properties.explicit(&quorum::BROKER_HEARTBEAT_INTERVAL_MS).is_none()
}

fn session_timeout(config: &Config) -> Duration {
    let ms = config.properties.int(&quorum::BROKER_SESSION_TIMEOUT_MS);
    clamp::millis(ms)
}

/// Returns true if `image` contains the registration with `epoch`, or a later one.
fn has_registration(image: &MetadataImage, node_id: NodeId, epoch: i64) -> bool {
    image.broker(node_id).is_some_and(|broker| broker.epoch >= epoch)
}

#[cfg(test)]
mod tests {
    use milena_protocol::messages::metadata_records::RegisterBrokerRecord;

    use super::*;

    #[test]
    fn earlier_registration_of_the_same_incarnation_does_not_count() {
        let mut image = MetadataImage::default();
        for broker_epoch in 0..3 {
            let record = RegisterBrokerRecord { broker_id: 1, broker_epoch, ..Default::default() };
            image.replay(Offset(broker_epoch), &record.into()).unwrap();
            assert_eq!(has_registration(&image, NodeId(1), 1), broker_epoch > 0);
        }
    }

    #[tokio::test]
    async fn shutdown_waits_briefly_for_the_epoch_of_a_registration() {
        for epoch in [Some(7), None] {
            let mut machine = Machine::new(Settings {
                heartbeat_interval_ms: 2_000,
                registration_timeout_ms: 60_000,
                controlled_shutdown_timeout_ms: 30_000,
            });
            machine.step(Timestamp(0), Input::Start);
            machine.step(Timestamp(1), Input::Stop { has_others: true });
            let response = Box::pin(async move {
                tokio::task::yield_now().await;
                let Some(epoch) = epoch else { return std::future::pending().await };
                Input::Registered(Ok(epoch))
            });
            finish_registration(&mut machine, &mut Some(response), Timestamp(1)).await;
            assert_eq!((machine.state(), machine.epoch()), (State::ShuttingDown, epoch));
        }
    }
}
