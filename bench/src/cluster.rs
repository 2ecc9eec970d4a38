//! A [`TestCluster`] of combined nodes with default settings, release binaries and Kafka's usual JVM options.
//!
//! Its waits poll more often than those of the tests, because their duration is measured. They return errors instead of
//! panicking, so that the other rows still run.

mod spread;

use std::ffi::OsString;
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use milena_protocol::messages::alter_partition_reassignments::{ReassignablePartition, ReassignableTopic};
use milena_protocol::messages::create_topics::CreatableTopic;
use milena_protocol::messages::elect_leaders::TopicPartitions;
use milena_protocol::messages::{
    AlterPartitionReassignmentsRequest, CreateTopicsRequest, ElectLeadersRequest,
};
use milena_tests::{Flavor, Network, Node, Process, TestCluster};
use tempfile::TempDir;

pub(crate) use self::spread::SpreadTopic;
use crate::server::{KAFKA_JVM, Peer, binary, kafka_classes};

pub(crate) const NODES: i32 = 3;
/// Timeout for a start, a clean shutdown or a leader change.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Milena starts within some tens of milliseconds.
const START_POLL_INTERVAL: Duration = Duration::from_millis(1);
const TIMEOUT_MS: i32 = 60_000;
const PREFERRED: i8 = 0;

/// The differences from three nodes on loopback.
#[derive(Debug, Default)]
pub(crate) struct Setup<'a> {
    pub(crate) is_single: bool,
    pub(crate) network: Option<Network>,
    pub(crate) variables: &'a [(&'a str, &'a str)],
    pub(crate) arguments: &'a [&'a str],
}

/// A running cluster. Dropping it stops the nodes.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) peer: Peer,
    /// Time from the start of the first process until every node lists all brokers in Metadata.
    pub(crate) started_in: Duration,
    addresses: Vec<String>,
    inner: TestCluster,
}

impl Deref for Cluster {
    type Target = TestCluster;

    fn deref(&self) -> &TestCluster {
        &self.inner
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut TestCluster {
        &mut self.inner
    }
}

impl Cluster {
    /// Starts three nodes on loopback, with their files under `data`.
    pub(crate) fn start(peer: Peer, data: &Path) -> anyhow::Result<Self> {
        Self::start_with(peer, data, Setup::default(), |_| String::new())
    }

    /// Like `start`. `properties` returns additional lines for the properties of a node.
    pub(crate) fn start_with(
        peer: Peer,
        data: &Path,
        setup: Setup<'_>,
        properties: impl Fn(&Node) -> String,
    ) -> anyhow::Result<Self> {
        let count = if setup.is_single { 1 } else { NODES };
        let directory = TempDir::with_prefix_in("milena-bench-", data.canonicalize()?)?;
        let mut inner = TestCluster::prepare_default(directory, count as usize, setup.network)?;
        for id in 1..=count {
            let text = properties(inner.node(id));
            inner.configure(id, &text.lines().filter_map(|line| line.split_once('=')).collect::<Vec<_>>())?;
            let mut command_line = program(peer, inner.node(id).dir())?;
            command_line.extend(setup.arguments.iter().map(OsString::from));
            inner.set_command_line(id, command_line);
            inner.set_flavor(id, if peer == Peer::Kafka { Flavor::Kafka } else { Flavor::Milena });
            inner.format(id)?;
        }
        let addresses = inner.nodes().iter().map(Node::bootstrap).collect();
        let (mut cluster, started) =
            (Self { peer, started_in: Duration::ZERO, addresses, inner }, Instant::now());
        (1..=count).try_for_each(|id| cluster.launch_with(id, setup.variables))?;
        cluster.await_ready()?;
        cluster.started_in = started.elapsed();
        Ok(cluster)
    }

    /// Stops the nodes and returns the directory that contains their files.
    pub(crate) fn end(self) -> TempDir {
        self.inner.into_directory()
    }

    /// Returns the `host:port` of each broker, in the order of the node ids.
    pub(crate) fn addresses(&self) -> Vec<&str> {
        self.addresses.iter().map(String::as_str).collect()
    }

    pub(crate) fn address(&self, id: i32) -> &str {
        &self.addresses[(id - 1) as usize]
    }

    pub(crate) fn process(&self, id: i32) -> anyhow::Result<&Process> {
        self.node(id).process().context("the node is not running")
    }

    /// Returns a node other than `id`.
    pub(crate) fn other(&self, id: i32) -> &Node {
        self.node(id % NODES + 1)
    }

    /// Waits for a node to exit after it received a stop signal.
    pub(crate) fn await_end(&mut self, id: i32) -> anyhow::Result<()> {
        wait_for("a clean shutdown", || (self.process(id).is_err() || self.has_ended(id)).then_some(()))
    }

    /// Waits until every node lists all brokers in Metadata.
    pub(crate) fn await_ready(&mut self) -> anyhow::Result<()> {
        let count = self.addresses.len();
        for id in 1..=count as i32 {
            wait_every(START_POLL_INTERVAL, "all brokers in Metadata", || {
                (self.has_ended(id) || self.node(id).brokers().is_ok_and(|ids| ids.len() == count))
                    .then_some(())
            })?;
            ensure!(!self.has_ended(id), "node {id} exited:\n{}", self.node(id).lines().join("\n"));
        }
        Ok(())
    }

    pub(crate) fn active_controller(&self) -> anyhow::Result<i32> {
        wait_for("an active controller", || self.node(1).controller().ok().flatten())
    }

    /// Returns a topic with a replica on every node.
    pub(crate) fn new_topic(&self, name: &str, partitions: usize) -> CreatableTopic {
        let (num_partitions, replication_factor) = (partitions as i32, self.addresses.len() as i16);
        CreatableTopic { name: name.into(), num_partitions, replication_factor, ..Default::default() }
    }

    /// Creates a topic without waiting for its leaders.
    pub(crate) fn request_topic(&self, topic: CreatableTopic) -> anyhow::Result<()> {
        let request =
            CreateTopicsRequest { topics: vec![topic], timeout_ms: TIMEOUT_MS, validate_only: false };
        let response = self.node(1).send(7, &request)?;
        ensure!(response.topics.iter().all(|topic| topic.error_code == 0), "topic rejected: {response:?}");
        Ok(())
    }

    /// Creates a topic with a replica on every node, and waits until all replicas are in sync.
    pub(crate) fn create_topic(&self, name: &str, partitions: usize) -> anyhow::Result<()> {
        self.request_topic(self.new_topic(name, partitions))?;
        self.await_in_sync(name)
    }

    /// Waits until every node reports that all replicas of the topic are in sync.
    pub(crate) fn await_in_sync(&self, topic: &str) -> anyhow::Result<()> {
        self.nodes().iter().try_for_each(|node| {
            wait_for("replicas in sync", || {
                node.reports_all(topic, |it| it.isr_nodes.len() == it.replica_nodes.len()).then_some(())
            })
        })
    }

    /// Returns true if another node than `failed` reports other leaders for all partitions of the topic.
    pub(crate) fn has_replaced(&self, topic: &str, failed: i32) -> bool {
        self.other(failed).reports_all(topic, |it| it.leader_id >= 0 && it.leader_id != failed)
    }

    /// Makes `leader(partition)` the leader of each partition. The topic must have a replica on every node.
    pub(crate) fn lead(&self, topic: &str, leader: impl Fn(i32) -> i32) -> anyhow::Result<()> {
        let listed = self.node(1).metadata(&[topic])?.topics.pop().context("the topic is not in Metadata")?;
        let indexes = 0..listed.partitions.len() as i32;
        let replicas = |first: i32| (0..NODES).map(|step| (first - 1 + step) % NODES + 1).collect();
        let partitions = indexes.clone().map(|partition_index| ReassignablePartition {
            partition_index,
            replicas: Some(replicas(leader(partition_index))),
        });
        let topics = vec![ReassignableTopic { name: topic.into(), partitions: partitions.collect() }];
        let request =
            AlterPartitionReassignmentsRequest { timeout_ms: TIMEOUT_MS, topics, ..Default::default() };
        self.node(1).send(0, &request)?;
        self.elect(topic, indexes.collect(), leader)
    }

    /// Elects the preferred leaders until every node reports `leader(partition)` for each partition.
    fn elect(&self, topic: &str, partitions: Vec<i32>, leader: impl Fn(i32) -> i32) -> anyhow::Result<()> {
        let topic_partitions = Some(vec![TopicPartitions { topic: topic.into(), partitions }]);
        let request =
            ElectLeadersRequest { election_type: PREFERRED, topic_partitions, timeout_ms: TIMEOUT_MS };
        let is_led = |node: &Node| node.reports_all(topic, |it| it.leader_id == leader(it.partition_index));
        wait_for("the preferred leaders", || {
            let is_done = self.nodes().iter().all(is_led);
            if !is_done {
                self.node(1).send(2, &request).ok()?;
            }
            is_done.then_some(())
        })
    }
}

/// Returns the command line that starts the broker of `peer`.
fn program(peer: Peer, directory: &Path) -> anyhow::Result<Vec<OsString>> {
    if peer == Peer::Kafka {
        let classes = kafka_classes();
        let options = KAFKA_JVM.iter().copied().chain(classes.iter().map(String::as_str));
        return Ok(["java"].into_iter().chain(options).chain(["kafka.Kafka"]).map(OsString::from).collect());
    }
    // With this name, the multi-call program `milena` is a broker too.
    let link = directory.join("milena-broker");
    std::os::unix::fs::symlink(binary(peer, "milena-broker")?, &link)?;
    Ok(vec![link.into()])
}

/// Polls until `probe` returns a value.
pub(crate) fn wait_for<T>(what: &str, probe: impl FnMut() -> Option<T>) -> anyhow::Result<T> {
    wait_every(POLL_INTERVAL, what, probe)
}

/// Like [`wait_for`], with a pause of `interval`.
pub(crate) fn wait_every<T>(
    interval: Duration,
    what: &str,
    mut probe: impl FnMut() -> Option<T>,
) -> anyhow::Result<T> {
    let started = Instant::now();
    loop {
        if let Some(found) = probe() {
            return Ok(found);
        }
        ensure!(started.elapsed() < WAIT_TIMEOUT, "{what}: not within {WAIT_TIMEOUT:?}");
        std::thread::sleep(interval);
    }
}
