//! Tests leaders and eligible leader replicas: moving them with Kafka's tools, and electing a leader after the ISR was lost.

use std::fs;

use milena_protocol::messages::describe_topic_partitions::{DescribeTopicPartitionsRequest, TopicRequest};
use milena_tests::{Flavor, Node, Role, TestCluster, eventually, java, request};

use crate::TIMEOUT;

/// The leader, replicas, ISR and eligible leader replicas of a partition. The last two are sorted.
type PartitionState = (i32, Vec<i32>, Vec<i32>, Vec<i32>);

fn create(node: &Node, name: &str, assignments: &[&[i32]], min_isr: &str) {
    let topic = request::assigned_topic(name, assignments, &[("min.insync.replicas", min_isr)]);
    let request = request::create_topics([topic], 60_000);
    let response = node.send(7, &request).unwrap();
    assert_eq!(response.topics[0].error_code, 0, "{response:?}");
}

fn partition_states(node: &Node, name: &str) -> Option<Vec<PartitionState>> {
    let topics = vec![TopicRequest { name: name.into() }];
    let request = DescribeTopicPartitionsRequest { topics, response_partition_limit: 100, cursor: None };
    let mut response = node.send(0, &request).ok()?;
    let sorted = |mut nodes: Vec<i32>| {
        nodes.sort_unstable();
        nodes
    };
    let partitions = response.topics.remove(0).partitions.into_iter().map(|one| {
        let eligible = one.eligible_leader_replicas.unwrap_or_default();
        (one.leader_id, one.replica_nodes, sorted(one.isr_nodes), sorted(eligible))
    });
    Some(partitions.collect())
}

fn await_states(node: &Node, name: &str, expected: &[PartitionState]) {
    eventually(&format!("{expected:?} at broker {}", node.id()), TIMEOUT, || {
        (partition_states(node, name)? == expected).then_some(())
    });
}

#[test]
fn kafkas_tools_move_replicas_and_leaders() {
    let cluster = TestCluster::start(3, &[]).unwrap();
    create(cluster.node(1), "t", &[&[1, 2], &[2, 3]], "1");
    let bootstrap = cluster.bootstrap();
    let plan = r#"{"version":1,"partitions":[{"topic":"t","partition":0,"replicas":[3,2,1]},
        {"topic":"t","partition":1,"replicas":[1]}]}"#;
    let file = cluster.node(1).dir().join("plan.json");
    std::fs::write(&file, plan).unwrap();
    let reassign = |action: &str| {
        let file = file.to_string_lossy();
        let arguments = ["--bootstrap-server", &bootstrap, action, "--reassignment-json-file", &file];
        java::tool("org.apache.kafka.tools.reassign.ReassignPartitionsCommand", &arguments).unwrap()
    };
    let begun = reassign("--execute");
    assert!(begun.contains("Successfully started partition reassignments for t-0,t-1"), "{begun}");
    let moved = [(1, vec![3, 2, 1], vec![1, 2, 3], vec![]), (1, vec![1], vec![1], vec![])];
    await_states(cluster.node(2), "t", &moved);
    let verified = reassign("--verify");
    assert_eq!(verified.matches("is completed").count(), 2, "{verified}");
    let arguments =
        ["--bootstrap-server", &bootstrap, "--election-type", "preferred", "--all-topic-partitions"];
    let elected = java::tool("org.apache.kafka.tools.LeaderElectionCommand", &arguments).unwrap();
    assert!(
        elected.contains("Successfully completed leader election (PREFERRED) for partitions t-0"),
        "{elected}"
    );
    let led = [(3, vec![3, 2, 1], vec![1, 2, 3], vec![]), (1, vec![1], vec![1], vec![])];
    await_states(cluster.node(2), "t", &led);
}

#[test]
fn metadata_with_the_new_leader_still_lists_the_failed_broker() {
    let mut cluster = TestCluster::start(3, &[]).unwrap();
    create(cluster.node(1), "t", &[&[2, 1, 3]], "1");
    await_states(cluster.node(1), "t", &[(2, vec![2, 1, 3], vec![1, 2, 3], vec![])]);
    cluster.kill(2);
    let request = request::metadata("t", true);
    let metadata = eventually("another leader", TIMEOUT, || {
        let response = cluster.node(1).send(12, &request).ok()?;
        (response.topics[0].partitions[0].leader_id != 2).then_some(response)
    });
    assert_eq!(metadata.topics[0].partitions[0].leader_id, 1);
    assert_eq!(metadata.brokers.len(), 3, "{metadata:?}");
    assert_ne!(metadata.controller_id, 2);
    eventually("the broker to leave the metadata", TIMEOUT, || {
        (cluster.node(1).send(12, &request).ok()?.brokers.len() == 2).then_some(())
    });
}

#[test]
fn replica_with_a_complete_log_leads_when_the_isr_is_empty() {
    let nodes = [(Role::Controller, Flavor::Milena), (Role::Broker, Flavor::Milena)];
    let nodes = [nodes[0], nodes[1], nodes[1], nodes[1]];
    let mut cluster = TestCluster::prepare(&nodes, &[("offsets.topic.replication.factor", "1")]).unwrap();
    cluster.start_all().unwrap();
    create(cluster.node(4), "t", &[&[2, 3]], "2");
    let state =
        |leader, isr: &[i32], eligible: &[i32]| [(leader, vec![2, 3], isr.to_vec(), eligible.to_vec())];
    cluster.stop(2);
    await_states(cluster.node(4), "t", &state(3, &[3], &[2]));
    cluster.kill(3);
    await_states(cluster.node(4), "t", &state(-1, &[], &[2, 3]));
    // The machine did not reboot, so all data that the process wrote still exists.
    cluster.restart(3).unwrap();
    await_states(cluster.node(4), "t", &state(3, &[3], &[2]));
    cluster.kill(3);
    await_states(cluster.node(4), "t", &state(-1, &[], &[2, 3]));
    // Without the run marker, the broker must assume that the machine crashed.
    fs::remove_file(cluster.node(3).dir().join("data/.milena_run")).unwrap();
    cluster.restart(3).unwrap();
    await_states(cluster.node(4), "t", &state(-1, &[], &[2]));
    cluster.restart(2).unwrap();
    await_states(cluster.node(4), "t", &state(2, &[2, 3], &[]));
}
