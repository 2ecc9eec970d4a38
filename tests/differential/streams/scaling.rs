//! Streams groups with several members. The brokers may choose different owners, so each broker has its own members, which
//! report the tasks that it assigned. The stable groups must have the same epochs, tasks and balance.

use milena_protocol::messages::streams_group_describe::{
    DescribedGroup, StreamsGroupDescribeRequest, TaskIds,
};
use milena_protocol::messages::streams_group_heartbeat::{
    RequestTaskIds, ResponseTaskIds, StreamsGroupHeartbeatRequest as Heartbeat,
};
use milena_tests::Random;

use super::{Client, GROUP, requests};
use crate::differences::Exchange;
use crate::lockstep::Lockstep;
use crate::side::{Reply, Side};

const SIZES: [usize; 4] = [1, 4, 2, 0];
/// A group must be stable after this many heartbeats of each member.
const ROUNDS_MAX: usize = 20;

/// Scales an application whose members share a random number of processes.
pub(crate) fn scale(lockstep: &mut Lockstep, random: &mut Random) {
    let processes = random.choose(&[2, 3, 4]);
    let [theirs, ours] = [&mut lockstep.theirs, &mut lockstep.ours].map(|side| {
        let mut application = Application { side, processes, members: Vec::new() };
        format!("{:?}", SIZES.map(|size| application.scale_to(size)))
    });
    let (api, request) = ("streams scaling", format!("{SIZES:?} members in up to {processes} processes"));
    *lockstep.sent.entry(api).or_default() += 1;
    lockstep.record_difference(&Exchange { api, version: 0, request, responses: (theirs, ours) });
    Client { lockstep, random, epoch: 0 }.delete(GROUP);
}

struct Application<'a> {
    side: &'a mut Side,
    processes: usize,
    /// The next request of each member.
    members: Vec<Heartbeat>,
}

impl Application<'_> {
    /// Returns a summary of the stable or empty group.
    fn scale_to(&mut self, size: usize) -> Result<String, String> {
        for number in self.members.len()..size {
            self.members.push(Heartbeat {
                member_id: format!("thread-{number}").into(),
                process_id: Some(format!("process-{}", number % self.processes).into()),
                ..requests::join()
            });
        }
        for member in self.members.drain(size..) {
            heartbeat(self.side, &mut Heartbeat { member_epoch: -1, ..member })?;
        }
        let describe = StreamsGroupDescribeRequest { group_ids: vec![GROUP.into()], ..Default::default() };
        for _ in 0..ROUNDS_MAX {
            for member in &mut self.members {
                heartbeat(self.side, member)?;
            }
            if let Reply::Response(response) = self.side.exchange(0, &describe)
                && let Some(group) = response.groups.first()
                && matches!(&*group.group_state, "Stable" | "Empty")
            {
                return Ok(summary(group));
            }
        }
        Err(format!("not stable: {:?}", self.side.exchange(0, &describe)))
    }
}

/// Sends `request`, and updates it with the epoch and the tasks of the response.
fn heartbeat(side: &mut Side, request: &mut Heartbeat) -> Result<(), String> {
    let response = match side.exchange::<Heartbeat>(0, request) {
        Reply::Response(response) if response.error_code == 0 => response,
        reply => return Err(format!("{reply:?}")),
    };
    (request.member_epoch, request.topology) = (response.member_epoch, None);
    if let Some((active, standby)) = response.active_tasks.zip(response.standby_tasks) {
        let report = |ids: ResponseTaskIds| RequestTaskIds {
            subtopology_id: ids.subtopology_id,
            partitions: ids.partitions,
        };
        request.active_tasks = Some(active.into_iter().map(report).collect());
        request.standby_tasks = Some(standby.into_iter().map(report).collect());
    }
    Ok(())
}

fn summary(group: &DescribedGroup) -> String {
    let (mut members, mut active, mut standby) = (Vec::new(), Vec::new(), Vec::new());
    for member in &group.members {
        let own = task_names(&member.assignment.active_tasks);
        members.push(format!("{} at epoch {} runs {}", member.member_id, member.member_epoch, own.len()));
        active.extend(own);
        standby.extend(task_names(&member.assignment.standby_tasks));
    }
    let [members, active, standby] = [members, active, standby].map(|mut list| {
        list.sort_unstable();
        list.join(", ")
    });
    format!(
        "{} at epoch {}: {members}; active {active}; standby {standby}",
        group.group_state, group.group_epoch
    )
}

fn task_names(lists: &[TaskIds]) -> Vec<String> {
    lists
        .iter()
        .flat_map(|ids| ids.partitions.iter().map(move |at| format!("{}_{at}", ids.subtopology_id)))
        .collect()
}
