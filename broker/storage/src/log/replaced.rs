//! A log that is copied again from its leader keeps each old segment as a side file until it has those records again, because the
//! leader can be damaged or lack them. The files also stay if the log is reopened before that. A marker file can record that a log
//! must be copied again.

use std::path::PathBuf;
use std::sync::atomic::Ordering;

use milena_protocol::{LeaderEpoch, Offset, Timestamp};

use super::Log;
use super::loss::create_marker;
use super::side_files::SideFiles;
use crate::dir::read_optional;
use crate::disk::{Open, remove_if_exists};
use crate::error::{Context as _, StorageError};

pub(super) const MIXED_MARKER: &str = ".milena_mixed";

#[derive(Debug, Clone)]
pub(super) struct Replaced {
    path: PathBuf,
    first: Offset,
    end: Offset,
    /// The last committed offset in the file or before it, with its epoch.
    last: Offset,
    epoch: Option<LeaderEpoch>,
}

impl Log {
    /// Returns true between [`Log::mark_mixed`] and [`Log::unmark_mixed`], also after a restart.
    pub fn is_marked_mixed(&self) -> bool {
        self.is_marked_mixed.load(Ordering::Acquire)
    }

    /// Stores that the log may have the segments of an old copy, and that only its records below `proven_end` are proven to be of one
    /// history. Returns the lowest such offset of all calls.
    ///
    /// # Errors
    /// Disk errors, except a lack of space. The call can be repeated.
    pub fn mark_mixed(&self, proven_end: Option<Offset>) -> Result<Option<Offset>, StorageError> {
        let path = self.dir.join(MIXED_MARKER);
        let stored =
            read_optional(&*self.disk, &path)?.and_then(|it| String::from_utf8(it).ok()?.parse().ok());
        let lowest = stored.filter(|it| *it >= 0).map(Offset).into_iter().chain(proven_end).min();
        self.is_marked_mixed.store(true, Ordering::Release);
        let written = match lowest {
            Some(end) => self.disk.replace(&path, end.to_string().as_bytes(), true),
            None => create_marker(&*self.disk, &self.dir, MIXED_MARKER),
        };
        written.or_else(|error| if error.is_full() { Ok(()) } else { Err(error) }).map(|()| lowest)
    }

    /// Removes the offset from the marker file, because the log gets later records as a leader.
    ///
    /// # Errors
    /// Disk errors. The call can be repeated.
    pub fn prove_mixed(&self) -> Result<(), StorageError> {
        let path = self.dir.join(MIXED_MARKER);
        let file = self.disk.open(&path, Open::Create).context("open", &path)?;
        file.set_len(0).and_then(|()| file.sync()).context("truncate", &path)
    }

    /// Removes the marker file durably.
    ///
    /// # Errors
    /// Disk errors. The call can be repeated.
    pub fn unmark_mixed(&self) -> Result<(), StorageError> {
        remove_if_exists(&*self.disk, &self.dir.join(MIXED_MARKER))?;
        self.disk.sync_dir(&self.dir).context("sync directory", &self.dir)?;
        self.is_marked_mixed.store(false, Ordering::Release);
        Ok(())
    }

    /// Like [`Log::truncate_fully`], but turns the segments into side files of the time `now`.
    ///
    /// # Errors
    /// The same as [`Log::truncate_fully`].
    pub fn truncate_to_replace(
        &self,
        offset: Offset,
        high_watermark: Offset,
        now: Timestamp,
    ) -> Result<(), StorageError> {
        let (mut side_files, segments) =
            (SideFiles::new(&*self.disk, &self.dir, now), self.segments.load_full());
        let replaced = segments.iter().filter(|it| it.end().position > 0).map(|it| {
            let last = it.end().offset.min(high_watermark) + -1;
            Replaced {
                path: side_files.path(it.base_offset, 0),
                first: it.base_offset,
                end: it.end().offset,
                last,
                epoch: self.epoch_of(last),
            }
        });
        let mut replaced = replaced.collect();
        self.lock_and_empty_at(offset, Some(&mut side_files))?;
        self.replaced.lock().append(&mut replaced);
        // The offset in the marker says nothing about the new copy.
        if self.is_marked_mixed() { self.unmark_mixed().inspect_err(|_| self.abandon()) } else { Ok(()) }
    }

    /// Keeps and returns the side files of [`Log::truncate_to_replace`] that end after the log.
    pub fn keep_replaced(&self) -> Vec<PathBuf> {
        let end = self.end_offset();
        self.replaced.lock().extract_if(.., |it| it.end > end).map(|it| it.path).collect()
    }

    /// Removes the side files of [`Log::truncate_to_replace`] whose records the log has again. Keeps and returns the others below
    /// its end. The value is true if the log has other records at their offsets, and false if it has only chunks that it has not read.
    ///
    /// # Errors
    /// Disk errors. The next call removes the remaining files.
    pub fn remove_replaced(&self) -> Result<Vec<(PathBuf, bool)>, StorageError> {
        let (start, end, mut kept) = (self.start_offset(), self.end_offset(), Vec::new());
        let due: Vec<_> = self.replaced.lock().iter().filter(|it| it.end <= end).cloned().collect();
        for file in due {
            let is_remote = file.first.max(start) < self.local_start_offset();
            let differs = file.epoch.is_some_and(|epoch| self.epoch_of(file.last) != Some(epoch));
            if file.last >= start && (is_remote || differs) {
                kept.push((file.path, !is_remote));
            } else {
                self.close_unless_transient(|| remove_if_exists(&*self.disk, &file.path))?;
            }
        }
        self.replaced.lock().retain(|it| it.end > end);
        Ok(kept)
    }
}
