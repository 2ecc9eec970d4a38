//! Counts the events that a seed reached: injected faults and the brokers' reactions to them.
//!
//! The brokers are not queried. A tracing layer counts the log lines that report a state transition.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::Duration;

use milena_sim_runtime::{HostId, task};
use tokio::time::Instant;
use tracing::field::{Field, Visit};
use tracing_subscriber::layer::{Context, Layer};

use crate::disk_waits;
use crate::fencing::Registration;

/// The counted log lines: the prefix of the message, and the name of its counter.
const COUNTED_LOG_LINES: [(&str, &str); 15] = [
    (BROKER_DEAD_MESSAGE, "brokers detected as down"),
    ("truncated log to follow the leader", "truncations"),
    ("truncated the metadata log", "truncations of the metadata log"),
    ("recovery truncated the log", "partial writes"),
    ("truncated a partial write at the end of the metadata log", "partial writes of the metadata log"),
    ("fetched a metadata snapshot", "snapshots fetched"),
    ("wrote a metadata snapshot", "snapshots written"),
    ("log directory has free space again", "full disks that had room again"),
    ("log directory is stalled", "stalled directories"),
    ("stalled log directory responds again", "stalls that ended"),
    ("this node leads the metadata quorum", "terms of controllers"),
    ("changing the voters of the metadata quorum", "sets of voters appended"),
    ("updating the endpoints of a metadata quorum voter", "voters updated"),
    ("broker is silent; fencing it", "silent brokers"),
    ("timed out waiting for metadata", "responses before the metadata"),
];

/// Includes single failed calls, because a broker takes each of them for a full disk.
pub(crate) const NO_SPACE_CALLS: &str = "calls that failed with ENOSPC";

/// The log line that the failure detector writes for a dead broker.
const BROKER_DEAD_MESSAGE: &str = "broker refuses connections; fencing it";
/// A warning is recent for longer than the longest pause between two retries of a broker.
const RECENT: Duration = Duration::from_secs(35);

thread_local! {
    static DEAD_BROKERS: RefCell<Vec<(Option<HostId>, Registration)>> = const { RefCell::new(Vec::new()) };
    /// The warnings and errors of each host, newest first.
    static WARNINGS: RefCell<BTreeMap<HostId, VecDeque<(Instant, String)>>> = const { RefCell::new(BTreeMap::new()) };
    static COUNTS: RefCell<BTreeMap<&'static str, u64>> = const { RefCell::new(BTreeMap::new()) };
}

/// Adds `times` to the counter `name`.
pub(crate) fn count(name: &'static str, times: u64) {
    COUNTS.with_borrow_mut(|counts| *counts.entry(name).or_default() += times);
}

/// Returns the value of the counter `name`.
pub(crate) fn counted(name: &str) -> u64 {
    COUNTS.with_borrow(|counts| counts.get(name).copied().unwrap_or(0))
}

/// Returns all counters.
pub(crate) fn counts() -> BTreeMap<&'static str, u64> {
    COUNTS.with_borrow(Clone::clone)
}

/// Returns the brokers that the hosts of one cluster have detected as dead since the last call.
pub(crate) fn take_dead_brokers(is_in_cluster: impl Fn(HostId) -> bool) -> Vec<Registration> {
    DEAD_BROKERS.with_borrow_mut(|dead| {
        dead.extract_if(.., |(host, _)| host.is_none_or(&is_in_cluster)).map(|(_, broker)| broker).collect()
    })
}

/// Returns the last warning or error that a host has logged.
pub(crate) fn last_warning(host: HostId) -> String {
    WARNINGS.with_borrow(|warnings| Some(warnings.get(&host)?.front()?.1.clone())).unwrap_or_default()
}

/// Returns the recent warnings and errors of a host, newest first.
pub(crate) fn recent_warnings(host: HostId) -> Vec<String> {
    WARNINGS.with_borrow(|warnings| {
        let recent = warnings.get(&host).into_iter().flatten().take_while(|(at, _)| at.elapsed() < RECENT);
        recent.map(|(_, text)| text.clone()).collect()
    })
}

/// Forgets the warnings of a host, because they are from an earlier process.
pub(crate) fn clear_warnings(host: HostId) {
    WARNINGS.with_borrow_mut(|warnings| warnings.remove(&host));
}

/// The tracing layer that counts log lines.
pub(crate) struct Listener;

impl<S: tracing::Subscriber> Layer<S> for Listener {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        let mut message = Message::default();
        event.record(&mut message);
        let matched = COUNTED_LOG_LINES.iter().find(|(beginning, _)| message.text.starts_with(beginning));
        matched.into_iter().for_each(|(_, name)| count(name, 1));
        match (message.text.as_str(), task::current()) {
            ("broker started", Some(host)) => disk_waits::set_serving(host, true),
            ("broker stopping", Some(host)) => disk_waits::set_serving(host, false),
            _ => {}
        }
        if let Some(host) = task::current().filter(|_| *event.metadata().level() <= tracing::Level::WARN) {
            WARNINGS.with_borrow_mut(|warnings| {
                let own = warnings.entry(host).or_default();
                while own.pop_back_if(|(at, _)| at.elapsed() >= RECENT).is_some() {}
                own.push_front((Instant::now(), format!("{} {}", message.text, message.error)));
            });
        }
        if message.text == BROKER_DEAD_MESSAGE {
            let broker = usize::try_from(message.broker).unwrap_or(0);
            DEAD_BROKERS.with_borrow_mut(|gone| gone.push((task::current(), (broker, message.broker_epoch))));
        }
    }
}

#[derive(Default)]
struct Message {
    text: String,
    error: String,
    broker: i64,
    broker_epoch: i64,
}

impl Visit for Message {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == "message" {
            self.text = format!("{value:?}");
        } else if field.name() == "error" {
            self.error = format!("{value:?}");
        }
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        match field.name() {
            "broker" => self.broker = value,
            "broker_epoch" => self.broker_epoch = value,
            _ => {}
        }
    }
}
