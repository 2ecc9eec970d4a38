//! A protocol client in place of a Kafka Streams instance. It has the topology of a word count, and processes no records.

use std::collections::BTreeSet;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::Context;
use milena_protocol::messages::streams_group_heartbeat::{
    RequestTaskIds, ResponseTaskIds, StreamsGroupHeartbeatRequest as Heartbeat, Subtopology, TopicInfo,
    Topology,
};
use milena_tests::frame;

pub(super) const TOPICS: [&str; 3] = ["text", "words-repartition", "words-changelog"];
pub(super) const PARTITIONS: usize = 12;
const TASKS: usize = 2 * PARTITIONS;
const LEAVE_EPOCH: i32 = -1;

pub(super) struct Member {
    next: Heartbeat,
    due: Instant,
    active: Vec<ResponseTaskIds>,
}

impl Member {
    /// Prepares a member, which joins with its first heartbeat. Its ids are as long as those of Kafka Streams.
    pub(super) fn new(group: &str, number: usize) -> Self {
        let next = Heartbeat {
            group_id: group.into(),
            member_id: format!("{number:022}").into(),
            process_id: Some(format!("{number:036}").into()),
            rebalance_timeout_ms: 300_000,
            topology: Some(topology()),
            active_tasks: Some(Vec::new()),
            standby_tasks: Some(Vec::new()),
            warmup_tasks: Some(Vec::new()),
            client_tags: Some(Vec::new()),
            ..Heartbeat::default()
        };
        Self { next, due: Instant::now(), active: Vec::new() }
    }

    pub(super) fn is_due(&self) -> bool {
        self.due <= Instant::now()
    }

    pub(super) fn leave(mut self, stream: &mut TcpStream) -> anyhow::Result<()> {
        self.next.member_epoch = LEAVE_EPOCH;
        beat(stream, &mut self).context("leave the group")
    }

    fn active_tasks(&self) -> impl Iterator<Item = (&str, i32)> {
        self.active.iter().flat_map(|it| it.partitions.iter().map(move |index| (&*it.subtopology_id, *index)))
    }
}

/// Sends a heartbeat and prepares the next one. Like a real client, the member acknowledges new tasks immediately, and omits
/// unchanged fields.
pub(super) fn beat(stream: &mut TcpStream, member: &mut Member) -> Option<()> {
    let response =
        frame::exchange(stream, 0, &member.next).ok().filter(|response| response.error_code == 0)?;
    member.due = Instant::now();
    match &response.active_tasks {
        Some(tasks) => member.active.clone_from(tasks),
        None => member.due += Duration::from_millis(u64::try_from(response.heartbeat_interval_ms).ok()?),
    }
    member.next = Heartbeat {
        group_id: member.next.group_id.clone(),
        member_id: member.next.member_id.clone(),
        member_epoch: response.member_epoch,
        endpoint_information_epoch: response.endpoint_information_epoch,
        active_tasks: response.active_tasks.map(owned),
        standby_tasks: response.standby_tasks.map(owned),
        warmup_tasks: response.warmup_tasks.map(owned),
        ..Heartbeat::default()
    };
    Some(())
}

/// Whether every task is active on exactly one member of a group, and all members have the same number of active tasks.
pub(super) fn are_balanced(members: &[Member]) -> bool {
    let tasks: BTreeSet<_> = members.iter().flat_map(Member::active_tasks).collect();
    tasks.len() == TASKS
        && members.iter().all(|member| member.active_tasks().count() * members.len() == TASKS)
}

fn owned(tasks: Vec<ResponseTaskIds>) -> Vec<RequestTaskIds> {
    let convert =
        |it: ResponseTaskIds| RequestTaskIds { subtopology_id: it.subtopology_id, partitions: it.partitions };
    tasks.into_iter().map(convert).collect()
}

fn topology() -> Topology {
    let [source, repartition, changelog] = TOPICS;
    let internal = |name: &str| vec![TopicInfo { name: name.into(), ..TopicInfo::default() }];
    let stateless = Subtopology {
        subtopology_id: "0".into(),
        source_topics: vec![source.into()],
        repartition_sink_topics: vec![repartition.into()],
        ..Subtopology::default()
    };
    let stateful = Subtopology {
        subtopology_id: "1".into(),
        repartition_source_topics: internal(repartition),
        state_changelog_topics: internal(changelog),
        ..Subtopology::default()
    };
    Topology { epoch: 0, subtopologies: vec![stateless, stateful] }
}
