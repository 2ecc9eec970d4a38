//! Finds partial, duplicated and leaked transactions in the programs' steps. This is a pure function from steps to anomalies.
//!
//! The history must end with audits: readers below [`AUDITORS`] that read everything committed after the last fault.
//!
//! Version 1 of the transaction protocol has one flaw that no broker can fix: a delayed EndTxn ends the next transaction of the
//! same epoch. [`Anomaly::is_from_version_1`] identifies the anomalies of those transactions.
//!
//! Only read dependencies count for cycles. Kafka allows two writers to interleave differently in each partition, so the write
//! order does not imply an order of transactions.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use super::history::{SESSIONS, Step, Transaction, TxnRecord};
use crate::history::{AUDITORS, Position};

/// Transactional ids and copiers with this number or higher use version 1 of the protocol.
pub(crate) const VERSION_1_FROM: u32 = 400;

/// A violation of the transactional guarantees.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Anomaly {
    /// A record was read although no commit was requested for its transaction.
    AbortedRead {
        written: TxnRecord,
        place: Position,
    },
    /// A record was read before its producer requested the commit.
    EarlyRead {
        written: TxnRecord,
        place: Position,
    },
    /// This record is missing, but other records of its transaction exist.
    Torn {
        written: TxnRecord,
    },
    /// A record was committed or read, but is missing at the end.
    Lost {
        written: TxnRecord,
    },
    Duplicate {
        written: TxnRecord,
        places: [Position; 2],
    },
    /// A record was read from a partition that no producer wrote it to.
    Phantom {
        written: TxnRecord,
        place: Position,
    },
    InconsistentOffset {
        place: Position,
        written: [TxnRecord; 2],
    },
    /// A reader received an offset that is not higher than the previous one.
    BackwardRead {
        reader: u32,
        place: Position,
    },
    /// A reader skipped this record but received a later one.
    SkippedRead {
        reader: u32,
        place: Position,
    },
    /// Records of a producer are not in the order in which it wrote them.
    Reordered {
        place: Position,
        written: [TxnRecord; 2],
    },
    /// The transaction is part of a cycle of read dependencies.
    Circular {
        transaction: Transaction,
    },
    /// The transaction began after its session had been replaced.
    ZombieWrite {
        written: TxnRecord,
        place: Position,
    },
    /// The number of copies of the record at this offset does not match the group's committed offset.
    WrongCopies {
        copier: u32,
        place: Position,
        copies: usize,
        expected: usize,
    },
    /// A transaction stays open.
    StaysOpen {
        copier: u32,
        partition: u32,
    },
    /// A copier's group does not reach the end of the log.
    StandingCopier {
        copier: u32,
    },
}

impl Anomaly {
    /// Returns the name of the anomaly's kind, for the statistics.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::AbortedRead { .. } => "aborted read",
            Self::EarlyRead { .. } => "early read",
            Self::Torn { .. } => "torn transaction",
            Self::Lost { .. } => "lost transactional write",
            Self::Duplicate { .. } => "transactional duplicate",
            Self::Phantom { .. } => "transactional phantom",
            Self::InconsistentOffset { .. } => "inconsistent transactional offset",
            Self::BackwardRead { .. } => "backward committed read",
            Self::SkippedRead { .. } => "skipped committed read",
            Self::Reordered { .. } => "reordered transactional write",
            Self::Circular { .. } => "circular information",
            Self::ZombieWrite { .. } => "zombie write",
            Self::WrongCopies { .. } => "broken exactly-once",
            Self::StaysOpen { .. } => "transaction that stays open",
            Self::StandingCopier { .. } => "stalled copier",
        }
    }

    /// Returns true if the anomaly concerns a client with protocol version 1. Anomalies without a writer count as version 2.
    pub(crate) fn is_from_version_1(&self) -> bool {
        match self {
            Self::AbortedRead { written, .. }
            | Self::EarlyRead { written, .. }
            | Self::Torn { written }
            | Self::Lost { written }
            | Self::Duplicate { written, .. }
            | Self::Phantom { written, .. }
            | Self::ZombieWrite { written, .. } => is_version_1(written.transaction),
            Self::InconsistentOffset { written, .. } | Self::Reordered { written, .. } => {
                written.iter().all(|written| is_version_1(written.transaction))
            }
            Self::Circular { transaction } => is_version_1(*transaction),
            Self::WrongCopies { copier, .. } => *copier >= VERSION_1_FROM,
            Self::BackwardRead { .. }
            | Self::SkippedRead { .. }
            | Self::StaysOpen { .. }
            | Self::StandingCopier { .. } => false,
        }
    }
}

fn is_version_1(transaction: Transaction) -> bool {
    transaction.writer / SESSIONS >= VERSION_1_FROM
}

/// The committed records that an audit read.
type Log = BTreeMap<Position, TxnRecord>;

/// The transactions as the programs reported them.
#[derive(Debug, Default)]
struct Reports {
    partitions: HashMap<TxnRecord, u32>,
    records: HashMap<Transaction, Vec<TxnRecord>>,
    began: HashMap<Transaction, i64>,
    commit_requested: HashMap<Transaction, i64>,
    committed: HashSet<Transaction>,
    sessions: BTreeMap<u32, i64>,
}

impl Reports {
    fn from_histories(histories: &[Vec<Step>]) -> Self {
        let mut reports = Self::default();
        for step in histories.iter().flatten() {
            match *step {
                Step::SessionBegan { writer, at } => drop(reports.sessions.insert(writer, at)),
                Step::Began { transaction, at } => drop(reports.began.insert(transaction, at)),
                Step::Wrote { written, partition } => {
                    reports.partitions.insert(written, partition);
                    reports.records.entry(written.transaction).or_default().push(written);
                }
                Step::CommitRequested { transaction, at } => {
                    reports.commit_requested.insert(transaction, at);
                }
                Step::Committed { transaction } => drop(reports.committed.insert(transaction)),
                _ => {}
            }
        }
        reports
    }

    /// Returns true if a newer session had taken over the transactional id when the transaction began.
    fn is_zombie(&self, transaction: Transaction) -> bool {
        let first = transaction.writer / SESSIONS * SESSIONS;
        let own = self.sessions.get(&transaction.writer);
        let (Some(own), Some(began)) = (own, self.began.get(&transaction)) else { return false };
        self.sessions.range(first..first + SESSIONS).any(|(_, at)| own < at && at < began)
    }
}

/// Returns each anomaly once, in a stable order. Each history is the ordered output of one process.
pub(crate) fn judge(histories: &[Vec<Step>]) -> BTreeSet<Anomaly> {
    let reports = Reports::from_histories(histories);
    let mut logs = BTreeMap::from([(0, Log::new())]);
    for (reader, place, written, _) in polls(histories).filter(|(reader, ..)| *reader < AUDITORS) {
        logs.entry(reader).or_default().insert(place, written);
    }
    let mut anomalies = check_reads(histories, &reports);
    for log in logs.values() {
        anomalies.extend(check_atomicity(histories, &reports, log));
        anomalies.extend(check_order(log));
        anomalies.extend(check_readers(histories, log));
    }
    anomalies.extend(check_copies(histories, &logs));
    anomalies.extend(circular(histories, &reports));
    anomalies
}

type Poll = (u32, Position, TxnRecord, i64);

fn polls(histories: &[Vec<Step>]) -> impl Iterator<Item = Poll> {
    histories.iter().flatten().filter_map(|step| match *step {
        Step::Polled { reader, place, written, at } => Some((reader, place, written, at)),
        _ => None,
    })
}

/// Checks that every record that was read belongs to a committed transaction, has one offset, and is alone at that offset.
fn check_reads(histories: &[Vec<Step>], reports: &Reports) -> BTreeSet<Anomaly> {
    let (mut at_places, mut places) = (HashMap::new(), HashMap::new());
    let mut anomalies = BTreeSet::new();
    for (_, place, written, at) in polls(histories) {
        if reports.partitions.get(&written) != Some(&place.partition) {
            anomalies.insert(Anomaly::Phantom { written, place });
            continue;
        }
        match reports.commit_requested.get(&written.transaction) {
            None => drop(anomalies.insert(Anomaly::AbortedRead { written, place })),
            Some(requested_at) if *requested_at > at => {
                anomalies.insert(Anomaly::EarlyRead { written, place });
            }
            Some(_) => {}
        }
        if reports.is_zombie(written.transaction) {
            anomalies.insert(Anomaly::ZombieWrite { written, place });
        }
        let first = *at_places.entry(place).or_insert(written);
        if first != written {
            anomalies.insert(Anomaly::InconsistentOffset { place, written: [first, written] });
        }
        let first = *places.entry(written).or_insert(place);
        if first != place {
            anomalies.insert(Anomaly::Duplicate { written, places: [first, place] });
        }
    }
    anomalies
}

/// Checks that each transaction is complete or absent. It must exist if its commit was confirmed or a reader saw it.
fn check_atomicity(histories: &[Vec<Step>], reports: &Reports, log: &Log) -> Vec<Anomaly> {
    let stored: HashSet<TxnRecord> = log.values().copied().collect();
    let read: HashSet<Transaction> = polls(histories).map(|(_, _, written, _)| written.transaction).collect();
    let mut anomalies = Vec::new();
    for transaction in reports.committed.union(&read) {
        let records = reports.records.get(transaction).into_iter().flatten();
        let (there, missing): (Vec<TxnRecord>, Vec<_>) =
            records.partition(|written| stored.contains(written));
        anomalies.extend(missing.into_iter().map(|written| match there.is_empty() {
            true => Anomaly::Lost { written },
            false => Anomaly::Torn { written },
        }));
    }
    anomalies
}

/// Checks that the records of a session are ordered by number in each partition.
fn check_order(log: &Log) -> Vec<Anomaly> {
    let mut last = HashMap::new();
    let mut anomalies = Vec::new();
    for (place, written) in log {
        let before = last.insert((place.partition, written.transaction.writer), *written);
        if let Some(before) = before.filter(|before| before.number > written.number) {
            anomalies.push(Anomaly::Reordered { place: *place, written: [before, *written] });
        }
    }
    anomalies
}

/// Checks that each reader receives all committed records in order, starting at its first one. Each process is checked
/// separately.
fn check_readers(histories: &[Vec<Step>], log: &Log) -> Vec<Anomaly> {
    histories.iter().flat_map(|history| check_reader(std::slice::from_ref(history), log)).collect()
}

fn check_reader(history: &[Vec<Step>], log: &Log) -> Vec<Anomaly> {
    let mut last: HashMap<(u32, u32), Position> = HashMap::new();
    let mut anomalies = Vec::new();
    for (reader, place, ..) in polls(history) {
        let Some(before) = last.insert((reader, place.partition), place) else { continue };
        if before >= place {
            anomalies.push(Anomaly::BackwardRead { reader, place });
            continue;
        }
        let between = Position { offset: before.offset + 1, ..before }..place;
        anomalies.extend(log.range(between).map(|(place, _)| Anomaly::SkippedRead { reader, place: *place }));
    }
    anomalies
}

/// Checks that each committed record below the group's offset has exactly one copy, and that no other record has any.
fn check_copies(histories: &[Vec<Step>], logs: &BTreeMap<u32, Log>) -> Vec<Anomaly> {
    let mut reached: BTreeMap<u32, HashMap<u32, i64>> = BTreeMap::new();
    let mut copies: HashMap<(u32, u32), BTreeMap<Position, usize>> = HashMap::new();
    let mut anomalies = Vec::new();
    for step in histories.iter().flatten() {
        match *step {
            Step::Reached { copier, place } => {
                reached.entry(copier).or_default().insert(place.partition, place.offset);
            }
            Step::FoundCopy { reader, copier, place } => {
                *copies.entry((reader, copier)).or_default().entry(place).or_default() += 1;
            }
            Step::StaysOpen { copier, partition } => {
                anomalies.push(Anomaly::StaysOpen { copier, partition });
            }
            Step::Stalled { copier } => anomalies.push(Anomaly::StandingCopier { copier }),
            _ => {}
        }
    }
    for (copier, offsets) in &reached {
        for (reader, log) in logs {
            let found = copies.remove(&(*reader, *copier)).unwrap_or_default();
            for place in log.keys().chain(found.keys()).collect::<BTreeSet<_>>() {
                let is_behind = offsets.get(&place.partition).is_some_and(|offset| place.offset < *offset);
                let expected = usize::from(is_behind && log.contains_key(place));
                let copies = found.get(place).copied().unwrap_or_default();
                if copies != expected {
                    anomalies.push(Anomaly::WrongCopies { copier: *copier, place: *place, copies, expected });
                }
            }
        }
    }
    anomalies
}

/// Finds dependency cycles: repeatedly removes the transactions that read from no remaining transaction, and returns the rest.
fn circular(histories: &[Vec<Step>], reports: &Reports) -> Vec<Anomaly> {
    let mut sources: HashMap<Transaction, HashSet<Transaction>> = HashMap::new();
    for history in histories {
        let mut open: HashMap<u32, Transaction> = HashMap::new();
        for step in history {
            match *step {
                Step::Began { transaction, .. } => {
                    open.insert(transaction.writer / SESSIONS, transaction);
                }
                Step::CommitRequested { transaction, .. } => {
                    open.remove(&(transaction.writer / SESSIONS));
                }
                Step::Polled { reader, written, .. } => {
                    let by =
                        open.get(&(reader / SESSIONS)).filter(|by| reports.commit_requested.contains_key(by));
                    by.into_iter().for_each(|by| {
                        sources.entry(*by).or_default().insert(written.transaction);
                    });
                }
                _ => {}
            }
        }
    }
    loop {
        let before = sources.len();
        let left: HashSet<Transaction> = sources.keys().copied().collect();
        sources.retain(|_, read_from| read_from.iter().any(|source| left.contains(source)));
        if sources.len() == before {
            return sources.into_keys().map(|transaction| Anomaly::Circular { transaction }).collect();
        }
    }
}

#[cfg(test)]
mod tests;
