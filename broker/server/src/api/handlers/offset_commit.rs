//! OffsetCommit (key 8, versions 2-10): stores a group's committed offsets.
//!
//! - Members send their generation. A wrong generation gets ILLEGAL_GENERATION. While a rebalance waits for the leader's
//!   assignment, the error is REBALANCE_IN_PROGRESS. A commit keeps the member's session alive.
//! - With generation -1 and no member id, any client can commit to a group without members. The group is created if necessary.
//! - Mirrors commit with [`milena_core::group::MIRROR_GENERATION`], which only advances offsets.
//! - Unknown topics and partitions get UNKNOWN_TOPIC_OR_PARTITION (UNKNOWN_TOPIC_ID for an id). The other offsets are still
//!   stored.
//! - Metadata longer than `offset.metadata.max.bytes` gets OFFSET_METADATA_TOO_LARGE. Null metadata is read back as empty.
//!
//! Versions 2 to 4 have a retention time. Version 6 adds the leader epoch (KIP-320) and version 7 static members (KIP-345). From
//! version 9, an unknown group gets GROUP_ID_NOT_FOUND (KIP-848). Version 10 identifies topics by id (KIP-848).

use std::collections::BTreeMap;
use std::sync::Arc;

use bytestring::ByteString;
use milena_core::group::{Caller, CommitOffsets, PartitionCommit, TopicCommit, TopicErrors};
use milena_core::metadata::MetadataImage;
use milena_protocol::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetCommitResponse,
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use milena_protocol::{ErrorCode, LeaderEpoch, Offset, PartitionIndex, TopicId};

use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: OffsetCommitRequest,
) -> OffsetCommitResponse {
    let (known, mut results) = CommitResults::begin(&broker.image(), context.version >= 10, request.topics);
    if known.is_empty() {
        return results.into_response();
    }
    let caller = Caller {
        group: request.group_id.clone(),
        member: request.member_id,
        instance: request.group_instance_id,
        generation: request.generation_id_or_member_epoch,
    };
    let commit = CommitOffsets {
        caller,
        retention_time_ms: request.retention_time_ms,
        knows_member_epochs: context.version >= 9,
        topics: known.clone(),
        transaction: None,
    };
    let committed =
        broker.coordinators.call_for(broker.account(context), &request.group_id, commit).await.flatten();
    results.add_committed(&known, committed);
    results.into_response()
}

/// Splits a topic's partitions into existing and missing ones. If the topic is unknown, returns the whole topic and the error
/// code.
fn resolve(
    image: &MetadataImage,
    is_by_id: bool,
    topic: OffsetCommitRequestTopic,
) -> Result<(TopicCommit, Vec<PartitionIndex>), (TopicCommit, ErrorCode)> {
    let (found, error) = if is_by_id {
        (image.topic_by_id(TopicId(topic.topic_id)), ErrorCode::UnknownTopicId)
    } else {
        (image.topic(&topic.name), ErrorCode::UnknownTopicOrPartition)
    };
    let commits = topic.partitions.into_iter().map(commit).collect();
    let Some(found) = found else {
        return Err((
            TopicCommit { name: topic.name, id: TopicId(topic.topic_id), partitions: commits },
            error,
        ));
    };
    let (known, missing): (Vec<_>, Vec<_>) =
        commits.into_iter().partition(|commit: &PartitionCommit| found.partition(commit.index).is_some());
    let topic = TopicCommit { name: found.name.clone(), id: found.id, partitions: known };
    Ok((topic, missing.into_iter().map(|commit| commit.index).collect()))
}

fn commit(partition: OffsetCommitRequestPartition) -> PartitionCommit {
    PartitionCommit {
        index: PartitionIndex(partition.partition_index),
        offset: Offset(partition.committed_offset),
        leader_epoch: LeaderEpoch(partition.committed_leader_epoch),
        metadata: partition.committed_metadata,
    }
}

/// Collects the results of validation and of the coordinator, grouped by topic.
#[derive(Default)]
pub(super) struct CommitResults {
    pub(super) topics: Vec<OffsetCommitResponseTopic>,
    topic_indexes: BTreeMap<(ByteString, TopicId), usize>,
}

impl CommitResults {
    /// Returns two values: the commits for the partitions that exist, and a `CommitResults` with an error for each unknown
    /// partition.
    pub(super) fn begin(
        image: &MetadataImage,
        is_by_id: bool,
        topics: Vec<OffsetCommitRequestTopic>,
    ) -> (Vec<TopicCommit>, Self) {
        let (mut known, mut results) = (Vec::with_capacity(topics.len()), Self::default());
        for topic in topics {
            match resolve(image, is_by_id, topic) {
                Ok((topic, missing)) => {
                    if !missing.is_empty() {
                        let unknown = |index| (index, ErrorCode::UnknownTopicOrPartition);
                        results.add(&topic, missing.into_iter().map(unknown));
                    }
                    known.push(topic);
                }
                Err((topic, error)) => results.add_all(&topic, error),
            }
        }
        known.retain(|topic| !topic.partitions.is_empty());
        (known, results)
    }

    /// Adds the coordinator's results for the existing partitions.
    pub(super) fn add_committed(
        &mut self,
        known: &[TopicCommit],
        committed: Result<Vec<TopicErrors>, ErrorCode>,
    ) {
        match committed {
            Ok(topics) => topics.into_iter().for_each(|topic| self.merge(topic)),
            Err(error) => known.iter().for_each(|topic| self.add_all(topic, error)),
        }
    }

    fn add(&mut self, topic: &TopicCommit, results: impl Iterator<Item = (PartitionIndex, ErrorCode)>) {
        self.merge(TopicErrors { name: topic.name.clone(), id: topic.id, partitions: results.collect() });
    }

    fn add_all(&mut self, topic: &TopicCommit, error: ErrorCode) {
        self.add(topic, topic.partitions.iter().map(|partition| (partition.index, error)));
    }

    fn merge(&mut self, topic: TopicErrors) {
        let at = *self.topic_indexes.entry((topic.name.clone(), topic.id)).or_insert_with(|| {
            let (name, topic_id) = (topic.name.clone(), topic.id.0);
            self.topics.push(OffsetCommitResponseTopic { name, topic_id, ..Default::default() });
            self.topics.len() - 1
        });
        let results = topic.partitions.into_iter().map(|(index, error)| OffsetCommitResponsePartition {
            partition_index: index.0,
            error_code: error.code(),
        });
        self.topics[at].partitions.extend(results);
    }

    fn into_response(self) -> OffsetCommitResponse {
        OffsetCommitResponse { topics: self.topics, ..Default::default() }
    }
}
