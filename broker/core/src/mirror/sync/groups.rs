//! Interprets the source's responses about its groups, and finds the groups that prevent a promotion.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use bytestring::ByteString;
use milena_protocol::messages::client_data::ConsumerProtocolSubscription;
use milena_protocol::messages::offset_fetch::{
    OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartitions, OffsetFetchResponseTopics,
};
use milena_protocol::messages::{
    consumer_group_describe, describe_groups, share_group_describe, streams_group_describe,
};
use milena_protocol::{Decoder, Message as _};

use super::Findings;
use crate::mirror::MirrorSettings;

/// The selected groups of one source broker.
#[derive(Debug, Default)]
pub struct SourceGroups {
    /// The groups that may have members, with the topics that they read. `None` if those are unknown, as during a rebalance.
    /// Filled only for a promotion, and before `offsets`, so that `offsets` has the last commit of a member that has left.
    pub active: BTreeMap<ByteString, Option<BTreeSet<ByteString>>>,
    /// The committed offsets.
    pub offsets: Vec<OffsetFetchResponseGroup>,
    /// The start offsets of the share groups.
    pub share_offsets: Vec<OffsetFetchResponseGroup>,
    /// The groups that the pattern excludes.
    pub excluded: Vec<ByteString>,
}

impl SourceGroups {
    /// Returns the offsets of all types of groups.
    pub fn all_offsets(&self) -> impl Iterator<Item = &OffsetFetchResponseGroup> {
        self.offsets.iter().chain(&self.share_offsets)
    }

    /// Records the subscriptions of a classic group.
    pub fn add_classic(&mut self, group: describe_groups::DescribedGroup) {
        // Before DescribeGroups v6, a group that has just changed its type is reported as dead.
        let is_known = group.group_state == "Empty"
            || group.group_state == "Stable" && group.protocol_type == "consumer";
        let topics: Option<Vec<_>> =
            group.members.into_iter().map(|it| subscription(it.member_metadata)).collect();
        if let Some(topics) = topics.filter(|_| is_known) {
            self.add(&group.group_id, group.error_code, topics.into_iter().flatten());
        }
    }

    /// Records the subscriptions of a consumer group (KIP-848). Only the assignments show the topics of a regular expression.
    pub fn add_consumer(&mut self, group: consumer_group_describe::DescribedGroup) {
        let topics = group.members.into_iter().flat_map(|member| {
            let assigned = member
                .assignment
                .topic_partitions
                .into_iter()
                .chain(member.target_assignment.topic_partitions);
            assigned.map(|it| it.topic_name).chain(member.subscribed_topic_names)
        });
        self.add(&group.group_id, group.error_code, topics);
    }

    /// Records the subscriptions of a share group.
    pub fn add_share(&mut self, group: share_group_describe::DescribedGroup) {
        self.add(
            &group.group_id,
            group.error_code,
            group.members.into_iter().flat_map(|it| it.subscribed_topic_names),
        );
    }

    /// Records the source topics and repartition source topics of a streams group. They stay unknown if a group with members has
    /// no subtopologies in its description.
    pub fn add_streams(&mut self, group: streams_group_describe::DescribedGroup) {
        let subtopologies = group.topology.and_then(|it| it.subtopologies).unwrap_or_default();
        if group.members.is_empty() {
            self.add(&group.group_id, group.error_code, std::iter::empty());
        } else if !subtopologies.is_empty() {
            let topics = subtopologies.into_iter().flat_map(|it| {
                it.repartition_source_topics.into_iter().map(|topic| topic.name).chain(it.source_topics)
            });
            self.add(&group.group_id, group.error_code, topics);
        }
    }

    fn add(&mut self, group: &ByteString, error_code: i16, topics: impl Iterator<Item = ByteString>) {
        if let Some(known) = self.active.get_mut(group).filter(|_| error_code == 0) {
            *known = Some(topics.collect());
        }
    }

    /// Blocks the promotion of the topics that members read. If those are unknown, the topics with offsets count.
    pub fn report(&self, findings: &mut Findings) {
        let subscribed =
            self.active.iter().flat_map(|(id, topics)| topics.iter().flatten().map(move |topic| (id, topic)));
        let unknown =
            self.all_offsets().filter(|it| self.active.get(&it.group_id).is_some_and(Option::is_none));
        let committed = unknown.flat_map(|it| it.topics.iter().map(move |topic| (&it.group_id, &topic.name)));
        for (group, topic) in subscribed.chain(committed) {
            findings.block(Some(topic), format_args!("source group {group} has members that read {topic}"));
        }
    }
}

/// Returns a message if a user has chosen groups, and the source has none of them. An empty pattern chooses none on purpose.
pub fn unmatched_pattern(settings: &MirrorSettings, matched: usize) -> Option<String> {
    let pattern = settings.groups_pattern();
    (matched == 0 && !["", ".*"].contains(&pattern))
        .then(|| format!("no source group matches the pattern {pattern}; it must match whole ids, as in a|b"))
}

/// Reads the topics of a subscription. All versions start with the fields of version 0.
fn subscription(metadata: Bytes) -> Option<Vec<ByteString>> {
    let mut decoder = Decoder::new(metadata);
    decoder.i16().ok()?;
    Some(ConsumerProtocolSubscription::decode(&mut decoder, 0).ok()?.topics)
}

/// Converts an OffsetFetch response of a version below 8, which has only one group.
pub fn single_group(group_id: ByteString, response: OffsetFetchResponse) -> OffsetFetchResponseGroup {
    let topics = response.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().map(|it| OffsetFetchResponsePartitions {
            partition_index: it.partition_index,
            committed_offset: it.committed_offset,
            committed_leader_epoch: it.committed_leader_epoch,
            metadata: it.metadata,
            error_code: it.error_code,
        });
        OffsetFetchResponseTopics { name: topic.name, partitions: partitions.collect(), ..Default::default() }
    });
    OffsetFetchResponseGroup { group_id, topics: topics.collect(), error_code: response.error_code }
}
