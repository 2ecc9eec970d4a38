//! A leaky bucket that tracks usage and drains at the rate of the limit.
//!
//! A client may use the quota for [`Limit::burst_ms`] milliseconds at once. That amount is the burst size, `room`. A client that
//! uses more is throttled for `(used - room) / rate` seconds, as in `QuotaUtils` of Apache Kafka.
//!
//! Deliberate difference: Kafka sums the most recent windows and drops the oldest one with all its usage. Each time a window is
//! dropped, a busy client can send another burst. Its rate over a minute then differs from the quota by up to 10%. In Milena the
//! rate is steady after the first burst, and a client that opens another connection uses the same bucket.

use milena_protocol::Timestamp;

/// A rate limit with its burst size and maximum throttle time.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Limit {
    /// The allowed amount per second. It must be greater than zero.
    pub rate: f64,
    /// The burst window. The quota of this whole window may be used at once.
    pub burst_ms: i64,
    /// The maximum throttle time. The bucket does not count the part of the usage that would need a longer throttle time.
    pub pause_ms_max: i64,
}

impl Limit {
    /// Returns the burst size, which is the amount that may be used at once.
    pub fn room(&self) -> f64 {
        self.rate * self.burst_ms as f64 / 1000.0
    }

    /// Returns the time that the bucket needs to drain `amount`.
    fn pause_ms(&self, amount: f64) -> i64 {
        // The cast saturates if the result does not fit into an `i64`.
        ((amount.max(0.0) / self.rate * 1000.0).ceil() as i64).min(self.pause_ms_max)
    }
}

/// A leaky bucket with the usage that has not drained yet.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Bucket {
    used: f64,
    at: Timestamp,
}

impl Bucket {
    /// Returns the time of the last use.
    pub fn at(&self) -> Timestamp {
        self.at
    }

    fn drain(&mut self, now: Timestamp, limit: Limit) {
        let elapsed_ms = now.ms_since(self.at).max(0) as f64;
        self.used = (self.used - limit.rate * elapsed_ms / 1000.0).max(0.0);
        self.at = self.at.max(now);
    }

    fn add(&mut self, amount: f64, limit: Limit) {
        let debt_max = limit.rate * limit.pause_ms_max as f64 / 1000.0;
        self.used = (self.used + amount).min(limit.room() + debt_max);
    }

    /// Adds an amount that was already used. Returns the client's throttle time in milliseconds.
    pub fn take(&mut self, now: Timestamp, amount: f64, limit: Limit) -> i64 {
        self.drain(now, limit);
        self.add(amount, limit);
        limit.pause_ms(self.used - limit.room())
    }

    /// Adds `amount` if the usage then stays within the burst size. An empty bucket accepts any amount, because an amount above
    /// the burst size could otherwise never be added. Later requests then wait for the bucket to drain.
    ///
    /// # Errors
    /// The milliseconds to wait until the amount fits.
    pub fn take_if_room(&mut self, now: Timestamp, amount: f64, limit: Limit) -> Result<(), i64> {
        self.drain(now, limit);
        let room = limit.room();
        if self.used > 0.0 && self.used + amount > room {
            return Err(limit.pause_ms(self.used + amount.min(room) - room).max(1));
        }
        self.add(amount, limit);
        Ok(())
    }

    /// Adds an amount unless the limit is already exceeded.
    ///
    /// # Errors
    /// The milliseconds to wait.
    pub fn take_unless_spent(&mut self, now: Timestamp, amount: f64, limit: Limit) -> Result<(), i64> {
        match self.take(now, 0.0, limit) {
            0 => {
                self.add(amount, limit);
                Ok(())
            }
            wait_ms => Err(wait_ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Limit = Limit { rate: 1000.0, burst_ms: 10_000, pause_ms_max: i64::MAX };
    const NOW: Timestamp = Timestamp(1_000_000);
    const MINUTE_MS: i64 = 60_000;

    /// Returns the amount that a client transfers in each minute if it sends its next request 3 ms after each throttle time.
    fn minutes(count: usize, mut request: impl FnMut(Timestamp) -> (f64, i64)) -> Vec<f64> {
        let mut sums = vec![0.0; count];
        let mut now = 0;
        while let Some(sum) = usize::try_from(now / MINUTE_MS).ok().and_then(|minute| sums.get_mut(minute)) {
            let (amount, pause_ms) = request(Timestamp(NOW.0 + now));
            *sum += amount;
            now += 3 + pause_ms;
        }
        sums
    }

    #[test]
    fn every_minute_after_the_first_holds_the_limit() {
        for amount in [10.0, 30.0, 1_000.0, 2_500.0] {
            let mut bucket = Bucket::default();
            let sent = minutes(10, |now| (amount, bucket.take(now, amount, LIMIT)));
            let mut bucket = Bucket::default();
            let read = minutes(10, |now| match bucket.take_if_room(now, amount, LIMIT) {
                Ok(()) => (amount, 0),
                Err(pause_ms) => (0.0, pause_ms),
            });
            for minutes in [&sent, &read] {
                assert!(minutes[0] <= 70_000.0 + amount, "a burst of ten seconds: {minutes:?}");
                let is_near = |sum: &f64| (sum / 60_000.0 - 1.0).abs() < 0.05;
                assert!(minutes[1..].iter().all(is_near), "{amount} at a time: {minutes:?}");
            }
        }
    }

    #[test]
    fn pause_is_that_of_apache_kafka_after_a_burst() {
        let mut bucket = Bucket::default();
        assert_eq!(bucket.take(NOW, 10_000.0, LIMIT), 0);
        assert_eq!(bucket.take(NOW, 500.0, LIMIT), 500);
        // (2 - 1) / 1 of ten seconds.
        assert_eq!(Bucket::default().take(NOW, 20_000.0, LIMIT), 10_000);
    }

    #[test]
    fn amount_above_the_burst_needs_an_empty_bucket_and_delays_the_next() {
        let mut bucket = Bucket::default();
        assert_eq!(bucket.take_if_room(NOW, 50_000.0, LIMIT), Ok(()));
        assert_eq!(bucket.take_if_room(NOW, 50_000.0, LIMIT), Err(50_000));
        assert_eq!(bucket.take_if_room(Timestamp(NOW.0 + 49_999), 50_000.0, LIMIT), Err(1));
        assert_eq!(bucket.take_if_room(Timestamp(NOW.0 + 50_000), 50_000.0, LIMIT), Ok(()));
    }

    #[test]
    fn exceeded_limit_rejects_until_it_has_recovered() {
        let mut bucket = Bucket::default();
        assert_eq!(bucket.take_unless_spent(NOW, 12_000.0, LIMIT), Ok(()), "there was room before");
        assert_eq!(bucket.take_unless_spent(NOW, 1.0, LIMIT), Err(2_000));
        assert_eq!(bucket.take_unless_spent(Timestamp(NOW.0 + 2_000), 1.0, LIMIT), Ok(()));
    }

    #[test]
    fn another_limit_counts_at_once() {
        let mut bucket = Bucket::default();
        assert_eq!(bucket.take(NOW, 110_000.0, LIMIT), 100_000);
        assert_eq!(bucket.take(NOW, 0.0, Limit { rate: 10_000.0, ..LIMIT }), 1_000);
    }

    #[test]
    fn no_pause_is_longer_than_the_longest() {
        let limit = Limit { pause_ms_max: 1_000, ..LIMIT };
        let mut bucket = Bucket::default();
        assert_eq!(bucket.take(NOW, 1e9, limit), 1_000);
        assert_eq!(bucket.take_if_room(Timestamp(NOW.0 + 1_000), 1e9, limit), Err(1_000));
        assert_eq!(bucket.take(Timestamp(NOW.0 + 1_000), 0.0, limit), 0, "the excess usage is discarded");
    }

    #[test]
    fn clock_that_goes_back_changes_nothing() {
        let mut bucket = Bucket::default();
        assert_eq!(bucket.take(NOW, 11_000.0, LIMIT), 1_000);
        assert_eq!(bucket.take(Timestamp(0), 0.0, LIMIT), 1_000);
        assert_eq!(bucket.take(Timestamp(NOW.0 + 1_000), 0.0, LIMIT), 0);
    }
}
