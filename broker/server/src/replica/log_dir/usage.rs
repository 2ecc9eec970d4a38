//! The use of a log directory's file system, and how fast it grows. The operator sizes volumes by it.

use milena_protocol::Timestamp;
use milena_storage::disk::Space;
use serde::Serialize;

/// The time constants of the two averages.
const RECENT_MS: f64 = 30_000.0;
const HOURLY_MS: f64 = 3_600_000.0;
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

/// The last measurement. All values are 0 before the first.
#[derive(Debug, Clone, Copy, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DiskUsage {
    total_bytes: u64,
    used_bytes: u64,
    /// The growth in bytes per second, as exponential averages.
    recent_rate: f64,
    hourly_rate: f64,
    #[serde(skip)]
    at: Option<Timestamp>,
    /// The most free space since the last step.
    #[serde(skip)]
    free_bytes_max: u64,
    /// True if a replica has copied older records since the last measurement. That growth does not last.
    #[serde(skip)]
    pub(crate) has_copied: bool,
}

impl DiskUsage {
    /// Adds a measurement.
    pub(crate) fn measure(&mut self, now: Timestamp, space: Space) -> Change {
        let is_short = |it: &Self| it.total_bytes - it.used_bytes < it.total_bytes / SHORT_DIVISOR;
        let was_short = is_short(self);
        let used_bytes = space.total_bytes.saturating_sub(space.usable_bytes);
        let lasts = !std::mem::take(&mut self.has_copied);
        if let Some(ms) = self.at.map(|at| now.ms_since(at) as f64).filter(|ms| *ms > 0.0 && lasts) {
            let rate = (used_bytes as f64 - self.used_bytes as f64) * 1_000.0 / ms;
            self.recent_rate += (rate - self.recent_rate) * (1.0 - (-ms / RECENT_MS).exp());
            self.hourly_rate += (rate - self.hourly_rate) * (1.0 - (-ms / HOURLY_MS).exp());
        }
        (self.total_bytes, self.used_bytes, self.at) = (space.total_bytes, used_bytes, Some(now));
        let step = (self.free_bytes_max / 2).min(space.total_bytes / STEP_DIVISOR);
        let has_filled = space.usable_bytes < self.free_bytes_max - step
            && self.free_bytes_max > space.total_bytes / FREE_DIVISOR_MIN;
        self.free_bytes_max = space.usable_bytes.max(if has_filled { 0 } else { self.free_bytes_max });
        Change { has_filled, has_become_short: is_short(self) && !was_short }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_follow_the_growth_and_each_step_is_reported_once() {
        let (mut usage, mut steps, mut short) = (DiskUsage::default(), Vec::new(), Vec::new());
        for second in 0..=1_000 {
            let space = Space { total_bytes: 1_000_000, usable_bytes: 1_000_000 - 1_000 * second };
            let change = usage.measure(Timestamp(1_000 * second as i64), space);
            steps.extend(change.has_filled.then_some(second));
            short.extend(change.has_become_short.then_some(second));
        }
        assert_eq!(steps, Vec::from_iter((1..=14).map(|step| 63 * step).chain([942, 972, 987])));
        assert_eq!(short, [938]);
        assert_eq!((usage.recent_rate.round(), usage.hourly_rate.round()), (1_000.0, 243.0));
        usage.has_copied = true;
        usage.measure(Timestamp(1_001_000), Space { total_bytes: 9_000_000, usable_bytes: 0 });
        assert_eq!(usage.recent_rate.round(), 1_000.0);
    }
}
