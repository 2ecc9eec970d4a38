//! A cluster of three combined broker and controller nodes with default settings, running Milena or Apache Kafka.
//!
//! The nodes listen on loopback, or each node runs in a separate network namespace ([`Network`]). Node ids start at 1.

mod spread;

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use milena_protocol::Request;
use milena_protocol::messages::alter_partition_reassignments::{ReassignablePartition, ReassignableTopic};
use milena_protocol::messages::create_topics::CreatableTopic;
use milena_protocol::messages::describe_quorum::{RequestPartitionData, RequestTopicData};
use milena_protocol::messages::elect_leaders::TopicPartitions;
use milena_protocol::messages::metadata::{MetadataRequestTopic, MetadataResponsePartition};
use milena_protocol::messages::{
    AlterPartitionReassignmentsRequest, CreateTopicsRequest, DescribeQuorumRequest, ElectLeadersRequest,
    MetadataRequest,
};
use milena_tests::{Process, frame};
use tempfile::TempDir;

pub(crate) use self::spread::SpreadTopic;
use crate::network::Network;
use crate::server::{CLUSTER_ID, KAFKA_JVM, Peer, broker_binary, format_kafka, free_port, kafka_classes};

pub(crate) const NODES: i32 = 3;
/// Timeout for a start, a clean shutdown or a leader change.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const TIMEOUT_MS: i32 = 60_000;
const PREFERRED: i8 = 0;

/// One broker process.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) id: i32,
    /// `host:port` for clients and brokers.
    pub(crate) address: String,
    /// `host:port` of the metrics. Only Milena listens on it.
    pub(crate) http_address: String,
    controller_address: String,
    dir: PathBuf,
    process: Option<Process>,
}

/// A running cluster. Dropping it stops the nodes.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) peer: Peer,
    pub(crate) nodes: Vec<Node>,
    /// Time from the start of the first process until every node lists all brokers in Metadata.
    pub(crate) started_in: Duration,
    network: Option<Network>,
    variables: Vec<(String, String)>,
    // Must be dropped after the processes.
    directory: TempDir,
}

impl Cluster {
    /// Starts the nodes with their files under `data`. They listen on loopback if `network` is `None`.
    pub(crate) fn start(peer: Peer, data: &Path, network: Option<Network>) -> anyhow::Result<Self> {
        Self::start_on(peer, data, network, &[])
    }

    /// Like `start`, with the given log directory for each node that has an entry in `log_dirs`.
    pub(crate) fn start_on(
        peer: Peer,
        data: &Path,
        network: Option<Network>,
        log_dirs: &[PathBuf],
    ) -> anyhow::Result<Self> {
        Self::start_nodes(peer, data, network, log_dirs, "", &[])
    }

    /// Starts the nodes on loopback, with extra lines for their properties.
    pub(crate) fn start_with(peer: Peer, data: &Path, extra: &str) -> anyhow::Result<Self> {
        Self::start_nodes(peer, data, None, &[], extra, &[])
    }

    /// Starts Milena on loopback, with extra lines for its properties and with environment variables.
    pub(crate) fn milena_with(data: &Path, extra: &str, variables: &[(&str, &str)]) -> anyhow::Result<Self> {
        Self::start_nodes(Peer::Milena, data, None, &[], extra, variables)
    }

    fn start_nodes(
        peer: Peer,
        data: &Path,
        network: Option<Network>,
        log_dirs: &[PathBuf],
        extra: &str,
        variables: &[(&str, &str)],
    ) -> anyhow::Result<Self> {
        let directory = TempDir::with_prefix_in("milena-bench-", data)?;
        let mut nodes = Vec::new();
        for id in 1..=NODES {
            let dir = directory.path().join(format!("node-{id}"));
            fs::create_dir(&dir)?;
            let address = || {
                let host = network.as_ref().map(|network| network.address(id.unsigned_abs()).to_string());
                anyhow::Ok(format!("{}:{}", host.as_deref().unwrap_or("127.0.0.1"), free_port()?))
            };
            let (address, controller_address) = (address()?, address()?);
            let http_address = format!("127.0.0.1:{}", free_port()?);
            nodes.push(Node { id, address, http_address, controller_address, dir, process: None });
        }
        let voters = nodes.iter().map(|node| format!("{}@{}", node.id, node.controller_address));
        let voters = voters.collect::<Vec<_>>().join(",");
        for (index, node) in nodes.iter().enumerate() {
            let log_dir = log_dirs.get(index).cloned().unwrap_or_else(|| node.default_log_dir());
            node.write_properties(&voters, &log_dir, extra)?;
            if peer == Peer::Kafka {
                format_kafka(&node.properties(), &[])?;
            }
        }
        let started_in = Duration::ZERO;
        let variables = variables.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
        let mut cluster = Self { peer, nodes, started_in, network, variables, directory };
        let started = Instant::now();
        (1..=NODES).try_for_each(|id| cluster.launch(id))?;
        cluster.await_all()?;
        cluster.started_in = started.elapsed();
        Ok(cluster)
    }

    /// Stops the nodes and returns the directory that contains their files.
    pub(crate) fn end(self) -> TempDir {
        self.directory
    }

    /// Starts a stopped node without waiting until it is ready.
    pub(crate) fn launch(&mut self, id: i32) -> anyhow::Result<()> {
        let program = match self.peer {
            Peer::Kafka => PathBuf::from("java"),
            Peer::Milena | Peer::Baseline => broker_binary(self.peer)?,
        };
        let mut command = self.command(id, program.as_os_str());
        if self.peer == Peer::Kafka {
            command.args(KAFKA_JVM).args(kafka_classes()).arg("kafka.Kafka");
        }
        command.envs(self.variables.clone());
        let node = self.node_mut(id);
        command.arg(node.properties()).current_dir(&node.dir);
        command.env("CLUSTER_ID", CLUSTER_ID).env("MILENA_HTTP_LISTEN", &node.http_address);
        node.process = Some(Process::start(command)?);
        Ok(())
    }

    fn command(&self, id: i32, program: &OsStr) -> Command {
        match &self.network {
            Some(network) => network.command(id.unsigned_abs(), program),
            None => Command::new(program),
        }
    }

    /// Returns the comma-separated `host:port` of all brokers.
    pub(crate) fn bootstrap(&self) -> String {
        self.addresses().join(",")
    }

    /// Returns the `host:port` of each broker, in the order of the node ids.
    pub(crate) fn addresses(&self) -> Vec<&str> {
        self.nodes.iter().map(|node| node.address.as_str()).collect()
    }

    pub(crate) fn node(&self, id: i32) -> &Node {
        &self.nodes[(id - 1) as usize]
    }

    fn node_mut(&mut self, id: i32) -> &mut Node {
        &mut self.nodes[(id - 1) as usize]
    }

    /// Returns a node other than `id`.
    pub(crate) fn other(&self, id: i32) -> &Node {
        self.node(id % NODES + 1)
    }

    pub(crate) fn kill(&mut self, id: i32) {
        if let Some(mut process) = self.node_mut(id).process.take() {
            process.kill();
        }
    }

    /// Waits for a node to exit after it received a stop signal.
    pub(crate) fn await_end(&mut self, id: i32) -> anyhow::Result<()> {
        let Some(mut process) = self.node_mut(id).process.take() else { return Ok(()) };
        wait_for("a clean shutdown", || process.ended().map(|_| ()))
    }

    /// Blocks all network traffic to and from the node.
    pub(crate) fn cut(&self, id: i32) -> anyhow::Result<()> {
        self.network.as_ref().context("the cluster has no network namespaces")?.cut(id.unsigned_abs())
    }

    pub(crate) fn heal(&self, id: i32) -> anyhow::Result<()> {
        self.network.as_ref().context("the cluster has no network namespaces")?.heal(id.unsigned_abs())
    }

    /// Waits until every node lists all brokers in Metadata.
    pub(crate) fn await_all(&mut self) -> anyhow::Result<()> {
        for node in &mut self.nodes {
            wait_for("all brokers in Metadata", || {
                let ended = node.process.as_mut().and_then(Process::ended);
                assert!(ended.is_none(), "node {} ended with {ended:?}", node.id);
                node.brokers().is_ok_and(|count| count == NODES as usize).then_some(())
            })?;
        }
        Ok(())
    }

    /// Returns the active controller as reported by the given node.
    pub(crate) fn controller(&self, node_id: i32) -> anyhow::Result<i32> {
        wait_for("an active controller", || self.node(node_id).controller())
    }

    /// Creates a topic with three replicas and waits until all replicas are in sync.
    pub(crate) fn create_topic(&self, name: &str, partitions: usize) -> anyhow::Result<()> {
        let topic = CreatableTopic {
            name: name.into(),
            num_partitions: partitions as i32,
            replication_factor: NODES as i16,
            ..Default::default()
        };
        let topics = vec![topic];
        let request = CreateTopicsRequest { topics, timeout_ms: TIMEOUT_MS, validate_only: false };
        let response = self.node(1).request(7, &request)?;
        ensure!(
            response.topics.iter().all(|topic| topic.error_code == 0),
            "topic {name} was rejected: {response:?}"
        );
        self.await_in_sync(name)
    }

    /// Waits until every node reports that all replicas of the topic are in sync.
    pub(crate) fn await_in_sync(&self, topic: &str) -> anyhow::Result<()> {
        let has_full_isr = |partition: &MetadataResponsePartition| {
            partition.isr_nodes.len() == partition.replica_nodes.len()
        };
        self.nodes.iter().try_for_each(|node| {
            wait_for("replicas in sync", || {
                let partitions = node.partitions(topic)?;
                (!partitions.is_empty() && partitions.iter().all(has_full_isr)).then_some(())
            })
        })
    }

    /// Makes `leader(partition)` the leader of each partition. The topic must have a replica on every node.
    pub(crate) fn lead(&self, topic: &str, leader: impl Fn(i32) -> i32) -> anyhow::Result<()> {
        let partitions = self.node(1).partitions(topic).context("the topic is not in Metadata")?;
        let indexes: Vec<i32> = partitions.iter().map(|partition| partition.partition_index).collect();
        let replicas = |first: i32| (0..NODES).map(|step| (first - 1 + step) % NODES + 1).collect();
        let reassignment = indexes.iter().map(|&partition_index| ReassignablePartition {
            partition_index,
            replicas: Some(replicas(leader(partition_index))),
        });
        let reassignment = ReassignableTopic { name: topic.into(), partitions: reassignment.collect() };
        let request = AlterPartitionReassignmentsRequest {
            timeout_ms: TIMEOUT_MS,
            topics: vec![reassignment],
            ..Default::default()
        };
        self.node(1).request(0, &request)?;
        let elected = TopicPartitions { topic: topic.into(), partitions: indexes };
        wait_for("the requested leaders", || {
            let topic_partitions = Some(vec![elected.clone()]);
            let request =
                ElectLeadersRequest { election_type: PREFERRED, topic_partitions, timeout_ms: TIMEOUT_MS };
            self.node(1).request(2, &request).ok()?;
            self.nodes.iter().all(|node| node.reports_leaders(topic, &leader)).then_some(())
        })
    }
}

impl Node {
    pub(crate) fn default_log_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    fn properties(&self) -> PathBuf {
        self.dir.join("server.properties")
    }

    fn write_properties(&self, voters: &str, log_dir: &Path, extra: &str) -> anyhow::Result<()> {
        let Self { id, address, controller_address, .. } = self;
        let properties = format!(
            "node.id={id}\nprocess.roles=broker,controller\ncontroller.quorum.voters={voters}\n\
             listeners=PLAINTEXT://{address},CONTROLLER://{controller_address}\n\
             advertised.listeners=PLAINTEXT://{address}\ncontroller.listener.names=CONTROLLER\n\
             inter.broker.listener.name=PLAINTEXT\nlog.dirs={}\n{extra}",
            log_dir.display()
        );
        Ok(fs::write(self.properties(), properties)?)
    }

    /// Returns the running process.
    pub(crate) fn process(&self) -> anyhow::Result<&Process> {
        self.process.as_ref().context("the node is not running")
    }

    pub(crate) fn request<R: Request>(&self, version: i16, request: &R) -> std::io::Result<R::Response> {
        frame::exchange(&mut frame::connect(&self.address)?, version, request)
    }

    fn brokers(&self) -> std::io::Result<usize> {
        let request = MetadataRequest { topics: Some(Vec::new()), ..Default::default() };
        Ok(self.request(12, &request)?.brokers.len())
    }

    /// Returns the partitions of a topic from this node's Metadata response, if available.
    pub(crate) fn partitions(&self, topic: &str) -> Option<Vec<MetadataResponsePartition>> {
        let named = MetadataRequestTopic { name: Some(topic.into()), ..Default::default() };
        let topics = Some(vec![named]);
        let request = MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() };
        Some(self.request(12, &request).ok()?.topics.pop()?.partitions)
    }

    pub(crate) fn reports_leaders(&self, topic: &str, leader: impl Fn(i32) -> i32) -> bool {
        let is_led =
            |partition: &MetadataResponsePartition| partition.leader_id == leader(partition.partition_index);
        self.partitions(topic).is_some_and(|partitions| partitions.iter().all(is_led))
    }

    /// Returns true if this node reports a leader other than `failed` for every partition of the topic.
    pub(crate) fn reports_other_leaders(&self, topic: &str, failed: i32) -> bool {
        let is_led =
            |partition: &MetadataResponsePartition| partition.leader_id >= 0 && partition.leader_id != failed;
        self.partitions(topic)
            .is_some_and(|partitions| !partitions.is_empty() && partitions.iter().all(is_led))
    }

    /// Returns the leader of the metadata quorum as reported by this node.
    pub(crate) fn controller(&self) -> Option<i32> {
        let partitions = vec![RequestPartitionData { partition_index: 0 }];
        let topics = vec![RequestTopicData { topic_name: "__cluster_metadata".into(), partitions }];
        let response = self.request(1, &DescribeQuorumRequest { topics }).ok()?;
        let mut leaders = response.topics.iter().flat_map(|topic| &topic.partitions);
        leaders.find(|led| led.error_code == 0 && led.leader_id > 0).map(|led| led.leader_id)
    }
}

/// Polls until `probe` returns a value.
pub(crate) fn wait_for<T>(what: &str, mut probe: impl FnMut() -> Option<T>) -> anyhow::Result<T> {
    let started = Instant::now();
    loop {
        if let Some(found) = probe() {
            return Ok(found);
        }
        ensure!(started.elapsed() < WAIT_TIMEOUT, "{what}: not within {WAIT_TIMEOUT:?}");
        std::thread::sleep(POLL_INTERVAL);
    }
}
