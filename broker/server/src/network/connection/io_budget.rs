//! A time budget for peers that hold broker memory while they send or read. The budget decreases while the peer is inactive and
//! increases with every byte that it transfers.

use std::time::Duration;

/// Interval at which a waiting connection checks whether its limits have changed.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// The limits that a peer must meet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Terms {
    /// Maximum time without progress.
    pub(super) pause_max: Duration,
    /// Minimum average transfer rate.
    pub(super) bytes_per_second_min: u32,
}

/// The limits for an arriving request while no other request waits for memory.
pub(super) const ARRIVAL: Terms =
    Terms { pause_max: Duration::from_secs(30), bytes_per_second_min: 16 * 1024 };
/// The stricter limits that apply while other requests wait for memory.
pub(super) const PRESSED: Terms =
    Terms { pause_max: Duration::from_secs(2), bytes_per_second_min: 128 * 1024 };

/// The remaining time budget.
#[derive(Debug)]
pub(super) struct Patience(Duration);

impl Patience {
    /// Creates a full budget.
    pub(super) fn new(limits: Terms) -> Self {
        Self(limits.pause_max)
    }

    /// Returns how long to wait before the next check, or `None` if the budget is exhausted.
    pub(super) fn wait(&mut self, limits: Terms) -> Option<Duration> {
        self.0 = self.0.min(limits.pause_max);
        (!self.0.is_zero()).then(|| self.0.min(LOOK_INTERVAL))
    }

    /// Records that the peer transferred `bytes` after a wait of `waited`.
    pub(super) fn moved(&mut self, waited: Duration, bytes: usize, limits: Terms) {
        let earned = Duration::from_secs_f64(bytes as f64 / f64::from(limits.bytes_per_second_min.max(1)));
        self.0 = self.0.saturating_sub(waited).saturating_add(earned).min(limits.pause_max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERMS: Terms = Terms { pause_max: Duration::from_secs(4), bytes_per_second_min: 100 };

    #[test]
    fn time_runs_out_and_comes_back_with_bytes() {
        let mut budget = Patience::new(TERMS);
        assert_eq!(budget.wait(TERMS), Some(LOOK_INTERVAL));
        budget.moved(Duration::from_millis(3_500), 0, TERMS);
        assert_eq!(budget.wait(TERMS), Some(Duration::from_millis(500)));
        budget.moved(Duration::from_millis(500), 50, TERMS);
        assert_eq!(budget.wait(TERMS), Some(Duration::from_millis(500)), "50 bytes are half a second");
        budget.moved(Duration::from_millis(500), 0, TERMS);
        assert_eq!(budget.wait(TERMS), None);
        budget.moved(Duration::ZERO, 1_000_000, TERMS);
        assert_eq!(budget.0, TERMS.pause_max, "the budget never exceeds pause_max");
    }

    #[test]
    fn harder_terms_count_at_once() {
        let mut budget = Patience::new(ARRIVAL);
        budget.wait(PRESSED);
        budget.moved(PRESSED.pause_max, 0, PRESSED);
        assert_eq!(budget.wait(PRESSED), None);
    }
}
