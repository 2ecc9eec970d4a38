//! The cost of the scrubber at its default rate. One broker runs with and without it, in the order A B B A.

use std::thread;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use milena_protocol::messages::IncrementalAlterConfigsRequest;
use milena_protocol::messages::incremental_alter_configs::{AlterConfigsResource, AlterableConfig};

use super::cluster::idle_percent;
use super::partitions::WRITE;
use super::produce::LOAD;
use super::{Bench, GIB, measure};
use crate::cluster::wait_for;
use crate::frames::Shape;
use crate::load::produce::Produce;
use crate::report::{ABSENT, Goal};
use crate::server::{Peer, Server};

const RATE: u64 = 4 << 20;
const PRODUCE_PAIRS: usize = 20;
const IDLE_PAIRS: usize = 4;
const IDLE_TOPICS: usize = 100;
const IDLE: Duration = Duration::from_secs(10);
/// A new rate is applied to each partition, and that work must not count.
const SETTLE: Duration = Duration::from_secs(2);

pub(super) fn produce(bench: &mut Bench) -> anyhow::Result<()> {
    let load = Produce { shape: Shape::new(1024, 64 << 10), requests: 4096, ..LOAD };
    let server =
        Server::start_with(Peer::Milena, &bench.data, &[], |_| "log.segment.delete.delay.ms=0\n".to_owned())?;
    server.create_topic("old", load.partitions)?;
    Produce { requests: 4 * load.requests, ..load }.run(&[&server.address], "old")?;
    compare(bench, &server, "produce 1 KB, CPU s per GiB", PRODUCE_PAIRS, |round| {
        let topic = format!("new.{round}");
        server.create_topic(&topic, load.partitions)?;
        server.touch_memory(load.requests * load.frame_bytes())?;
        let (totals, cost) = measure(&server, || load.run(&[&server.address], &topic))?;
        server.delete_topic(&topic).map(|()| cost.cpu_seconds * GIB / totals.bytes as f64)
    })
}

pub(super) fn idle(bench: &mut Bench) -> anyhow::Result<()> {
    let server = Server::start(Peer::Milena, &bench.data)?;
    for topic in (0..IDLE_TOPICS).map(|it| format!("idle.{it}")) {
        server.create_topic(&topic, WRITE.partitions)?;
        WRITE.run(&[&server.address], &topic)?;
    }
    compare(bench, &server, "100,000 idle partitions, CPU %", IDLE_PAIRS, |_| {
        thread::sleep(SETTLE);
        idle_percent(server.broker()?, IDLE)
    })
}

fn compare(
    bench: &mut Bench,
    server: &Server,
    label: &str,
    pairs: usize,
    cost: impl Fn(usize) -> anyhow::Result<f64>,
) -> anyhow::Result<()> {
    // A higher rate shortens the pause before the first pass.
    set_rate(server, 16 * RATE)?;
    let before = wait_for("the scrubber", || scrubbed_bytes(server).ok().filter(|it| *it > 0))?;
    for pair in 0..pairs {
        let mut costs = [0.0; 2];
        for index in [pair % 2, 1 - pair % 2] {
            set_rate(server, index as u64 * RATE)?;
            costs[index] = cost(2 * pair + index)?;
        }
        let measures = [("without the scrubber", Goal::None), ("with it", Goal::None), ("ratio", Goal::None)];
        bench.record_measures(
            label,
            &measures,
            &[(Peer::Milena, [costs[0], costs[1], costs[1] / costs[0]])],
            [ABSENT; 3],
        );
    }
    ensure!(scrubbed_bytes(server)? > before, "the scrubber has not run");
    Ok(())
}

fn scrubbed_bytes(server: &Server) -> anyhow::Result<u64> {
    let (_, page) = server.broker()?.node(1).page("/metrics")?;
    Ok(page
        .lines()
        .find_map(|it| it.strip_prefix("milena_log_scrubbed_bytes_total "))
        .context("the metric is missing")?
        .parse()?)
}

fn set_rate(server: &Server, rate: u64) -> anyhow::Result<()> {
    let (name, value) = ("log.scrub.bytes.per.second".into(), Some(rate.to_string().into()));
    let configs = vec![AlterableConfig { name, config_operation: 0, value }];
    let resources = vec![AlterConfigsResource { resource_type: 4, resource_name: "".into(), configs }];
    let response = server
        .broker()?
        .node(1)
        .send(1, &IncrementalAlterConfigsRequest { resources, validate_only: false })?;
    ensure!(response.responses.iter().all(|it| it.error_code == 0), "{response:?}");
    Ok(())
}
