//! The current time, for records that must not be older than a retention or a producer's expiry.

use std::time::UNIX_EPOCH;

/// Returns the milliseconds since 1970.
///
/// # Panics
/// If the system clock is before 1970.
pub fn now_ms() -> i64 {
    i64::try_from(UNIX_EPOCH.elapsed().expect("a clock that is set").as_millis()).unwrap_or(i64::MAX)
}
