//! A bug that the simulation can inject, to verify that the simulation detects it.

use std::cell::Cell;

thread_local! {
    static IS_TRUNCATION_SKIPPED: Cell<bool> = const { Cell::new(false) };
}

/// Disables divergence detection: every leader in the process treats every follower's log as a prefix of its own.
pub fn skip_truncation() {
    IS_TRUNCATION_SKIPPED.set(true);
}

pub(super) fn is_truncation_skipped() -> bool {
    IS_TRUNCATION_SKIPPED.get()
}
