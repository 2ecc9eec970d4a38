//! Tests of conversions and removals of consumer groups and streams groups whose records reached the log only in part.
//! `Fixture::apply` checks that no record of such a group follows a classic record.

use milena_protocol::messages::StreamsGroupHeartbeatRequest;

use super::streams::{assert_converted, check_retention, deleted, join_error, join_streams, modern_join};
use super::streams_records::{LogRecord, MEMBER, empty_group, listed, loaded, stable_group};
use super::*;

/// Returns the records of a consumer group with one member, after that member has been silent for `silent_ms`.
fn consumer_group(silent_ms: i64) -> Vec<LogRecord> {
    let mut fixture = Fixture::with_partitions(5);
    fixture.call(modern_join(ModernType::Consumer));
    fixture.pass_ms(silent_ms);
    fixture.compact();
    assert!(!fixture.log.is_empty());
    fixture.log
}

fn empty_groups() -> [Vec<LogRecord>; 2] {
    [empty_group(), consumer_group(60_000)]
}

/// Appends the record of an empty classic group, without tombstones before it. Kafka can write such a log.
fn replaced(mut log: Vec<LogRecord>) -> Vec<LogRecord> {
    let mut group = ClassicGroup::new(GROUP.into());
    group.protocol_type = Some("consumer".into());
    log.push(group.empty_record(2, Timestamp(0)).encode());
    log
}

/// Sends a classic join that stays pending, although its records are rejected.
fn join_without_append(fixture: &mut Fixture) -> CallId {
    fixture.rejects_appends = true;
    let call_id = fixture.send(Request::Join(JoinGroup { requires_known_member: false, ..join("a") }));
    fixture.rejects_appends = false;
    call_id
}

#[test]
fn first_classic_record_follows_the_tombstones_of_a_rejected_conversion() {
    for log in empty_groups() {
        for is_synced in [true, false] {
            let mut fixture = loaded(log.clone());
            let call_id = join_without_append(&mut fixture);
            fixture.pass_ms(DELAY_MS * 2);
            let member = fixture.joined(call_id).member;
            if is_synced {
                fixture.settle(std::slice::from_ref(&member), &member);
            } else {
                assert_eq!(fixture.leave(&member), ErrorCode::None);
            }
            assert_converted(&mut fixture, "classic");
            let types: Vec<u8> = fixture.log.iter().map(|(key, _)| key[1]).collect();
            assert_eq!(types, [1, 2], "only the offset and the classic group remain");
        }
    }
}

#[test]
fn replaced_group_is_removed_only_after_the_classic_group() {
    for log in empty_groups().into_iter().chain([stable_group(), consumer_group(0)]).map(replaced) {
        for cause in ["deletion", "retention", "streams", "consumer"] {
            let mut fixture = loaded(log.clone());
            assert_eq!(join_error(&mut fixture), ErrorCode::MemberIdRequired);
            assert!(fixture.log.ends_with(&log));
            match cause {
                "deletion" => assert_eq!(deleted(&mut fixture), ErrorCode::None),
                "retention" => check_retention(&mut fixture),
                "streams" => assert_eq!(join_streams(&mut fixture), Some(Ok(()))),
                _ => drop(fixture.call(modern_join(ModernType::Consumer))),
            }
            for (key, _) in &log {
                assert!(fixture.log.contains(&(key.clone(), None)), "{cause} leaves {key:?}");
            }
            match cause {
                "deletion" | "retention" => assert!(listed(&mut fixture).is_empty()),
                group_type => assert_converted(&mut fixture, group_type),
            }
        }
    }
}

#[test]
fn retention_completes_a_deletion_that_stopped_after_any_record() {
    for log in empty_groups().into_iter().chain(empty_groups().map(replaced)) {
        let mut complete = loaded(log);
        let before = complete.log.len();
        assert_eq!(deleted(&mut complete), ErrorCode::None);
        for end in before..=complete.log.len() {
            let mut fixture = Fixture::new();
            fixture.log = complete.log[..end].to_vec();
            check_retention(&mut fixture);
            fixture.compact();
            assert!(fixture.log.is_empty(), "after {} tombstones: {:?}", end - before, fixture.log);
        }
    }
}

#[test]
fn members_of_a_replaced_group_expire_if_its_deletion_stops_after_any_record() {
    for log in [stable_group(), consumer_group(0)].map(replaced) {
        let delete = |fixture: &mut Fixture| {
            fixture.coordinator.handle(fixture.now, CallId(0), Request::Delete(vec![GROUP.into()]))
        };
        let total = delete(&mut loaded(log.clone())).records.len();
        assert!(total >= log.len());
        for appended in 0..total {
            let mut fixture = loaded(log.clone());
            let mut outcome = delete(&mut fixture);
            outcome.records.truncate(appended);
            fixture.apply(outcome);
            fixture.pass_ms(60_000);
            assert_eq!(deleted(&mut fixture), ErrorCode::None, "after {appended} tombstones");
            fixture.compact();
            assert!(fixture.log.is_empty(), "after {appended} tombstones: {:?}", fixture.log);
        }
    }
}

#[test]
fn first_member_of_a_group_that_was_replaced_writes_the_stored_topology_again() {
    let topology = empty_group().remove(0);
    let tombstone = GroupRecord::group_tombstone(&GROUP.into()).encode();
    let mut fixture = loaded(replaced(empty_group()).into_iter().chain([tombstone]));
    for is_first in [true, false] {
        let before = fixture.log.len();
        assert_eq!(join_streams(&mut fixture), Some(Ok(())));
        assert_eq!(fixture.log[before..].contains(&topology), is_first);
    }
}

#[test]
fn initial_delay_ends_with_its_own_group_and_not_with_a_replaced_one() {
    let timer = Timer::InitialDelay(GROUP.into());
    for log in empty_groups().map(replaced) {
        let mut fixture = loaded(log);
        assert_eq!(join_streams(&mut fixture), Some(Ok(())));
        assert_eq!(fixture.coordinator.deadlines.at(&timer), Some(fixture.now.plus_ms(DELAY_MS)));

        let request = StreamsGroupHeartbeatRequest {
            group_id: GROUP.into(),
            member_id: MEMBER.into(),
            member_epoch: -1,
            ..Default::default()
        };
        let leave =
            StreamsHeartbeat { request, version: 1, client_id: "client".into(), client_host: "/host".into() };
        fixture.call(Request::StreamsMember(Box::new(leave)));
        assert_eq!(deleted(&mut fixture), ErrorCode::None);
        assert_eq!(fixture.coordinator.deadlines.at(&timer), None);
    }
}
