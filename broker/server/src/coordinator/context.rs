//! What coordinators see of their broker: its metadata, and the partitions that it leads.
//!
//! The two differ while the broker acts on a change: partitions have the new leaders first, and the metadata follows.

use milena_protocol::{ErrorCode, LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId};
use tokio::sync::watch;

use super::leader::Led;
use super::task::Images;
use crate::replica::registry::Partitions;

/// The leadership that a coordinator lives and dies with: the first of its epochs. Another may begin with the same leader,
/// as when a reassignment ends.
pub(super) type Term = (TopicId, LeaderEpoch);

/// See the file.
#[derive(Clone)]
pub(crate) struct Surroundings {
    pub(crate) node_id: NodeId,
    /// The metadata that this broker has acted on.
    pub(crate) image: Images,
    /// Changes after `image` has.
    pub(crate) applied: watch::Receiver<Offset>,
    pub(crate) partitions: Partitions,
}

impl Surroundings {
    /// The partition as this broker leads it.
    pub(super) fn led_here(&self, topic: &str, index: PartitionIndex) -> Result<(Term, Led), ErrorCode> {
        let partition = self.partitions.of(topic, index)?;
        let since = partition.progress().led_since.ok_or(ErrorCode::NotLeaderOrFollower)?;
        Ok(((partition.topic_id, since), Led::new(partition, since)))
    }

    /// Resolves once the metadata has reached a term. It then has every topic that the log of the partition names and that
    /// was not deleted.
    pub(super) async fn reached(mut self, index: PartitionIndex, (topic, since): Term) {
        let has_term = |_: &Offset| {
            let image = (self.image)();
            let partition = image.topic_by_id(topic).and_then(|topic| topic.partition(index));
            partition.is_some_and(|partition| partition.leader_epoch >= since)
        };
        // The sender lives as long as `image`.
        self.applied.wait_for(has_term).await.ok();
    }
}
