//! Measures produce latency with `acks=all`, and end-to-end latency from producer to consumer.

use std::time::Duration;

use super::Bench;
use crate::frames::Shape;
use crate::load::open_loop::OpenLoop;
use crate::report::{ABSENT, Goal};
use crate::server::Server;
use crate::tools;

const PARTITIONS: usize = 4;
const THIRD: Goal = Goal::AtMostTimesKafka(1.0 / 3.0);
/// 20,000 records of 1 KB per second, ten per request.
pub(super) const OPEN_LOOP: OpenLoop = OpenLoop {
    shape: Shape { batch_records: 10, acks: -1, ..Shape::ONE_KILOBYTE },
    partitions: PARTITIONS,
    connections: 10,
    requests_per_second: 2000,
    duration: Duration::from_secs(60),
    warm_up: Duration::from_secs(10),
    checked: true,
};
/// The first records are slow, because the client and broker JVMs are still cold.
const END_TO_END_RECORDS: u64 = 20_000;

pub(super) fn open_loop(bench: &mut Bench) -> anyhow::Result<()> {
    let run = |server: &Server, topic: &str, checked: bool| {
        let latency = OpenLoop { checked, ..OPEN_LOOP }.run(&[&server.address], topic)?;
        anyhow::Ok([latency.p50, latency.p99, latency.p999])
    };
    let results = bench.each(PARTITIONS, |broker, topic| run(broker, topic, true))?;
    let floor = run(&Server::floor("produce", &bench.data)?, "floor", false)?;
    let measures = ["p50 ms", "p99 ms", "p99.9 ms"].map(|name| (name, THIRD));
    bench.record_measures("produce 20k/s of 1 KB, acks=all, open loop", &measures, &results, floor);
    Ok(())
}

pub(super) fn end_to_end(bench: &mut Bench) -> anyhow::Result<()> {
    let results = bench
        .each(1, |broker, topic| tools::end_to_end_latency(&broker.address, topic, END_TO_END_RECORDS))?;
    let measures = [("mean ms", THIRD), ("p99.9 ms", THIRD)];
    bench.record_measures("EndToEndLatency, acks=all", &measures, &results, [ABSENT; 2]);
    Ok(())
}
