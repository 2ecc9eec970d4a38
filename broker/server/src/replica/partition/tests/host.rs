//! The volume and the reader threads, as the thread of a test sees them.

use std::cell::Cell;

use milena_storage::MemDisk;

thread_local! {
    /// If true, the work of reader threads runs on this thread, with its clock and its disk hook.
    pub(crate) static READS_INLINE: Cell<bool> = const { Cell::new(false) };
}

/// Fills the disk to `percent`, less some blocks for the files that the test still writes.
pub(crate) fn fill_to(disk: &MemDisk, percent: u64) {
    disk.set_usable_bytes(MemDisk::TOTAL_BYTES / 100 * (100 - percent) + (1 << 20));
}
