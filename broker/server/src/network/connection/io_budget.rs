//! A time budget for peers that hold broker memory while they send or read. The budget decreases while the peer is inactive and
//! increases with every byte that it transfers.

use std::time::Duration;

/// Interval at which a waiting connection checks whether its limits have changed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The limits that a peer must meet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct IoLimits {
    /// Maximum time without progress.
    pub(super) pause_max: Duration,
    /// Minimum average transfer rate.
    pub(super) bytes_per_second_min: u32,
}

/// The limits for an arriving request while no other request waits for memory.
pub(super) const ARRIVAL: IoLimits =
    IoLimits { pause_max: Duration::from_secs(30), bytes_per_second_min: 16 * 1024 };
/// The stricter limits that apply while other requests wait for memory.
pub(super) const UNDER_PRESSURE: IoLimits =
    IoLimits { pause_max: Duration::from_secs(2), bytes_per_second_min: 128 * 1024 };
/// The limits for a large response while responses hold twice their budget.
pub(super) const OVER_BUDGET: IoLimits = IoLimits { pause_max: Duration::from_millis(20), ..UNDER_PRESSURE };

/// The remaining time budget.
#[derive(Debug)]
pub(super) struct IoTimeBudget(Duration);

impl IoTimeBudget {
    /// Creates a full budget.
    pub(super) fn new(limits: IoLimits) -> Self {
        Self(limits.pause_max)
    }

    /// Returns how long to wait before the next check, or `None` if the budget is exhausted.
    pub(super) fn wait(&mut self, limits: IoLimits) -> Option<Duration> {
        self.0 = self.0.min(limits.pause_max);
        (!self.0.is_zero()).then(|| self.0.min(CHECK_INTERVAL))
    }

    /// Records that the peer transferred `bytes` after a wait of `waited`.
    pub(super) fn record_transfer(&mut self, waited: Duration, bytes: usize, limits: IoLimits) {
        let earned = Duration::from_secs_f64(bytes as f64 / f64::from(limits.bytes_per_second_min.max(1)));
        self.0 = self.0.saturating_sub(waited).saturating_add(earned).min(limits.pause_max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: IoLimits = IoLimits { pause_max: Duration::from_secs(4), bytes_per_second_min: 100 };

    #[test]
    fn time_runs_out_and_comes_back_with_bytes() {
        let mut budget = IoTimeBudget::new(LIMITS);
        assert_eq!(budget.wait(LIMITS), Some(CHECK_INTERVAL));
        budget.record_transfer(Duration::from_millis(3_500), 0, LIMITS);
        assert_eq!(budget.wait(LIMITS), Some(Duration::from_millis(500)));
        budget.record_transfer(Duration::from_millis(500), 50, LIMITS);
        assert_eq!(budget.wait(LIMITS), Some(Duration::from_millis(500)), "50 bytes are half a second");
        budget.record_transfer(Duration::from_millis(500), 0, LIMITS);
        assert_eq!(budget.wait(LIMITS), None);
        budget.record_transfer(Duration::ZERO, 1_000_000, LIMITS);
        assert_eq!(budget.0, LIMITS.pause_max, "the budget never exceeds pause_max");
    }

    #[test]
    fn stricter_limits_apply_immediately() {
        let mut budget = IoTimeBudget::new(ARRIVAL);
        budget.wait(UNDER_PRESSURE);
        budget.record_transfer(UNDER_PRESSURE.pause_max, 0, UNDER_PRESSURE);
        assert_eq!(budget.wait(UNDER_PRESSURE), None);
    }
}
