//! Copies the start offsets of share groups. They are stored and compared in the same form as committed offsets.
//!
//! AlterShareGroupOffsets can also lower an offset, and writes records even for an unchanged one. So the offsets here are read
//! first, and only those that advance are sent.

use std::collections::BTreeMap;

use bytestring::ByteString;
use milena_protocol::ErrorCode;
use milena_protocol::messages::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use milena_protocol::messages::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup,
    DescribeShareGroupOffsetsResponse,
};
use milena_protocol::messages::offset_commit::OffsetCommitRequest;
use milena_protocol::messages::offset_fetch::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartitions, OffsetFetchResponseTopics,
};

/// Returns the request for all start offsets of `groups`. Its response omits the partitions whose initialization has failed.
pub fn describe_request(groups: Vec<ByteString>) -> DescribeShareGroupOffsetsRequest {
    let groups =
        groups.into_iter().map(|group_id| DescribeShareGroupOffsetsRequestGroup { group_id, topics: None });
    DescribeShareGroupOffsetsRequest { groups: groups.collect() }
}

/// Converts start offsets to committed offsets.
pub fn start_offsets(response: DescribeShareGroupOffsetsResponse) -> Vec<OffsetFetchResponseGroup> {
    let groups = response.groups.into_iter().map(|group| {
        let topics = group.topics.into_iter().map(|topic| {
            let partitions = topic.partitions.into_iter().map(|it| OffsetFetchResponsePartitions {
                partition_index: it.partition_index,
                committed_offset: it.start_offset,
                error_code: it.error_code,
                ..Default::default()
            });
            OffsetFetchResponseTopics {
                name: topic.topic_name,
                partitions: partitions.collect(),
                ..Default::default()
            }
        });
        OffsetFetchResponseGroup {
            group_id: group.group_id,
            topics: topics.collect(),
            error_code: group.error_code,
        }
    });
    groups.collect()
}

/// Returns the request that raises the group's start offsets `here` to those of `wanted`. It has no topics if none is lower.
///
/// # Errors
/// Returns the error with which one of these offsets could not be read here.
pub fn advance(
    wanted: &OffsetCommitRequest,
    here: &OffsetFetchResponseGroup,
) -> Result<AlterShareGroupOffsetsRequest, ErrorCode> {
    let check = |code: i16| if code == 0 { Ok(()) } else { Err(ErrorCode::from(code)) };
    check(here.error_code)?;
    let mut known = BTreeMap::new();
    for topic in &here.topics {
        known.extend(topic.partitions.iter().map(|it| ((&topic.name, it.partition_index), it)));
    }
    let mut topics = Vec::new();
    for topic in &wanted.topics {
        let mut partitions = Vec::new();
        for it in &topic.partitions {
            let (partition_index, start_offset) = (it.partition_index, it.committed_offset);
            let stored = known.get(&(&topic.name, partition_index));
            check(stored.map_or(0, |stored| stored.error_code))?;
            if stored.is_none_or(|stored| stored.committed_offset < start_offset) {
                partitions.push(AlterShareGroupOffsetsRequestPartition { partition_index, start_offset });
            }
        }
        if !partitions.is_empty() {
            topics.push(AlterShareGroupOffsetsRequestTopic { topic_name: topic.name.clone(), partitions });
        }
    }
    Ok(AlterShareGroupOffsetsRequest { group_id: wanted.group_id.clone(), topics })
}
