//! Tests of a share partition together with its coordinator. `tests/broker/modern_groups` compares the responses with Kafka's.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use milena_protocol::messages::metadata_records::{PartitionRecord, TopicRecord};
use milena_protocol::{ErrorCode, LeaderEpoch, Offset, Timestamp, Uuid};
use proptest::prelude::*;

use super::dead_letter::Cause;
use super::*;
use crate::machine::{CallId, Machine, TypedRequest};
use crate::metadata::MetadataImage;

const SETTINGS: ShareSettings = ShareSettings {
    lock_ms: 100,
    deliveries_max: 5,
    in_flight_max: 24,
    may_renew: true,
    reads_committed: false,
    reset: OffsetReset::Latest,
};
const TOPIC: Uuid = Uuid::from_u128(7);

/// A partition leader, its share coordinator and the coordinator's log.
struct Fixture {
    leader: SharePartition,
    leader_epoch: i32,
    coordinator: ShareStates,
    log: Vec<ShareRecord>,
    now: Timestamp,
}

fn coordinator() -> ShareStates {
    let (mut image, mut coordinator) = (MetadataImage::default(), ShareStates::new(3));
    image.replay(Offset(0), &TopicRecord { name: "jobs".into(), topic_id: TOPIC }.into()).unwrap();
    image
        .replay(Offset(1), &PartitionRecord { topic_id: TOPIC, partition_id: 0, ..Default::default() }.into())
        .unwrap();
    coordinator.set_image(Arc::new(image));
    coordinator
}

/// Returns batches of eight offsets. Compaction has removed the third, and the fifth was aborted.
fn batches() -> Vec<BatchSpan> {
    [0, 1, 3, 4, 5, 6].map(|at| BatchSpan { offsets: at * 8..at * 8 + 8, is_deliverable: at != 4 }).into()
}

impl Fixture {
    fn new() -> Self {
        let leader = SharePartition::new(&Stored::default(), SETTINGS);
        let mut fixture =
            Self { leader, leader_epoch: 0, coordinator: coordinator(), log: Vec::new(), now: Timestamp(0) };
        fixture.step(Operation::Initialize(0, Offset::ZERO)).unwrap();
        fixture.step(Operation::Read(LeaderEpoch(0))).unwrap();
        fixture
    }

    fn call<Q: TypedRequest<ShareStates>>(&mut self, request: Q) -> Q::Response {
        let mut outcome = self.coordinator.handle(self.now, CallId(0), request.into_request());
        outcome.records.iter().for_each(|record| self.coordinator.replay(record));
        self.log.extend(outcome.records);
        Q::from_reply(outcome.replies.remove(0).1).unwrap()
    }

    fn step(&mut self, operation: Operation) -> Result<Stored, ErrorCode> {
        self.call(StateStep(ShareKey::new("workers", (TopicId(TOPIC), PartitionIndex(0))), operation))
    }

    fn store(&mut self) -> Stored {
        let update = Stored { leader_epoch: self.leader_epoch, ..self.leader.take_changes() };
        self.step(Operation::Write(update.clone())).unwrap();
        update
    }

    /// Rebuilds the coordinator from its log and replaces the leader.
    fn fail_over(&mut self) {
        let mut rebuilt = coordinator();
        for (key, value) in self.log.iter().map(ShareRecord::encode) {
            rebuilt.replay(&ShareRecord::decode(key, value).unwrap().unwrap());
        }
        assert_eq!(rebuilt, self.coordinator);
        self.leader_epoch += 1;
        self.leader = SharePartition::new(
            &self.step(Operation::Read(LeaderEpoch(self.leader_epoch))).unwrap(),
            SETTINGS,
        );
    }

    fn acquire(&mut self, member: &str, records_max: i64) -> Vec<(i64, i16)> {
        let request = AcquireRequest {
            member: member.into(),
            records_max,
            is_exact: records_max % 2 == 1,
            batch_size: 100,
        };
        let acquired = self.leader.acquire(self.now, &request, &batches()).into_iter();
        acquired
            .flat_map(|it| (it.first_offset..=it.last_offset).map(move |offset| (offset, it.delivery_count)))
            .collect()
    }

    fn acknowledge(&mut self, member: &str, offsets: Range<i64>, kind: i8) -> Result<(), ErrorCode> {
        let batch = Acknowledgement {
            first_offset: offsets.start,
            last_offset: offsets.end - 1,
            acknowledge_types: vec![kind],
        };
        self.leader.acknowledge(self.now, &member.into(), &[batch], true)
    }
}

#[test]
fn lock_ends_unless_it_is_renewed() {
    let mut fixture = Fixture::new();
    fixture.acquire("a", 3);
    fixture.now = Timestamp(60);
    fixture.acknowledge("a", 1..2, 4).unwrap();
    assert_eq!(fixture.leader.expire(Timestamp(100)), Some(Timestamp(160)));
    assert_eq!(
        fixture.leader.record_counts(),
        RecordCounts { held: 1, released: 2, archiving: 0, given_up: 0 }
    );
    assert_eq!(fixture.acknowledge("a", 1..3, 1), Err(ErrorCode::InvalidRecordState));
    assert_eq!(fixture.acquire("b", 3), [(0, 2), (2, 2), (3, 1)]);
}

#[test]
fn unfinished_record_limits_the_records_in_flight() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.acquire("a", 100).len(), 16);
    fixture.acknowledge("a", 1..16, 1).unwrap();
    assert_eq!(fixture.leader.next_available(), None);
    fixture.leader.skip_to(Offset(1));
    assert_eq!(fixture.leader.next_available(), Some(Offset(24)));
}

#[test]
fn late_write_undoes_nothing() {
    let mut fixture = Fixture::new();
    fixture.acquire("a", 3);
    fixture.leader.release(&"a".into());
    let late = fixture.store();
    fixture.acquire("a", 3);
    [0..1, 2..3].into_iter().for_each(|offsets| fixture.acknowledge("a", offsets, 1).unwrap());
    fixture.store();
    fixture.step(Operation::Write(late.clone())).unwrap();
    fixture.fail_over();
    assert_eq!(fixture.step(Operation::Write(late)), Err(ErrorCode::FencedLeaderEpoch));
    assert_eq!(fixture.acquire("a", 3), [(1, 2), (3, 1), (4, 1)]);
}

#[test]
fn late_write_does_not_change_a_recreated_group() {
    let mut fixture = Fixture::new();
    fixture.acquire("a", 3);
    fixture.acknowledge("a", 0..3, 3).unwrap();
    let late = fixture.store();
    fixture.step(Operation::Delete).unwrap();
    fixture.step(Operation::Initialize(0, Offset::ZERO)).unwrap();
    assert_eq!(fixture.step(Operation::Summary).unwrap().leader_epoch, 0);
    for state_epoch in [0, 1] {
        let write = Operation::Write(Stored { state_epoch, ..late.clone() });
        assert_eq!(fixture.step(write), Err(ErrorCode::FencedStateEpoch));
    }
    fixture.fail_over();
    assert_eq!(fixture.acquire("a", 1), [(0, 1)]);
}

#[test]
fn archiving_records_survive_a_leader_change_until_their_dead_letters_are_written() {
    let mut fixture = Fixture::new();
    fixture.leader.writes_dead_letters = true;
    fixture.acquire("a", 3);
    fixture.acknowledge("a", 0..1, 3).unwrap();
    fixture.acknowledge("a", 2..3, 0).unwrap();
    for count in 2..=5 {
        fixture.acknowledge("a", 1..2, 2).unwrap();
        assert_eq!(fixture.acquire("a", 1), [(1, count)]);
    }
    fixture.leader.expire(Timestamp(100));
    let letters = fixture.leader.dead_letters(10);
    let found: Vec<_> = letters.iter().map(|it| (it.offset.0, it.delivery_count, it.cause)).collect();
    assert_eq!(found, [(0, 1, Cause::Rejected), (1, 5, Cause::DeliveryLimit)]);
    let late = fixture.store();
    assert_eq!((late.start_offset, late.delivery_complete_count), (0, 1));
    fixture.fail_over();
    assert_eq!(fixture.leader.dead_letters(10), letters);
    assert_eq!(fixture.leader.next_available(), Some(Offset(3)));
    fixture.leader.finish_archiving(&letters[1..]);
    fixture.store();
    fixture.step(Operation::Write(Stored { leader_epoch: 1, ..late })).unwrap();
    fixture.fail_over();
    assert_eq!(fixture.leader.dead_letters(10), letters[..1]);
    fixture.leader.finish_archiving(&letters[..1]);
    assert_eq!(fixture.store().start_offset, 3);
}

#[test]
fn retention_does_not_remove_an_unwritten_dead_letter() {
    let mut fixture = Fixture::new();
    fixture.leader.writes_dead_letters = true;
    fixture.acquire("a", 3);
    fixture.acknowledge("a", 2..3, 3).unwrap();
    fixture.leader.skip_to(Offset(8));
    assert_eq!(fixture.store().start_offset, 2);
    assert_eq!(fixture.leader.next_available(), Some(Offset(8)));
    let letters = fixture.leader.dead_letters(10);
    fixture.leader.finish_archiving(&letters);
    assert_eq!(fixture.store().start_offset, 8);
}

proptest! {
    #[test]
    fn record_has_one_holder_and_is_delivered_until_it_is_finished(steps in prop::collection::vec((0..12i8, 0..2usize, 1..12i64), 0..150)) {
        let (mut fixture, mut held, mut finished) = (Fixture::new(), BTreeMap::new(), BTreeSet::new());
        let draining = [(0, 0, 1), (9, 0, 1), (1, 0, 99)].into_iter().cycle().take(3 * 60);
        for (step, member, count) in steps.into_iter().chain(draining) {
            let member = ["a", "b"][member];
            match step {
                0 => {
                    fixture.leader.expire(Timestamp(100));
                    finished.extend(std::mem::take(&mut held).into_iter().filter(|(_, (_, count))| *count == 5).map(|it| it.0));
                }
                1..=3 => for (offset, (_, deliveries)) in held.extract_if(.., |_, it| it.0 == member).take(count.try_into().unwrap()) {
                    prop_assert_eq!(fixture.acknowledge(member, offset..offset + 1, step), Ok(()));
                    finished.extend((step != 2 || deliveries == 5).then_some(offset));
                },
                4 => {
                    fixture.fail_over();
                    held.clear();
                }
                5 => {
                    let before = fixture.log.len();
                    if fixture.call(Snapshots(before.try_into().unwrap())) {
                        fixture.log.drain(..before);
                    }
                }
                _ => for (offset, deliveries) in fixture.acquire(member, count) {
                    prop_assert!(!finished.contains(&offset) && held.insert(offset, (member, deliveries)).is_none());
                },
            }
            fixture.store();
        }
        prop_assert!(batches().into_iter().filter(|it| it.is_deliverable).flat_map(|it| it.offsets).eq(finished));
        prop_assert_eq!(fixture.step(Operation::Summary).unwrap().start_offset, 56);
    }
}

#[test]
fn restore_caps_the_state_and_keeps_a_late_snapshot_only_without_an_earlier_one() {
    let key = ShareKey::new("workers", (TopicId(TOPIC), PartitionIndex(0)));
    let snapshot = |snapshot_epoch: i32, start_offset: i64, delivery_complete_count: i32| {
        let done = 12..12 + i64::from(delivery_complete_count);
        let batch = (!done.is_empty()).then(|| record::state_batch(&done, record::ACKNOWLEDGED, 1));
        let state_batches = Vec::from_iter(batch);
        let stored = Stored {
            snapshot_epoch,
            start_offset,
            delivery_complete_count,
            state_batches,
            write_timestamp: 0,
            ..Stored::default()
        };
        ShareRecord::Snapshot(key.clone(), Some(stored))
    };
    let restore = |kept: &[ShareRecord], end: i64| {
        let mut states = coordinator();
        kept.iter().for_each(|record| states.replay(record));
        states.into_restore_records(Timestamp(0), vec![snapshot(5, 11, 8)], |_| Offset(end))
    };
    assert!(restore(&[snapshot(0, 10, 8)], 20).is_empty());
    assert_eq!(restore(&[snapshot(0, 10, 8)], 15), [snapshot(1, 10, 3)]);
    assert_eq!(restore(&[snapshot(0, 10, 8)], 7), [snapshot(1, 7, 0)]);
    assert_eq!(restore(&[], 15), [snapshot(5, 11, 8), snapshot(6, 11, 3)]);
}

#[test]
fn deletion_of_a_topic_removes_only_the_state_of_that_topic() {
    let mut fixture = Fixture::new();
    let key = |topic| ShareKey::new("workers", (TopicId(topic), PartitionIndex(0)));
    let mut expected = coordinator();
    let other = ShareRecord::Snapshot(key(Uuid::max()), Some(Stored::default()));
    fixture.coordinator.replay(&other);
    expected.replay(&other);
    let request = StateRequest::TopicsDeleted(vec![TopicId(TOPIC)]);
    let records = fixture.coordinator.handle(fixture.now, CallId(0), request).records;
    assert_eq!(records, [ShareRecord::Snapshot(key(TOPIC), None)]);
    fixture.coordinator.replay(&records[0]);
    assert_eq!(fixture.coordinator, expected);
}
