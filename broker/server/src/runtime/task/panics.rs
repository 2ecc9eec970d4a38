//! Background work that panicked. `/livez` shows it until the process restarts, as it may be done no more.

use std::any::Any;
use std::sync::{Mutex, PoisonError};

/// Panics that are kept; one is reason enough for a restart.
const KEPT_MAX: usize = 16;

static KEPT: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Notes the end of the task `name`.
pub(super) fn note(name: &str, panic: &(dyn Any + Send)) {
    let reason = panic.downcast_ref::<String>().map(String::as_str);
    let reason = reason.or(panic.downcast_ref::<&str>().copied()).unwrap_or("no reason given");
    let line = format!("{name} panicked: {reason}");
    let mut kept = KEPT.lock().unwrap_or_else(PoisonError::into_inner);
    // Work that comes again may panic each time.
    if kept.len() < KEPT_MAX && !kept.contains(&line) {
        kept.push(line);
    }
}

/// A line for each, the first one first.
pub(crate) fn all() -> Vec<String> {
    KEPT.lock().unwrap_or_else(PoisonError::into_inner).clone()
}
