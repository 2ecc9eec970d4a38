//! Tests of one fetcher with simulated leader responses, including errors and resets.

use std::cell::{Cell, RefCell};

use milena_protocol::Uuid;
use milena_protocol::messages::fetch::{EpochEndOffset, FetchRequest, FetchableTopicResponse, ReplicaState};

use super::request::{SCAN_INTERVAL_MS, SCAN_PARTITIONS_MAX};
use super::*;

const SETTINGS: FetcherSettings = FetcherSettings {
    node_id: NodeId(2),
    wait_ms_max: 500,
    bytes_min: 1,
    response_bytes_max: 10 << 20,
    partition_bytes_max: 1 << 20,
    backoff_ms: 1_000,
};
const NOW: Timestamp = Timestamp(1_700_000_000_000);
const EPOCH: LeaderEpoch = LeaderEpoch(5);

#[derive(Default)]
struct FakeLogs {
    throttled: RefCell<Vec<Key>>,
    start: i64,
    lookups: Cell<usize>,
}

impl Logs for FakeLogs {
    fn log_start(&self, _key: Key) -> Option<Offset> {
        self.lookups.set(self.lookups.get() + 1);
        Some(Offset(self.start))
    }

    fn is_throttled(&self, key: Key) -> bool {
        self.throttled.borrow().contains(&key)
    }
}

fn key(partition: i32) -> Key {
    Key { topic_id: TopicId(Uuid::from_u128(7)), partition: PartitionIndex(partition) }
}

fn at(log_end: i64, last_epoch: i32) -> Position {
    Position { log_end: Offset(log_end), last_epoch: LeaderEpoch(last_epoch) }
}

/// Returns a fetcher that follows partitions `0..count` from offset 10, with last epoch 4.
fn mk_fetcher(count: i32) -> Fetcher {
    let mut fetcher = Fetcher::new(SETTINGS);
    (0..count).for_each(|partition| fetcher.follow(key(partition), "truck_gps".into(), EPOCH, at(10, 4)));
    fetcher
}

fn next(fetcher: &mut Fetcher) -> Option<FetchRequest> {
    fetcher.next_fetch(NOW, 31, &FakeLogs::default())
}

fn mk_data(partition: i32, high_watermark: i64, records: &'static [u8]) -> PartitionData {
    PartitionData {
        partition_index: partition,
        high_watermark,
        log_start_offset: 0,
        records: Some(Records::Bytes(records.into())),
        ..PartitionData::default()
    }
}

fn mk_error(partition: i32, code: ErrorCode) -> PartitionData {
    PartitionData { error_code: code.code(), ..mk_data(partition, -1, b"") }
}

fn mk_response(session_id: i32, partitions: Vec<PartitionData>) -> FetchResponse {
    let topic_id = key(0).topic_id.0;
    let topic = FetchableTopicResponse { topic_id, partitions, ..FetchableTopicResponse::default() };
    FetchResponse { session_id, responses: vec![topic], ..FetchResponse::default() }
}

/// Returns the session id, the session epoch, the listed partitions with their offsets, and the removed partitions.
fn shape(request: FetchRequest) -> (i32, i32, Vec<(i32, i64)>, Vec<i32>) {
    let named = request.topics.iter().flat_map(|topic| &topic.partitions);
    let named = named.map(|requested| (requested.partition, requested.fetch_offset)).collect();
    let forgotten = request.forgotten_topics_data.iter().flat_map(|topic| topic.partitions.clone()).collect();
    (request.session_id, request.session_epoch, named, forgotten)
}

#[test]
fn session_names_only_what_changed() {
    let mut fetcher = mk_fetcher(2);
    assert_eq!(shape(next(&mut fetcher).unwrap()), (0, 0, vec![(0, 10), (1, 10)], vec![]));
    let steps = fetcher.on_response(NOW, mk_response(77, vec![mk_data(0, 10, b""), mk_data(1, 12, b"xx")]));
    assert_eq!(steps.len(), 2);
    fetcher.on_position(NOW, key(1), EPOCH, Ok(at(12, 5)));
    assert_eq!(shape(next(&mut fetcher).unwrap()), (77, 1, vec![(1, 12)], vec![]));
    assert_eq!(fetcher.on_response(NOW, mk_response(77, vec![])), []);
    fetcher.unfollow(key(0));
    fetcher.follow(key(5), "truck_gps".into(), EPOCH, at(0, -1));
    assert_eq!(shape(next(&mut fetcher).unwrap()), (77, 2, vec![(5, 0)], vec![0]));
    fetcher.on_response(NOW, mk_response(77, vec![]));
    fetcher.unfollow(key(1));
    fetcher.unfollow(key(5));
    assert_eq!(shape(next(&mut fetcher).unwrap()), (77, 3, vec![], vec![1, 5]));
    fetcher.on_response(NOW, mk_response(0, vec![]));
    assert_eq!(next(&mut fetcher), None, "there is nothing to fetch");
}

/// Returns a fetcher whose `count` partitions are caught up in session 77. The next session epoch is 2.
fn mk_idle_fetcher(count: i32) -> Fetcher {
    let mut fetcher = mk_fetcher(count);
    next(&mut fetcher);
    fetcher.on_response(NOW, mk_response(77, (0..count).map(|index| mk_data(index, 10, b"")).collect()));
    next(&mut fetcher);
    fetcher.on_response(NOW, mk_response(77, vec![]));
    fetcher
}

#[test]
fn large_session_is_kept_and_only_changed_partitions_are_visited() {
    assert!(mk_idle_fetcher(2).may_cancel());
    let (mut fetcher, logs) = (mk_idle_fetcher(5_000), FakeLogs::default());
    fetcher.on_position(NOW, key(7), EPOCH, Ok(at(12, 5)));
    fetcher.follow(key(5_000), "truck_gps".into(), EPOCH, at(0, -1));
    assert!(!fetcher.may_cancel());
    let request = fetcher.next_fetch(NOW, 31, &logs).unwrap();
    assert_eq!(shape(request), (77, 2, vec![(7, 12), (5_000, 0)], vec![]));
    assert_eq!(logs.lookups.get(), 2);
}

#[test]
fn log_start_offsets_of_idle_partitions_are_reported_in_turn() {
    let mut fetcher = mk_idle_fetcher(i32::try_from(SCAN_PARTITIONS_MAX).unwrap() + 1);
    let logs = FakeLogs { start: 3, ..FakeLogs::default() };
    let listed = [1, 2, 3].map(|turn| {
        shape(fetcher.next_fetch(NOW.plus_ms(turn * SCAN_INTERVAL_MS), 31, &logs).unwrap()).2.len()
    });
    assert_eq!(listed, [1, SCAN_PARTITIONS_MAX, 0]);
}

#[test]
fn paused_delayed_and_throttled_partitions_return_to_the_session() {
    let (mut fetcher, logs) = (mk_idle_fetcher(4), FakeLogs::default());
    next(&mut fetcher);
    let partitions = vec![mk_error(1, ErrorCode::KafkaStorageError), mk_data(2, 20, b"xx")];
    fetcher.on_response(NOW, mk_response(77, partitions));
    fetcher.pause(key(0), EPOCH);
    fetcher.on_position(NOW, key(2), EPOCH, Ok(at(12, 5)));
    logs.throttled.borrow_mut().push(key(2));
    assert_eq!(shape(fetcher.next_fetch(NOW, 31, &logs).unwrap()), (77, 3, vec![], vec![0, 1, 2]));
    fetcher.on_response(NOW, mk_response(77, vec![]));
    fetcher.on_position(NOW, key(0), EPOCH, Ok(at(8, 4)));
    let request = fetcher.next_fetch(NOW.plus_ms(DELAY_MS_MIN), 31, &FakeLogs::default()).unwrap();
    assert_eq!(shape(request), (77, 4, vec![(0, 8), (1, 10), (2, 12)], vec![]));
}

#[test]
fn broken_session_is_replaced() {
    let cases = [
        (Some(ErrorCode::FetchSessionIdNotFound), 0),
        (Some(ErrorCode::InvalidFetchSessionEpoch), 77),
        (None, 77),
    ];
    for (code, id) in cases {
        let mut fetcher = mk_fetcher(1);
        next(&mut fetcher);
        fetcher.on_response(NOW, mk_response(77, vec![mk_data(0, 10, b"")]));
        next(&mut fetcher);
        match code {
            Some(code) => {
                let response = FetchResponse { error_code: code.code(), ..FetchResponse::default() };
                assert_eq!(fetcher.on_response(NOW, response), []);
            }
            None => fetcher.on_lost(),
        }
        assert_eq!(shape(next(&mut fetcher).unwrap()), (id, 0, vec![(0, 10)], vec![]), "{code:?}");
    }
}

#[test]
fn without_a_session_those_that_waited_come_first() {
    let mut fetcher = mk_fetcher(3);
    next(&mut fetcher);
    fetcher.on_response(NOW, mk_response(0, vec![mk_data(0, 12, b"xx")]));
    fetcher.on_position(NOW, key(0), EPOCH, Ok(at(12, 5)));
    assert_eq!(shape(next(&mut fetcher).unwrap()), (0, 0, vec![(1, 10), (2, 10), (0, 12)], vec![]));
}

#[test]
fn request_has_the_replica_state_and_log_position() {
    let request = next(&mut mk_fetcher(1)).unwrap();
    assert_eq!(request.replica_state, ReplicaState { replica_id: 2, replica_epoch: 31 });
    let requested = &request.topics[0].partitions[0];
    assert_eq!(
        (requested.current_leader_epoch, requested.last_fetched_epoch, requested.log_start_offset),
        (5, 4, 0)
    );
}

#[test]
fn response_yields_steps_only_for_the_requested_epoch() {
    let mut fetcher = mk_fetcher(3);
    next(&mut fetcher);
    fetcher.follow(key(2), "truck_gps".into(), LeaderEpoch(6), at(10, 4));
    let diverging_epoch = EpochEndOffset { epoch: 3, end_offset: 7 };
    let response = mk_response(
        77,
        vec![
            mk_data(0, 11, b"records"),
            PartitionData { diverging_epoch, ..mk_data(1, 11, b"") },
            mk_data(2, 11, b"of the epoch before"),
            mk_data(9, 11, b"not requested"),
        ],
    );
    let fetched = FetchedRecords {
        offset: Offset(10),
        records: Records::Bytes(b"records"[..].into()),
        high_watermark: Offset(11),
        log_start: Offset(0),
    };
    let epoch_end = EpochEnd { epoch: LeaderEpoch(3), end_offset: Offset(7) };
    let step = |partition, action| Step { key: key(partition), leader_epoch: EPOCH, action };
    let expected = [step(0, Action::Append(fetched)), step(1, Action::Diverged(epoch_end))];
    assert_eq!(fetcher.on_response(NOW, response), expected);
}

#[test]
fn log_that_diverges_below_the_leaders_start_is_restarted() {
    let step = |end_offset, log_start_offset| {
        let mut fetcher = mk_fetcher(1);
        next(&mut fetcher);
        let diverging_epoch = EpochEndOffset { epoch: 3, end_offset };
        let data = PartitionData { diverging_epoch, log_start_offset, ..mk_data(0, 11, b"") };
        fetcher.on_response(NOW, mk_response(0, vec![data])).remove(0).action
    };
    let diverged = |end| Action::Diverged(EpochEnd { epoch: LeaderEpoch(3), end_offset: Offset(end) });
    assert_eq!(step(7, 7), Action::Restart(Offset(7)));
    assert_eq!(step(7, 9), Action::Restart(Offset(9)));
    assert_eq!(step(7, 6), diverged(7));
    assert_eq!(step(-1, 6), diverged(-1));
}

#[test]
fn errors_delay_fail_or_reset() {
    let after = |code| {
        let mut fetcher = mk_fetcher(1);
        next(&mut fetcher);
        assert_eq!(fetcher.on_response(NOW, mk_response(0, vec![mk_error(0, code)])), []);
        let is_fetched_now = next(&mut fetcher).is_some();
        let later = NOW.plus_ms(DELAY_MS_MIN);
        let is_fetched_later = fetcher.next_fetch(later, 31, &FakeLogs::default()).is_some();
        (is_fetched_now, is_fetched_later, fetcher.failed(), fetcher.resetting(NOW).len())
    };
    for code in [ErrorCode::NotLeaderOrFollower, ErrorCode::UnknownLeaderEpoch, ErrorCode::UnknownTopicId] {
        assert_eq!(after(code), (false, true, 0, 0), "{code:?}");
    }
    assert_eq!(after(ErrorCode::FencedLeaderEpoch), (false, false, 1, 0));
    assert_eq!(after(ErrorCode::OffsetOutOfRange), (false, false, 0, 1));
}

#[test]
fn delays_grow_to_the_backoff_and_bound_the_wait_of_the_others() {
    let mut fetcher = mk_fetcher(2);
    let mut now = NOW;
    let mut waits = Vec::new();
    for _ in 0..8 {
        fetcher.next_fetch(now, 31, &FakeLogs::default()).unwrap();
        let response = mk_response(0, vec![mk_error(0, ErrorCode::UnknownLeaderEpoch)]);
        fetcher.on_response(now, response);
        waits.push(fetcher.next_fetch(now, 31, &FakeLogs::default()).unwrap().max_wait_ms);
        now = fetcher.next_deadline(now).unwrap();
    }
    assert_eq!(waits, [20, 40, 80, 160, 320, 500, 500, 500]);
    assert_eq!(now.ms_since(NOW), 20 + 40 + 80 + 160 + 320 + 640 + 1_000 + 1_000);
}

#[test]
fn failed_partition_is_followed_again_in_another_epoch_alone() {
    let mut fetcher = mk_fetcher(1);
    next(&mut fetcher);
    fetcher.on_response(NOW, mk_response(0, vec![mk_error(0, ErrorCode::FencedLeaderEpoch)]));
    fetcher.follow(key(0), "truck_gps".into(), EPOCH, at(10, 4));
    assert_eq!(next(&mut fetcher), None);
    fetcher.follow(key(0), "truck_gps".into(), LeaderEpoch(6), at(10, 4));
    assert!(next(&mut fetcher).is_some());
}

#[test]
fn log_out_of_range_follows_the_leaders_ends() {
    let step = |ends| {
        let mut fetcher = mk_fetcher(1);
        next(&mut fetcher);
        fetcher.on_response(NOW, mk_response(0, vec![mk_error(0, ErrorCode::OffsetOutOfRange)]));
        assert_eq!(fetcher.resetting(NOW), [(key(0), "truck_gps".into(), EPOCH)]);
        let step = fetcher.on_leader_offsets(NOW, key(0), EPOCH, Ok(ends));
        assert!(fetcher.resetting(NOW).is_empty());
        step.map(|step| step.action)
    };
    assert_eq!(step(Offset(0)..Offset(6)), Some(Action::Truncate(Offset(6))));
    assert_eq!(step(Offset(20)..Offset(30)), Some(Action::Restart(Offset(20))));
    assert_eq!(step(Offset(0)..Offset(30)), None);
}

#[test]
fn moved_partition_is_not_fetched_until_it_has_a_new_position() {
    let mut fetcher = mk_fetcher(1);
    next(&mut fetcher);
    assert!(!fetcher.pause_if_moved(key(0), EPOCH));
    fetcher.on_response(NOW, mk_response(0, vec![mk_error(0, ErrorCode::OffsetMovedToTieredStorage)]));
    assert_eq!(next(&mut fetcher), None);
    assert_eq!(fetcher.moved(NOW), [(key(0), "truck_gps".into(), EPOCH)]);
    assert!(fetcher.resetting(NOW).is_empty());
    assert!(!fetcher.pause_if_moved(key(0), LeaderEpoch(4)));
    assert!(fetcher.pause_if_moved(key(0), EPOCH));
    assert!(fetcher.moved(NOW).is_empty());
    assert_eq!(next(&mut fetcher), None);
    fetcher.on_position(NOW, key(0), EPOCH, Ok(at(70, 5)));
    assert_eq!(shape(next(&mut fetcher).unwrap()).2, [(0, 70)]);
}

#[test]
fn throttled_partition_waits_unless_it_is_in_sync() {
    let mut fetcher = mk_fetcher(2);
    let logs = FakeLogs::default();
    logs.throttled.borrow_mut().push(key(0));
    let named = |request: Option<FetchRequest>| shape(request.unwrap()).2;
    assert_eq!(named(fetcher.next_fetch(NOW, 31, &logs)), [(1, 10)]);
    fetcher.on_response(NOW, mk_response(0, vec![mk_data(1, 10, b"")]));
    logs.throttled.borrow_mut().push(key(1));
    assert_eq!(named(fetcher.next_fetch(NOW, 31, &logs)), [(1, 10)], "partition 1 is in sync");
}

#[test]
fn throttle_also_stops_lagging_partitions_that_got_no_records() {
    let (mut fetcher, logs) = (mk_idle_fetcher(3), FakeLogs::default());
    next(&mut fetcher);
    fetcher.on_response(NOW, mk_response(77, vec![mk_data(0, 20, b""), mk_data(1, 20, b"")]));
    (0..2).for_each(|index| fetcher.on_position(NOW, key(index), EPOCH, Ok(at(10, 4))));
    next(&mut fetcher);
    fetcher.on_response(NOW, mk_response(77, vec![mk_data(0, 20, b"xx")]));
    fetcher.on_position(NOW, key(0), EPOCH, Ok(at(12, 5)));
    logs.throttled.borrow_mut().extend((0..3).map(key));
    assert_eq!(shape(fetcher.next_fetch(NOW, 31, &logs).unwrap()), (77, 4, vec![], vec![0, 1]));
}

#[test]
fn leader_waits_only_where_all_that_is_asked_for_is_caught_up() {
    let mut fetcher = mk_fetcher(2);
    next(&mut fetcher);
    assert!(!fetcher.is_caught_up(), "the leader's high watermark is still unknown");
    fetcher.on_response(NOW, mk_response(0, vec![mk_data(0, 10, b""), mk_data(1, 12, b"xx")]));
    next(&mut fetcher);
    assert!(!fetcher.is_caught_up(), "the fetched records are not appended yet");
    fetcher.on_position(NOW, key(1), EPOCH, Ok(at(12, 5)));
    next(&mut fetcher);
    assert!(fetcher.is_caught_up());
    fetcher.follow(key(1), "truck_gps".into(), LeaderEpoch(6), at(12, 5));
    fetcher.follow(key(5), "truck_gps".into(), EPOCH, at(0, -1));
    assert!(fetcher.is_caught_up(), "neither partition was in the last request");
    next(&mut fetcher);
    assert!(!fetcher.is_caught_up());
}

#[test]
fn truncation_meets_the_leader_where_both_logs_agree() {
    let end = |epoch, offset| EpochEnd { epoch: LeaderEpoch(epoch), end_offset: Offset(offset) };
    let target = |leader, own| truncation::target(leader, own, Offset(20), Offset(6)).0;
    assert_eq!(target(end(3, 12), end(3, 15)), 12, "the leader's epoch ended earlier");
    assert_eq!(target(end(3, 18), end(3, 15)), 15, "the follower's epoch ended earlier");
    assert_eq!(target(end(3, 12), end(2, 9)), 9, "an epoch that the follower does not know");
    assert_eq!(target(end(3, 12), end(-1, -1)), 12, "no epoch is known so far back");
    assert_eq!(target(end(-1, 12), end(3, 9)), 12);
    assert_eq!(target(end(-1, -1), end(3, 9)), 6, "falls back to the high watermark");
    assert_eq!(target(end(3, 30), end(3, 25)), 20, "never beyond the log");
}

#[test]
fn records_appended_before_a_rejection_are_not_fetched_again() {
    let mut fetcher = mk_fetcher(1);
    next(&mut fetcher);
    fetcher.on_response(NOW, mk_response(0, vec![mk_data(0, 12, b"xx")]));
    fetcher.on_position(NOW, key(0), EPOCH, Err(StepError::Rejected(at(11, 5))));
    assert_eq!(next(&mut fetcher), None, "the partition backs off");
    let request = fetcher.next_fetch(NOW.plus_ms(DELAY_MS_MIN), 31, &FakeLogs::default()).unwrap();
    assert_eq!(shape(request), (0, 0, vec![(0, 11)], vec![]));
}

#[test]
fn rejected_partition_leaves_the_session_even_if_its_backoff_has_ended() {
    let mut fetcher = mk_idle_fetcher(2);
    fetcher.on_position(NOW.plus_ms(-DELAY_MS_MIN), key(0), EPOCH, Err(StepError::Rejected(at(11, 5))));
    assert_eq!(shape(next(&mut fetcher).unwrap()), (77, 2, vec![], vec![0]));
    fetcher.on_response(NOW, mk_response(77, vec![]));
    let request = fetcher.next_fetch(NOW.plus_ms(DELAY_MS_MIN), 31, &FakeLogs::default()).unwrap();
    assert_eq!(shape(request), (77, 3, vec![(0, 11)], vec![]));
}

#[test]
fn reopened_partition_leaves_the_session_unless_its_epoch_is_new() {
    let mut fetcher = mk_idle_fetcher(2);
    for (index, epoch) in [(0, EPOCH), (1, LeaderEpoch(6))] {
        fetcher.unfollow(key(index));
        fetcher.follow(key(index), "truck_gps".into(), epoch, at(10, 4));
    }
    assert_eq!(shape(next(&mut fetcher).unwrap()), (77, 2, vec![(1, 10)], vec![0]));
}

#[test]
fn outdated_or_failed_lookup_of_the_leaders_offsets_truncates_nothing() {
    let (mut fetcher, shorter) = (mk_fetcher(1), || Ok(Offset(0)..Offset(6)));
    let action = |fetcher: &mut Fetcher, epoch, ends| {
        fetcher.on_leader_offsets(NOW, key(0), epoch, ends).map(|step| step.action)
    };
    let reset = |fetcher: &mut Fetcher| {
        assert_eq!(shape(next(fetcher).unwrap()).2, [(0, 10)]);
        fetcher.on_response(NOW, mk_response(0, vec![mk_error(0, ErrorCode::OffsetOutOfRange)]));
    };
    assert_eq!(action(&mut fetcher, EPOCH, shorter()), None, "no lookup was requested");
    reset(&mut fetcher);
    assert_eq!(action(&mut fetcher, EPOCH, Err(ErrorCode::OffsetOutOfRange)), None);
    reset(&mut fetcher);
    assert_eq!(action(&mut fetcher, LeaderEpoch(4), shorter()), None);
    assert_eq!(action(&mut fetcher, EPOCH, shorter()), Some(Action::Truncate(Offset(6))));

    let mut fetcher = mk_fetcher(1);
    reset(&mut fetcher);
    assert_eq!(action(&mut fetcher, EPOCH, Err(ErrorCode::FencedLeaderEpoch)), None);
    assert_eq!((fetcher.resetting(NOW), next(&mut fetcher)), (Vec::new(), None));
}
