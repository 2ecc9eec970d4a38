//! The replication throttles of the controller's moves (KIP-73). They use Kafka's keys, so they also apply to Kafka's brokers.
//!
//! The controller writes its values with a leading zero, which Kafka parses as usual. It never changes a value without one. The
//! entry `07:4` in a topic's `follower.replication.throttled.replicas` therefore also records that the controller, and not a user,
//! is moving partition 7 to broker 4. A user's `*` allows no other entry, so the controller marks it with a space.

use std::collections::{BTreeMap, BTreeSet};

use bytestring::ByteString;
use milena_protocol::messages::metadata_records::MetadataRecord;
use milena_protocol::{NodeId, PartitionIndex};

use super::wish::Wish;
use super::{PartitionId, reports_load};
use crate::config::broker::throttles::{
    FOLLOWER_REPLICATION_THROTTLED_RATE, LEADER_REPLICATION_THROTTLED_RATE,
};
use crate::config::list;
use crate::config::topic::{FOLLOWER_REPLICATION_THROTTLED_REPLICAS, LEADER_REPLICATION_THROTTLED_REPLICAS};
use crate::metadata::{ConfigResource, MetadataImage, ResourceType, TopicImage};
use crate::remote::state_record;

/// The keys of the leader's and of the follower's side.
static REPLICA_KEYS: [&str; 2] =
    [LEADER_REPLICATION_THROTTLED_REPLICAS.name, FOLLOWER_REPLICATION_THROTTLED_REPLICAS.name];
static RATE_KEYS: [&str; 2] =
    [LEADER_REPLICATION_THROTTLED_RATE.name, FOLLOWER_REPLICATION_THROTTLED_RATE.name];

const ALL_MARKED: &str = "* ";

fn is_own(value: &str) -> bool {
    matches!(value.as_bytes(), [b'0', b'0'..=b'9', ..])
}

fn value<'a>(image: &'a MetadataImage, resource: &ConfigResource, key: &str) -> Option<&'a str> {
    image.config(resource)?.get(key).map(|value| &**value)
}

/// Returns true if `resource` is a topic with an entry of the controller.
pub(crate) fn has_own_entries(image: &MetadataImage, resource: &ConfigResource) -> bool {
    REPLICA_KEYS
        .iter()
        .filter_map(|key| value(image, resource, key))
        .any(|it| it == ALL_MARKED || list(it).any(is_own))
}

/// Returns the partitions of `topic` that the controller is moving.
pub(crate) fn own_moves(image: &MetadataImage, topic: &TopicImage) -> BTreeSet<PartitionIndex> {
    let entries =
        value(image, &ConfigResource::new(ResourceType::Topic, topic.name.clone()), REPLICA_KEYS[1]);
    if entries == Some(ALL_MARKED) {
        return topic
            .partitions()
            .filter(|(_, it)| it.adding_replicas.len() == 1)
            .map(|(index, _)| index)
            .collect();
    }
    let running = |entry: &str| {
        let (index, broker) = entry.split_once(':')?;
        let (index, broker) = (PartitionIndex(index.parse().ok()?), NodeId(broker.parse().ok()?));
        (topic.partition(index)?.adding_replicas == [broker]).then_some(index)
    };
    list(entries.unwrap_or_default()).filter(|entry| is_own(entry)).filter_map(running).collect()
}

/// Returns the records that throttle exactly the moves in `topics` that are running or have just `started`. A broker's rate
/// includes the bytes per second that producers write to its moving partitions, `live`. Otherwise a move might never end.
pub(crate) fn records(
    image: &MetadataImage,
    topics: &BTreeSet<ByteString>,
    started: &BTreeSet<PartitionId>,
    live: &BTreeMap<PartitionId, i64>,
) -> Vec<MetadataRecord> {
    let (mut records, mut live_by_side) = (Vec::new(), BTreeMap::<(NodeId, usize), i64>::new());
    for topic in topics.iter().filter_map(|name| image.topic(name)) {
        let mut moving = own_moves(image, topic);
        let of_topic = (topic.id, PartitionIndex(0))..=(topic.id, PartitionIndex(i32::MAX));
        moving.extend(started.range(of_topic).map(|(_, index)| *index));
        let mut entries = [Vec::new(), Vec::new()];
        for (index, partition) in
            moving.into_iter().filter_map(|index| Some((index, topic.partition(index)?)))
        {
            for node in &partition.replicas {
                let is_new = partition.adding_replicas.contains(node);
                entries[usize::from(is_new)].push(format!("0{index}:{node}"));
                // A leader of Apache Kafka also counts the traffic of in-sync replicas, so only its follower gets a rate.
                if is_new || image.broker(*node).is_some_and(reports_load) {
                    let live = live.get(&(topic.id, index)).filter(|_| is_new || *node == partition.leader);
                    let sum = live_by_side.entry((*node, usize::from(is_new))).or_default();
                    *sum = sum.saturating_add(live.copied().unwrap_or(0));
                }
            }
        }
        let resource = ConfigResource::new(ResourceType::Topic, topic.name.clone());
        for (key, own) in REPLICA_KEYS.into_iter().zip(entries) {
            let stored = value(image, &resource, key).unwrap_or_default();
            let others = list(stored).filter(|entry| !is_own(entry)).map(str::to_owned);
            let wanted = match stored.trim() {
                "*" => if own.is_empty() { "*" } else { ALL_MARKED }.to_owned(),
                _ => Vec::from_iter(others.chain(own)).join(","),
            };
            if wanted != stored {
                records.push(state_record(&resource, key, Some(wanted).filter(|it| !it.is_empty())));
            }
        }
    }
    records.extend(rate_records(image, &live_by_side));
    records
}

fn rate_records(image: &MetadataImage, live: &BTreeMap<(NodeId, usize), i64>) -> Vec<MetadataRecord> {
    let rate = if live.is_empty() { 0 } else { Wish::read(image).rate() };
    let configured =
        image.broker_configs().filter_map(|(resource, _)| resource.name.parse().ok().map(NodeId));
    let mut records = Vec::new();
    for node in BTreeSet::from_iter(configured.chain(live.keys().map(|(node, _)| *node))) {
        let resource = ConfigResource::new(ResourceType::Broker, node.to_string());
        for (side, key) in RATE_KEYS.into_iter().enumerate() {
            let (stored, wanted) =
                (value(image, &resource, key), live.get(&(node, side)).map(|it| it.saturating_add(rate)));
            let is_current = match (stored, wanted) {
                (Some(stored), _) if !is_own(stored) => true,
                (Some(stored), Some(wanted)) => {
                    stored.parse::<i64>().is_ok_and(|it| (it - wanted).abs() <= rate / 8)
                }
                _ => stored.is_none() && wanted.is_none(),
            };
            records.extend(
                (!is_current).then(|| state_record(&resource, key, wanted.map(|it| format!("0{it}")))),
            );
        }
    }
    records
}

/// Describes a rate that a user has set for one broker. It replaces the controller's.
pub(super) fn foreign_rate(image: &MetadataImage) -> Option<String> {
    let mut brokers = image.broker_configs().filter(|(resource, _)| !resource.name.is_empty());
    brokers.find_map(|(resource, _)| {
        let foreign =
            |key: &&str| Some(format!("{key}={}", value(image, resource, key).filter(|it| !is_own(it))?));
        Some(format!("broker {} has its own {}", resource.name, RATE_KEYS.iter().find_map(foreign)?))
    })
}

/// Returns true for the broker keys that change during moves. They are not the default of any topic config.
pub(crate) fn is_move_key(name: &str) -> bool {
    RATE_KEYS.contains(&name) || name.starts_with(super::wish::PREFIX)
}
