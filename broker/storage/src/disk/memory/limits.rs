//! The limits of a real file system for [`MemDisk`]: the length of a name, and a number of blocks. Directories need no blocks.

use std::io;
use std::path::Path;

use rustix::io::Errno;

use super::{MemDisk, MemFile, State};
use crate::dir::DIR_NAME_BYTES_MAX;

const BLOCK_BYTES: u64 = 4096;

impl MemDisk {
    /// The size of a disk whose space is limited.
    pub const TOTAL_BYTES: u64 = 100 << 30;

    /// Leaves this much free space, as if another program had filled the rest. A new disk has no limit, and an unknown size.
    pub fn set_usable_bytes(&self, bytes: u64) {
        let mut state = self.0.lock();
        state.capacity_bytes = Some(state.used_bytes() + bytes.next_multiple_of(BLOCK_BYTES));
    }
}

impl State {
    pub(super) fn usable_bytes(&self) -> Option<u64> {
        Some(self.capacity_bytes?.saturating_sub(self.used_bytes()))
    }

    fn used_bytes(&self) -> u64 {
        self.names.values().flatten().map(|file| allocated_bytes(&file.lock().current)).sum()
    }
}

impl MemFile {
    /// Fails if only a part of a write fits, and leaves that part in `bytes`.
    pub(super) fn cut_to_space(&self, bytes: &mut Vec<u8>, position: u64) -> io::Result<()> {
        let Some(usable) = self.disk.lock().usable_bytes() else { return Ok(()) };
        let fitting = (allocated_bytes(&self.contents.lock().current) + usable).saturating_sub(position);
        if bytes.len() as u64 <= fitting {
            return Ok(());
        }
        bytes.truncate(fitting as usize);
        Err(Errno::NOSPC.into())
    }
}

fn allocated_bytes(contents: &[u8]) -> u64 {
    (contents.len() as u64).next_multiple_of(BLOCK_BYTES)
}

pub(super) fn check_name(path: &Path) -> io::Result<()> {
    if path.file_name().is_some_and(|name| name.len() > DIR_NAME_BYTES_MAX) {
        Err(Errno::NAMETOOLONG.into())
    } else {
        Ok(())
    }
}
