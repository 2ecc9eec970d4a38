//! Members of the streams group `app` that only send heartbeats. The tests of the console use them too.
//!
//! Subtopology 0 reads `lines` and `extra`. Subtopology 1 reads a repartition topic and has state.

use std::time::Duration;

use milena_protocol::messages::streams_group_heartbeat::{
    RequestEndpoint, RequestTaskIds, ResponseTaskIds, Subtopology, TopicInfo, Topology,
};
use milena_protocol::messages::{StreamsGroupDescribeRequest, StreamsGroupHeartbeatRequest};
use milena_tests::{eventually, frame, request};

/// Broker settings for immediate assignments with one standby replica, and for sessions that last the whole test.
pub(crate) const SETTINGS: [(&str, &str); 5] = [
    ("group.streams.initial.rebalance.delay.ms", "0"),
    ("group.streams.assignment.interval.ms", "0"),
    ("group.streams.num.standby.replicas", "1"),
    ("group.streams.session.timeout.ms", "600000"),
    ("group.streams.max.session.timeout.ms", "600000"),
];
const REPARTITION: &str = "app-words-repartition";
/// Kafka Streams would not generate the second name.
const CHANGELOGS: [&str; 2] = ["app-counts-changelog", "audit"];
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// Creates all topics of the topology. All but `extra` have two partitions.
pub(crate) fn create_topics(bootstrap: &str, extra_partitions: i32) {
    let names = ["lines", "extra", REPARTITION].into_iter().chain(CHANGELOGS);
    let topics =
        names.map(|name| request::topic(name, if name == "extra" { extra_partitions } else { 2 }, 1, &[]));
    let request = request::create_topics(topics, 30_000);
    let response = frame::exchange(&mut frame::connect(bootstrap).unwrap(), 7, &request).unwrap();
    assert!(response.topics.iter().all(|topic| topic.error_code == 0), "{response:?}");
}

/// Adds members in separate processes, and waits until the group is stable. The group's coordinator must be running.
pub(crate) fn join(bootstrap: &str, ids: &[&str]) {
    let mut stream = frame::connect(bootstrap).unwrap();
    let mut requests: Vec<_> = ids.iter().copied().map(first_heartbeat).collect();
    let describe = StreamsGroupDescribeRequest { group_ids: vec!["app".into()], ..Default::default() };
    eventually("a stable streams group", TIMEOUT, || {
        for request in &mut requests {
            let response = frame::exchange(&mut stream, 0, &*request).unwrap();
            assert_eq!(response.error_code, 0, "{response:?}");
            request.topology = None;
            request.member_epoch = response.member_epoch;
            if response.active_tasks.is_some() {
                request.active_tasks = response.active_tasks.map(owned);
                request.standby_tasks = response.standby_tasks.map(owned);
            }
        }
        let described = frame::exchange(&mut stream, 0, &describe).unwrap();
        (described.groups[0].group_state == "Stable").then_some(())
    });
}

pub(crate) fn leave(bootstrap: &str, ids: &[&str]) {
    let mut stream = frame::connect(bootstrap).unwrap();
    for id in ids {
        let request =
            StreamsGroupHeartbeatRequest { member_epoch: -1, topology: None, ..first_heartbeat(id) };
        assert_eq!(frame::exchange(&mut stream, 0, &request).unwrap().error_code, 0);
    }
}

fn owned(assigned: Vec<ResponseTaskIds>) -> Vec<RequestTaskIds> {
    assigned
        .into_iter()
        .map(|it| RequestTaskIds { subtopology_id: it.subtopology_id, partitions: it.partitions })
        .collect()
}

fn first_heartbeat(id: &str) -> StreamsGroupHeartbeatRequest {
    let internal = |name: &str| TopicInfo { name: name.into(), ..Default::default() };
    let split = Subtopology {
        subtopology_id: "0".into(),
        source_topics: vec!["extra".into(), "lines".into()],
        repartition_sink_topics: vec![REPARTITION.into()],
        ..Default::default()
    };
    let count = Subtopology {
        subtopology_id: "1".into(),
        repartition_source_topics: vec![internal(REPARTITION)],
        state_changelog_topics: CHANGELOGS.map(internal).into(),
        ..Default::default()
    };
    StreamsGroupHeartbeatRequest {
        group_id: "app".into(),
        member_id: id.into(),
        process_id: Some(format!("process-{id}").into()),
        user_endpoint: Some(RequestEndpoint { host: format!("{id}.invalid").into(), port: 8080 }),
        rebalance_timeout_ms: 60_000,
        topology: Some(Topology { epoch: 0, subtopologies: vec![split, count] }),
        active_tasks: Some(Vec::new()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        ..Default::default()
    }
}
