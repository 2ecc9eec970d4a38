//! Limits on the number of connections (in total, per listener and per address) and on their creation rate.
//!
//! | limit | when it is reached |
//! |---|---|
//! | `max.connections`, `listener.name.X.max.connections` | the listener stops accepting until a connection closes |
//! | `max.connections`, on a separate inter-broker listener | it still accepts; a connection of another listener is closed |
//! | `max.connections.per.ip` and its overrides | the new connection is rejected |
//! | `max.connection.creation.rate`, also per listener | the listener pauses |
//! | `connection_creation_rate` of an address | the new connection is not served, and is closed after a delay |
//!
//! The accept loop calls [`Connections::arrive_from`] and then [`Connections::arrive`] once per connection. It waits for the
//! delay that `arrive` returns, and then until [`Connections::has_room`] is true. Finally it calls [`Connections::open`]. Source:
//! `ConnectionQuotas` of Apache Kafka, KIP-308, KIP-402, KIP-612.

use core::net::IpAddr;
use std::collections::{BTreeMap, HashMap};

use milena_protocol::Timestamp;

use super::{Accounts, Limit, Rate, Windows};

/// The connection limits of a broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// `max.connections`.
    pub total_max: usize,
    /// `max.connection.creation.rate`.
    pub creation_rate: i32,
    /// `max.connections.per.ip`.
    pub per_ip_max: usize,
    /// `max.connections.per.ip.overrides`.
    pub max_by_ip: HashMap<IpAddr, usize>,
    /// `connection_creation_rate` by address.
    pub rate_by_ip: HashMap<IpAddr, i32>,
    /// The default `connection_creation_rate` for all other addresses.
    pub default_ip_rate: Option<i32>,
    /// The limits of each listener, by listener name. The broker-wide limits above are shared by these listeners.
    pub listeners: BTreeMap<String, ListenerLimits>,
}

/// The connection limits of one listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListenerLimits {
    /// `max.connections` of the listener.
    pub max: usize,
    /// `max.connection.creation.rate` of the listener.
    pub creation_rate: i32,
    /// True if this is the inter-broker listener and clients use another listener. A protected listener accepts connections even
    /// when the broker-wide `max.connections` is reached.
    pub is_protected: bool,
}

/// The counts and creation rates of open connections.
#[derive(Debug)]
pub struct Connections {
    limits: Limits,
    total: usize,
    by_ip: HashMap<IpAddr, usize>,
    by_listener: BTreeMap<String, (usize, Rate)>,
    rate: Rate,
    windows: Windows,
    rate_by_ip: Accounts<IpAddr>,
}

impl Connections {
    /// Creates the state with no open connections.
    pub fn new(limits: Limits, windows: Windows) -> Self {
        let rate = Rate::new(windows);
        let listeners = limits.listeners.keys();
        Self {
            total: 0,
            by_ip: HashMap::new(),
            by_listener: listeners.map(|name| (name.clone(), (0, rate.clone()))).collect(),
            rate,
            windows,
            rate_by_ip: Accounts::default(),
            limits,
        }
    }

    /// Replaces the limits. The set of listeners must stay the same.
    pub fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// Counts a new connection against its address's creation rate.
    ///
    /// # Errors
    /// If the rate is exceeded, the milliseconds after which to close the connection.
    pub fn arrive_from(&mut self, now: Timestamp, ip: IpAddr) -> Result<(), i64> {
        let limits = &self.limits;
        let Some(rate) = limits.rate_by_ip.get(&ip).copied().or(limits.default_ip_rate) else {
            return Ok(());
        };
        let Windows { count, length_ms } = self.windows;
        let windows = i64::try_from(count).unwrap_or(i64::MAX) - 1;
        let limit = Limit {
            rate: f64::from(rate),
            burst_ms: windows.saturating_mul(length_ms),
            pause_ms_max: length_ms,
        };
        self.rate_by_ip.get_or_insert(now, ip, |ip| *ip).bucket.take_if_room(now, 1.0, limit)
    }

    /// Counts a new connection against the broker's and the listener's creation rates. Returns the milliseconds to wait before
    /// accepting it.
    pub fn arrive(&mut self, now: Timestamp, listener: &str) -> i64 {
        let Some(limits) = self.limits.listeners.get(listener) else { return 0 };
        let broker_ms =
            if limits.is_protected { 0 } else { self.rate.record(now, self.limits.creation_rate) };
        let own = self.by_listener.get_mut(listener);
        own.map_or(0, |(_, rate)| rate.record(now, limits.creation_rate)).max(broker_ms)
    }

    /// Whether the listener may accept another connection now.
    pub fn has_room(&self, listener: &str) -> bool {
        let Some(limits) = self.limits.listeners.get(listener) else { return true };
        let open = self.by_listener.get(listener).map_or(0, |(open, _)| *open);
        open < limits.max && (limits.is_protected || self.total < self.limits.total_max)
    }

    /// Registers an open connection.
    ///
    /// # Errors
    /// Fails if the address already has the maximum number of connections. The error is that maximum.
    pub fn open(&mut self, listener: &str, ip: IpAddr) -> Result<(), usize> {
        let max = *self.limits.max_by_ip.get(&ip).unwrap_or(&self.limits.per_ip_max);
        let ip_count = self.by_ip.get(&ip).copied().unwrap_or(0);
        if ip_count >= max {
            return Err(max);
        }
        self.by_ip.insert(ip, ip_count + 1);
        self.total += 1;
        if let Some((open, _)) = self.by_listener.get_mut(listener) {
            *open += 1;
        }
        Ok(())
    }

    /// Unregisters a connection that has closed.
    pub fn close(&mut self, listener: &str, ip: IpAddr) {
        self.total = self.total.saturating_sub(1);
        if let Some((open, _)) = self.by_listener.get_mut(listener) {
            *open = open.saturating_sub(1);
        }
        if let Some(ip_count) = self.by_ip.get_mut(&ip) {
            *ip_count = ip_count.saturating_sub(1);
            if *ip_count == 0 {
                self.by_ip.remove(&ip);
            }
        }
    }

    /// Returns the number of connections above `max.connections`. The caller must close that many connections, on listeners
    /// without [`ListenerLimits::is_protected`].
    pub fn excess(&self) -> usize {
        self.total.saturating_sub(self.limits.total_max)
    }

    /// Returns true for a dedicated inter-broker listener. Its connections are never closed to enforce `max.connections`.
    pub fn is_protected(&self, listener: &str) -> bool {
        self.limits.listeners.get(listener).is_some_and(|limits| limits.is_protected)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_000_000);
    const IP_A: IpAddr = IpAddr::V4(core::net::Ipv4Addr::LOCALHOST);
    const IP_B: IpAddr = IpAddr::V6(core::net::Ipv6Addr::LOCALHOST);

    fn mk_limits(total_max: usize, client_max: usize) -> Limits {
        let listener = |max, is_protected| ListenerLimits { max, creation_rate: 5, is_protected };
        let listeners = [("BROKER", listener(3, true)), ("CLIENT", listener(client_max, false))];
        Limits {
            total_max,
            creation_rate: 2,
            per_ip_max: 100,
            max_by_ip: HashMap::new(),
            rate_by_ip: HashMap::new(),
            default_ip_rate: None,
            listeners: listeners.map(|(name, limits)| (name.to_owned(), limits)).into(),
        }
    }

    fn mk_connections(limits: Limits) -> Connections {
        Connections::new(limits, Windows { count: 11, length_ms: 1_000 })
    }

    #[test]
    fn listener_waits_for_its_own_limit_and_that_of_the_broker() {
        let mut connections = mk_connections(mk_limits(3, 2));
        connections.open("CLIENT", IP_A).unwrap();
        connections.open("CLIENT", IP_A).unwrap();
        assert!(!connections.has_room("CLIENT"));
        connections.close("CLIENT", IP_A);
        assert!(connections.has_room("CLIENT"));
        connections.open("BROKER", IP_A).unwrap();
        connections.open("BROKER", IP_A).unwrap();
        assert!(!connections.has_room("CLIENT"), "the broker is full");
    }

    #[test]
    fn protected_listener_is_served_at_the_cost_of_others() {
        let mut connections = mk_connections(mk_limits(2, 9));
        connections.open("CLIENT", IP_A).unwrap();
        connections.open("CLIENT", IP_A).unwrap();
        assert_eq!(connections.excess(), 0);
        for open in 1..=3 {
            assert!(connections.has_room("BROKER"), "{open}");
            connections.open("BROKER", IP_A).unwrap();
            assert_eq!(connections.excess(), open);
        }
        assert!(!connections.has_room("BROKER"), "its own limit holds");
        assert!(connections.is_protected("BROKER") && !connections.is_protected("CLIENT"));
    }

    #[test]
    fn address_has_its_own_limit() {
        let of_ip = HashMap::from([(IP_B, 0)]);
        let mut connections = mk_connections(Limits { per_ip_max: 1, max_by_ip: of_ip, ..mk_limits(9, 9) });
        connections.open("CLIENT", IP_A).unwrap();
        assert_eq!(connections.open("BROKER", IP_A), Err(1));
        assert_eq!(connections.open("CLIENT", IP_B), Err(0));
        connections.close("CLIENT", IP_A);
        assert!(connections.by_ip.is_empty() && connections.total == 0);
        connections.open("BROKER", IP_A).unwrap();
    }

    #[test]
    fn address_has_its_own_rate() {
        let limits = Limits { rate_by_ip: [(IP_B, 1)].into(), default_ip_rate: Some(2), ..mk_limits(9, 9) };
        let mut connections = mk_connections(limits);
        let mut served = |now: i64, ip| {
            (0..100).take_while(|_| connections.arrive_from(Timestamp(NOW.0 + now), ip).is_ok()).count()
        };
        assert_eq!((served(0, IP_B), served(0, IP_A)), (10, 20), "a burst of ten seconds");
        assert_eq!((served(3_000, IP_B), served(3_000, IP_A)), (3, 6));
        connections.set_limits(mk_limits(9, 9));
        assert_eq!(connections.arrive_from(NOW, IP_B), Ok(()));
    }

    #[test]
    fn lower_limits_put_connections_in_excess() {
        let mut connections = mk_connections(mk_limits(9, 9));
        (0..5).for_each(|_| connections.open("CLIENT", IP_A).unwrap());
        connections.set_limits(mk_limits(2, 9));
        assert_eq!(connections.excess(), 3);
    }

    #[test]
    fn arrivals_wait_for_the_slower_of_two_rates() {
        let mut connections = mk_connections(mk_limits(9, 9));
        let waits: Vec<_> = (0..21).map(|_| connections.arrive(NOW, "CLIENT")).collect();
        assert_eq!((waits[19], waits[20]), (0, 500), "the broker allows 2 per second");
        let waits: Vec<_> = (0..51).map(|_| connections.arrive(NOW, "BROKER")).collect();
        assert_eq!((waits[49], waits[50]), (0, 200), "the listener allows 5 per second");
    }
}
