//! Records the panics of background tasks. `/livez` reports them until the process restarts, because their work may have stopped.

use std::any::Any;

use milena_sync::Mutex;

/// Maximum number of recorded panics. One is already enough to require a restart.
const PANICS_MAX: usize = 16;

static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Records that the task `name` panicked.
pub(super) fn record(name: &str, panic: &(dyn Any + Send)) {
    let reason = panic.downcast_ref::<String>().map(String::as_str);
    let reason = reason.or(panic.downcast_ref::<&str>().copied()).unwrap_or("no reason given");
    let line = format!("{name} panicked: {reason}");
    let mut panics = PANICS.lock();
    // Periodic work may panic on every run.
    if panics.len() < PANICS_MAX && !panics.contains(&line) {
        panics.push(line);
    }
}

/// Returns one line per recorded panic, oldest first.
pub(crate) fn all() -> Vec<String> {
    PANICS.lock().clone()
}
