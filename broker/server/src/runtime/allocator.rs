//! Makes jemalloc return freed memory in time. By default it keeps it for 10 s, which the cgroup counts as used.

use std::sync::atomic::{AtomicBool, Ordering};

use tikv_jemalloc_ctl::{Access as _, AsName as _, Error, arenas, background_thread, max_background_threads};

/// Up to this limit, memory is returned at once. That costs page faults for each large buffer.
const SMALL_LIMIT_MAX: usize = 512 << 20;
const DELAY_MS: isize = 1_000;
/// Up to this limit, threads share one arena and cache only small allocations. That saves about 10 MiB with 80 threads.
const SHARED_LIMIT_MAX: usize = 256 << 20;
const CACHED_BYTES_MAX: usize = 1024;

static IS_SHARED: AtomicBool = AtomicBool::new(false);

/// Call this first in each thread of a pool.
pub(crate) fn prepare_thread() {
    if IS_SHARED.load(Ordering::Relaxed) {
        // The same calls have succeeded in `fit_into`.
        share_arena().ok();
    }
}

fn share_arena() -> Result<(), Error> {
    b"thread.arena\0".name().write(0_u32)?;
    b"thread.tcache.max\0".name().write(CACHED_BYTES_MAX)
}

pub(crate) fn fit_into(limit_bytes: Option<usize>) -> Result<(), Error> {
    if limit_bytes.is_none_or(|bytes| bytes > SMALL_LIMIT_MAX) {
        // Without this thread, jemalloc returns every free range of 8 MiB at once, so each upload would begin with page faults.
        // Some C libraries do not support the thread.
        max_background_threads::write(1).and_then(|()| background_thread::write(true)).ok();
    }
    let Some(limit_bytes) = limit_bytes else { return Ok(()) };
    let delay_ms = if limit_bytes <= SMALL_LIMIT_MAX { 0 } else { DELAY_MS };
    b"arenas.dirty_decay_ms\0".name().write(delay_ms)?;
    for arena in 0..arenas::narenas::read()? {
        // This fails for an arena that does not exist yet, which gets the default.
        format!("arena.{arena}.dirty_decay_ms\0").name().write(delay_ms).ok();
    }
    if limit_bytes <= SHARED_LIMIT_MAX {
        share_arena()?;
        IS_SHARED.store(true, Ordering::Relaxed);
    }
    Ok(())
}
