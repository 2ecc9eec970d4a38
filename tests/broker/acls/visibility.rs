//! A client with ACLs on some topics learns nothing about the others through missing topics, duplicates, ids and paging.

use std::net::TcpStream;

use milena_protocol::messages::metadata::MetadataRequestTopic;
use milena_protocol::messages::*;
use milena_protocol::{ErrorCode, Uuid};
use milena_tests::{TestBroker, eventually, frame, request};

use super::{DESCRIBE, GROUP, TOPIC, WRITE, allow_acl};
use crate::{TIMEOUT, authentication};

/// A broker with the topics `a`, `hidden` and `z`, each with one partition. Alice may describe `a`, `z` and the group `readers`,
/// and may write to `later`, which does not exist.
struct Fixture {
    _broker: TestBroker,
    admin: TcpStream,
    alice: TcpStream,
}

impl Fixture {
    fn start(auto_create: bool) -> Self {
        let (broker, address) = authentication::start(&[
            ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
            ("super.users", "User:ANONYMOUS"),
            ("auto.create.topics.enable", &auto_create.to_string()),
        ]);
        let mut admin = frame::connect(&broker.bootstrap()).unwrap();
        let request =
            request::create_topics(["a", "hidden", "z"].map(|name| request::topic(name, 1, 1, &[])), 30_000);
        frame::exchange(&mut admin, 7, &request).unwrap();
        let acls = [
            (GROUP, DESCRIBE, "readers"),
            (TOPIC, WRITE, "later"),
            (TOPIC, DESCRIBE, "a"),
            (TOPIC, DESCRIBE, "z"),
        ];
        frame::exchange(&mut admin, 3, &CreateAclsRequest { creations: acls.map(allow_acl).into() }).unwrap();
        let mut fixture = Self { _broker: broker, admin, alice: authentication::connect_as_alice(&address) };
        eventually("the last ACL", TIMEOUT, || {
            (fixture.metadata(vec![named("z")]) == [ErrorCode::None]).then_some(())
        });
        fixture
    }

    /// Sends Metadata as alice with auto-creation allowed, and returns the error of each topic.
    fn metadata(&mut self, topics: Vec<MetadataRequestTopic>) -> Vec<ErrorCode> {
        let request = MetadataRequest { topics: Some(topics), ..Default::default() };
        let response = frame::exchange(&mut self.alice, 12, &request).unwrap();
        response.topics.iter().map(|topic| topic.error_code.into()).collect()
    }
}

fn named(name: &str) -> MetadataRequestTopic {
    MetadataRequestTopic { name: Some(name.into()), topic_id: Uuid::nil() }
}

#[test]
fn missing_topic_needs_create_only_if_the_broker_would_create_it() {
    assert_eq!(Fixture::start(false).metadata(vec![named("later")]), [ErrorCode::UnknownTopicOrPartition]);
    assert_eq!(Fixture::start(true).metadata(vec![named("later")]), [ErrorCode::TopicAuthorizationFailed]);
}

#[test]
fn metadata_ignores_duplicates_and_names_beside_ids() {
    let mut fixture = Fixture::start(false);
    let rejected = [ErrorCode::TopicAuthorizationFailed];
    assert_eq!(fixture.metadata(vec![named("hidden"), named("hidden")]), rejected);
    let request = MetadataRequest { topics: Some(vec![named("hidden")]), ..Default::default() };
    let topic_id = frame::exchange(&mut fixture.admin, 12, &request).unwrap().topics[0].topic_id;
    assert_eq!(fixture.metadata(vec![MetadataRequestTopic { name: None, topic_id }, named("a")]), rejected);
}

#[test]
fn pages_and_cursors_omit_topics_that_the_client_may_not_describe() {
    use describe_topic_partitions::{RequestCursor, TopicRequest};
    let mut fixture = Fixture::start(false);
    let mut page = |names: &[&str], cursor: Option<&str>| {
        let request = DescribeTopicPartitionsRequest {
            topics: names.iter().map(|name| TopicRequest { name: (*name).into() }).collect(),
            response_partition_limit: 1,
            cursor: cursor.map(|name| RequestCursor { topic_name: name.into(), partition_index: 0 }),
        };
        let response = frame::exchange(&mut fixture.alice, 0, &request).unwrap();
        let topics = response.topics.into_iter().map(|it| format!("{}:{}", it.name.unwrap(), it.error_code));
        let next = response.next_cursor.map(|cursor| format!("next:{}", cursor.topic_name));
        topics.chain(next).collect::<Vec<_>>()
    };
    assert_eq!(page(&[], None), ["a:0", "next:z"]);
    assert_eq!(page(&[], Some("b")), ["z:0"]);
    assert_eq!(page(&["hidden", "hidden", "z"], Some("hidden")), ["z:0", "hidden:29"]);
    assert_eq!(page(&["hidden", "z"], Some("z")), ["z:0"]);
}

#[test]
fn group_that_is_named_twice_does_not_reveal_offsets_of_hidden_topics() {
    let mut fixture = Fixture::start(false);
    let topics = ["a", "hidden"].map(|name| offset_commit::OffsetCommitRequestTopic {
        name: name.into(),
        partitions: vec![Default::default()],
        ..Default::default()
    });
    let commit =
        OffsetCommitRequest { group_id: "readers".into(), topics: topics.into(), ..Default::default() };
    let find = request::find_coordinator(0, "readers");
    eventually("committed offsets", TIMEOUT, || {
        frame::exchange(&mut fixture.admin, 3, &find).unwrap();
        let response = frame::exchange(&mut fixture.admin, 8, &commit).unwrap();
        response.topics.iter().all(|topic| topic.partitions[0].error_code == 0).then_some(())
    });
    let groups = [None, Some(Vec::new())].map(|topics| offset_fetch::OffsetFetchRequestGroup {
        group_id: "readers".into(),
        topics,
        ..Default::default()
    });
    let request = OffsetFetchRequest { groups: groups.into(), ..Default::default() };
    let response = frame::exchange(&mut fixture.alice, 8, &request).unwrap();
    let topics = response.groups.iter().flat_map(|group| &group.topics);
    assert_eq!(topics.map(|topic| &*topic.name).collect::<Vec<_>>(), ["a"]);
}
