//! ListOffsets: the request of key 2 and its response.

use crate::{ByteString, LeaderEpoch, Message, NodeId, PartitionIndex};

/// The timestamp for the end of the log.
pub const LATEST: i64 = -1;
/// The timestamp for the log start.
pub const EARLIEST: i64 = -2;
/// The timestamp for the record with the highest timestamp (KIP-734).
pub const MAX_TIMESTAMP: i64 = -3;
/// The timestamp for the first offset on disk (KIP-405).
pub const EARLIEST_LOCAL: i64 = -4;
/// The timestamp for the last uploaded offset (KIP-1005).
pub const LATEST_TIERED: i64 = -5;
/// The timestamp for the first offset that is not uploaded (KIP-1023).
pub const EARLIEST_PENDING_UPLOAD: i64 = -6;

/// List offsets request, key 2, versions 1 to 11.
#[derive(Debug, Clone, PartialEq, Message)]
#[message(key = 2, response = ListOffsetsResponse, versions = "1-11", flexible = "6+")]
pub struct ListOffsetsRequest {
    pub replica_id: i32,
    #[field(versions = "2+")]
    pub isolation_level: i8,
    pub topics: Vec<ListOffsetsTopic>,
    #[field(versions = "10+")]
    pub timeout_ms: i32,
}

impl ListOffsetsRequest {
    /// Returns a follower's request, with one topic entry for each partition.
    pub fn of_replica<'a>(
        replica: NodeId,
        partitions: impl IntoIterator<Item = (&'a ByteString, PartitionIndex, LeaderEpoch)>,
        timestamp: i64,
    ) -> Self {
        let topics = partitions.into_iter().map(|(topic, index, epoch)| ListOffsetsTopic {
            name: topic.clone(),
            partitions: vec![ListOffsetsPartition { partition_index: index.0, current_leader_epoch: epoch.0, timestamp }],
        });
        Self { replica_id: replica.0, topics: topics.collect(), ..Self::default() }
    }
}

#[derive(Debug, Clone, PartialEq, Message)]
pub struct ListOffsetsTopic {
    pub name: ByteString,
    pub partitions: Vec<ListOffsetsPartition>,
}

#[derive(Debug, Clone, PartialEq, Message)]
pub struct ListOffsetsPartition {
    pub partition_index: i32,
    #[field(versions = "4+", default = -1)]
    pub current_leader_epoch: i32,
    pub timestamp: i64,
}

/// List offsets response, key 2, versions 1 to 11.
#[derive(Debug, Clone, PartialEq, Message)]
#[message(versions = "1-11", flexible = "6+")]
pub struct ListOffsetsResponse {
    #[field(versions = "2+")]
    pub throttle_time_ms: i32,
    pub topics: Vec<ListOffsetsTopicResponse>,
}

#[derive(Debug, Clone, PartialEq, Message)]
pub struct ListOffsetsTopicResponse {
    pub name: ByteString,
    pub partitions: Vec<ListOffsetsPartitionResponse>,
}

#[derive(Debug, Clone, PartialEq, Message)]
pub struct ListOffsetsPartitionResponse {
    pub partition_index: i32,
    pub error_code: i16,
    #[field(default = -1)]
    pub timestamp: i64,
    #[field(default = -1)]
    pub offset: i64,
    #[field(versions = "4+", default = -1)]
    pub leader_epoch: i32,
}
