//! Measures the recent rate of events and computes how long to delay the next one.
//!
//! Time is divided into windows, and the oldest windows are dropped. The rate is always measured over at least
//! `quota.window.num - 1` windows. A burst after an idle period is therefore allowed, but it delays the events that follow it.
//!
//! Source: `Rate`, `SampledStat` and `QuotaUtils` of Apache Kafka.

use std::collections::VecDeque;

use milena_protocol::Timestamp;

/// `quota.window.num` windows of `quota.window.size.seconds`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Windows {
    /// The number of windows to keep, at least one.
    pub count: usize,
    /// The length of one window in milliseconds, greater than zero. It is also the maximum delay of an event.
    pub length_ms: i64,
}

/// The event counts of the most recent windows.
#[derive(Debug, Clone)]
pub struct Rate {
    windows: Windows,
    /// The start time and event count of each non-empty window, oldest first.
    samples: VecDeque<(Timestamp, u32)>,
}

impl Rate {
    /// Creates a rate with no events.
    pub fn new(windows: Windows) -> Self {
        Self { windows, samples: VecDeque::new() }
    }

    /// Counts an event. Returns the milliseconds by which to delay it to stay within `limit` events per second.
    pub fn record(&mut self, now: Timestamp, limit: i32) -> i64 {
        let Windows { count, length_ms } = self.windows;
        let span_ms = length_ms.saturating_mul(i64::try_from(count).unwrap_or(i64::MAX));
        self.samples.retain(|(begin, _)| now.ms_since(*begin) < span_ms);
        match self.samples.back_mut() {
            Some((begin, events)) if now.ms_since(*begin) < length_ms => *events = events.saturating_add(1),
            _ => self.samples.push_back((now, 1)),
        }
        let measured_ms = self.measured_ms(now);
        let events: u64 = self.samples.iter().map(|(_, events)| u64::from(*events)).sum();
        let rate = events as f64 * 1000.0 / measured_ms as f64;
        let limit = f64::from(limit);
        if rate <= limit {
            return 0;
        }
        let wait_ms = (rate - limit) / limit * measured_ms as f64;
        // `wait_ms` is infinite if the limit is 0.
        if wait_ms < length_ms as f64 { wait_ms.round() as i64 } else { length_ms }
    }

    /// Returns the time since the start of the oldest window. Adds whole windows until the result covers at least `count - 1`
    /// windows.
    fn measured_ms(&self, now: Timestamp) -> i64 {
        let length_ms = self.windows.length_ms;
        let elapsed_ms = self.samples.front().map_or(0, |(begin, _)| now.ms_since(*begin).max(0));
        let missing =
            (i64::try_from(self.windows.count).unwrap_or(i64::MAX) - 1 - elapsed_ms / length_ms).max(0);
        (elapsed_ms + missing.saturating_mul(length_ms)).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOWS: Windows = Windows { count: 11, length_ms: 1_000 };

    #[test]
    fn burst_of_ten_seconds_is_let_through_and_the_rest_held_back() {
        let mut rate = Rate::new(WINDOWS);
        let now = Timestamp(50_000);
        let waits: Vec<i64> = (0..21).map(|_| rate.record(now, 2)).collect();
        assert_eq!(waits[..20], [0; 20]);
        assert_eq!(waits[20], 500, "0.1 per second over the limit for ten seconds");
        assert_eq!(rate.record(now, 2), 1_000);
        assert_eq!(rate.record(now, 2), 1_000, "never longer than a window");
    }

    #[test]
    fn rate_falls_with_time() {
        let mut rate = Rate::new(WINDOWS);
        for _ in 0..30 {
            rate.record(Timestamp(0), 2);
        }
        assert!(rate.record(Timestamp(10_000), 2) > 0);
        assert_eq!(rate.record(Timestamp(11_000), 2), 0, "the first window has expired");
        assert_eq!(rate.samples, [(Timestamp(10_000), 1), (Timestamp(11_000), 1)]);
    }

    #[test]
    fn nothing_allowed_holds_everything_back() {
        let mut rate = Rate::new(WINDOWS);
        assert_eq!(rate.record(Timestamp(0), 0), 1_000);
        assert_eq!(Rate::new(WINDOWS).record(Timestamp(0), i32::MAX), 0);
    }
}
