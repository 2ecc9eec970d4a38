//! Tests that rejected DeleteTopics and DeleteRecords requests delete nothing, and that the internal topics keep their state.

use std::net::TcpStream;

use milena_protocol::messages::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use milena_protocol::{ErrorCode, Timestamp, Uuid};
use milena_tests::{Exchange as _, Flavor, TestBroker, eventually, frame, now_ms, request};

use crate::TIMEOUT;

const OFFSETS: &str = "__consumer_offsets";
const ONE_PARTITION: (&str, &str) = ("offsets.topic.num.partitions", "1");
const TOPIC_RESOURCE: i8 = 2;

/// Creates the topic `jobs`, and commits its offset 1 in the group `group`.
fn commit_offset(stream: &mut TcpStream) {
    stream.create_topic("jobs", 1, &[]);
    eventually("a committed offset", TIMEOUT, || {
        stream.call(4, &request::find_coordinator(0, "group"));
        let committed = stream.call(8, &request::commit("group", ("jobs", 0), 1, ""));
        (committed.topics[0].partitions[0].error_code == 0).then_some(())
    });
}

fn committed_offset(stream: &mut TcpStream) -> Option<i64> {
    let group = eventually("the coordinator", TIMEOUT, || {
        stream.call(4, &request::find_coordinator(0, "group"));
        let mut response = stream.call(8, &request::fetch_offset("group", "jobs", Uuid::nil()));
        response.groups.pop().filter(|group| group.error_code == 0)
    });
    Some(group.topics.first()?.partitions.first()?.committed_offset)
}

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
    let broker = TestBroker::start_with(Flavor::Milena, &[ONE_PARTITION]).unwrap();
    let mut stream = frame::connect(&broker.bootstrap()).unwrap();
    commit_offset(&mut stream);
    let (partition, earliest) = ((OFFSETS, 0), -2);
    let deleted = stream.call(2, &request::delete_records(partition, 1));
    assert_eq!(ErrorCode::from(deleted.topics[0].partitions[0].error_code), ErrorCode::InvalidTopicException);
    assert_eq!(stream.call(7, &request::list_offsets(partition, earliest)).topics[0].partitions[0].offset, 0);
}

#[test]
fn internal_topics_are_not_deleted_by_name_or_id() {
    let broker = TestBroker::start_with(Flavor::Milena, &[ONE_PARTITION]).unwrap();
    let mut stream = frame::connect(&broker.bootstrap()).unwrap();
    commit_offset(&mut stream);
    let others = ["__transaction_state", "__share_group_state"];
    let mut ids = others.map(|name| stream.create_topic(name, 1, &[])).to_vec();
    ids.push(stream.call(12, &request::metadata(OFFSETS, false)).topics[0].topic_id);
    let topics = ids.into_iter().map(|topic_id| DeleteTopicState { name: None, topic_id }).collect();
    let by_id = DeleteTopicsRequest { topics, timeout_ms: 30_000, ..Default::default() };
    let mut results = stream.call(6, &by_id).responses;
    results.extend(stream.call(5, &request::delete_topic(OFFSETS, 30_000)).responses);
    let codes: Vec<_> = results.iter().map(|it| ErrorCode::from(it.error_code)).collect();
    assert_eq!(codes, [ErrorCode::PolicyViolation; 4]);
    assert_eq!(committed_offset(&mut stream), Some(1));
}

#[test]
fn internal_topic_is_deleted_if_the_controller_allows_it() {
    let settings = [ONE_PARTITION, ("delete.internal.topic.enable", "true")];
    let broker = TestBroker::start_with(Flavor::Milena, &settings).unwrap();
    let mut stream = frame::connect(&broker.bootstrap()).unwrap();
    commit_offset(&mut stream);
    assert_eq!(stream.call(6, &request::delete_topic(OFFSETS, 30_000)).responses[0].error_code, 0);
}

#[test]
fn retention_keeps_the_offsets_of_groups() {
    let settings =
        [ONE_PARTITION, ("log.initial.task.delay.ms", "0"), ("log.retention.check.interval.ms", "20")];
    let mut broker = TestBroker::start_with(Flavor::Milena, &settings).unwrap();
    let mut stream = frame::connect(&broker.bootstrap()).unwrap();
    commit_offset(&mut stream);
    for name in [OFFSETS, "jobs"] {
        for (key, value) in [("cleanup.policy", "delete"), ("retention.ms", "1")] {
            let altered = stream.call(1, &request::set_config(TOPIC_RESOURCE, name, key, value));
            assert_eq!(altered.responses[0].error_code, 0);
        }
    }
    // Each record expires in a later check, so at least one whole check has visited all topics.
    let (jobs, earliest) = (("jobs", 0), -2);
    for end in 1..=3 {
        let batch = request::batch(Timestamp(now_ms()), b"job");
        assert_eq!(stream.produce(9, &request::produce(jobs, -1, batch)).error_code, 0);
        eventually("an expired record", TIMEOUT, || {
            let listed = stream.call(7, &request::list_offsets(jobs, earliest));
            (listed.topics[0].partitions[0].offset == end).then_some(())
        });
    }
    broker.stop();
    broker.restart().unwrap();
    assert_eq!(committed_offset(&mut frame::connect(&broker.bootstrap()).unwrap()), Some(1));
}
