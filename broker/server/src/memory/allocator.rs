//! Makes jemalloc return freed memory in time. By default it keeps it for 10 s, which the cgroup counts as used.

use tikv_jemalloc_ctl::{Access as _, AsName as _, Error, arenas};

/// Up to this limit, memory is returned at once. That costs page faults for each large buffer.
const SMALL_LIMIT_MAX: usize = 512 << 20;
const DELAY_MS: isize = 1_000;

pub(crate) fn fit_into(limit_bytes: usize) -> Result<(), Error> {
    let delay_ms = if limit_bytes <= SMALL_LIMIT_MAX { 0 } else { DELAY_MS };
    b"arenas.dirty_decay_ms\0".name().write(delay_ms)?;
    for arena in 0..arenas::narenas::read()? {
        // This fails for an arena that does not exist yet, which gets the default.
        format!("arena.{arena}.dirty_decay_ms\0").name().write(delay_ms).ok();
    }
    Ok(())
}
