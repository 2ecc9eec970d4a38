//! The state of a mirrored topic, which is stored in the topic's configuration.
//!
//! | From | To | Trigger |
//! |---|---|---|
//! | | following | The mirror creates the topic. |
//! | following | promoting | A client starts a promotion. |
//! | promoting | following | A client cancels the promotion, or it times out. |
//! | promoting | stopped | The copy is complete, or a client starts a failover. |
//! | following | stopped | A client starts a failover. |
//! | stopped | promoted | The ends of all partitions are final. |

use std::collections::BTreeMap;

use bytestring::ByteString;
use milena_protocol::messages::create_topics::CreatableTopic;
use milena_protocol::{LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId, ids};

use super::keys;
use crate::config::effective::Values;

const PROMOTE_TIMEOUT_MS_DEFAULT: i64 = 60_000;

/// The value of `mirror.state`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum TopicState {
    /// The leaders copy records from the source.
    Following,
    /// The leaders copy records until the source is idle and the copy is complete.
    Promoting,
    /// The leaders no longer copy records, and abort open transactions.
    Stopped,
    /// The topic accepts writes.
    Promoted,
}

impl TopicState {
    /// Returns the stored text.
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Parses the stored text.
    pub fn parse(text: &str) -> Option<Self> {
        let all = [Self::Following, Self::Promoting, Self::Stopped, Self::Promoted];
        all.into_iter().find(|state| state.as_str() == text.trim())
    }

    /// Returns true if `next` is this state, or may follow it directly.
    pub fn can_become(self, next: Self) -> bool {
        match self {
            Self::Following | Self::Promoting => next != Self::Promoted,
            Self::Stopped => matches!(next, Self::Stopped | Self::Promoted),
            Self::Promoted => next == Self::Promoted,
        }
    }
}

/// The mirror keys of a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MirroredTopic {
    /// The name of the mirror. The mirror of a promoted topic may no longer exist.
    pub mirror: ByteString,
    /// The state of all partitions.
    pub state: TopicState,
    /// The id of the source topic, if the source has topic ids.
    pub source_id: Option<TopicId>,
    /// The offset after the copied records, for each partition that existed at the promotion. Empty before the promotion.
    pub ends: BTreeMap<PartitionIndex, Offset>,
    /// The leader epoch at the promotion, for each partition that had a replica out of sync. No local batch has a lower epoch.
    pub epochs: BTreeMap<PartitionIndex, LeaderEpoch>,
    /// The partitions that have diverged from the source, with the reasons.
    pub failures: BTreeMap<PartitionIndex, ByteString>,
    /// How long the topic may stay in the state `Promoting`.
    pub promote_timeout_ms: i64,
    /// When the copy of a compacted topic was last known to be complete.
    pub complete_at: Option<Timestamp>,
    /// The shortest `delete.retention.ms` since then, or `None` if the topic was not compacted.
    pub shortest_retention_ms: Option<i64>,
}

impl MirroredTopic {
    /// Reads a topic's own values. Returns `None` if the topic is not mirrored. An invalid value counts as unset.
    pub fn parse(values: &Values) -> Option<Self> {
        let text = |name: &str| values.get(name).map(|value| value.trim());
        let by_partition = |prefix: &'static str| {
            values.iter().filter_map(move |(name, value)| Some((keys::partition(name, prefix)?, value)))
        };
        Some(Self {
            mirror: text(keys::NAME)?.into(),
            state: TopicState::parse(text(keys::STATE)?)?,
            source_id: text(keys::SOURCE_TOPIC_ID).and_then(ids::from_base64).map(TopicId),
            ends: by_partition(keys::END_PREFIX)
                .filter_map(|(index, end)| Some((index, Offset(end.trim().parse().ok()?))))
                .collect(),
            epochs: by_partition(keys::EPOCH_PREFIX)
                .filter_map(|(index, epoch)| Some((index, LeaderEpoch(epoch.trim().parse().ok()?))))
                .collect(),
            failures: by_partition(keys::FAILED_PREFIX)
                .map(|(index, cause)| (index, cause.clone()))
                .collect(),
            shortest_retention_ms: text(keys::COMPLETE_RETENTION_MS)
                .and_then(|ms| ms.parse().ok())
                .filter(|ms| *ms < i64::MAX),
            complete_at: text(keys::COMPLETE_TIMESTAMP).and_then(|at| at.parse().ok()).map(Timestamp),
            promote_timeout_ms: text(keys::PROMOTE_TIMEOUT_MS)
                .and_then(|timeout| timeout.parse().ok())
                .unwrap_or(PROMOTE_TIMEOUT_MS_DEFAULT),
        })
    }
}

/// Returns true if CreateTopics would store mirror keys for `topic`.
///
/// A tool may copy the configuration of a promoted topic to a new topic. Those mirror keys describe another log, so they are
/// dropped, and the new topic is an ordinary one.
pub fn creates_mirrored_topic(topic: &CreatableTopic) -> bool {
    let state = topic.configs.iter().find(|config| config.name == keys::STATE);
    state.and_then(|config| TopicState::parse(config.value.as_deref()?)) != Some(TopicState::Promoted)
        && topic.configs.iter().any(|config| keys::is_mirror_key(&config.name))
}
