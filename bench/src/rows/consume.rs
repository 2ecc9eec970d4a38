//! Measures consuming, with the native load generator and with Kafka's ConsumerPerformance.

use super::{Bench, GIB, Sample, Work, measure};
use crate::frames::Shape;
use crate::load::fetch::Fetch;
use crate::load::produce::Produce;
use crate::meter::Meter;
use crate::report::{ABSENT, Goal};
use crate::server::Server;
use crate::{tools, usage};

const PARTITIONS: usize = 4;
/// The size of the topic for the native reader, and how many times it reads the whole topic.
const NATIVE_BYTES: u64 = 128 << 20;
const PASSES: u64 = 4;
/// The size of the topic for ConsumerPerformance, whose JVM needs time to warm up.
const TOOL_BYTES: u64 = 1500 << 20;
const RATE: (&str, Goal) = ("MB/s", Goal::AtLeastTimesKafka(1.0));

pub(super) fn one_kilobyte(bench: &mut Bench) -> anyhow::Result<()> {
    native(bench, "consume 1 KB", Shape::new(1024, 64 << 10), Goal::AtMost(0.5))
}

pub(super) fn hundred_kilobytes(bench: &mut Bench) -> anyhow::Result<()> {
    native(bench, "consume 100 KB", Shape::new(100_000, 1), Goal::AtMost(0.4))
}

pub(super) fn perf_one_kilobyte(bench: &mut Bench) -> anyhow::Result<()> {
    perf(bench, "ConsumerPerformance 1 KB", Shape::new(1024, 64 << 10), Goal::AtMost(0.5))
}

pub(super) fn perf_hundred_kilobytes(bench: &mut Bench) -> anyhow::Result<()> {
    perf(bench, "ConsumerPerformance 100 KB", Shape::new(100_000, 1), Goal::AtMost(0.4))
}

/// Returns the load that writes about `bytes` bytes.
fn fill(shape: Shape, bytes: u64) -> Produce {
    let load =
        Produce { shape, partitions: PARTITIONS, connections: 4, in_flight: 4, requests: 0, checked: true };
    Produce { requests: bytes / load.frame_bytes(), ..load }
}

fn native(bench: &mut Bench, name: &str, shape: Shape, cpu: Goal) -> anyhow::Result<()> {
    let meter = bench.meter;
    let read = |server: &Server, topic: &str, checked: bool| {
        let partition_bytes = NATIVE_BYTES * PASSES / PARTITIONS as u64;
        let fetch = Fetch { partitions: PARTITIONS, partition_bytes, checked };
        let (totals, cost) = meter.measure(server.id(), || fetch.run(&server.address, topic))?;
        let units = totals.bytes as f64 / GIB;
        anyhow::Ok(Sample { rate: units * 1024.0 / cost.seconds, units, cost })
    };
    let write =
        |broker: &Server, topic: &str| fill(shape, NATIVE_BYTES).run(&[&broker.address], topic).map(drop);
    let results = bench.sample(PARTITIONS, write, |broker, topic| read(broker, topic, true))?;
    let floor = |mode: &str| read(&Server::floor(mode, &bench.data)?, "floor", false);
    let sendfile = (!bench.has_baseline()).then(|| floor("sendfile")).transpose()?;
    let pread = (sendfile.is_some() && meter == Meter::Clock).then(|| floor("pread")).transpose()?;
    bench.record_work(&Work { name, rate: RATE, unit: "GiB", cpu }, &results, sendfile);
    if let Some(pread) = pread {
        let (label, cpu) = (format!("{name}: CPU s per GiB (floor: pread)"), Sample::cpu_seconds_per_unit);
        bench.record(&label, &results, Some(cpu(&pread)), cpu, Goal::None);
    }
    Ok(())
}

fn perf(bench: &mut Bench, name: &str, shape: Shape, cpu: Goal) -> anyhow::Result<()> {
    let results = bench.each(PARTITIONS, |broker, topic| {
        let totals = fill(shape, TOOL_BYTES).run(&[&broker.address], topic)?;
        let disk_bytes = || usage::field(format!("/proc/{}/io", broker.id()), "read_bytes:");
        let before = disk_bytes()?;
        let ([rate, with_join], cost) =
            measure(broker, || tools::consumer_performance(&broker.address, topic, totals.records))?;
        let from_disk = (disk_bytes()? - before) / totals.bytes as f64;
        Ok([rate, with_join, cost.cpu_seconds / (totals.bytes as f64 / GIB), 100.0 * from_disk])
    })?;
    // Some hosts evict the page cache although memory is free.
    let measures =
        [RATE, ("with the join, MB/s", RATE.1), ("CPU s per GiB", cpu), ("% read from disk", Goal::None)];
    bench.record_measures(name, &measures, &results, [ABSENT; 4]);
    Ok(())
}
