//! The producer snapshots of a log: one at the base offset of each segment, one from the last checkpoint or shutdown, and one
//! after the deleted batches that a rewrite has left out.

use std::ops::RangeBounds;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use milena_protocol::Offset;

use super::{Log, ProducersAt};
use crate::disk::{Open, remove_if_exists};
use crate::error::{Context, StorageError};
use crate::producers::{self, ProducerEntry, ProducerState};
use crate::segment::segment_path;

impl Log {
    /// Writes a snapshot at the log end, so that a replay need not read the batches before it.
    ///
    /// # Errors
    /// Disk errors. The change is undone or the log is closed.
    pub fn write_snapshot(&self, producers: &dyn ProducerState) -> Result<(), StorageError> {
        let _writer = self.lock_to_change()?;
        let end = self.end_offset();
        if self.has_snapshot_at(end) {
            // Keep the existing snapshot. A power loss can destroy a file that is being replaced, and retention may have deleted
            // the batches that are needed to rebuild the snapshot.
            return Ok(());
        }
        self.close_unless_transient(|| self.write_snapshot_at(end, producers))
    }

    /// Writes a snapshot, and removes the earlier ones that are not at the base of a segment.
    pub(super) fn write_snapshot_at(
        &self,
        end: Offset,
        producers: &dyn ProducerState,
    ) -> Result<(), StorageError> {
        debug_assert!(end <= self.end_offset(), "a snapshot is within the log");
        let Some(entries) = producers.snapshot() else { return Ok(()) };
        // The log assumes that a snapshot at or below the recovery point is durable. Sync such a snapshot now if no other durable
        // snapshot has the producer state of the deleted segments.
        let durable = end <= self.recovery_point() && !entries.is_empty() && self.lacks_snapshot();
        self.store_snapshot(end, &entries, durable)?;
        let earlier: Vec<_> = self.snapshots.lock().range(self.active_base_offset() + 1..).copied().collect();
        // The new snapshot is not durable yet. Keep the last durable snapshot, unless a replay from the first segment can restore
        // all producers.
        let durable = earlier.iter().rfind(|at| **at <= self.recovery_point() && **at < end).copied();
        let kept = durable.filter(|_| !self.can_replay_from_start());
        // A rewrite may have left out the batches below the log start.
        let first = earlier.iter().rfind(|at| **at <= self.start_offset()).copied();
        earlier
            .into_iter()
            .filter(|at| *at < end && ![kept, first].contains(&Some(*at)))
            .try_for_each(|at| self.remove_snapshots(at..=at))
    }

    /// Writes the file of a snapshot that does not exist yet. The caller holds the writer's lock.
    pub(super) fn store_snapshot(
        &self,
        offset: Offset,
        entries: &[ProducerEntry],
        durable: bool,
    ) -> Result<(), StorageError> {
        let path = self.snapshot_path(offset);
        let written = self.disk.replace(&path, &producers::encode(entries), durable);
        if matches!(written, Err(StorageError::Io { action: "sync", .. })) {
            // The file exists although the directory sync failed. Remove it now: the log does not track this snapshot, so a
            // truncation would not remove it.
            self.names_changed.fetch_add(1, Ordering::AcqRel);
            self.or_close(|| remove_if_exists(&*self.disk, &path))?;
        }
        written?;
        self.names_changed.fetch_add(1, Ordering::AcqRel);
        self.snapshots.lock().insert(offset);
        Ok(())
    }

    /// Durably writes a snapshot from another replica. The caller closes the log if this fails.
    pub(super) fn install_snapshot(&self, state: &ProducersAt) -> Result<(), StorageError> {
        self.disk.replace(&self.snapshot_path(state.offset), &producers::encode(&state.entries), true)?;
        self.snapshots.lock().insert(state.offset);
        Ok(())
    }

    /// Returns whether a replay from the first segment restores all producers. This requires that the segment starts at offset 0
    /// or has a snapshot at its base offset. The snapshot is missing if the log was moved, or if the segment was created on a
    /// full disk.
    fn can_replay_from_start(&self) -> bool {
        self.first_base_offset() == Offset::ZERO || self.has_snapshot_at(self.first_base_offset())
    }

    /// Returns whether segments were deleted and no durable snapshot records their producers.
    pub fn lacks_snapshot(&self) -> bool {
        let first = self.first_base_offset();
        first > Offset::ZERO
            && self.snapshots.lock().range(first..).next().is_none_or(|at| *at > self.recovery_point())
    }

    pub(super) fn has_snapshot_at(&self, offset: Offset) -> bool {
        self.snapshots.lock().contains(&offset)
    }

    /// Returns true if a replay can restore producer state from below `offset`, out of a segment or a snapshot.
    pub fn may_restore_producers_below(&self, offset: Offset) -> Result<bool, StorageError> {
        let _writer = self.lock_to_change()?;
        let first = self.first_base_offset();
        if first < offset {
            return Ok(true);
        }
        // An entry without a batch has no offset. It has a coordinator epoch only if its marker is not from a mirror's source.
        let is_below = |it: &ProducerEntry| {
            if it.last_sequence >= 0 { it.last_offset < offset } else { it.coordinator_epoch < 0 }
        };
        let offsets: Vec<_> = self.snapshots.lock().range(first..).copied().collect();
        for path in offsets.into_iter().map(|at| self.snapshot_path(at)) {
            let entries = producers::decode(&self.disk.read(&path).context("read", &path)?);
            if entries.iter().flatten().any(is_below) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the newest valid snapshot between the first segment's base offset and `limit`. Removes damaged snapshots.
    pub(super) fn read_snapshot(
        &self,
        limit: Offset,
    ) -> Result<Option<(Offset, Vec<ProducerEntry>)>, StorageError> {
        let first = self.first_base_offset();
        loop {
            let newest = self.snapshots.lock().range(..=limit).next_back().copied();
            let Some(offset) = newest.filter(|offset| *offset >= first) else { return Ok(None) };
            let path = self.snapshot_path(offset);
            let read = || self.disk.read(&path).context("read", &path);
            let bytes = match read().or_else(|error| if error.is_damage() { read() } else { Err(error) }) {
                Err(error) if error.is_damage() && !self.is_retired() => Vec::new(),
                read => read?,
            };
            match producers::decode(&bytes) {
                Some(entries) => return Ok(Some((offset, entries))),
                None => self.remove_snapshots(offset..=offset)?,
            }
        }
    }

    pub(super) fn remove_snapshots(&self, offsets: impl RangeBounds<Offset>) -> Result<(), StorageError> {
        let offsets: Vec<_> = self.snapshots.lock().range(offsets).copied().collect();
        for offset in offsets {
            remove_if_exists(&*self.disk, &self.snapshot_path(offset))?;
            self.snapshots.lock().remove(&offset);
        }
        Ok(())
    }

    /// Syncs the snapshots at or after `from`. Skips a snapshot that a concurrent change has removed, because it is no longer
    /// needed.
    pub(super) fn sync_snapshots(&self, from: Offset) -> Result<(), StorageError> {
        let offsets: Vec<_> = self.snapshots.lock().range(from..).copied().collect();
        for path in offsets.into_iter().map(|offset| self.snapshot_path(offset)) {
            match self.disk.open(&path, Open::Existing) {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                file => file.context("open", &path)?.sync().context("sync", &path)?,
            }
        }
        Ok(())
    }

    fn snapshot_path(&self, offset: Offset) -> PathBuf {
        segment_path(&self.dir, offset, producers::EXTENSION)
    }
}
