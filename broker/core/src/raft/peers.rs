//! Tracks outgoing requests. At most one is in flight per address. A failed request starts a backoff, which doubles while the
//! address does not respond.

use std::collections::BTreeMap;

use milena_protocol::Timestamp;

use super::voters::Address;
use super::{Output, PeerRequest, RequestId, StepContext};

/// The number of consecutive failures after which the backoff stops growing. The backoff is then 32 times
/// `controller.quorum.retry.backoff.ms`.
const FAILURES_MAX: u32 = 5;
/// The maximum number of tracked addresses. At the limit, only the addresses that have a request in flight or a running backoff
/// are kept. The limit is needed because an AddRaftVoter request can name any address.
const PEERS_MAX: usize = 1000;

/// A request in flight, kept to interpret its response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct InFlightRequest {
    pub(super) to: Address,
    pub(super) request: PeerRequest,
}

#[derive(Debug, Clone, Default)]
struct Peer {
    in_flight: Option<RequestId>,
    not_before: Option<Timestamp>,
    /// The number of consecutive requests without a response.
    failures: u32,
}

/// The requests in flight and the backoff of each address. They are cleared when this node changes its role.
#[derive(Debug, Clone, Default)]
pub(super) struct Peers {
    next_id: u64,
    peers: BTreeMap<Address, Peer>,
    sent: BTreeMap<RequestId, InFlightRequest>,
}

impl Peers {
    /// Clears all state. Responses to earlier requests are ignored from now on.
    pub(super) fn reset(&mut self) {
        self.peers.clear();
        self.sent.clear();
    }

    /// Returns true if a request may be sent to `address` now.
    pub(super) fn is_ready(&self, address: &Address) -> bool {
        self.peers.get(address).is_none_or(|peer| peer.in_flight.is_none() && peer.not_before.is_none())
    }

    /// Returns true if `address` is in backoff after a failure.
    pub(super) fn is_backing_off(&self, address: &Address) -> bool {
        self.peers.get(address).is_some_and(|peer| peer.not_before.is_some())
    }

    pub(super) fn has_any_in_flight(&self) -> bool {
        !self.sent.is_empty()
    }

    /// Sends the request if `to` is ready. Returns true if it was sent.
    pub(super) fn send(&mut self, context: &mut StepContext<'_>, to: Address, request: PeerRequest) -> bool {
        if !self.is_ready(&to) {
            return false;
        }
        self.next_id += 1;
        let id = RequestId(self.next_id);
        self.peer(&to).in_flight = Some(id);
        self.sent.insert(id, InFlightRequest { to: to.clone(), request: request.clone() });
        context.outputs.push(Output::Send { id, to, request });
        true
    }

    /// Completes request `id` and returns it. Returns `None` if it is no longer tracked.
    pub(super) fn complete(&mut self, id: RequestId) -> Option<InFlightRequest> {
        let sent = self.sent.remove(&id)?;
        if let Some(peer) = self.peers.get_mut(&sent.to) {
            debug_assert_eq!(peer.in_flight, Some(id), "an address has one request in flight");
            peer.in_flight = None;
        }
        Some(sent)
    }

    /// Resets the failure count of `address` after a response.
    pub(super) fn on_response(&mut self, address: &Address) {
        if let Some(peer) = self.peers.get_mut(address) {
            peer.failures = 0;
        }
    }

    /// Starts a fixed backoff for `address` after an unusable response.
    pub(super) fn back_off(&mut self, address: &Address, now: Timestamp, pause_ms: i64) {
        self.peer(address).not_before = Some(now.plus_ms(pause_ms));
    }

    /// Starts an exponential backoff for `address` after a request got no response.
    pub(super) fn on_failure(&mut self, address: &Address, now: Timestamp, pause_ms: i64) {
        let peer = self.peer(address);
        let pause_ms = pause_ms.max(1) << peer.failures.min(FAILURES_MAX);
        peer.failures = peer.failures.saturating_add(1);
        peer.not_before = Some(now.plus_ms(pause_ms));
    }

    fn peer(&mut self, address: &Address) -> &mut Peer {
        if self.peers.len() >= PEERS_MAX && !self.peers.contains_key(address) {
            self.peers.retain(|_, peer| peer.in_flight.is_some() || peer.not_before.is_some());
        }
        self.peers.entry(address.clone()).or_default()
    }

    /// Ends the backoffs that have expired.
    pub(super) fn expire(&mut self, now: Timestamp) {
        for peer in self.peers.values_mut() {
            peer.not_before = peer.not_before.filter(|until| *until > now);
        }
    }

    /// Returns the time at which the next backoff ends.
    pub(super) fn next_deadline(&self, now: Timestamp) -> Option<Timestamp> {
        self.peers.values().filter_map(|peer| peer.not_before).filter(|until| *until > now).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_of_tracked_addresses_is_bounded() {
        let mut peers = Peers::default();
        for second in 0..3 * i64::try_from(PEERS_MAX).unwrap() {
            let now = Timestamp(second * 1000);
            peers.expire(now);
            peers.on_failure(&Address { host: format!("host-{second}").into(), port: 1 }, now, 20);
            assert!(peers.peers.len() <= PEERS_MAX);
        }
        let last = Address { host: format!("host-{}", 3 * PEERS_MAX - 1).into(), port: 1 };
        assert!(peers.is_backing_off(&last));
    }
}
