//! Tests the tables of `init` and `end`, a transaction from its first partition to its markers, and coordinator failover.

use milena_protocol::{ErrorCode, ProducerEpoch, ProducerId, Timestamp};

use super::*;
use crate::machine::TypedRequest;

const NOW: Timestamp = Timestamp(1_000_000);
const OLD: i16 = 0;
const NEW: i16 = VERSION_WITH_EPOCHS;

/// A coordinator whose records are committed immediately.
struct Fixture {
    machine: Transactions,
    log: Vec<TransactionRecord>,
    effects: Vec<Effect>,
    now: Timestamp,
    next_id: i64,
}

fn producer(id: i64, epoch: i16) -> Producer {
    Producer { id: ProducerId(id), epoch: ProducerEpoch(epoch) }
}

impl Fixture {
    fn new() -> Self {
        let mut fixture = Self {
            machine: Transactions::new(TransactionSettings::default()),
            log: Vec::new(),
            effects: Vec::new(),
            now: NOW,
            next_id: 100,
        };
        fixture.load();
        fixture
    }

    /// Simulates a failover: a new coordinator rebuilds its state from the log.
    fn load(&mut self) {
        self.machine = Transactions::new(self.machine.settings.clone());
        for record in &self.log {
            let (key, value) = record.encode();
            let read = TransactionRecord::decode(key, value).unwrap().unwrap();
            self.machine.replay(&read);
        }
        self.effects = self.machine.loaded(self.now, 7).effects;
    }

    fn apply(&mut self, outcome: TransactionOutcome) -> Option<Reply> {
        outcome.records.iter().for_each(|record| self.machine.replay(record));
        self.log.extend(outcome.records);
        self.effects.extend(outcome.effects);
        outcome.replies.into_iter().next().map(|(_, reply)| reply)
    }

    fn call<Q: TypedRequest<Transactions>>(&mut self, request: Q) -> Q::Response {
        let outcome = self.machine.handle(self.now, CallId(1), request.into_request());
        Q::from_reply(self.apply(outcome).unwrap()).unwrap()
    }

    fn fresh(&mut self) -> ProducerId {
        self.next_id += 1;
        ProducerId(self.next_id)
    }

    fn init(&mut self, expected: Option<Producer>, level: i16) -> Result<Producer, ErrorCode> {
        let fresh = self.fresh();
        let init = Init { id: "t".into(), timeout_ms: 60_000, expected, fresh: Some(fresh), level };
        self.call(init).map(Option::unwrap)
    }

    fn add(&mut self, producer: Producer, index: i32, version: i16) -> Result<(), ErrorCode> {
        let partitions = [("a".into(), index)].into();
        let add = AddPartitions { id: "t".into(), producer, partitions, version };
        self.call(add)
    }

    fn end(&mut self, producer: Producer, is_commit: bool, version: i16) -> Result<Producer, ErrorCode> {
        let end = End { id: "t".into(), producer, is_commit, version, fresh: None };
        if let Some(next) = self.call(end.clone())? {
            return Ok(next);
        }
        let fresh = Some(self.fresh());
        self.call(End { fresh, ..end }).map(Option::unwrap)
    }

    /// Reports all pending markers as written, and returns them.
    fn write_markers(&mut self) -> Vec<Markers> {
        let mut written = Vec::new();
        for effect in std::mem::take(&mut self.effects) {
            let Effect::WriteMarkers(markers) = effect else { continue };
            let producer = Producer { id: markers.producer_id, epoch: markers.epoch };
            self.call(Marked(markers.id.clone(), producer));
            written.push(markers);
        }
        written
    }

    fn state(&self) -> State {
        self.machine.ids["t"].state
    }

    /// Runs a transaction with one partition to completion. Returns the producer for the next transaction.
    fn run(&mut self, producer: Producer, is_commit: bool, version: i16) -> Producer {
        self.add(producer, 0, version).unwrap();
        let next = self.end(producer, is_commit, version).unwrap();
        self.write_markers();
        next
    }
}

#[test]
fn transaction_ends_with_markers_in_every_partition() {
    for (version, next) in [(OLD, producer(101, 0)), (NEW, producer(101, 1))] {
        let mut fixture = Fixture::new();
        let first = fixture.init(None, version).unwrap();
        assert_eq!(first, producer(101, 0));
        assert_eq!((fixture.add(first, 1, version), fixture.add(first, 0, version)), (Ok(()), Ok(())));
        assert_eq!(fixture.end(first, true, version), Ok(next));
        assert_eq!(fixture.state(), State::PrepareCommit);
        assert_eq!(fixture.add(next, 2, version), Err(ErrorCode::ConcurrentTransactions));
        let written = fixture.write_markers();
        let expected = Markers {
            id: "t".into(),
            producer_id: first.id,
            epoch: next.epoch,
            coordinator_epoch: 7,
            is_commit: true,
            version,
            decided: None,
            partitions: [("a".into(), 0), ("a".into(), 1)].into(),
        };
        assert_eq!((written, fixture.state()), (vec![expected], State::CompleteCommit));
        assert!(fixture.machine.ids["t"].partitions.is_empty());
        assert_eq!(fixture.add(next, 2, version), Ok(()));
    }
}

#[test]
fn retry_in_the_older_protocol_needs_a_committed_record() {
    for (version, is_commit, copies) in [(OLD, true, 1), (OLD, false, 1), (NEW, true, 0)] {
        let mut fixture = Fixture::new();
        let first = fixture.init(None, version).unwrap();
        fixture.add(first, 0, version).unwrap();
        let ongoing = fixture.log.drain(..).next_back().unwrap();
        fixture.add(first, 0, version).unwrap();
        assert_eq!(fixture.log, vec![ongoing; copies]);
        let next = fixture.run(first, is_commit, version);
        let completed = fixture.log.drain(..).next_back().unwrap();
        assert_eq!(fixture.end(first, is_commit, version), Ok(next));
        assert_eq!(fixture.log, vec![completed; copies]);
        assert!(fixture.effects.is_empty());
    }
}

#[test]
fn decided_transactions_are_marked_again_after_every_load() {
    let mut fixture = Fixture::new();
    let first = fixture.init(None, NEW).unwrap();
    fixture.add(first, 0, NEW).unwrap();
    fixture.load();
    assert!(fixture.effects.is_empty(), "the transaction is still open");
    fixture.end(first, false, NEW).unwrap();
    for _ in 0..2 {
        fixture.load();
        assert!(matches!(&fixture.effects[..], [Effect::WriteMarkers(markers)] if !markers.is_commit));
    }
    fixture.write_markers();
    fixture.load();
    assert_eq!((fixture.state(), fixture.effects.len()), (State::CompleteAbort, 0));
}

/// Checks the EndTxn result in each state, for commit and abort, with the current and the previous epoch.
#[test]
fn end_txn_results_match_the_table() {
    use ErrorCode::{ConcurrentTransactions as Busy, InvalidTxnState as Wrong, ProducerFenced as Fenced};
    type Rows = [(&'static str, [Result<(), ErrorCode>; 4]); 5];
    let new: Rows = [
        ("empty", [Err(Wrong), Ok(()), Err(Fenced), Err(Fenced)]),
        ("open", [Ok(()), Ok(()), Err(Fenced), Err(Fenced)]),
        ("decided", [Err(Busy); 4]),
        ("committed", [Err(Wrong), Ok(()), Ok(()), Err(Wrong)]),
        ("aborted", [Err(Wrong), Ok(()), Err(Wrong), Ok(())]),
    ];
    let old: Rows = [
        ("empty", [Err(Wrong), Err(Wrong), Err(Fenced), Err(Fenced)]),
        ("open", [Ok(()), Ok(()), Err(Fenced), Err(Fenced)]),
        ("decided", [Err(Busy), Err(Busy), Err(Fenced), Err(Fenced)]),
        ("committed", [Ok(()), Err(Wrong), Err(Fenced), Err(Fenced)]),
        ("aborted", [Err(Wrong), Ok(()), Err(Fenced), Err(Fenced)]),
    ];
    for (version, rows) in [(NEW, new), (OLD, old)] {
        for (state, results) in rows {
            for (position, expected) in results.into_iter().enumerate() {
                let mut fixture = Fixture::new();
                fixture.init(None, version).unwrap();
                let mut current = fixture.init(None, version).unwrap();
                match state {
                    "open" => fixture.add(current, 0, version).unwrap(),
                    "decided" => {
                        fixture.add(current, 0, version).unwrap();
                        current = fixture.end(current, true, version).unwrap();
                    }
                    "committed" => current = fixture.run(current, true, version),
                    "aborted" => current = fixture.run(current, false, version),
                    _ => {}
                }
                let epoch = if position < 2 { current.epoch.0 } else { current.epoch.0 - 1 };
                let result = fixture.end(producer(current.id.0, epoch), position % 2 == 0, version);
                assert_eq!(result.map(|_| ()), expected, "{state}, {position}, version {version}");
            }
        }
    }
}

#[test]
fn producers_that_come_back_get_the_next_epoch_or_are_fenced() {
    let mut fixture = Fixture::new();
    let first = fixture.init(None, NEW).unwrap();
    assert_eq!(fixture.init(None, NEW), Ok(producer(101, 1)));
    assert_eq!(fixture.init(Some(first), NEW), Err(ErrorCode::ProducerFenced));
    let second = fixture.init(Some(producer(101, 1)), NEW);
    assert_eq!(second, Ok(producer(101, 2)));
    assert_eq!(fixture.init(Some(producer(101, 1)), NEW), second, "a retry after a lost response");
    assert_eq!(fixture.init(Some(producer(5, 2)), NEW), Err(ErrorCode::ProducerFenced));
}

#[test]
fn only_a_successor_can_abort_an_open_transaction() {
    for level in [OLD, NEW] {
        let mut fixture = Fixture::new();
        let left = fixture.init(None, level).unwrap();
        let living = fixture.init(None, level).unwrap();
        fixture.add(living, 0, level).unwrap();
        assert_eq!(fixture.init(Some(left), level), Err(ErrorCode::ProducerFenced));
        assert_eq!(fixture.state(), State::Ongoing);
        assert_eq!(fixture.init(None, level), Err(ErrorCode::ConcurrentTransactions));
        assert_eq!(fixture.init(None, level), Err(ErrorCode::ConcurrentTransactions));
        let written = fixture.write_markers();
        assert_eq!((written.len(), written[0].is_commit, written[0].epoch), (1, false, ProducerEpoch(2)));
        assert_eq!(fixture.add(living, 0, level), Err(ErrorCode::ProducerFenced));
        assert_eq!(fixture.init(None, level), Ok(producer(101, 3)));
    }
}

#[test]
fn exhausted_epochs_cause_a_new_producer_id() {
    let mut fixture = Fixture::new();
    fixture.init(None, NEW).unwrap();
    fixture.machine.ids.get_mut("t").unwrap().epoch = ProducerEpoch(i16::MAX - 2);
    let last = fixture.run(producer(101, i16::MAX - 2), true, NEW);
    assert_eq!(last, producer(101, i16::MAX - 1));
    fixture.add(last, 0, NEW).unwrap();
    let next = fixture.end(last, true, NEW).unwrap();
    assert_eq!((next.epoch, next.id == last.id), (ProducerEpoch(0), false));
    assert_eq!(fixture.machine.ids["t"].epoch, ProducerEpoch(i16::MAX), "the markers use the fencing epoch");
    fixture.load();
    fixture.write_markers();
    assert_eq!(fixture.end(last, true, NEW), Ok(next), "a retry after a lost response");
    assert_eq!(fixture.add(next, 0, NEW), Ok(()));
}

#[test]
fn transaction_that_takes_too_long_is_aborted() {
    let mut fixture = Fixture::new();
    let first = fixture.init(None, NEW).unwrap();
    fixture.add(first, 0, NEW).unwrap();
    for (after_ms, is_timed_out) in [(60_000, false), (60_001, true)] {
        fixture.now = NOW.plus_ms(after_ms);
        let outcome = fixture.machine.find_timed_out(fixture.now);
        fixture.apply(outcome);
        let expected = if is_timed_out { vec![Effect::TimeOut("t".into(), first)] } else { Vec::new() };
        assert_eq!(std::mem::take(&mut fixture.effects), expected);
    }
    let fresh = fixture.fresh();
    let time_out = TimeOut { id: "t".into(), producer: first, fresh, level: NEW };
    fixture.call(time_out);
    assert_eq!(fixture.state(), State::PrepareAbort);
    fixture.write_markers();
    assert_eq!(fixture.end(first, true, NEW), Err(ErrorCode::InvalidTxnState));
    assert_eq!(fixture.init(Some(first), NEW).map(|_| ()), Ok(()), "the producer recovers");
}

#[test]
fn unused_ids_expire_unless_a_transaction_is_open() {
    let mut fixture = Fixture::new();
    let first = fixture.init(None, NEW).unwrap();
    fixture.now = NOW.plus_ms(TransactionSettings::default().id_expiration_ms);
    let mut busy = Fixture::new();
    busy.init(None, NEW).unwrap();
    busy.add(first, 0, NEW).unwrap();
    for (fixture, left) in [(&mut fixture, 0), (&mut busy, 1)] {
        let outcome = fixture.machine.expire(NOW.plus_ms(i64::from(i32::MAX)));
        fixture.apply(outcome);
        assert_eq!(fixture.machine.ids.len(), left);
    }
    assert_eq!(fixture.add(first, 0, NEW), Err(ErrorCode::InvalidProducerIdMapping));
}

#[test]
fn expiry_pauses_when_the_log_rejects_its_tombstones() {
    let mut fixture = Fixture::new();
    fixture.init(None, NEW).unwrap();
    let unused = fixture.machine.ids["t"].clone();
    for number in 0..EXPIRED_PER_STEP_MAX {
        fixture.machine.ids.insert(format!("id-{number}").into(), unused.clone());
    }
    let now = NOW.plus_ms(TransactionSettings::default().id_expiration_ms);
    // No outcome is replayed. The first step looks for timed-out transactions.
    let steps = [(); 2].map(|()| fixture.machine.on_deadline(now).records.len());
    assert_eq!(steps, [0, EXPIRED_PER_STEP_MAX]);
    assert!(fixture.machine.next_deadline() > Some(now));
}

#[test]
fn list_pattern_has_the_syntax_and_the_limits_of_a_subscription() {
    let pattern = |text: &str| crate::group::compile_pattern_for(text, 1_000);
    assert!(pattern(&r"\w".repeat(1_000)).unwrap().is_match(&"a".repeat(1_000)));
    assert!(pattern("a)(b").is_err());
}

fn with_backups(version: i16) -> (Fixture, Producer) {
    let mut fixture = Fixture::new();
    fixture.machine.settings.backs_up = true;
    let first = fixture.init(None, version).unwrap();
    assert!(!fixture.call(ReportCommits).is_continuous);
    (fixture, first)
}

/// Returns whether the next report is continuous, and the times of its decisions and completions after `NOW`.
fn reported(fixture: &mut Fixture) -> (bool, Vec<(i64, Option<i64>)>) {
    let report = fixture.call(ReportCommits);
    let times = |it: &DecidedCommit| (it.decided.ms_since(NOW), it.completed.map(|at| at.ms_since(NOW)));
    (report.is_continuous, report.commits.iter().map(times).collect())
}

#[test]
fn commit_is_reported_until_it_completes_and_keeps_its_time_in_a_failover() {
    for version in [OLD, NEW] {
        let (mut fixture, first) = with_backups(version);
        let second = fixture.run(first, true, version);
        let third = fixture.run(second, false, version);
        fixture.add(third, 0, version).unwrap();
        fixture.end(third, true, version).unwrap();
        assert_eq!(reported(&mut fixture), (true, vec![(1, Some(0)), (3, None)]));
        assert_eq!(reported(&mut fixture), (true, vec![(3, None)]));
        fixture.now = NOW.plus_ms(50);
        fixture.load();
        assert_eq!(reported(&mut fixture), (false, vec![(3, None)]));
        assert_eq!(fixture.write_markers()[0].decided, Some(NOW.plus_ms(3)));
        assert_eq!(reported(&mut fixture), (true, vec![(3, Some(50))]));
        assert_eq!(reported(&mut fixture), (true, vec![]));
    }
}

#[test]
fn decision_time_rises_unless_the_previous_one_is_far_ahead() {
    for (clock_ms, decided_ms) in [(-900, 1), (-1_100, -1_099)] {
        let (mut fixture, first) = with_backups(NEW);
        fixture.now = NOW.plus_ms(clock_ms);
        fixture.run(first, true, NEW);
        assert_eq!(reported(&mut fixture), (true, vec![(decided_ms, Some(clock_ms))]));
    }
}

#[test]
fn report_is_not_continuous_after_its_limit_was_exceeded() {
    let (mut fixture, producer) = with_backups(NEW);
    let partitions = (1..).take(commits::COMPLETED_PARTITIONS_MAX).map(|index| ("a".into(), index)).collect();
    fixture.call(AddPartitions { id: "t".into(), producer, partitions, version: NEW }).unwrap();
    fixture.run(producer, true, NEW);
    assert_eq!([reported(&mut fixture), reported(&mut fixture)], [(false, vec![]), (true, vec![])]);
}
