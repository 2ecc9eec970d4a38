//! The wall clock. The simulation replaces the C library's clock, and unit tests can shift it for their thread.

use std::time::{SystemTime, UNIX_EPOCH};

use milena_protocol::Timestamp;

#[cfg(test)]
thread_local! {
    /// Is added to the wall clock.
    pub(crate) static CLOCK_OFFSET_MS: std::cell::Cell<i64> = const { std::cell::Cell::new(0) };
}

/// Returns the wall-clock time. All written timestamps use it.
pub(crate) fn now() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let ms = i64::try_from(since.as_millis()).unwrap_or(i64::MAX);
    #[cfg(test)]
    let ms = ms + CLOCK_OFFSET_MS.get();
    Timestamp(ms)
}
