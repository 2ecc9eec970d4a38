//! Replication throttles, which can only be set dynamically (KIP-73), for example by `kafka-reassign-partitions.sh --throttle`.
//! As in Apache Kafka, the reference page and configuration descriptions do not list these keys.
//!
//! Source: `QuotaConfig` of Apache Kafka 4.4.0.

use super::super::{Valid, table::keys};

keys! {
    /// Bytes per second that this broker sends to out-of-sync followers of throttled partitions.
    LEADER_REPLICATION_THROTTLED_RATE "leader.replication.throttled.rate" Long = Some("9223372036854775807"), Valid::AtLeast(0), ClusterWide, Medium;
    /// Bytes per second that this broker fetches for its out-of-sync replicas of throttled partitions.
    FOLLOWER_REPLICATION_THROTTLED_RATE "follower.replication.throttled.rate" Long = Some("9223372036854775807"), Valid::AtLeast(0), ClusterWide, Medium;
    /// Bytes per second that are moved between log directories.
    REPLICA_ALTER_LOG_DIRS_IO_MAX_BYTES_PER_SECOND "replica.alter.log.dirs.io.max.bytes.per.second" Long = Some("9223372036854775807"), Valid::AtLeast(0), ClusterWide, Medium;
}
