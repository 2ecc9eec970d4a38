//! The clock of garbage collection. A wrong system time must not make the backup expire. So this clock detects forward jumps with
//! the monotonic clock, and accepts them only after a long time.

use std::time::Duration;

use milena_core::remote::MARGIN_MS_MAX;
use milena_protocol::Timestamp;
use tokio::time::Instant;

/// A jump of the system clock is accepted only after it has lasted at least this long.
const STEP_DURATION_MIN: Duration = Duration::from_secs(24 * 60 * 60);

/// The last accepted time of the system clock, and the monotonic time at which it was read.
pub(crate) struct SteadyClock {
    time: Timestamp,
    read_at: Instant,
}

impl SteadyClock {
    pub(crate) fn new(time: Timestamp, read_at: Instant) -> Self {
        Self { time, read_at }
    }

    /// Returns the system time `time`, minus any recent forward jump. A jump is recent until it has lasted both `retention` and
    /// [`STEP_DURATION_MIN`].
    pub(super) fn correct(&mut self, time: Timestamp, read_at: Instant, retention: Duration) -> Timestamp {
        let elapsed = read_at.saturating_duration_since(self.read_at);
        let expected = self.time.plus_ms(i64::try_from(elapsed.as_millis()).unwrap_or(i64::MAX));
        let is_step = time.ms_since(expected).saturating_abs() > MARGIN_MS_MAX;
        if is_step && elapsed < retention.max(STEP_DURATION_MIN) {
            return time.min(expected);
        }
        *self = Self::new(time, read_at);
        time
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_forward_is_accepted_after_the_retention() {
        let (start, hour) = (Instant::now(), Duration::from_secs(3_600));
        let time = |hours: i64| Timestamp(hours * 3_600_000);
        let mut clock = SteadyClock::new(time(0), start);
        for (elapsed, shown, expected) in
            [(1_u32, 101, 1), (2, 0, 0), (3, 3, 3), (50, 150, 50), (51, 151, 151)]
        {
            assert_eq!(clock.correct(time(shown), start + hour * elapsed, hour * 48), time(expected));
        }
    }
}
