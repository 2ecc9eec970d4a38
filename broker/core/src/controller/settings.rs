//! The controller's configuration.

use std::collections::BTreeSet;

use bytestring::ByteString;
use milena_protocol::NodeId;

use super::TopicNames;
use crate::config::Properties;
use crate::config::broker::{log, quorum, security, server, tier};

/// The controller's configuration and the current properties of its quorum.
#[derive(Debug, Clone, PartialEq)]
pub struct Settings {
    /// `node.id`.
    pub node_id: NodeId,
    /// The id of the cluster.
    pub cluster_id: ByteString,
    /// The level of `kraft.version`.
    pub kraft_version: i16,
    /// The highest level of `kraft.version` that all voters are known to support.
    pub kraft_version_max: i16,
    /// The voters of the quorum, including this node.
    pub voters: BTreeSet<NodeId>,
    /// True if no other node fetches the metadata log from this node.
    pub is_alone: bool,
    /// The naming policy for new topics.
    pub topic_names: Option<TopicNames>,
    /// The static configuration of this node.
    pub properties: Properties,
}

impl Settings {
    pub(super) fn num_partitions(&self) -> i32 {
        self.properties.int(&server::NUM_PARTITIONS)
    }

    pub(super) fn delete_internal_topic_enable(&self) -> bool {
        self.properties.boolean(&server::DELETE_INTERNAL_TOPIC_ENABLE)
    }

    pub(super) fn delete_topic_enable(&self) -> bool {
        self.properties.boolean(&server::DELETE_TOPIC_ENABLE)
    }

    pub(super) fn min_insync_replicas(&self) -> i32 {
        self.properties.int(&log::MIN_INSYNC_REPLICAS)
    }

    /// Returns the burst window of `controller_mutation_rate`. A client may use the quota of this whole window at once.
    pub(super) fn mutation_burst_ms(&self) -> i64 {
        let windows = i64::from(self.properties.int(&quorum::CONTROLLER_QUOTA_WINDOW_NUM));
        let seconds = i64::from(self.properties.int(&quorum::CONTROLLER_QUOTA_WINDOW_SIZE_SECONDS));
        windows.saturating_mul(seconds).saturating_mul(1000)
    }

    /// Returns the idle time after which a no-op record is written, or `None` if no-op records are disabled.
    pub(super) fn idle_interval_ms(&self) -> Option<i64> {
        let interval = self.properties.int(&quorum::METADATA_MAX_IDLE_INTERVAL_MS);
        // With a backup, the records give each journal a position that an earlier copy of the volumes lacks.
        let backs_up = self.properties.text(&tier::OBJECT_STORAGE_URL).is_some()
            && self.properties.boolean(&tier::BACKUP_ENABLE);
        (interval > 0 && (!self.is_alone || backs_up)).then_some(i64::from(interval))
    }

    pub(super) fn session_timeout_ms(&self) -> i64 {
        i64::from(self.properties.int(&quorum::BROKER_SESSION_TIMEOUT_MS))
    }

    /// Returns the interval of preferred leader elections, or `None` if they are disabled.
    pub(super) fn imbalance_interval_ms(&self) -> Option<i64> {
        let interval = self.properties.long(&server::LEADER_IMBALANCE_CHECK_INTERVAL_SECONDS);
        self.properties.boolean(&server::AUTO_LEADER_REBALANCE_ENABLE).then(|| interval.saturating_mul(1000))
    }

    /// Returns the interval between checks for leaderless partitions.
    pub(super) fn unclean_interval_ms(&self) -> i64 {
        self.properties.long(&log::UNCLEAN_LEADER_ELECTION_INTERVAL_MS)
    }

    /// Returns the maximum lifetime of a delegation token, including renewals.
    pub(super) fn token_lifetime_max_ms(&self) -> i64 {
        self.properties.long(&security::DELEGATION_TOKEN_MAX_LIFETIME_MS)
    }

    /// Returns the lifetime of a delegation token that is not renewed.
    pub(super) fn token_lifetime_ms(&self) -> i64 {
        self.properties.long(&security::DELEGATION_TOKEN_EXPIRY_TIME_MS)
    }

    /// Returns the interval between checks for expired delegation tokens.
    pub(super) fn token_sweep_interval_ms(&self) -> i64 {
        self.properties.long(&security::DELEGATION_TOKEN_EXPIRY_CHECK_INTERVAL_MS)
    }
}
