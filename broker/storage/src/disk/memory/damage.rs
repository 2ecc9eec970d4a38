//! Damages the files of a [`MemDisk`], as a failing disk or an administrator does.

use std::io;
use std::ops::Range;
use std::path::Path;

use rustix::io::Errno;

use super::{Contents, MemDisk, Name};
use crate::disk::check_may_block;

/// Logs in tests are small, so a block has the size of about two batches.
const BLOCK_BYTES: usize = 128;

/// A kind of damage to one file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileDamage {
    /// The bits of one byte are inverted.
    Flipped,
    /// A block has only zeros.
    Zeroed,
    /// A block has the contents of the first one.
    Misplaced,
    /// The file ends early.
    Cut,
    /// The file has further bytes.
    Padded,
    /// The file does not exist.
    Deleted,
    /// The reads of a block fail with EIO.
    Unreadable,
}

impl FileDamage {
    /// All kinds.
    pub const ALL: [Self; 7] = [
        Self::Flipped,
        Self::Zeroed,
        Self::Misplaced,
        Self::Cut,
        Self::Padded,
        Self::Deleted,
        Self::Unreadable,
    ];
}

impl MemDisk {
    /// Damages a file at `position` modulo its size, and removes it from the page cache. Returns false if it has no bytes.
    pub fn damage(&self, path: &Path, damage: FileDamage, position: usize) -> bool {
        let (mut state, name) = (self.0.lock(), Name::new(path));
        let Some(Some(file)) = state.names.get(&name).cloned() else { return false };
        let mut file = file.lock();
        let Some(position) = position.checked_rem(file.current.len()) else { return false };
        let start = position - position % BLOCK_BYTES;
        let block = start..file.current.len().min(start + BLOCK_BYTES);
        file.unreadable.get_or_insert_default();
        match damage {
            FileDamage::Flipped => file.current[position] ^= u8::MAX,
            FileDamage::Zeroed => file.current[block].fill(0),
            FileDamage::Misplaced => file.current.copy_within(..block.len(), start),
            FileDamage::Cut => file.current.truncate(position),
            FileDamage::Padded => file.current.extend_from_within(block),
            FileDamage::Deleted => _ = state.names.remove(&name),
            FileDamage::Unreadable => file.unreadable = Some(block),
        }
        file.sync();
        true
    }
}

impl Contents {
    pub(super) fn check_read(&self, read: Range<usize>) -> io::Result<()> {
        let Some(unreadable) = &self.unreadable else { return Ok(()) };
        check_may_block()?;
        if read.start.max(unreadable.start) < read.end.min(unreadable.end) {
            Err(Errno::IO.into())
        } else {
            Ok(())
        }
    }
}
