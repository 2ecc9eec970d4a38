//! The broker state that coordinators use: the metadata and the partitions that the broker leads.
//!
//! While the broker applies a change, the partitions are ahead of the metadata: they get their new leaders before the new
//! metadata image is published.

use milena_protocol::{ErrorCode, LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId};
use tokio::sync::watch;

use super::leader::LeaderLog;
use super::task::Images;
use crate::memory::Account;
use crate::replica::registry::Partitions;

/// A term is a period in which this broker leads a partition without interruption. Its first leader epoch identifies it. A
/// coordinator runs for exactly one term. One term can span several epochs, because the epoch can increase without a leader
/// change, for example when a reassignment completes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Term {
    pub(super) topic_id: TopicId,
    pub(super) first_epoch: LeaderEpoch,
}

/// Gives coordinators access to the broker's metadata and partitions.
#[derive(Clone)]
pub(crate) struct CoordinatorContext {
    pub(crate) node_id: NodeId,
    /// Returns the metadata that this broker has applied.
    pub(crate) image: Images,
    /// Updated after each change of `image`.
    pub(crate) applied: watch::Receiver<Offset>,
    pub(crate) partitions: Partitions,
    pub(crate) memory: Account,
}

impl CoordinatorContext {
    /// Returns the term and the log of a partition that this broker leads.
    pub(super) fn leader_log(
        &self,
        topic: &str,
        index: PartitionIndex,
    ) -> Result<(Term, LeaderLog), ErrorCode> {
        let partition = self.partitions.by_name(topic, index)?;
        let since = partition.progress().led_since.ok_or(ErrorCode::NotLeaderOrFollower)?;
        Ok((Term { topic_id: partition.topic_id(), first_epoch: since }, LeaderLog::new(partition, since)))
    }

    /// Waits until the partition's leader epoch in the metadata is at least the first epoch of `term`. The metadata then contains
    /// every topic that the partition's log refers to, except deleted topics.
    pub(super) async fn wait_for_term(mut self, index: PartitionIndex, term: Term) {
        let has_term = |_: &Offset| {
            let image = (self.image)();
            let partition = image.topic_by_id(term.topic_id).and_then(|topic| topic.partition(index));
            partition.is_some_and(|partition| partition.leader_epoch >= term.first_epoch)
        };
        // The wait cannot fail, because the channel's sender lives as long as `image`.
        self.applied.wait_for(has_term).await.ok();
    }
}
