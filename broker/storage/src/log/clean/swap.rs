//! Replaces a group of segments with its cleaned segment. A crash at any point leaves either all old segments or the new one.
//!
//! | files in the directory | recovery after a crash |
//! |---|---|
//! | `.cleaned` files, some already renamed to `.swap` | removes all of them and keeps the old segments |
//! | `.log.swap` | completes the swap: removes the segments in its offset range, then drops every `.swap` suffix |
//! | `.deleted` files | removes them |
//!
//! All files are durable before the first is renamed to `.swap`. The log file is the last to be renamed to `.swap`, and the first
//! to get its final name. Source: `LocalLog.replaceSegments` and `LogLoader` of Apache Kafka, which use the same file names.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_protocol::Offset;
use milena_protocol::records::{BATCH_HEADER_BYTES, BatchHeader};

use super::SegmentGroup;
use super::output::{CLEANED, CleanedSegment};
use crate::disk::{DirEntry, Disk, Open, remove_if_exists};
use crate::error::{Context, StorageError};
use crate::log::Log;
use crate::segment::{EXTENSIONS, Segment, parse_base_offset, segment_path};

/// The suffix of the files of a segment that is about to replace other segments.
const SWAP: &str = "swap";
/// The suffixes of temporary files that a crash can leave behind.
const LEFTOVERS: [&str; 4] = [".tmp", ".deleted", ".cleaned", ".swap"];
/// The suffix of files that are waiting to be deleted.
pub(in crate::log) const DELETED: &str = "deleted";

impl Log {
    /// Replaces a group of segments with `cleaned`. Discards `cleaned` and returns false if, during the compaction, the log was
    /// truncated or a segment of the group was deleted.
    ///
    /// # Errors
    /// Disk errors. If the swap is not complete, the log is closed. The next recovery then completes or undoes the swap.
    pub fn swap(&self, cleaned: CleanedSegment) -> Result<bool, StorageError> {
        let CleanedSegment { group, segment, .. } = cleaned;
        // A replay from a producer snapshot in the cleaned range could miss a transaction marker that compaction removed.
        self.replace(&group, vec![segment], group.end)
    }

    /// Like [`Log::swap`], for any number of new segments. Removes the group's producer snapshots below `snapshots_end`.
    pub(super) fn replace(
        &self,
        group: &SegmentGroup,
        new: Vec<Segment>,
        snapshots_end: Offset,
    ) -> Result<bool, StorageError> {
        self.or_close(|| self.leave_wal_if_rolled())?;
        {
            let _writer = self.lock_to_change()?;
            let segments = self.segments.load_full();
            let is_current = self.truncations.load(Ordering::Acquire) == group.truncations;
            let Some(first) = find_group(&segments, group).filter(|_| is_current) else {
                return new.iter().try_for_each(|it| self.discard_at(it.base_offset)).map(|()| false);
            };
            let next = segments.get(first + group.segments.len());
            assert!(next.is_some(), "the active segment is not replaced");
            debug_assert_eq!(
                next.map(|it| it.base_offset),
                Some(group.end),
                "a swap leaves no gap or overlap"
            );
            self.or_close(|| {
                self.remove_snapshots(group.base_offset()..snapshots_end.max(group.base_offset()))?;
                self.rename_cleaned(&new, group)
            })?;
            self.has_aborted.fetch_or(new.iter().any(|it| it.aborted.len() > 0), Ordering::AcqRel);
            let mut list = segments.to_vec();
            list.splice(
                first..first + group.segments.len(),
                new.into_iter().map(|it| Arc::new(it.renamed())),
            );
            self.publish_segments(list);
            self.names_changed.fetch_add(1, Ordering::AcqRel);
        }
        self.with_sync_lock(|| self.sync_names())?;
        self.sweep_unless_delayed().map(|()| true)
    }

    fn rename_cleaned(&self, new: &[Segment], group: &SegmentGroup) -> Result<(), StorageError> {
        let paths: Vec<_> = new.iter().flat_map(Segment::paths).collect();
        for path in paths.iter().rev() {
            rename(&*self.disk, &path.with_added_extension(CLEANED), &path.with_added_extension(SWAP))?;
        }
        self.schedule_deletion(&group.segments)?;
        paths.iter().try_for_each(|path| rename(&*self.disk, &path.with_added_extension(SWAP), path))
    }
}

/// Returns the index of the group's first segment, if `segments` still contains the whole group.
fn find_group(segments: &[Arc<Segment>], group: &SegmentGroup) -> Option<usize> {
    let first = segments.partition_point(|segment| segment.base_offset < group.base_offset());
    let current = segments.get(first..first + group.segments.len())?;
    let is_same = current.iter().zip(&group.segments).all(|(current, group)| Arc::ptr_eq(current, group));
    is_same.then_some(first)
}

/// Completes or undoes any swap or deletion that a crash interrupted. Call it before the segments are loaded. `entries` is the
/// listing of the log's directory. Returns false if there were no leftover files.
pub(in crate::log) fn recover_leftovers(
    disk: &dyn Disk,
    dir: &Path,
    entries: &[DirEntry],
) -> Result<bool, StorageError> {
    let is_left = |entry: &DirEntry| LEFTOVERS.iter().any(|ending| entry.name.ends_with(ending));
    if !entries.iter().any(is_left) {
        return Ok(false);
    }
    let with_suffix = |suffix: &str| suffixed(entries, suffix);
    for (name, _) in with_suffix("tmp").into_iter().chain(with_suffix(DELETED)) {
        remove_if_exists(disk, &dir.join(name))?;
    }
    let cleaned = with_suffix(CLEANED);
    let undone = cleaned.iter().filter_map(|(_, base)| *base).min();
    let (cancelled, swaps): (Vec<_>, Vec<_>) = with_suffix(SWAP)
        .into_iter()
        .partition(|(_, base)| undone.is_some_and(|undone| base.is_none_or(|base| base >= undone)));
    for (name, _) in cancelled.iter().chain(&cleaned) {
        remove_if_exists(disk, &dir.join(name))?;
    }
    for (name, base) in &swaps {
        if let Some(base) = base.filter(|_| name.ends_with(".log.swap")) {
            complete(disk, dir, base, entries)?;
        }
    }
    for (name, _) in swaps.iter().filter(|(name, _)| !name.ends_with(".log.swap")) {
        let target = dir.join(name.trim_end_matches(".swap"));
        match disk.open(&target, Open::Existing) {
            // The old segment's index still exists, so this file belongs to a swap that never completed.
            Ok(_) => remove_if_exists(disk, &dir.join(name))?,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                rename(disk, &dir.join(name), &target)?
            }
            Err(error) => return Err(error).context("open", &target),
        }
    }
    Ok(true)
}

/// Returns the file names with this suffix, and the base offset in each name.
fn suffixed<'a>(entries: &'a [DirEntry], suffix: &str) -> Vec<(&'a str, Option<Offset>)> {
    let files = entries.iter().filter(|entry| !entry.is_dir);
    let found = files.filter_map(|entry| {
        let name = entry.name.strip_suffix(suffix)?.strip_suffix('.')?;
        let base = EXTENSIONS.iter().find_map(|extension| parse_base_offset(name, extension));
        Some((entry.name.as_str(), base))
    });
    found.collect()
}

/// Removes the segments that `<base>.log.swap` replaces, then renames it to `<base>.log`.
fn complete(disk: &dyn Disk, dir: &Path, base: Offset, entries: &[DirEntry]) -> Result<(), StorageError> {
    let path = segment_path(dir, base, "log");
    let swap = path.with_added_extension(SWAP);
    let next = next_offset(disk, &swap, base)?;
    for entry in entries {
        let offset = EXTENSIONS.iter().find_map(|extension| parse_base_offset(&entry.name, extension));
        if offset.is_some_and(|offset| offset == base || (base..next).contains(&offset)) {
            remove_if_exists(disk, &dir.join(&entry.name))?;
        }
    }
    rename(disk, &swap, &path)
}

/// Returns the offset after the last batch of a file, or `base` if it has no batches.
fn next_offset(disk: &dyn Disk, path: &Path, base: Offset) -> Result<Offset, StorageError> {
    let file = disk.open(path, Open::Existing).context("open", path)?;
    let (mut position, mut next) = (0, base);
    let mut header = [0; BATCH_HEADER_BYTES];
    while file.read_at(&mut header, position).context("read", path)? == header.len() {
        let Ok(header) = BatchHeader::parse(&header) else { break };
        position += header.size_bytes() as u64;
        next = header.next_offset();
    }
    Ok(next)
}

fn rename(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), StorageError> {
    disk.rename(from, to).context("rename", from)
}
