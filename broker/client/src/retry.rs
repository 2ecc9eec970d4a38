//! Retries a call after retriable errors, such as a broker that is still starting or a leader election.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::ClientError;

/// Pause between two attempts.
pub(crate) const PAUSE: Duration = Duration::from_millis(100);

/// Retries `call` until it succeeds, fails with a non-retriable error, or times out. Use it only for idempotent calls.
pub async fn patiently<T, F>(timeout: Duration, mut call: impl FnMut() -> F) -> Result<T, ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
{
    let end = Instant::now() + timeout;
    loop {
        match call().await {
            Err(error) if error.may_pass() && Instant::now() + PAUSE < end => sleep(PAUSE).await,
            result => return result,
        }
    }
}
