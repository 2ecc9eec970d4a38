//! Leaders that may be gone, and those that just went: their connection to this broker's fetcher ended a moment ago.
//!
//! A client asks for metadata as soon as its connection to a killed leader breaks, a tenth of a second before the
//! controller knows for sure. Two answers would cost clients of librdkafka a second each, which is how often they look for
//! lost leaders:
//!
//! - One that still names the leader they just lost. So [`Suspects::verdict`] holds the answer back until the metadata names
//!   others or the leader is reached again, for [`PATIENCE`] at most.
//! - One that names the next leader and no longer the broker that is gone: its thread ends before it hands its
//!   partitions over, and they have no leader once more. So it stays named for [`NAMED`] ([`Suspects::is_named`]). The price:
//!   a client that has not asked since goes on with the pauses between its dials, should the broker soon lead again.
//!
//! Nothing is decided here: see `prober`.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_core::metadata::{BrokerImage, MetadataImage};
use milena_protocol::NodeId;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::quorum::QuorumHandle;

/// Longer than it takes to elect another controller and to fence a broker whose process is gone, on a busy machine too.
const PATIENCE: Duration = Duration::from_secs(1);
/// Long enough for clients to learn the next leaders.
const NAMED: Duration = Duration::from_secs(5);

/// Since when there is no connection to each. At most one entry for each broker that was ever followed.
#[derive(Debug, Default)]
pub(crate) struct Suspects(watch::Sender<BTreeMap<NodeId, Instant>>);

impl Suspects {
    /// The connection to a leader ended, and nobody here wanted that, or there comes none. Only the first time counts.
    pub(crate) fn lost(&self, leader: NodeId) {
        self.0.send_modify(|lost| {
            lost.entry(leader).or_insert_with(Instant::now);
        });
    }

    /// The leader answers.
    pub(crate) fn found(&self, leader: NodeId) {
        self.0.send_if_modified(|lost| lost.remove(&leader).is_some());
    }

    /// Whether clients are still told of a broker that is fenced.
    pub(crate) fn is_named(&self, node: NodeId) -> bool {
        is_named(&self.0.borrow(), node, Instant::now())
    }

    /// Resolves when `quorum` has metadata that clients can rely on. Bounded by time.
    pub(crate) async fn verdict(&self, quorum: &QuorumHandle) {
        let mut lost = self.0.subscribe();
        loop {
            let image = quorum.image();
            let Some(end) = end(&lost.borrow_and_update(), &image, Instant::now()) else { return };
            tokio::select! {
                // The sender lives as long as `self`.
                _ = lost.changed() => {}
                () = quorum.applied(image.next_offset() + 1) => {}
                () = tokio::time::sleep_until(end) => return,
            }
        }
    }
}

/// Until when the fate of those that `image` still counts on is open; `None` where it is not.
fn end(lost: &BTreeMap<NodeId, Instant>, image: &MetadataImage, now: Instant) -> Option<Instant> {
    let open = lost.iter().filter(|(node, _)| image.broker(**node).is_some_and(BrokerImage::is_active));
    open.map(|(_, since)| *since + PATIENCE).max().filter(|end| *end > now)
}

fn is_named(lost: &BTreeMap<NodeId, Instant>, node: NodeId, now: Instant) -> bool {
    lost.get(&node).is_some_and(|since| now < *since + NAMED)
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
    fn the_fate_of_a_leader_is_open_for_a_moment_unless_it_is_known() {
        let suspects = Suspects::default();
        let is_open_at = |image: &MetadataImage, now| end(&suspects.0.borrow(), image, now).is_some();
        let is_open = |image: &MetadataImage| is_open_at(image, Instant::now());
        assert!(!is_open(&mk_image(false)));
        suspects.lost(LEADER);
        suspects.lost(NodeId(7));
        assert!(is_open(&mk_image(false)));
        assert!(!is_open(&mk_image(true)), "it is fenced");
        suspects.found(LEADER);
        assert!(!is_open(&mk_image(false)), "it was reached again");
        suspects.lost(LEADER);
        assert!(!is_open_at(&mk_image(false), Instant::now() + PATIENCE), "time is over");
    }

    #[test]
    fn a_leader_that_is_gone_stays_named_for_a_while() {
        let suspects = Suspects::default();
        let is_named_at = |node, now| is_named(&suspects.0.borrow(), node, now);
        assert!(!is_named_at(LEADER, Instant::now()));
        suspects.lost(LEADER);
        assert!(is_named_at(LEADER, Instant::now()) && !is_named_at(NodeId(7), Instant::now()));
        assert!(!is_named_at(LEADER, Instant::now() + NAMED));
        suspects.found(LEADER);
        assert!(!is_named_at(LEADER, Instant::now()), "it speaks for itself");
    }

    #[test]
    fn a_leader_that_leaves_in_order_is_no_suspect() {
        let mut image = mk_image(false);
        let change = BrokerRegistrationChangeRecord {
            broker_id: LEADER.0,
            in_controlled_shutdown: 1,
            ..Default::default()
        };
        image.replay(Offset(2), &change.into()).unwrap();
        let suspects = Suspects::default();
        suspects.lost(LEADER);
        assert!(end(&suspects.0.borrow(), &image, Instant::now()).is_none());
    }
}
