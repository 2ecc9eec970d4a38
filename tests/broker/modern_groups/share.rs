//! Request scripts for share groups, share partition leaders and share coordinators.

use std::cell::Cell;
use std::io::Write as _;

use milena_protocol::messages::{
    alter_share_group_offsets as alter, describe_share_group_offsets as describe,
};
use milena_protocol::{ProducerEpoch, ProducerId, frames};
use milena_tests::transactional;

use super::*;

const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const RENEW: i8 = 4;

pub(super) const SCRIPTS: [fn(&Fixture); 7] =
    [membership, deliveries, sessions, poison, isolation, administration, states];

/// A member with its session for the only partition of a topic.
struct Member<'a> {
    fixture: &'a Fixture,
    group: &'static str,
    id: &'static str,
    topic_id: Uuid,
    epoch: Cell<i32>,
}

impl Member<'_> {
    fn request(&self, max_records: i32) -> ShareFetchRequest {
        ShareFetchRequest {
            group_id: Some(self.group.into()),
            member_id: Some(self.id.into()),
            share_session_epoch: self.epoch.replace(self.epoch.get() + 1),
            max_wait_ms: 300,
            min_bytes: 1,
            max_records,
            batch_size: 500,
            topics: vec![share_fetch::FetchTopic {
                topic_id: self.topic_id,
                partitions: vec![Default::default()],
            }],
            ..Default::default()
        }
    }

    /// Sends the fetch and returns each acquired offset with its delivery count.
    fn acquire(&self, request: &ShareFetchRequest) -> Vec<(i64, i16)> {
        let partitions = self.fixture.call(request).responses.into_iter().flat_map(|topic| topic.partitions);
        let ranges = partitions.flat_map(|partition| partition.acquired_records);
        ranges
            .flat_map(|it| (it.first_offset..=it.last_offset).map(move |offset| (offset, it.delivery_count)))
            .collect()
    }

    /// Fetches until records arrive. An odd `count` selects the acquire mode that limits the result to exactly `count` records.
    #[track_caller]
    fn fetch(&self, count: i32) -> Vec<(i64, i16)> {
        let acquired = eventually("records", TIMEOUT, || {
            let request =
                ShareFetchRequest { share_acquire_mode: i8::from(count % 2 == 1), ..self.request(count) };
            Some(self.acquire(&request)).filter(|acquired| !acquired.is_empty())
        });
        self.fixture.record(format!("{acquired:?}"));
        acquired
    }

    #[track_caller]
    fn acknowledge(&self, first_offset: i64, last_offset: i64, types: &[i8]) {
        let batch = share_acknowledge::AcknowledgementBatch {
            first_offset,
            last_offset,
            acknowledge_types: types.into(),
        };
        let partitions = vec![share_acknowledge::AcknowledgePartition {
            partition_index: 0,
            acknowledgement_batches: vec![batch],
        }];
        let topics = vec![share_acknowledge::AcknowledgeTopic { topic_id: self.topic_id, partitions }];
        let ShareFetchRequest { group_id, member_id, share_session_epoch, .. } = self.request(0);
        let request = ShareAcknowledgeRequest {
            group_id,
            member_id,
            share_session_epoch,
            is_renew_ack: types == [RENEW],
            topics,
        };
        self.fixture.record((first_offset, last_offset, self.fixture.call(&request)));
    }

    #[track_caller]
    fn close(&self) {
        self.epoch.set(-1);
        self.fixture.record(self.fixture.call(&self.request(0)).error_code);
    }
}

fn beat(group: &str, member: &str, member_epoch: i32) -> ShareGroupHeartbeatRequest {
    request::share_heartbeat(group, member, member_epoch, "jobs")
}

impl Fixture {
    fn member(&self, group: &'static str, id: &'static str) -> Member<'_> {
        Member { fixture: self, group, id, topic_id: self.id("jobs"), epoch: Cell::new(0) }
    }

    /// Joins, and returns the epoch at which the partition is assigned.
    fn join(&self, group: &str, member: &str) -> i32 {
        let mut epoch = 0;
        eventually("an assignment", TIMEOUT, || {
            let response = self.call(&beat(group, member, epoch));
            epoch = response.member_epoch;
            response.assignment?.topic_partitions.pop().map(|_| epoch)
        })
    }

    #[track_caller]
    fn set_start(&self, group: &str, (topic, partition_index): (&str, i32), start_offset: i64) {
        let partitions =
            vec![alter::AlterShareGroupOffsetsRequestPartition { partition_index, start_offset }];
        let topics = vec![alter::AlterShareGroupOffsetsRequestTopic { topic_name: topic.into(), partitions }];
        self.call_and_record(&AlterShareGroupOffsetsRequest { group_id: group.into(), topics });
    }

    /// Records the lag of each partition. Start offsets may differ, because Kafka persists a new one only with the next change.
    #[track_caller]
    fn lags(&self, group: &str) {
        let groups =
            vec![describe::DescribeShareGroupOffsetsRequestGroup { group_id: group.into(), topics: None }];
        let group = self.call(&DescribeShareGroupOffsetsRequest { groups }).groups.remove(0);
        let partitions = group.topics.iter().flat_map(|topic| &topic.partitions);
        self.record((group.error_code, Vec::from_iter(partitions.map(|it| (it.error_code, it.lag)))));
    }

    #[track_caller]
    fn describe_shared(&self, group: &str) {
        let request =
            ShareGroupDescribeRequest { group_ids: vec![group.into()], include_authorized_operations: true };
        let mut group = self.call(&request).groups.remove(0);
        group.members.sort_by_key(|member| member.member_id.clone());
        self.record(group);
    }
}

fn membership(fixture: &Fixture) {
    let group = "members";
    fixture.produce(4);
    fixture
        .call_and_record(&ShareGroupHeartbeatRequest { subscribed_topic_names: None, ..beat(group, "a", 0) });
    [beat(group, "", 0), beat("", "a", 0), beat(group, "a", 1), beat(group, "a", -2), beat("growth", "a", 0)]
        .iter()
        .for_each(|it| fixture.call_and_record(it));
    let epoch = fixture.join(group, "a");
    [beat(group, "a", epoch + 1), beat(group, "b", epoch), beat(group, "b", 0), beat(group, "a", epoch)]
        .iter()
        .for_each(|it| fixture.call_and_record(it));
    [group, "growth", "none"].into_iter().for_each(|group| fixture.describe_shared(group));
    fixture.describe(group);
    fixture.list(group);
    fixture.lags(group);
    fixture.commit(9, (group, "", -1), 0);
    fixture.offsets(group, None, -1);
    fixture.set_start(group, ("jobs", 0), 0);
    fixture.delete(group);
    ["a", "b", "b"].into_iter().for_each(|member| fixture.call_and_record(&beat(group, member, -1)));
    fixture.record(fixture.call(&consumer::classic_join(group, "")).error_code);
    fixture.describe_shared(group);
    let member = fixture.member(group, "a");
    fixture.record(member.acquire(&ShareFetchRequest { max_wait_ms: 2_000, ..member.request(10) }));
    member.close();
    (0..3).for_each(|_| fixture.produce(4));
}

fn deliveries(fixture: &Fixture) {
    let (a, b) = (fixture.member("deliveries", "a"), fixture.member("deliveries", "b"));
    fixture.set_start(a.group, ("jobs", 0), 1);
    a.fetch(4);
    assert_eq!(b.acquire(&ShareFetchRequest { max_bytes: 0, ..b.request(3) }), []);
    b.fetch(3);
    b.acknowledge(1, 1, &[ACCEPT]);
    for (first, last, types) in [
        (2, 1, &[ACCEPT][..]),
        (1, 3, &[ACCEPT; 2]),
        (1, 1, &[]),
        (1, 1, &[9]),
        (1, 2, &[RENEW; 2]),
        (50, 50, &[ACCEPT]),
    ] {
        a.acknowledge(first, last, types);
    }
    a.acknowledge(1, 8, &[ACCEPT]);
    a.acknowledge(1, 7, &[RENEW]);
    a.acknowledge(1, 5, &[ACCEPT, RELEASE, REJECT, ACCEPT, RELEASE]);
    [1, 2, 4].into_iter().for_each(|offset| a.acknowledge(offset, offset, &[ACCEPT]));
    fixture.lags(a.group);
    b.fetch(100);
    a.close();
    b.fetch(100);
    let mut request = b.request(100);
    let all = [(2, 2), (5, 15)].map(|(first_offset, last_offset)| share_fetch::AcknowledgementBatch {
        first_offset,
        last_offset,
        acknowledge_types: vec![ACCEPT],
    });
    request.topics[0].partitions[0].acknowledgement_batches = all.into();
    fixture.call_and_record(&request);
    fixture.lags(a.group);
    b.close();
}

fn sessions(fixture: &Fixture) {
    let member = fixture.member("sessions", "a");
    fixture.set_start(member.group, ("jobs", 0), 12);
    let code = |request| fixture.record(fixture.call::<ShareFetchRequest>(&request).error_code);
    [0, 1].into_iter().for_each(|_| member.acknowledge(12, 12, &[ACCEPT]));
    code(member.request(1));
    code(ShareFetchRequest { group_id: None, ..member.request(1) });
    code(ShareFetchRequest { member_id: Some("m".repeat(37).into()), ..member.request(1) });
    code(ShareFetchRequest { is_renew_ack: true, ..member.request(1) });
    member.close();
    member.fetch(4);
    code(ShareFetchRequest { share_session_epoch: 77, ..member.request(1) });
    fixture.reconnect();
    fixture.member(member.group, "b").fetch(4);
    let unknown = fixture
        .call(&Member { topic_id: fixture.id("missing"), ..fixture.member(member.group, "c") }.request(1));
    assert_eq!(
        unknown.responses[0].partitions[0].error_code,
        milena_protocol::ErrorCode::UnknownTopicId.code()
    );
}

/// Records that are released repeatedly are delivered in smaller batches, and are finally archived.
fn poison(fixture: &Fixture) {
    let member = fixture.member("poison", "a");
    fixture.set_start(member.group, ("jobs", 0), 12);
    loop {
        let acquired = member.fetch(100);
        member.acknowledge(acquired[0].0, acquired[acquired.len() - 1].0, &[RELEASE]);
        if acquired == [(15, 5)] {
            break;
        }
    }
    fixture.record(member.acquire(&member.request(100)));
    fixture.lags(member.group);
}

fn isolation(fixture: &Fixture) {
    let configs =
        [("share.isolation.level", "read_committed"), ("share.auto.offset.reset", "by_duration:P36500D")];
    let configs = configs.map(|(name, value)| (name, Some(value)));
    fixture.call_and_record(&request::alter_configs((32, "committed"), 0, &configs));
    fixture.call(&request::find_coordinator(1, "writer"));
    for end in [Some(false), Some(true), None] {
        let init = transactional::init("writer", 600_000);
        let begun = eventually("a producer", TIMEOUT, || {
            Some(fixture.call_at(5, &init)).filter(|it| it.error_code == 0)
        });
        let producer = (ProducerId(begun.producer_id), ProducerEpoch(begun.producer_epoch));
        fixture.call_at(12, &transactional::produce("writer", "decided", producer, 0));
        if let Some(is_commit) = end {
            fixture.call(&transactional::end("writer", producer, is_commit));
        }
    }
    fixture.set_start("committed", ("decided", 0), -1);
    let member = Member { topic_id: fixture.id("decided"), ..fixture.member("committed", "a") };
    let acquired = eventually("records", TIMEOUT, || {
        Some(member.acquire(&member.request(100))).filter(|it| !it.is_empty())
    });
    // Kafka also acquires the transaction markers, at the odd offsets. Clients acknowledge them as gaps.
    assert_eq!(Vec::from_iter(acquired.into_iter().filter(|(offset, _)| offset % 2 == 0)), [(2, 1)]);
}

fn administration(fixture: &Fixture) {
    let group = "administered";
    let delete_offsets = |group: &str, topic: &str| {
        let topics = vec![delete_share_group_offsets::DeleteShareGroupOffsetsRequestTopic {
            topic_name: topic.into(),
        }];
        fixture.call_and_record(&DeleteShareGroupOffsetsRequest { group_id: group.into(), topics });
    };
    let start = |topic: &str| {
        let topics = Some(vec![describe::DescribeShareGroupOffsetsRequestTopic {
            topic_name: topic.into(),
            partitions: vec![0],
        }]);
        let groups = vec![describe::DescribeShareGroupOffsetsRequestGroup { group_id: group.into(), topics }];
        fixture.call_and_record(&DescribeShareGroupOffsetsRequest { groups });
    };
    delete_offsets(group, "jobs");
    fixture.lags(group);
    [("jobs", 0), ("jobs", 9), ("missing", 0)]
        .into_iter()
        .for_each(|partition| fixture.set_start(group, partition, 3));
    fixture.set_start("growth", ("jobs", 0), 3);
    ["jobs", "two", "missing"].into_iter().for_each(start);
    ["two", "missing", "jobs", "jobs"].into_iter().for_each(|topic| delete_offsets(group, topic));
    start("jobs");
    fixture.set_start(group, ("jobs", 0), 5);
    fixture.delete(group);
    start("jobs");
    fixture.list(group);
}

fn states(fixture: &Fixture) {
    macro_rules! show {
        ($api:ident::{$request:ident, $topic:ident}, $($fields:tt)*) => {{
            let topics = vec![$api::$topic { topic_id: fixture.id("jobs"), partitions: vec![$api::PartitionData { partition: 0, $($fields)* }] }];
            fixture.call_and_record(&$request { group_id: "states".into(), topics });
        }};
    }
    let read = |leader_epoch| show!(read_share_group_state::{ReadShareGroupStateRequest, ReadStateData}, leader_epoch);
    read(0);
    for state_epoch in [5, 4] {
        show!(initialize_share_group_state::{InitializeShareGroupStateRequest, InitializeStateData}, state_epoch, start_offset: 2);
    }
    [3, 2].into_iter().for_each(read);
    for (state_epoch, leader_epoch, first_offset, delivery_state) in
        [(4, 3, 0, 0), (5, 2, 0, 0), (5, 3, 1, 0), (6, 4, 5, 2), (5, 3, 8, 0)]
    {
        let batch = write_share_group_state::StateBatch {
            first_offset,
            last_offset: first_offset + 5,
            delivery_state,
            delivery_count: 1,
        };
        show!(write_share_group_state::{WriteShareGroupStateRequest, WriteStateData},
            state_epoch, leader_epoch, start_offset: 3, delivery_complete_count: 6, state_batches: vec![batch]);
    }
    for (start_offset, delivery_complete_count) in [(2, 7), (3, 5)] {
        show!(write_share_group_state::{WriteShareGroupStateRequest, WriteStateData},
            state_epoch: 5, leader_epoch: 3, start_offset, delivery_complete_count, state_batches: Vec::new());
    }
    read(3);
    for _ in 0..2 {
        show!(read_share_group_state_summary::{ReadShareGroupStateSummaryRequest, ReadStateSummaryData}, leader_epoch: 0);
        show!(delete_share_group_state::{DeleteShareGroupStateRequest, DeleteStateData},);
    }
}

/// If the second fetch started early, it would keep the share partition locked after a cache miss, and neither would complete.
#[test]
fn pipelined_share_fetch_reads_only_after_the_earlier_requests() {
    let fixture = Fixture::start(Flavor::Milena);
    let [a, b, c] = ["a", "b", "c"].map(|id| fixture.member("pipelined", id));
    fixture.produce(4);
    fixture.set_start(a.group, ("jobs", 0), 0);
    assert_eq!(a.fetch(1), [(0, 1)]);

    let requests = [ShareFetchRequest { min_bytes: 1 << 20, ..b.request(1) }, c.request(1)]
        .map(|request| frame::request_bytes(7, 2, &ShareFetchRequest { share_acquire_mode: 1, ..request }));
    let mut stream = frame::connect(&fixture.broker.bootstrap()).unwrap();
    stream.write_all(&requests.concat()).unwrap();
    for offset in [1, 2] {
        let bytes = frame::read_frame(&mut stream).unwrap();
        let response = frames::decode_response::<ShareFetchRequest>(bytes, 2).unwrap();
        assert_eq!(response.responses[0].partitions[0].acquired_records[0].first_offset, offset);
    }
}

#[test]
fn reset_applies_while_a_former_member_keeps_its_session() {
    let fixture = Fixture::start(Flavor::Milena);
    let member = fixture.member("reset", "a");
    fixture.produce(1);
    for _ in 0..2 {
        fixture.set_start(member.group, ("jobs", 0), 0);
        assert_eq!(member.fetch(1), [(0, 1)]);
        member.acknowledge(0, 0, &[ACCEPT]);
    }
}

#[test]
fn records_at_the_offsets_of_a_lost_tail_are_delivered() {
    let fixture = Fixture::start(Flavor::Milena);
    let member = fixture.member("beyond", "a");
    fixture.produce(2);
    fixture.set_start(member.group, ("jobs", 0), 10);
    eventually("the reset", TIMEOUT, || {
        assert_eq!(member.acquire(&member.request(1)), []);
        let group_id = member.group.into();
        let groups = vec![describe::DescribeShareGroupOffsetsRequestGroup { group_id, topics: None }];
        let described = fixture.call(&DescribeShareGroupOffsetsRequest { groups });
        (described.groups[0].topics[0].partitions[0].start_offset == 2).then_some(())
    });
    fixture.produce(1);
    assert_eq!(member.fetch(1), [(2, 1)]);
}

#[test]
fn records_that_replace_a_lost_tail_before_the_next_fetch_are_delivered() {
    let mut fixture = Fixture::start(Flavor::Milena);
    let member = fixture.member("lost", "a");
    fixture.produce(1);
    let segment = fixture.broker.data().join("jobs-0/00000000000000000000.log");
    let first = std::fs::read(&segment).unwrap();
    fixture.set_start(member.group, ("jobs", 0), 1);
    fixture.produce(1);
    assert_eq!(member.fetch(1), [(1, 1)]);
    member.acknowledge(1, 1, &[ACCEPT]);
    fixture.broker.kill();
    std::fs::write(segment, first).unwrap();
    fixture.broker.restart().unwrap();
    fixture.reconnect();
    fixture.await_coordinator();
    fixture.produce(2);
    assert_eq!(fixture.member("lost", "b").fetch(2), [(1, 1), (2, 1)]);
}

#[test]
fn lost_tail_is_found_after_several_elections_and_after_a_reset() {
    let mut fixture = Fixture::start(Flavor::Milena);
    fixture.produce(1);
    let segment = fixture.broker.data().join("jobs-0/00000000000000000000.log");
    let first = std::fs::read(&segment).unwrap();
    fixture.produce(1);
    fixture.set_start("read", ("jobs", 0), 1);
    fixture.set_start("unread", ("jobs", 0), 2);
    let member = fixture.member("read", "a");
    assert_eq!(member.fetch(1), [(1, 1)]);
    member.acknowledge(1, 1, &[ACCEPT]);
    for remaining in [Some(first), None] {
        fixture.broker.kill();
        remaining.inspect(|bytes| std::fs::write(&segment, bytes).unwrap());
        fixture.broker.restart().unwrap();
        fixture.reconnect();
        fixture.await_coordinator();
        fixture.produce(1);
    }
    for group in ["read", "unread"] {
        assert_eq!(fixture.member(group, "b").fetch(2), [(1, 1), (2, 1)], "{group}");
    }
}

/// In each phase a new member joins and leaves one released record between completed records.
pub(super) fn run_phase(fixture: &Fixture, phase: usize) {
    let member = fixture.member("sharing", ["a", "b", "c"][phase]);
    fixture.produce(4);
    if phase == 0 {
        fixture.set_start(member.group, ("jobs", 0), 0);
    }
    fixture.join(member.group, member.id);
    fixture.describe_shared(member.group);
    let acquired = member.fetch(100);
    assert_eq!(acquired.len(), 4 + phase);
    for (offset, _) in acquired {
        member.acknowledge(
            offset,
            offset,
            &[[ACCEPT, RELEASE, REJECT, ACCEPT][usize::try_from(offset % 4).unwrap()]],
        );
    }
    fixture.lags(member.group);
    eventually("pruning of the share coordinator log", TIMEOUT, || {
        let starts =
            std::fs::read_to_string(fixture.broker.data().join("log-start-offset-checkpoint")).ok()?;
        let is_pruned =
            starts.lines().any(|line| line.starts_with("__share_group_state") && !line.ends_with(" 0"));
        (phase > 0 || is_pruned).then_some(())
    });
}
