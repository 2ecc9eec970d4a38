//! Requests by API: how many, how large, and where their time went.
//!
//! | time | from | to |
//! |---|---|---|
//! | queue | its last byte was read | its handler starts |
//! | local | its handler starts | it waits for something, or is done |
//! | remote | it waits | it is done |
//! | send | it is done | it is written; answers before it go first |
//! | in all | its last byte was read | it is written |
//!
//! A request costs four readings of the clock and about a dozen relaxed additions; its series are found by its key in a
//! table. An API shows itself once it was asked.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use milena_protocol::ErrorCode;

use super::Histogram;
use super::page::{Family, Page, family};

/// The series of one API.
struct Api {
    name: &'static str,
    queue: Histogram,
    local: Histogram,
    remote: Histogram,
    send: Histogram,
    total: Histogram,
    request: Histogram,
    response: Histogram,
    errors: Mutex<BTreeMap<i16, u64>>,
}

impl Api {
    fn new(name: &'static str) -> Self {
        let time = Histogram::of_times;
        let size = Histogram::of_sizes;
        Self {
            name,
            queue: time(),
            local: time(),
            remote: time(),
            send: time(),
            total: time(),
            request: size(),
            response: size(),
            errors: Mutex::default(),
        }
    }
}

impl Api {
    fn errors(&self) -> Vec<(&'static str, ErrorCode, u64)> {
        let counted = self.errors.lock().unwrap_or_else(PoisonError::into_inner);
        counted.iter().map(|(code, count)| (self.name, ErrorCode::from(*code), *count)).collect()
    }
}

/// The series of every API, indexed by API key; `None` where the protocol table has no such API.
pub(crate) struct Requests(Vec<Option<Api>>);

/// Sums over several APIs since the start.
#[derive(Debug, Default)]
pub(crate) struct Totals {
    pub(crate) requests: u64,
    pub(crate) errors: u64,
    pub(crate) received_bytes: u64,
    pub(crate) sent_bytes: u64,
    pub(crate) seconds: f64,
}

/// The moments of one request so far.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timing {
    key: i16,
    arrived: Instant,
    /// When its handler started, then when that waited or was done.
    local: Instant,
    answered: Option<Instant>,
}

impl Timing {
    /// The request is done. Later calls change nothing.
    pub(crate) fn answered(&mut self) {
        self.answered.get_or_insert_with(Instant::now);
    }
}

impl Requests {
    pub(crate) fn new(apis: impl Iterator<Item = (i16, &'static str)>) -> Self {
        let apis: BTreeMap<i16, &'static str> = apis.collect();
        let keys = apis.last_key_value().map_or(0, |(key, _)| *key);
        let of_key = |key: i16| apis.get(&key).map(|name| Api::new(name));
        Self((0..=keys).map(of_key).collect())
    }

    fn api(&self, key: i16) -> Option<&Api> {
        usize::try_from(key).ok().and_then(|key| self.0.get(key)?.as_ref())
    }

    /// A request of `bytes`, whose last byte was read at `arrived`, starts.
    pub(crate) fn started(&self, key: i16, bytes: usize, arrived: Instant) -> Timing {
        let local = Instant::now();
        if let Some(api) = self.api(key) {
            api.request.observe_size(bytes);
            api.queue.observe_time(local.saturating_duration_since(arrived));
        }
        Timing { key, arrived, local, answered: None }
    }

    /// Its handler waits for something, or is done.
    pub(crate) fn polled(&self, timing: &mut Timing, is_done: bool) {
        let now = Instant::now();
        if let Some(api) = self.api(timing.key) {
            api.local.observe_time(now.saturating_duration_since(timing.local));
        }
        timing.local = now;
        timing.answered = is_done.then_some(now);
    }

    /// Its answer names errors, each with how often.
    pub(crate) fn refused(&self, timing: &Timing, errors: &BTreeMap<i16, u32>) {
        let Some(api) = self.api(timing.key).filter(|_| !errors.is_empty()) else { return };
        let mut counted = api.errors.lock().unwrap_or_else(PoisonError::into_inner);
        errors.iter().for_each(|(code, count)| *counted.entry(*code).or_default() += u64::from(*count));
    }

    /// Its answer of `bytes` is written; of none where the request asked for none.
    pub(crate) fn finished(&self, timing: &Timing, bytes: Option<usize>) {
        let Some(api) = self.api(timing.key) else { return };
        let now = Instant::now();
        let answered = timing.answered.unwrap_or(now);
        api.remote.observe_time(answered.saturating_duration_since(timing.local));
        api.total.observe_time(now.saturating_duration_since(timing.arrived));
        if let Some(bytes) = bytes {
            api.send.observe_time(now.saturating_duration_since(answered));
            api.response.observe_size(bytes);
        }
    }

    /// Sums over the APIs whose name is wanted.
    pub(crate) fn totals(&self, is_wanted: impl Fn(&str) -> bool) -> Totals {
        let mut totals = Totals::default();
        for api in self.0.iter().flatten().filter(|api| is_wanted(api.name)) {
            totals.requests += api.total.count();
            totals.errors += api.errors().iter().map(|(_, _, count)| count).sum::<u64>();
            totals.received_bytes += api.request.sum();
            totals.sent_bytes += api.response.sum();
            totals.seconds += Duration::from_nanos(api.total.sum()).as_secs_f64();
        }
        totals
    }

    pub(crate) fn write(&self, page: &mut Page<'_>) -> fmt::Result {
        let asked = || self.0.iter().flatten().filter(|api| api.request.count() > 0);
        for (name, help, of) in HISTOGRAMS {
            page.histograms(family(name, help), asked().map(|api| ([("api", api.name)], of(api))))?;
        }
        let errors: Vec<_> = asked().flat_map(Api::errors).collect();
        let series = |(api, code, count): &(&'static str, ErrorCode, u64)| {
            ([("api", *api), ("error", code.name())], *count)
        };
        page.counters(ERRORS, errors.iter().map(series))?;
        let totals = self.totals(|_| true);
        page.counter(RECEIVED, totals.received_bytes)?;
        page.counter(SENT, totals.sent_bytes)
    }
}

const ERRORS: Family =
    family("milena_request_errors", "Errors in responses, one for each item that was refused");
const RECEIVED: Family = family("milena_received_bytes", "Bytes of requests");
const SENT: Family = family("milena_sent_bytes", "Bytes of responses");

type Row = (&'static str, &'static str, fn(&Api) -> &Histogram);

const HISTOGRAMS: [Row; 7] = [
    ("milena_request_time_seconds", "From a request's last byte to its answer's", |api| &api.total),
    ("milena_request_queue_time_seconds", "From a request's last byte to the start of its handler", |api| {
        &api.queue
    }),
    ("milena_request_local_time_seconds", "In the handler, until it waits or is done", |api| &api.local),
    (
        "milena_request_remote_time_seconds",
        "Waiting for replicas, records, other members or the controller",
        |api| &api.remote,
    ),
    (
        "milena_response_send_time_seconds",
        "From an answer to its last byte, earlier answers included",
        |api| &api.send,
    ),
    ("milena_request_size_bytes", "Size of requests", |api| &api.request),
    ("milena_response_size_bytes", "Size of responses, records included", |api| &api.response),
];
