//! Runs a Kafka cluster under load, and replaces its nodes as the manual describes: check, stop, start, wait.

use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, ensure};
use milena_protocol::messages::ElectLeadersRequest;
use milena_tests::cluster::Quorum;
use milena_tests::java::{self, Release};
use milena_tests::ports::free_port;
use milena_tests::{Flavor, Process, TestCluster, eventually, paths};

use super::history::{Gap, longest_gap, now_ms};
use super::load::Load;
use super::retry;
use crate::TIMEOUT;

pub(super) const NODES: [i32; 3] = [1, 2, 3];

pub(crate) const SETTINGS: &[(&str, &str)] = &[
    ("min.insync.replicas", "2"),
    ("auto.create.topics.enable", "false"),
    ("offsets.topic.num.partitions", "3"),
    ("transaction.state.log.num.partitions", "3"),
    ("metadata.log.max.snapshot.interval.ms", "3000"),
    ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
    ("super.users", "User:ANONYMOUS"),
    ("listener.security.protocol.map", "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,USERS:SASL_PLAINTEXT"),
    ("sasl.enabled.mechanisms", "SCRAM-SHA-512"),
    (
        "listener.name.users.scram-sha-512.sasl.jaas.config",
        "org.apache.kafka.common.security.scram.ScramLoginModule required;",
    ),
    // Kafka 3.9 has another default, which `migrate check` reports as a blocker.
    ("log.message.timestamp.after.max.ms", "3600000"),
    // These only make Kafka cheaper to start.
    ("log.cleaner.dedupe.buffer.size", "2097152"),
    ("num.network.threads", "1"),
    ("num.io.threads", "4"),
];
/// Blockers that a busy machine can cause for a moment.
const TEMPORARY_BLOCKERS: [&str; 2] = ["under-replicated", "quorum-lag"];

/// The signal that stops a node.
#[derive(Debug, Clone, Copy)]
pub(super) enum Stop {
    Terminate,
    Kill,
}

/// A cluster and its clients.
pub(super) struct Driver {
    loads: [Load; 2],
    pub(super) cluster: TestCluster,
    /// The address of each node's SCRAM listener.
    pub(super) scram_addresses: [String; 3],
}

impl Driver {
    /// Starts Kafka and the clients, and waits until all of them work.
    pub(super) fn start(release: Release, quorum: Quorum) -> Self {
        let mut cluster = TestCluster::prepare_kafka(release, quorum, SETTINGS).unwrap();
        let scram_addresses = NODES.map(|id| add_scram_listener(&mut cluster, id));
        cluster.start_all().unwrap();
        let protocol = if release == Release::V3_9 { "classic" } else { "consumer" };
        let loads = [Load::java(&cluster, protocol), Load::librdkafka(&cluster, "classic")];
        let mut driver = Self { loads, cluster, scram_addresses };
        driver.await_progress();
        driver
    }

    /// Restarts `nodes` as `flavor`, the active controller last. Returns the longest gap of any client.
    pub(super) fn roll(&mut self, nodes: &[i32], flavor: Flavor, stop: Stop) -> Gap {
        let (started_ms, controller) = (now_ms(), self.cluster.controller(&[]));
        let mut nodes = nodes.to_vec();
        nodes.sort_by_key(|id| *id == controller);
        for id in nodes {
            self.replace(id, flavor, stop);
        }
        longest_gap(self.loads.iter().flat_map(Load::events), started_ms)
    }

    /// Stops the clients and compares their histories with the logs.
    pub(super) fn finish(mut self) {
        for load in &mut self.loads {
            load.finish(&self.cluster);
        }
    }

    fn replace(&mut self, id: i32, flavor: Flavor, stop: Stop) {
        let started = Instant::now();
        eprintln!("node {id}: {:?} to {flavor:?} ({stop:?})", self.cluster.node(id).flavor());
        self.check(id, flavor);
        match stop {
            Stop::Terminate => self.cluster.stop(id),
            Stop::Kill => self.cluster.kill(id),
        }
        self.cluster.set_flavor(id, flavor);
        self.cluster.launch(id).unwrap();
        self.wait(id);
        self.elect_preferred_leaders(id);
        self.await_progress();
        eprintln!("node {id}: done after {:.1?}", started.elapsed());
    }

    fn migrate(&self, action: &str) -> Command {
        let mut command = Command::new(paths::binary("milena"));
        command.args(["migrate", action, "--bootstrap-server"]).arg(self.cluster.bootstrap());
        command
    }

    fn check(&self, id: i32, flavor: Flavor) {
        let target = if flavor == Flavor::Kafka { "kafka" } else { "milena" };
        let properties = self.cluster.node(id).dir().join("server.properties");
        let findings = retry("pass `migrate check`", async || {
            let mut command = self.migrate("check");
            command.args(["--to", target, "--config"]).arg(&properties);
            java::run(command, "").inspect_err(|error| {
                let output = error.to_string();
                assert!(
                    TEMPORARY_BLOCKERS.iter().any(|code| output.contains(code)),
                    "migrate check: {output}"
                );
            })
        });
        assert!(findings.contains("point-of-no-return"), "{findings}");
    }

    fn wait(&mut self, id: i32) {
        let mut command = self.migrate("wait");
        command.arg("--node").arg(id.to_string()).arg("--timeout").arg(TIMEOUT.as_secs().to_string());
        let mut tool = Process::start(command).unwrap();
        let status = eventually("the end of `migrate wait`", 2 * TIMEOUT, || {
            assert!(!self.cluster.has_ended(id), "node {id} exited during startup");
            tool.ended()
        });
        assert!(status.success(), "migrate wait: {status}");
        // After SIGKILL, the cluster reports the old process as unfenced and in sync until its session expires.
        self.cluster.node(id).brokers().expect("a node serves clients after `migrate wait`");
    }

    /// Returns the leaderships to a restarted node, so that the clients use the logs that it has opened.
    fn elect_preferred_leaders(&self, id: i32) {
        let request = ElectLeadersRequest { election_type: 0, topic_partitions: None, timeout_ms: 10_000 };
        let node = self.cluster.node(id);
        retry("elect the preferred leaders", async || {
            node.send(2, &request)?;
            for name in self.loads.iter().flat_map(Load::topics) {
                let topic =
                    node.metadata(&[name.as_str()])?.topics.pop().context("no topic in the response")?;
                ensure!(topic.partitions.iter().any(|partition| partition.leader_id == id), "{topic:?}");
            }
            Ok(())
        });
    }

    fn await_progress(&mut self) {
        let since_ms = now_ms();
        self.loads.iter_mut().for_each(|load| load.await_progress(since_ms));
        for id in NODES {
            assert!(!self.cluster.has_ended(id), "node {id} exited");
        }
    }
}

pub(crate) fn add_scram_listener(cluster: &mut TestCluster, id: i32) -> String {
    let address = format!("127.0.0.1:{}", free_port().unwrap());
    let advertised = format!("PLAINTEXT://{},USERS://{address}", cluster.node(id).bootstrap());
    let listeners = format!("{advertised},CONTROLLER://{}", cluster.node(id).controller_address());
    cluster.configure(id, &[("listeners", &*listeners), ("advertised.listeners", &*advertised)]).unwrap();
    address
}
