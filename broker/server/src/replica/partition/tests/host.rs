//! The volume and the reader threads, as the thread of a test sees them.

use std::cell::Cell;
use std::io;
use std::path::Path;

thread_local! {
    /// The use of each volume, or `None` if it cannot be read.
    pub(crate) static USED_PERCENT: Cell<Option<i64>> = const { Cell::new(None) };
    /// If true, the work of reader threads runs on this thread, with its clock and its disk hook.
    pub(crate) static READS_INLINE: Cell<bool> = const { Cell::new(false) };
}

/// Returns the total and the usable bytes.
pub(crate) fn volume_bytes(_: &Path) -> io::Result<(i64, i64)> {
    let used = USED_PERCENT.get().ok_or(io::ErrorKind::Unsupported)?;
    Ok((1_000, 1_000 - 10 * used))
}
