//! Tracks leaders that may have failed. A leader is tracked when a fetcher of this broker loses its connection to it.
//!
//! A client requests metadata as soon as its connection to a killed leader breaks, about 100 ms before the controller confirms
//! the failure. librdkafka looks for lost leaders once per second, so each of these two responses would delay it by a second:
//!
//! - A response that still lists the failed leader. [`LeaderLiveness::wait_for_confirmation`] therefore delays the response until
//!   the metadata has new leaders or the leader is reachable again. The delay is at most [`CONFIRMATION_TIMEOUT`].
//! - A response that lists the new leader but omits the failed broker. librdkafka then stops its thread for the failed broker
//!   before the thread has handed over its partitions. In the client, these partitions lose their leader again. The failed broker
//!   therefore stays listed for [`LISTING_PERIOD`] ([`LeaderLiveness::is_listed`]). The drawback: if the broker soon leads again,
//!   a client that has not refreshed its metadata keeps its reconnect backoff.
//!
//! This module does not fence brokers; see `membership::failure_detector`.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_core::metadata::{BrokerImage, MetadataImage};
use milena_protocol::NodeId;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::quorum::QuorumHandle;

/// Maximum wait for the controller to confirm a leader's failure. Electing a new controller and fencing a dead broker take less
/// time, even on a busy machine.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a failed broker stays in Metadata responses. Long enough for clients to learn the new leaders.
const LISTING_PERIOD: Duration = Duration::from_secs(5);

/// The time at which the connection to each leader was lost. Has at most one entry for each broker that was ever followed.
#[derive(Debug, Default)]
pub(crate) struct LeaderLiveness(watch::Sender<BTreeMap<NodeId, Instant>>);

impl LeaderLiveness {
    /// Records that the connection to a leader broke or could not be opened. Repeated calls keep the timestamp of the first call.
    pub(crate) fn lost(&self, leader: NodeId) {
        self.0.send_modify(|lost| {
            lost.entry(leader).or_insert_with(Instant::now);
        });
    }

    /// Ends the listing of a silent leader, also if a connection to it fails later. librdkafka leaves it only once it is omitted.
    pub(crate) fn silent(&self, leader: NodeId) {
        let ended = Instant::now().checked_sub(LISTING_PERIOD);
        self.0.send_modify(|lost| lost.extend(ended.map(|at| (leader, at))));
    }

    /// Records that the leader is reachable again.
    pub(crate) fn found(&self, leader: NodeId) {
        self.0.send_if_modified(|lost| lost.remove(&leader).is_some());
    }

    /// Returns true if a fenced broker must still be listed in Metadata responses.
    pub(crate) fn is_listed(&self, node: NodeId) -> bool {
        is_listed(&self.0.borrow(), node, Instant::now())
    }

    /// Waits until each unreachable leader is fenced or reachable again, so that clients can rely on the metadata. Waits at most
    /// [`CONFIRMATION_TIMEOUT`] for each leader.
    pub(crate) async fn wait_for_confirmation(&self, quorum: &QuorumHandle) {
        let mut lost = self.0.subscribe();
        loop {
            let image = quorum.image();
            let Some(end) = confirmation_deadline(&lost.borrow_and_update(), &image, Instant::now()) else {
                return;
            };
            tokio::select! {
                // The wait cannot fail, because the channel's sender lives as long as `self`.
                _ = lost.changed() => {}
                () = quorum.applied(image.next_offset() + 1) => {}
                () = tokio::time::sleep_until(end) => return,
            }
        }
    }
}

/// Returns the time until which to wait for the controller to fence the unreachable leaders. Returns `None` if that time has
/// passed, or if none of these leaders is still active in `image`.
fn confirmation_deadline(
    lost: &BTreeMap<NodeId, Instant>,
    image: &MetadataImage,
    now: Instant,
) -> Option<Instant> {
    let open = lost.iter().filter(|(node, _)| image.broker(**node).is_some_and(BrokerImage::is_active));
    open.map(|(_, since)| *since + CONFIRMATION_TIMEOUT).max().filter(|end| *end > now)
}

fn is_listed(lost: &BTreeMap<NodeId, Instant>, node: NodeId, now: Instant) -> bool {
    lost.get(&node).is_some_and(|since| now < *since + LISTING_PERIOD)
}

#[cfg(test)]
mod tests {
    use milena_protocol::Offset;
    use milena_protocol::messages::metadata_records::{BrokerRegistrationChangeRecord, RegisterBrokerRecord};

    use super::*;

    const LEADER: NodeId = NodeId(2);

    fn mk_image(fenced: bool) -> MetadataImage {
        let mut image = MetadataImage::default();
        let record = RegisterBrokerRecord { broker_id: LEADER.0, fenced, ..Default::default() };
        image.replay(Offset(1), &record.into()).unwrap();
        image
    }

    #[test]
    fn unreachable_leader_is_awaited_until_it_is_fenced_or_reachable() {
        let liveness = LeaderLiveness::default();
        let is_open_at =
            |image: &MetadataImage, now| confirmation_deadline(&liveness.0.borrow(), image, now).is_some();
        let is_open = |image: &MetadataImage| is_open_at(image, Instant::now());
        assert!(!is_open(&mk_image(false)));
        liveness.lost(LEADER);
        liveness.lost(NodeId(7));
        assert!(is_open(&mk_image(false)));
        assert!(!is_open(&mk_image(true)), "the leader is fenced");
        liveness.found(LEADER);
        assert!(!is_open(&mk_image(false)), "the leader is reachable again");
        liveness.lost(LEADER);
        assert!(
            !is_open_at(&mk_image(false), Instant::now() + CONFIRMATION_TIMEOUT),
            "the timeout has expired"
        );
    }

    #[test]
    fn failed_leader_stays_listed_for_a_while() {
        let liveness = LeaderLiveness::default();
        let is_listed_at = |node, now| is_listed(&liveness.0.borrow(), node, now);
        assert!(!is_listed_at(LEADER, Instant::now()));
        liveness.lost(LEADER);
        assert!(is_listed_at(LEADER, Instant::now()) && !is_listed_at(NodeId(7), Instant::now()));
        assert!(!is_listed_at(LEADER, Instant::now() + LISTING_PERIOD));
        liveness.found(LEADER);
        assert!(!is_listed_at(LEADER, Instant::now()), "a reachable leader needs no special listing");
        liveness.lost(LEADER);
        liveness.silent(LEADER);
        liveness.lost(LEADER);
        assert!(!is_listed_at(LEADER, Instant::now()), "a silent leader has not closed its connections");
    }

    #[test]
    fn leader_in_controlled_shutdown_is_not_awaited() {
        let mut image = mk_image(false);
        let change = BrokerRegistrationChangeRecord {
            broker_id: LEADER.0,
            in_controlled_shutdown: 1,
            ..Default::default()
        };
        image.replay(Offset(2), &change.into()).unwrap();
        let liveness = LeaderLiveness::default();
        liveness.lost(LEADER);
        assert!(confirmation_deadline(&liveness.0.borrow(), &image, Instant::now()).is_none());
    }
}
