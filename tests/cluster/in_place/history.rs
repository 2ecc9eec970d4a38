//! The events that clients report, their comparison with a log, and the gaps between them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::UNIX_EPOCH;

use anyhow::ensure;
use milena_protocol::records::Record;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// The record was acknowledged. If it is in a transaction, the commit was acknowledged too.
    Written,
    /// The group member received the record.
    Read,
    /// The group member committed an offset after the record.
    Committed,
}

/// Identifies the events of one kind in one partition.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Series {
    pub(super) kind: Kind,
    pub(super) topic: String,
    pub(super) partition: i32,
}

impl fmt::Display for Series {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}-{} ({:?})", self.topic, self.partition, self.kind)
    }
}

/// A record in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry {
    offset: i64,
    value: u64,
}

impl Entry {
    pub(super) fn of(record: &Record) -> Self {
        let value = String::from_utf8_lossy(record.value.as_deref().unwrap()).parse().unwrap();
        Self { offset: record.offset.0, value }
    }
}

/// A line of the form `written|read|committed TOPIC PARTITION OFFSET VALUE MILLISECONDS`.
pub(super) struct Event {
    pub(super) series: Series,
    entry: Entry,
    pub(super) time_ms: u128,
}

impl Event {
    pub(super) fn parse(line: &str) -> Option<Self> {
        let mut words = line.split(' ');
        let kind = match words.next()? {
            "written" => Kind::Written,
            "read" => Kind::Read,
            "committed" => Kind::Committed,
            _ => return None,
        };
        let series = Series { kind, topic: words.next()?.to_owned(), partition: words.next()?.parse().ok()? };
        let entry = Entry { offset: words.next()?.parse().ok()?, value: words.next()?.parse().ok()? };
        Some(Self { series, entry, time_ms: words.next()?.parse().ok()? })
    }
}

/// The time between two consecutive events of a series.
pub(super) struct Gap {
    pub(super) length_ms: u128,
    pub(super) series: Series,
}

/// Returns the time on the clock of the events.
pub(crate) fn now_ms() -> u128 {
    UNIX_EPOCH.elapsed().unwrap().as_millis()
}

/// Returns the longest gap that ended after `since_ms`.
pub(super) fn longest_gap(events: impl Iterator<Item = Event>, since_ms: u128) -> Gap {
    let mut latest = BTreeMap::new();
    let gaps = events.filter_map(|Event { series, time_ms, .. }| {
        let length_ms = time_ms.saturating_sub(latest.insert(series.clone(), time_ms)?);
        (time_ms > since_ms).then_some(Gap { length_ms, series })
    });
    gaps.max_by_key(|gap| gap.length_ms).expect("the clients made progress")
}

/// Checks the events of one partition against its committed records and the group's offset.
///
/// The written and the read records must both equal the log. A record may be read again only until its offset is committed.
pub(super) fn check(events: &[Event], log: &[Entry], group_offset: i64) -> anyhow::Result<()> {
    for pair in log.windows(2) {
        ensure!(pair[0].value < pair[1].value, "duplicated or out of order: {pair:?}");
    }
    let log: BTreeSet<_> = log.iter().copied().collect();
    for kind in [Kind::Written, Kind::Read] {
        let reported: BTreeSet<_> =
            events.iter().filter(|event| event.series.kind == kind).map(|event| event.entry).collect();
        ensure!(reported.is_subset(&log), "{kind:?}, but not in the log: {:?}", &reported - &log);
        ensure!(log.is_subset(&reported), "in the log, but not {kind:?}: {:?}", &log - &reported);
    }
    let mut committed = 0;
    for Event { series, entry, .. } in events {
        match series.kind {
            Kind::Written => {}
            Kind::Read => {
                ensure!(entry.offset >= committed, "{entry:?} was read after a commit of offset {committed}")
            }
            Kind::Committed => committed = entry.offset + 1,
        }
    }
    ensure!(group_offset >= committed, "the group's offset is {group_offset} after a commit of {committed}");
    Ok(())
}

#[test]
fn check_rejects_lost_moved_duplicated_and_aborted_records_and_lost_commits() {
    let passes = |kinds: &str, log: &[(i64, u64)], group_offset: i64| {
        let events: Vec<_> =
            kinds.split(' ').map(|kind| Event::parse(&format!("{kind} t 0 5 1 0")).unwrap()).collect();
        let log: Vec<_> = log.iter().map(|&(offset, value)| Entry { offset, value }).collect();
        check(&events, &log, group_offset).is_ok()
    };
    assert!(passes("written read read committed", &[(5, 1)], 6));
    for log in [vec![], vec![(4, 1)], vec![(5, 1), (6, 1)], vec![(5, 1), (6, 2)]] {
        assert!(!passes("written read committed", &log, 6), "{log:?}");
    }
    assert!(!passes("written", &[(5, 1)], 6));
    assert!(!passes("written read committed read", &[(5, 1)], 6));
    assert!(!passes("written read committed", &[(5, 1)], 5));
}

#[test]
fn gaps_are_measured_per_partition_and_count_when_they_end() {
    let times = [(0, 0), (0, 900), (1, 950), (1, 1100), (0, 1200)];
    let events =
        times.map(|(partition, time_ms)| Event::parse(&format!("read t {partition} 0 0 {time_ms}")).unwrap());
    let gap = longest_gap(events.into_iter(), 1000);
    assert_eq!((gap.length_ms, gap.series.partition), (300, 0));
}
