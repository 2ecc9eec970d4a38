//! Statistics of a run.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use crate::faults::Fault;
use crate::history::{AUDITORS, Event, Position, Record};
use crate::verdict::Anomaly;

/// Event counts of a history.
#[derive(Debug, Default)]
pub(crate) struct Statistics {
    sent: usize,
    acknowledged: usize,
    failed: usize,
    polled: usize,
    audited: usize,
    resent: usize,
    leader_changes: usize,
    controllers: usize,
    producers: usize,
    consumers: usize,
}

impl Statistics {
    pub(crate) fn from_history(history: &[Event]) -> Self {
        let mut statistics = Self::default();
        let (mut producers, mut consumers) = (HashSet::new(), HashSet::new());
        for event in history {
            match *event {
                Event::Sent { record, .. } => {
                    statistics.sent += 1;
                    producers.insert(record.writer);
                }
                Event::Acknowledged { .. } => statistics.acknowledged += 1,
                Event::Failed { .. } => statistics.failed += 1,
                Event::Polled { reader, .. } if reader < AUDITORS => statistics.audited += 1,
                Event::Polled { .. } => statistics.polled += 1,
                Event::Began { reader, .. } => {
                    consumers.insert(reader);
                }
                Event::LeaderReported { .. } => statistics.leader_changes += 1,
                Event::QuorumLeader { .. } => statistics.controllers += 1,
                Event::Stalled { .. } | Event::Lagged { .. } => {}
            }
        }
        (statistics.producers, statistics.consumers) = (producers.len(), consumers.len());
        statistics.resent = resent(history);
        statistics
    }

    /// Returns the number of failed records.
    pub(crate) fn failed(&self) -> usize {
        self.failed
    }

    /// Returns the number of records for which the producer got no result.
    pub(crate) fn without_response(&self) -> usize {
        self.sent - self.acknowledged - self.failed
    }

    pub(crate) fn print(&self, faults: &BTreeMap<Fault, usize>, anomalies: &BTreeSet<Anomaly>) {
        for (fault, count) in faults {
            eprintln!("{count:>9}  {fault:?}");
        }
        let mut kinds: BTreeMap<&str, usize> = BTreeMap::new();
        anomalies.iter().for_each(|anomaly| *kinds.entry(anomaly.kind()).or_default() += 1);
        let rows = [
            ("faults", faults.values().sum()),
            ("producers", self.producers),
            ("consumers, including auditors", self.consumers),
            ("records sent", self.sent),
            ("acknowledged", self.acknowledged),
            ("failed", self.failed),
            ("without a response", self.without_response()),
            ("sent again by their client in a new session", self.resent),
            ("records polled", self.polled),
            ("records audited", self.audited),
            ("leader changes observed", self.leader_changes),
            ("controller changes observed", self.controllers),
            ("operations", self.sent + self.polled + self.audited),
            ("anomalies", anomalies.len()),
        ];
        for (what, count) in rows.into_iter().chain(kinds) {
            eprintln!("{count:>9}  {what}");
        }
    }
}

/// Counts the duplicate copies of records.
fn resent(history: &[Event]) -> usize {
    let mut places: HashMap<Record, HashSet<Position>> = HashMap::new();
    for event in history {
        if let Event::Polled { reader: 0, place, record, .. } = *event {
            places.entry(record).or_default().insert(place);
        }
    }
    places.values().map(|places| places.len() - 1).sum()
}
