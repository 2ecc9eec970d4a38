//! ReportLogEnds: elects the longest log of a partition that has no replica with all committed records.
//!
//! The last leader of such a partition reports its replica as [`INCOMPLETE`] if it may have lost records, so that it is not elected.
//! While a partition has no leader, all brokers report where their logs end. The reports stay in memory, and are repeated.
//!
//! | case | leader |
//! |---|---|
//! | all replicas have reported | the longest log; among equal ones, one without holes, then without old segments, then the last leader |
//! | the longest log is mixed and has holes, which only other mixed logs can fill | none, until one of them has agreed to keep its log |
//! | the last leader has no log, or damage has removed records that another replica may lack | none, because its files may return |
//! | an incomplete copy had more committed records than the longest log | none, because a complete copy may be put back |
//! | an admin requests an unclean election | the longest log on a live broker |
//!
//! Apache Kafka elects the last leader, whatever its log has.

#![allow(missing_docs, reason = "the names of the fields without a comment say all")]

use std::cmp::Reverse;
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
    /// The log may lack records below this offset. 0 if it has no holes.
    pub holes_end: Offset,
    /// True if the log may have deleted keys.
    pub is_mixed: bool,
    pub size_bytes: i64,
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
    /// The mixed logs that the broker must not empty, because the next leader needs their records.
    pub kept: Vec<ReportedLog>,
}

/// The last report of each broker, with its broker epoch.
pub(super) type Reports = BTreeMap<NodeId, (i64, BTreeMap<PartitionId, ReportedLog>)>;

impl ReportedLog {
    /// A log that retention has emptied can lack epochs. Old segments make a mixed log larger, because they are less compacted.
    fn is_longer_than(&self, other: &Self) -> bool {
        let has_epochs = self.last_epoch.min(other.last_epoch) >= 0;
        let rank = |it: &Self| {
            let mixed_bytes = Reverse(it.is_mixed.then_some(it.size_bytes));
            (has_epochs.then_some(it.last_epoch), it.end, it.holes_end == Offset::ZERO, mixed_bytes)
        };
        rank(self) > rank(other)
    }
}

impl Controller {
    pub(super) fn compare_logs(&mut self, request: ReportLogEndsRequest) -> Decision {
        let node = NodeId(request.broker_id);
        if let Err(rejection) = self.check_epoch(node, request.broker_epoch) {
            return (Vec::new(), ControllerReply::LogsCompared(Err(rejection)));
        }
        let logs = request.logs.into_iter().map(|it| ((TopicId(it.topic_id), it.partition), it));
        let logs = logs.filter(|((topic, index), _)| {
            self.image.topic_by_id(*topic).and_then(|it| it.partition(*index)).is_some()
        });
        self.log_ends.insert(node, (request.broker_epoch, logs.collect()));
        let records = self.log_ends[&node].1.keys().filter_map(|id| self.elect_longest(*id));
        let kept = self.log_ends[&node].1.iter().filter(|(id, _)| self.needed_mixed_log(**id) == Some(node));
        (records.collect(), ControllerReply::LogsCompared(Ok(kept.map(|it| it.1.clone()).collect())))
    }

    /// Returns the broker of a mixed log that alone can fill the holes of the longest one. It would empty that log to follow.
    fn needed_mixed_log(&self, id: PartitionId) -> Option<NodeId> {
        let partition = self.image.topic_by_id(id.0)?.partition(id.1)?;
        let report = |node| self.report(node, id, partition);
        let logs: Vec<_> = partition.replicas.iter().map(|it| report(*it)).collect::<Option<_>>()?;
        let longest = report(self.longest_log(id, partition, |_| true)?).filter(|it| it.is_mixed)?;
        let is_whole = |it: &ReportedLog| it.holes_end == Offset::ZERO;
        let is_filled = is_whole(longest)
            || logs.iter().any(|it| !it.is_mixed && is_whole(it) && it.end >= longest.holes_end);
        let needed = self.longest_log(id, partition, |it| !is_filled && report(it).is_some_and(is_whole))?;
        report(needed)?.is_mixed.then_some(needed)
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
        let can_follow = || partition.replicas.iter().all(|it| self.image.is_active(*it));
        (!is_mixed || can_follow() && self.needed_mixed_log(id).is_none()).then_some(())?;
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
