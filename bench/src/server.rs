//! The processes under measurement: Apache Kafka, Milena, and the floor programs of this crate.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use milena_protocol::messages::{
    CreateTopicsRequest, DeleteTopicsRequest, ListOffsetsRequest, MetadataRequest,
    create_topics::CreatableTopic,
    list_offsets::{ListOffsetsPartition, ListOffsetsTopic},
};
pub(crate) use milena_tests::ports::free_port;
use milena_tests::{Process, frame, paths};
use tempfile::TempDir;

use crate::usage;

/// Timeout for a start.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The environment variable with the binary of [`Peer::Baseline`].
pub(crate) const BASELINE: &str = "MILENA_BASELINE";
pub(crate) const CLUSTER_ID: &str = "bWlsZW5hLWJlbmNoLTAwMA";
/// The JVM options that `kafka-server-start.sh` uses.
pub(crate) const KAFKA_JVM: &[&str] = &[
    "-Xmx1G",
    "-Xms1G",
    "-server",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
    "-XX:+ExplicitGCInvokesConcurrent",
    "-Djava.awt.headless=true",
];
const SETTINGS: &str = "process.roles=broker,controller\nnode.id=1\ncontroller.listener.names=CONTROLLER\n\
    inter.broker.listener.name=PLAINTEXT\noffsets.topic.replication.factor=1\noffsets.topic.num.partitions=5\n\
    transaction.state.log.replication.factor=1\ntransaction.state.log.min.isr=1\n\
    share.coordinator.state.topic.replication.factor=1\nshare.coordinator.state.topic.min.isr=1\n\
    group.consumer.min.session.timeout.ms=12000\n\
    group.initial.rebalance.delay.ms=0\nlog.segment.delete.delay.ms=1000\n";

/// The broker implementation that is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Peer {
    Kafka,
    Milena,
    /// Another build of Milena, which is measured in place of Kafka.
    Baseline,
}

impl Peer {
    pub(crate) const BOTH: [Self; 2] = [Self::Kafka, Self::Milena];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Kafka => "Kafka",
            Self::Milena => "Milena",
            Self::Baseline => "baseline",
        }
    }
}

/// A running server process with a temporary directory. Dropping it stops the process.
#[derive(Debug)]
pub(crate) struct Server {
    process: Process,
    peer: Option<Peer>,
    pub(crate) address: String,
    /// The address of `/livez` and `/readyz`. Only Milena listens on it.
    pub(crate) http_address: String,
    /// Time from the start of the process to its first response.
    pub(crate) started_in: Duration,
    directory: TempDir,
}

impl Server {
    /// Starts a broker with its files under `data` and waits until its Metadata response lists a broker.
    pub(crate) fn start(peer: Peer, data: &Path) -> anyhow::Result<Self> {
        Self::start_with(peer, data, |_| String::new())
    }

    /// Like `start`, with extra settings that are built from the client and controller addresses.
    pub(crate) fn start_with(
        peer: Peer,
        data: &Path,
        extra: impl FnOnce([&str; 2]) -> String,
    ) -> anyhow::Result<Self> {
        let (address, directory) = Self::prepare(peer, data, extra)?;
        Self::launch(peer, address, directory, &[])
    }

    /// Starts Milena with extra arguments.
    pub(crate) fn milena_with(data: &Path, arguments: &[&str]) -> anyhow::Result<Self> {
        let (address, directory) = Self::prepare(Peer::Milena, data, |_| String::new())?;
        Self::launch(Peer::Milena, address, directory, arguments)
    }

    /// Creates a directory with the broker configuration. Returns the client address and the directory.
    fn prepare(
        peer: Peer,
        data: &Path,
        extra: impl FnOnce([&str; 2]) -> String,
    ) -> anyhow::Result<(String, TempDir)> {
        let directory = TempDir::with_prefix_in("milena-bench-", data)?;
        let ports = [free_port()?, free_port()?];
        let properties = directory.path().join("server.properties");
        let [client, controller] = ports.map(|port| format!("127.0.0.1:{port}"));
        let logs = directory.path().join("data");
        let listeners = format!(
            "listeners=PLAINTEXT://{client},CONTROLLER://{controller}\nadvertised.listeners=PLAINTEXT://{client}\n\
             controller.quorum.bootstrap.servers={controller}\nlog.dirs={}\n{SETTINGS}{}",
            logs.display(),
            extra([&client, &controller])
        );
        fs::write(&properties, listeners)?;
        if peer == Peer::Kafka {
            format_kafka(&properties, &["--standalone"])?;
        }
        Ok((client, directory))
    }

    fn launch(peer: Peer, address: String, directory: TempDir, arguments: &[&str]) -> anyhow::Result<Self> {
        let mut command = match peer {
            Peer::Kafka => kafka(),
            Peer::Milena | Peer::Baseline => Command::new(broker_binary(peer)?),
        };
        command.arg(directory.path().join("server.properties")).args(arguments);
        let http_address = format!("127.0.0.1:{}", free_port()?);
        command.env("CLUSTER_ID", CLUSTER_ID).env("MILENA_HTTP_LISTEN", &http_address);
        let started =
            Self::run(command, address, directory, |address| brokers(address).is_ok_and(|count| count > 0));
        Ok(Self { peer: Some(peer), http_address, ..started? })
    }

    /// Kills the process and returns the directory that contains its files.
    pub(crate) fn kill(mut self) -> TempDir {
        self.process.kill();
        self.directory
    }

    /// Kills the broker and restarts it with the same directory.
    pub(crate) fn restart(self) -> anyhow::Result<Self> {
        let Self { mut process, peer, address, directory, .. } = self;
        process.kill();
        Self::launch(peer.context("cannot restart a floor program")?, address, directory, &[])
    }

    /// Starts this program again as a floor program in `mode`.
    pub(crate) fn floor(mode: &str, data: &Path) -> anyhow::Result<Self> {
        Self::floor_with(mode, data, &[])
    }

    /// Starts three floor programs that replicate each write. The first is the leader.
    pub(crate) fn replicated_floor(data: &Path, arguments: &[&str]) -> anyhow::Result<[Self; 3]> {
        let start = |followers: &[&str]| Self::floor_with("replica", data, &[arguments, followers].concat());
        let (second, third) = (start(&[])?, start(&[])?);
        let leader = start(&["--follower", &second.address, "--follower", &third.address])?;
        Ok([leader, second, third])
    }

    /// Like `floor`, with extra arguments.
    pub(crate) fn floor_with(mode: &str, data: &Path, arguments: &[&str]) -> anyhow::Result<Self> {
        let directory = TempDir::with_prefix_in("milena-bench-", data)?;
        let address = format!("127.0.0.1:{}", free_port()?);
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["floor", mode, &address]).arg(directory.path().join("file")).args(arguments);
        Self::run(command, address, directory, |address| frame::connect(address).is_ok())
    }

    fn run(
        command: Command,
        address: String,
        directory: TempDir,
        is_ready: impl Fn(&str) -> bool,
    ) -> anyhow::Result<Self> {
        let started = Instant::now();
        let mut process = Process::start(command)?;
        while !is_ready(&address) {
            let ended = process.ended();
            ensure!(ended.is_none(), "exited with {ended:?} during startup:\n{}", process.lines().join("\n"));
            ensure!(started.elapsed() < TIMEOUT, "did not respond within {TIMEOUT:?}");
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(Self {
            process,
            peer: None,
            address,
            http_address: String::new(),
            started_in: started.elapsed(),
            directory,
        })
    }

    /// Returns the process id.
    pub(crate) fn id(&self) -> u32 {
        self.process.id()
    }

    /// Returns the directory of the server's files. A broker's logs are in its subdirectory `data` by default.
    pub(crate) fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// See [`touch_memory`].
    pub(crate) fn touch_memory(&self, bytes: u64) -> anyhow::Result<()> {
        touch_memory(self.directory.path(), bytes)
    }

    /// Returns the user and system CPU time so far, in seconds.
    pub(crate) fn cpu_seconds(&self) -> anyhow::Result<f64> {
        usage::cpu_seconds(self.process.id())
    }

    pub(crate) fn resident_mib(&self) -> anyhow::Result<f64> {
        usage::resident_mib(self.process.id())
    }

    /// Creates a topic and waits until all its partition leaders are ready.
    pub(crate) fn create_topic(&self, name: &str, partitions: usize) -> anyhow::Result<()> {
        let topic = CreatableTopic {
            name: name.into(),
            num_partitions: partitions as i32,
            replication_factor: 1,
            ..Default::default()
        };
        let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
        let response = frame::exchange(&mut frame::connect(&self.address)?, 5, &request)?;
        let failed = response.topics.iter().find(|topic| topic.error_code != 0);
        ensure!(failed.is_none(), "topic {name} was rejected: {failed:?}");
        let deadline = Instant::now() + TIMEOUT;
        while leaders(&self.address, name, partitions)? < partitions {
            ensure!(Instant::now() < deadline, "topic {name} has no leaders");
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    pub(crate) fn delete_topic(&self, name: &str) -> anyhow::Result<()> {
        let request =
            DeleteTopicsRequest { topic_names: vec![name.into()], timeout_ms: 30_000, ..Default::default() };
        frame::exchange(&mut frame::connect(&self.address)?, 5, &request)?;
        Ok(())
    }
}

/// Writes and deletes a file as large as the next workload. A virtual machine returns unused memory to its host, and the next
/// access to that memory is several times slower. This keeps that cost out of the server's measurement.
pub(crate) fn touch_memory(data: &Path, bytes: u64) -> anyhow::Result<()> {
    let mut file = tempfile::tempfile_in(data)?;
    let part = vec![1; 1 << 20];
    Ok((0..bytes >> 20).try_for_each(|_| file.write_all(&part))?)
}

fn kafka() -> Command {
    let mut command = Command::new("java");
    command.args(KAFKA_JVM).args(kafka_classes()).arg("kafka.Kafka");
    command
}

/// Formats the directory of an Apache Kafka node.
pub(crate) fn format_kafka(properties: &Path, extra: &[&str]) -> anyhow::Result<()> {
    let properties = properties.to_string_lossy();
    let arguments = ["format", "-t", CLUSTER_ID, "-c", &*properties];
    milena_tests::java::tool("kafka.tools.StorageTool", &[&arguments[..], extra].concat()).map(drop)
}

/// Returns the JVM arguments that set Kafka's classpath and reduce logging.
pub(crate) fn kafka_classes() -> [String; 3] {
    let classes = format!("{}/*", paths::cache().join("kafka/libs").display());
    ["-Dlog4j2.level=ERROR".to_owned(), "-cp".to_owned(), classes]
}

/// Returns the binary that the peer's environment variable names, otherwise the release binary next to this program.
pub(crate) fn broker_binary(peer: Peer) -> anyhow::Result<PathBuf> {
    let variable = if peer == Peer::Baseline { BASELINE } else { "MILENA_BROKER" };
    if let Some(path) = std::env::var_os(variable) {
        // The nodes of a cluster run in other working directories.
        return fs::canonicalize(path).with_context(|| format!("find the binary in {variable}"));
    }
    let binary = std::env::current_exe()?.with_file_name("milena-broker");
    ensure!(binary.exists(), "{} is missing", binary.display());
    Ok(binary)
}

/// Returns the number of brokers in a Metadata response.
pub(crate) fn brokers(address: &str) -> std::io::Result<usize> {
    let request = MetadataRequest { topics: Some(Vec::new()), ..Default::default() };
    Ok(frame::exchange(&mut frame::connect(address)?, 9, &request)?.brokers.len())
}

/// Counts the partitions whose leader serves ListOffsets. Metadata can list a leader before that broker has become leader.
pub(crate) fn leaders(address: &str, topic: &str, partitions: usize) -> anyhow::Result<usize> {
    let latest = |index| ListOffsetsPartition { partition_index: index, timestamp: -1, ..Default::default() };
    let partitions = (0..partitions as i32).map(latest).collect();
    let topics = vec![ListOffsetsTopic { name: topic.into(), partitions }];
    let request = ListOffsetsRequest { topics, ..Default::default() };
    let response = frame::exchange(&mut frame::connect(address)?, 5, &request)?;
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    Ok(partitions.filter(|partition| partition.error_code == 0).count())
}
