//! The StreamsGroupHeartbeat requests of one application, and tables of valid and invalid changes to them.

use milena_protocol::messages::streams_group_heartbeat::{
    CopartitionGroup, KeyValue, RequestEndpoint, RequestTaskIds, StreamsGroupHeartbeatRequest as Heartbeat,
    Subtopology, TaskOffset, TopicInfo, Topology,
};

use super::{GROUP, MEMBER, PARTITIONS};
use crate::lockstep::SENTINEL;

pub(super) const SOURCE: &str = "streams-input";
pub(super) const REPARTITION: &str = "streams-app-repartition";
pub(super) const CHANGELOG: &str = "streams-app-changelog";

pub(super) type Change = fn(&mut Heartbeat);

/// Changes to a heartbeat that a member can make.
pub(super) const VALID: &[Change] = &[
    |_| {},
    change_rack,
    // The response with the current epoch was lost.
    |it| {
        it.member_epoch -= 1;
        report(it, all_tasks());
    },
    |it| report(it, all_tasks()),
    |it| report(it, Vec::new()),
    |it| {
        report(it, Vec::new());
        it.warmup_tasks = Some(all_tasks());
    },
    |it| it.task_offsets = Some(offsets(&[PARTITIONS, 0])),
    |it| it.task_end_offsets = Some(offsets(&[1])),
    |it| it.task_offsets = Some(Vec::new()),
    |it| rejoin(it).user_endpoint = None,
    |it| it.rebalance_timeout_ms = 90_000,
    |it| it.client_tags = Some(vec![KeyValue { key: "zone".into(), value: "a".into() }]),
    |it| topology(rejoin(it)).epoch -= 1,
    |it| topology(rejoin(it)).subtopologies.reverse(),
    |it| it.shutdown_application = true,
];

/// Changes for which a member's heartbeat is rejected.
pub(super) const INVALID: &[Change] = &[
    |it| it.group_id = "".into(),
    |it| it.group_id = "absent".into(),
    |it| it.member_id = "".into(),
    |it| it.member_id = "stranger".into(),
    |it| (it.member_id, it.member_epoch) = ("stranger".into(), -1),
    |it| it.member_epoch += 1,
    |it| it.member_epoch -= 1,
    |it| it.member_epoch = -2,
    |it| it.member_epoch = i32::MIN,
    |it| it.rack_id = Some("".into()),
    |it| it.instance_id = Some("instance".into()),
    |it| it.instance_id = Some("".into()),
    |it| it.task_offsets = Some(offsets(&[1, 1])),
    |it| it.task_end_offsets = Some(offsets(&[0, 1, 0])),
    |it| it.topology = join().topology,
    |it| it.active_tasks = Some(all_tasks()),
    |it| report(it, vec![RequestTaskIds { subtopology_id: "2".into(), partitions: vec![0] }]),
    |it| report(it, vec![RequestTaskIds { subtopology_id: "0".into(), partitions: vec![PARTITIONS] }]),
    |it| report(it, vec![RequestTaskIds { subtopology_id: "0".into(), partitions: vec![-1] }]),
    |it| report(rejoin(it), all_tasks()),
    |it| rejoin(it).standby_tasks = None,
    |it| rejoin(it).rebalance_timeout_ms = -1,
    |it| rejoin(it).topology = None,
    |it| topology(rejoin(it)).epoch += 1,
    |it| stateless(rejoin(it)).source_topics.push(SENTINEL.into()),
    |it| stateless(rejoin(it)).source_topics.push("__consumer_offsets".into()),
    |it| stateless(rejoin(it)).source_topics.push("no topic".into()),
    |it| stateless(rejoin(it)).source_topic_regex.push("streams-.*".into()),
    |it| stateful(rejoin(it)).state_changelog_topics[0].partitions = PARTITIONS,
];

/// Changes to a group's first join that cause a status or an error. None of them creates a topic.
pub(super) const UNUSABLE_TOPOLOGIES: &[Change] = &[
    |it| stateless(it).source_topics.push("streams-absent".into()),
    // Copartitioned topics have different partition counts.
    |it| {
        stateless(it).source_topics.push(SENTINEL.into());
        stateless(it)
            .copartition_groups
            .push(CopartitionGroup { source_topics: vec![0, 1], ..Default::default() });
    },
    // The repartition topic exists with another partition count.
    |it| {
        stateful(it).state_changelog_topics.clear();
        stateful(it).repartition_source_topics[0].partitions = PARTITIONS + 1;
    },
    // No subtopology writes to the repartition topic.
    |it| stateless(it).repartition_sink_topics.clear(),
    // A cycle.
    |it| {
        stateless(it).repartition_sink_topics.clear();
        stateful(it).repartition_sink_topics.push(REPARTITION.into());
    },
];

/// Returns a heartbeat that changes nothing. Its endpoint epoch is never current, so the response has the endpoints.
pub(super) fn heartbeat(member_epoch: i32) -> Heartbeat {
    Heartbeat {
        group_id: GROUP.into(),
        member_id: MEMBER.into(),
        member_epoch,
        endpoint_information_epoch: -1,
        ..Heartbeat::default()
    }
}

pub(super) fn join() -> Heartbeat {
    let stateless = Subtopology {
        subtopology_id: "0".into(),
        source_topics: vec![SOURCE.into()],
        repartition_sink_topics: vec![REPARTITION.into()],
        ..Subtopology::default()
    };
    let changelog = TopicInfo {
        name: CHANGELOG.into(),
        partitions: 0,
        replication_factor: 1,
        topic_configs: vec![KeyValue { key: "cleanup.policy".into(), value: "compact".into() }],
    };
    let stateful = Subtopology {
        subtopology_id: "1".into(),
        repartition_source_topics: vec![TopicInfo { name: REPARTITION.into(), ..TopicInfo::default() }],
        state_changelog_topics: vec![changelog],
        ..Subtopology::default()
    };
    let mut request = Heartbeat {
        rebalance_timeout_ms: 60_000,
        topology: Some(Topology { epoch: 1, subtopologies: vec![stateless, stateful] }),
        process_id: Some("process".into()),
        user_endpoint: Some(RequestEndpoint { host: "localhost".into(), port: 80 }),
        client_tags: Some(Vec::new()),
        ..heartbeat(0)
    };
    report(&mut request, Vec::new());
    request
}

/// Sets a new rack, which raises the group epoch.
pub(super) fn change_rack(request: &mut Heartbeat) {
    request.rack_id = Some(format!("rack-{}", request.member_epoch).into());
}

pub(super) fn all_tasks() -> Vec<RequestTaskIds> {
    ["0", "1"]
        .map(|id| RequestTaskIds { subtopology_id: id.into(), partitions: (0..PARTITIONS).collect() })
        .into()
}

fn offsets(partitions: &[i32]) -> Vec<TaskOffset> {
    partitions
        .iter()
        .map(|&partition| TaskOffset { subtopology_id: "1".into(), partition, offset: 7 })
        .collect()
}

fn report(request: &mut Heartbeat, active: Vec<RequestTaskIds>) {
    request.active_tasks = Some(active);
    (request.standby_tasks, request.warmup_tasks) = (Some(Vec::new()), Some(Vec::new()));
}

fn rejoin(request: &mut Heartbeat) -> &mut Heartbeat {
    *request = join();
    request
}

fn topology(join: &mut Heartbeat) -> &mut Topology {
    join.topology.as_mut().unwrap()
}

fn stateless(join: &mut Heartbeat) -> &mut Subtopology {
    &mut topology(join).subtopologies[0]
}

fn stateful(join: &mut Heartbeat) -> &mut Subtopology {
    &mut topology(join).subtopologies[1]
}
