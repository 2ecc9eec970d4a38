//! The broker lifecycle (KIP-631) as a pure state machine.
//!
//! | from | trigger | to |
//! |---|---|---|
//! | not running | [`Input::Start`] | starting: retries registration until the controller accepts it |
//! | starting | [`Input::CaughtUp`]: the broker has replayed its own registration | recovery |
//! | recovery | the logs are open ([`Input::Ready`]) and a heartbeat response unfences the broker | running |
//! | running | [`Input::Stop`], and other brokers can take over | pending controlled shutdown |
//! | not running, starting, recovery, or running without other brokers | [`Input::Stop`] | shutting down |
//! | pending controlled shutdown | the controller allows it, no response, timeout, or a second stop | shutting down |
//! | starting | not registered within `initial.broker.registration.timeout.ms` | shutting down, failed |
//!
//! `step(now, input)` returns at most one [`Output`]. Only one request to the controller is in flight at a time. Heartbeats are
//! sent every `broker.heartbeat.interval.ms`, and immediately when the broker's state or the active controller changes. If the
//! controller no longer knows the registration (BROKER_ID_NOT_REGISTERED, STALE_BROKER_EPOCH), the broker registers again with
//! the same incarnation id, in any state.
//!
//! Differences: Apache Kafka's `BrokerLifecycleManager` polls with heartbeats every 10 ms to learn when the broker has caught up.
//! Kafka registers again only when the broker's registration is missing from the metadata.

use std::collections::BTreeSet;

use milena_protocol::{ErrorCode, Timestamp, Uuid};

/// The backoff before a registration or shutdown request is retried. The heartbeat interval is used if it is shorter.
const RETRY_PAUSE_MS: i64 = 500;
/// The heartbeat interval during a controlled shutdown.
const CONTROLLED_SHUTDOWN_PAUSE_MS: i64 = 50;

/// The lifecycle timeouts of a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings {
    /// `broker.heartbeat.interval.ms`.
    pub heartbeat_interval_ms: i64,
    /// `initial.broker.registration.timeout.ms`.
    pub registration_timeout_ms: i64,
    /// The maximum time to wait for leaderships to move before shutting down, in milliseconds.
    pub controlled_shutdown_timeout_ms: i64,
}

/// The lifecycle state of a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum State {
    /// The broker has not contacted the controller yet.
    #[default]
    NotRunning,
    /// The broker registers and catches up with the metadata.
    Starting,
    /// The broker is fenced and opens its logs.
    Recovery,
    /// The broker serves clients.
    Running,
    /// The broker keeps serving until its leaderships have moved to other brokers.
    PendingControlledShutdown,
    /// The broker no longer contacts the controller.
    ShuttingDown,
}

/// An event for the lifecycle state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    /// The process starts.
    Start,
    /// The broker has replayed its own registration record.
    CaughtUp,
    /// The logs are open, so the broker requests to be unfenced.
    Ready,
    /// A log directory has failed permanently.
    LogDirFailed(Uuid),
    /// The broker's registration data has changed.
    RegistrationChanged,
    /// The active controller needs a heartbeat from this broker now. Either the controller is new, or another broker's controlled
    /// shutdown waits until all brokers have seen the new leaders.
    HeartbeatNeeded,
    /// The process was asked to stop.
    Stop {
        /// Whether other brokers could take over the leaderships.
        has_others: bool,
    },
    /// The response to a registration: the broker epoch or an error.
    Registered(Result<i64, ErrorCode>),
    /// The response to a heartbeat.
    Heartbeat(Result<HeartbeatResponse, ErrorCode>),
    /// The request got no response.
    NoResponse,
    /// The deadline was reached.
    Deadline,
}

/// The controller's response to a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeartbeatResponse {
    /// True if the broker is fenced: it must not lead partitions and is not advertised to clients.
    pub is_fenced: bool,
    /// True if the broker's leaderships have moved, and the other brokers have seen the changes.
    pub should_shut_down: bool,
}

/// An action that the caller must perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Sends a registration. Report the result with [`Input::Registered`] or [`Input::NoResponse`].
    Register {
        /// The broker epoch of the previous registration, if this process has registered before.
        epoch_before: Option<i64>,
    },
    /// Sends a heartbeat. Report the result with [`Input::Heartbeat`] or [`Input::NoResponse`].
    Heartbeat(Heartbeat),
    /// Exits the process, because the broker could not register.
    Fail,
}

/// The content of a heartbeat request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Heartbeat {
    /// The epoch of the registration.
    pub broker_epoch: i64,
    /// True if the broker is not ready to lead.
    pub want_fence: bool,
    /// True if the broker requests a controlled shutdown.
    pub want_shut_down: bool,
    /// Log directories that failed.
    pub offline_log_dirs: BTreeSet<Uuid>,
}

/// The lifecycle state machine of one broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lifecycle {
    settings: Settings,
    state: State,
    /// The broker epoch from the last successful registration.
    epoch: Option<i64>,
    /// Whether the controller is believed to have the current registration.
    is_registered: bool,
    /// True if the registration data changed after the last request was sent.
    is_request_outdated: bool,
    is_ready: bool,
    offline_log_dirs: BTreeSet<Uuid>,
    in_flight: bool,
    /// True if the state changed while a request was in flight. The next request is then sent immediately.
    has_changes: bool,
    next_request_at: Option<Timestamp>,
    /// During startup, the deadline for the first registration. During a controlled shutdown, the deadline for that shutdown.
    timeout_at: Option<Timestamp>,
}

impl Lifecycle {
    /// Creates the state machine of a broker that has not started.
    pub fn new(settings: Settings) -> Self {
        Self {
            settings,
            state: State::NotRunning,
            epoch: None,
            is_registered: false,
            is_request_outdated: false,
            is_ready: false,
            offline_log_dirs: BTreeSet::new(),
            in_flight: false,
            has_changes: false,
            next_request_at: None,
            timeout_at: None,
        }
    }

    /// Returns the current state.
    pub fn state(&self) -> State {
        self.state
    }

    /// Returns the epoch of the last registration, or `None` before the first.
    pub fn epoch(&self) -> Option<i64> {
        self.epoch
    }

    /// Returns the time at which [`Input::Deadline`] is due.
    pub fn next_deadline(&self) -> Option<Timestamp> {
        let request_at = self.next_request_at.filter(|_| !self.in_flight);
        request_at.into_iter().chain(self.timeout_at).min()
    }

    /// Handles one input and returns the next action, if any.
    pub fn step(&mut self, now: Timestamp, input: Input) -> Option<Output> {
        match input {
            Input::Start => self.start(now),
            Input::CaughtUp if self.state == State::Starting => self.state = State::Recovery,
            Input::CaughtUp => {}
            Input::Ready => {
                self.is_ready = true;
                self.send_soon(now);
            }
            Input::LogDirFailed(id) => {
                if self.offline_log_dirs.insert(id) {
                    self.send_soon(now);
                }
            }
            Input::RegistrationChanged => {
                (self.is_registered, self.is_request_outdated) = (false, true);
                self.send_soon(now);
            }
            Input::HeartbeatNeeded => self.send_soon(now),
            Input::Stop { has_others } => self.stop(now, has_others),
            Input::Registered(result) => self.on_registered(now, result),
            Input::Heartbeat(result) => self.on_heartbeat(now, result),
            // Stop without a retry. When the whole cluster shuts down, the controllers may stop before the last brokers do.
            Input::NoResponse if self.state == State::PendingControlledShutdown => self.shut_down(),
            Input::NoResponse => self.fail(now),
            Input::Deadline => {}
        }
        if self.has_timed_out(now) {
            let never_registered = self.epoch.is_none();
            self.shut_down();
            return never_registered.then_some(Output::Fail);
        }
        self.next_request(now)
    }

    /// Restarts the timeout of the first registration, because the broker waits for a known reason.
    pub fn extend_registration(&mut self, now: Timestamp) {
        if let (State::Starting, Some(at)) = (self.state, &mut self.timeout_at) {
            *at = now.plus_ms(self.settings.registration_timeout_ms);
        }
    }

    fn start(&mut self, now: Timestamp) {
        self.state = State::Starting;
        self.timeout_at = Some(Timestamp(now.0.saturating_add(self.settings.registration_timeout_ms)));
        self.next_request_at = Some(now);
    }

    fn stop(&mut self, now: Timestamp, has_others: bool) {
        if self.state != State::Running || !has_others {
            return self.shut_down();
        }
        self.state = State::PendingControlledShutdown;
        let timeout_ms = self.settings.controlled_shutdown_timeout_ms;
        self.timeout_at = Some(Timestamp(now.0.saturating_add(timeout_ms)));
        self.send_soon(now);
    }

    fn shut_down(&mut self) {
        self.state = State::ShuttingDown;
        (self.next_request_at, self.timeout_at) = (None, None);
    }

    fn on_registered(&mut self, now: Timestamp, result: Result<i64, ErrorCode>) {
        match result {
            Ok(epoch) => {
                if self.epoch.is_none() {
                    self.timeout_at = None;
                }
                self.epoch = Some(epoch);
                self.is_registered = !self.is_request_outdated;
                self.schedule_next(now, 0);
            }
            Err(_) => self.fail(now),
        }
    }

    fn on_heartbeat(&mut self, now: Timestamp, result: Result<HeartbeatResponse, ErrorCode>) {
        let response = match result {
            Ok(response) => response,
            Err(code) => {
                if matches!(code, ErrorCode::StaleBrokerEpoch | ErrorCode::BrokerIdNotRegistered) {
                    self.is_registered = false;
                }
                return self.fail(now);
            }
        };
        match self.state {
            State::Recovery if self.is_ready && !response.is_fenced => self.state = State::Running,
            State::PendingControlledShutdown if response.should_shut_down => return self.shut_down(),
            _ => {}
        }
        let pause_ms = match self.state {
            State::PendingControlledShutdown => CONTROLLED_SHUTDOWN_PAUSE_MS,
            _ => self.settings.heartbeat_interval_ms,
        };
        self.schedule_next(now, pause_ms);
    }

    /// Schedules a retry after a failed request. Pending changes do not shorten the backoff.
    fn fail(&mut self, now: Timestamp) {
        self.has_changes = false;
        let interval_ms = self.settings.heartbeat_interval_ms;
        let is_quick = !self.is_registered || self.state == State::PendingControlledShutdown;
        self.schedule_next(now, if is_quick { interval_ms.min(RETRY_PAUSE_MS) } else { interval_ms });
    }

    fn schedule_next(&mut self, now: Timestamp, pause_ms: i64) {
        let pause_ms = if std::mem::take(&mut self.has_changes) { 0 } else { pause_ms };
        self.in_flight = false;
        if self.state != State::ShuttingDown {
            self.next_request_at = Some(Timestamp(now.0.saturating_add(pause_ms)));
        }
    }

    /// Makes the next request due immediately, or as soon as the request in flight completes.
    fn send_soon(&mut self, now: Timestamp) {
        if self.in_flight {
            self.has_changes = true;
        } else if self.next_request_at.is_some() {
            self.next_request_at = Some(now);
        }
    }

    fn has_timed_out(&self, now: Timestamp) -> bool {
        self.timeout_at.is_some_and(|end| now >= end)
    }

    fn next_request(&mut self, now: Timestamp) -> Option<Output> {
        if self.in_flight || self.next_request_at.is_none_or(|at| now < at) {
            return None;
        }
        (self.in_flight, self.is_request_outdated, self.next_request_at) = (true, false, None);
        match self.epoch.filter(|_| self.is_registered) {
            None => Some(Output::Register { epoch_before: self.epoch }),
            Some(broker_epoch) => Some(Output::Heartbeat(Heartbeat {
                broker_epoch,
                want_fence: !self.is_ready,
                want_shut_down: self.state == State::PendingControlledShutdown,
                offline_log_dirs: self.offline_log_dirs.clone(),
            })),
        }
    }
}

#[cfg(test)]
mod tests;
