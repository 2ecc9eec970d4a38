//! Object storage: the cluster, the bucket and the loads that its rows share. Only Milena is measured.

pub(super) mod produce;
mod requests;
pub(super) mod restore;
mod sink;
pub(super) mod tiered;

use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use milena_tests::ObjectStorage;
use milena_tests::object_storage::{FaultProxy, Operation, S3Request, SeaweedFs};

use super::Bench;
use super::cluster::max_over_brokers;
use crate::cluster::{Cluster, Setup, SpreadTopic, wait_every, wait_for};
use crate::frames::{ProduceFrame, Shape};
use crate::load::open_loop::OpenLoop;
use crate::load::produce::Produce;
use crate::report::{ABSENT, Goal, Measure};
use crate::server::Peer;
use crate::usage;

const MB: f64 = 1e6;
const LATENCY: Duration = Duration::from_millis(30);
const PARTITIONS: usize = 1000;
/// A multiple of the number of nodes, so that all partitions of a connection have the same leader.
const CONNECTIONS: usize = 12;
/// Frequent polls would take CPU time from the brokers.
const POLL_PAUSE: Duration = Duration::from_millis(20);
/// A cluster is idle if it stays within both limits for this time.
const IDLE_WINDOW: Duration = Duration::from_secs(1);
const IDLE_PUT_BYTES_MAX: u64 = 256 << 10;
const IDLE_LISTS_MAX: usize = 50;
const PEAK_MEMORY: Measure = ("peak memory of each, MiB", Goal::AtMost(600.0));
const REPLICATED: Shape = Shape { acks: -1, ..Shape::ONE_KILOBYTE };
/// 1 GB in batches of 64 KiB.
const CLOSED_LOOP: Produce = Produce {
    shape: Shape { batch_records: 63, ..REPLICATED },
    partitions: CONNECTIONS,
    connections: CONNECTIONS,
    in_flight: 4,
    requests: 15_500,
    checked: true,
};
/// 10 MB/s. The measured time includes one full tick of each broker.
const OPEN_LOOP: OpenLoop = OpenLoop {
    shape: Shape { batch_records: 10, ..REPLICATED },
    partitions: CONNECTIONS,
    connections: CONNECTIONS,
    requests_per_second: 1000,
    duration: Duration::from_secs(12),
    warm_up: Duration::from_secs(2),
    checked: true,
};

/// An empty bucket behind a proxy that delays and records its requests.
struct Bucket {
    proxy: FaultProxy,
    storage: ObjectStorage,
    _server: Box<dyn Send + Sync>,
}

impl Bucket {
    fn seaweed() -> anyhow::Result<Self> {
        let server = SeaweedFs::start()?;
        Self::new(server.port(), Box::new(server))
    }

    fn sink() -> anyhow::Result<Self> {
        let server = sink::Sink::start()?;
        Self::new(server.port, Box::new(server))
    }

    fn new(port: u16, server: Box<dyn Send + Sync>) -> anyhow::Result<Self> {
        let proxy = FaultProxy::start(port)?;
        proxy.set_latency(LATENCY);
        Ok(Self { storage: SeaweedFs::storage(proxy.port(), "bench"), proxy, _server: server })
    }

    /// Starts nodes with empty directories. They restore the bucket's backup if it has one.
    fn start_nodes(&self, data: &Path, extra: &str) -> anyhow::Result<Cluster> {
        let keys = self.storage.keys().into_iter();
        let lines: Vec<String> = keys.map(|(key, value)| format!("{key}={value}\n")).collect();
        let variables = self.storage.variables();
        let setup = Setup { variables: &variables, ..Setup::default() };
        Cluster::start_with(Peer::Milena, data, setup, |_| lines.concat() + extra)
    }

    /// Starts an idle cluster with a backup of [`main_topic`].
    fn start_cluster(&self, data: &Path, extra: &str) -> anyhow::Result<Cluster> {
        let cluster = self.start_nodes(data, extra)?;
        create_main_topic(&cluster)?;
        await_backup(&cluster)?;
        self.await_idle()?;
        Ok(cluster)
    }

    /// Waits until uploads of records and listings of partitions have ended. Takes the recorded requests.
    fn await_idle(&self) -> anyhow::Result<Vec<S3Request>> {
        let mut all = self.proxy.take_requests();
        wait_for("the end of the uploads", || {
            thread::sleep(IDLE_WINDOW);
            let new = self.proxy.take_requests();
            let is_idle = count(&new, Operation::List) <= IDLE_LISTS_MAX
                && new.iter().all(|request| request.body_bytes <= IDLE_PUT_BYTES_MAX);
            all.extend(new);
            is_idle.then_some(())
        })?;
        Ok(all)
    }
}

fn main_topic() -> SpreadTopic {
    SpreadTopic { name: "events".to_owned(), numbers: 0..PARTITIONS }
}

/// Also writes one record to each partition, so that no measurement includes the creation of its files.
fn create_main_topic(cluster: &Cluster) -> anyhow::Result<()> {
    main_topic().create(cluster, &[])?;
    requests::write_to_all(cluster, &main_topic())
}

/// Creates a topic with one partition for each connection of a load.
fn create_small_topic(
    cluster: &Cluster,
    name: &str,
    configs: &[(&str, &str)],
) -> anyhow::Result<SpreadTopic> {
    let topic = SpreadTopic { name: name.to_owned(), numbers: 0..CONNECTIONS };
    topic.create(cluster, configs)?;
    Ok(topic)
}

/// Returns one request for each partition, grouped by connection.
fn frames(topic: &SpreadTopic, shape: &Shape) -> anyhow::Result<Vec<Vec<ProduceFrame>>> {
    let mut frames: Vec<Vec<ProduceFrame>> = vec![Vec::new(); CONNECTIONS];
    for index in topic.numbers.clone() {
        frames[index % CONNECTIONS].push(ProduceFrame::new(&topic.name, index, topic.numbers.len(), shape)?);
    }
    Ok(frames)
}

/// Polls with long pauses until `probe` returns a value.
fn poll<T>(what: &str, probe: impl FnMut() -> Option<T>) -> anyhow::Result<T> {
    wait_every(POLL_PAUSE, what, probe)
}

/// Waits until the backup has all records that were acknowledged before this call.
fn await_backup(cluster: &Cluster) -> anyhow::Result<()> {
    let started = Instant::now();
    poll("a current backup", || {
        let waited = started.elapsed().as_secs_f64();
        (requests::lag_seconds(cluster).ok()? < waited).then_some(())
    })
}

fn peak_mib(cluster: &Cluster) -> anyhow::Result<f64> {
    max_over_brokers(cluster, usage::peak_mib)
}

/// Kills the nodes, and frees their disk space without deleting a file.
fn kill(bench: &mut Bench, cluster: Cluster) -> anyhow::Result<()> {
    let directory = cluster.end();
    truncate_files(directory.path())?;
    bench.ended.push(directory);
    Ok(())
}

fn truncate_files(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        if metadata.is_dir() {
            truncate_files(&entry.path())?;
        } else if metadata.is_file() && metadata.len() > 0 {
            fs::File::create(entry.path())?;
        }
    }
    Ok(())
}

fn count(requests: &[S3Request], operation: Operation) -> usize {
    requests.iter().filter(|request| request.operation == operation).count()
}

fn record<const N: usize>(
    bench: &mut Bench,
    label: &str,
    measures: &[Measure; N],
    values: [f64; N],
    floor: [f64; N],
) {
    bench.record_measures(label, measures, &[(Peer::Milena, values)], floor);
}

/// Reports the requests that S3 charges for.
fn record_requests(bench: &mut Bench, label: &str, requests: &[S3Request]) {
    let [puts, copies, lists, gets] = [Operation::Put, Operation::Copy, Operation::List, Operation::Get]
        .map(|it| count(requests, it) as f64);
    let measures = ["PUT and COPY requests", "LIST requests", "GET requests"].map(|name| (name, Goal::None));
    record(bench, label, &measures, [puts + copies, lists, gets], [ABSENT; 3]);
}
