//! The configurable settings and the fixed limits of the group coordinator.

use std::sync::Arc;

use bytestring::ByteString;
use milena_protocol::NodeId;

use super::modern::{Assignor, ModernType};
use crate::clamp;
use crate::config::Properties;
use crate::config::broker::coordinators as keys;
use crate::config::group::{self, GroupConfig};
use crate::config::unsupported::IN_MEMORY_TOPOLOGY_PLUGIN;
use crate::metadata::MetadataImage;

/// How long a new member's JoinGroup may stay pending before the member is removed. The session timeout does not apply, because a
/// new member cannot send heartbeats yet. This is Kafka's `group.new.member.join.timeout`, which is undocumented there too.
pub(super) const NEW_MEMBER_JOIN_TIMEOUT_MS: i32 = 5 * 60 * 1000;
/// The minimum time that a new group waits for more members, regardless of `group.initial.rebalance.delay.ms`. Consumers that
/// start together send their requests within milliseconds of each other. Kafka also waits about this long when the delay is set
/// to 0.
pub(super) const INITIAL_DELAY_MS_MIN: i32 = 5;
/// The maximum number of groups per `__consumer_offsets` partition. Further groups are rejected with GROUP_MAX_SIZE_REACHED.
pub(super) const GROUPS_MAX: usize = 200_000;
/// The maximum number of members of a consumer group, regardless of `group.consumer.max.size`.
pub(crate) const MEMBERS_MAX: usize = 100_000;
/// The heartbeat interval of a member that is waiting for partitions or tasks, or revoking them.
pub(super) const WAITING_INTERVAL_MS: i32 = 250;
/// The maximum number of issued but unused member ids per group (KIP-394). Each expires after its session timeout.
pub(super) const PENDING_MEMBERS_MAX: usize = 10_000;
/// The maximum number of protocols per member. The limit is needed because a join compares the member's protocols with the
/// protocols of all other members. Real clients list only a few.
pub(super) const PROTOCOLS_MAX: usize = 100;
/// The maximum number of members of a streams group, regardless of `group.streams.max.size`.
pub(super) const STREAMS_MEMBERS_MAX: usize = 10_000;
/// The maximum total size of a streams group member's id, instance id, rack, process id, endpoint host and client tags.
pub(super) const MEMBER_METADATA_BYTES_MAX: usize = 8_192;
/// The maximum encoded size of a topology. Its record must fit into one batch with the other records of a join.
pub(super) const TOPOLOGY_BYTES_MAX: usize = 512 * 1024;
/// The maximum number of subtopologies per topology.
pub(super) const SUBTOPOLOGIES_MAX: usize = 1_000;
/// The maximum length of a subtopology id, which the assignments of all members repeat.
pub(super) const SUBTOPOLOGY_ID_BYTES_MAX: usize = 255;
/// The maximum number of tasks per topology, and per task list of a heartbeat.
pub(super) const TASKS_MAX: usize = 20_000;
/// The maximum number of task offsets and end offsets that are kept for all members of a streams group.
pub(super) const TASK_OFFSETS_MAX: usize = 200_000;
/// The maximum encoded size of a topology description.
pub(super) const DESCRIPTION_BYTES_MAX: usize = 1024 * 1024;
/// The maximum encoded size of all topology descriptions of one `__consumer_offsets` partition.
pub(super) const ALL_DESCRIPTIONS_BYTES_MAX: usize = 8 * DESCRIPTION_BYTES_MAX;
/// The maximum total number of partitions of a topology's internal topics.
pub(super) const INTERNAL_PARTITIONS_MAX: usize = 100_000;
/// The maximum length of a name in a record, where string lengths have 16 bits. A longer name would be truncated to a different
/// name.
pub(super) const NAME_BYTES_MAX: usize = i16::MAX as usize;
/// The maximum length of the prefix of a member id. A dash and a 36-character UUID follow it.
pub(super) const MEMBER_NAME_BYTES_MAX: usize = NAME_BYTES_MAX - 37;
/// The maximum number of tombstones that one offset expiry check writes. The check continues after [`EXPIRY_PAUSE_MS`].
pub(super) const EXPIRED_PER_STEP_MAX: usize = 5_000;
/// The pause after an offset expiry check has written [`EXPIRED_PER_STEP_MAX`] tombstones. The check then continues.
pub(super) const EXPIRY_PAUSE_MS: i64 = 1_000;
/// The delay before a failed append is retried. It applies to the record of a generation without members, and to the records that
/// remove a member.
pub(super) const EMPTY_GENERATION_RETRY_MS: i64 = 1_000;

/// The broker settings for groups and offsets.
#[derive(Debug, Clone, PartialEq)]
#[allow(missing_docs, reason = "each field is the broker key of the same name")]
pub struct GroupSettings {
    pub group_initial_rebalance_delay_ms: i32,
    pub group_min_session_timeout_ms: i32,
    pub group_max_session_timeout_ms: i32,
    pub group_max_size: usize,
    pub offset_metadata_max_bytes: usize,
    pub offsets_retention_ms: i64,
    pub offsets_retention_check_interval_ms: i64,
    pub group_consumer_assignors: Vec<Assignor>,
    pub group_consumer_max_size: usize,
    pub group_consumer_regex_refresh_interval_ms: i64,
    pub group_share_max_size: usize,
    pub group_share_initialize_retry_interval_ms: i64,
    pub group_streams_max_size: usize,
    /// Whether `group.streams.topology.description.plugin.class` names Kafka's in-memory plugin.
    pub stores_topology_descriptions: bool,
    /// Whether `group.consumer.migration.policy` allows upgrades.
    pub may_upgrade: bool,
    /// Whether `group.consumer.migration.policy` allows downgrades.
    pub may_downgrade: bool,
    /// This broker's id. It is needed, together with the properties in `file`, to look up the defaults and bounds of per-group
    /// settings.
    pub node_id: NodeId,
    pub file: Arc<Properties>,
}

/// The effective timeouts and intervals of one consumer, share or streams group.
#[derive(Debug, Clone, Copy)]
pub(super) struct GroupTimeouts {
    pub(super) session_timeout_ms: i32,
    pub(super) heartbeat_interval_ms: i32,
    pub(super) assignment_interval_ms: i32,
}

/// The effective settings of one streams group.
#[derive(Debug, Clone)]
pub(super) struct StreamsSettings {
    pub(super) timeouts: GroupTimeouts,
    pub(super) initial_delay_ms: i32,
    pub(super) standby_replicas: usize,
    /// The keys of the client tags that each member should have.
    pub(super) rack_aware_tags: Vec<String>,
    pub(super) task_offset_interval_ms: i32,
    pub(super) acceptable_recovery_lag: i64,
}

impl GroupSettings {
    pub(super) fn timeouts(&self, image: &MetadataImage, id: &ByteString, kind: ModernType) -> GroupTimeouts {
        let config = GroupConfig::new(image, self.node_id, &self.file, id);
        let int = |consumer_key, share_key| {
            config.int(if kind == ModernType::Share { share_key } else { consumer_key })
        };
        GroupTimeouts {
            session_timeout_ms: int(&group::CONSUMER_SESSION_TIMEOUT_MS, &group::SHARE_SESSION_TIMEOUT_MS),
            heartbeat_interval_ms: int(
                &group::CONSUMER_HEARTBEAT_INTERVAL_MS,
                &group::SHARE_HEARTBEAT_INTERVAL_MS,
            ),
            assignment_interval_ms: int(
                &group::CONSUMER_ASSIGNMENT_INTERVAL_MS,
                &group::SHARE_ASSIGNMENT_INTERVAL_MS,
            ),
        }
    }

    pub(super) fn streams(&self, image: &MetadataImage, id: &ByteString) -> StreamsSettings {
        let config = GroupConfig::new(image, self.node_id, &self.file, id);
        let tags = config.text(&group::STREAMS_RACK_AWARE_ASSIGNMENT_TAGS);
        StreamsSettings {
            timeouts: GroupTimeouts {
                session_timeout_ms: config.int(&group::STREAMS_SESSION_TIMEOUT_MS),
                heartbeat_interval_ms: config.int(&group::STREAMS_HEARTBEAT_INTERVAL_MS),
                assignment_interval_ms: config.int(&group::STREAMS_ASSIGNMENT_INTERVAL_MS),
            },
            initial_delay_ms: config.int(&group::STREAMS_INITIAL_REBALANCE_DELAY_MS),
            standby_replicas: clamp::count(config.int(&group::STREAMS_NUM_STANDBY_REPLICAS)),
            rack_aware_tags: tags
                .split(',')
                .map(str::trim)
                .filter(|tag| !tag.is_empty())
                .map(String::from)
                .collect(),
            task_offset_interval_ms: config.int(&group::STREAMS_TASK_OFFSET_INTERVAL_MS),
            acceptable_recovery_lag: config
                .text(&group::STREAMS_ACCEPTABLE_RECOVERY_LAG)
                .parse()
                .unwrap_or_default(),
        }
    }

    /// Returns how long a new group waits for more members.
    pub(super) fn initial_delay_ms(&self) -> i32 {
        self.group_initial_rebalance_delay_ms.max(INITIAL_DELAY_MS_MIN)
    }
}

impl Default for GroupSettings {
    fn default() -> Self {
        Self::from(&Properties::default())
    }
}

impl From<&Properties> for GroupSettings {
    fn from(properties: &Properties) -> Self {
        let size = |key| clamp::count(properties.int(key));
        let policy =
            properties.text(&keys::GROUP_CONSUMER_MIGRATION_POLICY).unwrap_or_default().trim().to_lowercase();
        let assignor = |name: &str| {
            if name == "range" || name.ends_with(".RangeAssignor") {
                Assignor::Range
            } else {
                Assignor::Uniform
            }
        };
        Self {
            group_consumer_assignors: properties
                .list(&keys::GROUP_CONSUMER_ASSIGNORS)
                .into_iter()
                .map(assignor)
                .collect(),
            group_consumer_max_size: size(&keys::GROUP_CONSUMER_MAX_SIZE),
            group_consumer_regex_refresh_interval_ms: properties
                .long(&keys::GROUP_CONSUMER_REGEX_REFRESH_INTERVAL_MS),
            group_share_max_size: size(&keys::GROUP_SHARE_MAX_SIZE),
            group_share_initialize_retry_interval_ms: properties
                .long(&keys::GROUP_SHARE_INITIALIZE_RETRY_INTERVAL_MS),
            group_streams_max_size: size(&keys::GROUP_STREAMS_MAX_SIZE),
            stores_topology_descriptions: properties
                .text(&keys::GROUP_STREAMS_TOPOLOGY_DESCRIPTION_PLUGIN_CLASS)
                .is_some_and(|class| class.trim() == IN_MEMORY_TOPOLOGY_PLUGIN),
            may_upgrade: policy == "bidirectional" || policy == "upgrade",
            may_downgrade: policy == "bidirectional" || policy == "downgrade",
            node_id: NodeId::NONE,
            file: Arc::new(properties.clone()),
            group_initial_rebalance_delay_ms: properties.int(&keys::GROUP_INITIAL_REBALANCE_DELAY_MS),
            group_min_session_timeout_ms: properties.int(&keys::GROUP_MIN_SESSION_TIMEOUT_MS),
            group_max_session_timeout_ms: properties.int(&keys::GROUP_MAX_SESSION_TIMEOUT_MS),
            group_max_size: size(&keys::GROUP_MAX_SIZE),
            offset_metadata_max_bytes: size(&keys::OFFSET_METADATA_MAX_BYTES),
            offsets_retention_ms: i64::from(properties.int(&keys::OFFSETS_RETENTION_MINUTES)) * 60_000,
            offsets_retention_check_interval_ms: properties.long(&keys::OFFSETS_RETENTION_CHECK_INTERVAL_MS),
        }
    }
}
