//! Tests the topic ids and error codes of TxnOffsetCommit 6 (KIP-1319).

use milena_protocol::Uuid;
use milena_protocol::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use milena_protocol::messages::{MetadataRequest, OffsetFetchRequest};

use super::*;

const GROUP: &str = "readers";
const MEMBER: &str = "reader";

impl Client {
    /// Joins a consumer group and returns the member epoch.
    fn join(&mut self) -> i32 {
        let join = request::join_consumer_group(GROUP, MEMBER, TOPIC);
        eventually("the membership", TIMEOUT, || {
            self.0.call(3, &request::find_coordinator(0, GROUP));
            let response = self.0.call(1, &join);
            (response.error_code == 0).then_some(response.member_epoch)
        })
    }
}

fn check_commits(flavor: Flavor) {
    let broker = TestBroker::start_with(flavor, &[("offsets.topic.num.partitions", "1")]).unwrap();
    let mut client = Client::new(&broker);
    let (producer, epoch) = (client.producer(ID), client.join());
    let topics = client.0.call(12, &MetadataRequest { topics: None, ..Default::default() }).topics;
    let id = topics.iter().find(|topic| topic.name.as_deref() == Some(TOPIC)).unwrap().topic_id;
    let cases = [
        (6, GROUP, epoch, id, ErrorCode::None),
        (6, GROUP, epoch, Uuid::from_u128(7), ErrorCode::UnknownTopicId),
        (6, GROUP, epoch, Uuid::nil(), ErrorCode::UnknownTopicId),
        (6, GROUP, epoch + 1, id, ErrorCode::StaleMemberEpoch),
        (5, GROUP, epoch + 1, Uuid::nil(), ErrorCode::IllegalGeneration),
        (6, "missing", epoch, id, ErrorCode::GroupIdNotFound),
        (5, "missing", epoch, Uuid::nil(), ErrorCode::IllegalGeneration),
    ];
    for ((version, group, epoch, topic_id, expected), committed_offset) in cases.into_iter().zip(1..) {
        let partitions = vec![TxnOffsetCommitRequestPartition { committed_offset, ..Default::default() }];
        let request = TxnOffsetCommitRequest {
            transactional_id: ID.into(),
            group_id: group.into(),
            producer_id: producer.0.0,
            producer_epoch: producer.1.0,
            generation_id_or_member_epoch: epoch,
            member_id: MEMBER.into(),
            group_instance_id: None,
            topics: vec![TxnOffsetCommitRequestTopic { name: TOPIC.into(), topic_id, partitions }],
        };
        let topic = client.0.call(version, &request).topics.remove(0);
        let code = ErrorCode::from(topic.partitions[0].error_code);
        assert_eq!((topic.topic_id, code), (topic_id, expected), "version {version}: {request:?}");
    }
    client.end(5, producer, true).unwrap();
    let fetch = OffsetFetchRequest { group_id: GROUP.into(), topics: None, ..Default::default() };
    let stored = eventually("the committed offset", TIMEOUT, || client.0.call(7, &fetch).topics.pop());
    assert_eq!((&*stored.name, stored.partitions[0].committed_offset), (TOPIC, 1));
}

#[test]
fn offsets_are_committed_by_topic_id() {
    check_commits(Flavor::Milena);
}

#[test]
fn offsets_are_committed_by_topic_id_on_apache_kafka() {
    check_commits(Flavor::Kafka);
}
