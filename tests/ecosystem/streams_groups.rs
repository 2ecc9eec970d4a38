//! Kafka Streams counts words with `group.protocol=streams` (KIP-1071) and one standby replica. `make test-streams` runs it.
//!
//! No task may have two active owners. The tests check each description of the group, and the instances lock a file for each
//! active task.

use anyhow::{Context as _, ensure};
use milena_protocol::messages::ListGroupsRequest;
use milena_protocol::messages::StreamsGroupDescribeRequest;
use milena_tests::{Node, TestCluster, request};

use self::assignment::{INPUT_TOPICS, await_assignment, describe};
use crate::word_count::{BROKER_SETTINGS, BROKERS, CLASSIC_PROTOCOL, Fixture, GROUP, PARTITIONS};
use crate::{TIMEOUT, runtime};

mod assignment;
mod in_place;
mod mirror;

const STREAMS_PROTOCOL: &[&str] = &["group.protocol=streams"];
/// The shortest session. An instance whose session expires becomes a second owner, so this must suffice on a busy machine.
const SESSION_MS: &str = "15000";
const COORDINATOR_SETTINGS: &[(&str, &str)] = &[
    // The coordinator must still create the internal topics.
    ("auto.create.topics.enable", "false"),
    ("group.streams.min.session.timeout.ms", SESSION_MS),
    ("group.streams.min.heartbeat.interval.ms", "1000"),
    ("group.streams.heartbeat.interval.ms", "1000"),
];
const TOPOLOGY_PLUGIN: &[(&str, &str)] = &[(
    "group.streams.topology.description.plugin.class",
    "org.apache.kafka.server.streams.InMemoryTopologyDescriptionPlugin",
)];
/// The resource type of a group's configuration.
const GROUP_RESOURCE: i8 = 32;

#[test]
fn counts_are_exact_while_the_group_scales_and_instances_and_coordinators_are_killed() {
    let mut fixture = start_milena();
    fixture.start_instance(1, STREAMS_PROTOCOL);
    await_running_tasks(&mut fixture);

    for number in 2..=4 {
        fixture.start_instance(number, STREAMS_PROTOCOL);
    }
    fixture
        .feed_until("a second member", |cluster| describe(cluster).is_ok_and(|(_, it)| it.members.len() > 1));
    kill_coordinator(&mut fixture, "streams");
    await_running_tasks(&mut fixture);

    // The new member has the same process id as the killed one, whose session is still open.
    fixture.kill_instance(1);
    fixture.start_instance(1, STREAMS_PROTOCOL);
    await_running_tasks(&mut fixture);

    // The next coordinator must remove a member that it knows only from the log.
    fixture.kill_instance(2);
    kill_coordinator(&mut fixture, "streams");
    await_running_tasks(&mut fixture);

    fixture.stop_instance(3);
    kill_coordinator(&mut fixture, "streams");
    await_running_tasks(&mut fixture);
    await_topology_description(&mut fixture);
    fixture.finish();
}

#[test]
fn static_instance_restarts_without_a_rebalance() {
    let (mut fixture, settings) = (start_milena(), ["group.protocol=streams", "group.instance.id=first"]);
    // The session must outlast the start of a JVM.
    configure_group(&fixture.cluster, "streams.session.timeout.ms", "60000");
    fixture.start_instance(1, &settings);
    let group_epoch = await_assignment(&mut fixture);
    await_commits(&mut fixture);
    fixture.stop_instance(1);
    fixture.start_instance(1, &settings);
    assert_eq!(await_assignment(&mut fixture), group_epoch);
    await_commits(&mut fixture);
    fixture.finish();
}

/// If a change lost the offsets, the application would count its input twice.
#[test]
fn stopped_application_changes_to_the_streams_protocol_and_back() {
    let mut fixture = start_milena();
    // Kafka Streams 4.3 sends version 0 of StreamsGroupHeartbeat.
    fixture.jars = "ecosystem";
    fixture.start_instance(1, CLASSIC_PROTOCOL);
    await_commits(&mut fixture);
    for (from, to, settings) in
        [("classic", "streams", STREAMS_PROTOCOL), ("streams", "classic", CLASSIC_PROTOCOL)]
    {
        fixture.stop_instance(1);
        await_listed(&mut fixture, from, &["Empty"]);
        fixture.start_instance(1, settings);
        await_commits(&mut fixture);
        kill_coordinator(&mut fixture, to);
        await_listed(&mut fixture, to, &["Stable"]);
        await_commits(&mut fixture);
    }
    fixture.finish();
}

/// Shows that the locks can fail the other tests. A second group gets the same task ids.
#[test]
fn instances_detect_a_second_active_owner() {
    let mut fixture = start_milena();
    fixture.start_instance(1, STREAMS_PROTOCOL);
    await_assignment(&mut fixture);
    fixture.start_instance(2, &["group.protocol=streams", "application.id=second"]);
    fixture.instances.get_mut(&2).unwrap().line_with("has two active owners", TIMEOUT);
}

fn start_milena() -> Fixture {
    let cluster = TestCluster::start(
        BROKERS as usize,
        &[BROKER_SETTINGS, COORDINATOR_SETTINGS, TOPOLOGY_PLUGIN].concat(),
    )
    .unwrap();
    configure_group(&cluster, "streams.num.standby.replicas", "1");
    configure_group(&cluster, "streams.session.timeout.ms", SESSION_MS);
    Fixture::new(cluster)
}

fn configure_group(cluster: &TestCluster, key: &str, value: &str) {
    let request = request::set_config(GROUP_RESOURCE, GROUP, key, value);
    let response = cluster.node(1).send(1, &request).unwrap();
    assert_eq!(response.responses[0].error_code, 0, "{response:?}");
}

fn await_running_tasks(fixture: &mut Fixture) {
    await_assignment(fixture);
    await_commits(fixture);
    eprintln!("instances {:?} run all tasks: {} lines of input", fixture.instances.keys(), fixture.lines);
}

/// Waits until a member has sent its topology description to the current coordinator.
fn await_topology_description(fixture: &mut Fixture) {
    let request = StreamsGroupDescribeRequest {
        group_ids: vec![GROUP.into()],
        include_topology_description: true,
        ..Default::default()
    };
    let description_at = |node: &Node| node.send(1, &request).ok()?.groups.pop()?.topology_description;
    let description = fixture.feed_until_ok("a topology description", |it| {
        it.cluster.nodes().iter().find_map(description_at).context("no broker has it")
    });
    let mut nodes = description.subtopologies.iter().flat_map(|it| &it.nodes);
    assert!(nodes.any(|node| node.sink_topic.as_deref() == Some("counts")), "{description:?}");
}

/// Waits until every task has committed more input.
fn await_commits(fixture: &mut Fixture) {
    let offsets = |it: &Fixture| anyhow::Ok(runtime().block_on(it.cluster.admin().group_offsets(GROUP))?);
    let before = fixture.feed_until_ok("the offsets of the group", offsets);
    fixture.feed_until_ok("a commit of every task", |it| {
        let mut advanced = offsets(it)?;
        advanced.retain(|partition, new| before.get(partition).is_none_or(|old| old.offset < new.offset));
        let tasks = INPUT_TOPICS.len() * PARTITIONS as usize;
        ensure!(advanced.len() == tasks, "only {:?} have new offsets", advanced.keys());
        Ok(())
    });
}

/// Waits until a broker lists the group with this type and one of `states`, or any state if there are none. Returns its id.
fn await_listed(fixture: &mut Fixture, group_type: &str, states: &[&str]) -> i32 {
    let states_filter = states.iter().map(|state| (*state).into()).collect();
    let request = ListGroupsRequest { states_filter, types_filter: vec![group_type.into()] };
    let lists_group = |node: &&Node| node.send(5, &request).is_ok_and(|it| !it.groups.is_empty());
    fixture.feed_until_ok(&format!("a {group_type} group {states:?}"), |it| {
        it.cluster.nodes().iter().find(lists_group).map(Node::id).context("no broker lists it")
    })
}

fn kill_coordinator(fixture: &mut Fixture, group_type: &str) {
    let coordinator = await_listed(fixture, group_type, &[]);
    fixture.kill_and_restart(coordinator);
}
