//! Tests a directory that Apache Kafka formatted with its defaults. It contains transactions (one still open), consumer groups,
//! share groups and streams groups. Milena serves the data, and Apache Kafka can then use all of it again.

use std::collections::BTreeMap;
use std::net::TcpStream;

use bytestring::ByteString;
use milena_protocol::messages::api_versions::ApiVersionsRequest;
use milena_protocol::messages::fetch::PartitionData;
use milena_protocol::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
use milena_protocol::messages::offset_fetch::OffsetFetchRequestGroup;
use milena_protocol::messages::streams_group_heartbeat::{Subtopology, Topology};
use milena_protocol::messages::{
    ConsumerGroupHeartbeatRequest, ListGroupsRequest, ListOffsetsRequest, OffsetCommitRequest,
    OffsetFetchRequest, OffsetFetchResponse, StreamsGroupHeartbeatRequest,
};
use milena_protocol::records::{BatchBuilder, NewRecord};
use milena_protocol::{ErrorCode, ProducerEpoch, ProducerId, Request, Timestamp};
use milena_tests::transactional::Producer;
use milena_tests::{Exchange as _, Flavor, TestBroker, eventually, frame, now_ms, request, transactional};

use crate::TIMEOUT;

const TOPIC: &str = "rides";
/// Features that Milena supports.
const SUPPORTED_FEATURES: [&str; 7] = [
    "eligible.leader.replicas.version",
    "group.version",
    "kraft.version",
    "metadata.version",
    "share.version",
    "streams.version",
    "transaction.version",
];
const TRANSACTION: &str = "copier";
/// The member id that is used in all groups.
const MEMBER: &str = "bWVtYmVyLW9mLWFsbC1ncm91cHM";
const LEAVING: i32 = -1;
/// Longer than the test, so that Apache Kafka does not abort the open transaction.
const TRANSACTION_TIMEOUT_MS: i32 = 900_000;
/// Settings that let share groups work on one broker, and a separate directory for the metadata log.
const SETTINGS: [(&str, &str); 4] = [
    ("metadata.log.dir", "{directory}/metadata"),
    ("share.coordinator.state.topic.replication.factor", "1"),
    ("share.coordinator.state.topic.num.partitions", "1"),
    ("share.coordinator.state.topic.min.isr", "1"),
];

/// The state that is visible to clients: the type, protocol and offset of each group, and the `read_committed` results.
#[derive(Debug, PartialEq)]
struct View {
    groups: BTreeMap<String, (String, String)>,
    offsets: BTreeMap<&'static str, i64>,
    last_stable_offset: i64,
    /// The end offset that ListOffsets returns with `read_committed`.
    committed_end: i64,
    high_watermark: i64,
    aborted: Vec<(i64, i64)>,
}

struct Client(TcpStream);

impl Client {
    fn new(broker: &TestBroker) -> Self {
        Self(frame::connect(&broker.bootstrap()).unwrap())
    }

    /// Repeats the request until `code_of` finds no error. Coordinators and leaders become ready after the broker starts.
    fn call_until_ok<R: Request>(
        &mut self,
        version: i16,
        request: &R,
        code_of: impl Fn(&R::Response) -> i16,
    ) -> R::Response
    where
        R::Response: std::fmt::Debug,
    {
        let mut last_error = None;
        eventually("a response without an error", TIMEOUT, || {
            let response = self.0.call(version, request);
            let code = ErrorCode::from(code_of(&response));
            if code != ErrorCode::None && last_error.replace(code) != Some(code) {
                eprintln!("{response:?}");
            }
            (code == ErrorCode::None).then_some(response)
        })
    }

    /// Waits until a group coordinator and a transaction coordinator exist.
    fn find_coordinators(&mut self) {
        for key_type in [0, 1] {
            let request = request::find_coordinator(key_type, TRANSACTION);
            self.call_until_ok(2, &request, |response| response.error_code);
        }
    }

    fn create_topic(&mut self) {
        let request = request::create_topics([request::topic(TOPIC, 1, 1, &[])], 30_000);
        self.call_until_ok(7, &request, |response| response.topics[0].error_code);
    }

    fn finalized(&mut self) -> Vec<(String, i16)> {
        let request = ApiVersionsRequest {
            client_software_name: "test".into(),
            client_software_version: "1".into(),
            ..Default::default()
        };
        let levels = self.0.call(4, &request).finalized_features;
        let mut levels: Vec<_> =
            levels.iter().map(|level| (level.name.to_string(), level.max_version_level)).collect();
        levels.sort();
        levels
    }

    /// Sends a consumer group heartbeat (KIP-848) and returns the member epoch.
    fn consume(&mut self, group: &str, member_epoch: i32) -> i32 {
        let request = ConsumerGroupHeartbeatRequest {
            group_id: group.into(),
            member_id: MEMBER.into(),
            member_epoch,
            rebalance_timeout_ms: if member_epoch == 0 { 60_000 } else { -1 },
            subscribed_topic_names: (member_epoch == 0).then(|| vec![TOPIC.into()]),
            topic_partitions: (member_epoch == 0).then(Vec::new),
            ..ConsumerGroupHeartbeatRequest::default()
        };
        self.call_until_ok(1, &request, |response| response.error_code).member_epoch
    }

    fn share(&mut self, group: &str, member_epoch: i32) -> i32 {
        let request = request::share_heartbeat(group, MEMBER, member_epoch, TOPIC);
        self.call_until_ok(1, &request, |response| response.error_code).member_epoch
    }

    fn stream(&mut self, group: &str, member_epoch: i32) {
        let subtopology = Subtopology {
            subtopology_id: "0".into(),
            source_topics: vec![TOPIC.into()],
            ..Subtopology::default()
        };
        let joins = member_epoch == 0;
        let request = StreamsGroupHeartbeatRequest {
            group_id: group.into(),
            member_id: MEMBER.into(),
            member_epoch,
            rebalance_timeout_ms: if joins { 60_000 } else { -1 },
            topology: joins.then(|| Topology { epoch: 0, subtopologies: vec![subtopology] }),
            active_tasks: joins.then(Vec::new),
            standby_tasks: joins.then(Vec::new),
            warmup_tasks: joins.then(Vec::new),
            process_id: joins.then(|| MEMBER.into()),
            ..StreamsGroupHeartbeatRequest::default()
        };
        self.call_until_ok(0, &request, |response| response.error_code);
    }

    /// Sends a classic JoinGroup and returns its error code.
    fn join(&mut self, group: &str) -> ErrorCode {
        let protocol = JoinGroupRequestProtocol { name: "range".into(), ..Default::default() };
        let request = JoinGroupRequest {
            group_id: group.into(),
            session_timeout_ms: 10_000,
            rebalance_timeout_ms: 10_000,
            protocol_type: "consumer".into(),
            protocols: vec![protocol],
            ..JoinGroupRequest::default()
        };
        ErrorCode::from(self.0.call(9, &request).error_code)
    }

    /// Commits an offset as the member with `epoch`, or without a member id for `None`.
    fn commit(&mut self, group: &str, epoch: Option<i32>, committed_offset: i64) {
        let request = OffsetCommitRequest {
            generation_id_or_member_epoch: epoch.unwrap_or(-1),
            member_id: if epoch.is_some() { MEMBER.into() } else { ByteString::new() },
            ..request::commit(group, (TOPIC, 0), committed_offset, "")
        };
        self.call_until_ok(9, &request, |response| response.topics[0].partitions[0].error_code);
    }

    fn producer(&mut self) -> Producer {
        let request = transactional::init(TRANSACTION, TRANSACTION_TIMEOUT_MS);
        let granted = self.call_until_ok(4, &request, |response| response.error_code);
        (ProducerId(granted.producer_id), ProducerEpoch(granted.producer_epoch))
    }

    /// Appends a record, within a transaction of version 2 if there is a producer.
    fn produce(&mut self, producer: Option<Producer>) -> i64 {
        let mut batch = match producer {
            Some((id, epoch)) => BatchBuilder::default().producer(id, epoch, 0).transactional(),
            None => BatchBuilder::default(),
        };
        let timestamp = Timestamp(now_ms());
        batch.push(NewRecord { timestamp, key: None, value: Some(b"ride"), headers: &[] });
        let mut request = request::produce((TOPIC, 0), -1, batch.build().into_bytes());
        request.transactional_id = producer.is_some().then(|| TRANSACTION.into());
        let response = self
            .call_until_ok(12, &request, |response| response.responses[0].partition_responses[0].error_code);
        response.responses[0].partition_responses[0].base_offset
    }

    fn commit_in_transaction(&mut self, producer: Producer, committed_offset: i64) {
        let request = transactional::commit(TRANSACTION, producer, "copied", TOPIC, committed_offset);
        self.call_until_ok(5, &request, |response| response.topics[0].partitions[0].error_code);
    }

    /// Ends the transaction and returns the producer id and epoch for the next one.
    fn end(&mut self, producer: Producer, committed: bool) -> Producer {
        let request = transactional::end(TRANSACTION, producer, committed);
        let ended = self.call_until_ok(5, &request, |response| response.error_code);
        eventually("the marker of the transaction", TIMEOUT, || {
            let read = self.read_committed();
            (read.last_stable_offset == read.high_watermark).then_some(())
        });
        (ProducerId(ended.producer_id), ProducerEpoch(ended.producer_epoch))
    }

    fn read_committed(&mut self) -> PartitionData {
        let request = transactional::read_committed(TOPIC);
        let code = |data: &PartitionData| data.error_code;
        self.call_until_ok(12, &request, |response| code(&response.responses[0].partitions[0]))
            .responses
            .remove(0)
            .partitions
            .remove(0)
    }

    fn committed_end(&mut self) -> i64 {
        let request = ListOffsetsRequest { isolation_level: 1, ..request::list_offsets((TOPIC, 0), -1) };
        let found = self.call_until_ok(7, &request, |response| response.topics[0].partitions[0].error_code);
        found.topics[0].partitions[0].offset
    }

    fn offset(&mut self, group: &str) -> i64 {
        let group = OffsetFetchRequestGroup {
            group_id: group.into(),
            topics: None,
            ..OffsetFetchRequestGroup::default()
        };
        let request =
            OffsetFetchRequest { groups: vec![group], require_stable: true, ..OffsetFetchRequest::default() };
        let code = |response: &OffsetFetchResponse| {
            let group = &response.groups[0];
            group.topics.first().map_or(group.error_code, |topic| topic.partitions[0].error_code)
        };
        let found = self.call_until_ok(9, &request, code);
        found.groups[0].topics.first().map_or(-1, |topic| topic.partitions[0].committed_offset)
    }

    /// Commits the open transaction with a group offset and begins the next transaction.
    fn commit_and_begin(&mut self, producer: Producer) -> (Producer, i64) {
        self.commit_in_transaction(producer, 9);
        let producer = self.end(producer, true);
        eventually("the offset of the transaction", TIMEOUT, || (self.offset("copied") == 9).then_some(()));
        (producer, self.produce(Some(producer)))
    }

    fn view(&mut self) -> View {
        let groups = ["left", "there", "turned", "shared", "streamed", "copied"];
        let offsets = groups.map(|group| (group, self.offset(group))).into_iter().collect();
        let listed = self.call_until_ok(5, &ListGroupsRequest::default(), |response| response.error_code);
        let read = self.read_committed();
        let kind = |text: &ByteString| text.to_lowercase();
        View {
            groups: listed
                .groups
                .iter()
                .map(|group| {
                    (group.group_id.to_string(), (kind(&group.group_type), kind(&group.protocol_type)))
                })
                .collect(),
            offsets,
            last_stable_offset: read.last_stable_offset,
            committed_end: self.committed_end(),
            high_watermark: read.high_watermark,
            aborted: read
                .aborted_transactions
                .unwrap_or_default()
                .iter()
                .map(|aborted| (aborted.producer_id, aborted.first_offset))
                .collect(),
        }
    }
}

/// Pitfalls 17 and 18.
#[test]
fn directory_that_kafka_formatted_by_its_defaults_is_served_and_goes_back() {
    let mut broker = TestBroker::start_kafka_by_default(&SETTINGS).unwrap();
    let mut client = Client::new(&broker);
    client.create_topic();
    client.find_coordinators();
    let levels = client.finalized();
    assert_eq!(Vec::from_iter(levels.iter().map(|(name, _)| name.as_str())), SUPPORTED_FEATURES);
    for (group, offset) in [("left", 3), ("turned", 5)] {
        let epoch = client.consume(group, 0);
        client.commit(group, Some(epoch), offset);
        client.consume(group, LEAVING);
    }
    let there = client.consume("there", 0);
    client.commit("there", Some(there), 4);
    let shared = client.share("shared", 0);
    client.stream("streamed", 0);
    client.stream("streamed", LEAVING);
    let mut producer = client.producer();
    for (offset, is_committed) in [(7, true), (8, false)] {
        client.produce(Some(producer));
        client.commit_in_transaction(producer, offset);
        producer = client.end(producer, is_committed);
    }
    eventually("the offset of the transaction", TIMEOUT, || (client.offset("copied") == 7).then_some(()));
    let open = client.produce(Some(producer));
    let theirs = client.view();
    assert_eq!(theirs.offsets["copied"], 7);
    assert_eq!((theirs.last_stable_offset, theirs.committed_end, theirs.aborted.len()), (open, open, 1));
    broker.stop();

    broker.restart_as(Flavor::Milena).unwrap();
    let mut client = Client::new(&broker);
    assert_eq!(client.finalized(), levels);
    assert_eq!(client.view(), theirs);
    assert_eq!(client.consume("there", there), there);
    assert_eq!(client.join("shared"), ErrorCode::InconsistentGroupProtocol);
    assert_eq!(client.join("turned"), ErrorCode::MemberIdRequired);
    client.commit("turned", None, 6);
    client.commit("left", None, 9);
    client.stream("streamed", 0);
    client.stream("streamed", LEAVING);
    client.produce(None);
    let (producer, open) = client.commit_and_begin(producer);
    let ours = client.view();
    assert_eq!(ours.groups["turned"], ("classic".to_owned(), String::new()));
    assert_eq!((ours.offsets["turned"], ours.offsets["left"]), (6, 9));
    assert_eq!((ours.last_stable_offset, ours.committed_end, ours.high_watermark), (open, open, open + 1));
    broker.stop();

    broker.restart_as(Flavor::Kafka).unwrap();
    let mut client = Client::new(&broker);
    assert_eq!(client.finalized(), levels);
    assert_eq!(client.view(), ours);
    let there = client.consume("there", there);
    client.commit("there", Some(there), 10);
    client.share("shared", shared);
    let left = client.consume("left", 0);
    client.commit("left", Some(left), 11);
    client.stream("streamed", 0);
    client.end(producer, false);
    let after = client.view();
    assert_eq!((after.offsets["there"], after.offsets["left"]), (10, 11));
    assert_eq!(after.aborted.last(), Some(&(producer.0.0, open)), "{after:?}");
    // Kafka's controller can send its own registration before it is active. It logs that as an error, and tries again.
    let lines = broker.process().lines();
    let is_early_registration = |index: usize| {
        lines[index].contains("apiKey=CONTROLLER_REGISTRATION")
            && lines.get(index + 1).is_some_and(|cause| cause.contains("NotControllerException"))
    };
    let errors = (0..lines.len()).filter(|index| lines[*index].contains("ERROR"));
    let errors: Vec<_> =
        errors.filter(|index| !is_early_registration(*index)).map(|index| &lines[index]).collect();
    assert!(errors.is_empty(), "{errors:#?}");
}
