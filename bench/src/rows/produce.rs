//! Measures producing, with the native load generator and with Kafka's ProducerPerformance.

use milena_protocol::records::Compression;

use super::{Bench, GIB, Sample, Work, measure};
use crate::frames::Shape;
use crate::load::Totals;
use crate::load::produce::Produce;
use crate::report::{ABSENT, Goal};
use crate::server::Server;
use crate::tools;

/// The warm-up sends the number of requests divided by this value, so that the logs and buffers exist.
const WARM_UP_PART: u64 = 3;
/// Base settings for most rows. Each row sets its shape and number of requests.
pub(super) const LOAD: Produce = Produce {
    shape: Shape::ONE_KILOBYTE,
    partitions: 4,
    connections: 8,
    in_flight: 4,
    requests: 0,
    checked: true,
};

/// The unit of work by which CPU time is divided.
#[derive(Debug, Clone, Copy)]
enum Per {
    Gib,
    MillionRecords,
    MillionBatches,
}

impl Per {
    fn name(self) -> &'static str {
        match self {
            Self::Gib => "GiB",
            Self::MillionRecords => "million records",
            Self::MillionBatches => "million batches",
        }
    }

    fn units(self, totals: &Totals, load: &Produce) -> f64 {
        match self {
            Self::Gib => totals.bytes as f64 / GIB,
            Self::MillionRecords => totals.records as f64 / 1e6,
            Self::MillionBatches => (totals.requests * load.shape.batches as u64) as f64 / 1e6,
        }
    }
}

/// A row that uses the native load generator.
struct Native {
    name: &'static str,
    load: Produce,
    per: Per,
    rate: Goal,
    cpu: Goal,
}

pub(super) fn one_kilobyte(bench: &mut Bench) -> anyhow::Result<()> {
    let shape = Shape::new(1024, 64 << 10);
    let load = Produce { shape, requests: 4096, ..LOAD };
    let (rate, cpu) = (Goal::AtLeastTimesKafka(3.0), Goal::AtMostTimesFloor(1.3));
    native(bench, &Native { name: "produce 1 KB, batches of 64 KiB", load, per: Per::Gib, rate, cpu })
}

pub(super) fn hundred_bytes(bench: &mut Bench) -> anyhow::Result<()> {
    let load = Produce { shape: Shape::new(100, 64 << 10), requests: 4096, ..LOAD };
    let (rate, cpu) = (Goal::None, Goal::AtMost(2.0));
    native(bench, &Native { name: "produce 100 B, batches of 64 KiB", load, per: Per::Gib, rate, cpu })
}

pub(super) fn hundred_kilobytes(bench: &mut Bench) -> anyhow::Result<()> {
    let load = Produce { shape: Shape::new(100_000, 1), requests: 4000, ..LOAD };
    let (rate, cpu) = (Goal::None, Goal::AtMostTimesFloor(1.5));
    native(bench, &Native { name: "produce 100 KB", load, per: Per::Gib, rate, cpu })
}

pub(super) fn zstd(bench: &mut Bench) -> anyhow::Result<()> {
    let shape = Shape { compression: Compression::Zstd, ..Shape::new(1024, 64 << 10) };
    let load = Produce { shape, requests: 4000, ..LOAD };
    let (rate, cpu) = (Goal::None, Goal::AtMost(1.5));
    native(bench, &Native { name: "produce 1 KB, zstd", load, per: Per::MillionRecords, rate, cpu })
}

pub(super) fn small_batches(bench: &mut Bench) -> anyhow::Result<()> {
    let shape = Shape { batches: 10, ..Shape::new(1400, 1) };
    let load = Produce { shape, partitions: 10, requests: 12_000, ..LOAD };
    let (name, per) = ("produce batches of 1.5 KB, ten a request", Per::MillionBatches);
    native(bench, &Native { name, load, per, rate: Goal::None, cpu: Goal::AtMost(2.5) })
}

pub(super) fn many_producers(bench: &mut Bench) -> anyhow::Result<()> {
    let shape = Shape { keyed: true, batch_records: 10, ..Shape::new(100, 1) };
    let load = Produce { shape, partitions: 10, connections: 400, in_flight: 1, requests: 40_000, ..LOAD };
    let (name, per) = ("400 producers, ten keyed records of 100 B a request", Per::MillionBatches);
    native(bench, &Native { name, load, per, rate: Goal::None, cpu: Goal::None })
}

fn native(bench: &mut Bench, row: &Native) -> anyhow::Result<()> {
    let meter = bench.meter;
    let loads_at_once = if bench.has_baseline() { 2 } else { 1 };
    let warm_up = |server: &Server, topic: &str, load: Produce| {
        Produce { requests: load.requests / WARM_UP_PART, ..load }.run(&[&server.address], topic)?;
        server.touch_memory(loads_at_once * load.requests * load.frame_bytes())
    };
    let run = |server: &Server, topic: &str, load: Produce| {
        let (totals, cost) = meter.measure(server.id(), || load.run(&[&server.address], topic))?;
        anyhow::Ok(Sample {
            rate: totals.records as f64 / cost.seconds,
            units: row.per.units(&totals, &load),
            cost,
        })
    };
    let results = bench.sample(
        row.load.partitions,
        |broker, topic| warm_up(broker, topic, row.load),
        |broker, topic| run(broker, topic, row.load),
    )?;
    let floor = (!bench.has_baseline()).then(|| {
        // A broker writes each batch of a request to a different file.
        let floor =
            Server::floor_with("produce", &bench.data, &["--files", &row.load.shape.batches.to_string()])?;
        let load = Produce { checked: false, ..row.load };
        warm_up(&floor, "floor", load)?;
        run(&floor, "floor", load)
    });
    let work = Work { name: row.name, rate: ("records/s", row.rate), unit: row.per.name(), cpu: row.cpu };
    bench.record_work(&work, &results, floor.transpose()?);
    Ok(())
}

pub(super) fn perf_one_kilobyte(bench: &mut Bench) -> anyhow::Result<()> {
    perf(bench, "1 KB", 1_000_000, 1024)
}

pub(super) fn perf_hundred_bytes(bench: &mut Bench) -> anyhow::Result<()> {
    perf(bench, "100 B", 5_000_000, 100)
}

pub(super) fn perf_hundred_kilobytes(bench: &mut Bench) -> anyhow::Result<()> {
    perf(bench, "100 KB", 12_000, 100_000)
}

/// Runs ProducerPerformance with batches of 64 KiB and `acks=1`.
fn perf(bench: &mut Bench, size: &str, records: u64, record_bytes: usize) -> anyhow::Result<()> {
    let client = ["acks=1", "batch.size=65536"];
    let results = bench.each(1, |broker, topic| {
        broker.touch_memory(records * record_bytes as u64)?;
        let produce = || tools::producer_performance(&broker.address, topic, records, record_bytes, &client);
        let (rate, cost) = measure(broker, produce)?;
        Ok([rate, cost.cpu_seconds / (records as f64 * record_bytes as f64 / GIB)])
    })?;
    let measures = [("records/s", Goal::AtLeastTimesKafka(1.0)), ("CPU s per GiB", Goal::None)];
    bench.record_measures(&format!("ProducerPerformance {size}"), &measures, &results, [ABSENT; 2]);
    Ok(())
}
