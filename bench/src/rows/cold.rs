//! Six consumers replay data that is not in the page cache from a slow disk, while a producer writes to the same disk.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

use super::Bench;
use super::security::{Keys, SecuredBroker};
use crate::floor::FILE_BYTES;
use crate::frames::Shape;
use crate::load::Target;
use crate::load::fetch::Fetch;
use crate::load::open_loop::OpenLoop;
use crate::load::produce::Produce;
use crate::report::{ABSENT, Goal, Measure};
use crate::server::{Peer, Server};
use crate::volume::{Volume, evict};

const DISK_BYTES_PER_SECOND: u64 = 125_000_000;
/// A higher rate shows that the eviction or the limit had no effect.
const COLD_BYTES_PER_SECOND_MAX: f64 = 1.5 * DISK_BYTES_PER_SECOND as f64;
const READERS: usize = 6;
const COLD: &str = "cold";
const HOT: &str = "hot";
/// Writes the same amount to each partition. The disk needs 8.4 s to read it, which is longer than [`PRODUCER`] runs.
const FILL: Produce = Produce {
    shape: Shape { batch_records: 63, batches: READERS, ..Shape::ONE_KILOBYTE },
    partitions: READERS,
    connections: 1,
    in_flight: 4,
    requests: 2700,
    checked: true,
};
const PRODUCER: OpenLoop = OpenLoop {
    shape: Shape { acks: -1, ..Shape::ONE_KILOBYTE },
    partitions: 4,
    connections: 4,
    requests_per_second: 1000,
    duration: Duration::from_secs(8),
    warm_up: Duration::ZERO,
    checked: true,
};
const ALONE: OpenLoop =
    OpenLoop { duration: Duration::from_secs(5), warm_up: Duration::from_secs(1), ..PRODUCER };
const MEASURES: [Measure; 3] = [
    ("MB/s of all readers (floor: the disk)", Goal::AtLeastTimesFloor(0.9)),
    ("p99 ms of the producer alone", Goal::None),
    ("p99 ms of the producer beside the readers", Goal::AtMostOrTimesFloor(3.0, 3.0)),
];

pub(super) fn plain(bench: &mut Bench) -> anyhow::Result<()> {
    let floor = floor(&bench.data)?;
    bench.compare("six cold readers", &MEASURES, floor, |peer, data| {
        let volume = Volume::mount(data)?;
        let server = Server::start(peer, &volume.path)?;
        replay(peer, &volume, &server, Target::from(&server.address))
    })
}

pub(super) fn tls(bench: &mut Bench) -> anyhow::Result<()> {
    let (keys, floor) = (Keys::new()?, floor(&bench.data)?);
    let connector = keys.anonymous()?;
    bench.compare("six cold readers over TLS", &MEASURES, floor, |peer, data| {
        let volume = Volume::mount(data)?;
        let broker = SecuredBroker::start(peer, &volume.path, &keys.ca, &keys.node, "SSL")?;
        replay(peer, &volume, &broker.server, Target { address: &broker.address, tls: Some(&connector) })
    })
}

fn replay(peer: Peer, volume: &Volume, server: &Server, target: Target<'_>) -> anyhow::Result<[f64; 3]> {
    server.create_topic(COLD, READERS)?;
    server.create_topic(HOT, PRODUCER.partitions)?;
    let partition_bytes = FILL.run(&[&server.address], COLD)?.bytes / READERS as u64;
    let readers = Fetch { partitions: READERS, partition_bytes, checked: true };
    if peer == Peer::Kafka {
        // The JVM compiles its hot code.
        readers.run(target, COLD)?;
        ALONE.run(&[target], HOT)?;
    }
    rustix::fs::sync();
    let _limit = volume.limit(server.id(), DISK_BYTES_PER_SECOND)?;
    let alone = ALONE.run(&[target], HOT)?.p99;
    // As for the floor, the reads follow at once. A hypervisor can take back free memory, and its next use then stops a core.
    (0..READERS).try_for_each(|index| evict(&server.directory().join(format!("data/{COLD}-{index}"))))?;
    thread::scope(|scope| {
        let reading = scope.spawn(move || megabytes_per_second(readers, target));
        let beside = PRODUCER.run(&[target], HOT)?.p99;
        let rate = reading.join().ok().context("the readers panicked")??;
        Ok([rate, alone, beside])
    })
}

/// One process sends a cold file from start to end, while another process receives the producer's requests.
fn floor(data: &Path) -> anyhow::Result<[f64; 3]> {
    let volume = Volume::mount(data)?;
    let (reader, writer) =
        (Server::floor("sendfile", &volume.path)?, Server::floor("produce", &volume.path)?);
    evict(reader.directory())?;
    let _reader_limit = volume.limit(reader.id(), DISK_BYTES_PER_SECOND)?;
    let _writer_limit = volume.limit(writer.id(), DISK_BYTES_PER_SECOND)?;
    let fetch = Fetch { partitions: 1, partition_bytes: FILE_BYTES, checked: false };
    let duration = Duration::from_secs(FILE_BYTES / DISK_BYTES_PER_SECOND);
    let target = Target::from(&reader.address);
    thread::scope(|scope| {
        let reading = scope.spawn(move || megabytes_per_second(fetch, target));
        let beside = OpenLoop { duration, checked: false, ..PRODUCER }.run(&[&writer.address], HOT)?.p99;
        Ok([reading.join().ok().context("the reader panicked")??, ABSENT, beside])
    })
}

fn megabytes_per_second(readers: Fetch, target: Target<'_>) -> anyhow::Result<f64> {
    let started = Instant::now();
    let bytes = readers.run(target, COLD)?.bytes;
    let rate = bytes as f64 / started.elapsed().as_secs_f64();
    ensure!(
        rate <= COLD_BYTES_PER_SECOND_MAX,
        "read {rate:.0} bytes/s: the data was cached or the limit had no effect"
    );
    Ok(rate / 1e6)
}
