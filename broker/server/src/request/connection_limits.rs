//! Tracks the broker's open connections. Decides which connections are admitted, and which are closed when there are too many.
//!
//! Listeners call [`Connections::admit`], which waits as long as `core::quota` requires. The returned [`Slot`] counts the
//! connection until it is dropped. If an inter-broker connection arrives when `max.connections` is reached, the longest-idle
//! connection of another listener is closed.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use milena_core::clamp;
use milena_core::quota::Windows;
use milena_core::quota::connections::{self as quota, Limits};
use milena_protocol::Timestamp;
use milena_sync::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::config::Listener;

/// The connections of the listeners that share limits.
pub(crate) struct Connections {
    state: Mutex<State>,
    /// Notified when a connection closes or the limits change.
    room: Notify,
    started: Instant,
}

struct State {
    counts: quota::Connections,
    /// Open connections in order of arrival. The order breaks ties between equally idle connections.
    open: BTreeMap<u64, Arc<Open>>,
    next_id: u64,
}

/// The shared state of an open connection.
struct Open {
    listener: Arc<Listener>,
    ip: IpAddr,
    /// Time of the last activity, in milliseconds since the table was created.
    last_active_ms: AtomicI64,
    in_excess: CancellationToken,
}

/// Counts an admitted connection until it is dropped.
pub(crate) struct Slot {
    table: Arc<Connections>,
    id: u64,
    open: Arc<Open>,
}

/// The reason why a connection is rejected.
#[derive(Debug)]
pub(crate) enum ConnectionRejection {
    /// The address has reached this connection limit.
    TooMany(usize),
    /// The address has exceeded its connection creation rate. Close the connection after this delay.
    TooFast(Duration),
}

impl Connections {
    pub(crate) fn new(limits: Limits, windows: Windows) -> Arc<Self> {
        let counts = quota::Connections::new(limits, windows);
        let state = Mutex::new(State { counts, open: BTreeMap::new(), next_id: 0 });
        Arc::new(Self { state, room: Notify::new(), started: Instant::now() })
    }

    /// Applies new limits, and closes the connections that exceed them.
    pub(crate) fn limit(&self, limits: Limits) {
        let mut state = self.state.lock();
        state.counts.set_limits(limits);
        state.end_excess();
        drop(state);
        self.room.notify_waiters();
    }

    /// Waits until the rate and connection limits allow another connection, and registers it. Cancel safe, except that a
    /// cancelled call still counts against the rate.
    pub(crate) async fn admit(
        self: &Arc<Self>,
        listener: &Arc<Listener>,
        ip: IpAddr,
    ) -> Result<Slot, ConnectionRejection> {
        let ip = ip.to_canonical();
        let wait_ms = self.arrive(&listener.name, ip)?;
        if let Some(wait_ms) = u64::try_from(wait_ms).ok().filter(|wait_ms| *wait_ms > 0) {
            tokio::time::sleep(Duration::from_millis(wait_ms)).await;
        }
        loop {
            let room = self.room.notified();
            let mut room = std::pin::pin!(room);
            // Register before the check, so that no notification is missed in between.
            room.as_mut().enable();
            if let Some(admitted) = self.try_admit(listener, ip) {
                return admitted;
            }
            room.await;
        }
    }

    /// Counts a connection against the creation rates. Returns the number of milliseconds that it must wait.
    fn arrive(&self, listener: &str, ip: IpAddr) -> Result<i64, ConnectionRejection> {
        let (mut state, now) = (self.state.lock(), self.now());
        let pause = |ms: i64| ConnectionRejection::TooFast(clamp::millis(ms));
        state.counts.arrive_from(now, ip).map_err(pause)?;
        Ok(state.counts.arrive(now, listener))
    }

    fn try_admit(
        self: &Arc<Self>,
        listener: &Arc<Listener>,
        ip: IpAddr,
    ) -> Option<Result<Slot, ConnectionRejection>> {
        let mut state = self.state.lock();
        if !state.counts.has_room(&listener.name) {
            return None;
        }
        if let Err(max) = state.counts.open(&listener.name, ip) {
            return Some(Err(ConnectionRejection::TooMany(max)));
        }
        let open = Arc::new(Open {
            listener: listener.clone(),
            ip,
            last_active_ms: AtomicI64::new(self.now().0),
            in_excess: CancellationToken::new(),
        });
        let id = state.next_id;
        state.next_id += 1;
        state.open.insert(id, open.clone());
        state.end_excess();
        Some(Ok(Slot { table: self.clone(), id, open }))
    }

    fn now(&self) -> Timestamp {
        Timestamp(i64::try_from(self.started.elapsed().as_millis()).unwrap_or(i64::MAX))
    }
}

impl State {
    /// Signals the excess connections to close, longest idle first. Connections that are already closing reduce the number to
    /// signal.
    fn end_excess(&self) {
        let excess = self.counts.excess();
        if excess == 0 {
            return;
        }
        let already_closing = self.open.values().filter(|open| open.in_excess.is_cancelled()).count();
        let may_end = |open: &&Arc<Open>| {
            !open.in_excess.is_cancelled() && !self.counts.is_protected(&open.listener.name)
        };
        let mut idle: Vec<_> = self.open.values().filter(may_end).collect();
        idle.sort_by_key(|open| open.last_active_ms.load(Ordering::Relaxed));
        for open in idle.into_iter().take(excess.saturating_sub(already_closing)) {
            open.in_excess.cancel();
        }
    }
}

impl Slot {
    /// Records activity on the connection.
    pub(crate) fn active(&self) {
        self.open.last_active_ms.store(self.table.now().0, Ordering::Relaxed);
    }

    /// Completes when the connection must close to make room for others.
    pub(crate) async fn in_excess(&self) {
        self.open.in_excess.cancelled().await;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut state = self.table.state.lock();
        state.open.remove(&self.id);
        state.counts.close(&self.open.listener.name, self.open.ip);
        drop(state);
        self.table.room.notify_waiters();
    }
}
