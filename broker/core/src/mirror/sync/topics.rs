//! Plans new topics, new partitions and changes of topic keys. A topic that the mirror did not create is never changed.

use std::collections::BTreeMap;

use bytestring::ByteString;
use milena_protocol::messages::create_partitions::CreatePartitionsTopic;
use milena_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig};
use milena_protocol::messages::describe_configs::{DescribeConfigsResourceResult, DescribeConfigsResult};
use milena_protocol::messages::incremental_alter_configs::{AlterConfigsResource, AlterableConfig};
use milena_protocol::{ErrorCode, NodeId};

use super::{
    Copies, Findings, RECORDS_MAX, SourceTopic, SourceTopics, copies, has_ended, replication, set, shortened,
    topic_change,
};
use crate::config::broker::tier::REMOTE_LOG_STORAGE_SYSTEM_ENABLE;
use crate::config::effective::{Source, Values};
use crate::config::{Properties, topic};
use crate::metadata::MetadataImage;
use crate::mirror::{MirrorSettings, TopicState, keys};

/// The keys that decide which records a log accepts and keeps. They are set on the copy even if the source inherits them from
/// its brokers, because the local defaults can differ.
const ALWAYS_COPIED: [&str; 11] = [
    "cleanup.policy",
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.type",
    "min.cleanable.dirty.ratio",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
    "segment.bytes",
    "segment.ms",
];
/// The values that delete nothing. They apply if the source reports no valid value.
const UNLIMITED: [(&str, &str); 3] =
    [("delete.retention.ms", "9223372036854775807"), ("retention.bytes", "-1"), ("retention.ms", "-1")];
/// Prefixes of the keys for replication, tiers and mirrors, which do not follow the source.
const NEVER_COPIED: [&str; 8] = [
    "follower.replication.",
    "leader.replication.",
    "min.insync.replicas",
    "unclean.leader.",
    "local.retention.",
    "remote.",
    "internal.",
    "mirror.",
];
/// The keys that a copy with its own retention gets only when it is created.
const RETENTION_KEYS: [&str; 4] =
    ["cleanup.policy", "min.compaction.lag.ms", "retention.bytes", "retention.ms"];
/// The keys that the copy of a tiered topic gets when it is created, if this cluster has tiered storage.
const TIER_KEYS: [&str; 3] = ["local.retention.bytes", "local.retention.ms", "remote.storage.enable"];
/// Maximum number of skipped topics that a mirror reports.
const SKIPPED_MAX: usize = 10_000;

/// The configurations of source topics by name.
pub type SourceConfigs = BTreeMap<ByteString, DescribeConfigsResult>;

/// The changes of one round.
#[derive(Debug, Default, PartialEq)]
pub struct TopicPlan {
    /// New topics.
    pub create: Vec<CreatableTopic>,
    /// New partition counts.
    pub grow: Vec<CreatePartitionsTopic>,
    /// New values of topic keys.
    pub alter: Vec<AlterConfigsResource>,
}

/// Returns the source topics to create or to update. An existing copy continues even if the pattern no longer matches it.
pub fn select(
    settings: &MirrorSettings,
    image: &MetadataImage,
    source: &SourceTopics,
    findings: &mut Findings,
) -> Vec<ByteString> {
    let (copies, mut selected) = (copies(image, &settings.name), Vec::new());
    let is_ended = has_ended(&copies);
    for (name, copy) in copies.iter().filter(|(_, copy)| copy.follows()) {
        match source.get(name) {
            Some(topic) if copy.is_copy_of(topic) => selected.push(name.clone()),
            Some(_) => findings
                .warn(format!("topic {name} is skipped: it was recreated at the source, or has diverged")),
            None => findings.warn(format!(
                "topic {name} is skipped: the source has deleted it, or denies DESCRIBE on it"
            )),
        }
    }
    for name in without_copy(settings, &copies, source) {
        match image.topic(name) {
            Some(_) => findings.warn(format!("topic {name} is skipped: it already exists in this cluster")),
            None if is_ended => findings.warn(format!(
                "topic {name} is skipped: the mirror has stopped following; create another mirror"
            )),
            None => selected.push(name.clone()),
        }
    }
    if copies.is_empty() && !source.keys().any(|name| settings.includes_topic(name)) {
        findings.warn("no source topic matches the pattern, or the source denies DESCRIBE on all that match");
    }
    selected
}

/// Returns the topics that a round has skipped. The round must have created no topic, because `image` could still lack it.
pub fn skipped(settings: &MirrorSettings, image: &MetadataImage, source: &SourceTopics) -> Vec<ByteString> {
    let copies = copies(image, &settings.name);
    without_copy(settings, &copies, source).take(SKIPPED_MAX).map(|name| shortened(name).into()).collect()
}

fn without_copy<'a>(
    settings: &MirrorSettings,
    copies: &Copies,
    source: &'a SourceTopics,
) -> impl Iterator<Item = &'a ByteString> {
    source.keys().filter(move |name| !copies.contains_key(*name) && settings.includes_topic(name))
}

/// Plans the changes that make the local topics equal to those of the source. `file` has this broker's static keys.
pub fn plan(
    settings: &MirrorSettings,
    image: &MetadataImage,
    source: &SourceTopics,
    configs: &SourceConfigs,
    file: &Properties,
    findings: &mut Findings,
) -> TopicPlan {
    let (copies, no_values, mut plan) = (copies(image, &settings.name), Values::new(), TopicPlan::default());
    let has_tiered_storage = file.boolean(&REMOTE_LOG_STORAGE_SYSTEM_ENABLE);
    // A mirror adds no topics after its last promotion.
    let is_ending = !copies.is_empty() && !copies.values().any(|copy| copy.is(TopicState::Following));
    for name in select(settings, image, source, findings) {
        let (Some(topic), copy) = (source.get(&name), copies.get(&name)) else { continue };
        if is_ending && copy.is_none() {
            findings.block(
                None,
                format_args!("source topic {name} has no copy; see the warnings, or exclude it"),
            );
        }
        if let Some(copy) = copy.filter(|copy| copy.partition_count < topic.leaders.len()) {
            let count = next_count(copy.partition_count, topic);
            plan.grow.push(CreatePartitionsTopic { name: name.clone(), count, assignments: None });
        }
        let Some(described) = configs.get(&name) else { continue };
        let tier = tier_keys(described);
        if !tier.is_empty()
            && !copy
                .map_or(has_tiered_storage, |it| it.values.contains_key(topic::REMOTE_STORAGE_ENABLE.name))
        {
            findings.warn(format!(
                "topic {name} is tiered only at the source, so all its records are copied to the disks"
            ));
        }
        match changed_keys(settings, described, copy.map_or(&no_values, |copy| &copy.values), findings) {
            Err(cause) => {
                findings.warn(format!("cannot read the configuration of source topic {name}: {cause}"))
            }
            Ok(mut changes) if copy.is_none() => {
                changes.extend(tier.into_iter().filter(|_| has_tiered_storage));
                let replicas = replication::of_new_copy(image, topic, file);
                let layers = image.layers(NodeId::NONE, None, file);
                let min_isr =
                    replicas.and_then(|it| replication::missing_min_isr(&layers, it, topic, described));
                changes.extend(min_isr.map(|it| set(topic::MIN_INSYNC_REPLICAS.name, it)));
                plan.create.push(new_topic(&settings.name, name, topic, replicas, changes))
            }
            Ok(changes) if changes.is_empty() => {}
            Ok(changes) => plan.alter.push(topic_change(&name, changes)),
        }
    }
    plan
}

/// A topic with more partitions than one request can create grows over several rounds.
fn next_count(current: usize, source: &SourceTopic) -> i32 {
    i32::try_from(source.leaders.len().min(current + RECORDS_MAX)).unwrap_or(i32::MAX)
}

fn new_topic(
    mirror: &str,
    name: ByteString,
    source: &SourceTopic,
    replicas: Option<usize>,
    mut configs: Vec<AlterableConfig>,
) -> CreatableTopic {
    configs.extend([set(keys::NAME, mirror), set(keys::STATE, TopicState::Following.as_str())]);
    if !source.id.is_zero() {
        configs.push(set(keys::SOURCE_TOPIC_ID, source.id));
    }
    CreatableTopic {
        name,
        num_partitions: next_count(0, source),
        replication_factor: replicas.map_or(-1, |it| i16::try_from(it).unwrap_or(i16::MAX)),
        assignments: Vec::new(),
        configs: configs
            .into_iter()
            .map(|it| CreatableTopicConfig { name: it.name, value: it.value })
            .collect(),
    }
}

/// Returns the [`TIER_KEYS`] of a source topic, or none if it is not tiered.
fn tier_keys(source: &DescribeConfigsResult) -> Vec<AlterableConfig> {
    let value = |name: &str| source.configs.iter().find(|it| it.name == name)?.value.as_deref();
    let names = TIER_KEYS.into_iter().filter(|_| value(topic::REMOTE_STORAGE_ENABLE.name) == Some("true"));
    names.filter_map(|name| Some(set(name, value(name)?))).collect()
}

/// Returns true if the copy follows this key of the source. `local` is empty for a new topic.
pub(super) fn is_copied(
    settings: &MirrorSettings,
    entry: &DescribeConfigsResourceResult,
    local: &Values,
) -> bool {
    let name: &str = &entry.name;
    (entry.config_source == Source::Topic as i8 || ALWAYS_COPIED.contains(&name) || local.contains_key(name))
        && !NEVER_COPIED.iter().any(|prefix| name.starts_with(*prefix))
        && !is_own(settings, name, local)
}

fn is_own(settings: &MirrorSettings, name: &str, local: &Values) -> bool {
    settings.has_own_retention && !local.is_empty() && RETENTION_KEYS.contains(&name)
}

/// Returns the values to set. A key that the source topic no longer sets gets the source's default.
fn changed_keys(
    settings: &MirrorSettings,
    source: &DescribeConfigsResult,
    local: &Values,
    findings: &mut Findings,
) -> Result<Vec<AlterableConfig>, &'static str> {
    match ErrorCode::from(source.error_code) {
        ErrorCode::None => {}
        ErrorCode::TopicAuthorizationFailed => {
            return Err("TOPIC_AUTHORIZATION_FAILED; the mirror needs DESCRIBE_CONFIGS");
        }
        code => return Err(code.name()),
    }
    let mut desired: BTreeMap<&str, &str> = BTreeMap::from(UNLIMITED);
    desired.retain(|name, _| !is_own(settings, name, local));
    for entry in source.configs.iter().filter(|entry| is_copied(settings, entry, local)) {
        let (name, topic_name): (&str, &str) = (&entry.name, &source.resource_name);
        match (topic::key(name), entry.value.as_deref()) {
            (Some(key), Some(value)) if key.parse(value).is_ok() => {
                desired.insert(name, value);
            }
            (Some(_), _) => findings
                .warn(format!("key {name} of topic {topic_name} is skipped: its value is invalid here")),
            // The topic is not named, because a vendor's key is often set on all topics.
            (None, _) => findings.warn(format!("key {name} is skipped: it is unknown here")),
        }
    }
    if !desired.contains_key(topic::CLEANUP_POLICY.name)
        && !is_own(settings, topic::CLEANUP_POLICY.name, local)
    {
        return Err("it has no valid cleanup.policy");
    }
    for (total, on_disk) in
        [("retention.bytes", "local.retention.bytes"), ("retention.ms", "local.retention.ms")]
    {
        // The controller rejects a local retention above the total one. -2 makes them equal.
        let limit = desired.get(total).and_then(|it| it.parse::<i64>().ok()).filter(|it| *it >= 0);
        let own = local.get(on_disk).and_then(|it| it.trim().parse::<i64>().ok());
        if limit.zip(own).is_some_and(|(limit, own)| own == -1 || own > limit) {
            desired.insert(on_disk, "-2");
        }
    }
    desired.retain(|name, value| local.get(*name).is_none_or(|stored| stored.trim() != value.trim()));
    Ok(desired.into_iter().map(|(name, value)| set(name, value)).collect())
}
