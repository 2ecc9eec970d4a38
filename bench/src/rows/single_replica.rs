//! One broker with default settings and `acks=all`. Milena syncs before it responds, and Kafka does not.

use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use super::{Bench, GIB, measure};
use crate::frames::Shape;
use crate::load::open_loop::OpenLoop;
use crate::report::{ABSENT, Goal, Measure};
use crate::server::Server;
use crate::tools;

const RECORDS: u64 = 1_000_000;
const RECORD_BYTES: usize = 1024;
/// The producer's default `batch.size` times its default number of requests in flight.
const IN_FLIGHT_BYTES: usize = 5 * (16 << 10);
const DISK_SYNCS: usize = 2_000;
const SINGLE_SENDS: OpenLoop = OpenLoop {
    shape: Shape { acks: -1, ..Shape::ONE_KILOBYTE },
    partitions: 1,
    connections: 1,
    requests_per_second: 500,
    duration: Duration::from_secs(5),
    warm_up: Duration::from_secs(1),
    checked: true,
};
const MEASURES: [Measure; 6] = [
    ("ProducerPerformance, records/s", Goal::AtLeastTimesKafka(1.0)),
    ("ProducerPerformance, CPU s per GiB", Goal::None),
    ("single sends, p50 ms", Goal::AtMostTimesFloor(1.5)),
    ("single sends, p99 ms", Goal::None),
    ("disk alone, append and sync of one record, mean ms", Goal::None),
    ("disk alone, one sync for five full batches, records/s", Goal::None),
];

pub(super) fn single_replica(bench: &mut Bench) -> anyhow::Result<()> {
    let server = Server::floor_with("replica", &bench.data, &["--sync"])?;
    let sends = OpenLoop { checked: false, ..SINGLE_SENDS }.run(&[&server.address], "floor")?;
    let sync_ms = 1e3 * sync_seconds(&bench.data, RECORD_BYTES)?;
    let disk_rate = (IN_FLIGHT_BYTES / RECORD_BYTES) as f64 / sync_seconds(&bench.data, IN_FLIGHT_BYTES)?;
    let floor = [ABSENT, ABSENT, sends.p50, sends.p99, sync_ms, disk_rate];
    bench.compare("single replica, defaults, 1 KB", &MEASURES, floor, |peer, data| {
        let broker =
            Server::start_with(peer, data, &[], |_| "log.flush.single.replica.enable=true\n".to_owned())?;
        let produce =
            |topic| tools::producer_performance(&broker.address, topic, RECORDS, RECORD_BYTES, &["acks=all"]);
        ["warm-up", "rate", "sends"].into_iter().try_for_each(|topic| broker.create_topic(topic, 1))?;
        // The JVM compiles its hot code.
        produce("warm-up")?;
        broker.touch_memory(RECORDS * RECORD_BYTES as u64)?;
        let (rate, cost) = measure(&broker, || produce("rate"))?;
        rustix::fs::sync();
        let sends = SINGLE_SENDS.run(&[&broker.address], "sends")?;
        let gib = RECORDS as f64 * RECORD_BYTES as f64 / GIB;
        Ok([rate, cost.cpu_seconds / gib, sends.p50, sends.p99, ABSENT, ABSENT])
    })
}

/// Returns the mean time to append `bytes` bytes to a file and sync it.
fn sync_seconds(data: &Path, bytes: usize) -> anyhow::Result<f64> {
    let (mut file, part, started) = (tempfile::tempfile_in(data)?, vec![1; bytes], Instant::now());
    for _ in 0..DISK_SYNCS {
        file.write_all(&part)?;
        file.sync_data()?;
    }
    Ok(started.elapsed().as_secs_f64() / DISK_SYNCS as f64)
}
