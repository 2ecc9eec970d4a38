//! A cluster of several processes. Each is a broker, a controller or both, and runs Milena or Apache Kafka.
//!
//! The voters are static, or optionally dynamic if all nodes start with the same flavor. Every node can be formatted
//! independently. Node ids start at 1. The output and the data of the processes are kept when a test fails.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use milena_protocol::NodeId;
use tempfile::TempDir;

use crate::Process;
use crate::broker::{Flavor, TIMEOUT, format_with, terminate};
use crate::java::Release;
use crate::network::Network;
use crate::ports::free_port;
use crate::wait::{eventually, within};

pub use kafka::Quorum;
pub use node::Node;
pub use records::ReadRecord;

mod kafka;
mod node;
mod records;

/// Settings of every node.
const SETTINGS: &[(&str, &str)] = &[
    ("controller.listener.names", "CONTROLLER"),
    ("offsets.topic.replication.factor", "3"),
    ("offsets.topic.num.partitions", "5"),
    ("group.initial.rebalance.delay.ms", "0"),
];

/// The process roles of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// A broker only.
    Broker,
    /// A controller only.
    Controller,
    /// Both a broker and a controller.
    Combined,
}

impl Role {
    fn is_broker(self) -> bool {
        self != Self::Controller
    }

    fn is_controller(self) -> bool {
        self != Self::Broker
    }

    fn names(self) -> &'static str {
        match self {
            Self::Broker => "broker",
            Self::Controller => "controller",
            Self::Combined => "broker,controller",
        }
    }
}

/// A cluster that is killed when the test ends.
#[derive(Debug)]
pub struct TestCluster {
    nodes: Vec<Node>,
    /// For a dynamic quorum, the number of initial controllers. `None` for static voters.
    recorded_voters: Option<usize>,
    directory: Option<TempDir>,
    settings: Vec<(String, String)>,
    // Declared last, so that it is dropped after the processes.
    network: Option<Network>,
}

impl TestCluster {
    /// Starts `count` combined Milena nodes, and waits until each is ready and lists all brokers.
    pub fn start(count: usize, settings: &[(&str, &str)]) -> anyhow::Result<Self> {
        let mut cluster = Self::prepare(&vec![(Role::Combined, Flavor::Milena); count], settings)?;
        cluster.start_all()?;
        Ok(cluster)
    }

    /// Configures and formats the nodes without starting them. The voters are static. `{directory}` in a setting is replaced by
    /// the node's directory.
    pub fn prepare(nodes: &[(Role, Flavor)], settings: &[(&str, &str)]) -> anyhow::Result<Self> {
        Self::prepare_from(1, nodes, settings)
    }

    /// Like `prepare`, with node ids starting at `first`.
    pub fn prepare_from(
        first: i32,
        nodes: &[(Role, Flavor)],
        settings: &[(&str, &str)],
    ) -> anyhow::Result<Self> {
        Self::prepare_with(first, None, nodes, settings, None)
    }

    /// Like `prepare`, but the nodes run on the first hosts of `network`.
    pub fn prepare_on(
        network: Network,
        nodes: &[(Role, Flavor)],
        settings: &[(&str, &str)],
    ) -> anyhow::Result<Self> {
        Self::prepare_with(1, None, nodes, settings, Some(network))
    }

    /// Like `prepare`, with Milena nodes and dynamic voters.
    pub fn prepare_dynamic(roles: &[Role], settings: &[(&str, &str)]) -> anyhow::Result<Self> {
        Self::prepare_growing(roles.len(), roles, settings)
    }

    /// Like `prepare_dynamic`, but only the first `voters` controllers are voters until others are added.
    pub fn prepare_growing(voters: usize, roles: &[Role], settings: &[(&str, &str)]) -> anyhow::Result<Self> {
        let nodes: Vec<_> = roles.iter().map(|role| (*role, Flavor::Milena)).collect();
        Self::prepare_with(1, Some(voters), &nodes, settings, None)
    }

    fn prepare_with(
        first: i32,
        recorded_voters: Option<usize>,
        nodes: &[(Role, Flavor)],
        settings: &[(&str, &str)],
        network: Option<Network>,
    ) -> anyhow::Result<Self> {
        let settings = SETTINGS.iter().chain(settings);
        let settings = settings.map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let cluster = Self { nodes: Vec::new(), recorded_voters, directory: None, settings, network };
        cluster.with_nodes(TempDir::with_prefix("milena-cluster-")?, first, nodes)
    }

    /// Configures `count` combined Milena nodes in `directory`, with default settings instead of those of the tests.
    pub fn prepare_default(
        directory: TempDir,
        count: usize,
        network: Option<Network>,
    ) -> anyhow::Result<Self> {
        let settings = vec![("controller.listener.names".to_owned(), "CONTROLLER".to_owned())];
        let cluster = Self { nodes: Vec::new(), recorded_voters: None, directory: None, settings, network };
        cluster.with_nodes(directory, 1, &vec![(Role::Combined, Flavor::Milena); count])
    }

    fn with_nodes(
        mut self,
        directory: TempDir,
        first: i32,
        nodes: &[(Role, Flavor)],
    ) -> anyhow::Result<Self> {
        let mut hosts = self.network.iter().flat_map(Network::hosts).cloned();
        for (id, (role, flavor)) in (first..).map(NodeId).zip(nodes.iter().copied()) {
            let dir = directory.path().join(format!("node-{id}"));
            fs::create_dir(&dir)?;
            let (port, controller_port) = (free_port()?, free_port()?);
            let (settings, output_lines) = (Vec::new(), Vec::new());
            let (host, process) = (hosts.next(), None);
            let node = Node {
                id,
                role,
                flavor,
                release: Release::default(),
                command_line: Vec::new(),
                host,
                dir,
                port,
                controller_port,
                settings,
                process,
                previous_output: output_lines,
            };
            self.nodes.push(node);
        }
        self.directory = Some(directory);
        for node in &self.nodes {
            self.write_properties(node)?;
            if node.flavor == Flavor::Kafka {
                format_with(node.release, &node.dir, &[])?;
            }
        }
        Ok(self)
    }

    /// Returns all nodes, ordered by id.
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// Returns the cluster's separate network, if it has one.
    pub fn network(&self) -> Option<&Network> {
        self.network.as_ref()
    }

    /// Returns the node with this id.
    ///
    /// # Panics
    /// If the node does not exist.
    pub fn node(&self, id: i32) -> &Node {
        self.nodes.iter().find(|node| node.id.0 == id).expect("a node of the cluster")
    }

    fn node_mut(&mut self, id: i32) -> &mut Node {
        self.nodes.iter_mut().find(|node| node.id.0 == id).expect("a node of the cluster")
    }

    /// Returns the comma-separated `host:port` addresses of all brokers.
    pub fn bootstrap(&self) -> String {
        let brokers = self.nodes.iter().filter(|node| node.role.is_broker());
        brokers.map(Node::bootstrap).collect::<Vec<_>>().join(",")
    }

    /// Changes the settings of one node. They apply from its next start.
    pub fn configure(&mut self, id: i32, settings: &[(&str, &str)]) -> io::Result<()> {
        let settings = settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        self.node_mut(id).settings.extend(settings);
        self.write_properties(self.node(id))
    }

    /// Removes one of the settings that all nodes share.
    pub fn unset(&mut self, key: &str) -> io::Result<()> {
        self.settings.retain(|(name, _)| name != key);
        self.nodes.iter().try_for_each(|node| self.write_properties(node))
    }

    /// Formats the unformatted directories of an Apache Kafka node, as Kafka's container image does at every start. Milena nodes
    /// format their directories automatically.
    pub fn format(&self, id: i32) -> anyhow::Result<()> {
        let node = self.node(id);
        match node.flavor {
            Flavor::Milena => Ok(()),
            Flavor::Kafka => format_with(node.release, &node.dir, &["--ignore-formatted"]),
        }
    }

    /// Changes the implementation that a node runs from its next start. The directories stay the same.
    pub fn set_flavor(&mut self, id: i32, flavor: Flavor) {
        self.node_mut(id).flavor = flavor;
    }

    /// Sets the program and the arguments with which a node starts. The path of its properties follows them.
    pub fn set_command_line(&mut self, id: i32, command_line: Vec<OsString>) {
        self.node_mut(id).command_line = command_line;
    }

    /// Starts every node that is not running, without waiting.
    pub fn launch_all(&mut self) -> io::Result<()> {
        self.nodes.iter_mut().filter(|node| node.process.is_none()).try_for_each(|node| node.launch(&[]))
    }

    /// Starts every node that is not running, and waits until every broker lists all brokers.
    pub fn start_all(&mut self) -> io::Result<()> {
        self.launch_all()?;
        self.await_all();
        Ok(())
    }

    /// Starts a node without waiting.
    pub fn launch(&mut self, id: i32) -> io::Result<()> {
        self.launch_with(id, &[])
    }

    /// Starts a node with these environment variables, without waiting.
    pub fn launch_with(&mut self, id: i32, variables: &[(&str, &str)]) -> io::Result<()> {
        self.node_mut(id).launch(variables)
    }

    /// Kills a node, like `kill -9`.
    pub fn kill(&mut self, id: i32) {
        self.node_mut(id).end(Process::kill);
    }

    /// Kills all nodes at the same time, as a power failure would.
    pub fn kill_all(&mut self) {
        self.signal_all("KILL");
        self.nodes.iter_mut().for_each(|node| node.end(Process::kill));
    }

    /// Returns true if a node was started and has exited by itself.
    pub fn has_ended(&mut self, id: i32) -> bool {
        self.node_mut(id).process.as_mut().is_some_and(|process| process.ended().is_some())
    }

    /// Shuts a node down cleanly.
    ///
    /// # Panics
    /// If the node does not exit in time, or exits with a failure status.
    pub fn stop(&mut self, id: i32) {
        let Node { flavor, role, .. } = *self.node(id);
        self.node_mut(id).end(|process| {
            // Kafka's controller follows the log before its startup is complete, and halts with status 1 if the signal arrives in
            // that window. A Kafka broker is not affected, because it serves only after its controller has started.
            if (flavor, role) == (Flavor::Kafka, Role::Controller) {
                process.line_with("Kafka Server started", TIMEOUT);
            }
            terminate(flavor, process);
        });
    }

    /// Sends a signal to all processes that are still running.
    fn signal_all(&mut self, name: &str) {
        let running = self.nodes.iter_mut().filter_map(|node| node.process.as_mut());
        running.filter_map(|it| it.ended().is_none().then_some(&*it)).for_each(|it| it.signal(name));
    }

    /// Shuts all nodes down cleanly at the same time.
    ///
    /// # Panics
    /// If a node does not exit in time.
    pub fn stop_all(&mut self) {
        self.signal_all("TERM");
        for node in &mut self.nodes {
            node.end(|process| {
                eventually("end after SIGTERM", TIMEOUT, || process.ended());
            });
        }
    }

    /// Sends SIGTERM to all nodes and kills those that still run after `timeout`, as a supervisor does. Returns the ids of the
    /// killed nodes.
    pub fn stop_all_within(&mut self, timeout: Duration) -> Vec<i32> {
        self.signal_all("TERM");
        let mut have_ended =
            || self.nodes.iter_mut().filter_map(|node| node.process.as_mut()).all(|it| it.ended().is_some());
        within(timeout, || have_ended().then_some(()));
        let is_running = |node: &mut Node| node.process.as_mut().is_some_and(|it| it.ended().is_none());
        let late = self.nodes.iter_mut().filter_map(|node| is_running(node).then_some(node.id.0)).collect();
        self.nodes.iter_mut().for_each(|node| node.end(Process::kill));
        late
    }

    /// Restarts a stopped node and waits until it is ready.
    pub fn restart(&mut self, id: i32) -> io::Result<()> {
        self.launch(id)?;
        self.await_brokers(id, &[id]);
        Ok(())
    }

    /// Waits until every running broker lists all running brokers.
    pub fn await_all(&mut self) {
        let running = self.nodes.iter().filter(|node| node.role.is_broker() && node.process.is_some());
        let ids: Vec<i32> = running.map(|node| node.id.0).collect();
        for id in &ids {
            self.await_brokers(*id, &ids);
        }
    }

    /// Waits until the Metadata response of broker `id` lists all of `others`.
    ///
    /// # Panics
    /// If the process exits, or the wait times out.
    pub fn await_brokers(&mut self, id: i32, others: &[i32]) {
        let node = self.node_mut(id);
        eventually(&format!("brokers {others:?} at broker {id}"), TIMEOUT, || {
            if let Some(status) = node.process.as_mut().and_then(Process::ended) {
                panic!("node {id} exited with {status} during startup:\n{}", node.lines().join("\n"));
            }
            let known = node.brokers().ok()?;
            others.iter().all(|other| known.contains(other)).then_some(())
        });
    }

    /// Waits until a broker that is not in `excluded` reports an active controller, and returns the controller's id.
    pub fn controller(&self, excluded: &[i32]) -> i32 {
        eventually("an active controller", TIMEOUT, || {
            let candidates = self.nodes.iter().filter(|node| node.role.is_broker() && node.process.is_some());
            let mut candidates = candidates.filter(|node| !excluded.contains(&node.id.0));
            candidates.find_map(|node| node.controller().ok().flatten())
        })
    }

    /// Returns the properties that configure the voters.
    fn voters(&self, flavor: Flavor) -> String {
        let controllers = || self.nodes.iter().filter(|node| node.role.is_controller());
        let voters: Vec<_> =
            controllers().map(|node| format!("{}@{}", node.id, node.controller_address())).collect();
        let voters = voters.join(",");
        let Some(first) = self.recorded_voters else { return format!("controller.quorum.voters={voters}") };
        let servers: Vec<_> = controllers().map(Node::controller_address).collect();
        let first: Vec<&str> = voters.split(',').take(first).collect();
        let bootstrap = format!("controller.quorum.bootstrap.servers={}", servers.join(","));
        match flavor {
            Flavor::Milena => format!("{bootstrap}\ninitial.controllers={}", first.join(",")),
            Flavor::Kafka => bootstrap,
        }
    }

    fn write_properties(&self, node: &Node) -> io::Result<()> {
        let (client, controller) = (node.bootstrap(), node.controller_address());
        let listeners = match node.role {
            Role::Broker => format!("PLAINTEXT://{client}"),
            Role::Controller => format!("CONTROLLER://{controller}"),
            Role::Combined => format!("PLAINTEXT://{client},CONTROLLER://{controller}"),
        };
        let mut text = format!(
            "node.id={}\nprocess.roles={}\nlisteners={listeners}\n{}\nlog.dirs={}\n\
             inter.broker.listener.name=PLAINTEXT\n\
             listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT\n",
            node.id,
            node.role.names(),
            self.voters(node.flavor),
            node.dir.join("data").display()
        );
        if node.role.is_broker() {
            text.push_str(&format!("advertised.listeners=PLAINTEXT://{client}\n"));
        }
        for (key, value) in self.settings.iter().chain(&node.settings) {
            let value = value.replace("{directory}", &node.dir.to_string_lossy());
            text.push_str(&format!("{key}={value}\n"));
        }
        fs::write(node.dir.join("server.properties"), text)
    }

    /// Kills all nodes and keeps their directories and output. Returns the directory that holds them.
    pub fn keep(mut self) -> Option<PathBuf> {
        self.end_and_keep()
    }

    /// Kills all nodes and returns the directory that holds their files. Dropping it deletes them.
    pub fn into_directory(mut self) -> TempDir {
        self.directory.take().expect("a cluster has its directory until it ends")
    }

    fn end_and_keep(&mut self) -> Option<PathBuf> {
        // Kill the nodes, because in a clean shutdown the last node would wait for the others.
        self.nodes.iter_mut().for_each(|node| node.end(Process::kill));
        for node in &self.nodes {
            fs::write(node.dir.join("output.log"), node.previous_output.join("\n")).ok();
        }
        self.directory.take().map(TempDir::keep)
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        if !thread::panicking() {
            self.nodes.iter_mut().for_each(|node| node.end(Process::kill));
        } else if let Some(kept_dir) = self.end_and_keep() {
            eprintln!("the data and output of the nodes are kept in {}", kept_dir.display());
        }
    }
}
