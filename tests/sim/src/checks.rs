//! The invariants that are checked after each simulation step, and those that are checked at the end of a run.
//!
//! | invariant | checked |
//! |---|---|
//! | one leader per epoch of the quorum, one per leader epoch of a partition | every step |
//! | a replica's high watermark never decreases within one process and epoch, except below the local start | every step |
//! | committed metadata at an offset is identical on all nodes, and its end never decreases within a process | every step |
//! | in-sync replicas are replicas | every new image |
//! | `metadata.version` keeps its initial level | every new image |
//! | a broker that the failure detector reports as down is really down | every step |
//! | a new partition leader has all acknowledged records | every new leader |
//! | committed metadata logs match, byte for byte | at the end |
//! | replicas match, byte for byte, and contain all acknowledged records | at the end |

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use milena_broker::inspect::{BrokerProbe, Replica};
use milena_core::fetcher;
use milena_core::metadata::features::{METADATA_VERSION, METADATA_VERSION_LEVEL};
use milena_core::metadata::{MetadataImage, PartitionImage};
use milena_protocol::records::RecordBatch;
use milena_protocol::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId};

use crate::counters::count;
use crate::disk::{DATA, batches_of, partition_dir, values};
use crate::features::{Feature, occur};
use crate::fencing::Fencing;
use crate::history::{History, PartitionName};
use crate::node::Node;
use crate::storage::Model;
use crate::transactions::Invariants;

/// Number of recent metadata images that are kept for comparison between nodes.
const IMAGES_MAX: usize = 256;

type Key = (TopicId, PartitionIndex);

/// The highest offsets that any replica of a partition has had.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Extent {
    pub(crate) log_start: Offset,
    local_start: Offset,
    pub(crate) high_watermark: Offset,
    pub(crate) log_end: Offset,
}

/// The state that the invariant checks have observed so far.
#[derive(Debug, Default)]
pub(crate) struct Checks {
    quorum_leaders: BTreeMap<LeaderEpoch, usize>,
    leaders: BTreeMap<(Key, LeaderEpoch), usize>,
    /// The last leader epoch and high watermark, by node, process and partition.
    high_watermarks: BTreeMap<(usize, u64, Key), (LeaderEpoch, Offset, bool)>,
    extents: BTreeMap<Key, Extent>,
    /// The replica states at the last step, by node and process.
    replicas: BTreeMap<(usize, u64), Vec<Replica>>,
    images: BTreeMap<Offset, Arc<MetadataImage>>,
    committed: BTreeMap<(usize, u64), Offset>,
    in_sync: BTreeMap<Key, (i32, usize)>,
    newest: Offset,
    fencing: Fencing,
    transactions: Invariants,
    storage: Option<Model>,
}

impl Checks {
    pub(crate) fn new(storage: Model) -> Self {
        Self { storage: Some(storage), ..Self::default() }
    }

    pub(crate) fn newest_image(&self) -> Option<Arc<MetadataImage>> {
        self.images.last_key_value().map(|(_, image)| image.clone())
    }

    pub(crate) fn extent(&self, topic: TopicId, index: PartitionIndex) -> Extent {
        self.extents.get(&(topic, index)).copied().unwrap_or_default()
    }

    /// Checks the invariants after a simulation step.
    pub(crate) fn step(
        &mut self,
        nodes: &[Node],
        history: &History,
        (places, written): (&[PartitionName], &[PartitionName]),
    ) {
        self.fencing.step(nodes, history);
        self.transactions.step(nodes, history, written);
        for node in nodes {
            let Some(inspector) = node.probe() else { continue };
            self.quorum(node, &inspector, history);
            if let Some(newest) = self.image(node, &inspector.image(), history) {
                self.fencing.image(nodes, &newest);
            }
            let replicas = inspector.replicas();
            node.follow_damage(&inspector);
            self.transactions.stable(node, &replicas, history, written);
            // Few steps change a replica.
            if self.replicas.get(&(node.id, node.process)) != Some(&replicas) {
                self.replicas(node, &replicas, history, places);
                self.replicas.insert((node.id, node.process), replicas);
            }
        }
    }

    fn quorum(&mut self, node: &Node, inspector: &BrokerProbe, history: &History) {
        let quorum = inspector.quorum();
        if !quorum.is_local {
            return;
        }
        let first = *self.quorum_leaders.entry(quorum.epoch).or_insert_with(|| {
            count("elections of the quorum", 1);
            node.id
        });
        if first != node.id {
            let (epoch, id) = (quorum.epoch.0, node.id);
            history.violated(format!("nodes {first} and {id} lead the quorum in epoch {epoch}"));
        }
    }

    /// Checks a node's metadata image. Returns the image if it is newer than all images observed so far.
    fn image(
        &mut self,
        node: &Node,
        image: &Arc<MetadataImage>,
        history: &History,
    ) -> Option<Arc<MetadataImage>> {
        let (offset, key) = (image.next_offset(), (node.id, node.process));
        let before = self.committed.insert(key, offset);
        if before == Some(offset) {
            return None;
        }
        if before.is_some_and(|before| before > offset) {
            history.violated(format!(
                "node {} moves its metadata offset back from {before:?} to {offset:?}",
                node.id
            ));
        }
        let known = self.images.entry(offset).or_insert_with(|| image.clone());
        if !Arc::ptr_eq(known, image) && **known != **image {
            let parts = difference(known, image);
            // An image loaded from a snapshot lacks the offset of the last feature change, so only the records are compared.
            if !parts.is_empty() {
                history.violated(format!("node {} has different metadata at {offset:?}: {parts:?}", node.id));
            }
        }
        if self.images.len() > IMAGES_MAX {
            self.images.pop_first();
        }
        if offset <= self.newest {
            return None;
        }
        self.newest = offset;
        self.in_sync_replicas(image, history);
        check_metadata_version(image, node.shape.metadata_version, history);
        Some(image.clone())
    }

    fn in_sync_replicas(&mut self, image: &MetadataImage, history: &History) {
        for topic in image.topics() {
            for (index, partition) in topic.partitions() {
                let (replicas, isr) = (&partition.replicas, &partition.isr);
                if isr.iter().any(|id| !replicas.contains(id)) {
                    history.violated(format!("{} {index:?}: {isr:?} of {replicas:?} in sync", topic.name));
                }
                let now = (partition.partition_epoch, isr.len());
                let before = self.in_sync.insert((topic.id, index), now);
                if before != Some(now) {
                    log_partition(&topic.name, index, partition);
                }
                match before {
                    Some((_, before)) if before < now.1 => count("in-sync replicas joined", 1),
                    Some((_, before)) if before > now.1 => count("in-sync replicas left", 1),
                    _ => {}
                }
            }
        }
    }

    fn replicas(&mut self, node: &Node, replicas: &[Replica], history: &History, places: &[PartitionName]) {
        for replica in replicas {
            let (key, epoch) = ((replica.topic_id, replica.index), replica.leader_epoch);
            let high_watermark = replica.high_watermark;
            let observed = (epoch, high_watermark, replica.is_unconfirmed);
            let before = self.high_watermarks.insert((node.id, node.process, key), observed);
            let extent = self.extents.entry(key).or_default();
            if replica.log_start > extent.log_start {
                extent.log_start = replica.log_start;
                let key = fetcher::Key { topic_id: replica.topic_id, partition: replica.index };
                history.writes(|writes| writes.log_start_rose(key, replica.log_start));
            }
            // A restored cluster, which has no model, has remote records without tiering.
            if self.storage.is_some() && replica.local_start > extent.local_start.max(replica.log_start) {
                occur(Feature::Tiering, "local starts raised");
            }
            extent.local_start = extent.local_start.max(replica.local_start);
            extent.high_watermark = extent.high_watermark.max(high_watermark);
            extent.log_end = extent.log_end.max(replica.log_end);
            // A follower that is behind the leader's local start discards its log, and a failed call can interrupt that.
            // A damaged follower can reopen its log, and recovery then truncates it.
            // A follower that has lost writes can empty a compacted log, to copy it again.
            let is_emptied = replica.log_end == replica.local_start
                && before.is_some_and(|(.., was_unconfirmed)| was_unconfirmed);
            let may_go_back =
                |before| before <= extent.local_start || is_emptied || node.has_damaged(&replica.topic);
            if let Some((before_epoch, before, _)) = before
                && (replica.is_leader || !may_go_back(before))
                && before_epoch == epoch
                && before > high_watermark
            {
                let (id, topic, index) = (node.id, &replica.topic, replica.index.0);
                history.violated(format!(
                    "node {id}: {topic}-{index} moves its high watermark back from {before:?} to {high_watermark:?}"
                ));
            }
            if !replica.is_leader {
                continue;
            }
            let mut is_new = false;
            let first = *self.leaders.entry((key, epoch)).or_insert_with(|| {
                is_new = true;
                node.id
            });
            if first != node.id {
                let (id, topic, index) = (node.id, &replica.topic, replica.index.0);
                history.violated(format!("nodes {first} and {id} lead {topic}-{index} in {epoch:?}"));
            }
            let place = (replica.topic.to_string(), replica.index.0);
            // A node that learns late of its leadership may lack records that later leaders have acknowledged.
            let has_successor =
                self.leaders.range((key, epoch)..).nth(1).is_some_and(|((next, _), _)| *next == key);
            if let Some(storage) = self.storage.as_ref().filter(|_| is_new && !has_successor) {
                storage.check_leader(replica.topic_id, node.id, replica.log_end.0);
            }
            if is_new && !has_successor && places.contains(&place) {
                count("leaders of partitions", 1);
                let log = values(&log_of(node, &place)).collect();
                history.check_leader(&place, &log, &format!("node {}", node.id));
            }
        }
    }
}

fn log_partition(topic: &str, index: PartitionIndex, partition: &PartitionImage) {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0.to_string()).collect::<Vec<_>>().join(",");
    tracing::info!(
        leader = partition.leader.0,
        epoch = partition.leader_epoch.0,
        replicas = %ids(&partition.replicas),
        isr = %ids(&partition.isr),
        elr = %ids(&partition.eligible_leader_replicas),
        last_known = %ids(&partition.last_known_elr),
        directories = %partition.directories.iter().map(|id| format!("{:x}", id.as_u128() & 0xffff)).collect::<Vec<_>>().join(","),
        "simulation: {topic}-{} changed",
        index.0
    );
}

/// Returns the first few records that only one of the images contains.
fn difference(one: &MetadataImage, other: &MetadataImage) -> Vec<String> {
    let records = |image: &MetadataImage| -> BTreeSet<String> {
        image.to_records().iter().map(|record| format!("{record:?}")).collect()
    };
    let (one, other) = (records(one), records(other));
    one.symmetric_difference(&other).take(4).cloned().collect()
}

fn check_metadata_version(image: &MetadataImage, expected: i16, history: &History) {
    let Some(&level) = image.features().get(METADATA_VERSION) else { return };
    if level != expected {
        history.violated(format!("{METADATA_VERSION} is {level} instead of {expected}"));
    } else if level < METADATA_VERSION_LEVEL {
        occur(Feature::OldMetadata, "images at an old metadata version");
    }
}

/// Reads a partition's batches from the node's disk, bypassing injected disk faults.
pub(crate) fn log_of(node: &Node, (topic, index): &PartitionName) -> Vec<RecordBatch> {
    batches_of(&node.disk, &partition_dir(&node.disk, topic, *index))
}

/// Whether all nodes are ready and every partition has a leader and a full ISR, according to the active controller.
pub(crate) fn is_healthy(nodes: &[Node]) -> bool {
    let inspectors: Vec<BrokerProbe> = nodes.iter().filter_map(Node::probe).collect();
    let Some(active) = inspectors.iter().find(|inspector| inspector.quorum().is_local) else { return false };
    let image = active.image();
    let is_alive = |node: &Node| {
        let id = NodeId(i32::try_from(node.id).unwrap_or(-1));
        node.is_up
            && !node.is_stopped()
            && !node.is_in_doubt()
            && image.broker(id).is_some_and(|broker| !broker.fenced)
    };
    let is_ready = |inspector: &BrokerProbe| {
        inspector.is_ready() && inspector.image().next_offset() == image.next_offset()
    };
    let is_in_sync = image.topics().all(|topic| {
        topic.partitions().all(|(_, partition)| {
            let moves = !partition.adding_replicas.is_empty() || !partition.removing_replicas.is_empty();
            !moves && partition.leader.0 >= 0 && partition.isr.len() == partition.replicas.len()
        })
    });
    // A process that has just started cannot be inspected yet, and its predecessor may not be fenced yet.
    let all_inspected = inspectors.len() == nodes.len();
    all_inspected && nodes.iter().all(is_alive) && inspectors.iter().all(is_ready) && is_in_sync
}

/// Checks the final invariants, after all writes have stopped and all faults are healed.
pub(crate) fn at_end(nodes: &[Node], history: &History, places: &[PartitionName]) {
    let Some(image) = nodes.iter().find_map(Node::probe).map(|inspector| inspector.image()) else { return };
    for (name, exists) in history.topics() {
        if image.topic(&name).is_some() != exists {
            history.violated(format!("topic {name}: expected exists={exists}, as confirmed to the client"));
        }
    }
    for place in places {
        let Some(partition) = image.partition(&place.0, PartitionIndex(place.1)) else {
            history.violated(format!("{place:?} no longer exists"));
            continue;
        };
        let holders: BTreeSet<i32> = partition.replicas.iter().map(|id| id.0).collect();
        let holders: Vec<&Node> = nodes
            .iter()
            .filter(|node| i32::try_from(node.id).is_ok_and(|id| holders.contains(&id)))
            .collect();
        compare(&holders, place, history);
        if let Some(node) = holders.first() {
            history.check_end(place, &values(&log_of(node, place)).collect());
        }
    }
    metadata(nodes, history);
}

/// Replicas must have the same bytes.
pub(crate) fn compare(holders: &[&Node], place: &PartitionName, history: &History) {
    let log = |node: &&Node| batches_of(&node.disk, &partition_dir(&node.disk, &place.0, place.1));
    let logs: Vec<_> = holders.iter().map(log).collect();
    for (node, log) in holders.iter().zip(&logs).skip(1) {
        let same =
            log.len() == logs[0].len() && log.iter().zip(&logs[0]).all(|(a, b)| a.bytes() == b.bytes());
        if !same {
            let (first, id) = (holders[0].id, node.id);
            history.violated(format!("{place:?} differs on nodes {first} and {id}"));
        }
    }
}

/// Checks that committed metadata batches at the same offset are identical on all nodes.
pub(crate) fn metadata(nodes: &[Node], history: &History) {
    let committed =
        nodes.iter().filter_map(Node::probe).map(|inspector| inspector.image().next_offset()).min();
    let mut known = BTreeMap::new();
    for node in nodes {
        for batch in batches_of(&node.disk, &Path::new(DATA).join("__cluster_metadata-0")) {
            let at = batch.header().base_offset;
            if committed.is_some_and(|end| at >= end) {
                continue;
            }
            let (first, bytes) = known.entry(at).or_insert_with(|| (node.id, batch.bytes().clone()));
            if bytes != batch.bytes() {
                history.violated(format!("metadata logs of nodes {first} and {} differ at {at:?}", node.id));
            }
        }
    }
}

/// Whether the replicas of every partition end at the same offset and all their records are committed.
pub(crate) fn is_converged(nodes: &[Node]) -> bool {
    unconverged(nodes).next().is_none()
}

/// Returns the replicas, with their node IDs, of each partition that has not converged.
fn unconverged(nodes: &[Node]) -> impl Iterator<Item = Vec<(usize, Replica)>> {
    let mut all: BTreeMap<Key, Vec<(usize, Replica)>> = BTreeMap::new();
    for (node, inspector) in nodes.iter().filter_map(|node| Some((node.id, node.probe()?))) {
        for replica in inspector.replicas() {
            all.entry((replica.topic_id, replica.index)).or_default().push((node, replica));
        }
    }
    all.into_values().filter(|replicas| {
        let end = replicas[0].1.log_end;
        let is_behind = |replica: &Replica| replica.log_end != end || replica.high_watermark != end;
        replicas.iter().any(|(_, replica)| is_behind(replica) || replica.last_stable_offset != end)
    })
}

/// Describes why the cluster is not healthy.
pub(crate) fn describe_problems(nodes: &[Node]) -> String {
    let mut problems = Vec::new();
    for node in nodes {
        match node.probe() {
            None => problems.push(format!("node {} is not running", node.id)),
            Some(inspector) => {
                let (quorum, image) = (inspector.quorum(), inspector.image());
                problems.push(format!(
                    "node {}: damage {:?}, ready {}, {quorum:?}, metadata {}",
                    node.id,
                    node.damage.borrow(),
                    inspector.is_ready(),
                    image.next_offset().0
                ));
                if quorum.is_local {
                    for topic in image.topics() {
                        let bad = topic
                            .partitions()
                            .filter(|(_, p)| p.isr.len() != p.replicas.len() || p.leader.0 < 0);
                        problems.extend(bad.map(|(index, p)| format!("{}-{}: {p:?}", topic.name, index.0)));
                    }
                }
            }
        }
    }
    for replicas in unconverged(nodes) {
        let (topic, index) = (&replicas[0].1.topic, replicas[0].1.index.0);
        let ends =
            replicas.iter().map(|(node, r)| (*node, r.log_end.0, r.high_watermark.0, r.last_stable_offset.0));
        problems.push(format!(
            "{topic}-{index}: (node, log end, high watermark, last stable offset) = {:?}",
            ends.collect::<Vec<_>>()
        ));
    }
    problems.join("; ")
}
