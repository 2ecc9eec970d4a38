//! Client quotas: limits each client's usage of this broker and computes its throttle time (KIP-13, KIP-124, KIP-219).
//!
//! The response is sent immediately and contains the throttle time. The connection is muted for that time. If no quota is
//! configured, a request costs only one flag check per quota type.
//!
//! | quota | measured value | effect when exceeded |
//! |---|---|---|
//! | `producer_byte_rate` | bytes of Produce requests | the connection is muted |
//! | `consumer_byte_rate` | bytes of fetched records | the response is empty and the connection is muted |
//! | `request_percentage` | time of the connection's polls | the connection is muted for at most one window |
//! | `controller_mutation_rate` | counted by the active controller | the connection is muted for the controller's throttle time |
//!
//! Requests from this process, requests from other nodes, and authentication requests are exempt.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use milena_core::clamp;
use milena_core::config::Properties;
use milena_core::config::broker::server;
use milena_core::metadata::{ClientQuotas, MetadataDelta, MetadataImage};
use milena_core::quota::{Account, Accounts, Kind, Limit, Limits, QuotaKey};
use milena_protocol::Timestamp;
use milena_sync::Mutex;
use tokio::sync::watch;

use crate::request::RequestContext;
use crate::request::session::AuthState;

/// One percent of a second, in nanoseconds.
const NS_PER_PERCENT: f64 = 1e7;

/// The quotas of all types, and the clients' usage.
pub(crate) struct Quotas {
    produced: Quota,
    fetched: Quota,
    time: Quota,
    /// The `controller_mutation_rate` quota. It counts only throttle times, because the controller counts the usage.
    mutations: Quota,
    current: watch::Sender<ClientQuotas>,
}

/// The limits and the usage of one quota type.
pub(crate) struct Quota {
    kind: Kind,
    is_set: AtomicBool,
    limits: ArcSwap<Limits>,
    accounts: Mutex<Accounts<QuotaKey>>,
    burst_ms: i64,
    pause_ms_max: i64,
    started: Instant,
}

impl Quotas {
    pub(crate) fn new(properties: &Properties) -> Self {
        let windows = i64::from(properties.int(&server::QUOTA_WINDOW_NUM));
        let window_ms = i64::from(properties.int(&server::QUOTA_WINDOW_SIZE_SECONDS)).saturating_mul(1000);
        let burst_ms = (windows - 1).saturating_mul(window_ms);
        let quota = |kind, pause_ms_max| Quota::new(kind, burst_ms, pause_ms_max);
        // The throttle time field of a response is an `i32`.
        let field_max = i64::from(i32::MAX);
        Self {
            produced: quota(Kind::Produced, field_max),
            fetched: quota(Kind::Fetched, field_max),
            time: quota(Kind::Time, window_ms.min(field_max)),
            mutations: quota(Kind::Mutations, field_max),
            current: watch::Sender::default(),
        }
    }

    /// Applies the quotas of `image` if they have changed.
    pub(crate) fn apply(&self, delta: &MetadataDelta, image: &MetadataImage) {
        if delta.quotas_changed {
            self.all().iter().for_each(|quota| quota.set(image.quotas()));
            self.current.send_replace(image.quotas().clone());
        }
    }

    /// Returns a receiver that is notified of every quota change.
    pub(crate) fn subscribe(&self) -> watch::Receiver<ClientQuotas> {
        self.current.subscribe()
    }

    /// Returns the quotas of all types.
    pub(crate) fn all(&self) -> [&Quota; 4] {
        [&self.produced, &self.fetched, &self.time, &self.mutations]
    }

    /// Returns true if any `request_percentage` quota is set.
    pub(crate) fn has_time_quota(&self) -> bool {
        self.time.is_set.load(Ordering::Relaxed)
    }

    /// Returns the maximum size of one fetch. A larger fetch could never fit into the client's quota.
    pub(crate) fn fetch_bytes_max(&self, context: &RequestContext) -> usize {
        self.fetched.find(context).map_or(usize::MAX, |(_, limit)| limit.room() as usize)
    }

    /// Charges fetched records to the client's quota if they fit into it.
    ///
    /// # Errors
    /// Returns the throttle time in milliseconds if the records do not fit.
    pub(crate) fn fetched(&self, context: &RequestContext, bytes: usize) -> Result<(), i32> {
        let Some((quota_key, limit)) = self.fetched.find(context).filter(|_| bytes > 0) else {
            return Ok(());
        };
        let result = self.fetched.charge(quota_key, |now, account| {
            let result = account.bucket.take_if_room(now, bytes as f64, limit);
            match result {
                Ok(()) => account.total += bytes as f64,
                Err(pause_ms) => account.record_pause(pause_ms),
            }
            result
        });
        result.map_err(milliseconds)
    }

    /// Charges the records of a ShareFetch and returns the throttle time. The records are always sent, because the member has
    /// already acquired them.
    pub(crate) fn acquired(&self, context: &RequestContext, bytes: usize) -> i32 {
        self.fetched.take(context, bytes as f64)
    }

    /// Charges a Produce when it starts, and returns the throttle time. Mutes the connection at once, so that no further request
    /// starts during the append.
    pub(crate) fn produced(&self, context: &RequestContext, bytes: usize) -> i32 {
        let pause_ms = self.produced.take(context, bytes as f64);
        if pause_ms > 0 {
            context.meter.mute(clamp::millis(pause_ms));
        }
        pause_ms
    }

    /// Charges a request's processing time. `field` is the response's `throttle_time_ms`, which a handler or the controller may
    /// already have set. Mutes the connection for the longest of the throttle times.
    pub(crate) fn throttle(&self, context: &RequestContext, produced_pause_ms: i32, field: Option<&mut i32>) {
        // As in Kafka, a Produce without a response is not throttled for its processing time.
        let time = if field.is_some() { self.charge_time(context) } else { 0 };
        let already_set = field.as_deref().copied().unwrap_or(0);
        let pause_ms = produced_pause_ms.max(time).max(already_set);
        if pause_ms <= 0 {
            return;
        }
        if let Some(field) = field {
            *field = pause_ms;
        }
        context.meter.mute(clamp::millis(pause_ms));
    }

    /// Discards the processing time of a request that is exempt from quotas.
    pub(crate) fn exempt(&self, context: &RequestContext) {
        if self.has_time_quota() {
            context.meter.charge();
        }
    }

    fn charge_time(&self, context: &RequestContext) -> i32 {
        if !self.has_time_quota() || context.session.auth_state() != AuthState::Ready {
            return 0;
        }
        match context.meter.charge() {
            // The forwarding broker has already measured a request that arrives in an Envelope.
            Duration::ZERO => 0,
            time => self.time.take(context, time.as_nanos() as f64 / NS_PER_PERCENT),
        }
    }

    /// Records a throttle time that the controller imposed on a client.
    pub(crate) fn mutations_paused(&self, context: &RequestContext, pause_ms: i32) {
        if let Some((quota_key, limit)) = self.mutations.find(context).filter(|_| pause_ms > 0) {
            self.mutations.charge(quota_key, |now, account| {
                account.bucket.take(now, 0.0, limit);
                account.record_pause(i64::from(pause_ms));
            });
        }
    }
}

impl Quota {
    fn new(kind: Kind, burst_ms: i64, pause_ms_max: i64) -> Self {
        Self {
            kind,
            is_set: AtomicBool::new(false),
            limits: ArcSwap::default(),
            accounts: Mutex::default(),
            burst_ms,
            pause_ms_max,
            started: Instant::now(),
        }
    }

    fn set(&self, quotas: &ClientQuotas) {
        let limits = Limits::new(quotas, self.kind);
        let is_set = !limits.is_empty();
        self.limits.store(limits.into());
        self.is_set.store(is_set, Ordering::Relaxed);
    }

    /// Returns the quota key and the limit that apply to a request.
    fn find(&self, context: &RequestContext) -> Option<(QuotaKey, Limit)> {
        if !self.is_set.load(Ordering::Relaxed) || context.session.is_local() {
            return None;
        }
        let (rate, quota_key) = self.limits.load().for_client(&context.principal.name, &context.client_id)?;
        let Self { burst_ms, pause_ms_max, .. } = *self;
        Some((quota_key, Limit { rate, burst_ms, pause_ms_max }))
    }

    /// Records usage and returns the throttle time in milliseconds.
    fn take(&self, context: &RequestContext, amount: f64) -> i32 {
        let Some((quota_key, limit)) = self.find(context) else { return 0 };
        milliseconds(self.charge(quota_key, |now, account| {
            let pause_ms = account.bucket.take(now, amount, limit);
            account.total += amount;
            account.record_pause(pause_ms);
            pause_ms
        }))
    }

    fn charge<T>(&self, quota_key: QuotaKey, charge: impl FnOnce(Timestamp, &mut Account) -> T) -> T {
        let now = Timestamp(i64::try_from(self.started.elapsed().as_millis()).unwrap_or(i64::MAX));
        let mut accounts = self.accounts.lock();
        charge(now, accounts.get_or_insert(now, quota_key, QuotaKey::to_owned))
    }

    /// Returns the config key of this quota type.
    pub(crate) fn key(&self) -> &'static str {
        self.kind.key()
    }

    /// Returns the usage and the throttle times of all clients that have this quota.
    pub(crate) fn accounts(&self) -> Vec<(QuotaKey, Account)> {
        let accounts = self.accounts.lock();
        accounts.iter().map(|(quota_key, account)| (quota_key.clone(), *account)).collect()
    }
}

fn milliseconds(pause_ms: i64) -> i32 {
    i32::try_from(pause_ms).unwrap_or(i32::MAX)
}
