//! Tests consumer groups (KIP-848), share groups (KIP-932) and streams groups (KIP-1071). Apache Kafka and Milena get the same
//! requests and must return the same responses. Each must also continue the groups in the other's data directory.

use std::cell::RefCell;
use std::fmt::Debug;
use std::net::TcpStream;

use milena_protocol::messages::*;
use milena_protocol::records::{BatchBuilder, NewRecord};
use milena_protocol::{Request, Timestamp, Uuid};
use milena_tests::{Flavor, TestBroker, eventually, frame, request};

use crate::TIMEOUT;

mod consumer;
mod share;
pub(crate) mod streams;

const SETTINGS: [(&str, &str); 10] = [
    ("broker.rack", "zone-ä"),
    ("group.consumer.assignment.interval.ms", "0"),
    ("group.consumer.assignors", "range,uniform"),
    ("group.consumer.max.size", "3"),
    ("group.share.assignment.interval.ms", "0"),
    ("group.share.record.lock.duration.ms", "60000"),
    ("group.streams.assignment.interval.ms", "0"),
    ("group.streams.initial.rebalance.delay.ms", "0"),
    ("share.coordinator.state.topic.prune.interval.ms", "1000"),
    ("offsets.topic.num.partitions", "1"),
];
/// Each topic with its number of partitions.
const TOPICS: [(&str, i32); 4] = [("four", 4), ("two", 2), ("jobs", 1), ("decided", 1)];
/// Fields that may differ: error messages, and the heartbeat interval, which is short while a member waits.
const IGNORED_FIELDS: [&str; 2] = ["error_message: ", "heartbeat_interval_ms: "];

/// A broker and a transcript of its responses.
struct Fixture {
    broker: TestBroker,
    stream: RefCell<TcpStream>,
    ids: Vec<(String, Uuid)>,
    transcript: RefCell<Vec<String>>,
}

impl Fixture {
    fn start(flavor: Flavor) -> Self {
        let broker = TestBroker::start_with(flavor, &SETTINGS).unwrap();
        let stream = frame::connect(&broker.bootstrap()).unwrap().into();
        let mut fixture = Self { broker, stream, ids: Vec::new(), transcript: RefCell::default() };
        let topics = TOPICS.map(|(name, partitions)| request::topic(name, partitions, 1, &[]));
        let created = fixture.call(&request::create_topics(topics, 30_000));
        fixture.ids = created.topics.iter().map(|topic| (topic.name.to_string(), topic.topic_id)).collect();
        fixture.await_coordinator();
        fixture
    }

    fn await_coordinator(&self) {
        eventually("the group coordinator", TIMEOUT, || {
            self.call(&request::find_coordinator(0, "none"));
            let groups = self
                .call(&ConsumerGroupDescribeRequest { group_ids: vec!["none".into()], ..Default::default() })
                .groups;
            (groups[0].error_code == milena_protocol::ErrorCode::GroupIdNotFound.code()).then_some(())
        });
    }

    fn restart_as(&mut self, flavor: Flavor) {
        self.broker.stop();
        self.broker.restart_as(flavor).unwrap();
        self.reconnect();
        self.await_coordinator();
    }

    fn reconnect(&self) {
        self.stream.replace(frame::connect(&self.broker.bootstrap()).unwrap());
    }

    fn id(&self, topic: &str) -> Uuid {
        self.ids.iter().find(|(name, _)| name == topic).map_or(Uuid::max(), |(_, id)| *id)
    }

    fn call<R: Request>(&self, request: &R) -> R::Response {
        self.call_at(*R::VERSIONS.end(), request)
    }

    fn call_at<R: Request>(&self, version: i16, request: &R) -> R::Response {
        frame::exchange(&mut self.stream.borrow_mut(), version, request).unwrap()
    }

    /// Adds a response to the transcript, with the caller's source location.
    #[track_caller]
    fn record(&self, response: impl Debug) {
        let text = format!("{response:#?}");
        let (mut lines, mut entry) =
            (text.lines().map(str::trim), std::panic::Location::caller().to_string());
        while let Some(line) = lines.next() {
            match IGNORED_FIELDS.iter().any(|field| line.contains(field)) {
                true if line.ends_with('(') => drop(lines.nth(1)),
                true => {}
                false => entry.extend([" ", line]),
            }
        }
        self.transcript
            .borrow_mut()
            .push(self.ids.iter().fold(entry, |text, (name, id)| text.replace(&id.to_string(), name)));
    }

    #[track_caller]
    fn call_and_record<R: Request<Response: Debug>>(&self, request: &R) {
        self.record(self.call(request));
    }

    /// Records the type and state of a group.
    #[track_caller]
    fn list(&self, group: &str) {
        self.record(
            self.call(&ListGroupsRequest::default()).groups.iter().find(|listed| listed.group_id == group),
        );
    }

    #[track_caller]
    fn delete(&self, group: &str) {
        self.call_and_record(&DeleteGroupsRequest { groups_names: vec![group.into()] });
    }

    /// Appends a batch of `count` records to `jobs`.
    fn produce(&self, count: usize) {
        let (mut batch, timestamp) = (BatchBuilder::default(), Timestamp::NONE);
        (0..count)
            .for_each(|_| batch.push(NewRecord { timestamp, key: None, value: Some(b"job"), headers: &[] }));
        let mut request = request::produce(("jobs", 0), -1, batch.build().into_bytes());
        request.topic_data[0].topic_id = self.id("jobs");
        eventually("a leader", TIMEOUT, || {
            (self.call(&request).responses[0].partition_responses[0].error_code == 0).then_some(())
        });
    }
}

fn assert_alike([expected, found]: [Vec<String>; 2]) {
    let pairs = expected.iter().zip(&found).filter(|(expected, found)| expected != found);
    let differences: String =
        pairs.map(|(expected, found)| format!("expected {expected}\n   found {found}\n")).collect();
    assert!(differences.is_empty() && expected.len() == found.len(), "{differences}");
    eprintln!("{} responses match", found.len());
}

/// Pitfall 34.
#[test]
fn group_responses_match_apache_kafka() {
    assert_alike([Flavor::Kafka, Flavor::Milena].map(|flavor| {
        let fixture = Fixture::start(flavor);
        consumer::SCRIPTS.iter().chain(&share::SCRIPTS).for_each(|script| script(&fixture));
        fixture.transcript.take()
    }));
}

/// A different metadata hash, or a record that is decoded differently, would change the epochs or deliveries.
#[test]
fn groups_are_unchanged_by_migration_to_apache_kafka_and_back() {
    assert_alike([Flavor::Milena, Flavor::Kafka].map(|visited| {
        let mut fixture = Fixture::start(Flavor::Milena);
        for (phase, next) in [Some(visited), Some(Flavor::Milena), None].into_iter().enumerate() {
            consumer::run_phase(&fixture, phase);
            share::run_phase(&fixture, phase);
            streams::run_phase(&fixture, phase);
            next.into_iter().for_each(|flavor| fixture.restart_as(flavor));
        }
        fixture.transcript.take()
    }));
}
