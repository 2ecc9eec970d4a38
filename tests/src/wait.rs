//! Waiting for a condition, with a deadline.

use std::thread;
use std::time::{Duration, Instant};

/// Pause between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Polls `probe` until it returns a value.
///
/// # Panics
/// If `probe` returns no value within `timeout`. The message includes `description`.
pub fn eventually<T>(description: &str, timeout: Duration, probe: impl FnMut() -> Option<T>) -> T {
    within(timeout, probe).unwrap_or_else(|| panic!("{description}: not within {timeout:?}"))
}

/// Polls `probe` until it returns a value. Returns `None` after `timeout`.
pub fn within<T>(timeout: Duration, mut probe: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + timeout;
    loop {
        let found = probe();
        if found.is_some() || Instant::now() >= deadline {
            return found;
        }
        thread::sleep(POLL_INTERVAL);
    }
}
