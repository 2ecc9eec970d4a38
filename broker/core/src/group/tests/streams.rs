//! Tests of the offsets of streams groups, their deletion, and changes of the group type.

use milena_protocol::messages::ConsumerGroupHeartbeatRequest;
use milena_protocol::messages::streams_group_heartbeat::{
    StreamsGroupHeartbeatRequest, Subtopology, Topology,
};

use super::streams_records::{
    EPOCH, LogRecord, MEMBER, empty_group, listed, loaded, offset, revoking_group, stable_group, tombstone,
};
use super::*;

const STREAMS_SESSION_MS: i64 = 45_000;
/// The key types of the tombstones that remove an empty group.
const REMOVAL: [u8; 3] = [20, 23, 17];
const TRANSACTION: TransactionPart =
    TransactionPart { producer: ProducerId(1), epoch: ProducerEpoch(0), guard: 0 };

pub(super) fn join_error(fixture: &mut Fixture) -> ErrorCode {
    match fixture.call(Request::Join(join("a"))) {
        Reply::Join(Err(rejection)) => rejection.error,
        other => panic!("admitted: {other:?}"),
    }
}

/// Joins with the streams protocol. Returns `None` if the append was rejected.
pub(super) fn join_streams(fixture: &mut Fixture) -> Option<Result<(), ErrorCode>> {
    let subtopology = Subtopology {
        subtopology_id: "0".into(),
        source_topics: vec!["truck_gps".into()],
        ..Default::default()
    };
    let request = StreamsGroupHeartbeatRequest {
        group_id: GROUP.into(),
        member_id: MEMBER.into(),
        rebalance_timeout_ms: REBALANCE_MS,
        topology: Some(Topology { epoch: 0, subtopologies: vec![subtopology] }),
        active_tasks: Some(Vec::new()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        process_id: Some("process".into()),
        ..Default::default()
    };
    let beat =
        StreamsHeartbeat { request, version: 1, client_id: "client".into(), client_host: "/host".into() };
    let call_id = fixture.send(Request::StreamsMember(Box::new(beat)));
    let Reply::StreamsMember(result) = fixture.poll(call_id)? else { panic!("no heartbeat") };
    Some(result.map(drop).map_err(|rejection| rejection.code))
}

pub(super) fn modern_join(kind: ModernType) -> Request {
    let request = ConsumerGroupHeartbeatRequest {
        group_id: GROUP.into(),
        member_id: "a".into(),
        rebalance_timeout_ms: REBALANCE_MS,
        subscribed_topic_names: Some(vec!["truck_gps".into()]),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    let beat = MemberHeartbeat { kind, request, client_id: "client".into(), client_host: "/host".into() };
    Request::Member(Box::new(beat))
}

/// Returns a commit of offset 6.
fn commit_of(member: &str, epoch: i32, topic: &str, indexes: &[i32]) -> CommitOffsets {
    let Request::Commit(mut request) = commit(caller(&member.into(), epoch), 6) else { panic!("no commit") };
    let first = request.topics[0].partitions.remove(0);
    let partitions = indexes.iter().map(|it| PartitionCommit { index: PartitionIndex(*it), ..first.clone() });
    request.topics[0].partitions.extend(partitions);
    request.topics[0].name = topic.into();
    request
}

fn committed(fixture: &mut Fixture, request: CommitOffsets) -> Result<(), ErrorCode> {
    match fixture.call(Request::Commit(request)) {
        Reply::Commit(result) => result.map(drop),
        other => panic!("no commit: {other:?}"),
    }
}

pub(super) fn deleted(fixture: &mut Fixture) -> ErrorCode {
    match fixture.call(Request::Delete(vec![GROUP.into()])) {
        Reply::Delete(mut results) => results.remove(0).1,
        other => panic!("not deleted: {other:?}"),
    }
}

fn classic_record() -> LogRecord {
    ClassicGroup::new(GROUP.into()).empty_record(0, Timestamp(0)).encode()
}

/// Checks the group type and the offset, also after a failover, and after a compaction.
pub(super) fn assert_converted(fixture: &mut Fixture, group_type: &str) {
    let check =
        |fixture: &mut Fixture| assert_eq!((listed(fixture)[0].0, offset(fixture)), (group_type, Some(5)));
    check(fixture);
    fixture.fail_over();
    check(fixture);
    fixture.compact();
    fixture.fail_over();
    check(fixture);
}

/// Runs the retention check after the retention time. The members' sessions start again, so they do not expire.
pub(super) fn check_retention(fixture: &mut Fixture) {
    fixture.now = fixture.now.plus_ms(fixture.coordinator.settings.offsets_retention_ms);
    fixture.coordinator.settings.offsets_retention_check_interval_ms = 1;
    fixture.fail_over();
    fixture.pass_ms(1);
}

#[test]
fn older_epoch_commits_only_for_tasks_that_were_active_since_then() {
    let mut fixture = loaded(revoking_group());
    for (epoch, topic, indexes, is_accepted) in [
        (EPOCH, "truck_gps", vec![2], true),
        (EPOCH, "other", vec![0], true),
        (EPOCH + 1, "truck_gps", vec![0], false),
        (3, "truck_gps", vec![0, 4], true),
        (2, "truck_gps", vec![0], false),
        (4, "truck_gps", vec![0, 1], false),
        (4, "truck_gps", vec![2], false),
        (4, "other", vec![0], false),
        (-1, "truck_gps", vec![0], false),
    ] {
        for (transaction, error) in
            [(None, ErrorCode::StaleMemberEpoch), (Some(TRANSACTION), ErrorCode::IllegalGeneration)]
        {
            let request = CommitOffsets {
                transaction,
                knows_member_epochs: transaction.is_none(),
                ..commit_of(MEMBER, epoch, topic, &indexes)
            };
            let before = fixture.log.len();
            let result = committed(&mut fixture, request);
            let expected = if is_accepted { (Ok(()), indexes.len()) } else { (Err(error), 0) };
            assert_eq!((result, fixture.log.len() - before), expected, "{epoch} {topic} {indexes:?}");
        }
    }
}

#[test]
fn only_a_transaction_commits_without_a_member_or_with_an_old_version() {
    let mut fixture = loaded(stable_group());
    for (member, epoch, transaction, expected) in [
        (MEMBER, EPOCH, None, Err(ErrorCode::UnsupportedVersion)),
        (MEMBER, EPOCH, Some(TRANSACTION), Ok(())),
        ("", -1, None, Err(ErrorCode::UnknownMemberId)),
        ("", MIRROR_GENERATION, None, Err(ErrorCode::UnknownMemberId)),
        ("", -1, Some(TRANSACTION), Ok(())),
        ("unknown", EPOCH, Some(TRANSACTION), Err(ErrorCode::UnknownMemberId)),
    ] {
        let request = commit_of(member, epoch, "truck_gps", &[0]);
        let request = CommitOffsets { transaction, knows_member_epochs: false, ..request };
        assert_eq!(committed(&mut fixture, request), expected, "{member} {epoch} {transaction:?}");
    }
}

#[test]
fn member_fetches_offsets_only_with_its_current_epoch() {
    let mut fixture = loaded(stable_group());
    let offsets = fetch(&mut fixture);
    for (member, epoch, expected) in [
        (MEMBER, EPOCH, Ok(offsets)),
        (MEMBER, EPOCH - 1, Err(ErrorCode::StaleMemberEpoch)),
        ("unknown", EPOCH, Err(ErrorCode::UnknownMemberId)),
    ] {
        let caller = Some(caller(&member.into(), epoch));
        let request = FetchOffsets { group: GROUP.into(), caller, topics: None, requires_stable: false };
        assert_eq!(fixture.call(Request::Fetch(request)), Reply::Fetch(expected));
    }
}

#[test]
fn offsets_of_source_topics_can_be_deleted_only_without_members() {
    for (log, topic, error, remaining) in [
        (stable_group(), "truck_gps", ErrorCode::GroupSubscribedToTopic, Some(5)),
        (stable_group(), "other", ErrorCode::None, Some(5)),
        (empty_group(), "truck_gps", ErrorCode::None, None),
    ] {
        let mut fixture = loaded(log);
        let topics = vec![(topic.into(), vec![PartitionIndex(0)])];
        let reply = fixture.call(Request::DeleteOffsets(DeleteOffsets { group: GROUP.into(), topics }));
        assert_eq!(reply, Reply::DeleteOffsets(Ok(vec![(topic.into(), vec![PartitionIndex(0)], error)])));
        assert_eq!(offset(&mut fixture), remaining);
    }
}

#[test]
fn empty_group_takes_offsets_of_administrators_and_mirrors_and_is_deleted_whole() {
    for epoch in [-1, MIRROR_GENERATION] {
        let mut fixture = loaded(empty_group());
        assert_eq!(committed(&mut fixture, commit_of("", epoch, "truck_gps", &[0])), Ok(()));
        assert_eq!(
            committed(&mut fixture, commit_of("", 3, "truck_gps", &[0])),
            Err(ErrorCode::UnknownMemberId)
        );
        assert_eq!((listed(&mut fixture), offset(&mut fixture)), (vec![("streams", "Empty")], Some(6)));
        assert_eq!(deleted(&mut fixture), ErrorCode::None);
        assert!(fixture.log.ends_with(&REMOVAL.map(tombstone)));
        assert_eq!((listed(&mut fixture), offset(&mut fixture)), (vec![], None));
        assert_eq!(deleted(&mut fixture), ErrorCode::GroupIdNotFound);
    }
}

#[test]
fn loaded_members_keep_classic_members_out_until_their_sessions_expire() {
    let (mut fixture, member) = (loaded(stable_group()), ByteString::from(MEMBER));
    let before = fixture.log.len();
    fixture.pass_ms(STREAMS_SESSION_MS - 1);
    let described = fixture.call(Request::Describe(vec![GROUP.into()]));
    assert_eq!(described, Reply::Describe(vec![(GROUP.into(), DescribeResult::NotClassic)]));
    assert_eq!(join_error(&mut fixture), ErrorCode::InconsistentGroupProtocol);
    let call_id = fixture.sync(&member, EPOCH, Vec::new());
    assert_eq!(fixture.poll(call_id), Some(Reply::Sync(Err(ErrorCode::UnknownMemberId))));
    assert_eq!(fixture.heartbeat(&member, EPOCH), Err(ErrorCode::UnknownMemberId));
    assert_eq!(fixture.leave(&member), ErrorCode::UnknownMemberId);
    assert_eq!(deleted(&mut fixture), ErrorCode::NonEmptyGroup);
    assert_eq!(fixture.log.len(), before);
    fixture.pass_ms(1);
    assert_eq!(listed(&mut fixture), [("streams", "Empty")]);
    assert!(fixture.coordinator.groups.streams_transient.is_empty());
    assert_eq!(join_error(&mut fixture), ErrorCode::MemberIdRequired);
    assert_converted(&mut fixture, "classic");
}

#[test]
fn consumer_and_share_groups_are_not_converted_from_or_to_streams_groups() {
    for kind in [ModernType::Consumer, ModernType::Share] {
        let request = modern_join(kind);
        let reply = loaded(empty_group()).call(request.clone());
        assert!(matches!(reply, Reply::Member(Err(it)) if it.code == ErrorCode::GroupIdNotFound));
        let mut fixture = Fixture::new();
        fixture.call(request);
        assert_eq!(join_streams(&mut fixture), Some(Err(ErrorCode::GroupIdNotFound)));
    }
}

#[test]
fn classic_member_replaces_an_empty_streams_group() {
    let mut fixture = loaded(empty_group());
    let before = fixture.log.len();
    assert_eq!(join_error(&mut fixture), ErrorCode::MemberIdRequired);
    let (classic, tombstones) = fixture.log[before..].split_last().unwrap();
    assert_eq!(tombstones, REMOVAL.map(tombstone));
    assert_eq!(classic.0, classic_record().0);
    assert_converted(&mut fixture, "classic");
    fixture.stable(&["a"]);
}

#[test]
fn next_join_writes_the_tombstones_of_a_rejected_conversion() {
    for group_type in ["classic", "streams"] {
        let mut fixture = loaded(empty_group());
        let before = fixture.log.len();
        fixture.rejects_appends = true;
        fixture.send(Request::Join(join("rejected")));
        fixture.rejects_appends = false;
        let mut expected = REMOVAL.map(tombstone).to_vec();
        if group_type == "classic" {
            assert_eq!(join_error(&mut fixture), ErrorCode::MemberIdRequired);
        } else {
            assert_eq!(join_streams(&mut fixture), Some(Ok(())));
            expected.insert(0, tombstone(2));
        }
        assert!(fixture.log[before..].starts_with(&expected));
        assert_converted(&mut fixture, group_type);
    }
}

#[test]
fn members_of_a_replaced_group_block_neither_joins_nor_retention() {
    let log = || stable_group().into_iter().chain([classic_record()]);
    let mut fixture = loaded(log());
    assert_eq!(join_error(&mut fixture), ErrorCode::MemberIdRequired);
    assert_eq!(fixture.log.last(), Some(&classic_record()));
    assert_converted(&mut fixture, "classic");

    let mut fixture = loaded(log());
    check_retention(&mut fixture);
    assert!(listed(&mut fixture).is_empty());
    assert!(fixture.log.ends_with(&[2, 22, 21, 20, 19, 23, 17].map(tombstone)));
}

#[test]
fn streams_member_replaces_only_an_empty_classic_group() {
    let mut fixture = loaded([]);
    let members = fixture.stable(&["a"]);
    assert_eq!(join_streams(&mut fixture), Some(Err(ErrorCode::GroupIdNotFound)));
    assert_eq!(fixture.leave(&members[0]), ErrorCode::None);
    fixture.rejects_appends = true;
    assert_eq!(join_streams(&mut fixture), None);
    fixture.rejects_appends = false;
    fixture.pass_ms(fixture.coordinator.settings.offsets_retention_check_interval_ms);
    assert_eq!(listed(&mut fixture), [("classic", "Empty")]);
    assert!(fixture.coordinator.groups.streams_transient.is_empty());

    let before = fixture.log.len();
    assert_eq!(join_streams(&mut fixture), Some(Ok(())));
    assert_eq!(fixture.log[before], (classic_record().0, None));
    assert_converted(&mut fixture, "streams");
}

#[test]
fn offsets_of_source_topics_expire_only_without_members() {
    let mut fixture = loaded(stable_group());
    assert_eq!(committed(&mut fixture, commit_of(MEMBER, EPOCH, "other", &[0])), Ok(()));
    assert_eq!(fetch(&mut fixture).len(), 2);
    check_retention(&mut fixture);
    assert_eq!((fetch(&mut fixture).len(), offset(&mut fixture)), (1, Some(5)));

    let mut fixture = loaded(empty_group());
    check_retention(&mut fixture);
    assert_eq!((listed(&mut fixture), offset(&mut fixture)), (vec![], None));
    assert!(fixture.log.ends_with(&REMOVAL.map(tombstone)));
}

#[test]
fn open_transaction_keeps_an_empty_group() {
    let mut fixture = loaded(empty_group());
    let request = CommitOffsets { transaction: Some(TRANSACTION), ..commit_of("", -1, "truck_gps", &[1]) };
    assert_eq!(committed(&mut fixture, request), Ok(()));
    check_retention(&mut fixture);
    assert_eq!((listed(&mut fixture), offset(&mut fixture)), (vec![("streams", "Empty")], None));
}

#[test]
fn restore_removes_the_members_and_renews_their_offsets() {
    let mut fixture = loaded(stable_group());
    fixture.restore(3);
    assert_eq!((listed(&mut fixture), offset(&mut fixture)), (vec![("streams", "Empty")], Some(3)));
    assert_eq!(fixture.restore(3), 0);
    loaded(stable_group()).assert_retention_starts_at_restore();
}
