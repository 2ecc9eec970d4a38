//! The checkpoint files of a log directory: recovery points, log start offsets, high watermarks and cleaner offsets.
//!
//! A line identifies its partition by name, without the topic id. An outdated line would be applied to other records under the
//! same name, so it must not stay on disk. Before a log is created, moved into the directory or truncated, its lines are removed
//! or lowered and the files are written. If that write fails, the log is not changed.
//!
//! The directory keeps all lines in memory. The lines of an offline or missing log are left unchanged. Nothing is written to a
//! failed directory.

use std::collections::BTreeMap;
use std::path::Path;

use milena_protocol::Offset;
use milena_storage::dir::{self, Offsets};
use milena_storage::{Disk, PartitionKey, StorageError};
use milena_sync::MutexGuard;

use super::LogDir;
use crate::runtime::turn::with_yields;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum File {
    RecoveryPoints,
    StartOffsets,
    HighWatermarks,
    CleanerOffsets,
}

impl File {
    pub(crate) const ALL: [Self; 4] =
        [Self::RecoveryPoints, Self::StartOffsets, Self::HighWatermarks, Self::CleanerOffsets];

    /// Reads the file. Returns `None` if it is missing or corrupt. For the start offsets, that case equals an empty file.
    fn read(self, disk: &dyn Disk, dir_path: &Path) -> Result<Option<Offsets>, StorageError> {
        let offsets = dir::read_offsets(disk, dir_path, self.name())?;
        Ok(offsets.or_else(|| (self == Self::StartOffsets).then(Offsets::new)))
    }

    fn name(self) -> &'static str {
        match self {
            Self::RecoveryPoints => dir::RECOVERY_POINTS,
            Self::StartOffsets => dir::START_OFFSETS,
            Self::HighWatermarks => dir::HIGH_WATERMARKS,
            Self::CleanerOffsets => dir::CLEANER_OFFSETS,
        }
    }
}

/// The lines of all files. Arrays are indexed by [`File`].
#[derive(Debug, Default)]
pub(crate) struct Checkpoints {
    lines: BTreeMap<PartitionKey, [Offset; 4]>,
    /// True if the file was missing or corrupt at startup.
    was_absent: [bool; 4],
    /// Counts the changes of the lines.
    versions: [u64; 4],
    /// The version that is on disk.
    written: [u64; 4],
    /// Partitions whose offset was lowered or removed in a version that is not on disk yet, with that version.
    lowered: [BTreeMap<PartitionKey, u64>; 4],
}

impl Checkpoints {
    pub(crate) fn read(disk: &dyn Disk, dir_path: &Path) -> Result<Self, StorageError> {
        let mut checkpoints = Self::default();
        for file in File::ALL {
            let offsets = file.read(disk, dir_path)?;
            let path = dir_path.join(file.name());
            if offsets.iter().all(Offsets::is_empty) && dir::is_damaged_checkpoint(disk, &path) {
                tracing::warn!(path = %path.display(), "ignoring an empty or damaged checkpoint file");
            }
            checkpoints.was_absent[file as usize] = offsets.is_none();
            offsets.iter().flatten().for_each(|(key, offset)| checkpoints.set(file, key, *offset));
        }
        checkpoints.versions = checkpoints.was_absent.map(u64::from);
        Ok(checkpoints)
    }

    pub(crate) fn was_absent(&self, file: File) -> bool {
        self.was_absent[file as usize]
    }

    pub(crate) fn offset(&self, file: File, key: &PartitionKey) -> Option<Offset> {
        self.lines.get(key).map(|line| line[file as usize]).filter(|offset| *offset >= Offset::ZERO)
    }

    pub(crate) fn offsets(&self, file: File) -> Offsets {
        self.lines_of(file).map(|(key, offset)| (key.clone(), offset)).collect()
    }

    fn lines_of(&self, file: File) -> impl Iterator<Item = (&PartitionKey, Offset)> {
        self.lines
            .iter()
            .map(move |(key, line)| (key, line[file as usize]))
            .filter(|(_, offset)| *offset >= Offset::ZERO)
    }

    /// Returns true if the file on disk differs from the lines.
    pub(crate) fn is_stale(&self, file: File) -> bool {
        self.versions[file as usize] != self.written[file as usize]
    }

    /// Returns true if the file on disk has a line that was lowered or removed since.
    pub(crate) fn has_lowered(&self, file: File) -> bool {
        !self.lowered[file as usize].is_empty()
    }

    /// Makes the next write replace each file, even if no line has changed.
    pub(crate) fn mark_stale(&mut self) {
        self.versions = self.versions.map(|it| it + 1);
    }

    pub(crate) fn set(&mut self, file: File, key: &PartitionKey, offset: Offset) {
        let before = self.offset(file, key).unwrap_or(Offset::NONE);
        if offset == before {
            return;
        }
        let column = file as usize;
        self.versions[column] += 1;
        if offset < before {
            self.lowered[column].insert(key.clone(), self.versions[column]);
        }
        match self.lines.get_mut(key) {
            Some(line) => line[column] = offset,
            None => self.lines.entry(key.clone()).or_insert([Offset::NONE; 4])[column] = offset,
        }
    }

    /// Sets the offsets of a partition in `files`. An offset of -1 means that no line is written.
    pub(crate) fn update(&mut self, files: &[File], key: &PartitionKey, offset_in: impl Fn(File) -> Offset) {
        let line = self.lines.get(key).copied().unwrap_or([Offset::NONE; 4]);
        for file in files.iter().copied() {
            let offset = offset_in(file);
            if offset != line[file as usize] {
                self.set(file, key, offset);
            }
        }
    }

    /// Lowers each checkpointed offset of a partition to at most `end`.
    pub(crate) fn lower(&mut self, key: &PartitionKey, end: Offset) {
        for file in File::ALL {
            self.set(file, key, self.offset(file, key).unwrap_or(Offset::NONE).min(end));
        }
    }

    pub(crate) fn remove(&mut self, key: &PartitionKey) {
        self.lower(key, Offset::NONE);
        self.lines.remove(key);
    }

    pub(crate) fn retain(&mut self, keep: impl Fn(&PartitionKey) -> bool) {
        let removed: Vec<_> = self.lines.keys().filter(|key| !keep(key)).cloned().collect();
        removed.iter().for_each(|key| self.remove(key));
    }
}

impl LogDir {
    pub(crate) fn checkpoints(&self) -> MutexGuard<'_, Checkpoints> {
        self.checkpoints.lock()
    }

    /// Writes each file in `files` that is stale. If a write fails, the file stays stale, and the error updates the directory's
    /// health state.
    pub(crate) fn write_checkpoints(&self, disk: &dyn Disk, files: &[File]) -> Result<(), StorageError> {
        if !self.is_online() {
            return Err(StorageError::Closed { path: self.path.clone() });
        }
        files.iter().try_for_each(|file| self.write_checkpoint(disk, *file)).inspect_err(|error| {
            if !self.health.report(error) {
                tracing::error!(%error, "cannot write checkpoint; its offsets may be outdated");
            }
        })
    }

    /// Rewrites the smallest checkpoint file, so that the caller blocks here if the disk hangs. Returns false if the directory is
    /// then stalled or has failed.
    pub(crate) fn probe_disk(&self, disk: &dyn Disk) -> bool {
        self.checkpoints().versions[File::CleanerOffsets as usize] += 1;
        // A disk that rejects the write, for example because it is full, does not hang.
        self.write_checkpoints(disk, &[File::CleanerOffsets]).ok();
        self.health.check_read().is_ok()
    }

    /// One write covers the changes of all callers that wait for it.
    fn write_checkpoint(&self, disk: &dyn Disk, file: File) -> Result<(), StorageError> {
        let column = file as usize;
        let required = self.checkpoints().versions[column];
        let _writes = self.checkpoint_writes.lock();
        let checkpoints = self.checkpoints();
        if checkpoints.written[column] >= required {
            return Ok(());
        }
        let version = checkpoints.versions[column];
        let text = dir::format_offsets(with_yields(checkpoints.lines_of(file)));
        drop(checkpoints);
        disk.replace(&self.path.join(file.name()), text.as_bytes(), true)?;
        let mut checkpoints = self.checkpoints();
        checkpoints.written[column] = version;
        checkpoints.lowered[column].retain(|_, lowered_in| *lowered_in > version);
        Ok(())
    }

    /// Writes the checkpoint files in which this partition's offset was lowered or removed. The write also stores the changes of
    /// all other partitions in the directory.
    pub(crate) fn write_lowered(&self, disk: &dyn Disk, key: &PartitionKey) -> Result<(), StorageError> {
        let is_lowered = |file: &File| self.checkpoints().lowered[*file as usize].contains_key(key);
        File::ALL.into_iter().filter(is_lowered).try_for_each(|file| self.write_checkpoints(disk, &[file]))
    }

    /// Like [`LogDir::write_checkpoints`], when the lines list all hosted logs. `.milena_made` is then no longer needed.
    pub(crate) fn write_all_logs(&self, disk: &dyn Disk, files: &[File]) -> Result<(), StorageError> {
        let listed = self.created.added();
        let lists_new_logs =
            files.contains(&File::HighWatermarks) && self.checkpoints().is_stale(File::HighWatermarks);
        self.write_checkpoints(disk, files)?;
        if lists_new_logs {
            self.created.clear(disk, &self.path, listed);
        }
        Ok(())
    }
}
