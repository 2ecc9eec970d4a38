//! ReportLogEnds: elects the longest log of a partition that has no replica with all committed records.
//!
//! The last leader of such a partition reports its replica as [`INCOMPLETE`] if it may have lost records, so that it is not elected.
//! While a partition has no leader, all brokers report where their logs end. The reports stay in memory, and are repeated.
//!
//! | case | leader |
//! |---|---|
//! | all replicas have reported | the longest log; among equal ones, one without holes, then without old segments, then the last leader |
//! | the last leader has no log, or damage has removed records that another replica may lack | none, because its files may return |
//! | an incomplete copy had more committed records than the longest log | none, because a complete copy may be put back |
//! | an admin requests an unclean election | the longest log on a live broker |
//!
//! Apache Kafka elects the last leader, whatever its log has.

#![allow(missing_docs, reason = "the names of the fields without a comment say all")]

use std::collections::BTreeMap;

use milena_protocol::messages::metadata_records::MetadataRecord;
use milena_protocol::{ByteString, LeaderEpoch, Message, NodeId, Offset, PartitionIndex, TopicId, Uuid};

use super::change::{Change, Election};
use super::{Controller, ControllerReply, Decision};
use crate::balance::PartitionId;
use crate::metadata::PartitionImage;
use crate::metadata::directory::{INCOMPLETE, LOST};

/// The logs of one broker whose partitions have no leader.
#[derive(Debug, Clone, PartialEq, Message)]
#[message(key = 20009, response = ReportLogEndsResponse, versions = "0")]
pub struct ReportLogEndsRequest {
    pub broker_id: i32,
    pub broker_epoch: i64,
    pub logs: Vec<ReportedLog>,
}

#[derive(Debug, Clone, PartialEq, Message)]
pub struct ReportedLog {
    pub topic_id: Uuid,
    pub partition: PartitionIndex,
    /// The report is valid in this epoch of the partition.
    pub leader_epoch: i32,
    /// The epoch of the last batch, or -1.
    pub last_epoch: i32,
    /// -1 if the log is lost.
    pub end: Offset,
    /// True if the log may lack records below its end.
    pub may_have_holes: bool,
    /// True if the log may have deleted keys.
    pub is_mixed: bool,
    /// True if it is mixed, and its directory shows that a tool has written over it.
    pub is_overwritten: bool,
    /// True if recovery has moved committed records to side files.
    pub is_damaged: bool,
    /// If recovery has truncated an incomplete copy, the end of its committed records. Otherwise 0.
    pub truncated_end: Offset,
}

#[derive(Debug, Clone, PartialEq, Message)]
#[message(versions = "0")]
pub struct ReportLogEndsResponse {
    pub error_code: i16,
    #[field(nullable, default = null)]
    pub error_message: Option<ByteString>,
}

/// The last report of each broker, with its broker epoch.
pub(super) type Reports = BTreeMap<NodeId, (i64, BTreeMap<PartitionId, ReportedLog>)>;

impl ReportedLog {
    /// A log that retention has emptied can lack epochs.
    fn is_longer_than(&self, other: &Self) -> bool {
        let has_epochs = self.last_epoch.min(other.last_epoch) >= 0;
        let rank = |it: &Self| {
            (
                has_epochs.then_some(it.last_epoch),
                it.end,
                !it.may_have_holes,
                !it.is_mixed,
                !it.is_overwritten,
            )
        };
        rank(self) > rank(other)
    }
}

impl Controller {
    pub(super) fn compare_logs(&mut self, request: ReportLogEndsRequest) -> Decision {
        let node = NodeId(request.broker_id);
        if let Err(rejection) = self.check_epoch(node, request.broker_epoch) {
            return (Vec::new(), ControllerReply::Done(Err(rejection)));
        }
        let logs = request.logs.into_iter().map(|it| ((TopicId(it.topic_id), it.partition), it));
        let logs = logs.filter(|((topic, index), _)| {
            self.image.topic_by_id(*topic).and_then(|it| it.partition(*index)).is_some()
        });
        self.log_ends.insert(node, (request.broker_epoch, logs.collect()));
        let records = self.log_ends[&node].1.keys().filter_map(|id| self.elect_longest(*id));
        (records.collect(), ControllerReply::Done(Ok(())))
    }

    fn elect_longest(&self, id: PartitionId) -> Option<MetadataRecord> {
        let topic = self.image.topic_by_id(id.0)?;
        let partition = topic.partition(id.1)?;
        let last = partition.last_leader().filter(|it| partition.directory(*it) == Some(INCOMPLETE))?;
        let own = self.report(last, id, partition)?;
        let has_lost = |node: &NodeId| matches!(partition.directory(*node), Some(LOST | INCOMPLETE));
        let is_decided = partition.eligible_leader_replicas.is_empty()
            && partition.replicas.iter().all(|node| self.report(*node, id, partition).is_some())
            && own.end >= Offset::ZERO
            && (!own.is_damaged || partition.replicas.iter().all(has_lost));
        let leader =
            self.longest_log(id, partition, |_| is_decided).filter(|it| self.image.is_active(*it))?;
        let ReportedLog { end, is_mixed, .. } = *self.report(leader, id, partition)?;
        // A mixed log waits only for the replicas that can follow when it is elected.
        (!is_mixed || partition.replicas.iter().all(|it| self.image.is_active(*it))).then_some(())?;
        let mut reports = partition.replicas.iter().filter_map(|node| self.report(*node, id, partition));
        reports.all(|it| it.truncated_end <= end).then_some(())?;
        let view = self.view();
        let mut change = Change::new(view, id.0, id.1, partition, view.election_policy(topic));
        (change.election, change.longest_log) = (Election::Unclean, Some(leader));
        change.build().map(MetadataRecord::from)
    }

    /// Returns the broker with the longest reported log, among those that `is_candidate` accepts.
    pub(super) fn longest_log(
        &self,
        id: PartitionId,
        partition: &PartitionImage,
        is_candidate: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let nodes = partition.last_leader().into_iter().chain(partition.replicas.iter().copied());
        let logs =
            nodes.filter(|it| is_candidate(*it)).filter_map(|it| Some((it, self.report(it, id, partition)?)));
        let logs = logs.filter(|(_, log)| log.end >= Offset::ZERO);
        logs.reduce(|best, next| if next.1.is_longer_than(best.1) { next } else { best }).map(|it| it.0)
    }

    fn report(&self, node: NodeId, id: PartitionId, partition: &PartitionImage) -> Option<&ReportedLog> {
        let (broker_epoch, logs) = self.log_ends.get(&node)?;
        let is_current =
            self.image.broker(node)?.epoch == *broker_epoch && partition.replicas.contains(&node);
        logs.get(&id).filter(|it| is_current && LeaderEpoch(it.leader_epoch) == partition.leader_epoch)
    }
}
