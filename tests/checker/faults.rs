//! Fault injection. Processes are killed, but machines never crash, so no acknowledged record may be lost.
//!
//! A round optionally moves replicas or leaders, injects a few faults in sequence with a short delay after each, and then heals
//! all of them. A node is up, down or paused. A fault picks from the nodes that are up, and does nothing if there is none. In
//! addition, network links can be cut, the disk of the first node can be frozen, and the disk of the last node can be filled.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::Duration;

use milena_protocol::messages::alter_partition_reassignments::{ReassignablePartition, ReassignableTopic};
use milena_protocol::messages::elect_leaders::TopicPartitions;
use milena_protocol::messages::metadata::{MetadataResponsePartition, MetadataResponseTopic};
use milena_protocol::messages::{AlterPartitionReassignmentsRequest, ElectLeadersRequest};
use milena_tests::{
    Frozen, LoopDisk, Network, Node, Process, Random, SmallDisk, TestCluster, eventually, within,
};

use crate::clients::QuorumView;
use crate::network_partitions::{Cut, Link, links_to_cut};
use crate::{TIMEOUT, TOPIC};

mod race;
mod stall;
mod undecided;

pub(crate) use stall::FROZEN_NODE;

/// Possible upper bounds for the delay between two faults of a round. The last one exceeds the broker session timeout.
const DWELL_MS_MAX: [usize; 6] = [1, 400, 400, 4000, 4000, 12_000];
/// Replicas of every partition.
pub(crate) const REPLICAS: usize = 3;
const TIMEOUT_MS: i32 = 20_000;
const PREFERRED: i8 = 0;
/// The log message of a broker that exits because it cannot write its metadata log.
const DISK_FAILED: &str = "metadata quorum failed";

/// A kind of fault. `MILENA_CHECKER_FAULTS` selects one by its `Debug` form.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    Kill,
    KillActiveController,
    /// Kills all running nodes except one.
    KillAllButOne,
    KillAll,
    Stop,
    StopAll,
    Pause,
    PauseActiveController,
    /// Cuts network links between hosts.
    Cut(Cut),
    /// Fills the disk of the last node completely.
    FillDisk,
    /// Blocks all writes to the disk of the first node. See `stall`.
    StallDisk,
    /// Kills all nodes, then kills a voter again after it has voted and before it learns the leader. See `race`.
    RaceVotes,
    /// Kills a coordinator between the decision and the completion of a transaction. See `undecided`.
    KillUndecided,
    /// Reorders the replicas and elects the preferred leaders.
    MoveLeaders,
    /// Moves replicas to other brokers.
    Reassign,
}

/// The weight of each fault. Faults that leave more nodes up are more frequent, because the round continues with those nodes.
const FAULTS: [(usize, Fault); 21] = [
    (25, Fault::Kill),
    (20, Fault::KillActiveController),
    (10, Fault::KillAllButOne),
    (5, Fault::KillAll),
    (10, Fault::Stop),
    (5, Fault::StopAll),
    (15, Fault::Pause),
    (10, Fault::PauseActiveController),
    (15, Fault::Cut(Cut::Isolate)),
    (10, Fault::Cut(Cut::Deafen)),
    (10, Fault::Cut(Cut::Silence)),
    (10, Fault::Cut(Cut::Split)),
    (10, Fault::Cut(Cut::Pair)),
    (10, Fault::Cut(Cut::PairOneWay)),
    (10, Fault::Cut(Cut::Client)),
    (5, Fault::Cut(Cut::ClientOneWay)),
    (10, Fault::Cut(Cut::Unplug)),
    (10, Fault::FillDisk),
    (20, Fault::StallDisk),
    (5, Fault::RaceVotes),
    (15, Fault::KillUndecided),
];

/// Every run injects each of these at least once, however short the run is.
const REQUIRED: [Fault; 5] =
    [Fault::MoveLeaders, Fault::StallDisk, Fault::Kill, Fault::Pause, Fault::Cut(Cut::Isolate)];

/// A cluster under faults.
#[derive(Debug)]
pub(crate) struct Chaos {
    // Declared first, because a process with a blocked write cannot exit.
    frozen: Option<Frozen>,
    /// The disk of the first node.
    loop_disk: Option<LoopDisk>,
    pub(crate) cluster: TestCluster,
    /// The topics whose leaders and replicas are moved.
    topics: Vec<&'static str>,
    /// The quorum leaders as observed by the watcher program.
    quorum_view: QuorumView,
    down: BTreeSet<i32>,
    paused: BTreeSet<i32>,
    /// Brokers with at least one cut link.
    cut: BTreeSet<i32>,
    /// The disk of the last node.
    disk: Option<SmallDisk>,
    is_disk_full: bool,
    /// If set, the only node fault that is injected.
    only: Option<Fault>,
    counts: BTreeMap<Fault, usize>,
}

impl Chaos {
    /// `only` names the single node fault to inject. If no fault has that name, all faults are used.
    pub(crate) fn new(
        cluster: TestCluster,
        disks: Option<(LoopDisk, SmallDisk)>,
        topics: Vec<&'static str>,
        quorum_view: QuorumView,
        only: &str,
    ) -> Self {
        let (down, paused, cut, done) = Default::default();
        let mut faults = FAULTS.into_iter().map(|(_, fault)| fault);
        let only = faults.find(|fault| format!("{fault:?}") == only);
        let (loop_disk, disk) = disks.unzip();
        Self {
            frozen: None,
            loop_disk,
            cluster,
            topics,
            quorum_view,
            down,
            paused,
            cut,
            disk,
            is_disk_full: false,
            only,
            counts: done,
        }
    }

    /// Returns how often each fault was injected.
    pub(crate) fn counts(&self) -> &BTreeMap<Fault, usize> {
        &self.counts
    }

    /// Returns true if all required faults were injected.
    pub(crate) fn has_required_faults(&self) -> bool {
        self.missing_faults().next().is_none()
    }

    /// Returns the required faults that were not injected yet.
    fn missing_faults(&self) -> impl Iterator<Item = Fault> {
        let is_done = |fault: &Fault| self.counts.get(fault).is_some_and(|count| *count > 0);
        let is_possible = |fault: &Fault| *fault != Fault::StallDisk || self.loop_disk.is_some();
        REQUIRED.into_iter().filter(is_possible).filter(move |fault| self.only.is_none() && !is_done(fault))
    }

    /// Runs one round: injects missing required faults first, then random faults, and then heals the cluster.
    pub(crate) fn round(&mut self, random: &mut Random) {
        let moves = [Fault::MoveLeaders, Fault::Reassign];
        let missing_move = self.missing_faults().find(|fault| moves.contains(fault));
        if missing_move.is_some() || random.percent(40) {
            let fault = missing_move.unwrap_or_else(|| random.choose(&moves));
            let is_done = self.reassign(fault, random);
            self.count(fault, is_done);
        }
        for _ in 0..=random.below(3) {
            let missing = self.missing_faults().find(|fault| !moves.contains(fault));
            let fault = self.only.or(missing).unwrap_or_else(|| weighted_fault(random));
            let hit = match fault {
                Fault::Cut(cut) => self.cut(cut, random),
                Fault::FillDisk => self.fill_disk(),
                Fault::StallDisk => stall::freeze(self, random),
                Fault::RaceVotes => race::votes(self, random),
                Fault::KillUndecided => undecided::coordinator(self, random),
                _ => self.hit(fault, random),
            };
            eprintln!("{fault:?} of {hit:?}");
            self.count(fault, !hit.is_empty());
            dwell(random);
        }
        self.heal(random);
    }

    fn count(&mut self, fault: Fault, is_done: bool) {
        *self.counts.entry(fault).or_default() += usize::from(is_done);
    }

    /// Returns the nodes that are neither down nor paused.
    fn up(&self) -> Vec<i32> {
        let ids = self.cluster.nodes().iter().map(Node::id);
        ids.filter(|id| !self.down.contains(id) && !self.paused.contains(id)).collect()
    }

    /// Injects a fault into one or more processes and returns their node ids.
    fn hit(&mut self, fault: Fault, random: &mut Random) -> Vec<i32> {
        let up = self.up();
        if up.is_empty() {
            return Vec::new();
        }
        let one = vec![random.choose(&up)];
        let nodes = match fault {
            Fault::KillAll | Fault::StopAll => up,
            Fault::KillAllButOne => up.into_iter().filter(|id| !one.contains(id)).collect(),
            Fault::KillActiveController | Fault::PauseActiveController => self.active(&up),
            _ => one,
        };
        let has_frozen = self.frozen.is_some() && nodes.contains(&FROZEN_NODE);
        match fault {
            // A controlled shutdown would wait for the unavailable nodes.
            Fault::Stop | Fault::StopAll if !self.is_healthy() => return Vec::new(),
            Fault::Stop => nodes.iter().for_each(|id| self.cluster.stop(*id)),
            Fault::StopAll => self.cluster.stop_all(),
            // A thread with a blocked write neither stops nor exits until the disk is thawed.
            Fault::Pause | Fault::PauseActiveController if has_frozen => return Vec::new(),
            Fault::Pause | Fault::PauseActiveController => {
                nodes.iter().for_each(|id| self.signal(*id, "STOP"));
                self.paused.extend(&nodes);
                return nodes;
            }
            _ => {
                if has_frozen {
                    self.signal(FROZEN_NODE, "KILL");
                    self.frozen = None;
                }
                nodes.iter().for_each(|id| self.cluster.kill(*id));
            }
        }
        self.down.extend(&nodes);
        nodes
    }

    fn is_healthy(&self) -> bool {
        let has_disk_fault = self.is_disk_full || self.frozen.is_some();
        self.down.is_empty() && self.paused.is_empty() && self.cut.is_empty() && !has_disk_fault
    }

    /// Cuts network links of a random running broker.
    fn cut(&mut self, cut: Cut, random: &mut Random) -> Vec<i32> {
        let (up, brokers) = (self.up(), self.cluster.nodes().len());
        let Some(network) = self.cluster.network().filter(|_| !up.is_empty()) else { return Vec::new() };
        let hosts = network.hosts();
        let at = random.choose(&up) - 1;
        let links = links_to_cut(cut, at as usize, brokers, hosts.len() - brokers, random);
        self.cut_links(&links);
        vec![at + 1]
    }

    fn cut_links(&mut self, links: &[Link]) {
        let brokers = self.cluster.nodes().len();
        let Some(network) = self.cluster.network() else { return };
        links.iter().for_each(|(from, to)| network.cut(&network.hosts()[*from], &network.hosts()[*to]));
        eprintln!("cut links (from, to): {links:?}");
        let ends = links.iter().flat_map(|(from, to)| [*from, *to]).filter(|host| *host < brokers);
        self.cut.extend(ends.map(|host| host as i32 + 1));
    }

    fn last(&self) -> i32 {
        self.cluster.nodes().len() as i32
    }

    fn fill_disk(&mut self) -> Vec<i32> {
        let Some(disk) = self.disk.as_ref().filter(|_| !self.is_disk_full) else { return Vec::new() };
        disk.fill();
        self.is_disk_full = true;
        vec![self.last()]
    }

    /// Frees the disk space again.
    fn free_disk(&mut self) {
        if std::mem::take(&mut self.is_disk_full) {
            self.disk.iter().for_each(SmallDisk::free);
        }
    }

    /// Restarts the last node if it exited because its metadata log had no disk space.
    fn restart_failed(&mut self) {
        let last = self.last();
        let lines = self.cluster.node(last).process().map(Process::lines).unwrap_or_default();
        if lines.iter().any(|line| line.contains(DISK_FAILED)) {
            eventually("the node with the full disk to exit", TIMEOUT, || {
                self.cluster.has_ended(last).then_some(())
            });
            eprintln!("node {last} exited because its metadata disk is full");
            self.cluster.launch(last).unwrap();
        }
    }

    /// Returns the active controller, if enough nodes are up to elect one.
    fn active(&self, up: &[i32]) -> Vec<i32> {
        let reachable: Vec<_> = up.iter().filter(|id| !self.cut.contains(id)).collect();
        if reachable.len() * 2 <= self.cluster.nodes().len() {
            return Vec::new();
        }
        let known = reachable.into_iter().filter_map(|id| self.cluster.node(*id).controller().ok().flatten());
        known.filter(|id| up.contains(id)).take(1).collect()
    }

    fn signal(&self, id: i32, name: &str) {
        self.cluster.node(id).process().expect("the node is running").signal(name);
    }

    /// Restores all nodes in random order and waits until every node lists all brokers.
    pub(crate) fn heal(&mut self, random: &mut Random) {
        self.cut.clear();
        self.cluster.network().into_iter().for_each(Network::heal);
        self.free_disk();
        self.frozen = None;
        for id in std::mem::take(&mut self.paused) {
            self.signal(id, "CONT");
        }
        let mut down: Vec<_> = std::mem::take(&mut self.down).into_iter().collect();
        while !down.is_empty() {
            let id = down.swap_remove(random.below(down.len()));
            self.cluster.launch(id).unwrap();
            if random.percent(30) {
                dwell(random);
            }
        }
        self.restart_failed();
        self.cluster.await_all();
    }

    /// Assigns new replicas to every partition, or reorders its replicas. Returns false if the cluster rejected the request.
    fn reassign(&self, fault: Fault, random: &mut Random) -> bool {
        let up = self.up();
        let node = self.cluster.node(random.choose(&up));
        let choose = |mut replicas: Vec<i32>| {
            if fault == Fault::Reassign {
                replicas.clone_from(&up);
            }
            shuffle(&mut replicas, random);
            replicas.truncate(REPLICAS);
            replicas
        };
        let is_done = self.assign(node, choose).is_some();
        eprintln!("{fault:?}: {is_done}");
        is_done && (fault == Fault::Reassign || self.elect(node))
    }

    /// Makes a node the leader of every partition that it hosts, as soon as it is eligible. The cluster must be healthy. Returns
    /// false if its replicas do not become leaders in time.
    pub(crate) fn lead(&self, id: i32) -> bool {
        let node = self.cluster.node(id);
        eventually("the end of all reassignments", TIMEOUT, || {
            self.assign(node, |replicas| first(id, replicas))
        });
        let is_led = |partition: &MetadataResponsePartition| {
            partition.leader_id == id || !partition.replica_nodes.contains(&id)
        };
        let leads = || {
            self.elect(node);
            let topics = self.described(node)?;
            topics.iter().flat_map(|topic| &topic.partitions).all(is_led).then_some(())
        };
        within(TIMEOUT, leads).is_some()
    }

    fn described(&self, node: &Node) -> Option<Vec<MetadataResponseTopic>> {
        let topics = node.metadata(&self.topics).ok()?.topics;
        topics.iter().all(|topic| topic.error_code == 0).then_some(topics)
    }

    /// Reassigns every partition. `choose` maps the current replicas to the new ones.
    fn assign(&self, node: &Node, mut choose: impl FnMut(Vec<i32>) -> Vec<i32>) -> Option<()> {
        let mut reassign = |partition: MetadataResponsePartition| ReassignablePartition {
            partition_index: partition.partition_index,
            replicas: Some(choose(partition.replica_nodes)),
        };
        let topics = self.described(node)?.into_iter().map(|topic| ReassignableTopic {
            name: topic.name.unwrap_or_default(),
            partitions: topic.partitions.into_iter().map(&mut reassign).collect(),
        });
        let topics = topics.collect();
        let request =
            AlterPartitionReassignmentsRequest { timeout_ms: TIMEOUT_MS, topics, ..Default::default() };
        let response = node.send(0, &request).ok()?;
        let mut results = response.responses.iter().flat_map(|topic| &topic.partitions);
        (response.error_code == 0 && results.all(|partition| partition.error_code == 0)).then_some(())
    }

    /// Elects the preferred leaders. Returns false if the cluster rejected the request.
    fn elect(&self, node: &Node) -> bool {
        let partitions = |topic: &&str| TopicPartitions {
            topic: (*topic).into(),
            partitions: (0..TOPIC.1 as i32).collect(),
        };
        let request = ElectLeadersRequest {
            election_type: PREFERRED,
            topic_partitions: Some(self.topics.iter().map(partitions).collect()),
            timeout_ms: TIMEOUT_MS,
        };
        node.send(2, &request).is_ok_and(|response| response.error_code == 0)
    }
}

/// Moves `id` to the front of the replicas, if it is one of them.
fn first(id: i32, mut replicas: Vec<i32>) -> Vec<i32> {
    replicas.sort_by_key(|replica| *replica != id);
    replicas
}

fn weighted_fault(random: &mut Random) -> Fault {
    let mut left = random.below(FAULTS.iter().map(|(weight, _)| weight).sum());
    for (weight, fault) in FAULTS {
        match left.checked_sub(weight) {
            Some(rest) => left = rest,
            None => return fault,
        }
    }
    unreachable!("less than the sum of the weights")
}

fn shuffle(nodes: &mut [i32], random: &mut Random) {
    for last in (1..nodes.len()).rev() {
        nodes.swap(last, random.below(last + 1));
    }
}

/// Sleeps for a random time. The delay is part of the fault, so there is no condition to wait for.
fn dwell(random: &mut Random) {
    let longest = random.choose(&DWELL_MS_MAX);
    thread::sleep(Duration::from_millis(random.below(longest) as u64));
}
