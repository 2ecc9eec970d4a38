//! Finds consistency violations in a history. This is a pure function from events to anomalies.
//!
//! The checks assume idempotent producers, no transactions and no deletion. Offsets then have no gaps, and every record that was
//! ever stored still exists at the end. The history must end with audits: readers with ids below [`AUDITORS`] that each read
//! every partition completely after the last response to a producer.
//!
//! Brokers deduplicate records by producer id, epoch and sequence. librdkafka bumps its epoch when a request that follows another
//! one is out of order, and resends records that may already be stored. Duplicates across two sessions are therefore caused by
//! the client. A leader change is enough to trigger this: librdkafka's thread for the new leader may send the next batch before
//! the thread for the old leader has requeued the rejected one. 60 moves of six leaders with four producers caused 150 duplicates
//! on Apache Kafka 4.3 and 16 on Milena.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use crate::history::{AUDITORS, Event, Position, Record, Term};

/// A violation of Kafka's guarantees.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Anomaly {
    /// An acknowledged record is missing at the end.
    LostWrite { record: Record, place: Option<Position> },
    /// A record that a consumer received is missing at the end.
    LostRead { record: Record, place: Position },
    /// A record was stored twice within one session of its producer.
    Duplicate { record: Record, places: [Position; 2] },
    /// A consumer received a record that was never sent to this partition.
    Phantom { record: Record, place: Position },
    /// One offset has two different records, in two reads or in an acknowledgement and a read.
    InconsistentOffset { place: Position, records: [Record; 2] },
    /// A consumer received an offset that is not higher than the previous one.
    NonMonotonicPoll { reader: u32, place: Position, expected: i64 },
    /// A consumer skipped existing offsets.
    SkippedPoll { reader: u32, place: Position, expected: i64 },
    /// Records of one producer are not in the order in which it sent them.
    NonMonotonicSend { place: Position, records: [Record; 2] },
    /// A broker reported an older leader epoch after a newer one.
    StaleMetadata { broker: u32, term: Term, newer: i64 },
    /// Brokers reported two different leaders for one epoch.
    TwoLeaders { term: Term, leaders: [i64; 2] },
    /// Two controllers led the metadata quorum in one epoch.
    TwoControllers { epoch: i64, leaders: [i64; 2] },
    /// A consumer did not receive existing records, long after the last fault was healed.
    StalledConsumer { reader: u32, place: Position },
    /// A node's replicas did not get in sync, long after the last fault was healed.
    StalledReplicas { node: i32 },
}

impl Anomaly {
    /// Returns the name of the anomaly's kind, for the statistics.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::LostWrite { .. } => "lost write",
            Self::LostRead { .. } => "lost read",
            Self::Duplicate { .. } => "duplicate",
            Self::Phantom { .. } => "phantom",
            Self::InconsistentOffset { .. } => "inconsistent offset",
            Self::NonMonotonicPoll { .. } => "non-monotonic poll",
            Self::SkippedPoll { .. } => "skipped poll",
            Self::NonMonotonicSend { .. } => "non-monotonic send",
            Self::StaleMetadata { .. } => "stale metadata",
            Self::TwoLeaders { .. } => "two leaders",
            Self::TwoControllers { .. } => "two controllers",
            Self::StalledConsumer { .. } => "stalled consumer",
            Self::StalledReplicas { .. } => "stalled replicas",
        }
    }
}

/// Returns each anomaly once, in a stable order.
pub(crate) fn judge(history: &[Event]) -> BTreeSet<Anomaly> {
    let mut anomalies = check_positions(history);
    anomalies.extend(check_readers(history));
    anomalies.extend(check_metadata(history));
    anomalies.extend(check_quorum(history));
    let sessions = sessions(history);
    for log in audited(history).values() {
        anomalies.extend(check_losses(history, log));
        anomalies.extend(check_order(log, &sessions));
    }
    anomalies
}

/// The records that an audit read.
type Log = BTreeMap<Position, Record>;

/// Returns the log that each auditor read. Auditor 0 is always included, so all records count as lost if there was no audit.
fn audited(history: &[Event]) -> BTreeMap<u32, Log> {
    let mut logs = BTreeMap::from([(0, Log::new())]);
    for event in history {
        match *event {
            Event::Began { reader, .. } if reader < AUDITORS => {
                logs.entry(reader).or_default();
            }
            Event::Polled { reader, place, record, .. } if reader < AUDITORS => {
                logs.entry(reader).or_default().insert(place, record);
            }
            _ => {}
        }
    }
    logs
}

/// Checks that each record has one offset, is in the partition that it was sent to, and is alone at that offset.
fn check_positions(history: &[Event]) -> BTreeSet<Anomaly> {
    let sent: HashMap<Record, u32> = history.iter().filter_map(sending).collect();
    let sessions = sessions(history);
    let (mut records, mut places) = (HashMap::new(), HashMap::new());
    let mut anomalies = BTreeSet::new();
    for event in history {
        let (record, place) = match *event {
            Event::Polled { record, place, .. } => {
                if sent.get(&record) != Some(&place.partition) {
                    anomalies.insert(Anomaly::Phantom { record, place });
                }
                (record, place)
            }
            Event::Acknowledged { record, place } if place.offset >= 0 => (record, place),
            _ => continue,
        };
        let at_place = *records.entry(place).or_insert(record);
        if at_place != record {
            anomalies.insert(Anomaly::InconsistentOffset { place, records: [at_place, record] });
        }
        let first_place = *places.entry(record).or_insert(place);
        let is_resent = || match (sessions.get(&first_place), sessions.get(&place)) {
            (Some(one), Some(other)) => one != other,
            _ => false,
        };
        if first_place != place && !is_resent() {
            anomalies.insert(Anomaly::Duplicate { record, places: [first_place, place] });
        }
    }
    anomalies
}

/// Returns the producer session of each record, where a client reported it.
pub(crate) fn sessions(history: &[Event]) -> HashMap<Position, i64> {
    let reported = history.iter().filter_map(|event| match *event {
        Event::Polled { place, session, .. } => Some((place, session?)),
        _ => None,
    });
    reported.collect()
}

fn sending(event: &Event) -> Option<(Record, u32)> {
    match *event {
        Event::Sent { record, partition } => Some((record, partition)),
        _ => None,
    }
}

/// Checks that each consumer received consecutive offsets.
fn check_readers(history: &[Event]) -> Vec<Anomaly> {
    let mut expected = HashMap::new();
    let mut anomalies = Vec::new();
    for event in history {
        match *event {
            Event::Began { reader, place } => {
                expected.insert((reader, place.partition), place.offset);
            }
            Event::Polled { reader, place, .. } => {
                let next = expected.insert((reader, place.partition), place.offset + 1);
                let expected = next.unwrap_or_default();
                if place.offset < expected {
                    anomalies.push(Anomaly::NonMonotonicPoll { reader, place, expected });
                } else if place.offset > expected {
                    anomalies.push(Anomaly::SkippedPoll { reader, place, expected });
                }
            }
            Event::Stalled { reader, place } => anomalies.push(Anomaly::StalledConsumer { reader, place }),
            Event::Lagged { node } => anomalies.push(Anomaly::StalledReplicas { node }),
            _ => {}
        }
    }
    anomalies
}

/// Checks that leader epochs never decrease on a broker, even across restarts, and that all brokers agree on each epoch's leader.
fn check_metadata(history: &[Event]) -> Vec<Anomaly> {
    let (mut epochs, mut leaders) = (HashMap::new(), HashMap::new());
    let mut anomalies = Vec::new();
    for event in history {
        let Event::LeaderReported { broker, term, leader } = *event else { continue };
        let newer = epochs.entry((broker, term.partition)).or_insert(term.epoch);
        if *newer > term.epoch {
            anomalies.push(Anomaly::StaleMetadata { broker, term, newer: *newer });
        }
        *newer = term.epoch.max(*newer);
        let first_leader = *leaders.entry(term).or_insert(leader);
        if first_leader < 0 {
            leaders.insert(term, leader);
        } else if leader >= 0 && leader != first_leader {
            anomalies.push(Anomaly::TwoLeaders { term, leaders: [first_leader, leader] });
        }
    }
    anomalies
}

/// Checks that each epoch of the metadata quorum has only one leader.
fn check_quorum(history: &[Event]) -> Vec<Anomaly> {
    let mut leaders = HashMap::new();
    let mut anomalies = Vec::new();
    for event in history {
        let Event::QuorumLeader { epoch, leader } = *event else { continue };
        let first_leader = *leaders.entry(epoch).or_insert(leader);
        if first_leader != leader {
            anomalies.push(Anomaly::TwoControllers { epoch, leaders: [first_leader, leader] });
        }
    }
    anomalies
}

/// Checks that every acknowledged or consumed record exists at the end.
fn check_losses(history: &[Event], log: &Log) -> Vec<Anomaly> {
    let stored: HashSet<Record> = log.values().copied().collect();
    let losses = history.iter().filter_map(|event| match *event {
        Event::Acknowledged { record, place } if !stored.contains(&record) => {
            Some(Anomaly::LostWrite { record, place: (place.offset >= 0).then_some(place) })
        }
        Event::Polled { record, place, .. } if !stored.contains(&record) => {
            Some(Anomaly::LostRead { record, place })
        }
        _ => None,
    });
    losses.collect()
}

/// Checks that the records of a session are ordered by number in each partition.
fn check_order(log: &Log, sessions: &HashMap<Position, i64>) -> Vec<Anomaly> {
    let mut last = HashMap::new();
    let mut anomalies = Vec::new();
    for (place, record) in log {
        let session = (place.partition, record.writer, sessions.get(place));
        if let Some(before) = last.insert(session, *record)
            && before.number > record.number
        {
            anomalies.push(Anomaly::NonMonotonicSend { place: *place, records: [before, *record] });
        }
    }
    anomalies
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the history in `lines`, followed by an audit that reads `log`. Each `log` entry is `partition offset writer
    /// number`.
    fn judged(lines: &[&str], log: &[&str]) -> Vec<Anomaly> {
        let audit = ["B 0 0 0", "B 0 1 0"].into_iter().map(str::to_owned);
        let audit = audit.chain(log.iter().map(|line| format!("R 0 {line}")));
        let lines = lines.iter().map(|line| (*line).to_owned()).chain(audit);
        let history: Vec<_> = lines.map(|line| Event::parse(&line).expect("a valid line")).collect();
        judge(&history).into_iter().collect()
    }

    fn kinds(anomalies: &[Anomaly]) -> Vec<&'static str> {
        anomalies.iter().map(Anomaly::kind).collect()
    }

    const SENT: [&str; 3] = ["S 1 1 0", "S 1 2 0", "S 2 1 1"];

    fn with<'a>(more: &[&'a str]) -> Vec<&'a str> {
        [SENT.as_slice(), more].concat()
    }

    const fn record(writer: u32, number: u64) -> Record {
        Record { writer, number }
    }

    const fn place(partition: u32, offset: i64) -> Position {
        Position { partition, offset }
    }

    #[test]
    fn a_log_of_what_was_acknowledged_has_no_anomaly() {
        let lines = with(&[
            "A 1 1 0 0",
            "B 70 0 0",
            "R 70 0 0 1 1",
            "A 1 2 0 1",
            "R 70 0 1 1 2",
            "A 2 1 1 0",
            "B 70 0 0",
        ]);
        assert_eq!(judged(&lines, &["0 0 1 1", "0 1 1 2", "1 0 2 1"]), []);
    }

    #[test]
    fn what_was_not_acknowledged_may_be_there_or_not() {
        let lines = with(&["F 1 1 0", "A 2 1 1 -1"]);
        assert_eq!(judged(&lines, &["0 0 1 2", "1 0 2 1"]), []);
        assert_eq!(judged(&lines, &["0 0 1 1", "1 0 2 1"]), []);
    }

    #[test]
    fn acknowledged_record_that_is_gone_is_a_lost_write() {
        let lost = judged(&with(&["A 1 1 0 0", "A 1 2 0 1"]), &["0 0 1 1"]);
        assert_eq!(lost, [Anomaly::LostWrite { record: record(1, 2), place: Some(place(0, 1)) }]);
        let lost = judged(&with(&["A 1 1 0 -1"]), &[]);
        assert_eq!(lost, [Anomaly::LostWrite { record: record(1, 1), place: None }]);
    }

    #[test]
    fn record_that_one_replica_lacks_is_a_lost_write() {
        let lost = judged(&with(&["A 1 1 0 0", "B 1 0 0"]), &["0 0 1 1"]);
        assert_eq!(kinds(&lost), ["lost write", "lost read"]);
        assert_eq!(judged(&with(&["A 1 1 0 0", "B 1 0 0", "R 1 0 0 1 1"]), &["0 0 1 1"]), []);
    }

    #[test]
    fn record_that_was_read_and_is_gone_is_a_lost_read() {
        let lost = judged(&with(&["B 70 0 0", "R 70 0 0 1 1"]), &[]);
        assert_eq!(lost, [Anomaly::LostRead { record: record(1, 1), place: place(0, 0) }]);
    }

    #[test]
    fn record_at_two_offsets_is_a_duplicate() {
        let found = judged(&with(&["A 1 1 0 0"]), &["0 0 1 1", "0 1 1 1"]);
        let places = [place(0, 0), place(0, 1)];
        assert_eq!(found, [Anomaly::Duplicate { record: record(1, 1), places }]);
    }

    #[test]
    fn record_resent_in_a_new_session_is_not_a_duplicate() {
        let audit = |sessions: [&str; 2]| {
            let [first, second] = sessions;
            [format!("0 0 1 1 {first}"), format!("0 1 1 2 {first}"), format!("0 2 1 1 {second}")]
        };
        let kinds_of = |sessions| kinds(&judged(&SENT, &audit(sessions).each_ref().map(String::as_str)));
        assert_eq!(kinds_of(["65536", "65537"]), [""; 0]);
        assert_eq!(kinds_of(["65536", "65536"]), ["duplicate", "non-monotonic send"]);
    }

    #[test]
    fn record_not_sent_to_the_partition_is_a_phantom() {
        for (line, writer) in [("0 0 9 9", 9), ("1 0 1 9", 1), ("0 0 0 0", 0)] {
            let found = judged(&SENT, &[line]);
            assert!(
                matches!(found[..], [Anomaly::Phantom { record, .. }] if record.writer == writer),
                "{found:?}"
            );
        }
        let elsewhere = judged(&SENT, &["1 0 1 1"]);
        assert_eq!(elsewhere, [Anomaly::Phantom { record: record(1, 1), place: place(1, 0) }]);
    }

    #[test]
    fn offset_with_two_records_is_inconsistent() {
        // Two consumers read different records, or the offset was acknowledged for a different record.
        let read = judged(&with(&["B 70 0 0", "R 70 0 0 1 2"]), &["0 0 1 1", "0 1 1 2"]);
        assert_eq!(kinds(&read), ["duplicate", "inconsistent offset"]);
        let acknowledged = judged(&with(&["A 1 2 0 0"]), &["0 0 1 1"]);
        let records = [record(1, 2), record(1, 1)];
        assert!(
            acknowledged.contains(&Anomaly::InconsistentOffset { place: place(0, 0), records }),
            "{acknowledged:?}"
        );
    }

    #[test]
    fn poll_that_goes_back_is_not_monotonic() {
        let lines = with(&["B 70 0 0", "R 70 0 0 1 1", "R 70 0 1 1 2", "R 70 0 0 1 1"]);
        let found = judged(&lines, &["0 0 1 1", "0 1 1 2"]);
        assert_eq!(found, [Anomaly::NonMonotonicPoll { reader: 70, place: place(0, 0), expected: 2 }]);
    }

    #[test]
    fn poll_that_leaves_an_offset_out_skips() {
        let skipped = [Anomaly::SkippedPoll { reader: 70, place: place(0, 1), expected: 0 }];
        let found = judged(&with(&["B 70 0 0", "R 70 0 1 1 2"]), &["0 0 1 1", "0 1 1 2"]);
        assert_eq!(found, skipped);
        // An auditor is also a reader, so a gap in the log counts as a skipped poll.
        let found = judged(&SENT, &["0 1 1 1"]);
        assert_eq!(kinds(&found), ["skipped poll"]);
    }

    #[test]
    fn records_of_a_producer_in_another_order_are_not_monotonic() {
        let found = judged(&SENT, &["0 0 1 2", "0 1 1 1"]);
        let records = [record(1, 2), record(1, 1)];
        assert_eq!(found, [Anomaly::NonMonotonicSend { place: place(0, 1), records }]);
    }

    #[test]
    fn broker_that_reports_an_older_epoch_is_stale() {
        let term = Term { partition: 0, epoch: 4 };
        let found = judged(&["T 1 0 4 2", "T 1 0 5 2", "T 1 0 4 2", "T 2 0 4 2"], &[]);
        assert_eq!(found, [Anomaly::StaleMetadata { broker: 1, term, newer: 5 }]);
    }

    #[test]
    fn epoch_has_one_leader_or_none_that_is_known() {
        let term = Term { partition: 0, epoch: 4 };
        assert_eq!(judged(&["T 1 0 4 -1", "T 2 0 4 2", "T 1 0 4 2", "T 3 0 4 -1", "T 3 1 4 1"], &[]), []);
        let found = judged(&["T 1 0 4 2", "T 2 0 4 3"], &[]);
        assert_eq!(found, [Anomaly::TwoLeaders { term, leaders: [2, 3] }]);
    }

    #[test]
    fn epoch_of_the_quorum_has_one_leader() {
        assert_eq!(judged(&["Q 1 4 1", "Q 1 4 1", "Q 2 5 2"], &[]), []);
        let found = judged(&["Q 1 4 1", "Q 2 4 2"], &[]);
        assert_eq!(found, [Anomaly::TwoControllers { epoch: 4, leaders: [1, 2] }]);
    }

    #[test]
    fn stalled_consumers_and_replicas_are_anomalies() {
        let stalled = Event::Stalled { reader: 70, place: place(0, 3) };
        let found: Vec<_> = judge(&[stalled, Event::Lagged { node: 2 }]).into_iter().collect();
        let consumer = Anomaly::StalledConsumer { reader: 70, place: place(0, 3) };
        assert_eq!(found, [consumer, Anomaly::StalledReplicas { node: 2 }]);
    }
}
