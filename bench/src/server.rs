//! The processes under measurement: Apache Kafka, Milena, and the floor programs of this crate.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use milena_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsTopic};
use milena_protocol::messages::{DeleteTopicsRequest, ListOffsetsRequest};
pub(crate) use milena_tests::ports::free_port;
use milena_tests::{Process, frame, paths};
use tempfile::TempDir;

use crate::cluster::{Cluster, Setup, wait_for};
use crate::usage;

/// The environment variable with the binary of [`Peer::Baseline`].
pub(crate) const BASELINE: &str = "MILENA_BASELINE";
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
/// The settings of a single broker. Like Kafka, which ignores the last key, it does not wait for the disk.
const SETTINGS: &str = "offsets.topic.replication.factor=1\noffsets.topic.num.partitions=5\n\
    transaction.state.log.replication.factor=1\ntransaction.state.log.min.isr=1\n\
    share.coordinator.state.topic.replication.factor=1\nshare.coordinator.state.topic.min.isr=1\n\
    group.consumer.min.session.timeout.ms=12000\n\
    group.initial.rebalance.delay.ms=0\nlog.segment.delete.delay.ms=1000\n\
    log.flush.single.replica.enable=false\n";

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

/// A single broker or a floor program, with a temporary directory. Dropping it stops the process.
#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) address: String,
    /// Time from the start of a broker to its first response.
    pub(crate) started_in: Duration,
    process_id: u32,
    running: Running,
}

#[derive(Debug)]
enum Running {
    Broker(Box<Cluster>),
    Floor(Box<Process>, TempDir),
}

impl Server {
    /// Starts a broker with its files under `data` and waits until its Metadata response lists a broker.
    pub(crate) fn start(peer: Peer, data: &Path) -> anyhow::Result<Self> {
        Self::start_with(peer, data, &[], |_| String::new())
    }

    /// Like `start`, with extra arguments, and with extra settings that are built from the client and controller addresses.
    pub(crate) fn start_with(
        peer: Peer,
        data: &Path,
        arguments: &[&str],
        extra: impl Fn([&str; 2]) -> String,
    ) -> anyhow::Result<Self> {
        let setup = Setup { is_single: true, arguments, ..Setup::default() };
        let cluster = Cluster::start_with(peer, data, setup, |node| {
            format!("{SETTINGS}{}", extra([&node.bootstrap(), &node.controller_address()]))
        })?;
        let (address, process_id) = (cluster.address(1).to_owned(), cluster.process(1)?.id());
        Ok(Self {
            address,
            started_in: cluster.started_in,
            process_id,
            running: Running::Broker(Box::new(cluster)),
        })
    }

    /// Returns the broker as a cluster of one node.
    pub(crate) fn broker(&self) -> anyhow::Result<&Cluster> {
        let Running::Broker(cluster) = &self.running else { bail!("a floor program is not a broker") };
        Ok(cluster)
    }

    /// Kills the process and returns the directory that contains its files.
    pub(crate) fn kill(self) -> TempDir {
        match self.running {
            Running::Broker(cluster) => cluster.end(),
            Running::Floor(mut process, directory) => {
                process.kill();
                directory
            }
        }
    }

    /// Shuts the broker down cleanly.
    pub(crate) fn stop(&mut self) -> anyhow::Result<()> {
        let Running::Broker(cluster) = &mut self.running else { bail!("cannot stop a floor program") };
        cluster.process(1)?.signal("TERM");
        cluster.await_end(1)
    }

    /// Kills the broker if it is running, and starts it with the same directory.
    pub(crate) fn restart(&mut self) -> anyhow::Result<()> {
        let Running::Broker(cluster) = &mut self.running else { bail!("cannot restart a floor program") };
        cluster.kill(1);
        let started = Instant::now();
        cluster.launch(1)?;
        cluster.await_ready()?;
        (self.started_in, self.process_id) = (started.elapsed(), cluster.process(1)?.id());
        Ok(())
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
        let mut process = Box::new(Process::start(command)?);
        wait_for("a floor program", || {
            (process.ended().is_some() || frame::connect(&address).is_ok()).then_some(())
        })?;
        ensure!(process.ended().is_none(), "the floor program exited:\n{}", process.lines().join("\n"));
        let process_id = process.id();
        Ok(Self {
            address,
            started_in: Duration::ZERO,
            process_id,
            running: Running::Floor(process, directory),
        })
    }

    /// Returns the process id.
    pub(crate) fn id(&self) -> u32 {
        self.process_id
    }

    /// Returns the directory of the server's files. A broker's logs are in its subdirectory `data` by default.
    pub(crate) fn directory(&self) -> &Path {
        match &self.running {
            Running::Broker(cluster) => cluster.node(1).dir(),
            Running::Floor(_, directory) => directory.path(),
        }
    }

    /// See [`touch_memory`].
    pub(crate) fn touch_memory(&self, bytes: u64) -> anyhow::Result<()> {
        touch_memory(self.directory(), bytes)
    }

    /// Returns the user and system CPU time so far, in seconds.
    pub(crate) fn cpu_seconds(&self) -> anyhow::Result<f64> {
        usage::cpu_seconds(self.process_id)
    }

    pub(crate) fn resident_mib(&self) -> anyhow::Result<f64> {
        usage::resident_mib(self.process_id)
    }

    /// Creates a topic and waits until all its partition leaders are ready.
    pub(crate) fn create_topic(&self, name: &str, partitions: usize) -> anyhow::Result<()> {
        self.broker()?.create_topic(name, partitions)?;
        wait_for("leaders", || (leaders(&self.address, name, partitions).ok()? == partitions).then_some(()))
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
    temporary_file(data, bytes).map(drop)
}

/// Writes a file of this size under `data`. Dropping it deletes the file.
pub(crate) fn temporary_file(data: &Path, bytes: u64) -> anyhow::Result<fs::File> {
    let (mut file, part) = (tempfile::tempfile_in(data)?, vec![1; 1 << 20]);
    (0..bytes >> 20).try_for_each(|_| file.write_all(&part))?;
    Ok(file)
}

/// Returns the JVM arguments that set Kafka's classpath and reduce logging.
pub(crate) fn kafka_classes() -> [String; 3] {
    let classes = format!("{}/*", paths::cache().join("kafka/libs").display());
    ["-Dlog4j2.level=ERROR".to_owned(), "-cp".to_owned(), classes]
}

/// Returns the binary of the baseline, or the program `name` of Milena. That is the one in its environment variable, such as
/// `MILENA_BROKER`, or otherwise the one next to this program.
pub(crate) fn binary(peer: Peer, name: &str) -> anyhow::Result<PathBuf> {
    let variable =
        if peer == Peer::Baseline { BASELINE.to_owned() } else { name.to_uppercase().replace('-', "_") };
    let path =
        std::env::var_os(variable).map_or(std::env::current_exe()?.with_file_name(name), PathBuf::from);
    // Brokers run in other working directories.
    fs::canonicalize(&path).with_context(|| format!("find {}", path.display()))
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
