//! Many members of consumer groups: their memory, their heartbeats, and the failover of their coordinator.

use std::net::TcpStream;
use std::time::Instant;

use anyhow::Context;
use milena_protocol::messages::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest as Heartbeat, RequestTopicPartitions,
};
use milena_protocol::messages::{FindCoordinatorRequest, ListGroupsRequest};
use milena_tests::frame;

use super::{Bench, measure};
use crate::cluster::{Cluster, wait_for};
use crate::server::Server;

pub(super) const GROUPS: usize = 1_000;
const MEMBERS: usize = 10 * GROUPS;
/// Connections that carry the heartbeats of those members.
const CONNECTIONS: usize = 50;
const TOPIC: &str = "crowd";
const PARTITIONS: usize = 20;
const OFFSETS: &str = "__consumer_offsets";

/// Sends the heartbeat of one member. Returns `None` if it fails.
pub(super) type Beat<M> = fn(&mut TcpStream, &mut M) -> Option<()>;

/// Uses new brokers, so that earlier rows do not affect the memory measurement.
pub(super) fn members(bench: &mut Bench) -> anyhow::Result<()> {
    let results = bench.peers().map(|peer| {
        let [memory, of_groups, heartbeat] = consumer_costs(&Server::start(peer, &bench.data)?)?;
        let [elected, loaded] = failover(Cluster::start(peer, &bench.data)?)?;
        Ok((peer, [memory, of_groups, heartbeat, elected, loaded]))
    });
    let results: Vec<_> = results.collect::<anyhow::Result<_>>()?;
    let measures = [
        "resident memory, MiB",
        "memory for the groups, MiB",
        "CPU µs per heartbeat",
        "s from a kill of the coordinator to its successor",
        "s more until all groups are loaded",
    ];
    bench.record_all("10,000 members in 1,000 groups", measures, &results);
    Ok(())
}

fn consumer_costs(server: &Server) -> anyhow::Result<[f64; 3]> {
    server.create_topic(TOPIC, PARTITIONS)?;
    costs(server, join_all, beat)
}

/// Returns the resident MiB after all members have joined, the increase in MiB, and the CPU µs per heartbeat.
pub(super) fn costs<M: Send>(
    server: &Server,
    join_all: fn(&str) -> anyhow::Result<Vec<M>>,
    beat: Beat<M>,
) -> anyhow::Result<[f64; 3]> {
    const ROUNDS: usize = 10;
    let resident = || server.resident_mib();
    let idle = resident()?;
    create_offsets_topic(&server.address)?;
    let mut members = join_all(&server.address)?;
    let mut rounds = || {
        (0..ROUNDS).all(|_| beat_all(&server.address, &mut members, beat)).then_some(()).context("heartbeats")
    };
    rounds()?;
    let ((), cost) = measure(server, rounds)?;
    let busy = resident()?;
    Ok([busy, busy - idle, cost.cpu_seconds * 1e6 / (ROUNDS * members.len()) as f64])
}

/// One of three brokers coordinates all groups, and is not the active controller. The next broker takes over all of them.
fn failover(mut cluster: Cluster) -> anyhow::Result<[f64; 2]> {
    let coordinator = cluster.other(cluster.active_controller()?).id();
    cluster.create_topic(TOPIC, PARTITIONS)?;
    create_offsets_topic(cluster.address(coordinator))?;
    cluster.await_in_sync(OFFSETS)?;
    cluster.lead(OFFSETS, |_| coordinator)?;
    let mut members = join_all(cluster.address(coordinator))?;
    let killed = Instant::now();
    cluster.kill(coordinator);
    let successor = cluster.other(coordinator).id();
    wait_for("a new coordinator", || {
        cluster.node(successor).reports_all(OFFSETS, |it| it.leader_id == successor).then_some(())
    })?;
    let elected = killed.elapsed().as_secs_f64();
    wait_for("loaded groups", || are_stable(cluster.address(successor)).then_some(()))?;
    let loaded = killed.elapsed().as_secs_f64();
    beat_all(cluster.address(successor), &mut members, beat)
        .then_some([elected, loaded - elected])
        .context("heartbeats to the new coordinator")
}

pub(super) fn create_offsets_topic(address: &str) -> std::io::Result<()> {
    let find = FindCoordinatorRequest { coordinator_keys: vec![TOPIC.into()], ..Default::default() };
    frame::exchange(&mut frame::connect(address)?, 6, &find).map(drop)
}

/// Returns the next heartbeat of each member, once all groups are stable.
fn join_all(address: &str) -> anyhow::Result<Vec<Heartbeat>> {
    let member = |number| Heartbeat {
        group_id: format!("crowd-{}", number % GROUPS).into(),
        member_id: format!("{number:022}").into(),
        rebalance_timeout_ms: 300_000,
        subscribed_topic_names: Some(vec![TOPIC.into()]),
        topic_partitions: Some(Vec::new()),
        ..Heartbeat::default()
    };
    let mut members: Vec<_> = (0..MEMBERS).map(member).collect();
    wait_for("stable groups", || {
        (beat_all(address, &mut members, beat) && are_stable(address)).then_some(())
    })?;
    Ok(members)
}

pub(super) fn are_stable(address: &str) -> bool {
    let request = ListGroupsRequest { states_filter: vec!["Stable".into()], ..Default::default() };
    let listed = frame::connect(address).and_then(|mut stream| frame::exchange(&mut stream, 5, &request));
    listed.is_ok_and(|listed| listed.groups.len() == GROUPS)
}

/// Sends one heartbeat per member. Returns true if all succeeded.
pub(super) fn beat_all<M: Send>(address: &str, members: &mut [M], beat: Beat<M>) -> bool {
    let per_connection = members.len().div_ceil(CONNECTIONS);
    let beat_some = |members: &mut [M]| {
        let mut stream = frame::connect(address).ok()?;
        members.iter_mut().try_for_each(|member| beat(&mut stream, member))
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> =
            members.chunks_mut(per_connection).map(|some| scope.spawn(move || beat_some(some))).collect();
        threads.into_iter().all(|thread| thread.join().is_ok_and(|result| result.is_some()))
    })
}

/// Sends a heartbeat and prepares the next one. Like a real client, it then includes only the changed fields.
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
