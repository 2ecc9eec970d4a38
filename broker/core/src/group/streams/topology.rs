//! The topology of a streams group as its first member sent it: the subtopologies and the topics that they read and write.
//!
//! The stored value equals the one that Kafka stores for the same request. Otherwise a member that joins after a migration would
//! be rejected for changing the topology.

use std::collections::{BTreeMap, BTreeSet};

use bytestring::ByteString;
use milena_protocol::messages::group_records::streams_group_topology::{
    CopartitionGroup, StreamsGroupTopologyValue, Subtopology, TopicConfig, TopicInfo,
};
use milena_protocol::messages::{streams_group_describe as describe, streams_group_heartbeat as heartbeat};
use milena_protocol::{ErrorCode, Message};

use super::configure::ConfiguredTopology;
use crate::controller::Rejection;
use crate::group::settings::{SUBTOPOLOGIES_MAX, SUBTOPOLOGY_ID_BYTES_MAX, TOPOLOGY_BYTES_MAX};

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Topology {
    pub(super) value: StreamsGroupTopologyValue,
    /// The id of the subtopology that reads each input topic.
    readers: BTreeMap<ByteString, ByteString>,
}

impl Topology {
    /// Indexes a value without validating it. The value must not point into a request or log buffer.
    pub(super) fn new(value: StreamsGroupTopologyValue) -> Self {
        let mut readers = BTreeMap::new();
        for subtopology in in_kafka_order(&value.subtopologies) {
            let id = &subtopology.subtopology_id;
            readers.extend(input_topics(subtopology).map(|topic| (topic.clone(), id.clone())));
        }
        Self { value, readers }
    }

    /// Validates and copies the topology of a heartbeat. Fails with STREAMS_INVALID_TOPOLOGY.
    pub(super) fn from_request(topology: &heartbeat::Topology) -> Result<Self, Rejection> {
        if topology.subtopologies.len() > SUBTOPOLOGIES_MAX {
            return Err(invalid(format!("The topology has more than {SUBTOPOLOGIES_MAX} subtopologies.")));
        }
        let subtopologies = topology.subtopologies.iter().map(stored_subtopology).collect();
        let bytes = StreamsGroupTopologyValue { epoch: topology.epoch, subtopologies }.to_bytes(0);
        if bytes.len() > TOPOLOGY_BYTES_MAX {
            return Err(invalid(format!("The topology is larger than {TOPOLOGY_BYTES_MAX} bytes.")));
        }
        // The decoded value does not keep the request's buffer in memory.
        let value = StreamsGroupTopologyValue::from_bytes(bytes, 0)
            .map_err(|error| invalid(format!("The topology cannot be stored: {error}.")))?;
        validate(&value)?;
        Ok(Self::new(value))
    }

    pub(super) fn epoch(&self) -> i32 {
        self.value.epoch
    }

    /// Returns true if the topologies differ at most in the order of their subtopologies.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.epoch() == other.epoch() && self.by_id() == other.by_id()
    }

    /// Returns the source, repartition source and changelog topics. The metadata hash covers these topics.
    pub(super) fn required_topics(&self) -> BTreeSet<&ByteString> {
        let changelogs = self.value.subtopologies.iter().flat_map(|it| &it.state_changelog_topics);
        self.readers.keys().chain(changelogs.map(|topic| &topic.name)).collect()
    }

    /// Returns the id of the subtopology that reads a source or repartition topic.
    pub(super) fn subtopology_of(&self, topic: &str) -> Option<&ByteString> {
        self.readers.get(topic)
    }

    /// Describes the topology. Derived partition counts are included only if it is ready.
    pub(super) fn describe(&self, configured: Option<&ConfiguredTopology>) -> describe::Topology {
        let ready = configured.filter(|configured| configured.is_ready());
        let sorted = |names: &[ByteString]| {
            let mut names = names.to_vec();
            names.sort();
            names
        };
        let subtopologies = self.by_id().into_values().map(|subtopology| describe::Subtopology {
            subtopology_id: subtopology.subtopology_id.clone(),
            source_topics: sorted(&subtopology.source_topics),
            repartition_sink_topics: sorted(&subtopology.repartition_sink_topics),
            state_changelog_topics: described_topics(&subtopology.state_changelog_topics, ready),
            repartition_source_topics: described_topics(&subtopology.repartition_source_topics, ready),
        });
        describe::Topology { epoch: self.epoch(), subtopologies: Some(subtopologies.collect()) }
    }

    fn by_id(&self) -> BTreeMap<&ByteString, &Subtopology> {
        self.value.subtopologies.iter().map(|it| (&it.subtopology_id, it)).collect()
    }
}

/// Returns the subtopologies in the iteration order of a Java `HashMap` with their ids as keys.
///
/// The partition counts that Kafka derives depend on this order. With another order, internal topics that Kafka has created could
/// count as incorrectly partitioned after a migration.
pub(super) fn in_kafka_order(subtopologies: &[Subtopology]) -> Vec<&Subtopology> {
    let buckets = (subtopologies.len() * 4).div_ceil(3).next_power_of_two().max(16);
    let mut ordered: Vec<_> = subtopologies.iter().collect();
    ordered.sort_by_cached_key(|subtopology| {
        let units = subtopology.subtopology_id.encode_utf16();
        let hash = units.fold(0_u32, |hash, unit| hash.wrapping_mul(31).wrapping_add(u32::from(unit)));
        (hash ^ (hash >> 16)) as usize % buckets
    });
    ordered
}

/// Returns the source and repartition source topics.
pub(super) fn input_topics(subtopology: &Subtopology) -> impl Iterator<Item = &ByteString> {
    subtopology
        .source_topics
        .iter()
        .chain(subtopology.repartition_source_topics.iter().map(|topic| &topic.name))
}

/// Resolves the indexes of a copartition group to topic names.
pub(super) fn copartitioned_topics<'a>(
    subtopology: &'a Subtopology,
    group: &CopartitionGroup,
) -> Result<BTreeSet<&'a ByteString>, Rejection> {
    fn at<T>(list: &[T], index: i16) -> Option<&T> {
        list.get(usize::try_from(index).ok()?)
    }
    let Subtopology { subtopology_id, source_topics, repartition_source_topics, .. } = subtopology;
    let sources = group.source_topics.iter().map(|&index| at(source_topics, index));
    let repartitions = group
        .repartition_source_topics
        .iter()
        .map(|&index| at(repartition_source_topics, index).map(|topic| &topic.name));
    let topics: Option<BTreeSet<_>> = sources.chain(repartitions).collect();
    topics.ok_or_else(|| {
        invalid(format!("Subtopology {subtopology_id} has a copartition index that is out of range."))
    })
}

pub(super) fn invalid(message: impl Into<String>) -> Rejection {
    Rejection::new(ErrorCode::StreamsInvalidTopology, message)
}

fn validate(value: &StreamsGroupTopologyValue) -> Result<(), Rejection> {
    if value.epoch < 0 {
        return Err(invalid("Topology epoch must be non-negative."));
    }
    let mut ids = BTreeSet::new();
    for subtopology in &value.subtopologies {
        let id = &subtopology.subtopology_id;
        if id.len() > SUBTOPOLOGY_ID_BYTES_MAX {
            return Err(invalid(format!(
                "A subtopology id is longer than {SUBTOPOLOGY_ID_BYTES_MAX} bytes."
            )));
        }
        if !ids.insert(id) {
            return Err(invalid(format!("Subtopology {id} is defined more than once.")));
        }
        if let Some(topic) = subtopology.state_changelog_topics.iter().find(|topic| topic.partitions != 0) {
            return Err(invalid(format!(
                "Changelog topic {} must have an undefined partition count, but it is set to {}.",
                topic.name, topic.partitions
            )));
        }
        if let Some(topic) = subtopology.repartition_source_topics.iter().find(|topic| topic.partitions < 0) {
            return Err(invalid(format!("Repartition topic {} has a negative partition count.", topic.name)));
        }
        for group in &subtopology.copartition_groups {
            copartitioned_topics(subtopology, group)?;
        }
    }
    Ok(())
}

fn stored_subtopology(subtopology: &heartbeat::Subtopology) -> Subtopology {
    let groups = subtopology.copartition_groups.iter().map(|group| CopartitionGroup {
        source_topics: group.source_topics.clone(),
        source_topic_regex: group.source_topic_regex.clone(),
        repartition_source_topics: group.repartition_source_topics.clone(),
    });
    Subtopology {
        subtopology_id: subtopology.subtopology_id.clone(),
        source_topics: subtopology.source_topics.clone(),
        source_topic_regex: subtopology.source_topic_regex.clone(),
        state_changelog_topics: subtopology.state_changelog_topics.iter().map(stored_topic).collect(),
        repartition_sink_topics: subtopology.repartition_sink_topics.clone(),
        repartition_source_topics: subtopology.repartition_source_topics.iter().map(stored_topic).collect(),
        copartition_groups: groups.collect(),
    }
}

fn stored_topic(topic: &heartbeat::TopicInfo) -> TopicInfo {
    let heartbeat::TopicInfo { name, partitions, replication_factor, topic_configs } = topic.clone();
    let configs = topic_configs.into_iter().map(|it| TopicConfig { key: it.key, value: it.value });
    TopicInfo { name, partitions, replication_factor, topic_configs: configs.collect() }
}

fn described_topics(topics: &[TopicInfo], ready: Option<&ConfiguredTopology>) -> Vec<describe::TopicInfo> {
    let describe_topic = |topic: &TopicInfo| {
        let TopicInfo { name, partitions, replication_factor, topic_configs } = topic.clone();
        let partitions =
            ready.and_then(|it| it.internal_partitions.get(&name).copied()).unwrap_or(partitions);
        let configs = topic_configs.into_iter().map(|it| describe::KeyValue { key: it.key, value: it.value });
        describe::TopicInfo { name, partitions, replication_factor, topic_configs: configs.collect() }
    };
    let mut described: Vec<_> = topics.iter().map(describe_topic).collect();
    described.sort_by(|left, right| left.name.cmp(&right.name));
    described
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Builds the subtopologies `0`, `1` and so on from words. `in` is a source topic, `<r` a repartition source, `<r:3` one with
    /// 3 partitions, `>r` a repartition sink, and `+log` a changelog. `=` copartitions the input topics before it.
    pub(in crate::group::streams) fn request(subtopologies: &[&str]) -> heartbeat::Topology {
        let subtopologies = subtopologies.iter().enumerate().map(|(id, words)| parse(id, words)).collect();
        heartbeat::Topology { epoch: 1, subtopologies }
    }

    pub(in crate::group::streams) fn topology(subtopologies: &[&str]) -> Topology {
        Topology::from_request(&request(subtopologies)).unwrap()
    }

    fn parse(id: usize, words: &str) -> heartbeat::Subtopology {
        let info = |text: &str| {
            let (name, count) = text.split_once(':').unwrap_or((text, "0"));
            heartbeat::TopicInfo {
                name: name.into(),
                partitions: count.parse().unwrap(),
                ..Default::default()
            }
        };
        let mut parsed =
            heartbeat::Subtopology { subtopology_id: id.to_string().into(), ..Default::default() };
        for word in words.split_whitespace() {
            match word.split_at(1) {
                ("<", topic) => parsed.repartition_source_topics.push(info(topic)),
                (">", topic) => parsed.repartition_sink_topics.push(topic.into()),
                ("+", topic) => parsed.state_changelog_topics.push(info(topic)),
                ("=", _) => parsed.copartition_groups.push(heartbeat::CopartitionGroup {
                    source_topics: (0_i16..).take(parsed.source_topics.len()).collect(),
                    source_topic_regex: Vec::new(),
                    repartition_source_topics: (0_i16..)
                        .take(parsed.repartition_source_topics.len())
                        .collect(),
                }),
                _ => parsed.source_topics.push(word.into()),
            }
        }
        parsed
    }

    #[test]
    fn invalid_topologies_are_rejected() {
        let changed = |change: fn(&mut heartbeat::Subtopology)| {
            let mut sent = request(&["in <r =", "other >r"]);
            change(&mut sent.subtopologies[0]);
            sent
        };
        let cases = [
            (request(&["in +log:2"]), "log must have an undefined partition count, but it is set to 2."),
            (request(&["<r:-1"]), "negative partition count"),
            (heartbeat::Topology { epoch: -1, ..request(&["in"]) }, "non-negative"),
            (request(&["in"; SUBTOPOLOGIES_MAX + 1]), "subtopologies"),
            (changed(|it| it.subtopology_id = "1".into()), "more than once"),
            (changed(|it| it.subtopology_id = "x".repeat(SUBTOPOLOGY_ID_BYTES_MAX + 1).into()), "longer"),
            (
                changed(|it| it.source_topics = vec!["x".repeat(128).into(); TOPOLOGY_BYTES_MAX / 128]),
                "larger",
            ),
            (changed(|it| it.copartition_groups[0].source_topics.push(-1)), "out of range"),
            (changed(|it| it.copartition_groups[0].repartition_source_topics.push(1)), "out of range"),
        ];
        for (sent, expected) in cases {
            let rejection = Topology::from_request(&sent).unwrap_err();
            assert_eq!(rejection.code, ErrorCode::StreamsInvalidTopology);
            let text = rejection.text();
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn only_the_order_of_subtopologies_is_ignored() {
        let stored = topology(&["a b >r", "<r"]);
        let mut sent = request(&["a b >r", "<r"]);
        sent.subtopologies.reverse();
        assert!(stored.is_same(&Topology::from_request(&sent).unwrap()));
        sent.epoch += 1;
        assert!(!stored.is_same(&Topology::from_request(&sent).unwrap()));
        assert!(!stored.is_same(&topology(&["b a >r", "<r"])));
    }

    #[test]
    fn input_and_changelog_topics_are_required() {
        let stored = topology(&["in >r >unread", "<r +log"]);
        let required: Vec<_> = stored.required_topics().into_iter().map(|name| &**name).collect();
        assert_eq!(required, ["in", "log", "r"]);
        let readers = ["in", "r", "log"].map(|topic| stored.subtopology_of(topic).map(|id| &**id));
        assert_eq!(readers, [Some("0"), Some("1"), None]);
    }

    #[test]
    fn subtopologies_are_ordered_as_in_a_java_hash_map() {
        for (count, expected) in [(12, "0 11 1 2 3 4 5 6 7 8 9 10"), (13, "11 12 0 1 2 3 4 5 6 7 8 9 10")] {
            let stored = topology(&vec!["in"; count]);
            let ordered = in_kafka_order(&stored.value.subtopologies);
            assert_eq!(ordered.iter().map(|it| &*it.subtopology_id).collect::<Vec<_>>().join(" "), expected);
        }
    }
}
