//! Tests of streams groups that Apache Kafka wrote to the log. They are preserved, and requests for them behave as in Kafka.

use milena_protocol::Record as _;
use milena_protocol::messages::group_records::{
    StreamsGroupCurrentMemberAssignmentKey, StreamsGroupMemberMetadataKey, StreamsGroupMetadataKey,
    StreamsGroupTargetAssignmentMetadataKey,
};

use super::*;

/// Returns the keys of a streams group with an epoch and an assignment.
fn streams_keys() -> Vec<Bytes> {
    vec![
        StreamsGroupMetadataKey { group_id: GROUP.into() }.to_key_bytes(),
        StreamsGroupTargetAssignmentMetadataKey { group_id: GROUP.into() }.to_key_bytes(),
    ]
}

fn member_keys() -> Vec<Bytes> {
    let (group_id, member_id) = (ByteString::from(GROUP), ByteString::from("m"));
    vec![
        StreamsGroupMemberMetadataKey { group_id: group_id.clone(), member_id: member_id.clone() }
            .to_key_bytes(),
        StreamsGroupCurrentMemberAssignmentKey { group_id, member_id }.to_key_bytes(),
    ]
}

/// Loads a log that another broker wrote: one offset of the group, followed by records with these keys.
fn loaded(keys: impl IntoIterator<Item = Bytes>) -> Fixture {
    let mut fixture = Fixture::new();
    fixture.call(commit(caller(&ByteString::new(), -1), 5));
    fixture.log.extend(keys.into_iter().map(|key| (key, Some(Bytes::from_static(b"\0\0opaque")))));
    fixture.fail_over();
    fixture
}

fn listed(fixture: &mut Fixture) -> Vec<(&'static str, &'static str)> {
    let Reply::List(listed) = fixture.call(Request::List(ListFilter::default())) else { panic!("listed") };
    listed.iter().map(|group| (group.group_type, group.state)).collect()
}

fn join_error(fixture: &mut Fixture) -> ErrorCode {
    match fixture.call(Request::Join(join("a"))) {
        Reply::Join(Err(rejection)) => rejection.error,
        other => panic!("admitted: {other:?}"),
    }
}

fn committed(fixture: &mut Fixture, generation: i32) -> Result<(), ErrorCode> {
    match fixture.call(commit(caller(&ByteString::new(), generation), 6)) {
        Reply::Commit(result) => result.map(drop),
        other => panic!("no commit: {other:?}"),
    }
}

fn deleted(fixture: &mut Fixture) -> ErrorCode {
    match fixture.call(Request::Delete(vec![GROUP.into()])) {
        Reply::Delete(mut results) => results.remove(0).1,
        other => panic!("not deleted: {other:?}"),
    }
}

fn offset(fixture: &mut Fixture) -> Option<Offset> {
    fetch(fixture).first().map(|topic| topic.partitions[0].offset)
}

/// Returns the keys of the last `count` records and asserts that they are tombstones.
fn tombstones(fixture: &Fixture, count: usize) -> Vec<Bytes> {
    let last = &fixture.log[fixture.log.len() - count..];
    assert!(last.iter().all(|(_, value)| value.is_none()));
    last.iter().map(|(key, _)| key.clone()).collect()
}

#[test]
fn streams_group_is_preserved_with_its_offsets() {
    let mut fixture = loaded(streams_keys());
    let before = fixture.log.len();
    assert_eq!(listed(&mut fixture), [("streams", "Empty")]);
    let described = fixture.call(Request::Describe(vec![GROUP.into()]));
    assert_eq!(described, Reply::Describe(vec![(GROUP.into(), DescribeResult::NotClassic)]));
    assert_eq!(offset(&mut fixture), Some(Offset(5)));
    assert_eq!(fixture.heartbeat(&"m".into(), 1), Err(ErrorCode::UnknownMemberId));
    assert_eq!(fixture.leave(&"m".into()), ErrorCode::UnknownMemberId);
    fixture.pass_ms(fixture.coordinator.settings.offsets_retention_ms * 2);
    assert_eq!(fixture.log.len(), before, "no records were written");
}

#[test]
fn classic_member_takes_the_place_of_an_empty_group_of_another_type() {
    let mut keys = streams_keys();
    let mut fixture = loaded(keys.clone());
    let before = fixture.log.len();
    assert_eq!(join_error(&mut fixture), ErrorCode::MemberIdRequired);
    let written: Vec<_> = fixture.log[before..].iter().map(|(key, _)| key.clone()).collect();
    keys.reverse();
    assert_eq!(written[..keys.len()], keys, "the tombstones precede the classic group");
    assert_eq!(written.len(), keys.len() + 1);
    assert_eq!(listed(&mut fixture), [("classic", "Empty")]);
    assert_eq!(offset(&mut fixture), Some(Offset(5)));
    fixture.fail_over();
    assert_eq!((listed(&mut fixture), offset(&mut fixture)), (vec![("classic", "Empty")], Some(Offset(5))));
    fixture.stable(&["a"]);
}

#[test]
fn members_of_another_type_keep_classic_members_out_for_as_long_as_they_may_be_alive() {
    let mut fixture = loaded(streams_keys().into_iter().chain(member_keys()));
    let before = fixture.log.len();
    assert_eq!(listed(&mut fixture), [("streams", "Stable")]);
    assert_eq!(join_error(&mut fixture), ErrorCode::InconsistentGroupProtocol);
    assert_eq!(committed(&mut fixture, -1), Err(ErrorCode::UnknownMemberId));
    assert_eq!(deleted(&mut fixture), ErrorCode::NonEmptyGroup);
    assert_eq!(fixture.log.len(), before);
    fixture.pass_ms(settings::STREAMS_SESSION_MS_MAX);
    assert_eq!(listed(&mut fixture), [("streams", "Empty")]);
    assert_eq!(join_error(&mut fixture), ErrorCode::MemberIdRequired);
    assert_eq!(listed(&mut fixture), [("classic", "Empty")]);
}

#[test]
fn empty_group_of_another_type_takes_offsets_and_is_deleted_whole() {
    let mut fixture = loaded(streams_keys());
    assert_eq!(committed(&mut fixture, -1), Ok(()));
    assert_eq!(committed(&mut fixture, 3), Err(ErrorCode::UnknownMemberId));
    assert_eq!(listed(&mut fixture), [("streams", "Empty")], "the group type is unchanged");
    assert_eq!(offset(&mut fixture), Some(Offset(6)));
    assert_eq!(deleted(&mut fixture), ErrorCode::None);
    let mut keys = streams_keys();
    keys.reverse();
    assert_eq!(tombstones(&fixture, 3)[1..], keys);
    assert_eq!((listed(&mut fixture), offset(&mut fixture)), (vec![], None));
    assert_eq!(deleted(&mut fixture), ErrorCode::GroupIdNotFound);
}
