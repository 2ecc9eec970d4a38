//! Prints the cause of a failed connection while a tool retries.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use milena_client::ClientError;
use milena_sync::Mutex;

/// The minimum time between two equal warnings.
const REPEAT_INTERVAL: Duration = Duration::from_secs(30);
/// How long a tool waits until its warning is written.
const WRITE_TIMEOUT: Duration = Duration::from_millis(200);

/// The warnings of the last [`REPEAT_INTERVAL`], and when they were printed.
static RECENT: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());
static IS_WRITING: AtomicBool = AtomicBool::new(false);

/// Prints a warning, unless the same one was printed recently or an earlier one is still being written.
pub(crate) fn warn(error: &ClientError) {
    let mut recent = RECENT.lock();
    recent.retain(|_, printed| printed.elapsed() < REPEAT_INTERVAL);
    let text = error.to_string();
    if recent.contains_key(&text) || IS_WRITING.swap(true, Ordering::Relaxed) {
        return;
    }
    recent.insert(text.clone(), Instant::now());
    // A thread writes, so that a full pipe stops neither retries nor signal handling.
    let (sender, written) = mpsc::channel::<()>();
    let writer = thread::Builder::new().spawn(move || {
        eprintln!("warning: {text}");
        IS_WRITING.store(false, Ordering::Relaxed);
        sender.send(()).ok();
    });
    if writer.is_err() {
        IS_WRITING.store(false, Ordering::Relaxed);
    }
    written.recv_timeout(WRITE_TIMEOUT).ok();
}
