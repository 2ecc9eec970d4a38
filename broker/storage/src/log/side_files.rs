//! Side files hold the bytes that recovery removes from a log, or committed ones that a follower truncates, so that an administrator can examine them.
//!
//! A side file is named `<time in ms>-<base offset>-<position>.truncated` and is in the log's directory. It holds the bytes of a
//! segment from that position on. Neither Milena nor Apache Kafka reads it. If the side files exceed [`BYTES_MAX`] or
//! [`FILES_MAX`], the oldest ones are removed first, starting with the highest offsets. The files of the present truncation
//! always stay.

use std::cmp::Reverse;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use milena_protocol::{Offset, Timestamp};

use crate::disk::{Disk, DiskFile, Open, remove_if_exists};
use crate::error::{Context, StorageError};
use crate::segment::scan::find_whole_batch;
use crate::segment::{self, Segment, segment_path};

const EXTENSION: &str = "truncated";
/// Maximum total size of the side files of one log. It is large enough for the largest segment.
const BYTES_MAX: u64 = 2 << 30;
/// Maximum number of side files of one log.
const FILES_MAX: usize = 1_000;
/// Bytes that are copied at once.
const COPY_BYTES: usize = 64 << 10;

/// The side files of one recovery.
pub(super) struct SideFiles<'a> {
    disk: &'a dyn Disk,
    dir: &'a Path,
    now: Timestamp,
    created: Vec<PathBuf>,
}

impl<'a> SideFiles<'a> {
    pub(super) fn new(disk: &'a dyn Disk, dir: &'a Path, now: Timestamp) -> Self {
        Self { disk, dir, now, created: Vec::new() }
    }

    /// Turns a whole segment into a side file.
    pub(super) fn take_segment(&mut self, base_offset: Offset, size_bytes: u64) -> Result<(), StorageError> {
        let (path, target) = (segment_path(self.dir, base_offset, "log"), self.path(base_offset, 0));
        if size_bytes > 0 {
            self.disk.rename(&path, &target).context("rename", &path)?;
            self.created.push(target);
        }
        segment::remove_files(self.disk, &path)
    }

    /// Copies the bytes of `segment` from `position` on to a side file. On a full disk the copy is skipped, unless it `is_needed`
    /// and has a valid batch.
    pub(super) fn copy_tail(
        &mut self,
        segment: &Segment,
        position: u32,
        is_needed: bool,
    ) -> Result<(), StorageError> {
        let path = self.path(segment.base_offset, position);
        match self.copy(segment, position.into(), &path) {
            Ok(has_file) => self.created.extend(has_file.then_some(path)),
            Err(error) => {
                remove_if_exists(self.disk, &path)?;
                if !error.is_full() || is_needed && find_whole_batch(segment, position.into())?.is_some() {
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// Removes the side files that exceed [`BYTES_MAX`] or [`FILES_MAX`], and syncs the directory. Returns the new files.
    pub(super) fn finish(mut self) -> Result<Vec<PathBuf>, StorageError> {
        self.created.sort();
        let entries = self.disk.list(self.dir).context("list", self.dir)?;
        let side_files = entries.iter().filter_map(|entry| {
            let (time, location) = entry.name.strip_suffix(EXTENSION)?.split_once('-')?;
            Some((Reverse(time.parse::<i64>().ok()?), location, entry))
        });
        let mut side_files: Vec<_> = side_files.collect();
        side_files.sort_unstable();
        let mut bytes = 0;
        for (index, (.., entry)) in side_files.into_iter().enumerate() {
            bytes += entry.size_bytes;
            let path = self.dir.join(&entry.name);
            if (index >= FILES_MAX || bytes > BYTES_MAX) && self.created.binary_search(&path).is_err() {
                remove_if_exists(self.disk, &path)?;
            }
        }
        self.disk.sync_dir(self.dir).context("sync directory", self.dir)?;
        Ok(self.created)
    }

    /// Copies the segment's tail to `path`. Returns false if the tail has only zeros, as in a preallocated segment.
    fn copy(&self, segment: &Segment, start: u64, path: &Path) -> Result<bool, StorageError> {
        let mut chunk = vec![0; COPY_BYTES];
        let mut file: Option<Arc<dyn DiskFile>> = None;
        for position in (start..segment.file_size()?).step_by(COPY_BYTES) {
            let read = segment.read_at(&mut chunk, position)?;
            if chunk[..read].iter().any(|byte| *byte != 0) {
                let file = match &file {
                    Some(file) => file,
                    None => file.insert(self.disk.open(path, Open::Create).context("create", path)?),
                };
                file.write_all_at(&[&chunk[..read]], position - start).context("write", path)?;
            }
        }
        file.map_or(Ok(false), |file| file.sync().context("sync", path).map(|()| true))
    }

    pub(super) fn path(&self, base_offset: Offset, position: u32) -> PathBuf {
        self.dir.join(format!("{}-{:020}-{position}.{EXTENSION}", self.now.0.max(0), base_offset.0))
    }
}
