//! Compares a topology with the cluster's topics, and derives the task counts and the partition counts of the internal topics.
//!
//! The counts must equal those of Kafka's `InternalTopicManager`, because the topics remain after a migration. The steps are:
//!
//! 1. All source topics must exist.
//! 2. A repartition topic without a fixed count gets the largest known count among the input topics of its writer.
//! 3. The repartition topics of a copartition group get a common count.
//! 4. A subtopology has one task, and one partition in each changelog topic, for each partition of its largest input topic.
//! 5. Existing internal topics must have these counts. The others are reported as missing.

use std::collections::{BTreeMap, BTreeSet};

use bytestring::ByteString;
use milena_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig};
use milena_protocol::messages::group_records::streams_group_topology::{Subtopology, TopicInfo};
use milena_protocol::messages::streams_group_heartbeat::Status;

use super::request::StreamsStatus;
use super::topology::{Topology, copartitioned_topics, in_kafka_order, input_topics, invalid};
use crate::clamp;
use crate::controller::Rejection;
use crate::group::settings::{INTERNAL_PARTITIONS_MAX, TASKS_MAX};
use crate::metadata::{MetadataImage, TopicImage};

/// The number of missing topics that a status names, as in Kafka.
const MISSING_NAMES_MAX: usize = 3;
/// The number of copartitioned topics that a status names. The text must fit into a string of the protocol.
const COPARTITIONED_NAMES_MAX: usize = 100;

/// A topology with the counts that follow from a metadata image.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct ConfiguredTopology {
    /// Empty if source topics are missing or topics are incorrectly partitioned.
    pub(super) subtopologies: BTreeMap<ByteString, ConfiguredSubtopology>,
    /// The partition count of each repartition source topic and changelog topic.
    pub(super) internal_partitions: BTreeMap<ByteString, i32>,
    /// The reason why no tasks can be assigned.
    pub(super) status: Option<Status>,
    pub(super) missing_topics: Vec<CreatableTopic>,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct ConfiguredSubtopology {
    pub(super) task_count: i32,
    pub(super) is_stateful: bool,
    /// The source and repartition source topics, sorted and distinct.
    pub(super) input_topics: Vec<ByteString>,
}

impl ConfiguredTopology {
    pub(super) fn is_ready(&self) -> bool {
        self.status.is_none()
    }
}

/// Configures a topology. A problem with the cluster's topics becomes a status, and a problem in the topology is an error.
pub(super) fn configure(topology: &Topology, image: &MetadataImage) -> Result<ConfiguredTopology, Rejection> {
    let subtopologies = in_kafka_order(&topology.value.subtopologies);
    let resolver = Resolver { subtopologies: &subtopologies, image, derived: Counts::new() };
    match resolver.resolve() {
        Ok(configured) => Ok(configured),
        Err(Failure::NotReady(status)) => {
            Ok(ConfiguredTopology { status: Some(status), ..Default::default() })
        }
        Err(Failure::Invalid(rejection)) => Err(rejection),
    }
}

#[derive(derive_more::From)]
enum Failure {
    NotReady(Status),
    #[from]
    Invalid(Rejection),
}

/// Partition counts by topic name.
type Counts<'a> = BTreeMap<&'a ByteString, i32>;

struct Resolver<'a> {
    subtopologies: &'a [&'a Subtopology],
    image: &'a MetadataImage,
    derived: Counts<'a>,
}

impl<'a> Resolver<'a> {
    fn resolve(mut self) -> Result<ConfiguredTopology, Failure> {
        self.check_source_topics()?;
        self.derive_repartition_counts();
        self.check_repartition_counts()?;
        self.copartition()?;
        let subtopologies = self.derive_task_counts()?;
        let mut configured = ConfiguredTopology { subtopologies, ..Default::default() };
        self.add_internal_topics(&mut configured)?;
        check_limit(configured.subtopologies.values().map(|it| it.task_count), TASKS_MAX, "tasks")?;
        let partitions = configured.internal_partitions.values().copied();
        check_limit(partitions, INTERNAL_PARTITIONS_MAX, "partitions of internal topics")?;
        Ok(configured)
    }

    fn existing(&self, topic: &ByteString) -> Option<i32> {
        self.image.topic(topic).map(TopicImage::partition_count)
    }

    /// Returns the actual count of an input topic, or else its derived count. After step 2, each input topic has one of them.
    fn count(&self, topic: &ByteString) -> i32 {
        self.existing(topic).or_else(|| self.derived.get(topic).copied()).unwrap_or_default()
    }

    fn repartition_topics(&self) -> impl Iterator<Item = &'a TopicInfo> + use<'a> {
        self.subtopologies.iter().flat_map(|it| &it.repartition_source_topics)
    }

    fn fixed_counts(&self) -> Counts<'a> {
        self.repartition_topics().filter(|it| it.partitions > 0).map(|it| (&it.name, it.partitions)).collect()
    }

    fn check_source_topics(&self) -> Result<(), Failure> {
        let sources = self.subtopologies.iter().flat_map(|it| &it.source_topics);
        let missing: BTreeSet<_> = sources.filter(|topic| self.existing(topic).is_none()).collect();
        if missing.is_empty() {
            return Ok(());
        }
        let detail = format!("Source topics {} are missing.", summary(missing.iter(), MISSING_NAMES_MAX));
        Err(Failure::NotReady(StreamsStatus::MissingSourceTopics.with_detail(detail)))
    }

    /// Visits the subtopologies in passes. The first visit that finds an input topic with a count decides the counts of the sinks.
    /// A later pass visits only the readers of newly decided topics, so each subtopology is visited at most twice.
    fn derive_repartition_counts(&mut self) {
        self.derived = self.fixed_counts();
        let mut visits: BTreeMap<(usize, usize), &'a Subtopology> =
            self.subtopologies.iter().enumerate().map(|(position, &it)| ((0, position), it)).collect();
        let mut waiting: BTreeMap<usize, &'a Subtopology> = BTreeMap::new();
        let mut readers: BTreeMap<&ByteString, Vec<usize>> = BTreeMap::new();
        while let Some(((pass, position), subtopology)) = visits.pop_first() {
            let Some(count) = self.largest_known_input(subtopology) else {
                waiting.insert(position, subtopology);
                for topic in &subtopology.repartition_source_topics {
                    readers.entry(&topic.name).or_default().push(position);
                }
                continue;
            };
            for sink in &subtopology.repartition_sink_topics {
                self.derived.entry(sink).or_insert(count);
                for reader in readers.remove(sink).unwrap_or_default() {
                    if let Some(next) = waiting.remove(&reader) {
                        visits.insert((pass + usize::from(reader < position), reader), next);
                    }
                }
            }
        }
    }

    fn largest_known_input(&self, subtopology: &Subtopology) -> Option<i32> {
        let sources = subtopology.source_topics.iter().filter_map(|topic| self.existing(topic));
        let repartitions = subtopology.repartition_source_topics.iter();
        sources.chain(repartitions.filter_map(|topic| self.derived.get(&topic.name).copied())).max()
    }

    fn check_repartition_counts(&self) -> Result<(), Rejection> {
        const FAILED: &str = "Failed to compute number of partitions for all repartition topics";
        let mut sinks = self.subtopologies.iter().flat_map(|it| &it.repartition_sink_topics);
        if sinks.any(|topic| !self.derived.contains_key(topic)) {
            return Err(invalid(format!(
                "{FAILED}. There may be loops in the topology that cannot be resolved."
            )));
        }
        if self.repartition_topics().any(|topic| !self.derived.contains_key(&topic.name)) {
            return Err(invalid(format!(
                "{FAILED}, because a repartition source topic is never used as a sink topic."
            )));
        }
        Ok(())
    }

    fn copartition(&mut self) -> Result<(), Failure> {
        let repartitions: BTreeSet<_> = self.repartition_topics().map(|topic| &topic.name).collect();
        let fixed = self.fixed_counts();
        let fixed_counts: BTreeSet<_> = fixed.keys().map(|topic| self.count(topic)).collect();
        for &subtopology in self.subtopologies {
            for group in &subtopology.copartition_groups {
                let (internal, external): (Counts<'a>, Counts<'a>) =
                    copartitioned_topics(subtopology, group)?
                        .into_iter()
                        .map(|topic| (topic, self.count(topic)))
                        .partition(|&(topic, _)| repartitions.contains(topic));
                let Some(common) = common_count(&internal, &external, &fixed_counts)? else { continue };
                for (topic, count) in internal {
                    if count != common && fixed.contains_key(topic) {
                        return Err(incorrectly_partitioned(format!(
                            "Number of partitions [{count}] of repartition topic [{topic}] doesn't match \
                             number of partitions [{common}] of the source topic."
                        )));
                    }
                    self.derived.insert(topic, common);
                }
            }
        }
        Ok(())
    }

    fn derive_task_counts(&mut self) -> Result<BTreeMap<ByteString, ConfiguredSubtopology>, Rejection> {
        let mut configured = BTreeMap::new();
        for &subtopology in self.subtopologies {
            let (id, changelogs) = (&subtopology.subtopology_id, &subtopology.state_changelog_topics);
            let inputs: BTreeSet<_> = input_topics(subtopology).collect();
            let Some(task_count) = inputs.iter().map(|topic| self.count(topic)).max() else {
                return Err(invalid(format!("No source topics found for subtopology {id}")));
            };
            for topic in changelogs {
                self.derived.insert(&topic.name, task_count);
            }
            let input_topics = inputs.into_iter().cloned().collect();
            let is_stateful = !changelogs.is_empty();
            configured.insert(id.clone(), ConfiguredSubtopology { task_count, is_stateful, input_topics });
        }
        Ok(configured)
    }

    fn add_internal_topics(&self, configured: &mut ConfiguredTopology) -> Result<(), Failure> {
        let changelogs = self.subtopologies.iter().flat_map(|it| &it.state_changelog_topics);
        let topics: BTreeMap<_, _> =
            self.repartition_topics().chain(changelogs).map(|it| (&it.name, it)).collect();
        for (name, topic) in topics {
            let derived = self.derived.get(name).copied().filter(|_| topic.partitions <= 0);
            let expected = derived.unwrap_or(topic.partitions);
            match self.existing(name) {
                None => configured.missing_topics.push(creatable(topic, expected)),
                Some(found) if found == expected => {}
                Some(found) => {
                    return Err(incorrectly_partitioned(format!(
                        "Existing topic {name} has different number of partitions: expected {expected}, found {found}"
                    )));
                }
            }
            configured.internal_partitions.insert(name.clone(), expected);
        }
        if !configured.missing_topics.is_empty() {
            let names = summary(configured.missing_topics.iter().map(|topic| &topic.name), MISSING_NAMES_MAX);
            let detail = format!("Internal topics are missing: {names}");
            configured.status = Some(StreamsStatus::MissingInternalTopics.with_detail(detail));
        }
        Ok(())
    }
}

/// Returns the partition count of a copartition group, or `None` for an empty group. As in Kafka, a group without source topics
/// follows the `fixed` counts of the whole topology, also those of topics outside the group.
fn common_count(
    internal: &Counts<'_>,
    external: &Counts<'_>,
    fixed: &BTreeSet<i32>,
) -> Result<Option<i32>, Failure> {
    let source_counts: BTreeSet<i32> = external.values().copied().collect();
    let (topics, required) = if external.is_empty() { (internal, fixed) } else { (external, &source_counts) };
    let Some(&largest) = topics.values().max() else { return Ok(None) };
    if required.len() > 1 {
        let list =
            summary(topics.iter().map(|(topic, count)| format!("{topic}={count}")), COPARTITIONED_NAMES_MAX);
        return Err(incorrectly_partitioned(format!(
            "Following topics do not have the same number of partitions: [{{{list}}}]"
        )));
    }
    Ok(Some(required.first().copied().unwrap_or(largest)))
}

fn check_limit(counts: impl Iterator<Item = i32>, limit: usize, unit: &str) -> Result<(), Failure> {
    let total = counts.map(clamp::count).fold(0, usize::saturating_add);
    if total > limit {
        return Err(incorrectly_partitioned(format!(
            "The topology needs {total} {unit}, but the limit is {limit}."
        )));
    }
    Ok(())
}

fn creatable(topic: &TopicInfo, num_partitions: i32) -> CreatableTopic {
    let configs = topic
        .topic_configs
        .iter()
        .map(|it| CreatableTopicConfig { name: it.key.clone(), value: Some(it.value.clone()) });
    CreatableTopic {
        name: topic.name.clone(),
        num_partitions,
        // The broker's default is 0 in a topology, and -1 in CreateTopics.
        replication_factor: if topic.replication_factor == 0 { -1 } else { topic.replication_factor },
        assignments: Vec::new(),
        configs: configs.collect(),
    }
}

fn incorrectly_partitioned(detail: String) -> Failure {
    Failure::NotReady(StreamsStatus::IncorrectlyPartitionedTopics.with_detail(detail))
}

/// Lists the first `limit` topics and counts the others.
fn summary(topics: impl ExactSizeIterator<Item = impl ToString>, limit: usize) -> String {
    let others = topics.len().saturating_sub(limit);
    let list = topics.take(limit).map(|topic| topic.to_string()).collect::<Vec<_>>().join(", ");
    if others == 0 { list } else { format!("{list} and {others} additional topics") }
}

#[cfg(test)]
pub(super) mod tests;
