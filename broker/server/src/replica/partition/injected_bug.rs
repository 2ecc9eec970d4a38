//! The mistake that the simulation can build in, to see whether it finds it.

use std::cell::Cell;

thread_local! {
    static IS_TRUNCATION_SKIPPED: Cell<bool> = const { Cell::new(false) };
}

/// Lets every leader of the process say of every log that it is a prefix of its own.
pub fn skip_truncation() {
    IS_TRUNCATION_SKIPPED.set(true);
}

pub(super) fn is_truncation_skipped() -> bool {
    IS_TRUNCATION_SKIPPED.get()
}
