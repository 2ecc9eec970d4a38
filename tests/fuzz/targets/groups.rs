//! Fuzzes a group coordinator with arbitrary records and requests. It must not panic, and its records must be decodable.
//!
//! Input: one byte with the number of records, the records, then requests. A record is a key chunk, a byte that is 0 for a
//! tombstone, and a value chunk. A request is a kind byte followed by its arguments.

use std::sync::Arc;

use bytes::Bytes;
use milena_core::group::{
    Caller, CommitOffsets, Coordinator, DescribeResult, DescribeStreams, FetchOffsets, GroupOutcome,
    GroupRecord, JoinGroup, LeaveGroup, ListFilter, MemberHeartbeat, ModernType, PartitionCommit, Protocol,
    Reply, Request, StreamsHeartbeat, SyncGroup, TopicCommit, compile_pattern,
};
use milena_core::machine::{CallId, Machine};
use milena_core::metadata::MetadataImage;
use milena_protocol::messages::ConsumerGroupHeartbeatRequest;
use milena_protocol::messages::metadata_records::{PartitionRecord, TopicRecord};
use milena_protocol::messages::streams_group_heartbeat::{
    CopartitionGroup, RequestEndpoint, RequestTaskIds, StreamsGroupHeartbeatRequest, Subtopology, TaskOffset,
    TopicInfo, Topology,
};
use milena_protocol::{ByteString, LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId, Uuid};

use super::bounded;
use crate::input::{Input, chunk};
use crate::vector;

const ALLOCATED_BYTES_BASE: usize = 64 * 1024 * 1024;
/// Maximum number of timers that one input may fire.
const TIMERS_MAX: usize = 100;
const REQUESTS_MAX: u64 = 200;
/// The topics of streams topologies, with their partition counts. A topic without partitions does not exist.
const TOPICS: [(&str, i32); 4] = [("t", 2), ("u", 2), ("v", 3), ("w", 0)];

pub(super) fn run(data: &[u8]) {
    bounded(ALLOCATED_BYTES_BASE + 10_000 * data.len(), || serve(Input::new(data)));
}

fn serve(mut input: Input<'_>) {
    let mut coordinator = Coordinator::new(Default::default());
    for _ in 0..input.byte() {
        let (key, has_value, value) = (input.chunk(), input.byte() != 0, input.chunk());
        let value = has_value.then(|| Bytes::copy_from_slice(value));
        if let Ok(Some(record)) = GroupRecord::decode(Bytes::copy_from_slice(key), value) {
            check_record(&record);
            coordinator.replay(&record);
        }
    }
    let mut now = Timestamp(1_000_000);
    coordinator.set_image(Arc::new(image()));
    let outcome = coordinator.loaded(now);
    write(&mut coordinator, outcome);
    for ticket in 0..REQUESTS_MAX {
        if input.is_empty() {
            break;
        }
        let outcome = coordinator.handle(now, CallId(ticket), read_request(&mut input, ticket));
        write(&mut coordinator, outcome);
        now = now.plus_ms(i64::from(input.byte()) * 100);
        let outcome = coordinator.on_deadline(now);
        write(&mut coordinator, outcome);
    }
    query_groups(&mut coordinator, now);
    run_timers(&mut coordinator);
}

fn image() -> MetadataImage {
    let mut image = MetadataImage::default();
    for (id, (name, count)) in (7..).zip(TOPICS).filter(|(_, (_, count))| *count > 0) {
        let topic_id = Uuid::from_u128(id);
        let topic = TopicRecord { name: name.into(), topic_id };
        image.replay(image.next_offset(), &topic.into()).expect("a new topic");
        for partition_id in 0..count {
            let partition = PartitionRecord { topic_id, partition_id, ..Default::default() };
            image.replay(image.next_offset(), &partition.into()).expect("a new partition");
        }
    }
    image
}

fn check_record(record: &GroupRecord) {
    let (key, value) = record.encode();
    let again = GroupRecord::decode(key.clone(), value.clone()).expect("an encoded record can be decoded");
    assert_eq!(again.expect("a known kind").encode(), (key, value));
}

/// Replays the records of `outcome`, which take effect only through replay, and returns the replies.
fn write(coordinator: &mut Coordinator, outcome: GroupOutcome) -> Vec<(CallId, Reply)> {
    for record in &outcome.records {
        check_record(record);
        coordinator.replay(record);
    }
    outcome.replies
}

fn read_request(input: &mut Input<'_>, random: u64) -> Request {
    let kind = input.byte();
    let group = text(input);
    let member = text(input);
    let instance = (kind & 0x80 != 0).then(|| text(input));
    let caller = Caller {
        group: group.clone(),
        member: member.clone(),
        instance: instance.clone(),
        generation: i32::from(input.byte()) - 1,
    };
    match kind & 0x07 {
        0 if kind & 0x40 != 0 => Request::StreamsMember(Box::new(streams_heartbeat(input, caller))),
        1 if kind & 0x40 != 0 => Request::Member(Box::new(heartbeat(input, caller))),
        0 | 1 => Request::Join(join(input, &caller, random)),
        2 => {
            let assignments = vec![(text(input), Bytes::copy_from_slice(input.chunk()))];
            Request::Sync(SyncGroup { caller, protocol_type: None, protocol: None, assignments })
        }
        3 => Request::Heartbeat(caller),
        4 => Request::Leave(LeaveGroup { group, members: vec![(member, instance)] }),
        5 => Request::Commit(commit(input, caller)),
        6 => Request::Delete(vec![group]),
        _ => Request::TopicsDeleted(vec![(group, TopicId(Uuid::nil()))]),
    }
}

fn heartbeat(input: &mut Input<'_>, caller: Caller) -> MemberHeartbeat {
    let is_share = input.byte() % 2 == 1 && caller.instance.is_none();
    let pattern = Some(text(input))
        .filter(|pattern| !is_share && pattern.len() < 8 && compile_pattern(pattern).is_ok());
    let request = ConsumerGroupHeartbeatRequest {
        group_id: caller.group,
        member_id: caller.member,
        member_epoch: caller.generation - 1,
        instance_id: caller.instance,
        rebalance_timeout_ms: i32::from(input.byte()) * 100,
        subscribed_topic_names: Some(vec![text(input)]),
        subscribed_topic_regex: pattern,
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    let kind = if is_share { ModernType::Share } else { ModernType::Consumer };
    MemberHeartbeat { kind, request, client_id: text(input), client_host: ByteString::new() }
}

fn streams_heartbeat(input: &mut Input<'_>, caller: Caller) -> StreamsHeartbeat {
    let flags = input.byte();
    let has_tasks = flags & 1 == 0;
    let request = StreamsGroupHeartbeatRequest {
        group_id: caller.group,
        member_id: caller.member,
        member_epoch: if flags & 8 != 0 { -2 } else { caller.generation },
        instance_id: caller.instance,
        shutdown_application: flags & 2 != 0,
        user_endpoint: (flags & 4 != 0).then(RequestEndpoint::default),
        rebalance_timeout_ms: i32::from(input.byte()) * 100,
        process_id: Some(small_id(input)),
        active_tasks: has_tasks.then(|| list(input, tasks)),
        standby_tasks: has_tasks.then(|| list(input, tasks)),
        warmup_tasks: has_tasks.then(|| if flags & 16 != 0 { list(input, tasks) } else { Vec::new() }),
        task_offsets: (flags & 32 != 0).then(|| list(input, task_offset)),
        topology: (caller.generation == 0)
            .then(|| Topology { epoch: i32::from(flags >> 6), subtopologies: list(input, subtopology) }),
        ..Default::default()
    };
    StreamsHeartbeat { request, version: 1, client_id: "c".into(), client_host: "/h".into() }
}

fn tasks(input: &mut Input<'_>) -> RequestTaskIds {
    RequestTaskIds {
        subtopology_id: small_id(input),
        partitions: list(input, |input| small_number(input).into()),
    }
}

fn task_offset(input: &mut Input<'_>) -> TaskOffset {
    TaskOffset {
        subtopology_id: small_id(input),
        partition: small_number(input).into(),
        offset: small_number(input).into(),
    }
}

fn subtopology(input: &mut Input<'_>) -> Subtopology {
    Subtopology {
        subtopology_id: small_id(input),
        source_topics: list(input, topic_name),
        state_changelog_topics: list(input, internal_topic),
        repartition_sink_topics: list(input, topic_name),
        repartition_source_topics: list(input, internal_topic),
        copartition_groups: list(input, |input| CopartitionGroup {
            source_topics: list(input, small_number),
            repartition_source_topics: list(input, small_number),
            ..Default::default()
        }),
        ..Default::default()
    }
}

fn internal_topic(input: &mut Input<'_>) -> TopicInfo {
    TopicInfo { name: topic_name(input), partitions: small_number(input).into(), ..Default::default() }
}

fn topic_name(input: &mut Input<'_>) -> ByteString {
    TOPICS[usize::from(input.byte()) % TOPICS.len()].0.into()
}

fn small_id(input: &mut Input<'_>) -> ByteString {
    small_number(input).to_string().into()
}

/// Reads a number from -3 to 3.
fn small_number(input: &mut Input<'_>) -> i16 {
    i16::from(input.byte().cast_signed() % 4)
}

/// Reads up to three items.
fn list<T>(input: &mut Input<'_>, item: impl Fn(&mut Input<'_>) -> T) -> Vec<T> {
    (0..input.byte() % 4).map(|_| item(input)).collect()
}

fn text(input: &mut Input<'_>) -> ByteString {
    String::from_utf8_lossy(input.chunk()).into_owned().into()
}

fn join(input: &mut Input<'_>, caller: &Caller, random: u64) -> JoinGroup {
    let flags = input.byte();
    JoinGroup {
        group: caller.group.clone(),
        member: caller.member.clone(),
        instance: caller.instance.clone(),
        client_id: "c".into(),
        client_host: "/h".into(),
        session_timeout_ms: 10_000 + i32::from(input.u16()),
        rebalance_timeout_ms: i32::from(input.u16()),
        protocol_type: "consumer".into(),
        protocols: vec![Protocol { name: text(input), metadata: Bytes::copy_from_slice(input.chunk()) }],
        requires_known_member: flags & 1 != 0,
        may_skip_assignment: flags & 2 != 0,
        random: Uuid::from_u128(u128::from(random)),
    }
}

fn commit(input: &mut Input<'_>, caller: Caller) -> CommitOffsets {
    let partition = PartitionCommit {
        index: PartitionIndex(i32::from(input.byte())),
        offset: Offset(i64::from(input.u16())),
        leader_epoch: LeaderEpoch(0),
        metadata: Some(text(input)),
    };
    let topic = TopicCommit { name: text(input), id: TopicId(Uuid::nil()), partitions: vec![partition] };
    CommitOffsets {
        caller,
        retention_time_ms: -1,
        knows_member_epochs: false,
        topics: vec![topic],
        transaction: None,
    }
}

/// Lists all groups, fetches their offsets and describes them.
fn query_groups(coordinator: &mut Coordinator, now: Timestamp) {
    let mut call = |request| {
        let outcome = coordinator.handle(now, CallId(u64::MAX), request);
        write(coordinator, outcome).pop().expect("an immediate response").1
    };
    let Reply::List(listed) = call(Request::List(ListFilter::default())) else { panic!("a list") };
    let groups: Vec<ByteString> = listed.into_iter().map(|listed| listed.group).collect();
    for group in &groups {
        call(Request::Fetch(FetchOffsets {
            caller: None,
            group: group.clone(),
            topics: None,
            requires_stable: false,
        }));
        call(Request::DescribeStreams(DescribeStreams { group: group.clone(), includes_description: true }));
    }
    let Reply::Describe(described) = call(Request::Describe(groups)) else { panic!("descriptions") };
    assert!(
        described.iter().all(|(_, description)| *description != DescribeResult::Unknown),
        "every listed group exists"
    );
}

fn run_timers(coordinator: &mut Coordinator) {
    for _ in 0..TIMERS_MAX {
        let Some(due) = coordinator.next_deadline() else { break };
        let outcome = coordinator.on_deadline(due);
        write(coordinator, outcome);
    }
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let mut records: Vec<_> = kinds().iter().map(|kind| [&[1], &encode_record(kind)[..]].concat()).collect();
    let requests: Vec<u8> =
        [0x00, 0x02, 0x03, 0x05, 0x84, 0x06].into_iter().flat_map(encode_request).collect();
    records.push([&[0], &requests[..]].concat());
    let all: Vec<u8> = kinds().iter().flat_map(encode_record).collect();
    records.push([&[u8::try_from(kinds().len()).expect("few")], &all[..], &requests].concat());
    let heartbeats = [(b"a", 0), (b"b", 0), (b"a", 1), (b"b", 3), (b"a", -1)];
    let heartbeats = heartbeats.map(|(member, epoch)| encode_streams_heartbeat(member, epoch));
    records.push([vec![0], heartbeats.concat()].concat());
    records
}

/// Key number, key schema, value schema, value version.
type Kind = (i16, &'static str, &'static str, i16);

fn kinds() -> [Kind; 11] {
    [
        (0, "LegacyOffsetCommitKey", "LegacyOffsetCommitValue", 0),
        (1, "OffsetCommitKey", "OffsetCommitValue", 1),
        (1, "OffsetCommitKey", "OffsetCommitValue", 4),
        (2, "GroupMetadataKey", "GroupMetadataValue", 0),
        (2, "GroupMetadataKey", "GroupMetadataValue", 3),
        (17, "StreamsGroupMetadataKey", "StreamsGroupMetadataValue", 0),
        (19, "StreamsGroupMemberMetadataKey", "StreamsGroupMemberMetadataValue", 0),
        (20, "StreamsGroupTargetAssignmentMetadataKey", "StreamsGroupTargetAssignmentMetadataValue", 0),
        (21, "StreamsGroupTargetAssignmentMemberKey", "StreamsGroupTargetAssignmentMemberValue", 0),
        (22, "StreamsGroupCurrentMemberAssignmentKey", "StreamsGroupCurrentMemberAssignmentValue", 0),
        (23, "StreamsGroupTopologyKey", "StreamsGroupTopologyValue", 0),
    ]
}

fn encode_record((number, key, value, version): &Kind) -> Vec<u8> {
    let bytes_of = |name: &str, version: i16| {
        let entry = milena_protocol::messages::CATALOGUE.iter().find(|entry| entry.name == name);
        let vectors = vector::for_message(entry.expect("a known schema"));
        let is_match =
            |v: &&vector::Vector| v.filling == vector::Filling::Full && v.versions.contains(&version);
        vectors.iter().find(is_match).expect("every version has a vector").bytes.clone()
    };
    let key = chunk(&[&number.to_be_bytes()[..], &bytes_of(key, 0)].concat());
    let value = chunk(&[&version.to_be_bytes()[..], &bytes_of(value, *version)].concat());
    [key, vec![1], value].concat()
}

fn encode_request(kind: u8) -> Vec<u8> {
    let mut request = vec![kind];
    request.extend(chunk(b"g"));
    request.extend(chunk(b""));
    if kind & 0x80 != 0 {
        request.extend(chunk(b"i"));
    }
    request.extend([0, 0, 0, 1, 0, 1]);
    request.extend(chunk(b"range"));
    request.extend(chunk(b"\x00\x01\x00\x00\x00\x01\x00\x01t\x00\x00\x00\x00"));
    request.push(9);
    request
}

/// Encodes a heartbeat with an endpoint and no tasks. Its topology has the source topic `t` and the changelog topic `u`.
fn encode_streams_heartbeat(member: &[u8], epoch: i8) -> Vec<u8> {
    let fields = vec![(epoch + 1).cast_unsigned(), 4, 200, 0, 0, 0];
    let topology = if epoch == 0 { vec![1, 0, 1, 0, 1, 1, 0, 0, 0, 0] } else { Vec::new() };
    [vec![0x40], chunk(b"g"), chunk(member), fields, topology, vec![40]].concat()
}
