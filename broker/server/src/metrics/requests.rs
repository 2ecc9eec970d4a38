//! Request metrics per API: counts, sizes and processing times.
//!
//! | time | from | to |
//! |---|---|---|
//! | queue | the request's last byte is read | the handler starts |
//! | local | the handler starts | the handler first waits, or completes |
//! | remote | the handler first waits | the handler completes |
//! | send | the handler completes | the response is written, after all earlier responses |
//! | total | the request's last byte is read | the response is written |
//!
//! Recording a request costs four clock reads and about a dozen relaxed atomic additions. The series are looked up in a table by
//! API key. An API appears on the metrics page after its first request.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use milena_protocol::ErrorCode;
use milena_sync::Mutex;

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
        let time = Histogram::default;
        let size = Histogram::for_sizes;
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
    fn errors(&self) -> Vec<(&'static str, i16, u64)> {
        let counted = self.errors.lock();
        counted.iter().map(|(code, count)| (self.name, *code, *count)).collect()
    }
}

/// The series of every API, sorted by API key. The keys are not contiguous.
pub(crate) struct Requests(Vec<(i16, Box<Api>)>);

/// Sums over several APIs since the process started.
#[derive(Debug, Default)]
pub(crate) struct Totals {
    pub(crate) requests: u64,
    pub(crate) errors: u64,
    pub(crate) received_bytes: u64,
    pub(crate) sent_bytes: u64,
    pub(crate) seconds: f64,
}

/// The timestamps of one request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timing {
    key: i16,
    arrived: Instant,
    /// Initially the time when the handler started. After the handler's first poll, it is the time when that poll returned.
    local: Instant,
    completed: Option<Instant>,
}

impl Timing {
    /// Marks the handler as completed. Later calls have no effect.
    pub(crate) fn mark_completed(&mut self) {
        self.completed.get_or_insert_with(Instant::now);
    }
}

impl Requests {
    pub(crate) fn new(apis: impl Iterator<Item = (i16, &'static str)>) -> Self {
        let apis: BTreeMap<i16, &'static str> = apis.collect();
        Self(apis.into_iter().map(|(key, name)| (key, Box::new(Api::new(name)))).collect())
    }

    fn api(&self, key: i16) -> Option<&Api> {
        self.0.binary_search_by_key(&key, |(key, _)| *key).ok().map(|at| &*self.0[at].1)
    }

    /// Records the start of a request of size `bytes`, whose last byte was read at `arrived`.
    pub(crate) fn started(&self, key: i16, bytes: usize, arrived: Instant) -> Timing {
        let local = Instant::now();
        if let Some(api) = self.api(key) {
            api.request.observe_size(bytes);
            api.queue.observe_time(local.saturating_duration_since(arrived));
        }
        Timing { key, arrived, local, completed: None }
    }

    /// Records the end of the handler's first poll.
    pub(crate) fn polled(&self, timing: &mut Timing, is_done: bool) {
        let now = Instant::now();
        if let Some(api) = self.api(timing.key) {
            api.local.observe_time(now.saturating_duration_since(timing.local));
        }
        timing.local = now;
        timing.completed = is_done.then_some(now);
    }

    /// Records the error codes in a response, each with its count.
    pub(crate) fn record_errors(&self, timing: &Timing, errors: &BTreeMap<i16, u32>) {
        let Some(api) = self.api(timing.key).filter(|_| !errors.is_empty()) else { return };
        let mut counted = api.errors.lock();
        errors.iter().for_each(|(code, count)| *counted.entry(*code).or_default() += u64::from(*count));
    }

    /// Records that a response of size `bytes` was written. `bytes` is `None` if the request needs no response.
    pub(crate) fn finished(&self, timing: &Timing, bytes: Option<usize>) {
        let Some(api) = self.api(timing.key) else { return };
        let now = Instant::now();
        let completed = timing.completed.unwrap_or(now);
        api.remote.observe_time(completed.saturating_duration_since(timing.local));
        api.total.observe_time(now.saturating_duration_since(timing.arrived));
        if let Some(bytes) = bytes {
            api.send.observe_time(now.saturating_duration_since(completed));
            api.response.observe_size(bytes);
        }
    }

    /// Returns the sums over the APIs whose name matches the predicate.
    pub(crate) fn totals(&self, is_included: impl Fn(&str) -> bool) -> Totals {
        let mut totals = Totals::default();
        for api in self.0.iter().map(|(_, api)| &**api).filter(|api| is_included(api.name)) {
            totals.requests += api.total.count();
            totals.errors += api.errors().iter().map(|(_, _, count)| count).sum::<u64>();
            totals.received_bytes += api.request.sum();
            totals.sent_bytes += api.response.sum();
            totals.seconds += Duration::from_nanos(api.total.sum()).as_secs_f64();
        }
        totals
    }

    pub(crate) fn write(&self, page: &mut Page<'_>) -> fmt::Result {
        let used_apis = || self.0.iter().map(|(_, api)| &**api).filter(|api| api.request.count() > 0);
        for (name, help, histogram) in HISTOGRAMS {
            page.histograms(
                family(name, help),
                used_apis().map(|api| ([("api", api.name)], histogram(api))),
            )?;
        }
        let errors: Vec<_> = used_apis().flat_map(Api::errors).collect();
        let series = |(api, code, count): &(&'static str, i16, u64)| {
            ([("api", *api), ("error", ErrorCode::from(*code).name())], *count)
        };
        page.counters(ERRORS, errors.iter().map(series))?;
        let totals = self.totals(|_| true);
        page.counter(RECEIVED, totals.received_bytes)?;
        page.counter(SENT, totals.sent_bytes)
    }
}

const ERRORS: Family =
    family("milena_request_errors", "Errors in responses, one for each item that was rejected");
const RECEIVED: Family = family("milena_received_bytes", "Bytes of requests");
const SENT: Family = family("milena_sent_bytes", "Bytes of responses");

type Row = (&'static str, &'static str, fn(&Api) -> &Histogram);

const HISTOGRAMS: [Row; 7] = [
    (
        "milena_request_time_seconds",
        "Time from the last byte of a request to the last byte of its response",
        |api| &api.total,
    ),
    (
        "milena_request_queue_time_seconds",
        "Time from the last byte of a request to the start of its handler",
        |api| &api.queue,
    ),
    ("milena_request_local_time_seconds", "Time in the handler until it first waits or completes", |api| {
        &api.local
    }),
    (
        "milena_request_remote_time_seconds",
        "Time spent waiting for replicas, records, other members or the controller",
        |api| &api.remote,
    ),
    (
        "milena_response_send_time_seconds",
        "Time to send a response, including the wait for earlier responses",
        |api| &api.send,
    ),
    ("milena_request_size_bytes", "Size of requests", |api| &api.request),
    ("milena_response_size_bytes", "Size of responses, records included", |api| &api.response),
];
