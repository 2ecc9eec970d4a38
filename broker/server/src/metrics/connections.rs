//! Connection metrics per listener: open, accepted and closed connections, and those that a limit rejected, delayed or expired.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use milena_sync::Mutex;

use super::page::{Family, Page, family};

/// The series of every listener that had a connection.
#[derive(Debug, Default)]
pub(crate) struct Connections(Mutex<BTreeMap<String, Arc<Listener>>>);

/// The series of one listener.
#[derive(Debug, Default)]
pub(crate) struct Listener {
    accepted: AtomicU64,
    closed: AtomicU64,
    rejected: AtomicU64,
    delayed: AtomicU64,
    throttled: AtomicU64,
    expired: AtomicU64,
    unauthenticated: AtomicU64,
}

impl Listener {
    /// Counts a connection that was rejected because its address had reached the connection limit.
    pub(crate) fn rejected(&self) {
        self.rejected.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a connection that was accepted late because a connection limit was reached.
    pub(crate) fn delayed(&self) {
        self.delayed.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a connection whose address exceeded the connection creation rate.
    pub(crate) fn throttled(&self) {
        self.throttled.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a connection that was idle for too long.
    pub(crate) fn expired(&self) {
        self.expired.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a failed TLS handshake or authentication.
    pub(crate) fn unauthenticated(&self) {
        self.unauthenticated.fetch_add(1, Ordering::Relaxed);
    }

    fn open(&self) -> i64 {
        let closed = self.closed.load(Ordering::Relaxed);
        i64::try_from(self.accepted.load(Ordering::Relaxed).saturating_sub(closed)).unwrap_or(i64::MAX)
    }
}

/// An open connection. Dropping it counts the connection as closed.
#[derive(Debug)]
pub(crate) struct OpenConnection(Arc<Listener>);

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.closed.fetch_add(1, Ordering::Relaxed);
    }
}

impl Connections {
    /// Counts a connection until the returned value is dropped.
    pub(crate) fn accepted(&self, listener: &str) -> OpenConnection {
        let series = self.for_listener(listener);
        series.accepted.fetch_add(1, Ordering::Relaxed);
        OpenConnection(series)
    }

    /// Returns the series of `listener`.
    pub(crate) fn for_listener(&self, listener: &str) -> Arc<Listener> {
        let mut listeners = self.0.lock();
        match listeners.get(listener) {
            Some(series) => series.clone(),
            None => listeners.entry(listener.to_owned()).or_default().clone(),
        }
    }

    /// Returns the number of open connections on all listeners.
    pub(crate) fn open(&self) -> i64 {
        self.0.lock().values().map(|series| series.open()).sum()
    }

    pub(crate) fn write(&self, page: &mut Page<'_>) -> fmt::Result {
        let listeners = self.0.lock().clone();
        let each = |value_of: fn(&Listener) -> u64| {
            listeners.iter().map(move |(name, series)| ([("listener", name.as_str())], value_of(series)))
        };
        let open = listeners.iter().map(|(name, series)| ([("listener", name.as_str())], series.open()));
        page.gauges(OPEN, open)?;
        page.counters(ACCEPTED, each(|series| series.accepted.load(Ordering::Relaxed)))?;
        page.counters(CLOSED, each(|series| series.closed.load(Ordering::Relaxed)))?;
        page.counters(REJECTED, each(|series| series.rejected.load(Ordering::Relaxed)))?;
        page.counters(DELAYED, each(|series| series.delayed.load(Ordering::Relaxed)))?;
        page.counters(THROTTLED, each(|series| series.throttled.load(Ordering::Relaxed)))?;
        page.counters(EXPIRED, each(|series| series.expired.load(Ordering::Relaxed)))?;
        page.counters(UNAUTHENTICATED, each(|series| series.unauthenticated.load(Ordering::Relaxed)))
    }
}

const OPEN: Family = family("milena_connections", "Open connections");
const ACCEPTED: Family = family("milena_connections_accepted", "Connections accepted");
const CLOSED: Family = family("milena_connections_closed", "Connections that have ended");
const REJECTED: Family = family(
    "milena_connections_refused",
    "Connections rejected because their address had reached its connection limit",
);
const DELAYED: Family =
    family("milena_connections_delayed", "Connections that waited for a limit before they were accepted");
const THROTTLED: Family = family(
    "milena_connections_throttled",
    "Connections not served because their address exceeded its connection_creation_rate",
);
const EXPIRED: Family = family("milena_connections_expired", "Connections that were idle for too long");
const UNAUTHENTICATED: Family =
    family("milena_connections_unauthenticated", "Connections whose TLS handshake or authentication failed");
