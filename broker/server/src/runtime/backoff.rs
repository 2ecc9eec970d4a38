//! A delay that doubles up to a limit, for retries and repeated listings.

use std::time::Duration;

use milena_client::backoff_delay;
use tokio::time::Instant;

/// The state of the delay. It stores no deadline, because adding a configured duration to an `Instant` can overflow.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Backoff {
    first: Duration,
    max: Duration,
    /// The number of delays since the last reset.
    count: u32,
    delay: Duration,
    since: Instant,
}

impl Backoff {
    /// Creates a backoff whose first attempt is due at once.
    pub(crate) fn new(first: Duration, max: Duration) -> Self {
        Self { first, max, count: 0, delay: Duration::ZERO, since: Instant::now() }
    }

    /// Starts the next delay, and returns it.
    pub(crate) fn advance(&mut self) -> Duration {
        (self.delay, self.since) = (backoff_delay(self.first, self.max, self.count), Instant::now());
        self.count = self.count.saturating_add(1);
        self.delay
    }

    /// Makes the next attempt due after `delay`. The delays after that start again at `first`.
    pub(crate) fn reset(&mut self, delay: Duration) {
        *self = Self { delay, ..Self::new(self.first, self.max) };
    }

    /// Resets the backoff if the last attempt is at least `2 * max` ago.
    pub(crate) fn reset_if_unused(&mut self) {
        if self.since.elapsed() / 2 >= self.max {
            self.reset(Duration::ZERO);
        }
    }

    /// Returns true if the current attempt had a delay, even if that delay is over.
    pub(crate) fn has_delay(&self) -> bool {
        !self.delay.is_zero()
    }

    pub(crate) fn remaining(&self) -> Duration {
        self.delay.saturating_sub(self.since.elapsed())
    }

    pub(crate) fn is_due(&self) -> bool {
        self.remaining().is_zero()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_up_to_its_limit_until_it_is_reset() {
        let mut backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(5));
        assert!(backoff.is_due());
        assert_eq!([(); 4].map(|()| backoff.advance().as_secs()), [2, 4, 5, 5]);
        backoff.reset(Duration::MAX);
        assert!(!backoff.is_due());
        assert_eq!(backoff.advance().as_secs(), 2);
    }
}
