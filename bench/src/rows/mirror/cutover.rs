//! The time from a request for a promotion or a failover until every partition of the copy accepts writes.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, ensure};
use milena_protocol::PartitionIndex;
use milena_protocol::messages::describe_mirrors::DescribedTopic;
use milena_tests::{frame, within};

use super::{TOPIC, admin, create_mirror};
use crate::cluster::{Cluster, Setup, WAIT_TIMEOUT, wait_for};
use crate::frames::{ProduceFrame, Shape};
use crate::load::block_on;
use crate::report::{ABSENT, Goal, Measure};
use crate::server::{Peer, Server};

pub(super) const MEASURES: [Measure; 2] =
    [("promotion, s", Goal::AtMost(15.0)), ("failover from a killed source, s", Goal::AtMost(5.0))];
const PARTITIONS: usize = 1000;
const GROUP: &str = "readers";

pub(super) fn measure(peer: Peer, data: &Path) -> anyhow::Result<[f64; 2]> {
    // The copies of MirrorMaker are always writable.
    if peer == Peer::Kafka {
        return Ok([ABSENT; 2]);
    }
    let source = start_source(data)?;
    let target = start_target(peer, data, &source)?;
    let started = Instant::now();
    block_on(admin(target.address(1)).promote_topics(&[TOPIC], WAIT_TIMEOUT))??;
    await_writable(&target)?;
    let promotion = started.elapsed();
    // A deletion of these files would slow down the next cluster.
    let _target_files = target.end();

    let target = start_target(peer, data, &source)?;
    let _source_files = source.kill();
    let started = Instant::now();
    block_on(admin(target.address(1)).fail_over_topics(&[TOPIC]))??;
    await_writable(&target)?;
    Ok([promotion.as_secs_f64(), started.elapsed().as_secs_f64()])
}

/// Starts a broker with one record and one group offset in each partition.
fn start_source(data: &Path) -> anyhow::Result<Server> {
    let source = Server::start(Peer::Milena, data)?;
    source.create_topic(TOPIC, PARTITIONS)?;
    ensure!(write(&source.address)? == PARTITIONS, "the source rejected records");
    let offsets: BTreeMap<_, _> =
        (0..PARTITIONS as i32).map(|index| ((TOPIC.to_owned(), PartitionIndex(index)), 1)).collect();
    wait_for("the group offsets of the source", || {
        block_on(admin(&source.address).alter_group_offsets(GROUP, &offsets)).ok()?.ok()?;
        has_offsets(&source.address).then_some(())
    })?;
    Ok(source)
}

/// Starts a cluster and waits until its copy is complete.
fn start_target(peer: Peer, data: &Path, source: &Server) -> anyhow::Result<Cluster> {
    let target = Cluster::start_with(peer, data, Setup::default(), |_| {
        "default.replication.factor=3\nmin.insync.replicas=2\n".to_owned()
    })?;
    let address = target.address(1);
    create_mirror(&source.address, address)?;
    await_described(&target, |topic| {
        topic.partitions.iter().filter(|it| it.end.0 == 1).count() == PARTITIONS
    })?;
    wait_for("the group offsets of the copy", || has_offsets(address).then_some(()))?;
    target.await_in_sync(TOPIC)?;
    rustix::fs::sync();
    Ok(target)
}

fn has_offsets(address: &str) -> bool {
    let result = block_on(admin(address).group_offsets(GROUP));
    matches!(result, Ok(Ok(offsets)) if offsets.values().filter(|it| it.offset.0 == 1).count() == PARTITIONS)
}

fn await_described(target: &Cluster, is_ready: impl Fn(&DescribedTopic) -> bool) -> anyhow::Result<()> {
    let mut last = None;
    let ready = within(WAIT_TIMEOUT, || {
        let mirror = block_on(admin(target.address(1)).describe_mirrors(None)).ok()?.ok()?.pop()?;
        let topic = mirror.topics.first();
        last = Some((mirror.error.clone(), topic.map(|it| (it.state.clone(), it.error.clone()))));
        is_ready(topic?).then_some(())
    });
    ready.with_context(|| format!("the mirror is not ready after {WAIT_TIMEOUT:?}: {last:?}"))
}

fn await_writable(target: &Cluster) -> anyhow::Result<()> {
    await_described(target, |topic| &*topic.state == "promoted")?;
    wait_for("a write to every partition", || {
        let accepted = target.nodes().iter().map(|node| write(&node.bootstrap()).ok());
        (accepted.sum::<Option<usize>>()? == PARTITIONS).then_some(())
    })
}

/// Sends a record for each partition to one broker, and returns how many it accepts.
fn write(address: &str) -> anyhow::Result<usize> {
    let shape = Shape { batches: PARTITIONS, acks: -1, ..Shape::ONE_KILOBYTE };
    let mut stream = frame::connect(address)?;
    stream.write_all(&ProduceFrame::new(TOPIC, 0, PARTITIONS, &shape)?.bytes)?;
    ProduceFrame::accepted(frame::read_frame(&mut stream)?)
}
