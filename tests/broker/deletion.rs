//! Tests that rejected DeleteTopics and DeleteRecords requests delete nothing.

use milena_protocol::messages::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use milena_protocol::{ErrorCode, Uuid};
use milena_tests::{Exchange as _, Flavor, TestBroker, eventually, frame, request};

use crate::TIMEOUT;

#[test]
fn duplicate_and_ambiguous_topics_are_not_deleted() {
    let broker = TestBroker::start_with(Flavor::Milena, &[]).unwrap();
    let mut stream = frame::connect(&broker.bootstrap()).unwrap();
    let names = ["name_twice", "id_twice", "name_and_id", "valid"];
    let ids = names.map(|name| stream.create_topic(name, 1, &[]));
    let topic = |name: Option<&str>, topic_id| DeleteTopicState { name: name.map(Into::into), topic_id };
    let topics = vec![
        topic(Some(names[0]), Uuid::nil()),
        topic(None, ids[1]),
        topic(Some(names[0]), Uuid::nil()),
        topic(None, ids[1]),
        topic(Some(names[2]), ids[2]),
        topic(None, Uuid::nil()),
        topic(Some(names[3]), Uuid::nil()),
    ];
    let response = stream.call(6, &DeleteTopicsRequest { topics, timeout_ms: 30_000, ..Default::default() });
    let results: Vec<_> =
        response.responses.iter().map(|it| (it.name.as_deref(), ErrorCode::from(it.error_code))).collect();
    let rejected = [Some(names[0]), None, Some(names[2]), None].map(|name| (name, ErrorCode::InvalidRequest));
    assert_eq!(results, [&rejected[..], &[(Some(names[3]), ErrorCode::None)]].concat());
    let found = names.map(|name| stream.call(12, &request::metadata(name, false)).topics[0].topic_id);
    assert_eq!(found, [ids[0], ids[1], ids[2], Uuid::nil()]);
}

#[test]
fn records_of_an_internal_topic_are_not_deleted() {
    let broker = TestBroker::start_with(Flavor::Milena, &[("offsets.topic.num.partitions", "1")]).unwrap();
    let mut stream = frame::connect(&broker.bootstrap()).unwrap();
    stream.create_topic("jobs", 1, &[]);
    eventually("a committed offset", TIMEOUT, || {
        stream.call(4, &request::find_coordinator(0, "group"));
        let committed = stream.call(8, &request::commit("group", ("jobs", 0), 1, ""));
        (committed.topics[0].partitions[0].error_code == 0).then_some(())
    });
    let (partition, earliest) = (("__consumer_offsets", 0), -2);
    let deleted = stream.call(2, &request::delete_records(partition, 1));
    assert_eq!(ErrorCode::from(deleted.topics[0].partitions[0].error_code), ErrorCode::InvalidTopicException);
    assert_eq!(stream.call(7, &request::list_offsets(partition, earliest)).topics[0].partitions[0].offset, 0);
}
