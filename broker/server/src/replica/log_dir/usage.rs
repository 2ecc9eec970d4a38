//! The use of a log directory's file system, and how fast it grows. The operator sizes volumes by it.

use milena_protocol::Timestamp;
use milena_storage::disk::Space;
use serde::Serialize;

/// The time constants of the two averages.
const RECENT_MS: f64 = 30_000.0;
const HOURLY_MS: f64 = 3_600_000.0;
/// [`DiskUsage::measure`] reports no halving below this share of free space.
const FREE_SHARE_MIN: u64 = 64;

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
    /// The most free space since it has last halved.
    #[serde(skip)]
    free_bytes_max: u64,
}

impl DiskUsage {
    /// Adds a measurement. Returns true if the free space has halved again.
    pub(crate) fn measure(&mut self, now: Timestamp, space: Space) -> bool {
        let used_bytes = space.total_bytes.saturating_sub(space.usable_bytes);
        if let Some(ms) = self.at.map(|at| now.ms_since(at) as f64).filter(|ms| *ms > 0.0) {
            let rate = (used_bytes as f64 - self.used_bytes as f64) * 1_000.0 / ms;
            self.recent_rate += (rate - self.recent_rate) * (1.0 - (-ms / RECENT_MS).exp());
            self.hourly_rate += (rate - self.hourly_rate) * (1.0 - (-ms / HOURLY_MS).exp());
        }
        (self.total_bytes, self.used_bytes, self.at) = (space.total_bytes, used_bytes, Some(now));
        let has_halved = space.usable_bytes < self.free_bytes_max / 2
            && self.free_bytes_max > space.total_bytes / FREE_SHARE_MIN;
        self.free_bytes_max = space.usable_bytes.max(if has_halved { 0 } else { self.free_bytes_max });
        has_halved
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_follow_the_growth_and_each_halving_is_reported_once() {
        let (mut usage, mut halvings) = (DiskUsage::default(), Vec::new());
        for second in 0..=1_000 {
            let space = Space { total_bytes: 1_000_000, usable_bytes: 1_000_000 - 1_000 * second };
            halvings.extend(usage.measure(Timestamp(1_000 * second as i64), space).then_some(second));
        }
        assert_eq!(halvings, [501, 751, 876, 939, 970, 986]);
        assert_eq!((usage.recent_rate.round(), usage.hourly_rate.round()), (1_000.0, 243.0));
    }
}
