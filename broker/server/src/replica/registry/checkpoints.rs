//! The checkpoint files of a log directory: recovery points, log start offsets, high watermarks and cleaner offsets.
//!
//! A line identifies its partition by name, without the topic id. An outdated line would be applied to other records under the
//! same name, so it must not stay on disk. Before a log is created, moved into the directory or truncated, its lines are removed
//! or lowered and the files are written. If that write fails, the log is not changed.
//!
//! The directory keeps all lines in memory. The lines of an offline or missing log are left unchanged. Nothing is written to a
//! failed directory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{MutexGuard, PoisonError};

use milena_protocol::Offset;
use milena_storage::dir::{self, Offsets};
use milena_storage::{Disk, PartitionKey, StorageError};

use super::{HostedPartitions, Inner, LogDir, Partitions};
use crate::replica::partition::Partition;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum File {
    RecoveryPoints,
    StartOffsets,
    HighWatermarks,
    CleanerOffsets,
}

impl File {
    pub(super) const ALL: [Self; 4] =
        [Self::RecoveryPoints, Self::StartOffsets, Self::HighWatermarks, Self::CleanerOffsets];

    /// Returns the partition's current offset for this file. -1 means that no line is written.
    fn offset(self, partition: &Partition) -> Offset {
        match self {
            Self::RecoveryPoints => partition.recovery_point(),
            Self::StartOffsets => partition.log_start_offset(),
            Self::HighWatermarks => partition.high_watermark(),
            Self::CleanerOffsets => partition.cleaned_to(),
        }
    }

    /// Reads the file. Returns `None` if the recovery point file or the high watermark file is missing or corrupt, because
    /// callers must distinguish that case from an empty file.
    fn read(self, disk: &dyn Disk, dir_path: &Path) -> Result<Option<Offsets>, StorageError> {
        match self {
            Self::RecoveryPoints => dir::read_recovery_points(disk, dir_path),
            Self::StartOffsets => dir::read_start_offsets(disk, dir_path).map(Some),
            Self::HighWatermarks => dir::read_high_watermarks(disk, dir_path),
            Self::CleanerOffsets => dir::read_cleaner_offsets(disk, dir_path).map(Some),
        }
    }

    fn write(self, disk: &dyn Disk, dir_path: &Path, offsets: &Offsets) -> Result<(), StorageError> {
        match self {
            Self::RecoveryPoints => dir::write_recovery_points(disk, dir_path, offsets),
            Self::StartOffsets => dir::write_start_offsets(disk, dir_path, offsets),
            Self::HighWatermarks => dir::write_high_watermarks(disk, dir_path, offsets),
            Self::CleanerOffsets => dir::write_cleaner_offsets(disk, dir_path, offsets),
        }
    }
}

/// The lines of all files. Arrays are indexed by [`File`].
#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    lines: BTreeMap<PartitionKey, [Offset; 4]>,
    /// True if the file was missing or corrupt at startup.
    was_absent: [bool; 4],
    /// True if the file on disk differs from `lines`.
    is_stale: [bool; 4],
    /// Partitions whose offsets were lowered or removed in memory. The files on disk may still have the old lines.
    lowered: BTreeSet<PartitionKey>,
}

impl Checkpoints {
    pub(super) fn read(disk: &dyn Disk, dir_path: &Path) -> Result<Self, StorageError> {
        let mut checkpoints = Self::default();
        for file in File::ALL {
            let offsets = file.read(disk, dir_path)?;
            checkpoints.was_absent[file as usize] = offsets.is_none();
            offsets.iter().flatten().for_each(|(key, offset)| checkpoints.set(file, key, *offset));
        }
        checkpoints.is_stale = checkpoints.was_absent;
        Ok(checkpoints)
    }

    pub(super) fn was_absent(&self, file: File) -> bool {
        self.was_absent[file as usize]
    }

    pub(super) fn offset(&self, file: File, key: &PartitionKey) -> Option<Offset> {
        self.lines.get(key).map(|line| line[file as usize]).filter(|offset| *offset >= Offset::ZERO)
    }

    pub(super) fn offsets(&self, file: File) -> Offsets {
        self.lines.keys().filter_map(|key| Some((key.clone(), self.offset(file, key)?))).collect()
    }

    pub(super) fn set(&mut self, file: File, key: &PartitionKey, offset: Offset) {
        let before = self.offset(file, key).unwrap_or(Offset::NONE);
        if offset == before {
            return;
        }
        if offset < before {
            self.lowered.insert(key.clone());
        }
        self.lines.entry(key.clone()).or_insert([Offset::NONE; 4])[file as usize] = offset;
        self.is_stale[file as usize] = true;
    }

    /// Sets the lines of `files` to the current offsets of a partition.
    pub(super) fn update(&mut self, files: &[File], partition: &Partition) {
        files.iter().for_each(|file| self.set(*file, &partition.key, file.offset(partition)));
    }

    /// Lowers each checkpointed offset of a partition to at most `end`.
    pub(super) fn lower(&mut self, key: &PartitionKey, end: Offset) {
        for file in File::ALL {
            self.set(file, key, self.offset(file, key).unwrap_or(Offset::NONE).min(end));
        }
    }

    pub(super) fn remove(&mut self, key: &PartitionKey) {
        self.lower(key, Offset::NONE);
        self.lines.remove(key);
    }

    pub(super) fn retain(&mut self, keep: impl Fn(&PartitionKey) -> bool) {
        let removed: Vec<_> = self.lines.keys().filter(|key| !keep(key)).cloned().collect();
        removed.iter().for_each(|key| self.remove(key));
    }
}

impl LogDir {
    pub(super) fn checkpoints(&self) -> MutexGuard<'_, Checkpoints> {
        self.checkpoints.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes each file in `files` that is stale. If a write fails, the file stays stale, and the error updates the directory's
    /// health state.
    pub(super) fn write_checkpoints(&self, disk: &dyn Disk, files: &[File]) -> Result<(), StorageError> {
        if !self.is_online() {
            return Err(StorageError::Closed { path: self.path.clone() });
        }
        let mut checkpoints = self.checkpoints();
        for file in files.iter().copied() {
            if checkpoints.is_stale[file as usize] {
                file.write(disk, &self.path, &checkpoints.offsets(file)).inspect_err(|error| {
                    if !self.health.report(error) {
                        tracing::error!(%error, "cannot write checkpoint; its offsets may be outdated");
                    }
                })?;
                checkpoints.is_stale[file as usize] = false;
            }
        }
        if !checkpoints.is_stale.contains(&true) {
            checkpoints.lowered.clear();
        }
        Ok(())
    }

    /// Writes the checkpoint files if this partition's offsets were lowered or removed in memory. The write also stores the
    /// changes of all other partitions in the directory.
    pub(super) fn write_lowered(&self, disk: &dyn Disk, key: &PartitionKey) -> Result<(), StorageError> {
        let is_lowered = self.checkpoints().lowered.contains(key);
        if is_lowered { self.write_checkpoints(disk, &File::ALL) } else { Ok(()) }
    }
}

impl Partitions {
    /// Advances recovery points that are far behind, then writes the recovery point files.
    pub(super) fn write_recovery_points(&self) -> Result<(), StorageError> {
        for partition in self.all() {
            // After a failure, the recovery point is unchanged.
            partition.checkpoint_if_far().ok();
        }
        self.write_checkpoint(File::RecoveryPoints)
    }

    pub(super) fn write_start_offsets(&self) -> Result<(), StorageError> {
        self.write_checkpoint(File::StartOffsets)
    }

    pub(super) fn write_high_watermarks(&self) -> Result<(), StorageError> {
        self.write_checkpoint(File::HighWatermarks)
    }

    fn write_checkpoint(&self, file: File) -> Result<(), StorageError> {
        let _changes = self.0.lock_changes();
        self.0.write_checkpoints(&self.0.hosted.load(), &[file])
    }

    /// Writes one checkpoint file in the partition's log directory, with the current offsets.
    pub(super) fn write_checkpoint_for(&self, partition: &Partition, file: File) -> Result<(), StorageError> {
        let _changes = self.0.lock_changes();
        self.0.write_checkpoints_in(&partition.dir(), &self.0.hosted.load(), &[file])
    }
}

impl Inner {
    /// Writes `files` in every directory, with the current offsets. The caller must hold the `changes` lock.
    pub(super) fn write_checkpoints(
        &self,
        hosted: &HostedPartitions,
        files: &[File],
    ) -> Result<(), StorageError> {
        let written: Vec<_> =
            self.dirs.online().map(|dir| self.write_checkpoints_in(dir, hosted, files)).collect();
        written.into_iter().collect()
    }

    pub(super) fn write_checkpoints_in(
        &self,
        dir: &LogDir,
        hosted: &HostedPartitions,
        files: &[File],
    ) -> Result<(), StorageError> {
        let lists_new_logs = {
            let mut checkpoints = dir.checkpoints();
            hosted.partitions().filter(|it| it.is_in(dir)).for_each(|it| checkpoints.update(files, it));
            files.contains(&File::HighWatermarks) && checkpoints.is_stale[File::HighWatermarks as usize]
        };
        dir.write_checkpoints(&*self.disk, files)?;
        if lists_new_logs {
            dir.created.clear(&*self.disk, &dir.path);
        }
        Ok(())
    }
}
