//! All group keys. The default of a group key `<name>` comes from the broker key `group.<name>`, if that broker key exists.
//!
//! Source: `GroupConfig` of Apache Kafka 4.4.0.

use bytestring::ByteString;
use milena_protocol::NodeId;

use super::effective::Layers;
use super::{ConfigError, Key, Properties, Valid, Value, broker, table::keys};
use crate::metadata::{ConfigResource, MetadataImage, ResourceType};

/// The name of the only task assignor of streams groups.
pub const STICKY_ASSIGNOR: &str = "sticky";

/// The values in effect for one group at one broker.
pub struct GroupConfig<'a>(Layers<'a>);

impl<'a> GroupConfig<'a> {
    /// Returns the configuration of `group` on broker `node`, whose static configuration is `file`.
    pub fn new(image: &'a MetadataImage, node: NodeId, file: &'a Properties, group: &ByteString) -> Self {
        Self(image.layers(node, Some(&ConfigResource::new(ResourceType::Group, group.clone())), file))
    }

    /// Returns the effective value as text. A stored value that no longer parses counts as unset.
    pub(crate) fn text(&self, key: &'static Key) -> String {
        let mut values = self.0.group(key).into_iter().filter_map(|found| found.value);
        values.find(|value| key.parse(value).is_ok()).unwrap_or_default().trim().to_owned()
    }

    /// Returns the effective integer value. A value that is set on the group is clamped to the broker's minimum and maximum,
    /// because these bounds may have changed after the value was validated.
    pub fn int(&self, key: &'static Key) -> i32 {
        let mut value: i64 = self.text(key).parse().unwrap_or_default();
        if self.0.own.is_some_and(|own| own.contains_key(key.name)) {
            value = bound(key, "min", self.0.file).map_or(value, |(_, min)| value.max(min));
            value = bound(key, "max", self.0.file).map_or(value, |(_, max)| value.min(max));
        }
        i32::try_from(value).unwrap_or(i32::MAX)
    }
}

/// Returns the group key called `name`.
pub fn key(name: &str) -> Option<&'static Key> {
    KEYS.iter().copied().find(|key| key.name == name)
}

/// Returns the broker key that provides the default of `key`.
pub fn synonym(key: &Key) -> Option<&'static Key> {
    if *key == STREAMS_ASSIGNOR_NAME {
        return Some(&broker::coordinators::GROUP_STREAMS_ASSIGNORS);
    }
    broker::key(&format!("group.{}", key.name))
}

/// Validates the complete set of values to be set on a group.
pub fn validate<'a>(
    values: impl Iterator<Item = (&'a str, &'a str)>,
    file: &Properties,
) -> Result<(), ConfigError> {
    for (name, value) in values {
        let key = key(name).ok_or_else(|| ConfigError(format!("Unknown group config name: {name}")))?;
        if *key == ERRORS_DEADLETTERQUEUE_TOPIC_NAME && value.trim().starts_with("__") {
            return Err(ConfigError(format!("{name}: DLQ topic name must not start with '__'")));
        }
        let value = key.parse(value)?;
        check_bounds(key, &value, file)?;
    }
    Ok(())
}

/// Returns the name and value of the broker key that bounds the group key. `which` is `min` or `max`.
fn bound(key: &Key, which: &str, file: &Properties) -> Option<(String, i64)> {
    let (kind, rest) = key.name.split_once('.')?;
    let name = format!("group.{kind}.{which}.{}", rest.trim_start_matches("num."));
    broker::key(&name).and_then(|key| file.integer(key)).map(|value| (name, value))
}

fn check_bounds(key: &Key, value: &Value, file: &Properties) -> Result<(), ConfigError> {
    let Value::Integer(value) = value else { return Ok(()) };
    let reject = |reason: &str, (name, bound): (String, i64)| {
        let message = format!(
            "Invalid value {value} for configuration {}: Value must be {reason} {bound}, because of {name}",
            key.name
        );
        Err(ConfigError(message))
    };
    if let Some(min) = bound(key, "min", file).filter(|(_, min)| value < min) {
        return reject("at least", min);
    }
    if let Some(max) = bound(key, "max", file).filter(|(_, max)| value > max) {
        return reject("no more than", max);
    }
    Ok(())
}

keys! {
    /// Shortest time between two assignments of the consumer group.
    CONSUMER_ASSIGNMENT_INTERVAL_MS "consumer.assignment.interval.ms" Int = Some("1000"), Valid::AtLeast(0), ClusterWide, Medium;
    /// Whether a background thread computes the assignment of a consumer group.
    CONSUMER_ASSIGNOR_OFFLOAD_ENABLE "consumer.assignor.offload.enable" Boolean = Some("true"), Valid::Any, ClusterWide, Medium internal;
    /// Heartbeat interval given to the consumer group's members.
    CONSUMER_HEARTBEAT_INTERVAL_MS "consumer.heartbeat.interval.ms" Int = Some("5000"), Valid::AtLeast(1), ClusterWide, Medium;
    /// Time without a heartbeat after which a member of the consumer group is removed.
    CONSUMER_SESSION_TIMEOUT_MS "consumer.session.timeout.ms" Int = Some("45000"), Valid::AtLeast(1), ClusterWide, Medium;
    /// Whether a dead-letter record contains the key and value of the original record.
    ERRORS_DEADLETTERQUEUE_COPY_RECORD_ENABLE "errors.deadletterqueue.copy.record.enable" Boolean = Some("false"), Valid::Any, ClusterWide, Medium;
    /// Dead-letter topic of the share group; empty means none.
    ERRORS_DEADLETTERQUEUE_TOPIC_NAME "errors.deadletterqueue.topic.name" String = Some(""), Valid::Any, ClusterWide, Medium;
    /// Shortest time between two assignments of the share group.
    SHARE_ASSIGNMENT_INTERVAL_MS "share.assignment.interval.ms" Int = Some("1000"), Valid::AtLeast(0), ClusterWide, Medium;
    /// Whether a background thread computes the assignment of a share group.
    SHARE_ASSIGNOR_OFFLOAD_ENABLE "share.assignor.offload.enable" Boolean = Some("true"), Valid::Any, ClusterWide, Medium internal;
    /// Where a new share group starts to read.
    SHARE_AUTO_OFFSET_RESET "share.auto.offset.reset" String = Some("latest"), Valid::OffsetReset, ClusterWide, Medium;
    /// Maximum number of delivery attempts for a record.
    SHARE_DELIVERY_COUNT_LIMIT "share.delivery.count.limit" Int = Some("5"), Valid::AtLeast(2), ClusterWide, Medium;
    /// Heartbeat interval given to the share group's members.
    SHARE_HEARTBEAT_INTERVAL_MS "share.heartbeat.interval.ms" Int = Some("5000"), Valid::AtLeast(1), ClusterWide, Medium;
    /// Whether the share group sees records of open and aborted transactions.
    SHARE_ISOLATION_LEVEL "share.isolation.level" String = Some("read_uncommitted"), Valid::OneOf(&["read_committed", "read_uncommitted"]), ClusterWide, Medium;
    /// Maximum number of records of a share partition that can be locked at the same time.
    SHARE_PARTITION_MAX_RECORD_LOCKS "share.partition.max.record.locks" Int = Some("2000"), Valid::AtLeast(100), ClusterWide, Medium;
    /// Time for which a record stays locked after its delivery to a share consumer.
    SHARE_RECORD_LOCK_DURATION_MS "share.record.lock.duration.ms" Int = Some("30000"), Valid::AtLeast(1000), ClusterWide, Medium;
    /// Whether members may extend the lock of a record.
    SHARE_RENEW_ACKNOWLEDGE_ENABLE "share.renew.acknowledge.enable" Boolean = Some("true"), Valid::Any, ClusterWide, Medium;
    /// Time without a heartbeat after which a member of the share group is removed.
    SHARE_SESSION_TIMEOUT_MS "share.session.timeout.ms" Int = Some("45000"), Valid::AtLeast(1), ClusterWide, Medium;
    /// Largest changelog lag, in records, at which a warm-up task counts as caught up.
    STREAMS_ACCEPTABLE_RECOVERY_LAG "streams.acceptable.recovery.lag" Long = Some("10000"), Valid::AtLeast(0), ClusterWide, Medium internal;
    /// Shortest time between two assignments of the streams group.
    STREAMS_ASSIGNMENT_INTERVAL_MS "streams.assignment.interval.ms" Int = Some("1000"), Valid::AtLeast(0), ClusterWide, Medium;
    /// Task assignor of the streams group; the first of `group.streams.assignors` if not set.
    STREAMS_ASSIGNOR_NAME "streams.assignor.name" String = None, Valid::OneOf(&[STICKY_ASSIGNOR]), ClusterWide, Medium;
    /// Whether a background thread computes the assignment of a streams group.
    STREAMS_ASSIGNOR_OFFLOAD_ENABLE "streams.assignor.offload.enable" Boolean = Some("true"), Valid::Any, ClusterWide, Medium internal;
    /// Heartbeat interval given to the streams group's members.
    STREAMS_HEARTBEAT_INTERVAL_MS "streams.heartbeat.interval.ms" Int = Some("5000"), Valid::AtLeast(1), ClusterWide, Medium;
    /// Time the empty streams group waits for more members before its first rebalance.
    STREAMS_INITIAL_REBALANCE_DELAY_MS "streams.initial.rebalance.delay.ms" Int = Some("3000"), Valid::AtLeast(0), ClusterWide, Medium;
    /// Standby replicas of each stateful streams task.
    STREAMS_NUM_STANDBY_REPLICAS "streams.num.standby.replicas" Int = Some("0"), Valid::AtLeast(0), ClusterWide, Medium;
    /// Most warm-up tasks of a streams group at the same time.
    STREAMS_NUM_WARMUP_REPLICAS "streams.num.warmup.replicas" Int = Some("2"), Valid::AtLeast(0), ClusterWide, Medium internal;
    /// Client tags that members of a streams group should report for rack-aware assignment.
    STREAMS_RACK_AWARE_ASSIGNMENT_TAGS "streams.rack.aware.assignment.tags" List = Some(""), Valid::DistinctEntries, ClusterWide, Low;
    /// Time without a heartbeat after which a member of the streams group is removed.
    STREAMS_SESSION_TIMEOUT_MS "streams.session.timeout.ms" Int = Some("45000"), Valid::AtLeast(1), ClusterWide, Medium;
    /// Interval at which members of a streams group report the offsets of their tasks.
    STREAMS_TASK_OFFSET_INTERVAL_MS "streams.task.offset.interval.ms" Int = Some("60000"), Valid::AtLeast(1), ClusterWide, Medium internal;
}
