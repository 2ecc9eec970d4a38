//! Prints the cause of a failed connection while a tool retries.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use milena_client::ClientError;

/// The minimum time between two equal warnings.
const REPEAT_INTERVAL: Duration = Duration::from_secs(30);

/// The warnings of the last [`REPEAT_INTERVAL`], and when they were printed.
static RECENT: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());

/// Prints a warning, unless the same one was printed recently.
pub(crate) fn warn(error: &ClientError) {
    let mut recent = RECENT.lock().unwrap_or_else(PoisonError::into_inner);
    recent.retain(|_, printed| printed.elapsed() < REPEAT_INTERVAL);
    recent.entry(error.to_string()).or_insert_with(|| {
        eprintln!("warning: {error}");
        Instant::now()
    });
}
