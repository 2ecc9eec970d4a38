//! The use of a log directory's file system, and how fast it grows. The operator sizes volumes by it.
//!
//! The growth is that of the logs. The file system's own figure jumps, because XFS preallocates up to the size of each open segment.

use milena_core::balance::OtherFiles;
use milena_protocol::Timestamp;
use milena_storage::disk::Space;
use serde::Serialize;

/// The time constants of the two averages.
const RECENT_MS: f64 = 30_000.0;
const HOURLY_MS: f64 = 3_600_000.0;
/// The logs are counted again after this time, and a millisecond for each of them.
const COUNT_INTERVAL_MS: i64 = 500;
/// A disk has filled further when this part of it, or half of its free space, was used.
const STEP_DIVISOR: u64 = 16;
/// There is no further step below this part of free space.
const FREE_DIVISOR_MIN: u64 = 64;
/// Below this part of free space, a disk is short of space.
const SHORT_DIVISOR: u64 = 16;

/// The change of a disk since the last measurement.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Change {
    /// The disk has filled by another step.
    pub(crate) has_filled: bool,
    pub(crate) has_become_short: bool,
}

/// The number of logs that a count has visited, and the total size of those in the directory.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Logs {
    pub(crate) count: i64,
    pub(crate) bytes: u64,
}

/// The last measurement. All values are 0 before the first.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DiskUsage {
    total_bytes: u64,
    used_bytes: u64,
    /// The used bytes without short-lived files and preallocated space.
    lasting_bytes: u64,
    /// The growth in bytes per second, as exponential averages.
    recent_rate: f64,
    hourly_rate: f64,
    #[serde(skip)]
    counted: Option<(Timestamp, Logs)>,
    #[serde(skip)]
    other_files: OtherFiles,
    /// The most free space since the last step.
    #[serde(skip)]
    free_bytes_max: u64,
    /// True if a replica has copied older records since the last count. That growth does not last.
    #[serde(skip)]
    pub(crate) has_copied: bool,
}

impl DiskUsage {
    pub(crate) fn is_count_due(&self, now: Timestamp) -> bool {
        self.counted.is_none_or(|(at, logs)| now.ms_since(at).abs() >= COUNT_INTERVAL_MS + logs.count)
    }

    /// Adds a count of the logs, which must follow a measurement.
    pub(crate) fn count(&mut self, now: Timestamp, logs: Logs) {
        let lasts = !std::mem::take(&mut self.has_copied);
        if let Some((at, before)) = self.counted.replace((now, logs)).filter(|(at, _)| *at < now && lasts) {
            let ms = now.ms_since(at) as f64;
            let rate = (logs.bytes as f64 - before.bytes as f64) * 1_000.0 / ms;
            self.recent_rate += (rate - self.recent_rate) * (1.0 - (-ms / RECENT_MS).exp());
            self.hourly_rate += (rate - self.hourly_rate) * (1.0 - (-ms / HOURLY_MS).exp());
        }
        let other = self.other_files.lasting(now, self.used_bytes as i64 - logs.bytes as i64);
        self.lasting_bytes =
            if self.is_short() { self.used_bytes } else { logs.bytes.saturating_add_signed(other) };
    }

    fn is_short(&self) -> bool {
        self.total_bytes - self.used_bytes < self.total_bytes / SHORT_DIVISOR
    }

    /// Adds a measurement of the file system.
    pub(crate) fn measure(&mut self, space: Space) -> Change {
        let was_short = self.is_short();
        self.total_bytes = space.total_bytes;
        self.used_bytes = space.total_bytes.saturating_sub(space.usable_bytes);
        let step = (self.free_bytes_max / 2).min(space.total_bytes / STEP_DIVISOR);
        let has_filled = space.usable_bytes < self.free_bytes_max - step
            && self.free_bytes_max > space.total_bytes / FREE_DIVISOR_MIN;
        self.free_bytes_max = space.usable_bytes.max(if has_filled { 0 } else { self.free_bytes_max });
        Change { has_filled, has_become_short: self.is_short() && !was_short }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_is_reported_once() {
        let (mut usage, mut steps, mut short) = (DiskUsage::default(), Vec::new(), Vec::new());
        for second in 0..=1_000 {
            let change =
                usage.measure(Space { total_bytes: 1_000_000, usable_bytes: 1_000_000 - 1_000 * second });
            steps.extend(change.has_filled.then_some(second));
            short.extend(change.has_become_short.then_some(second));
        }
        assert_eq!(steps, Vec::from_iter((1..=14).map(|step| 63 * step).chain([942, 972, 987])));
        assert_eq!(short, [938]);
    }

    #[test]
    fn growth_ignores_preallocation_and_copies_until_the_disk_is_short() {
        let mut usage = DiskUsage::default();
        let mut add = |second: u64, bytes: u64, used: u64, has_copied| {
            usage.measure(Space { total_bytes: 9_000_000, usable_bytes: 9_000_000 - used });
            usage.has_copied = has_copied;
            usage.count(Timestamp(1_000 * second as i64), Logs { count: 1, bytes });
            (usage.lasting_bytes, usage.recent_rate.round(), usage.hourly_rate.round())
        };
        for second in 0..1_000 {
            add(second, 1_000 * second, 7 + (1_000 * second).next_multiple_of(100_000), false);
        }
        assert_eq!(add(1_000, 1_000_000, 2_000_000, false), (1_000_007, 1_000.0, 243.0));
        assert_eq!(add(1_001, 5_000_000, 6_000_000, true), (5_000_007, 1_000.0, 243.0));
        assert_eq!(add(1_002, 5_001_000, 8_900_000, false).0, 8_900_000);
    }
}
