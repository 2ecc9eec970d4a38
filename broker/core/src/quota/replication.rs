//! Replication throttles (KIP-73): which replicas are throttled, and whether the byte rate exceeds the limit.
//!
//! Fetches are never delayed. Instead, an out-of-sync replica is skipped while the rate is above the limit. An in-sync replica is
//! never skipped, so a throttle cannot shrink an ISR. Unlike in Kafka, its bytes do not count, and a new limit applies at once.
//!
//! Source: `ReplicationQuotaManager` and `SimpleRate` of Apache Kafka.

use std::collections::{BTreeSet, VecDeque};

use milena_protocol::{NodeId, PartitionIndex, Timestamp};

use super::Windows;

/// The value of `leader.replication.throttled.replicas` or `follower.replication.throttled.replicas`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum ThrottledReplicas {
    /// No replicas are throttled.
    #[default]
    NoReplicas,
    /// All replicas of the topic: `*`.
    AllReplicas,
    /// The listed replicas: `partition:broker,...`.
    Replicas(BTreeSet<(PartitionIndex, NodeId)>),
}

impl ThrottledReplicas {
    /// Parses the entries of a configuration value. Malformed entries are skipped.
    pub fn from_entries(entries: &[String]) -> Self {
        let replica = |entry: &String| {
            let (partition, broker) = entry.split_once(':')?;
            Some((PartitionIndex(partition.trim().parse().ok()?), NodeId(broker.trim().parse().ok()?)))
        };
        match entries {
            [] => Self::NoReplicas,
            [all] if all == "*" => Self::AllReplicas,
            entries => Self::Replicas(entries.iter().filter_map(replica).collect()),
        }
    }

    /// Returns true if the replica of `partition` on `node` is throttled.
    pub fn includes(&self, partition: PartitionIndex, node: NodeId) -> bool {
        match self {
            Self::NoReplicas => false,
            Self::AllReplicas => true,
            Self::Replicas(replicas) => replicas.contains(&(partition, node)),
        }
    }
}

/// The byte counts of the most recent windows.
#[derive(Debug, Clone)]
pub struct ByteRate {
    windows: Windows,
    /// The start time and byte count of each non-empty window, oldest first.
    samples: VecDeque<(Timestamp, u64)>,
    /// The limit of the last check.
    limit: Option<u64>,
}

impl ByteRate {
    /// Creates a rate with no recorded bytes.
    pub fn new(windows: Windows) -> Self {
        Self { windows, samples: VecDeque::new(), limit: None }
    }

    /// Counts bytes.
    pub fn record(&mut self, now: Timestamp, bytes: u64) {
        self.drop_expired(now);
        match self.samples.back_mut() {
            Some((begin, sum)) if now.ms_since(*begin) < self.windows.length_ms => {
                *sum = sum.saturating_add(bytes);
            }
            _ => self.samples.push_back((now, bytes)),
        }
    }

    /// Returns true if the rate exceeds `limit` bytes per second. The rate is measured from the start of the oldest retained
    /// window. A time shorter than one window counts as one window.
    pub fn is_above(&mut self, now: Timestamp, limit: u64) -> bool {
        self.drop_expired(now);
        let Some((begin, _)) = self.samples.front() else { return false };
        let elapsed_ms = now.ms_since(*begin).max(self.windows.length_ms);
        let bytes: u64 = self.samples.iter().map(|(_, bytes)| *bytes).fold(0, u64::saturating_add);
        let elapsed_ms = u64::try_from(elapsed_ms).unwrap_or(1).max(1);
        u128::from(bytes) * 1_000 > u128::from(limit) * u128::from(elapsed_ms)
    }

    /// Like [`Self::is_above`], for a limit that can change. The earlier windows then count only with their excess over the old
    /// limit, and they delay the next bytes no longer than before.
    pub fn is_above_current(&mut self, now: Timestamp, limit: u64) -> bool {
        if let Some(old) = self.limit.replace(limit).filter(|old| *old != limit)
            && let Some((begin, _)) = self.samples.front().copied()
        {
            let bytes: f64 = self.samples.drain(..).map(|(_, bytes)| bytes as f64).sum();
            let excess = bytes - old as f64 * now.ms_since(begin) as f64 / 1_000.0;
            self.samples.push_back((now, (excess * (limit as f64 / old as f64).min(1.0)) as u64));
        }
        self.is_above(now, limit)
    }

    fn drop_expired(&mut self, now: Timestamp) {
        let count = i64::try_from(self.windows.count).unwrap_or(i64::MAX);
        let span_ms = self.windows.length_ms.saturating_mul(count);
        self.samples.retain(|(begin, _)| now.ms_since(*begin) < span_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_name_replicas() {
        let parse = |text: &str| {
            ThrottledReplicas::from_entries(&text.split(',').map(str::to_owned).collect::<Vec<_>>())
        };
        let includes = |throttled: &ThrottledReplicas, partition, node| {
            throttled.includes(PartitionIndex(partition), NodeId(node))
        };
        assert!(!includes(&ThrottledReplicas::from_entries(&[]), 0, 1));
        assert!(includes(&parse("*"), 7, 9));
        let some = parse("0:1,3:2");
        let included =
            [(0, 1), (3, 2), (0, 2), (3, 1)].map(|(partition, node)| includes(&some, partition, node));
        assert_eq!(included, [true, true, false, false]);
    }

    #[test]
    fn new_limit_neither_stalls_nor_bursts() {
        for (old, new) in [(1_000_000, 1_000), (1_000, 1_000_000)] {
            let mut rate = ByteRate::new(Windows { count: 11, length_ms: 1_000 });
            let mut sent = [0; 2];
            for ms in 0..23_000 {
                let limit = if ms < 20_000 { old } else { new };
                while !rate.is_above_current(Timestamp(ms), limit) {
                    rate.record(Timestamp(ms), limit / 100);
                    sent[usize::from(ms >= 20_000)] += limit / 100;
                }
            }
            assert!((2 * new..=4 * new).contains(&sent[1]), "{sent:?} in three seconds at {new}");
        }
    }

    #[test]
    fn rate_is_that_of_the_last_windows() {
        let mut rate = ByteRate::new(Windows { count: 11, length_ms: 1_000 });
        assert!(!rate.is_above(Timestamp(0), 0), "nothing was sent");
        rate.record(Timestamp(0), 5_000);
        assert!(rate.is_above(Timestamp(0), 4_999));
        assert!(!rate.is_above(Timestamp(0), 5_000), "the rate is measured over at least one window");
        assert!(rate.is_above(Timestamp(4_000), 1_249));
        assert!(!rate.is_above(Timestamp(5_000), 1_000));
        rate.record(Timestamp(6_000), 1_000);
        assert!(!rate.is_above(Timestamp(11_000), 1_000), "the first window has expired");
        assert!(rate.is_above(Timestamp(11_000), 199));
    }
}
