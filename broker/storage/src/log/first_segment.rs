//! Detects that the first segments of a closed log were removed. The log start would otherwise rise, and the followers of this
//! replica would delete their copies.
//!
//! The extended attribute of `partition.metadata` has the base offset of the first segment. It rises before a deletion. The
//! largest timestamp of the remote part can follow it, and is valid only with that offset.

use std::ops::Range;
use std::path::Path;

use milena_protocol::{Offset, Timestamp, TopicId};

use super::listing::Listing;
use super::{Log, LogOpenOptions, epochs};
use crate::dir::{EPOCHS_FILE, write_topic_id};
use crate::disk::{Disk, Open};
use crate::error::{Context as _, StorageError};
use crate::segment::{ListedSegment, Segment, SegmentEnd};

const FILE: &str = "partition.metadata";

impl Log {
    /// Like [`write_topic_id`], for a log that may have records.
    pub fn write_topic_id(&self, topic_id: TopicId) -> Result<(), StorageError> {
        let _writer = self.lock_to_change()?;
        write_topic_id(&*self.disk, &self.dir, topic_id)?;
        // With one segment, the next roll stores the attribute.
        if self.segment_count() == 1 { Ok(()) } else { self.store_first_base(self.first_base_offset()) }
    }

    /// Returns the offsets of the first segments if another program has removed them. Valid only just after the log is opened.
    pub fn removed_start(&self) -> Result<Option<Range<Offset>>, StorageError> {
        let fields = read_attribute(&*self.disk, &self.dir.join(FILE))?.unwrap_or_default();
        Ok(fields.first().map(|it| Offset(*it)..self.first_base_offset()).filter(|it| !it.is_empty()))
    }

    /// The caller holds the writer lock.
    pub(super) fn store_first_base(&self, offset: Offset) -> Result<(), StorageError> {
        store_attribute(&*self.disk, &self.dir, &offset.0.to_be_bytes())
    }

    /// Stores the largest timestamp below `local_start`, unless the first segment has changed.
    pub fn set_remote_timestamp(
        &self,
        local_start: Offset,
        timestamp: Timestamp,
    ) -> Result<(), StorageError> {
        let _writer = self.lock_to_change()?;
        if local_start != self.first_base_offset() {
            return Ok(());
        }
        store_attribute(
            &*self.disk,
            &self.dir,
            [local_start.0, timestamp.0].map(i64::to_be_bytes).as_flattened(),
        )
    }

    /// Returns the largest timestamp of the remote part, if it is known.
    pub fn remote_timestamp(&self) -> Result<Option<Timestamp>, StorageError> {
        let fields = read_attribute(&*self.disk, &self.dir.join(FILE))?.unwrap_or_default();
        Ok(fields.get(1).copied().filter(|_| fields[0] == self.first_base_offset().0).map(Timestamp))
    }
}

/// Lists the files. If the first segments are missing, adds an empty, damaged segment in their place.
pub(super) fn list(disk: &dyn Disk, dir: &Path, options: &LogOpenOptions) -> Result<Listing, StorageError> {
    let listing = Listing::read(disk, dir)?;
    let first = listing.segments.first().map_or(Offset::ZERO, |it| it.base_offset);
    // A new log has no stored start until the next checkpoint, and that file can be damaged.
    if !options.has_other_replicas && !options.has_bucket
        || options.start_offset.unwrap_or(Offset::ZERO) >= first
    {
        return Ok(listing);
    }
    let epochs_start =
        || epochs::load(disk, dir).map(|all| Some(all?.first().map_or(first, |it| it.start_offset)));
    let base_offset =
        match read_attribute(disk, &dir.join(FILE))?.filter(|it| !it.is_empty() || !options.is_restored) {
            Some(fields) => fields.first().copied().map(Offset),
            None if listing.has_remote_file => None,
            // The file or its attribute was removed too. The log start cannot be the base, because it may be inside a batch.
            None => options.start_offset.or(epochs_start()?).filter(|it| *it < first).and(Some(Offset::ZERO)),
        };
    let Some(base_offset) = base_offset.filter(|it| (Offset::ZERO..first).contains(it)) else {
        return Ok(listing);
    };
    // When Kafka deletes segments, it updates neither the attribute nor the stored start, but it trims the leader epochs. Its file
    // has no checksum. Milena's file proves no deletion, because it may have been rebuilt while segments were missing.
    if epochs_start()? >= Some(first)
        && read_attribute(disk, &dir.join(EPOCHS_FILE))?.is_some_and(|it| it.is_empty())
    {
        return store_attribute(disk, dir, &first.0.to_be_bytes()).map(|()| listing);
    }
    // The segment gets its name after its seal, because it would otherwise hide the gap. The listing removes the other files.
    let segment = Segment::create(disk, dir, base_offset, Some("tmp"))?;
    segment.seal(Some(segment.base_offset))?;
    disk.rename(&segment.path.with_added_extension("tmp"), &segment.path).context("rename", &segment.path)?;
    Listing::read(disk, dir)
}

/// Returns true if [`list`] has replaced missing segments, at this or an earlier start.
pub(super) fn is_missing(disk: &dyn Disk, dir: &Path, listing: &Listing) -> Result<bool, StorageError> {
    let [first, _, ..] = &listing.segments[..] else { return Ok(false) };
    Ok(first.log_bytes == 0 && is_sealed_at(disk, dir, first, first.base_offset)?)
}

/// Returns an offset after the missing segments at which recovery can begin, instead of truncating the whole log. It has a producer
/// snapshot, and the segments before it are sealed and therefore synced.
pub(super) fn recovery_point(
    disk: &dyn Disk,
    dir: &Path,
    listing: &Listing,
) -> Result<Option<Offset>, StorageError> {
    for (index, listed) in listing.segments.iter().enumerate().skip(1) {
        if index > 1 && !is_sealed_at(disk, dir, &listing.segments[index - 1], listed.base_offset)? {
            break;
        }
        if listing.snapshots.contains(&listed.base_offset) {
            return Ok(Some(listed.base_offset));
        }
    }
    Ok(None)
}

fn is_sealed_at(
    disk: &dyn Disk,
    dir: &Path,
    listed: &ListedSegment,
    offset: Offset,
) -> Result<bool, StorageError> {
    let Ok(position) = listed.log_bytes.try_into() else { return Ok(false) };
    Segment::listed(disk, dir, listed)?.is_sealed_at(SegmentEnd { position, offset })
}

fn store_attribute(disk: &dyn Disk, dir: &Path, value: &[u8]) -> Result<(), StorageError> {
    let path = dir.join(FILE);
    let stored = disk.open(&path, Open::Existing).and_then(|file| {
        if file.attribute()?.starts_with(value) { Ok(()) } else { file.set_attribute(value) }
    });
    match stored.context("set the attribute of", &path) {
        // Only a new attribute needs space, and a deletion must not wait for that.
        Err(error) if error.is_missing() || error.is_full() => Ok(()),
        stored => stored,
    }
}

/// Returns `None` if the file is missing.
fn read_attribute(disk: &dyn Disk, path: &Path) -> Result<Option<Vec<i64>>, StorageError> {
    match disk.open(path, Open::Existing).and_then(|it| it.attribute()).context("get the attribute of", path)
    {
        Err(error) if error.is_missing() => Ok(None),
        value => Ok(Some(value?.as_chunks().0.iter().copied().map(i64::from_be_bytes).collect())),
    }
}
