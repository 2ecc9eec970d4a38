//! Groups: rebalances of classic groups and consumer groups, the rate of a share group, and the cost of many members.
//!
//! franz-go is the client of the first two (`tests/clients/go/measure_groups.go`).

use std::net::TcpStream;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use milena_protocol::messages::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest as Heartbeat, RequestTopicPartitions,
};
use milena_protocol::messages::incremental_alter_configs::{AlterConfigsResource, AlterableConfig};
use milena_protocol::messages::{FindCoordinatorRequest, IncrementalAlterConfigsRequest, ListGroupsRequest};
use milena_tests::{frame, paths, within};

use super::process::MIB;
use super::{Bench, measure};
use crate::report::Goal;
use crate::server::Server;

const GROUPS: usize = 1_000;
const MEMBERS: usize = 10 * GROUPS;
/// Connections that carry the heartbeats of those members.
const CONNECTIONS: usize = 50;
const PATIENCE: Duration = Duration::from_secs(120);

fn run<const N: usize>(
    server: &Server,
    topic: &str,
    protocol: &str,
    [members, partitions]: [usize; 2],
) -> anyhow::Result<[f64; N]> {
    let mut program = Command::new(paths::cache().join("clients/franz"));
    program.args([
        &server.address,
        topic,
        "measure-group",
        protocol,
        &members.to_string(),
        &partitions.to_string(),
    ]);
    let printed = milena_tests::java::run(program, "")?;
    let numbers: Vec<f64> = printed.split_whitespace().filter_map(|word| word.parse().ok()).collect();
    numbers.try_into().ok().with_context(|| format!("{N} numbers, not {printed}"))
}

fn tell_all<const N: usize>(
    bench: &mut Bench,
    what: &str,
    measures: [&str; N],
    results: &[(crate::server::Peer, [f64; N])],
) {
    for (place, name) in measures.into_iter().enumerate() {
        bench.tell(&format!("{what}: {name}"), results, None, (|all: &[f64; N]| all[place], Goal::None));
    }
}

/// A member starts, then another one dies without a word. Sessions last 12 s.
pub(super) fn rebalances(bench: &mut Bench) -> anyhow::Result<()> {
    for (members, protocol) in
        [2, 20, 200].into_iter().flat_map(|members| [(members, "classic"), (members, "consumer")])
    {
        let partitions = 2 * (members + 1);
        let results = bench.each(partitions, |server, topic| {
            let session = AlterableConfig {
                name: "consumer.session.timeout.ms".into(),
                config_operation: 0,
                value: Some("12000".into()),
            };
            let resources = vec![AlterConfigsResource {
                resource_type: 32,
                resource_name: topic.into(),
                configs: vec![session],
            }];
            let request = IncrementalAlterConfigsRequest { resources, validate_only: false };
            let response = frame::exchange(&mut frame::connect(&server.address)?, 1, &request)?;
            ensure!(response.responses.iter().all(|it| it.error_code == 0), "{response:?}");
            run(server, topic, protocol, [members, partitions])
        })?;
        let measures = ["s after a start", "s after a death", "longest pause of the others, ms"];
        tell_all(bench, &format!("{protocol} group of {members}"), measures, &results);
    }
    Ok(())
}

pub(super) fn sharing(bench: &mut Bench) -> anyhow::Result<()> {
    let results = bench.each(4, |server, topic| {
        let ([rate, records, p50_ms, p99_ms], cost) =
            measure(server, || run(server, topic, "share", [8, 4]))?;
        Ok([rate, cost.cpu_seconds * 1e6 / records, p50_ms, p99_ms])
    })?;
    let measures =
        ["records/s", "CPU s per million records", "p50 ms at 1,000 a second", "p99 ms at 1,000 a second"];
    tell_all(bench, "share group, 8 members, 4 partitions", measures, &results);
    Ok(())
}

/// On brokers of their own, so that their memory is that of the groups.
pub(super) fn members(bench: &mut Bench) -> anyhow::Result<()> {
    let results = bench.peers().map(|peer| Ok((peer, crowd(Server::start(peer, &bench.data)?)?)));
    let results: Vec<_> = results.collect::<anyhow::Result<_>>()?;
    let measures = [
        "resident memory, MiB",
        "of it for the groups",
        "CPU µs per heartbeat",
        "s from the first answer after a kill until all are loaded",
    ];
    tell_all(bench, "10,000 members in 1,000 groups", measures, &results);
    Ok(())
}

fn crowd(server: Server) -> anyhow::Result<[f64; 4]> {
    const ROUNDS: usize = 10;
    server.create_topic("crowd", 20)?;
    let resident = |server: &Server| server.memory().map(|memory| (memory.anonymous + memory.file) / MIB);
    let idle = resident(&server)?;
    let find = FindCoordinatorRequest { coordinator_keys: vec!["crowd".into()], ..Default::default() };
    frame::exchange(&mut frame::connect(&server.address)?, 6, &find)?;
    let member = |number| Heartbeat {
        group_id: format!("crowd-{}", number % GROUPS).into(),
        member_id: format!("{number:022}").into(),
        rebalance_timeout_ms: 300_000,
        subscribed_topic_names: Some(vec!["crowd".into()]),
        topic_partitions: Some(Vec::new()),
        ..Heartbeat::default()
    };
    let mut members: Vec<_> = (0..MEMBERS).map(member).collect();
    within(PATIENCE, || (beat_all(&server, &mut members) && are_stable(&server)).then_some(()))
        .context("stable groups")?;
    let mut rounds =
        || (0..ROUNDS).all(|_| beat_all(&server, &mut members)).then_some(()).context("heartbeats");
    rounds()?;
    let ((), cost) = measure(&server, rounds)?;
    let busy = resident(&server)?;
    let (server, restarted) = (server.restart()?, Instant::now());
    within(PATIENCE, || are_stable(&server).then_some(())).context("loaded groups")?;
    Ok([
        busy,
        busy - idle,
        cost.cpu_seconds * 1e6 / (ROUNDS * MEMBERS) as f64,
        restarted.elapsed().as_secs_f64(),
    ])
}

fn are_stable(server: &Server) -> bool {
    let request = ListGroupsRequest { states_filter: vec!["Stable".into()], ..Default::default() };
    let listed =
        frame::connect(&server.address).and_then(|mut stream| frame::exchange(&mut stream, 5, &request));
    listed.is_ok_and(|listed| listed.groups.len() == GROUPS)
}

/// Whether every heartbeat has succeeded.
fn beat_all(server: &Server, members: &mut [Heartbeat]) -> bool {
    let beat_some = |members: &mut [Heartbeat]| {
        let mut stream = frame::connect(&server.address).ok()?;
        members.iter_mut().try_for_each(|member| beat(&mut stream, member))
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = members
            .chunks_mut(MEMBERS / CONNECTIONS)
            .map(|some| scope.spawn(move || beat_some(some)))
            .collect();
        threads.into_iter().all(|thread| thread.join().is_ok_and(|done| done.is_some()))
    })
}

/// The next heartbeat has only the fields that have changed, as in clients.
fn beat(stream: &mut TcpStream, member: &mut Heartbeat) -> Option<()> {
    let response = frame::exchange(stream, 1, member).ok().filter(|response| response.error_code == 0)?;
    (member.member_epoch, member.rebalance_timeout_ms, member.subscribed_topic_names) =
        (response.member_epoch, -1, None);
    member.topic_partitions = response.assignment.map(|assignment| {
        let topics = assignment.topic_partitions.into_iter();
        topics.map(|it| RequestTopicPartitions { topic_id: it.topic_id, partitions: it.partitions }).collect()
    });
    Some(())
}
