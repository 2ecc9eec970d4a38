//! Streams groups: the time until all tasks are active and balanced after a scale change, and the cost of 1,000 groups.

mod member;

use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
use milena_protocol::messages::StreamsGroupDescribeRequest;
use milena_tests::frame;

use self::member::{Member, PARTITIONS, TOPICS, are_balanced, beat};
use super::Bench;
use super::members::{GROUPS, are_stable, beat_all, costs, create_offsets_topic};
use crate::cluster::wait_for;
use crate::report::{ABSENT, Goal};
use crate::server::{Peer, Server};

const SETTINGS: &str = "group.streams.num.standby.replicas=1\ngroup.streams.initial.rebalance.delay.ms=0\n";
const MEMBERS_PER_GROUP: usize = 4;
/// The default of `group.streams.heartbeat.interval.ms`.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
const SCALED_GROUPS: u32 = 10;

pub(super) fn streams(bench: &mut Bench) -> anyhow::Result<()> {
    let measures = [
        "s until all tasks are active and balanced, from 1 to 4 members",
        "s until all tasks are active and balanced, from 4 to 2 members",
    ];
    bench.compare("streams group", &measures.map(|name| (name, Goal::None)), [ABSENT; 2], |peer, data| {
        mean_scaling_seconds(&start(peer, data)?)
    })?;
    let measures = ["resident memory, MiB", "memory for the groups, MiB", "CPU µs per heartbeat"];
    let label = "4,000 members in 1,000 streams groups";
    bench.compare(label, &measures.map(|name| (name, Goal::None)), [ABSENT; 3], |peer, data| {
        costs(&start(peer, data)?, join_all, beat)
    })
}

fn start(peer: Peer, data: &Path) -> anyhow::Result<Server> {
    let server = Server::start_with(peer, data, &[], |_| SETTINGS.to_owned())?;
    TOPICS.iter().try_for_each(|topic| server.create_topic(topic, PARTITIONS))?;
    Ok(server)
}

fn join_all(address: &str) -> anyhow::Result<Vec<Member>> {
    let member = |number: usize| Member::new(&format!("streams-{}", number / MEMBERS_PER_GROUP), number);
    let mut members: Vec<_> = (0..GROUPS * MEMBERS_PER_GROUP).map(member).collect();
    wait_for("stable streams groups", || {
        let have_tasks =
            beat_all(address, &mut members, beat) && members.chunks(MEMBERS_PER_GROUP).all(are_balanced);
        (have_tasks && are_stable(address)).then_some(())
    })?;
    Ok(members)
}

fn mean_scaling_seconds(server: &Server) -> anyhow::Result<[f64; 2]> {
    let address = server.address.as_str();
    create_offsets_topic(address)?;
    let times = std::thread::scope(|scope| {
        let threads: Vec<_> =
            (0..SCALED_GROUPS).map(|number| scope.spawn(move || scaling_seconds(address, number))).collect();
        let results = threads.into_iter().map(|thread| thread.join().ok().context("a thread panicked")?);
        results.collect::<anyhow::Result<Vec<[f64; 2]>>>()
    })?;
    let mean =
        |step: usize| times.iter().map(|seconds| seconds[step]).sum::<f64>() / f64::from(SCALED_GROUPS);
    Ok([mean(0), mean(1)])
}

/// Members learn of a change with their next heartbeat, so each group changes at a different point of the interval.
fn scaling_seconds(address: &str, number: u32) -> anyhow::Result<[f64; 2]> {
    let pause = HEARTBEAT_INTERVAL.mul_f64(1.0 + (f64::from(number) + 0.5) / f64::from(SCALED_GROUPS));
    let mut group =
        Group { id: format!("streams-{number}"), stream: frame::connect(address)?, members: Vec::new() };
    group.scale(1)?;
    group.idle(pause)?;
    let scale_up = group.scale(4)?;
    group.idle(pause)?;
    Ok([scale_up, group.scale(2)?])
}

/// Members that send their heartbeats when they are due, on one connection.
struct Group {
    id: String,
    stream: TcpStream,
    members: Vec<Member>,
}

impl Group {
    /// Adds or removes members. Returns the seconds until each member has its share of the active tasks.
    fn scale(&mut self, size: usize) -> anyhow::Result<f64> {
        let started = Instant::now();
        for number in self.members.len()..size {
            self.members.push(Member::new(&self.id, number));
        }
        for member in self.members.split_off(size) {
            member.leave(&mut self.stream)?;
        }
        self.beat_until("balanced tasks", |group| are_balanced(&group.members))?;
        Ok(started.elapsed().as_secs_f64())
    }

    /// Waits until the group is stable, and then for `pause`.
    fn idle(&mut self, pause: Duration) -> anyhow::Result<()> {
        let request =
            StreamsGroupDescribeRequest { group_ids: vec![self.id.as_str().into()], ..Default::default() };
        self.beat_until("a stable group", |group| {
            let response = frame::exchange(&mut group.stream, 0, &request);
            response.is_ok_and(|response| response.groups.iter().any(|it| &*it.group_state == "Stable"))
        })?;
        let started = Instant::now();
        self.beat_until("the end of the pause", |_| started.elapsed() >= pause)
    }

    /// A failed heartbeat stays due, so it is retried until the wait times out.
    fn beat_until(&mut self, what: &str, condition: impl Fn(&mut Self) -> bool) -> anyhow::Result<()> {
        wait_for(what, || {
            for member in self.members.iter_mut().filter(|member| member.is_due()) {
                beat(&mut self.stream, member)?;
            }
            condition(self).then_some(())
        })
    }
}
