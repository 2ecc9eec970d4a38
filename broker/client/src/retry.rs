//! Retries a call after retriable errors, such as a broker that is still starting or a leader election.

use std::time::Duration;

use backon::{BackoffBuilder as _, ConstantBuilder, ExponentialBuilder, Retryable as _};
use tokio::time::{Instant, sleep};

use crate::ClientError;

/// Pause between two attempts.
pub(crate) const PAUSE: Duration = Duration::from_millis(100);

/// Retries `call` until it succeeds, fails with a non-retriable error, or times out. Use it only for idempotent calls.
pub async fn patiently<T, F>(timeout: Duration, call: impl FnMut() -> F) -> Result<T, ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
{
    let end = Instant::now() + timeout;
    let pauses = ConstantBuilder::new().with_delay(PAUSE).without_max_times();
    call.retry(pauses).sleep(sleep).when(|error| error.may_pass() && Instant::now() + PAUSE < end).await
}

/// Returns endless delays that double from `first` to `max`. They have no jitter, which would make the simulation random.
pub fn backoff(first: Duration, max: Duration) -> ExponentialBuilder {
    ExponentialBuilder::new().with_min_delay(first.min(max)).with_max_delay(max).without_max_times()
}

/// Returns the delay of [`backoff`] that follows `earlier` other delays.
pub fn backoff_delay(first: Duration, max: Duration, earlier: u32) -> Duration {
    // No duration can double more often.
    backoff(first, max).build().nth(earlier.min(u128::BITS) as usize).unwrap_or(max)
}
