//! Tests of copied group offsets, and of the groups that prevent a promotion.

use bytes::Bytes;
use milena_protocol::messages::client_data::ConsumerProtocolSubscription;
use milena_protocol::messages::describe_groups::{DescribedGroup, DescribedGroupMember};
use milena_protocol::messages::offset_fetch::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartitions, OffsetFetchResponseTopics,
};
use milena_protocol::messages::streams_group_describe as streams;
use milena_protocol::{ErrorCode, Message as _};

use super::*;

fn group(id: &str, offsets: &[(&str, i64)]) -> OffsetFetchResponseGroup {
    let topics = offsets.iter().map(|&(name, committed_offset)| OffsetFetchResponseTopics {
        name: name.into(),
        partitions: vec![OffsetFetchResponsePartitions {
            committed_offset,
            committed_leader_epoch: 9,
            ..Default::default()
        }],
        ..Default::default()
    });
    OffsetFetchResponseGroup { group_id: id.into(), topics: topics.collect(), error_code: 0 }
}

fn commits(fixture: &mut Fixture, fetched: &[OffsetFetchResponseGroup]) -> Vec<String> {
    let (copies, mut all) = (fixture.track(0), Vec::new());
    fixture.state.offsets.update(fetched, &copies, &fixture.source, &mut fixture.findings);
    for request in fixture.state.offsets.commits(&copies, &fixture.progress) {
        for topic in &request.topics {
            assert_eq!(topic.partitions[0].committed_leader_epoch, -1);
            all.push(format!("{} {}={}", request.group_id, topic.name, topic.partitions[0].committed_offset));
        }
    }
    all
}

#[test]
fn offsets_are_copied_up_to_the_end_of_valid_copies() {
    let names = ["a", "behind", "done", "failed", "recreated", "unknown"];
    let mut fixture = Fixture::new(&names.map(|name| (name, "following")));
    fixture.partition("behind").end = Offset(3);
    fixture.configure("done", keys::STATE, "promoted");
    fixture.partition("failed").state = FAILED.into();
    fixture.recreate_source("recreated");
    fixture.partition("unknown").end = Offset::NONE;
    let fetched = [group("g", &names.map(|name| (name, 7))), group("h", &[("a", -1), ("other", 1)])];
    assert_eq!(commits(&mut fixture, &fetched), ["g a=7", "g behind=3"]);
}

#[test]
fn known_offsets_outlive_a_failed_read_but_not_their_deletion() {
    let mut fixture = Fixture::new(&[("a", "following")]);
    assert_eq!(commits(&mut fixture, &[group("g", &[("a", 15)])]), ["g a=10"]);
    fixture.partition("a").end = Offset(20);
    fixture.findings.fail("a broker is down");
    assert_eq!(commits(&mut fixture, &[]), ["g a=15"]);
    fixture.findings.error = None;
    assert!(commits(&mut fixture, &[]).is_empty());
}

#[test]
fn unreadable_offsets_block_the_promotion_but_not_other_groups() {
    let mut fixture = Fixture::new(&[("a", "promoting")]);
    let mut fetched = [group("denied", &[]), group("open", &[("a", 1)]), group("g", &[("a", 2)])];
    fetched[0].error_code = ErrorCode::GroupAuthorizationFailed.code();
    fetched[1].topics[0].partitions[0].error_code = ErrorCode::UnstableOffsetCommit.code();
    assert_eq!(commits(&mut fixture, &fetched), ["g a=2"]);
    assert!(fixture.warns("denied: GROUP_AUTHORIZATION_FAILED"));
    assert_eq!(Vec::from_iter(fixture.findings.blockers.keys().map(Option::as_deref)), [None, Some("a")]);
}

#[test]
fn group_blocks_its_subscription_or_else_the_topics_of_its_offsets() {
    let valid = ConsumerProtocolSubscription { topics: vec!["new".into()], ..Default::default() }
        .to_versioned_bytes(3);
    for (state, metadata, expected) in [
        ("Stable", Some(valid), vec!["new"]),
        ("Stable", Some(Bytes::from_static(b"bad")), vec!["old"]),
        ("PreparingRebalance", Some(Bytes::new()), vec!["old"]),
        ("Empty", None, vec![]),
    ] {
        let offsets = vec![group("g", &[("old", 1)]), group("idle", &[("other", 1)])];
        let mut groups = groups::SourceGroups { offsets, ..Default::default() };
        groups.active.insert("g".into(), None);
        groups.add_classic(DescribedGroup {
            group_id: "g".into(),
            group_state: state.into(),
            protocol_type: "consumer".into(),
            members: Vec::from_iter(
                metadata
                    .map(|member_metadata| DescribedGroupMember { member_metadata, ..Default::default() }),
            ),
            ..Default::default()
        });
        let mut findings = Findings::default();
        groups.report(&mut findings);
        assert_eq!(
            Vec::from_iter(findings.blockers.keys().filter_map(Option::as_deref)),
            expected,
            "{state}"
        );
    }
}

#[test]
fn streams_group_blocks_its_input_topics_or_else_the_topics_of_its_offsets() {
    let topic = |name: &str| streams::TopicInfo { name: name.into(), ..Default::default() };
    let known = Some(vec![streams::Subtopology {
        source_topics: vec!["input".into()],
        repartition_source_topics: vec![topic("repartition")],
        state_changelog_topics: vec![topic("changelog")],
        ..Default::default()
    }]);
    for (code, members, subtopologies, expected) in [
        (ErrorCode::None, 1, known.clone(), vec!["input", "repartition"]),
        (ErrorCode::None, 0, known, vec![]),
        (ErrorCode::None, 1, None, vec!["old"]),
        (ErrorCode::None, 1, Some(Vec::new()), vec!["old"]),
        (ErrorCode::UnsupportedVersion, 0, None, vec!["old"]),
    ] {
        let mut groups =
            groups::SourceGroups { offsets: vec![group("g", &[("old", 1)])], ..Default::default() };
        groups.active.insert("g".into(), None);
        groups.add_streams(streams::DescribedGroup {
            error_code: code.code(),
            group_id: "g".into(),
            members: vec![streams::Member::default(); members],
            topology: Some(streams::Topology { epoch: 0, subtopologies }),
            ..Default::default()
        });
        let mut findings = Findings::default();
        groups.report(&mut findings);
        assert_eq!(Vec::from_iter(findings.blockers.keys().filter_map(Option::as_deref)), expected);
    }
}

#[test]
fn start_offsets_of_a_share_group_only_increase() {
    let names = ["ahead", "behind", "equal", "new", "unset"];
    let mut fixture = Fixture::new(&names.map(|name| (name, "following")));
    let (copies, fetched) = (fixture.track(0), [group("g", &names.map(|name| (name, 7)))]);
    fixture.state.share_offsets.update(&fetched, &copies, &fixture.source, &mut fixture.findings);
    let wanted = fixture.state.commits(&copies, &fixture.progress).share_groups.remove(0);
    let mut here = group("g", &[("ahead", 8), ("behind", 6), ("equal", 7), ("unset", -1)]);
    let request = share_groups::advance(&wanted, &here).unwrap();
    let changed = request.topics.iter().map(|it| (&*it.topic_name, it.partitions[0].start_offset));
    assert_eq!(Vec::from_iter(changed), [("behind", 7), ("new", 7), ("unset", 7)]);
    here.topics[0].partitions[0].error_code = ErrorCode::NotCoordinator.code();
    assert_eq!(share_groups::advance(&wanted, &here), Err(ErrorCode::NotCoordinator));
}
