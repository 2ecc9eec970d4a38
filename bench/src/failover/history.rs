//! The acknowledgements and errors that a client received. Times are microseconds since 1970.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// An acknowledged record.
#[derive(Debug, Clone, Copy)]
struct Ack {
    number: u64,
    time_us: i64,
}

/// All results that a client reported.
#[derive(Debug)]
pub(super) struct History {
    /// The acknowledgements of each partition, in order of arrival.
    acknowledged: Vec<Vec<Ack>>,
    /// The time and reason of each failed record.
    errors: Vec<(i64, String)>,
}

/// The effect of a fault on a client during a time range.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Impact {
    /// The longest time without an acknowledgement in any partition, in ms.
    pub(super) gap_ms: f64,
    /// Number of failed records.
    pub(super) errors: usize,
    /// Acknowledged records that cannot be read.
    pub(super) lost: usize,
    /// Acknowledged records that are read more than once.
    pub(super) duplicates: usize,
}

impl History {
    pub(super) fn new(partitions: usize) -> Self {
        Self { acknowledged: vec![Vec::new(); partitions], errors: Vec::new() }
    }

    /// Records one output line of a producer. Returns false if the line is not a valid result.
    pub(super) fn record_line(&mut self, line: &str) -> bool {
        self.parse(line).is_some()
    }

    fn parse(&mut self, line: &str) -> Option<()> {
        let mut fields = line.splitn(5, ' ');
        let kind = fields.next()?;
        let number = fields.next()?.parse().ok()?;
        let partition: usize = fields.next()?.parse().ok()?;
        let time_us = fields.next()?.parse().ok()?;
        match kind {
            "A" => self.acknowledged.get_mut(partition)?.push(Ack { number, time_us }),
            "E" => self.errors.push((time_us, fields.next().unwrap_or_default().to_owned())),
            _ => return None,
        }
        Some(())
    }

    /// Returns the time of the last acknowledgement in the partition that has waited longest.
    pub(super) fn oldest_last_ack_us(&self) -> i64 {
        let last = |acks: &Vec<Ack>| acks.last().map_or(0, |ack| ack.time_us);
        self.acknowledged.iter().map(last).min().unwrap_or_default()
    }

    /// Returns the number of acknowledged records.
    pub(super) fn count(&self) -> usize {
        self.acknowledged.iter().map(Vec::len).sum()
    }

    /// Returns the distinct error reasons.
    pub(super) fn reasons(&self) -> BTreeSet<&str> {
        self.errors.iter().map(|(_, reason)| reason.as_str()).collect()
    }

    /// Returns the impact during `time`. `copies` maps each record number to how often it was read back.
    pub(super) fn impact(&self, time: &Range<i64>, copies: &BTreeMap<u64, usize>) -> Impact {
        let gap_us = self.acknowledged.iter().map(|acks| longest_gap(acks, time)).max().unwrap_or(0);
        let acks = self.acknowledged.iter().flatten().filter(|ack| time.contains(&ack.time_us));
        let copies = |ack: &Ack| copies.get(&ack.number).copied().unwrap_or(0);
        let (mut lost, mut duplicates) = (0, 0);
        for count in acks.map(copies) {
            lost += usize::from(count == 0);
            duplicates += usize::from(count > 1);
        }
        let errors = self.errors.iter().filter(|(at, _)| time.contains(at)).count();
        Impact { gap_ms: gap_us as f64 / 1000.0, errors, lost, duplicates }
    }
}

/// Returns the longest gap between two consecutive acknowledgements that overlaps `time`, or 0 if no gap overlaps it.
fn longest_gap(acks: &[Ack], time: &Range<i64>) -> i64 {
    let pairs = acks.windows(2).map(|pair| (pair[0].time_us, pair[1].time_us));
    pairs
        .filter(|(from, to)| *to >= time.start && *from < time.end)
        .map(|(from, to)| to - from)
        .max()
        .unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(lines: &[&str]) -> History {
        let mut history = History::new(2);
        lines.iter().for_each(|line| assert!(history.record_line(line), "{line}"));
        history
    }

    #[test]
    fn the_longest_gap_of_a_partition_counts_also_where_it_began_before() {
        let history = history(&["A 1 0 900", "A 2 1 1100", "A 3 0 5900", "A 4 1 2100", "A 5 0 20000"]);
        let copies = (1..=5).map(|number| (number, 1)).collect();
        assert_eq!(history.impact(&(1000..6000), &copies).gap_ms, 14.1);
        assert_eq!(history.impact(&(1000..5000), &copies).gap_ms, 5.0);
        assert_eq!(history.oldest_last_ack_us(), 2100);
    }

    #[test]
    fn acknowledged_records_are_lost_or_doubled_and_errors_counted() {
        let history = history(&["A 1 0 10", "A 2 0 11", "A 3 1 12", "E 4 1 13 timed out", "E 5 1 99 later"]);
        let copies = BTreeMap::from([(2, 2), (3, 1), (4, 1)]);
        let impact = history.impact(&(0..50), &copies);
        assert_eq!((impact.lost, impact.duplicates, impact.errors), (1, 1, 1));
        assert_eq!(history.reasons(), BTreeSet::from(["timed out", "later"]));
    }

    #[test]
    fn an_invalid_line_is_rejected() {
        assert!(!History::new(1).record_line("Exception in thread"));
        assert!(!History::new(1).record_line("A 1 7 10"));
    }
}
