//! Tests of OffsetCommit, OffsetFetch and the admin APIs.

use milena_protocol::messages::metadata_records::TopicRecord;

use super::*;

fn result(fixture: &mut Fixture, request: Request) -> Result<ErrorCode, ErrorCode> {
    match fixture.call(request) {
        Reply::Commit(result) => result.map(|topics| topics[0].partitions[0].1),
        other => panic!("not a commit: {other:?}"),
    }
}

#[test]
fn commit_writes_one_record_and_reads_back() {
    let mut fixture = Fixture::new();
    let outcome =
        fixture.coordinator.handle(fixture.now, CallId(5), commit(caller(&ByteString::new(), -1), 42));
    let errors = TopicErrors {
        name: "truck_gps".into(),
        id: topic_id(),
        partitions: vec![(PartitionIndex(0), ErrorCode::None)],
    };
    assert_eq!(outcome.replies, [(CallId(5), Reply::Commit(Ok(vec![errors])))]);
    assert_eq!(outcome.records.len(), 1);
    assert_eq!(fixture.state(), "Dead", "the record has not been replayed");
    fixture.apply(outcome);
    assert_eq!(fixture.state(), "Empty");
    let partition = PartitionOffset {
        index: PartitionIndex(0),
        offset: Offset(42),
        leader_epoch: LeaderEpoch(4),
        metadata: ByteString::new(),
        is_unstable: false,
    };
    let expected = TopicOffsets { name: "truck_gps".into(), id: TopicId::ZERO, partitions: vec![partition] };
    assert_eq!(fetch(&mut fixture), std::slice::from_ref(&expected));
    fixture.fail_over();
    assert_eq!(fetch(&mut fixture), [expected]);
}

#[test]
fn committed_offset_is_written_as_kafka_writes_it() {
    let mut fixture = Fixture::new();
    fixture.call(commit_with(caller(&ByteString::new(), -1), 42, Some("m".into())));
    let (key, value) = &fixture.log[0];
    let mut expected_key = b"\x00\x01\x00\x06trucks\x00\x09truck_gps\x00\x00\x00\x00".to_vec();
    assert_eq!(key.as_ref(), expected_key);
    // Version 4: offset, leader epoch, compact metadata, commit timestamp, one tagged field with the topic id.
    expected_key.clear();
    let mut expected = b"\x00\x04\x00\x00\x00\x00\x00\x00\x00\x2a\x00\x00\x00\x04\x02m".to_vec();
    expected.extend_from_slice(&1_000_000i64.to_be_bytes());
    expected.extend_from_slice(b"\x01\x00\x10");
    expected.extend_from_slice(Uuid::from_u128(7).as_bytes());
    assert_eq!(value.as_ref().unwrap().as_ref(), expected);
}

#[test]
fn generation_and_member_are_checked() {
    let mut fixture = Fixture::new();
    let no_member = ByteString::new();
    assert_eq!(result(&mut fixture, commit(caller(&"x".into(), 3), 1)), Err(ErrorCode::GroupIdNotFound));
    let Request::Commit(older) = commit(caller(&"x".into(), 3), 1) else { unreachable!() };
    let older = Request::Commit(CommitOffsets { knows_member_epochs: false, ..older });
    assert_eq!(result(&mut fixture, older), Err(ErrorCode::IllegalGeneration));

    let a = fixture.stable(&["a"]).remove(0);
    assert_eq!(result(&mut fixture, commit(caller(&a, 1), 1)), Ok(ErrorCode::None));
    assert_eq!(result(&mut fixture, commit(caller(&a, 2), 1)), Err(ErrorCode::IllegalGeneration));
    assert_eq!(result(&mut fixture, commit(caller(&"x".into(), 1), 1)), Err(ErrorCode::UnknownMemberId));
    assert_eq!(result(&mut fixture, commit(caller(&no_member, -1), 1)), Err(ErrorCode::UnknownMemberId));

    fixture.join_new("b");
    assert_eq!(
        result(&mut fixture, commit(caller(&a, 1), 2)),
        Ok(ErrorCode::None),
        "still the old generation"
    );
    fixture.rejoin("a", &a);
    assert_eq!(fixture.state(), "CompletingRebalance");
    assert_eq!(result(&mut fixture, commit(caller(&a, 2), 3)), Err(ErrorCode::RebalanceInProgress));
    assert_eq!(result(&mut fixture, commit(caller(&a, 1), 3)), Err(ErrorCode::IllegalGeneration));
}

#[test]
fn commit_renews_the_session() {
    let mut fixture = Fixture::new();
    let a = fixture.stable(&["a"]).remove(0);
    for offset in 0..5 {
        fixture.pass_ms(i64::from(SESSION_MS) - 1);
        assert_eq!(result(&mut fixture, commit(caller(&a, 1), offset)), Ok(ErrorCode::None));
    }
}

#[test]
fn metadata_has_a_limit_in_characters() {
    let mut fixture = Fixture::new();
    let standalone = caller(&ByteString::new(), -1);
    let fits = "ä".repeat(4096);
    assert_eq!(
        result(&mut fixture, commit_with(standalone.clone(), 1, Some(fits.into()))),
        Ok(ErrorCode::None)
    );
    let too_large = commit_with(standalone, 2, Some("x".repeat(4097).into()));
    assert_eq!(result(&mut fixture, too_large), Ok(ErrorCode::OffsetMetadataTooLarge));
    assert_eq!(fetch(&mut fixture)[0].partitions[0].offset, Offset(1));
}

#[test]
fn offset_of_an_earlier_topic_of_the_name_is_none() {
    let mut fixture = Fixture::new();
    fixture.call(commit(caller(&ByteString::new(), -1), 5));
    let mut at = |id: TopicId| {
        let topics = Some(vec![("truck_gps".into(), id, vec![PartitionIndex(0)])]);
        let Reply::Fetch(Ok(topics)) = fixture.call(Request::Fetch(FetchOffsets {
            caller: None,
            group: GROUP.into(),
            topics,
            requires_stable: false,
        })) else {
            panic!("offsets");
        };
        topics[0].partitions[0].offset
    };
    assert_eq!(at(TopicId::ZERO), Offset(5));
    assert_eq!(at(topic_id()), Offset(5));
    assert_eq!(at(TopicId(Uuid::from_u128(8))), Offset::NONE);
}

#[test]
fn uncommitted_offset_is_none_without_an_error() {
    let mut fixture = Fixture::new();
    let topics = Some(vec![("t".into(), TopicId::ZERO, vec![PartitionIndex(3)])]);
    let partition = PartitionOffset {
        index: PartitionIndex(3),
        offset: Offset::NONE,
        leader_epoch: LeaderEpoch::NONE,
        metadata: ByteString::new(),
        is_unstable: false,
    };
    let none = TopicOffsets { name: "t".into(), id: TopicId::ZERO, partitions: vec![partition] };
    let reply = fixture.call(Request::Fetch(FetchOffsets {
        caller: None,
        group: "unknown".into(),
        topics,
        requires_stable: false,
    }));
    assert_eq!(reply, Reply::Fetch(Ok(vec![none])));
}

#[test]
fn deleted_topics_take_their_offsets_along() {
    let mut fixture = Fixture::new();
    fixture.call(commit(caller(&ByteString::new(), -1), 5));
    fixture.call(Request::TopicsDeleted(vec![("truck_gps".into(), TopicId(Uuid::from_u128(99)))]));
    assert_eq!(fetch(&mut fixture).len(), 1, "another topic of that name");
    fixture.call(Request::TopicsDeleted(vec![("truck_gps".into(), topic_id())]));
    assert_eq!(fetch(&mut fixture), Vec::new());
}

#[test]
fn topic_that_is_deleted_twice_takes_its_offsets_along() {
    let mut fixture = Fixture::new();
    fixture.call(commit(caller(&ByteString::new(), -1), 5));
    let ids = [topic_id(), TopicId(Uuid::from_u128(99))];
    fixture.call(Request::TopicsDeleted(ids.map(|id| ("truck_gps".into(), id)).to_vec()));
    assert_eq!(fetch(&mut fixture), Vec::new());
}

#[test]
fn only_groups_without_members_can_be_deleted() {
    let mut fixture = Fixture::new();
    let a = fixture.stable(&["a"]).remove(0);
    fixture.call(commit(caller(&a, 1), 5));
    let delete =
        |fixture: &mut Fixture, id: &'static str| match fixture.call(Request::Delete(vec![id.into()])) {
            Reply::Delete(results) => results[0].1,
            other => panic!("not deleted: {other:?}"),
        };
    assert_eq!(delete(&mut fixture, GROUP), ErrorCode::NonEmptyGroup);
    assert_eq!(delete(&mut fixture, "unknown"), ErrorCode::GroupIdNotFound);
    fixture.leave(&a);
    assert_eq!(delete(&mut fixture, GROUP), ErrorCode::None);
    assert_eq!(fixture.state(), "Dead");
    fixture.fail_over();
    assert_eq!((fixture.state(), fetch(&mut fixture)), ("Dead", Vec::new()));
}

#[test]
fn groups_are_listed_by_state_and_type_in_any_case() {
    let mut fixture = Fixture::new();
    fixture.stable(&["a"]);
    let other = Caller { group: "simple".into(), ..caller(&ByteString::new(), -1) };
    fixture.call(commit(other, 1));
    let mut list = |states: &[&'static str], types: &[&'static str]| {
        let names = |names: &[&'static str]| names.iter().map(|name| ByteString::from_static(name)).collect();
        let filter = ListFilter { states: names(states), types: names(types) };
        let Reply::List(listed) = fixture.call(Request::List(filter)) else { panic!("a list") };
        listed.into_iter().map(|listed| (listed.group.to_string(), listed.state)).collect::<Vec<_>>()
    };
    let (simple, trucks) = (("simple".to_owned(), "Empty"), (GROUP.to_owned(), "Stable"));
    assert_eq!(list(&[], &[]), [simple.clone(), trucks.clone()]);
    assert_eq!(list(&["stable"], &["Classic"]), [trucks]);
    assert_eq!(list(&["EMPTY", "Dead"], &[]), [simple]);
    assert_eq!(list(&[], &["consumer"]), []);
    assert_eq!(list(&["nonsense"], &[]), []);
}

#[test]
fn description_shows_metadata_of_stable_groups_only() {
    let mut fixture = Fixture::new();
    let a = fixture.stable(&["a"]).remove(0);
    let describe = |fixture: &mut Fixture| match fixture.call(Request::Describe(vec![GROUP.into()])) {
        Reply::Describe(mut groups) => match groups.remove(0).1 {
            DescribeResult::Group(description) => description,
            other => panic!("not described: {other:?}"),
        },
        other => panic!("not described: {other:?}"),
    };
    let stable = describe(&mut fixture);
    assert_eq!((stable.state, &stable.protocol), ("Stable", &"range".into()));
    assert_eq!(stable.members[0].metadata, subscription("truck_gps"));
    assert_eq!(stable.members[0].assignment, assignment_for(&a));
    fixture.join_new("b");
    let preparing = describe(&mut fixture);
    assert_eq!((preparing.state, &preparing.protocol), ("PreparingRebalance", &"".into()));
    assert_eq!(preparing.members[0].metadata, Bytes::new());
    let unknown = Reply::Describe(vec![("x".into(), DescribeResult::Unknown)]);
    assert_eq!(fixture.call(Request::Describe(vec!["x".into()])), unknown);
}

fn delete_offsets(
    fixture: &mut Fixture,
    topic: &'static str,
    partitions: &[i32],
) -> Result<(usize, ErrorCode), ErrorCode> {
    let indexes: Vec<_> = partitions.iter().copied().map(PartitionIndex).collect();
    let before = fixture.log.len();
    let request = DeleteOffsets { group: GROUP.into(), topics: vec![(topic.into(), indexes.clone())] };
    let Reply::DeleteOffsets(result) = fixture.call(Request::DeleteOffsets(request)) else {
        panic!("deleted")
    };
    let mut topics = result?;
    let (name, returned, error) = topics.remove(0);
    assert_eq!((name.as_ref(), returned), (topic, indexes));
    Ok((fixture.log.len() - before, error))
}

#[test]
fn offsets_are_deleted_one_by_one_and_stay_so() {
    let mut fixture = Fixture::new();
    assert_eq!(delete_offsets(&mut fixture, "truck_gps", &[0]), Err(ErrorCode::GroupIdNotFound));
    fixture.call(commit(caller(&ByteString::new(), -1), 5));
    assert_eq!(delete_offsets(&mut fixture, "truck_gps", &[1]), Ok((0, ErrorCode::None)), "never committed");
    assert_eq!(delete_offsets(&mut fixture, "other", &[0]), Ok((0, ErrorCode::None)));
    assert_eq!(fetch(&mut fixture).len(), 1);
    assert_eq!(delete_offsets(&mut fixture, "truck_gps", &[0, 1, 0]), Ok((1, ErrorCode::None)));
    assert_eq!(fetch(&mut fixture), []);
    fixture.fail_over();
    assert_eq!(fetch(&mut fixture), []);
}

#[test]
fn offsets_that_members_use_are_not_deleted() {
    let mut fixture = Fixture::new();
    let member = fixture.stable(&["a"]).remove(0);
    fixture.call(commit(caller(&member, 1), 5));
    let subscribed = Ok((0, ErrorCode::GroupSubscribedToTopic));
    assert_eq!(delete_offsets(&mut fixture, "truck_gps", &[0]), subscribed);
    assert_eq!(delete_offsets(&mut fixture, "other", &[0]), Ok((0, ErrorCode::None)));
    fixture.fail_over();
    assert_eq!(
        delete_offsets(&mut fixture, "truck_gps", &[0]),
        subscribed,
        "the subscription is restored from the log"
    );
    assert_eq!(fixture.leave(&member), ErrorCode::None);
    assert_eq!(delete_offsets(&mut fixture, "truck_gps", &[0]), Ok((1, ErrorCode::None)));
}

#[test]
fn offsets_of_a_group_of_another_kind_wait_for_its_members() {
    let mut fixture = Fixture::new();
    let rejection = fixture.call(Request::Join(JoinGroup { protocol_type: "connect".into(), ..join("a") }));
    let Reply::Join(Err(rejection)) = rejection else { panic!("{rejection:?}") };
    fixture.send(Request::Join(JoinGroup {
        member: rejection.member,
        protocol_type: "connect".into(),
        ..join("a")
    }));
    assert_eq!(delete_offsets(&mut fixture, "truck_gps", &[0]), Err(ErrorCode::NonEmptyGroup));
}

#[test]
fn names_that_a_record_cannot_hold_are_not_committed() {
    let long = || ByteString::from("x".repeat(i16::MAX as usize + 1));
    let mut fixture =
        Fixture::with(GroupSettings { offset_metadata_max_bytes: usize::MAX, ..GroupSettings::default() });
    let standalone = |group| Caller { group, generation: -1, ..Caller::default() };
    let rejection = fixture.call(commit(standalone(long()), 7));
    assert_eq!(rejection, Reply::Commit(Err(ErrorCode::InvalidGroupId)));
    let Reply::Commit(Ok(topics)) = fixture.call(commit_with(standalone(GROUP.into()), 7, Some(long())))
    else {
        panic!("expected a result per partition")
    };
    assert_eq!(topics[0].partitions, [(PartitionIndex(0), ErrorCode::OffsetMetadataTooLarge)]);
}

fn transactional_commit(producer: i64, offset: i64) -> Request {
    let Request::Commit(commit) = commit(caller(&ByteString::new(), -1), offset) else { panic!("a commit") };
    let (producer, epoch) = (ProducerId(producer), ProducerEpoch(0));
    Request::Commit(CommitOffsets {
        transaction: Some(TransactionPart { producer, epoch, guard: 1 }),
        ..commit
    })
}

fn end(producer: i64, is_commit: bool) -> Request {
    let (producer, epoch) = (ProducerId(producer), ProducerEpoch(0));
    Request::EndTransaction(EndTransaction {
        producer,
        epoch,
        is_commit,
        coordinator_epoch: 0,
        version: 2,
        decided: None,
    })
}

fn committed(fixture: &mut Fixture) -> Option<i64> {
    let topics = fetch(fixture);
    topics.first().map(|topic| topic.partitions[0].offset.0)
}

#[test]
fn offsets_of_a_transaction_count_when_it_is_committed() {
    for (is_commit, expected) in [(true, Some(7)), (false, None)] {
        let mut fixture = Fixture::new();
        assert!(matches!(fixture.call(transactional_commit(1, 7)), Reply::Commit(Ok(_))));
        assert_eq!((committed(&mut fixture), fixture.state()), (None, "Empty"));
        fixture.fail_over();
        let topics = Some(vec![("truck_gps".into(), topic_id(), vec![PartitionIndex(0)])]);
        let stable = FetchOffsets { caller: None, group: GROUP.into(), topics, requires_stable: true };
        let Reply::Fetch(Ok(found)) = fixture.call(Request::Fetch(stable.clone())) else { panic!("offsets") };
        assert!(found[0].partitions[0].is_unstable);
        fixture.call(end(1, is_commit));
        assert_eq!(committed(&mut fixture), expected);
        let Reply::Fetch(Ok(found)) = fixture.call(Request::Fetch(stable)) else { panic!("offsets") };
        assert!(!found[0].partitions[0].is_unstable);
        fixture.fail_over();
        assert_eq!(committed(&mut fixture), expected);
    }
}

/// The commit with the latest record wins, regardless of which transaction ended last.
#[test]
fn later_records_win_whenever_transactions_end() {
    let mut fixture = Fixture::new();
    fixture.call(transactional_commit(1, 10));
    fixture.call(transactional_commit(2, 20));
    fixture.call(end(2, true));
    fixture.call(end(1, true));
    assert_eq!(committed(&mut fixture), Some(20));
    fixture.call(transactional_commit(1, 30));
    fixture.call(commit(caller(&ByteString::new(), -1), 40));
    fixture.call(end(1, true));
    assert_eq!(committed(&mut fixture), Some(40));
}

#[test]
fn group_that_is_deleted_gets_no_offsets_from_open_transactions() {
    let mut fixture = Fixture::new();
    fixture.call(transactional_commit(1, 10));
    fixture.call(Request::Delete(vec![GROUP.into()]));
    fixture.call(end(1, true));
    assert_eq!(committed(&mut fixture), None);
}

/// The tombstones are missing if the log rejects them, or if the coordinator moves while the topic is deleted.
#[test]
fn recreated_topic_inherits_no_offsets_without_tombstones() {
    let mut fixture = Fixture::new();
    fixture.call(commit(caller(&ByteString::new(), -1), 5));
    let mut image = MetadataImage::default();
    let recreated = TopicRecord { name: "truck_gps".into(), topic_id: Uuid::from_u128(8) };
    image.replay(Offset(0), &recreated.into()).unwrap();
    fixture.coordinator.set_image(Arc::new(image));
    assert_eq!(fetch(&mut fixture), Vec::new());
    let topics = Some(vec![("truck_gps".into(), TopicId::ZERO, vec![PartitionIndex(0)])]);
    let by_name = FetchOffsets { caller: None, group: GROUP.into(), topics, requires_stable: false };
    let Reply::Fetch(Ok(found)) = fixture.call(Request::Fetch(by_name)) else { panic!("offsets") };
    assert_eq!(found[0].partitions[0].offset, Offset::NONE);
}

#[test]
fn late_cleanup_of_a_deleted_topic_keeps_pending_offsets_of_the_recreated_topic() {
    let mut fixture = Fixture::new();
    let deleted = TopicId(Uuid::from_u128(6));
    let Request::Commit(mut old) = commit(caller(&ByteString::new(), -1), 5) else { panic!("a commit") };
    old.topics[0].id = deleted;
    fixture.call(Request::Commit(old));
    fixture.call(transactional_commit(1, 10));
    fixture.call(Request::TopicsDeleted(vec![("truck_gps".into(), deleted)]));
    fixture.call(end(1, true));
    assert_eq!(committed(&mut fixture), Some(10));
}
