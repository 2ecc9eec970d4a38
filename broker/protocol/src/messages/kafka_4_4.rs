//! The messages that have new fields in Kafka 4.4, with all their versions.
//!
//! The types of the same names outside this module keep the fields and versions of Kafka 4.3.

pub mod api_versions;
pub mod delete_groups;
pub mod streams_group_describe;
pub mod streams_group_heartbeat;
pub mod streams_group_metadata;
pub mod txn_offset_commit;

pub use api_versions::{ApiVersionsRequest, ApiVersionsResponse};
pub use delete_groups::{DeleteGroupsRequest, DeleteGroupsResponse};
pub use streams_group_describe::{StreamsGroupDescribeRequest, StreamsGroupDescribeResponse};
pub use streams_group_heartbeat::{StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse};
pub use streams_group_metadata::{StreamsGroupMetadataKey, StreamsGroupMetadataValue};
pub use txn_offset_commit::{TxnOffsetCommitRequest, TxnOffsetCommitResponse};
