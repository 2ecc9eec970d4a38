//! Every broker forwards controller requests, and its own metadata reflects the change as soon as it responds.

use std::time::Instant;

use milena_client::admin::AclBinding;
use milena_protocol::ErrorCode;
use milena_protocol::messages::alter_partition_reassignments::{ReassignablePartition, ReassignableTopic};
use milena_protocol::messages::create_partitions::CreatePartitionsTopic;
use milena_protocol::messages::delete_acls::DeleteAclsFilter;
use milena_protocol::messages::{
    AlterPartitionReassignmentsRequest, CreateAclsRequest, CreatePartitionsRequest, DeleteAclsRequest,
    DescribeClusterRequest, InitProducerIdRequest, ListPartitionReassignmentsRequest,
};
use milena_tests::cluster::{Node, Role};
use milena_tests::{Flavor, TestCluster, eventually, frame, request};

use crate::TIMEOUT;

const TOPIC: i8 = 2;
const BROKER: i8 = 4;

pub(crate) fn create(node: &Node, name: &str, partitions: i32, replicas: i16) -> ErrorCode {
    let request = request::create_topics([request::topic(name, partitions, replicas, &[])], 30_000);
    node.send(7, &request).unwrap().topics[0].error_code.into()
}

fn partitions(node: &Node, name: &str) -> usize {
    let metadata = node.metadata(&[name]).unwrap();
    metadata.topics[0].partitions.len()
}

fn set(node: &Node, resource_type: i8, name: &str, key: &str, value: &str) -> ErrorCode {
    let request = request::set_config(resource_type, name, key, value);
    node.send(1, &request).unwrap().responses[0].error_code.into()
}

fn value(node: &Node, resource_type: i8, name: &str, key: &str) -> Option<String> {
    let response = node.send(4, &request::describe_config(resource_type, name, Some(key))).unwrap();
    response.results[0].configs[0].value.as_ref().map(ToString::to_string)
}

#[test]
fn every_broker_takes_changes_and_shows_them_at_once() {
    let cluster = TestCluster::start(3, &[]).unwrap();
    for node in cluster.nodes() {
        let topic = format!("by-{}", node.id());
        assert_eq!(create(node, &topic, 3, 3), ErrorCode::None);
        assert_eq!(partitions(node, &topic), 3);
        assert_eq!(create(node, &topic, 3, 3), ErrorCode::TopicAlreadyExists);

        let grown = CreatePartitionsTopic { name: topic.as_str().into(), count: 5, assignments: None };
        let request =
            CreatePartitionsRequest { topics: vec![grown], timeout_ms: 30_000, validate_only: false };
        assert_eq!(node.send(3, &request).unwrap().results[0].error_code, 0);
        assert_eq!(partitions(node, &topic), 5);

        assert_eq!(set(node, TOPIC, &topic, "retention.ms", "12345"), ErrorCode::None);
        assert_eq!(value(node, TOPIC, &topic, "retention.ms").as_deref(), Some("12345"));
        let own = node.id().to_string();
        assert_eq!(set(node, BROKER, &own, "log.cleaner.threads", "2"), ErrorCode::None);
        assert_eq!(value(node, BROKER, &own, "log.cleaner.threads").as_deref(), Some("2"));
        let other = (node.id() % 3 + 1).to_string();
        assert_eq!(set(node, BROKER, &other, "log.cleaner.threads", "2"), ErrorCode::InvalidRequest);

        let request = request::delete_topic(&topic, 30_000);
        assert_eq!(node.send(6, &request).unwrap().responses[0].error_code, 0);
        let metadata = node.metadata(&[&topic]).unwrap();
        assert_eq!(ErrorCode::from(metadata.topics[0].error_code), ErrorCode::UnknownTopicOrPartition);
    }
}

#[test]
fn every_broker_accepts_acl_changes_and_shows_them_at_once() {
    const ANY: i8 = 1;
    let settings = [
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("super.users", "User:ANONYMOUS"),
    ];
    let cluster = TestCluster::start(3, &settings).unwrap();
    let acl = request::allow("User:alice", 4, (TOPIC, "orders"));
    let every = DeleteAclsFilter {
        resource_type_filter: ANY,
        resource_name_filter: None,
        pattern_type_filter: ANY,
        principal_filter: None,
        host_filter: None,
        operation: ANY,
        permission_type: ANY,
    };
    let all = AclBinding::describe_all_request();
    for node in cluster.nodes() {
        let created = node.send(3, &CreateAclsRequest { creations: vec![acl.clone()] }).unwrap();
        assert_eq!(ErrorCode::from(created.results[0].error_code), ErrorCode::None, "broker {}", node.id());
        assert_eq!(node.send(3, &all).unwrap().resources.len(), 1);
        let deleted = node.send(3, &DeleteAclsRequest { filters: vec![every.clone()] }).unwrap();
        assert_eq!(deleted.filter_results[0].matching_acls.len(), 1, "{deleted:?}");
        assert_eq!(node.send(3, &all).unwrap().resources, []);
    }
}

#[test]
fn every_broker_creates_topics_by_itself_and_hands_out_producer_ids() {
    let cluster = TestCluster::start(3, &[]).unwrap();
    let mut ids = Vec::new();
    for node in cluster.nodes() {
        let topic = format!("looked-up-at-{}", node.id());
        let metadata = node.send(12, &request::metadata(&topic, true)).unwrap();
        assert_eq!((metadata.topics[0].error_code, metadata.topics[0].partitions.len()), (0, 1));

        let producer = eventually("a producer id", TIMEOUT, || {
            let request = InitProducerIdRequest {
                producer_id: -1,
                producer_epoch: -1,
                transactional_id: None,
                ..Default::default()
            };
            node.send(4, &request).ok().filter(|response| response.error_code == 0)
        });
        ids.push(producer.producer_id);

        let coordinator = eventually("a coordinator", TIMEOUT, || {
            let request = request::find_coordinator(0, "readers");
            let response = node.send(4, &request).ok()?;
            response.coordinators.into_iter().find(|found| found.error_code == 0)
        });
        assert!((1..=3).contains(&coordinator.node_id), "{coordinator:?}");
    }
    ids.sort_unstable();
    ids.dedup();
    assert_eq!(ids.len(), 3, "{ids:?}");
}

#[test]
fn describe_cluster_lists_all_brokers_and_controllers() {
    let cluster = TestCluster::start(3, &[]).unwrap();
    for node in cluster.nodes() {
        let describe_brokers = DescribeClusterRequest { endpoint_type: 1, ..Default::default() };
        let response = node.send(1, &describe_brokers).unwrap();
        let mut listed: Vec<_> =
            response.brokers.iter().map(|one| format!("{}:{}", one.host, one.port)).collect();
        listed.sort_unstable();
        let mut expected: Vec<_> = cluster.nodes().iter().map(Node::bootstrap).collect();
        expected.sort_unstable();
        assert_eq!(listed, expected);
        assert!((1..=3).contains(&response.controller_id));

        let describe_controllers = DescribeClusterRequest { endpoint_type: 2, ..Default::default() };
        eventually("all controllers at each controller listener", TIMEOUT, || {
            let mut stream = frame::connect(&node.controller_address()).ok()?;
            let response = frame::exchange(&mut stream, 1, &describe_controllers).ok()?;
            (response.brokers.len() == 3 && response.controller_id == cluster.controller(&[])).then_some(())
        });
    }
}

#[test]
fn an_inactive_controller_returns_not_controller() {
    let cluster = TestCluster::start(3, &[]).unwrap();
    let request = request::create_topics([request::topic("t", 1, 1, &[])], 30_000);
    let create_on = |node: &Node| {
        let mut stream = frame::connect(&node.controller_address()).unwrap();
        let response = frame::exchange(&mut stream, 7, &request).unwrap();
        ErrorCode::from(response.topics[0].error_code)
    };
    let responses = eventually("a controller that stays the active one", TIMEOUT, || {
        let active = cluster.controller(&[]);
        let others = cluster.nodes().iter().filter(|node| node.id() != active);
        let responses: Vec<_> = others.map(create_on).collect();
        (cluster.controller(&[]) == active).then_some(responses)
    });
    assert_eq!(responses, [ErrorCode::NotController; 2]);
}

#[test]
fn metadata_is_current_once_no_reassignment_is_listed() {
    const PARTITIONS: i32 = 10;
    let cluster = TestCluster::start(3, &[]).unwrap();
    let active = cluster.controller(&[]);
    let node = cluster.nodes().iter().find(|node| node.id() != active).unwrap();
    assert_eq!(create(node, "moved", PARTITIONS, 1), ErrorCode::None);
    let mut stream = frame::connect(&node.bootstrap()).unwrap();
    for round in 0..30 {
        let target = round % 3 + 1;
        let partition =
            |partition_index| ReassignablePartition { partition_index, replicas: Some(vec![target]) };
        let topic =
            ReassignableTopic { name: "moved".into(), partitions: (0..PARTITIONS).map(partition).collect() };
        let request = AlterPartitionReassignmentsRequest { topics: vec![topic], ..Default::default() };
        assert_eq!(frame::exchange(&mut stream, 0, &request).unwrap().error_code, 0);
        let moving = ListPartitionReassignmentsRequest { timeout_ms: 30_000, topics: None };
        let deadline = Instant::now() + TIMEOUT;
        // Poll without sleeping, because the response may be ahead of the metadata for less than a millisecond.
        while !frame::exchange(&mut stream, 0, &moving).unwrap().topics.is_empty() {
            assert!(Instant::now() < deadline, "the reassignment of round {round} does not finish");
        }
        let request = request::metadata("moved", true);
        for partition in &frame::exchange(&mut stream, 12, &request).unwrap().topics[0].partitions {
            assert_eq!(partition.replica_nodes, [target], "round {round}: {partition:?}");
        }
    }
}

#[test]
fn automatic_topics_have_the_brokers_defaults_or_else_the_controllers() {
    let nodes = [Role::Controller, Role::Broker, Role::Broker].map(|role| (role, Flavor::Milena));
    let mut cluster = TestCluster::prepare(&nodes, &[("auto.create.topics.enable", "true")]).unwrap();
    cluster.configure(1, &[("num.partitions", "5")]).unwrap();
    cluster.configure(2, &[("num.partitions", "3"), ("default.replication.factor", "1")]).unwrap();
    cluster.start_all().unwrap();
    for (id, expected) in [(2, (3, 1)), (3, (5, 2))] {
        let request = request::metadata(&format!("by-{id}"), true);
        let created = eventually("the topic", TIMEOUT, || {
            let partitions = cluster.node(id).send(12, &request).unwrap().topics.remove(0).partitions;
            Some((partitions.len(), partitions.first()?.replica_nodes.len()))
        });
        assert_eq!(created, expected, "broker {id}");
    }
}

#[test]
fn topics_of_coordinators_keep_their_partition_count() {
    let cluster = TestCluster::start(1, &[]).unwrap();
    let node = cluster.node(1);
    for name in ["__consumer_offsets", "__transaction_state", "__share_group_state"] {
        assert_eq!(create(node, name, 2, 1), ErrorCode::None);
        let topics = vec![CreatePartitionsTopic { name: name.into(), count: 3, assignments: None }];
        let request = CreatePartitionsRequest { topics, timeout_ms: 30_000, validate_only: false };
        let code = ErrorCode::from(node.send(3, &request).unwrap().results[0].error_code);
        assert_eq!((code, partitions(node, name)), (ErrorCode::InvalidPartitions, 2), "{name}");
    }
}
