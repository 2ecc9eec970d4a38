//! Reads of recent bytes that have left the page cache of a real file system.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use milena_protocol::Offset;
use milena_storage::{FsDisk, Log, LogOpenOptions, ReadLimits};
use rustix::fs::{Advice, fadvise};

use crate::support::{append, mk_config, mk_plain};

/// A fast disk completes the read-ahead of a nonblocking read in some of these attempts.
const ATTEMPTS: usize = 200;

#[test]
fn evicted_batch_is_checked_even_if_a_nonblocking_read_loads_it() {
    for attempt in 0..ATTEMPTS {
        // The system's temporary directory can be a tmpfs, which evicts nothing.
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let log = Log::open(Arc::new(FsDisk), dir.path(), mk_config(), LogOpenOptions::default()).unwrap();
        append(&log, &mk_plain(1), 0).unwrap();
        let file = File::options().write(true).open(dir.path().join("00000000000000000000.log")).unwrap();
        file.write_all_at(&[0], 90).and_then(|()| file.sync_data()).unwrap();
        fadvise(&file, 0, None, Advice::DontNeed).unwrap();
        let limits = ReadLimits { end_offset: Offset(1), bytes_max: 1_000, at_least_one: true };
        assert!(log.read(Offset(0), limits).is_err_and(|it| it.is_damage()), "attempt {attempt}");
    }
}
