//! Compares the topics that follow with their source. `milena mirror verify`, the console and each promotion use these rules.
//!
//! The caller reads each value here before it reads the source. A value that is higher here is then no effect of the mirror.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use bytestring::ByteString;
use milena_protocol::messages::MetadataResponse;
use milena_protocol::messages::describe_acls::DescribeAclsResource;
use milena_protocol::messages::describe_configs::DescribeConfigsResult;
use milena_protocol::{NodeId, PartitionIndex, Timestamp};

use super::topics::{self, SourceConfigs};
use super::{Copies, SourceTopic, SourceTopics, acls, copies, replication, shortened, source_topics};
use crate::acl::{ANY, AclText, DENY, Kind, LITERAL};
use crate::config::{Properties, list, topic};
use crate::metadata::{ConfigResource, MetadataImage, ResourceType};
use crate::mirror::MirrorSettings;
use crate::mirror::promotion::SourceEnds;
use crate::mirror::verify::{BLOCKER, Difference, INFO, OffsetRange, PENDING};

mod groups;

/// Maximum number of listed differences of each severity.
const DIFFERENCES_MAX: usize = 20_000;
/// Records that expire at the source within this time count as expired, because the clocks of brokers differ.
const CLOCK_SKEW_MS_MAX: i64 = 60_000;
/// The codes of the ACL operations `All` and `ClusterAction`.
const NODE_OPERATIONS: [i8; 2] = [2, 9];

/// The texts of the differences, by severity.
#[derive(Debug, Default)]
pub struct Differences(BTreeMap<&'static str, BTreeSet<String>>);

impl Differences {
    /// Adds a difference, unless it is known.
    pub fn add(&mut self, severity: &'static str, text: impl Display) {
        let texts = self.0.entry(severity).or_default();
        texts.insert(if texts.len() < DIFFERENCES_MAX {
            shortened(text)
        } else {
            "further differences are omitted".to_owned()
        });
    }

    /// Returns the differences, most severe first.
    pub fn into_list(mut self) -> Vec<Difference> {
        let of_severity = |severity: &'static str| {
            let texts = self.0.remove(severity).into_iter().flatten();
            texts.map(move |text| Difference {
                severity: ByteString::from_static(severity),
                text: text.into(),
            })
        };
        [BLOCKER, PENDING, INFO].into_iter().flat_map(of_severity).collect()
    }
}

/// One comparison. Call its methods in their order.
pub struct Comparison<'a> {
    /// The result so far.
    pub differences: Differences,
    /// The selected topics that follow, and whose source still exists.
    pub copies: Copies,
    /// All topics of the source.
    pub source: SourceTopics,
    settings: &'a MirrorSettings,
    image: &'a MetadataImage,
    compacted: BTreeSet<ByteString>,
    /// The log starts that are above the source's.
    later_starts: BTreeMap<(ByteString, PartitionIndex), i64>,
    /// The retention of each source topic.
    retentions: BTreeMap<ByteString, Retention>,
}

/// The limits up to which a topic keeps its records. `i64::MAX` is no limit.
struct Retention {
    ms: i64,
    bytes: i64,
}

/// The size of each partition in this cluster, in bytes.
pub type PartitionSizes = BTreeMap<(ByteString, PartitionIndex), i64>;

impl<'a> Comparison<'a> {
    /// Compares the `selected` topics, or all of them, and their partitions.
    pub fn new(
        settings: &'a MirrorSettings,
        image: &'a MetadataImage,
        metadata: &MetadataResponse,
        selected: Option<&BTreeSet<ByteString>>,
    ) -> Self {
        let is_selected = |name: &ByteString| selected.is_none_or(|all| all.contains(name));
        let (source, mut differences) = (source_topics(metadata), Differences::default());
        for name in topics::skipped(settings, image, &source).into_iter().filter(is_selected) {
            match image.topic(&name) {
                Some(_) => differences
                    .add(BLOCKER, format!("topic {name} has no copy: another topic has its name here")),
                None => differences.add(PENDING, format!("topic {name} has no copy")),
            }
        }
        let mut copies = copies(image, &settings.name);
        copies.retain(|name, copy| copy.follows() && is_selected(name));
        if copies.is_empty() {
            differences.add(PENDING, "no selected topic follows the source, so no topic was compared");
        }
        copies.retain(|name, copy| {
            for (index, cause) in &copy.mirrored.failures {
                differences.add(BLOCKER, format!("{name}-{index} has failed: {cause}"));
            }
            let there = source.get(name).filter(|it| copy.is_copy_of(it)).map(|it| it.leaders.len());
            match (there, copy.partition_count) {
                (None, _) => differences
                    .add(BLOCKER, format!("topic {name} was deleted, recreated or hidden at the source")),
                (Some(there), here) if there == here => {}
                (Some(there), here) => differences.add(
                    if here < there { PENDING } else { BLOCKER },
                    format!("topic {name} has {there} partition(s) at the source and {here} here"),
                ),
            }
            there.is_some()
        });
        for name in copies.keys() {
            let (there, here) = (source[name].replicas, replication::of_copy(image, name));
            let text = format!("topic {name} has {there} replica(s) at the source and {here} here");
            if here < replication::required(image, &source[name]) {
                differences
                    .add(BLOCKER, format!("{text}; add replicas, or delete the topic here to copy it again"));
            } else if here != there {
                differences.add(INFO, text);
            }
        }
        Self {
            differences,
            copies,
            source,
            settings,
            image,
            compacted: BTreeSet::new(),
            later_starts: BTreeMap::new(),
            retentions: BTreeMap::new(),
        }
    }

    /// Compares the effective topic keys. `node` and `file` give the defaults of this cluster.
    pub fn configs(&mut self, source: &SourceConfigs, node: NodeId, file: &Properties) {
        for (name, copy) in &self.copies {
            let Some(described) = source.get(name).filter(|it| it.error_code == 0) else {
                self.differences
                    .add(PENDING, format!("the source does not describe the configuration of topic {name}"));
                continue;
            };
            let resource = ConfigResource::new(ResourceType::Topic, name.clone());
            let layers = self.image.layers(node, Some(&resource), file);
            let policy = copy.values.get(topic::CLEANUP_POLICY.name).map_or("compact,delete", |it| it);
            self.retentions.extend(retention(described).map(|it| (name.clone(), it)));
            let replicas = replication::of_copy(self.image, name);
            let min_isr = replication::missing_min_isr(&layers, replicas, &self.source[name], described);
            for entry in &described.configs {
                let (Some(key), Some(there)) = (topic::key(&entry.name), &entry.value) else { continue };
                let here = layers.topic(key).into_iter().find_map(|it| it.value).unwrap_or_default();
                if *key == topic::CLEANUP_POLICY && (here.contains("compact") || there.contains("compact")) {
                    self.compacted.insert(name.clone());
                }
                let severity = match topics::is_copied(self.settings, entry, &copy.values) {
                    _ if *key == topic::MIN_INSYNC_REPLICAS && min_isr.is_some() => BLOCKER,
                    _ if key.display_value(there) == key.display_value(&here) => continue,
                    true if key.parse(there).is_ok() => PENDING,
                    true => BLOCKER,
                    false if keeps_less(key.name, &here, there, policy) => BLOCKER,
                    false => INFO,
                };
                let is_settable = severity == BLOCKER && *key == topic::MIN_INSYNC_REPLICAS;
                let advice = if is_settable { "; raise it with `milena topic config`" } else { "" };
                self.differences.add(
                    severity,
                    format!("topic {name} has {}={there} at the source and {here} here{advice}", key.name),
                );
            }
        }
    }

    /// Compares the log starts and the high watermarks. Returns the offsets that both clusters have.
    pub fn offsets(&mut self, here: &[SourceEnds; 2], source: &[SourceEnds; 2]) -> Vec<OffsetRange> {
        let mut ranges = Vec::new();
        for (name, copy) in &self.copies {
            for &index in self.source[name].leaders.keys().take(copy.partition_count) {
                let mut add =
                    |severity, text: String| self.differences.add(severity, format!("{name}-{index} {text}"));
                let read = |all: &SourceEnds| all.get(&(name.clone(), index))?.as_ref().ok().copied();
                let [here, there] = [here, source].map(|[starts, ends]| Some(read(starts)?..read(ends)?));
                let (Some(here), Some(there)) = (&here, &there) else {
                    add(
                        PENDING,
                        format!(
                            "has no known offsets {}",
                            if here.is_none() { "here" } else { "at the source" }
                        ),
                    );
                    continue;
                };
                if here.end != there.end {
                    let severity = if here.end < there.end { PENDING } else { BLOCKER };
                    add(
                        severity,
                        format!("ends at offset {} at the source and at {} here", there.end, here.end),
                    );
                }
                if here.start > there.start {
                    self.later_starts.insert((name.clone(), index), here.start.0);
                }
                if here.start != there.start {
                    add(
                        INFO,
                        format!("starts at offset {} at the source and at {} here", there.start, here.start),
                    );
                }
                let (start, end, is_compacted) =
                    (here.start.max(there.start), here.end.min(there.end), self.compacted.contains(name));
                ranges.extend((start < end).then(|| OffsetRange {
                    topic: name.clone(),
                    index,
                    start,
                    end,
                    is_compacted,
                }));
            }
        }
        ranges
    }

    /// Returns true if [`Self::later_starts`] depends on the sizes of partitions.
    pub fn needs_sizes(&self) -> bool {
        self.later_starts
            .keys()
            .any(|(name, _)| self.retentions.get(name).is_some_and(|it| it.bytes < i64::MAX))
    }

    /// Returns the partitions that start later here, by the time from which the source must keep their records. Omits a copy
    /// that has the source's `retention.bytes`, because both clusters delete whole segments, and their segments differ.
    pub fn later_starts(&self, now: Timestamp, sizes: &PartitionSizes) -> BTreeMap<Timestamp, SourceTopics> {
        let mut all: BTreeMap<Timestamp, SourceTopics> = BTreeMap::new();
        for key @ (name, index) in self.later_starts.keys() {
            let size = sizes.get(key).copied().unwrap_or(0);
            let Some(retention) = self.retentions.get(name).filter(|it| size < it.bytes) else { continue };
            let (source, time) =
                (&self.source[name], Timestamp((now.0 + CLOCK_SKEW_MS_MAX - retention.ms).max(0)));
            let topic = all.entry(time).or_default().entry(name.clone());
            topic
                .or_insert(SourceTopic { leaders: BTreeMap::new(), ..*source })
                .leaders
                .insert(*index, source.leaders[index]);
        }
        all
    }

    /// Compares the later starts with the source's offsets for those times.
    pub fn kept_records(&mut self, first_kept: &SourceEnds) {
        for (key @ (name, index), first) in first_kept {
            let start = self.later_starts[key];
            match first {
                Ok(first) if (0..start).contains(&first.0) => self.differences.add(
                    BLOCKER,
                    format!("{name}-{index} has deleted records that the source keeps, from offset {first}; delete the topic here to copy it again"),
                ),
                Ok(_) => {}
                Err(error) => self.differences.add(PENDING, format!("{name}-{index} has no known offsets at the source: {error}")),
            }
        }
    }

    /// Compares the ACLs that the mirror copies, except those that name another existing topic.
    pub fn acls(&mut self, resources: &[DescribeAclsResource]) {
        let mut there = BTreeMap::new();
        for resource in resources {
            let (kind, pattern, name) =
                (resource.resource_type, resource.pattern_type, &*resource.resource_name);
            for it in &resource.acls {
                let acl = AclText {
                    permission: it.permission_type,
                    principal: &it.principal,
                    host: &it.host,
                    operation: it.operation,
                    kind,
                    pattern,
                    name,
                };
                there.extend(self.is_compared(acl).then(|| (acl.to_string(), acl)));
            }
        }
        // The brokers and administrators of this cluster need ACLs that the source does not have.
        let of_cluster = self
            .image
            .acl_records()
            .filter(|it| it.resource_type == Kind::Cluster as i8 && it.permission_type != DENY);
        let nodes = BTreeSet::from_iter(
            of_cluster.filter(|it| NODE_OPERATIONS.contains(&it.operation)).map(|it| &it.principal),
        );
        for it in self.image.acl_records() {
            let (kind, pattern, name) = (it.resource_type, it.pattern_type, &*it.resource_name);
            let acl = AclText {
                permission: it.permission_type,
                principal: &it.principal,
                host: &it.host,
                operation: it.operation,
                kind,
                pattern,
                name,
            };
            if self.is_compared(acl) && there.remove(&acl.to_string()).is_none() {
                let severity = if nodes.contains(&it.principal) { INFO } else { BLOCKER };
                self.differences.add(
                    severity,
                    format!("ACL {acl} exists only here; delete it if the source has revoked it"),
                );
            }
        }
        for (text, acl) in there {
            let severity = if acls::is_invalid_range(acl.host) { INFO } else { PENDING };
            self.differences.add(severity, format!("ACL {text} exists only at the source"));
        }
    }

    fn is_compared(&self, AclText { kind, pattern, name, .. }: AclText<'_>) -> bool {
        let is_one_name = pattern == LITERAL && name != ANY;
        match kind {
            acls::TOPIC if is_one_name && self.image.topic(name).is_some() => self.copies.contains_key(name),
            acls::TOPIC => !is_one_name || self.settings.includes_topic(name),
            acls::GROUP => !is_one_name || self.settings.includes_group(name),
            _ => kind == acls::TRANSACTIONAL_ID,
        }
    }
}

/// Returns true if a key of a copy with its own retention removes records that the source keeps.
fn keeps_less(key: &str, here: &str, there: &str, policy: &str) -> bool {
    match key {
        "cleanup.policy" => list(here).any(|policy| !there.contains(policy)),
        "min.compaction.lag.ms" => policy.contains("compact") && limit(here) < limit(there),
        "retention.bytes" | "retention.ms" => policy.contains("delete") && limit(here) < limit(there),
        _ => false,
    }
}

fn retention(topic: &DescribeConfigsResult) -> Option<Retention> {
    let value = |name: &str| topic.configs.iter().find(|it| it.name == name)?.value.as_deref();
    let deletes = value("cleanup.policy")?.contains("delete");
    let [bytes, ms] = ["retention.bytes", "retention.ms"]
        .map(|name| value(name).filter(|_| deletes).map_or(i64::MAX, limit));
    Some(Retention { ms, bytes })
}

/// A negative value is no limit.
fn limit(text: &str) -> i64 {
    text.trim().parse().ok().filter(|it| *it >= 0).unwrap_or(i64::MAX)
}
