//! A scope in which reads fail with `WouldBlock` instead of waiting for a disk. The caller then repeats the whole read on a
//! thread that may wait.
//!
//! Only [`read_at`](super::DiskFile::read_at) and [`slice`](super::DiskFile::slice) may be called in the scope.
//! An implementation calls [`check_may_block`] before any wait, so a simulated disk can use it to report data as not cached.

use std::cell::Cell;
use std::io;

thread_local! {
    static IS_NONBLOCKING: Cell<bool> = const { Cell::new(false) };
}

/// Restores the previous mode, even after a panic.
struct Scope(bool);

impl Drop for Scope {
    fn drop(&mut self) {
        IS_NONBLOCKING.set(self.0);
    }
}

/// Runs `read` so that its disk calls fail with `WouldBlock` if they would wait.
pub fn nonblocking<T>(read: impl FnOnce() -> T) -> T {
    let _scope = Scope(IS_NONBLOCKING.replace(true));
    read()
}

/// Runs `work` outside any [`nonblocking()`] scope. A simulation needs this to run the work of other threads during a read.
pub fn allow_blocking<T>(work: impl FnOnce() -> T) -> T {
    let _scope = Scope(IS_NONBLOCKING.replace(false));
    work()
}

/// Returns whether the caller runs inside [`nonblocking()`].
pub fn is_nonblocking() -> bool {
    IS_NONBLOCKING.get()
}

/// Checks that the caller may wait for a disk, or for a lock that is held during a disk call.
///
/// # Errors
/// `WouldBlock` inside [`nonblocking()`].
pub fn check_may_block() -> io::Result<()> {
    if is_nonblocking() { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
}
