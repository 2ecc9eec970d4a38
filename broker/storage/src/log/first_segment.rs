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
use crate::segment::{Segment, SegmentEnd};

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
        let fields = read_attribute(&*self.disk, &self.dir)?.unwrap_or_default();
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

/// Lists the files. If the first segments are missing, adds an empty, damaged segment in their place.
pub(super) fn list(
    disk: &dyn Disk,
    dir: &Path,
    options: &LogOpenOptions,
    is_tiered: bool,
) -> Result<Listing, StorageError> {
    let listing = Listing::read(disk, dir)?;
    let first = listing.segments.first().map_or(Offset::ZERO, |it| it.base_offset);
    // A new log has no stored start until the next checkpoint, and that file can be damaged.
    if !options.has_other_replicas || options.start_offset.unwrap_or(Offset::ZERO) >= first {
        return Ok(listing);
    }
    let attribute = read_attribute(disk, dir)?;
    let base_offset = match &attribute {
        Some(fields) => fields.first().copied().map(Offset),
        None if is_tiered || listing.has_remote_file => None,
        // The file was removed too. The log start cannot be the base, because it may be inside a batch.
        None => Some(Offset::ZERO),
    };
    let Some(base_offset) = base_offset.filter(|it| (Offset::ZERO..first).contains(it)) else {
        return Ok(listing);
    };
    // When Kafka deletes segments, it updates neither the attribute nor the stored start, but it trims the leader epochs.
    let epochs_start = epochs::load(disk, dir)?.map(|all| all.first().map_or(first, |it| it.start_offset));
    if epochs_start.or(options.start_offset).map_or(attribute.is_none(), |start| start >= first) {
        return Ok(listing);
    }
    // The segment gets its name after its seal, because it would otherwise hide the gap. The listing removes the other files.
    let segment = Segment::create(disk, dir, base_offset, Some("tmp"))?;
    segment.seal(Some(segment.base_offset))?;
    disk.rename(&segment.path.with_added_extension("tmp"), &segment.path).context("rename", &segment.path)?;
    Listing::read(disk, dir)
}

/// Returns the end of the missing first segments, if [`list`] has replaced them at this or an earlier start.
pub(super) fn missing_end(
    disk: &dyn Disk,
    dir: &Path,
    listing: &Listing,
) -> Result<Option<Offset>, StorageError> {
    let [first, next, ..] = &listing.segments[..] else { return Ok(None) };
    let empty = SegmentEnd { position: 0, offset: first.base_offset };
    let is_missing = first.log_bytes == 0 && Segment::listed(disk, dir, first)?.is_sealed_at(empty)?;
    Ok(is_missing.then_some(next.base_offset))
}

/// Returns `None` if the file is missing.
fn read_attribute(disk: &dyn Disk, dir: &Path) -> Result<Option<Vec<i64>>, StorageError> {
    let path = dir.join(FILE);
    match disk
        .open(&path, Open::Existing)
        .and_then(|it| it.attribute())
        .context("get the attribute of", &path)
    {
        Err(error) if error.is_missing() => Ok(None),
        value => Ok(Some(value?.as_chunks().0.iter().copied().map(i64::from_be_bytes).collect())),
    }
}
