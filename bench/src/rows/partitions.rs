//! The cost of 10,000 partitions for one broker: descriptors, memory, idle CPU, and the start after a clean and an unclean end.

use std::thread;
use std::time::{Duration, Instant};

use milena_protocol::messages::MetadataRequest;

use super::Bench;
use super::cluster::idle_percent;
use crate::frames::Shape;
use crate::load::produce::Produce;
use crate::report::{ABSENT, Goal, Measure};
use crate::server::Server;
use crate::usage;

const TOPICS: usize = 10;
const PARTITIONS: usize = 1000;
const SETTLE: Duration = Duration::from_secs(8);
const IDLE: Duration = Duration::from_secs(30);
/// One request with one small batch for each partition of a topic.
pub(super) const WRITE: Produce = Produce {
    shape: Shape { record_bytes: 24, batches: PARTITIONS, acks: -1, ..Shape::ONE_KILOBYTE },
    partitions: PARTITIONS,
    connections: 1,
    in_flight: 1,
    requests: 1,
    checked: true,
};
const MEASURES: [Measure; 14] = [
    ("s to create the topics", Goal::None),
    ("s to write one batch to each partition", Goal::None),
    ("descriptors", Goal::AtMost(500.0)),
    ("resident memory, MiB", Goal::AtMost(150.0)),
    ("idle CPU, %", Goal::AtMost(1.0)),
    ("s for a clean shutdown", Goal::None),
    ("s to start after it", Goal::AtMost(1.0)),
    ("CPU s to start after it", Goal::None),
    ("resident memory after that start, MiB", Goal::AtMost(150.0)),
    ("s to start after a kill", Goal::AtMost(5.0)),
    ("CPU s to start after a kill", Goal::None),
    ("descriptors at the end", Goal::AtMost(500.0)),
    ("resident memory at the end, MiB", Goal::AtMost(150.0)),
    ("idle CPU at the end, %", Goal::AtMost(1.0)),
];

pub(super) fn partitions(bench: &mut Bench) -> anyhow::Result<()> {
    let mut ended = Vec::new();
    let result = bench.compare("10,000 partitions", &MEASURES, [ABSENT; 14], |peer, data| {
        let mut server = Server::start(peer, data)?;
        let values = measure(&mut server);
        ended.push(server.kill());
        values
    });
    bench.ended.append(&mut ended);
    result
}

fn measure(server: &mut Server) -> anyhow::Result<[f64; 14]> {
    let topics = || (0..TOPICS).map(|number| format!("fleet.positions.{number}"));
    let write =
        |server: &Server| topics().try_for_each(|topic| WRITE.run(&[&server.address], &topic).map(drop));
    let created = seconds(|| topics().try_for_each(|topic| server.create_topic(&topic, PARTITIONS)))?;
    let written = seconds(|| write(server))?;
    let first = idle(server)?;
    let stopped = seconds(|| server.stop())?;
    let (clean, memory) = (restart(server)?, server.resident_mib()?);
    write(server)?;
    let unclean = restart(server)?;
    write(server)?;
    let values: [&[f64]; 7] =
        [&[created, written], &first, &[stopped], &clean, &[memory], &unclean, &idle(server)?];
    Ok(values.concat().as_slice().try_into()?)
}

fn seconds(work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<f64> {
    let started = Instant::now();
    work().map(|()| started.elapsed().as_secs_f64())
}

/// Returns the descriptors, the resident MiB and the idle CPU in percent.
fn idle(server: &Server) -> anyhow::Result<[f64; 3]> {
    let (descriptors, memory) = (usage::descriptors(server.id())?, server.resident_mib()?);
    thread::sleep(SETTLE);
    Ok([descriptors, memory, idle_percent(server.broker()?, IDLE)?])
}

/// Returns the elapsed seconds and the CPU seconds until the response to a Metadata request for all topics.
fn restart(server: &mut Server) -> anyhow::Result<[f64; 2]> {
    server.restart()?;
    let request = MetadataRequest { topics: None, ..Default::default() };
    let listed = seconds(|| Ok(server.broker()?.node(1).send(12, &request).map(drop)?))?;
    Ok([server.started_in.as_secs_f64() + listed, server.cpu_seconds()?])
}
