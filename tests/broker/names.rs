//! The naming rule for new topics applies to every way of creating a topic. Kafka's internal topics are exempt.

use milena_protocol::ErrorCode;
use milena_protocol::messages::create_topics::{CreatableTopic, CreateTopicsRequest};
use milena_protocol::messages::find_coordinator::FindCoordinatorRequest;
use milena_protocol::messages::metadata::{MetadataRequest, MetadataRequestTopic};
use milena_tests::broker::Flavor;
use milena_tests::{TestBroker, eventually, frame};

use crate::TIMEOUT;

const RULE: [(&str, &str); 3] = [
    ("topic.names", "[a-z]+[.]v[0-9]+"),
    ("topic.names.words", "<name>.v<version>"),
    ("auto.create.topics.enable", "true"),
];

#[test]
fn names_of_new_topics_follow_the_rule() {
    let broker = TestBroker::start_with(Flavor::Milena, &RULE).unwrap();
    let mut stream = frame::connect(&broker.bootstrap()).unwrap();
    let topic = |name: &'static str| CreatableTopic {
        name: name.into(),
        num_partitions: 1,
        replication_factor: 1,
        ..CreatableTopic::default()
    };
    let topics = ["gps.v1", "gps"].map(topic).to_vec();
    let request = CreateTopicsRequest { topics, timeout_ms: 30_000, ..CreateTopicsRequest::default() };
    let created = frame::exchange(&mut stream, 7, &request).unwrap().topics;
    let codes: Vec<_> = created.iter().map(|topic| ErrorCode::from(topic.error_code)).collect();
    assert_eq!(codes, [ErrorCode::None, ErrorCode::PolicyViolation]);
    let message = "Topic 'gps' does not follow the rule for names: <name>.v<version>";
    assert_eq!(created[1].error_message.as_deref(), Some(message));

    let named = MetadataRequestTopic { name: Some("trucks".into()), ..MetadataRequestTopic::default() };
    let request = MetadataRequest {
        topics: Some(vec![named]),
        allow_auto_topic_creation: true,
        ..MetadataRequest::default()
    };
    let looked_up = frame::exchange(&mut stream, 12, &request).unwrap().topics;
    assert_eq!(ErrorCode::from(looked_up[0].error_code), ErrorCode::PolicyViolation);

    eventually("a coordinator, whose topic is exempt", TIMEOUT, || {
        let request = FindCoordinatorRequest { coordinator_keys: vec!["group".into()], ..Default::default() };
        let found = frame::exchange(&mut stream, 4, &request).unwrap();
        (found.coordinators[0].error_code == 0).then_some(())
    });
}
