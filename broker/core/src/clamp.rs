//! Converts signed values from configs and requests to durations and counts. Kafka's integers are signed, and a negative value
//! means zero.

use std::time::Duration;

/// Returns a duration of `ms` milliseconds, or zero if `ms` is negative.
pub fn millis(ms: impl Into<i64>) -> Duration {
    let ms: i64 = ms.into();
    Duration::from_millis(ms.max(0).unsigned_abs())
}

/// Returns `value` as a count or size, or zero if it is negative. A value that is too large becomes `usize::MAX`.
pub fn count(value: impl Into<i64>) -> usize {
    let value: i64 = value.into();
    usize::try_from(value.max(0)).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_negative_values_become_zero() {
        for (value, expected) in [(i64::MIN, 0_u16), (-1, 0), (0, 0), (1_500, 1_500)] {
            assert_eq!(millis(value), Duration::from_millis(u64::from(expected)), "{value}");
            assert_eq!(count(value), usize::from(expected), "{value}");
        }
    }
}
