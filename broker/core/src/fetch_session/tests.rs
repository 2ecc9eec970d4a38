//! Tests of fetch session request sequences and of cache eviction.

use milena_protocol::Uuid;

use super::*;

const START: Timestamp = Timestamp(1_000_000);
const HW: i64 = 5;

fn mk_key(topic: &'static str, partition: i32) -> PartitionKey {
    let partition = PartitionIndex(partition);
    PartitionKey { topic: ByteString::from_static(topic), topic_id: TopicId::default(), partition }
}

fn mk_id_key(id: u128, partition: i32) -> PartitionKey {
    PartitionKey { topic_id: TopicId(Uuid::from_u128(id)), ..mk_key("", partition) }
}

fn mk_request(session_id: i32, epoch: i32, partitions: &[PartitionKey]) -> SessionRequest {
    let requested = |key: &PartitionKey| {
        let requested = FetchPartition { partition: key.partition.0, ..FetchPartition::default() };
        (key.clone(), requested)
    };
    SessionRequest {
        session_id,
        epoch,
        uses_topic_ids: partitions.iter().any(|key| key.topic.is_empty()),
        is_follower: false,
        partitions: partitions.iter().map(requested).collect(),
        forgotten: Vec::new(),
    }
}

fn mk_outcome(records_bytes: usize, high_watermark: i64) -> Outcome {
    let (high_watermark, log_start_offset) = (Offset(high_watermark), Offset(0));
    Outcome {
        records_bytes,
        high_watermark,
        log_start_offset,
        error: ErrorCode::None,
        is_redirected: false,
        is_idle: false,
    }
}

fn mk_error(error: ErrorCode) -> Outcome {
    Outcome { error, log_start_offset: Offset(-1), ..mk_outcome(0, -1) }
}

fn mk_response(session_id: i32, is_included: &[bool]) -> SessionResponse {
    SessionResponse { error: ErrorCode::None, session_id, is_included: is_included.to_vec() }
}

fn nameless(_: TopicId) -> Option<ByteString> {
    None
}

/// A session cache with a virtual clock. New sessions get the ids 1, 2, 3 and so on.
struct Broker {
    sessions: Sessions,
    now: Timestamp,
}

impl Broker {
    fn new(slots: usize) -> Self {
        Self { sessions: Sessions::new(slots, PARTITIONS_MAX), now: START }
    }

    fn begin(&mut self, request: SessionRequest) -> Result<SessionFetch, ErrorCode> {
        self.sessions.begin(self.now, request, nameless)
    }

    fn finish(&mut self, fetch: &SessionFetch, outcomes: &[Outcome]) -> SessionResponse {
        self.sessions.finish(self.now, 2, fetch, outcomes)
    }

    /// Opens a session whose partitions have the high watermark [`HW`]. Returns the session id.
    fn open(&mut self, is_follower: bool, partitions: i32) -> i32 {
        let keys: Vec<_> = (0..partitions).map(|index| mk_key("t", index)).collect();
        let fetch = self.begin(SessionRequest { is_follower, ..mk_request(0, 0, &keys) }).unwrap();
        self.finish(&fetch, &vec![mk_outcome(0, HW); keys.len()]).session_id
    }

    /// Runs an incremental fetch without changes. Returns the partition order and the response.
    fn incremental_fetch(
        &mut self,
        id: i32,
        epoch: i32,
        outcomes: &[Outcome],
    ) -> (Vec<i32>, SessionResponse) {
        let fetch = self.begin(mk_request(id, epoch, &[])).unwrap();
        (order(&fetch), self.finish(&fetch, outcomes))
    }
}

fn order(fetch: &SessionFetch) -> Vec<i32> {
    fetch.partitions.iter().map(|target| target.key.partition.0).collect()
}

/// A follower with a diverging log truncates it and ignores the rest of the response.
#[test]
fn offsets_are_resent_after_a_redirection_in_the_first_response() {
    let mut broker = Broker::new(10);
    let fetch = broker.begin(mk_request(0, 0, &[mk_key("t", 0)])).unwrap();
    let same = mk_outcome(0, HW);
    let id = broker.finish(&fetch, &[Outcome { is_redirected: true, ..same }]).session_id;
    assert_eq!(broker.incremental_fetch(id, 1, &[same]).1, mk_response(id, &[true]));
    assert_eq!(broker.incremental_fetch(id, 2, &[same]).1, mk_response(id, &[false]));
}

#[test]
fn response_includes_only_changed_partitions() {
    let mut broker = Broker::new(10);
    let id = broker.open(false, 3);
    assert_eq!(id, 1);
    let same = mk_outcome(0, HW);
    let response = |is_included: [bool; 3]| mk_response(id, &is_included);
    assert_eq!(broker.incremental_fetch(id, 1, &[same; 3]), (vec![0, 1, 2], response([false; 3])));
    let moved = [mk_outcome(0, HW + 1), same, Outcome { log_start_offset: Offset(2), ..same }];
    assert_eq!(broker.incremental_fetch(id, 2, &moved), (vec![0, 1, 2], response([true, false, true])));
    assert_eq!(broker.incremental_fetch(id, 3, &moved).1, response([false; 3]), "each change is sent once");
    let redirected = Outcome { is_redirected: true, ..same };
    assert_eq!(
        broker.incremental_fetch(id, 4, &[moved[0], redirected, moved[2]]).1,
        response([false, true, false])
    );
    assert_eq!(
        broker.incremental_fetch(id, 5, &moved).1,
        response([false, true, false]),
        "offsets are resent after a redirection"
    );
}

#[test]
fn errors_and_the_recovery_from_them_are_always_sent() {
    let mut broker = Broker::new(10);
    let id = broker.open(false, 1);
    let failed = mk_error(ErrorCode::NotLeaderOrFollower);
    for epoch in [1, 2] {
        assert_eq!(broker.incremental_fetch(id, epoch, &[failed]).1, mk_response(id, &[true]));
    }
    assert_eq!(broker.incremental_fetch(id, 3, &[mk_outcome(0, HW)]).1, mk_response(id, &[true]));
    assert_eq!(broker.incremental_fetch(id, 4, &[mk_outcome(0, HW)]).1, mk_response(id, &[false]));
}

#[test]
fn idle_partitions_are_read_only_after_a_change_or_a_request() {
    let mut broker = Broker::new(10);
    let id = broker.open(true, 3);
    let idle = Outcome { is_idle: true, ..mk_outcome(0, HW) };
    broker.incremental_fetch(id, 1, &[idle; 3]);
    assert_eq!(broker.incremental_fetch(id, 2, &[]), (vec![], mk_response(id, &[])));
    let mut fetch = broker.begin(mk_request(id, 3, &[mk_key("t", 0)])).unwrap();
    let changed = broker.sessions.activate(&fetch, &[0, 2, 2, 99]).unwrap();
    fetch.partitions.extend(changed);
    assert_eq!(order(&fetch), [0, 2]);
    assert!(broker.sessions.has_idle(&fetch));
    broker.sessions.postpone(&fetch);
    let after_throttling = broker.incremental_fetch(id, 4, &[idle, mk_outcome(9, HW)]);
    assert_eq!(after_throttling, (vec![0, 2], mk_response(id, &[false, true])));
    let fetch = broker.begin(mk_request(id, 5, &[])).unwrap();
    assert_eq!(order(&fetch), [2]);
    assert_eq!(broker.sessions.activate_all(&fetch).unwrap().len(), 2);
    assert!(!broker.sessions.has_idle(&fetch));
}

#[test]
fn overtaken_request_does_not_return_its_watcher() {
    let mut broker = Broker::new(10);
    let id = broker.open(false, 1);
    broker.sessions.store_watcher(&mk_response(id, &[]), ());
    let pending = broker.begin(mk_request(id, 1, &[])).unwrap();
    assert!(broker.sessions.take_watcher(&pending).is_some());
    let next = broker.begin(mk_request(id, 2, &[])).unwrap();
    assert_eq!(broker.sessions.activate(&pending, &[0]), None);
    let overtaken = broker.finish(&pending, &[mk_outcome(0, HW)]);
    broker.sessions.store_watcher(&overtaken, ());
    assert!(broker.sessions.take_watcher(&next).is_none());
}

#[test]
fn partitions_that_got_records_come_last() {
    let mut broker = Broker::new(10);
    let id = broker.open(false, 3);
    let (full, empty) = (mk_outcome(9, HW), mk_outcome(0, HW));
    assert_eq!(broker.incremental_fetch(id, 1, &[full, empty, empty]).0, [0, 1, 2]);
    assert_eq!(broker.incremental_fetch(id, 2, &[full, full, empty]).0, [1, 2, 0]);
    assert_eq!(broker.incremental_fetch(id, 3, &[empty; 3]).0, [0, 1, 2]);
}

#[test]
fn named_partitions_join_change_and_leave() {
    let mut broker = Broker::new(10);
    let id = broker.open(false, 2);
    let mut request = mk_request(id, 1, &[mk_key("t", 0), mk_key("u", 7)]);
    request.partitions[0].1.fetch_offset = 42;
    request.forgotten = vec![mk_key("t", 1), mk_key("t", 99)];
    let fetch = broker.begin(request).unwrap();
    assert_eq!(order(&fetch), [0, 7]);
    assert_eq!(
        (fetch.partitions[0].params.fetch_offset, fetch.partitions[1].name.as_deref()),
        (42, Some("u"))
    );
    let outcomes = [mk_outcome(0, HW), mk_outcome(0, HW)];
    assert_eq!(
        broker.finish(&fetch, &outcomes),
        mk_response(id, &[false, true]),
        "a new partition is included"
    );
    assert_eq!(broker.sessions.partitions(), 2);
    let mut request = mk_request(id, 2, &[]);
    request.forgotten = vec![mk_key("t", 0), mk_key("u", 7)];
    let fetch = broker.begin(request).unwrap();
    assert_eq!(broker.finish(&fetch, &[]), mk_response(0, &[]), "without partitions it is closed");
    assert_eq!(broker.begin(mk_request(id, 3, &[])), Err(ErrorCode::FetchSessionIdNotFound));
    assert!(broker.sessions.is_empty());
}

#[test]
fn offsets_are_resent_when_the_leader_epoch_changes() {
    let mut broker = Broker::new(10);
    let id = broker.open(true, 1);
    for (session_epoch, leader_epoch, is_included) in [(1, 7, true), (2, 7, false), (3, 8, true)] {
        let mut request = mk_request(id, session_epoch, &[mk_key("t", 0)]);
        request.partitions[0].1.current_leader_epoch = leader_epoch;
        let fetch = broker.begin(request).unwrap();
        assert_eq!(broker.finish(&fetch, &[mk_outcome(0, HW)]), mk_response(id, &[is_included]));
    }
}

#[test]
fn rejected_request_leaves_the_session_unchanged() {
    let mut broker = Broker::new(10);
    let id = broker.open(false, 1);
    assert_eq!(broker.begin(mk_request(id + 1, 1, &[])), Err(ErrorCode::FetchSessionIdNotFound));
    assert_eq!(broker.begin(mk_request(-5, 1, &[])), Err(ErrorCode::FetchSessionIdNotFound));
    for epoch in [2, -2, i32::MAX] {
        let request = mk_request(id, epoch, &[mk_key("u", 0)]);
        assert_eq!(broker.begin(request), Err(ErrorCode::InvalidFetchSessionEpoch), "{epoch}");
    }
    let by_id = mk_request(id, 1, &[mk_id_key(1, 0)]);
    assert_eq!(broker.begin(by_id), Err(ErrorCode::FetchSessionTopicIdError));
    assert_eq!(broker.incremental_fetch(id, 1, &[mk_outcome(0, HW)]), (vec![0], mk_response(id, &[false])));
}

#[test]
fn overtaken_request_changes_nothing() {
    let mut broker = Broker::new(10);
    let id = broker.open(false, 1);
    let pending = broker.begin(mk_request(id, 1, &[])).unwrap();
    assert_eq!(broker.begin(mk_request(id, 1, &[])), Err(ErrorCode::InvalidFetchSessionEpoch), "a duplicate");
    let next = broker.begin(mk_request(id, 2, &[])).unwrap();
    let overtaken = broker.finish(&pending, &[mk_outcome(9, HW + 1)]);
    let error = ErrorCode::InvalidFetchSessionEpoch;
    assert_eq!(overtaken, SessionResponse { error, session_id: id, is_included: vec![false] });
    assert_eq!(broker.finish(&next, &[mk_outcome(0, HW + 1)]), mk_response(id, &[true]));
}

#[test]
fn request_whose_session_was_closed_gets_a_full_response() {
    let mut broker = Broker::new(10);
    let id = broker.open(false, 1);
    let pending = broker.begin(mk_request(id, 1, &[])).unwrap();
    let last = broker.begin(mk_request(id, -1, &[mk_key("t", 0)])).unwrap();
    assert_eq!(broker.finish(&last, &[mk_outcome(0, HW)]), mk_response(0, &[true]));
    assert_eq!(broker.finish(&pending, &[mk_outcome(0, HW)]), mk_response(id, &[true]));
    assert!(broker.sessions.is_empty());
}

#[test]
fn epoch_after_the_largest_is_one() {
    assert_eq!([0, 1, i32::MAX - 1, i32::MAX].map(epoch_after), [1, 2, i32::MAX, 1]);
}

#[test]
fn last_entry_of_a_duplicate_partition_is_used() {
    let mut broker = Broker::new(10);
    let mut request = mk_request(0, 0, &[mk_key("t", 0), mk_key("t", 1), mk_key("t", 0)]);
    request.partitions[2].1.fetch_offset = 8;
    let fetch = broker.begin(request).unwrap();
    assert_eq!((order(&fetch), fetch.partitions[0].params.fetch_offset), (vec![0, 1], 8));
}

#[test]
fn name_of_an_id_is_found_later_and_then_kept() {
    let mut broker = Broker::new(10);
    let fetch = broker.begin(mk_request(0, 0, &[mk_id_key(1, 0)])).unwrap();
    assert_eq!(fetch.partitions[0].name, None);
    let id = broker.finish(&fetch, &[mk_error(ErrorCode::UnknownTopicId)]).session_id;
    for (epoch, today) in [(1, Some("old")), (2, Some("new")), (3, None)] {
        let request = SessionRequest { uses_topic_ids: true, ..mk_request(id, epoch, &[]) };
        let fetch = broker.sessions.begin(START, request, |_| today.map(ByteString::from_static)).unwrap();
        assert_eq!(fetch.partitions[0].name.as_deref(), Some("old"));
    }
}

/// Each case opens a third session in a full cache with two slots.
#[test]
fn full_cache_evicts_the_lowest_ranked_session() {
    struct Case {
        why: &'static str,
        /// The existing sessions as (is follower, partition count).
        there: [(bool, i32); 2],
        /// The age of the existing sessions at their last use, and the time since that use.
        lived_ms: i64,
        unused_ms: i64,
        new: (bool, i32),
        evicted: Option<i32>,
    }
    let (consumer, follower) = (false, true);
    let case = |why, there, lived_ms, unused_ms, new, evicted| Case {
        why,
        there,
        lived_ms,
        unused_ms,
        new,
        evicted,
    };
    let (one, two) = ((consumer, 1), (consumer, 2));
    let cases = [
        case("young sessions stay", [one, one], 0, 0, (consumer, 9), None),
        case("at the limit it is not old", [one, one], EVICTION_MS, 0, (consumer, 9), None),
        case("an old, smaller session is evicted", [two, one], EVICTION_MS + 1, 0, (consumer, 2), Some(2)),
        case("an old session of equal size stays", [two, two], EVICTION_MS + 1, 0, two, None),
        case("the oldest unused session is evicted", [(consumer, 9), one], 0, EVICTION_MS + 1, one, Some(1)),
        case("at the limit it is in use", [one, one], 0, EVICTION_MS, two, None),
        case("follower replaces a young, larger one", [two, two], 0, 0, (follower, 1), Some(1)),
        case("follower spares a follower", [(follower, 1), two], 0, 0, (follower, 1), Some(2)),
        case("young followers stay", [(follower, 1), (follower, 1)], 0, 0, (follower, 9), None),
        case(
            "a larger follower evicts an old follower",
            [(follower, 2), (follower, 1)],
            EVICTION_MS + 1,
            0,
            (follower, 2),
            Some(2),
        ),
        case(
            "consumer never replaces a follower in use",
            [(follower, 1), (follower, 1)],
            EVICTION_MS + 1,
            0,
            (consumer, 9),
            None,
        ),
        case(
            "unused followers are evicted too",
            [(follower, 9), (follower, 9)],
            0,
            EVICTION_MS + 1,
            one,
            Some(1),
        ),
    ];
    for Case { why, there, lived_ms, unused_ms, new, evicted } in cases {
        let mut broker = Broker::new(2);
        let ids = there.map(|(is_follower, partitions)| broker.open(is_follower, partitions));
        assert_eq!(ids, [1, 2], "{why}");
        broker.now.0 += lived_ms;
        for (id, (_, partitions)) in ids.into_iter().zip(there) {
            let same = vec![mk_outcome(0, HW); usize::try_from(partitions).unwrap()];
            broker.incremental_fetch(id, 1, &same);
        }
        broker.now.0 += unused_ms;
        let id = broker.open(new.0, new.1);
        assert_eq!(id, evicted.unwrap_or(0), "{why}: the new session reuses the evicted id");
        assert_eq!(broker.sessions.len(), 2, "{why}");
    }
}

#[test]
fn cache_without_slots_makes_no_session() {
    assert_eq!(Broker::new(0).open(true, 1), 0);
}

#[test]
fn partitions_are_bounded() {
    let mut broker = Broker::new(10);
    let half = i32::try_from(PARTITIONS_MAX / 2).unwrap();
    let id = broker.open(false, half);
    assert_eq!(broker.open(false, half), 2);
    assert_eq!(broker.open(false, 1), 0, "there is no room for another");
    assert_eq!(broker.sessions.partitions(), PARTITIONS_MAX);
    let request = mk_request(id, 1, &[mk_key("u", 0)]);
    assert_eq!(
        broker.begin(request),
        Err(ErrorCode::FetchSessionIdNotFound),
        "a session that grows too large is closed"
    );
    assert_eq!(broker.sessions.partitions(), PARTITIONS_MAX / 2);
    let long: &'static str = Box::leak("n".repeat(TOPIC_NAME_BYTES_MAX + 1).into_boxed_str());
    let fetch = broker.begin(mk_request(0, 0, &[mk_key(long, 0)])).unwrap();
    assert_eq!(broker.finish(&fetch, &[mk_outcome(0, HW)]), mk_response(0, &[true]));
}

#[test]
fn sessions_are_evicted_at_the_partition_limit() {
    let (mut broker, quarter) = (Broker::new(10), i32::try_from(PARTITIONS_MAX / 4).unwrap());
    assert_eq!([(); 4].map(|()| broker.open(false, quarter)), [1, 2, 3, 4]);
    assert_ne!(broker.open(true, 1), 0, "a follower replaces an active consumer");
    assert_eq!(broker.sessions.len(), 4);
    broker.now.0 += EVICTION_MS + 1;
    assert_ne!(broker.open(false, quarter), 0, "a consumer replaces unused sessions");
    assert_eq!(broker.sessions.len(), 4, "and only as many as necessary");
}

#[test]
fn abandoned_sessions_expire_in_a_cache_that_is_not_full() {
    let mut broker = Broker::new(10);
    let (abandoned, active) = (broker.open(false, 3), broker.open(false, 1));
    for epoch in 1..=60 {
        broker.now.0 += 60_000;
        broker.incremental_fetch(active, epoch, &[mk_outcome(0, HW)]);
        assert_eq!(broker.sessions.expire_one(broker.now), epoch == 11);
    }
    assert_eq!(broker.sessions.partitions(), 1);
    assert_eq!(broker.begin(mk_request(abandoned, 1, &[])), Err(ErrorCode::FetchSessionIdNotFound));
}

#[test]
fn ids_are_positive_and_free() {
    for (random, id) in [(0, 1), (1, 1), (2, 1), (7, 3), (u32::MAX, i32::MAX)] {
        let mut sessions: Sessions = Sessions::new(10, PARTITIONS_MAX);
        let fetch = sessions.begin(START, mk_request(0, 0, &[mk_key("t", 0)]), nameless).unwrap();
        let ids = [0; 2].map(|_| sessions.finish(START, random, &fetch, &[mk_outcome(0, HW)]).session_id);
        assert_eq!(ids, [id, epoch_after(id)], "{random}");
    }
}
