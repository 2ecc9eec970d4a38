//! Resolves effective configuration values. The order of precedence is: the resource's own value, dynamic broker values, the
//! configuration file, the default.
//!
//! [`Layers`] holds these sources. [`Layers::topic`] and similar methods resolve one key with its source and synonyms, as
//! DescribeConfigs reports them. [`TopicConfig`] is the complete typed configuration of a partition and its log.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytestring::ByteString;
use milena_protocol::Timestamp;

use super::topic::{self, Synonym};
use super::{Key, Properties, Type, Value, broker, group, min_isr};
use crate::mirror::MirroredTopic;
use crate::quota::ThrottledReplicas;
use crate::remote::RESTORED_KEY;

/// Values of one resource in the metadata image.
pub type Values = imbl::OrdMap<ByteString, ByteString>;

/// The source of a value. The numbers are the codes that DescribeConfigs uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(i8)]
pub enum Source {
    /// Set on the topic.
    Topic = 1,
    /// Set dynamically on this broker.
    DynamicBroker = 2,
    /// Set dynamically as the default of all brokers.
    DynamicDefaultBroker = 3,
    /// From the file, the environment or an override.
    StaticBroker = 4,
    /// The built-in default.
    Default = 5,
    /// Set on the client-metrics subscription.
    ClientMetrics = 7,
    /// Set on the group.
    Group = 8,
}

/// A configuration value with its key name and source.
#[derive(Debug, Clone, PartialEq)]
pub struct ConfigEntry {
    /// The key name, including the listener prefix if it has one.
    pub name: ByteString,
    /// The value. `None` if the key is unset and has no default in Kafka.
    pub value: Option<String>,
    /// The source of the value.
    pub source: Source,
    /// Whether DescribeConfigs lists this entry as a synonym. For a default value, this is true only if a broker key defines the
    /// default. The entry then has the name of that broker key.
    pub listed: bool,
}

/// The sources of configuration values, in order of precedence.
#[derive(Debug, Clone, Copy)]
pub struct Layers<'a> {
    /// Values of the topic, group or subscription itself.
    pub own: Option<&'a Values>,
    /// Dynamic values of this broker.
    pub broker: Option<&'a Values>,
    /// Dynamic values of all brokers.
    pub cluster: Option<&'a Values>,
    /// File, environment and overrides.
    pub file: &'a Properties,
}

impl ConfigEntry {
    fn is_listed(&self) -> bool {
        self.listed && self.value.is_some()
    }
}

impl Layers<'_> {
    /// Resolves a topic key. Returns the effective value first, then the values that it overrides.
    pub fn topic(&self, key: &'static Key) -> Vec<ConfigEntry> {
        let mut found: Vec<ConfigEntry> = own(self.own, key, Source::Topic).into_iter().collect();
        let synonyms = topic::synonyms(key);
        for synonym in &synonyms {
            let set = self.dynamic_and_file(synonym.key).into_iter();
            // An older version may have stored a value that this version rejects.
            let is_valid = |found: &ConfigEntry| {
                found.source == Source::StaticBroker
                    || found.value.as_deref().is_some_and(|value| synonym.key.parse_change(value).is_ok())
            };
            found.extend(set.filter(is_valid).map(|value| scaled(value, synonym)));
        }
        let strongest = synonyms.first().map(|synonym| synonym.key);
        found.push(default(key, strongest));
        found
    }

    /// Resolves a topic key for DescribeConfigs. Returns the effective value, then the topic's own value, then the values of the
    /// corresponding broker key. The list omits the synonyms of that broker key, such as `log.roll.hours` for `log.roll.ms`.
    pub fn describe_topic(&self, key: &'static Key) -> Vec<ConfigEntry> {
        let own = own(self.own, key, Source::Topic);
        let strongest = topic::synonyms(key).first().map(|synonym| synonym.key);
        let broker_entries = strongest.map(|key| self.broker(key)).unwrap_or_default();
        let listed: Vec<ConfigEntry> =
            own.into_iter().chain(broker_entries.into_iter().filter(ConfigEntry::is_listed)).collect();
        let source = listed.first().map_or(Source::Default, |found| found.source);
        let in_effect = self.topic(key).into_iter().next();
        let in_effect = in_effect.map(|found| ConfigEntry { source, listed: false, ..found });
        in_effect.into_iter().chain(listed).collect()
    }

    /// Resolves a broker key for DescribeConfigs. Returns its value, then the values that it overrides, then the defaults. If the
    /// key itself is not set, returns only its default, even if a synonym is set.
    pub fn broker(&self, key: &'static Key) -> Vec<ConfigEntry> {
        if self.dynamic_and_file(key).is_empty() {
            return vec![default(key, Some(key))];
        }
        let synonyms = broker::synonyms(key);
        let set = synonyms.iter().flat_map(|synonym| self.dynamic_and_file(synonym));
        let defaults = synonyms.iter().map(|synonym| default(synonym, Some(synonym)));
        set.chain(defaults.filter(ConfigEntry::is_listed)).collect()
    }

    /// Returns the per-listener keys that are set, by full name. The list of each key has this order: the effective value, the
    /// overridden per-listener values, and the broker-wide values of the same key.
    pub fn listener_entries(&self) -> BTreeMap<ByteString, (&'static Key, Vec<ConfigEntry>)> {
        let mut all: BTreeMap<ByteString, (&'static Key, Vec<ConfigEntry>)> = BTreeMap::new();
        let mut add = |name: ByteString, value: &str, source| {
            let Some((_, _, key)) = broker::listener_key(&name) else { return };
            let found =
                ConfigEntry { name: name.clone(), value: Some(value.to_owned()), source, listed: true };
            all.entry(name).or_insert_with(|| (key, Vec::new())).1.push(found);
        };
        for (name, value) in self.broker.into_iter().flatten() {
            add(name.clone(), value, Source::DynamicBroker);
        }
        for (name, value) in self.cluster.into_iter().flatten() {
            add(name.clone(), value, Source::DynamicDefaultBroker);
        }
        self.file.listener_values().for_each(|(name, value)| add(name, value, Source::StaticBroker));
        for (key, found) in all.values_mut() {
            found.extend(self.broker(key));
        }
        all
    }

    /// Resolves a group key. Returns the effective value first, then the values that it overrides.
    pub fn group(&self, key: &'static Key) -> Vec<ConfigEntry> {
        let mut found: Vec<ConfigEntry> = own(self.own, key, Source::Group).into_iter().collect();
        let synonym = group::synonym(key);
        found.extend(synonym.into_iter().flat_map(|synonym| self.dynamic_and_file(synonym)));
        if *key != group::STREAMS_ASSIGNOR_NAME {
            found.push(default(key, synonym.or(Some(key))));
            return found;
        }
        found.push(default(synonym.unwrap_or(key), synonym));
        // The broker key is a list that may have class names, but the group's value is one short name.
        if let Some(first) = found.first().filter(|first| first.source != Source::Group).cloned() {
            found.insert(
                0,
                ConfigEntry { value: Some(group::STICKY_ASSIGNOR.to_owned()), listed: false, ..first },
            );
        }
        found
    }

    /// Returns the effective value of an integer topic key. A stored value that no longer parses counts as unset.
    pub fn integer(&self, key: &'static Key) -> i64 {
        number(&in_effect(self, key))
    }

    /// Returns the effective value of a boolean topic key.
    pub fn boolean(&self, key: &'static Key) -> bool {
        in_effect(self, key) == Value::Boolean(true)
    }

    fn dynamic_and_file(&self, key: &'static Key) -> Vec<ConfigEntry> {
        let file = self.file.explicit(key).map(|value| ConfigEntry {
            name: ByteString::from_static(key.name),
            value: Some(value.to_owned()),
            source: Source::StaticBroker,
            listed: true,
        });
        let broker = own(self.broker, key, Source::DynamicBroker);
        let cluster = own(self.cluster, key, Source::DynamicDefaultBroker);
        [broker, cluster, file].into_iter().flatten().collect()
    }
}

/// Resolves a client-metrics key. Returns the effective value first.
pub fn client_metrics(values: Option<&Values>, key: &'static Key) -> Vec<ConfigEntry> {
    own(values, key, Source::ClientMetrics).into_iter().chain([default(key, None)]).collect()
}

fn own(values: Option<&Values>, key: &'static Key, source: Source) -> Option<ConfigEntry> {
    let value = values?.get(key.name)?;
    let name = ByteString::from_static(key.name);
    if key.name != topic::MIN_INSYNC_REPLICAS.name {
        return Some(ConfigEntry { name, value: Some(value.to_string()), source, listed: true });
    }
    // Tools would copy or delete a value that they take for the topic's own.
    let source = if min_isr::is_automatic(value) { Source::DynamicDefaultBroker } else { source };
    Some(ConfigEntry { name, value: Some(min_isr::unmarked(value)), source, listed: true })
}

/// Returns the default of `key`, listed under the name of the broker key `listed_as`.
fn default(key: &'static Key, listed_as: Option<&'static Key>) -> ConfigEntry {
    ConfigEntry {
        name: ByteString::from_static(listed_as.map_or(key.name, |listed| listed.name)),
        value: key.default.map(str::to_owned),
        source: Source::Default,
        listed: listed_as.is_some_and(|listed| listed.default.is_some()),
    }
}

fn scaled(found: ConfigEntry, synonym: &Synonym) -> ConfigEntry {
    if synonym.scale == 1 {
        return found;
    }
    let number = found.value.as_deref().and_then(|text| text.trim().parse::<i64>().ok());
    let value = number.map(|n| if n < 0 { n } else { n.saturating_mul(synonym.scale) }.to_string());
    ConfigEntry { value, ..found }
}

/// The codec of stored batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CompressionType {
    /// Keeps the codec that the producer used.
    Producer,
    /// Not compressed.
    Uncompressed,
    /// gzip at this level. -1 selects the default level.
    Gzip(i32),
    /// snappy.
    Snappy,
    /// lz4 at this level.
    Lz4(i32),
    /// zstd at this level.
    Zstd(i32),
}

/// The resolved, typed configuration of a topic. Field names include the unit. If -1 means unlimited for a key in Kafka, it has
/// the same meaning here.
#[derive(Debug, Clone, PartialEq)]
#[allow(missing_docs, reason = "each field is the topic key of the same name")]
pub struct TopicConfig {
    pub cleanup_delete: bool,
    pub cleanup_compact: bool,
    pub compression_type: CompressionType,
    pub delete_retention_ms: i64,
    pub file_delete_delay_ms: i64,
    pub flush_messages: i64,
    pub flush_ms: i64,
    pub follower_replication_throttled_replicas: ThrottledReplicas,
    pub index_interval_bytes: i32,
    pub leader_replication_throttled_replicas: ThrottledReplicas,
    /// Equals `retention_bytes` if the key is -2.
    pub local_retention_bytes: i64,
    /// Equals `retention_ms` if the key is -2.
    pub local_retention_ms: i64,
    pub max_compaction_lag_ms: i64,
    pub max_decompressed_message_bytes: i32,
    pub max_message_bytes: i32,
    pub message_timestamp_after_max_ms: i64,
    pub message_timestamp_before_max_ms: i64,
    /// Whether `message.timestamp.type` is `LogAppendTime`.
    pub log_append_time: bool,
    pub min_cleanable_dirty_ratio: f64,
    pub min_compaction_lag_ms: i64,
    pub min_insync_replicas: i32,
    /// The `mirror.*` keys. `None` if the topic is not mirrored.
    pub mirror: Option<Arc<MirroredTopic>>,
    /// Equals `local_retention_bytes` if the key is -1. If it is negative, the size never makes a segment eligible.
    pub remote_copy_lag_bytes: i64,
    /// Equals `local_retention_ms` if the key is -1. If it is negative, the age never makes a segment eligible.
    pub remote_copy_lag_ms: i64,
    pub remote_log_copy_disable: bool,
    /// Independent of the broker's keys, because a replica can discard its remote records if this is false.
    pub remote_storage_enable: bool,
    /// The time at which the topic was restored from a backup.
    pub restored_at: Option<Timestamp>,
    pub retention_bytes: i64,
    pub retention_ms: i64,
    pub segment_bytes: i32,
    pub segment_index_bytes: i32,
    pub segment_jitter_ms: i64,
    pub segment_ms: i64,
    /// The broker key `log.flush.single.replica.enable`.
    pub syncs_single_replica: bool,
    pub unclean_leader_election_enable: bool,
}

impl TopicConfig {
    /// Resolves every key. A stored value that no longer parses counts as unset.
    pub fn resolve(layers: &Layers<'_>) -> Self {
        let text = |key| in_effect(layers, key);
        let long = |key| layers.integer(key);
        let int = |key| i32::try_from(long(key)).unwrap_or(i32::MAX);
        let flag = |key| layers.boolean(key);
        let (retention_bytes, retention_ms) = (long(&topic::RETENTION_BYTES), long(&topic::RETENTION_MS));
        let local = |key, total: i64| match long(key) {
            -2 => total,
            own => own,
        };
        let local_retention_bytes = local(&topic::LOCAL_RETENTION_BYTES, retention_bytes);
        let local_retention_ms = local(&topic::LOCAL_RETENTION_MS, retention_ms);
        let copy_lag = |key, retention: i64| match long(key) {
            -1 => retention,
            own => own,
        };
        let replicas = |key| match text(key) {
            Value::List(entries) => ThrottledReplicas::from_entries(&entries),
            _ => ThrottledReplicas::NoReplicas,
        };
        let policy = |word: &str| matches!(text(&topic::CLEANUP_POLICY), Value::List(l) if l.iter().any(|e| e == word));
        Self {
            cleanup_delete: policy("delete"),
            cleanup_compact: policy("compact"),
            compression_type: compression_type(layers),
            delete_retention_ms: long(&topic::DELETE_RETENTION_MS),
            file_delete_delay_ms: long(&topic::FILE_DELETE_DELAY_MS),
            flush_messages: long(&topic::FLUSH_MESSAGES),
            flush_ms: long(&topic::FLUSH_MS),
            follower_replication_throttled_replicas: replicas(
                &topic::FOLLOWER_REPLICATION_THROTTLED_REPLICAS,
            ),
            index_interval_bytes: int(&topic::INDEX_INTERVAL_BYTES),
            leader_replication_throttled_replicas: replicas(&topic::LEADER_REPLICATION_THROTTLED_REPLICAS),
            local_retention_bytes,
            local_retention_ms,
            max_compaction_lag_ms: long(&topic::MAX_COMPACTION_LAG_MS),
            max_decompressed_message_bytes: int(&topic::MAX_DECOMPRESSED_MESSAGE_BYTES),
            max_message_bytes: int(&topic::MAX_MESSAGE_BYTES),
            message_timestamp_after_max_ms: long(&topic::MESSAGE_TIMESTAMP_AFTER_MAX_MS),
            message_timestamp_before_max_ms: long(&topic::MESSAGE_TIMESTAMP_BEFORE_MAX_MS),
            log_append_time: text(&topic::MESSAGE_TIMESTAMP_TYPE) == Value::Text("LogAppendTime".to_owned()),
            min_cleanable_dirty_ratio: real(&text(&topic::MIN_CLEANABLE_DIRTY_RATIO)),
            min_compaction_lag_ms: long(&topic::MIN_COMPACTION_LAG_MS),
            min_insync_replicas: int(&topic::MIN_INSYNC_REPLICAS),
            mirror: layers.own.and_then(MirroredTopic::parse).map(Arc::new),
            remote_copy_lag_bytes: copy_lag(&topic::REMOTE_COPY_LAG_BYTES, local_retention_bytes),
            remote_copy_lag_ms: copy_lag(&topic::REMOTE_COPY_LAG_MS, local_retention_ms),
            remote_log_copy_disable: flag(&topic::REMOTE_LOG_COPY_DISABLE),
            remote_storage_enable: flag(&topic::REMOTE_STORAGE_ENABLE),
            restored_at: layers.own.and_then(|own| own.get(RESTORED_KEY)?.parse().ok()).map(Timestamp),
            retention_bytes,
            retention_ms,
            segment_bytes: segment_bytes(layers),
            segment_index_bytes: int(&topic::SEGMENT_INDEX_BYTES),
            segment_jitter_ms: long(&topic::SEGMENT_JITTER_MS),
            segment_ms: long(&topic::SEGMENT_MS),
            syncs_single_replica: layers.file.boolean(&broker::log::LOG_FLUSH_SINGLE_REPLICA_ENABLE),
            unclean_leader_election_enable: flag(&topic::UNCLEAN_LEADER_ELECTION_ENABLE),
        }
    }

    /// Returns true if the oldest records of a log may exist only in the bucket.
    pub fn keeps_remote(&self) -> bool {
        self.remote_storage_enable || self.restored_at.is_some()
    }
}

fn in_effect(layers: &Layers<'_>, key: &'static Key) -> Value {
    let parsed = |found: ConfigEntry| found.value.and_then(|text| key.parse(&text).ok());
    layers.topic(key).into_iter().find_map(parsed).unwrap_or_else(|| match key.value_type {
        Type::List => Value::List(Vec::new()),
        Type::String => Value::Text(String::new()),
        _ => Value::Integer(0),
    })
}

fn number(value: &Value) -> i64 {
    if let Value::Integer(number) = value { *number } else { 0 }
}

fn real(value: &Value) -> f64 {
    if let Value::Real(number) = value { *number } else { 0.0 }
}

fn segment_bytes(layers: &Layers<'_>) -> i32 {
    let own = number(&in_effect(layers, &topic::INTERNAL_SEGMENT_BYTES));
    let bytes = if own > 0 { own } else { number(&in_effect(layers, &topic::SEGMENT_BYTES)) };
    i32::try_from(bytes).unwrap_or(i32::MAX)
}

fn compression_type(layers: &Layers<'_>) -> CompressionType {
    let level = |key| i32::try_from(number(&in_effect(layers, key))).unwrap_or(-1);
    match in_effect(layers, &topic::COMPRESSION_TYPE) {
        Value::Text(name) => match name.as_str() {
            "uncompressed" => CompressionType::Uncompressed,
            "gzip" => CompressionType::Gzip(level(&topic::COMPRESSION_GZIP_LEVEL)),
            "snappy" => CompressionType::Snappy,
            "lz4" => CompressionType::Lz4(level(&topic::COMPRESSION_LZ4_LEVEL)),
            "zstd" => CompressionType::Zstd(level(&topic::COMPRESSION_ZSTD_LEVEL)),
            _ => CompressionType::Producer,
        },
        _ => CompressionType::Producer,
    }
}
