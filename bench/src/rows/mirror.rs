//! Milena's mirror beside MirrorMaker 2, which takes the column of Kafka.
//!
//! Both copy one topic from a Milena broker to another, so that only the program that copies differs.

mod cutover;
mod mirror_maker;
mod progress;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
use milena_client::{Admin, Options};
use milena_protocol::messages::create_topics::{CreatableReplicaAssignment, CreatableTopic};

use super::Bench;
use crate::cluster::{Cluster, wait_for};
use crate::frames::Shape;
use crate::load::block_on;
use crate::load::open_loop::OpenLoop;
use crate::load::produce::Produce;
use crate::report::{ABSENT, Goal, Measure};
use crate::server::{Peer, Server, leaders, touch_memory};
use crate::usage;

const MIRROR: &str = "bench";
const TOPIC: &str = "mirrored";
const PARTITIONS: usize = 12;
/// Batches of 64 KiB.
const LARGE: Shape = Shape { batch_records: 63, acks: -1, ..Shape::ONE_KILOBYTE };
const BACKLOG_BYTES: u64 = 3 << 30;
const BACKLOG: Produce = Produce {
    shape: LARGE,
    partitions: PARTITIONS,
    connections: PARTITIONS,
    in_flight: 4,
    requests: BACKLOG_BYTES >> 16,
    checked: true,
};
/// 10,000 records per second, ten per request.
const LIGHT: OpenLoop = OpenLoop {
    shape: Shape { batch_records: 10, ..LARGE },
    partitions: PARTITIONS,
    connections: PARTITIONS,
    requests_per_second: 1000,
    duration: Duration::from_secs(15),
    warm_up: Duration::from_secs(5),
    checked: true,
};
/// The duration of the load on a follower, and of the load at 80 % of its rate.
const HEAVY_DURATION: Duration = Duration::from_secs(8);
const MEASURES: [Measure; 5] = [
    ("copy of a backlog, records/s", Goal::AtLeastTimesKafka(3.0)),
    ("peak resident memory, MiB", Goal::AtMostTimesKafka(0.1)),
    ("lag at 10k/s, p99 ms", Goal::AtMost(1000.0)),
    ("lag at 80 % of a follower's rate, p99 ms", Goal::AtMost(1000.0)),
    ("writes to the source in that time, records/s (floor: a follower)", Goal::AtLeastTimesFloor(0.75)),
];

pub(super) fn mirror(bench: &mut Bench) -> anyhow::Result<()> {
    let follower = follower_rate(&bench.data).context("measure a follower")?;
    let heavy = OpenLoop {
        shape: LARGE,
        requests_per_second: (0.8 * follower / LARGE.batch_records as f64).ceil() as u64,
        duration: HEAVY_DURATION,
        warm_up: Duration::from_secs(1),
        ..LIGHT
    };
    let floor = [ABSENT, ABSENT, ABSENT, ABSENT, follower];
    let label = "mirror of 1 KB records (Kafka is MirrorMaker 2)";
    let copied = bench.compare(label, &MEASURES, floor, |peer, data| copy(peer, data, heavy));
    let label = "mirror of 1,000 partitions x 3";
    let promoted = bench.compare(label, &cutover::MEASURES, [ABSENT; 2], cutover::measure);
    copied.and(promoted)
}

/// Returns the records per second that a leader with one follower acknowledges with `acks=all`.
fn follower_rate(data: &Path) -> anyhow::Result<f64> {
    let cluster = Cluster::start(Peer::Milena, data)?;
    let assign = |partition_index| CreatableReplicaAssignment { partition_index, broker_ids: vec![1, 2] };
    let topic = CreatableTopic {
        name: TOPIC.into(),
        num_partitions: -1,
        replication_factor: -1,
        assignments: (0..PARTITIONS as i32).map(assign).collect(),
        configs: Vec::new(),
    };
    cluster.request_topic(topic)?;
    let leader = cluster.address(1);
    await_topic(leader)?;
    let step = Produce { requests: 1 << 12, ..BACKLOG };
    step.run(&[leader], TOPIC)?;
    prepare_cache(data)?;
    let (started, mut records) = (Instant::now(), 0_u64);
    while started.elapsed() < HEAVY_DURATION {
        records += step.run(&[leader], TOPIC)?.records;
    }
    Ok(records as f64 / started.elapsed().as_secs_f64())
}

fn copy(peer: Peer, data: &Path, heavy: OpenLoop) -> anyhow::Result<[f64; 5]> {
    let source = Server::start(Peer::Milena, data)?;
    let target = Server::start(if peer == Peer::Kafka { Peer::Milena } else { peer }, data)?;
    source.create_topic(TOPIC, PARTITIONS)?;
    let records = BACKLOG.run(&[source.address.as_str()], TOPIC)?.records;
    prepare_cache(data)?;
    // The process is that of the program that copies.
    let measure = |process: u32| {
        await_topic(&target.address)?;
        let rate = progress::copy_rate(&target.address, records)?;
        rustix::fs::sync();
        let light = progress::lag(LIGHT, &source.address, &target.address)?;
        prepare_cache(data)?;
        let heavy = progress::lag(heavy, &source.address, &target.address)?;
        let memory = usage::peak_mib(process)?;
        anyhow::Ok([rate, memory, light.p99_ms, heavy.p99_ms, heavy.records_per_second])
    };
    if peer == Peer::Kafka {
        let process = mirror_maker::start(&source, &target)?;
        measure(process.id()).with_context(|| format!("MirrorMaker printed {:?}", process.lines()))
    } else {
        create_mirror(&source.address, &target.address)?;
        measure(target.id())
    }
}

fn prepare_cache(data: &Path) -> anyhow::Result<()> {
    rustix::fs::sync();
    touch_memory(data, BACKLOG_BYTES)
}

fn await_topic(address: &str) -> anyhow::Result<()> {
    wait_for("the leaders of the topic", || {
        (leaders(address, TOPIC, PARTITIONS).ok()? == PARTITIONS).then_some(())
    })
}

fn create_mirror(source: &str, target: &str) -> anyhow::Result<()> {
    let settings = BTreeMap::from([("bootstrap.servers".to_owned(), source.to_owned())]);
    block_on(admin(target).check_mirror(MIRROR, &settings))??;
    block_on(admin(target).set_mirror(MIRROR, &settings))??;
    Ok(())
}

/// Returns a client for one call of [`block_on`], which closes its connections.
fn admin(address: &str) -> Admin {
    Admin::new([address.to_owned()], Options::default())
}
