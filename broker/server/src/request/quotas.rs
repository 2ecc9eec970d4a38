//! Quotas of clients: what this broker lets each of them use, and how long it holds them back (KIP-13, KIP-124, KIP-219).
//!
//! A client is answered at once, with the time that it has to wait; so long nothing is read from its connection. Where nobody has
//! a quota, a request costs a look at one flag for each kind.
//!
//! | quota | counted | above it |
//! |---|---|---|
//! | `producer_byte_rate` | Produce requests | the connection is muted after the answer |
//! | `consumer_byte_rate` | fetched records | the answer is empty, and the connection muted |
//! | `request_percentage` | time of the connection's polls | it is muted for one window at most |
//! | `controller_mutation_rate` | by the active controller | it is muted for as long as the controller says |
//!
//! This process itself, other nodes and logins are exempt.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use milena_core::config::Properties;
use milena_core::config::broker::server;
use milena_core::metadata::{ClientQuotas, MetadataDelta, MetadataImage};
use milena_core::quota::{Account, Accounts, Kind, Limit, Limits, Payer};
use milena_protocol::Timestamp;
use tokio::sync::watch;

use crate::request::RequestContext;
use crate::request::session::Expects;

/// Nanoseconds of one percent of a second.
const NS_PER_PERCENT: f64 = 1e7;

/// The quotas of every kind, and what clients have used of them.
pub(crate) struct Quotas {
    produced: Quota,
    fetched: Quota,
    time: Quota,
    /// The controller counts what is used; pauses are counted here.
    mutations: Quota,
    current: watch::Sender<ClientQuotas>,
}

/// One kind of them.
pub(crate) struct Quota {
    kind: Kind,
    is_set: AtomicBool,
    limits: ArcSwap<Limits>,
    accounts: Mutex<Accounts<Payer>>,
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
        // The field of an answer holds no more.
        let any = i64::from(i32::MAX);
        Self {
            produced: quota(Kind::Produced, any),
            fetched: quota(Kind::Fetched, any),
            time: quota(Kind::Time, window_ms.min(any)),
            mutations: quota(Kind::Mutations, any),
            current: watch::Sender::default(),
        }
    }

    /// Takes over the quotas of `image`.
    pub(crate) fn apply(&self, delta: &MetadataDelta, image: &MetadataImage) {
        if delta.quotas_changed {
            self.all().iter().for_each(|quota| quota.set(image.quotas()));
            self.current.send_replace(image.quotas().clone());
        }
    }

    /// Sees every change.
    pub(crate) fn subscribe(&self) -> watch::Receiver<ClientQuotas> {
        self.current.subscribe()
    }

    /// Every kind.
    pub(crate) fn all(&self) -> [&Quota; 4] {
        [&self.produced, &self.fetched, &self.time, &self.mutations]
    }

    /// Whether the time of requests is limited.
    pub(crate) fn limit_time(&self) -> bool {
        self.time.is_set.load(Ordering::Relaxed)
    }

    /// The most bytes that one fetch may yield: more could never be had at once.
    pub(crate) fn fetch_bytes_max(&self, context: &RequestContext) -> usize {
        self.fetched.find(context).map_or(usize::MAX, |(_, limit)| limit.room() as usize)
    }

    /// A client has fetched records, and is to have them.
    ///
    /// # Errors
    /// The milliseconds after which it may ask again.
    pub(crate) fn fetched(&self, context: &RequestContext, bytes: usize) -> Result<(), i32> {
        let Some((payer, limit)) = self.fetched.find(context).filter(|_| bytes > 0) else { return Ok(()) };
        let taken = self.fetched.charge(payer, |now, account| {
            let taken = account.bucket.take_if_room(now, bytes as f64, limit);
            match taken {
                Ok(()) => account.total += bytes as f64,
                Err(pause_ms) => account.paused(pause_ms),
            }
            taken
        });
        taken.map_err(milliseconds)
    }

    /// Charges the records of a ShareFetch, which are sent in any case: the member holds them. Returns the pause.
    pub(crate) fn acquired(&self, context: &RequestContext, bytes: usize) -> i32 {
        self.fetched.take(context, bytes as f64)
    }

    /// Charges the time of a request, and its bytes if it was a Produce. `answer` is the field of the answer that says how long
    /// to wait, in which a handler or the controller may have said so before. Mutes the connection for the longest of them.
    pub(crate) fn throttle(
        &self,
        context: &RequestContext,
        produced_bytes: Option<usize>,
        answer: Option<&mut i32>,
    ) {
        let produced = produced_bytes.map_or(0, |bytes| self.produced.take(context, bytes as f64));
        // A Produce without an answer is not held back for its time, as in Kafka.
        let time = if answer.is_some() { self.charge_time(context) } else { 0 };
        let told = answer.as_deref().copied().unwrap_or(0);
        let pause_ms = produced.max(time).max(told);
        if pause_ms <= 0 {
            return;
        }
        if let Some(answer) = answer {
            *answer = pause_ms;
        }
        context.meter.mute(Duration::from_millis(u64::try_from(pause_ms).unwrap_or(0)));
    }

    /// Nobody pays for the time of a request.
    pub(crate) fn exempt(&self, context: &RequestContext) {
        if self.limit_time() {
            context.meter.charge();
        }
    }

    fn charge_time(&self, context: &RequestContext) -> i32 {
        if !self.limit_time() || context.session.expects() != Expects::Requests {
            return 0;
        }
        match context.meter.charge() {
            // What comes in an envelope was measured by the broker that sent it.
            Duration::ZERO => 0,
            time => self.time.take(context, time.as_nanos() as f64 / NS_PER_PERCENT),
        }
    }

    /// The controller holds a client back.
    pub(crate) fn mutations_paused(&self, context: &RequestContext, pause_ms: i32) {
        if let Some((payer, limit)) = self.mutations.find(context).filter(|_| pause_ms > 0) {
            self.mutations.charge(payer, |now, account| {
                account.bucket.take(now, 0.0, limit);
                account.paused(i64::from(pause_ms));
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

    /// Who pays for a request, and what is allowed.
    fn find(&self, context: &RequestContext) -> Option<(Payer, Limit)> {
        if !self.is_set.load(Ordering::Relaxed) || context.session.is_own() {
            return None;
        }
        let (rate, payer) = self.limits.load().of(&context.principal.name, &context.client_id)?;
        let Self { burst_ms, pause_ms_max, .. } = *self;
        Some((payer, Limit { rate, burst_ms, pause_ms_max }))
    }

    /// Counts what was used; yields the pause in milliseconds.
    fn take(&self, context: &RequestContext, amount: f64) -> i32 {
        let Some((payer, limit)) = self.find(context) else { return 0 };
        milliseconds(self.charge(payer, |now, account| {
            let pause_ms = account.bucket.take(now, amount, limit);
            account.total += amount;
            account.paused(pause_ms);
            pause_ms
        }))
    }

    fn charge<T>(&self, payer: Payer, charge: impl FnOnce(Timestamp, &mut Account) -> T) -> T {
        let now = Timestamp(i64::try_from(self.started.elapsed().as_millis()).unwrap_or(i64::MAX));
        let mut accounts = self.accounts.lock().unwrap_or_else(PoisonError::into_inner);
        charge(now, accounts.of(now, payer, Payer::to_owned))
    }

    /// The key of this quota.
    pub(crate) fn key(&self) -> &'static str {
        self.kind.key()
    }

    /// What clients with such a quota have used, and their pauses.
    pub(crate) fn accounts(&self) -> Vec<(Payer, Account)> {
        let accounts = self.accounts.lock().unwrap_or_else(PoisonError::into_inner);
        accounts.iter().map(|(payer, account)| (payer.clone(), *account)).collect()
    }
}

fn milliseconds(pause_ms: i64) -> i32 {
    i32::try_from(pause_ms).unwrap_or(i32::MAX)
}
