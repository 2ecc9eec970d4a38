//! Detects that the first segments of a closed log were removed. The log start would otherwise rise, and the followers of this
//! replica would delete their copies.
//!
//! The extended attribute of `partition.metadata` has the base offset of the first segment. It rises before a deletion. The
//! largest timestamp of the remote part can follow it, and is valid only with that offset.

use std::path::Path;

use milena_protocol::{Offset, Timestamp};

use super::listing::Listing;
use super::{Log, LogOpenOptions, epochs};
use crate::disk::{Disk, Open};
use crate::error::{Context as _, StorageError};
use crate::segment::Segment;

const FILE: &str = "partition.metadata";

impl Log {
    /// The caller holds the writer lock.
    pub(super) fn store_first_base(&self, offset: Offset) -> Result<(), StorageError> {
        self.store_attribute(&offset.0.to_be_bytes())
    }

    /// Stores the largest timestamp below `local_start`, unless the first segment has changed.
    ///
    /// # Errors
    /// Disk errors.
    pub fn set_remote_timestamp(
        &self,
        local_start: Offset,
        timestamp: Timestamp,
    ) -> Result<(), StorageError> {
        let _writer = self.lock_to_change()?;
        if local_start != self.first_base_offset() {
            return Ok(());
        }
        self.store_attribute([local_start.0, timestamp.0].map(i64::to_be_bytes).as_flattened())
    }

    /// Returns the largest timestamp of the remote part, if it is known.
    ///
    /// # Errors
    /// Disk errors.
    pub fn remote_timestamp(&self) -> Result<Option<Timestamp>, StorageError> {
        let fields = read_attribute(&*self.disk, &self.dir)?;
        Ok(fields.get(1).copied().filter(|_| fields[0] == self.first_base_offset().0).map(Timestamp))
    }

    fn store_attribute(&self, value: &[u8]) -> Result<(), StorageError> {
        let path = self.dir.join(FILE);
        let stored = self.disk.open(&path, Open::Existing).and_then(|file| {
            if file.attribute()?.starts_with(value) { Ok(()) } else { file.set_attribute(value) }
        });
        match stored.context("set the attribute of", &path) {
            // Only a new attribute needs space, and a deletion must not wait for that.
            Err(error) if error.is_missing() || error.is_full() => Ok(()),
            stored => stored,
        }
    }
}

/// Lists the files. If the first segments are missing, adds a damaged segment in their place and returns true.
pub(super) fn list(
    disk: &dyn Disk,
    dir: &Path,
    options: &LogOpenOptions,
) -> Result<(Listing, bool), StorageError> {
    let listing = Listing::read(disk, dir)?;
    let first = listing.segments.first().map_or(Offset::ZERO, |it| it.base_offset);
    if !options.has_other_replicas || options.start_offset.unwrap_or(Offset::ZERO) >= first {
        return Ok((listing, false));
    }
    let Some(base_offset) = read_attribute(disk, dir)?
        .first()
        .copied()
        .map(Offset)
        .filter(|it| (Offset::ZERO..first).contains(it))
    else {
        return Ok((listing, false));
    };
    // Kafka neither updates the attribute nor stores a start offset when it deletes segments, but it trims the leader epochs. The
    // absence of a start offset proves nothing: a new log has none until the next checkpoint, and that file can be damaged.
    if options.start_offset.is_none()
        && epochs::load(disk, dir)?.is_some_and(|epochs| epochs.iter().all(|it| it.start_offset >= first))
    {
        return Ok((listing, false));
    }
    // The segment gets its name after its seal, because it would otherwise hide the gap. The listing removes the other files.
    let segment = Segment::create(disk, dir, base_offset, Some("tmp"))?;
    segment.seal(Some(segment.base_offset))?;
    disk.rename(&segment.path.with_added_extension("tmp"), &segment.path).context("rename", &segment.path)?;
    Ok((Listing::read(disk, dir)?, true))
}

fn read_attribute(disk: &dyn Disk, dir: &Path) -> Result<Vec<i64>, StorageError> {
    let path = dir.join(FILE);
    match disk
        .open(&path, Open::Existing)
        .and_then(|it| it.attribute())
        .context("get the attribute of", &path)
    {
        Err(error) if error.is_missing() => Ok(Vec::new()),
        value => Ok(value?.as_chunks().0.iter().copied().map(i64::from_be_bytes).collect()),
    }
}
