//! The start offset of each leader epoch of the log (KIP-101, KIP-279), stored in `leader-epoch-checkpoint`.
//!
//! ```text
//! 0                 version
//! 2                 number of lines
//! 0 0               epoch, start offset
//! 3 1042
//! ```

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_protocol::{LeaderEpoch, Offset};

use super::{AssignedBatch, Log, Writer};
use crate::checkpoint;
use crate::dir::EPOCHS_FILE;
use crate::disk::Disk;
use crate::error::StorageError;

/// The first offset that a leader of this epoch wrote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EpochStart {
    /// The epoch.
    pub epoch: LeaderEpoch,
    /// Its first offset.
    pub start_offset: Offset,
}

impl Log {
    /// All epochs of the log, ascending.
    pub fn epochs(&self) -> Arc<Vec<EpochStart>> {
        self.epochs.load_full()
    }

    /// Returns the epoch of the last batch, if any.
    pub fn last_epoch(&self) -> Option<LeaderEpoch> {
        self.epochs.load().last().map(|start| start.epoch)
    }

    /// The epoch of the record at `offset`.
    pub fn epoch_of(&self, offset: Offset) -> Option<LeaderEpoch> {
        epoch_at(&self.epochs.load(), offset)
    }

    /// Returns the largest epoch at or below `epoch` and its end offset, as needed for OffsetForLeaderEpoch.
    ///
    /// The newest epoch ends at the log end offset. An unknown epoch gives `(-1, -1)`. An epoch older than the first one ends
    /// where the first one starts. As in Kafka, this includes negative epochs other than -1.
    pub fn end_of_epoch(&self, epoch: LeaderEpoch) -> (LeaderEpoch, Offset) {
        // Read the log end first, because an append publishes a new epoch before it moves the end.
        let log_end = self.end_offset();
        let epochs = self.epochs.load();
        let count = epochs.partition_point(|start| start.epoch <= epoch);
        let floor = count.checked_sub(1).and_then(|index| epochs.get(index));
        match (floor, epochs.get(count)) {
            (Some(floor), None) if floor.epoch == epoch => (epoch, log_end),
            (Some(floor), Some(higher)) => (floor.epoch, higher.start_offset),
            (None, Some(higher)) if epoch.0 != -1 => (epoch, higher.start_offset),
            _ => (LeaderEpoch(-1), Offset(-1)),
        }
    }

    /// Writes `leader-epoch-checkpoint` if `batches` start a new epoch or the file is out of date. Returns the written epochs.
    /// The caller makes them visible to readers after it has written the batches.
    pub(super) fn write_new_epochs(
        &self,
        writer: &mut Writer,
        batches: &[AssignedBatch<'_>],
    ) -> Result<Option<Vec<EpochStart>>, StorageError> {
        let newest = self.last_epoch().unwrap_or(LeaderEpoch::NONE);
        if !writer.has_stale_epochs && batches.iter().all(|assigned| assigned.leader_epoch <= newest) {
            return Ok(None);
        }
        let mut epochs = self.epochs.load().to_vec();
        batches.iter().for_each(|assigned| add(&mut epochs, assigned.leader_epoch, assigned.base_offset));
        writer.has_stale_epochs = true;
        save(&*self.disk, &self.dir, &epochs, self.remote.may_lack_file())?;
        Ok(Some(epochs))
    }

    pub(super) fn publish_epochs(&self, epochs: Vec<EpochStart>) {
        assert!(epochs.is_sorted_by(|a, b| a.epoch < b.epoch), "leader epochs must increase: {epochs:?}");
        debug_assert!(self.is_locked(), "epochs change under the writer lock");
        self.epochs.store(Arc::new(epochs));
        self.epochs_changed.fetch_add(1, Ordering::AcqRel);
    }

    /// Keeps the epochs that began before `end`.
    pub(super) fn truncate_epochs(&self, writer: &mut Writer, end: Offset) -> Result<(), StorageError> {
        let mut epochs = self.epochs.load().to_vec();
        epochs.retain(|start| start.start_offset < end);
        self.set_epochs(writer, epochs);
        self.write_stale_epochs(writer)
    }

    /// Removes the epochs that ended before `start`, and moves the first epoch's start offset up to `start`. The checkpoint file
    /// is written later, because the disk may be full now. The delay is safe, because the old lines in the file are still
    /// correct.
    pub(super) fn trim_epochs(&self, writer: &mut Writer, start: Offset) {
        self.set_epochs(writer, trimmed(&self.epochs.load(), start));
    }

    pub(super) fn write_stale_epochs(&self, writer: &mut Writer) -> Result<(), StorageError> {
        if writer.has_stale_epochs {
            save(&*self.disk, &self.dir, &self.epochs.load(), self.remote.may_lack_file())?;
            self.epochs_changed.fetch_add(1, Ordering::AcqRel);
            writer.has_stale_epochs = false;
        }
        Ok(())
    }

    /// Writes the checkpoint file again if it is damaged, unless the disk is full. The caller holds the writer lock.
    pub(super) fn repair_epochs_file(&self) -> Result<(), StorageError> {
        if self.last_epoch().is_none() || load(&*self.disk, &self.dir)?.is_some() {
            return Ok(());
        }
        self.epochs_changed.fetch_add(1, Ordering::AcqRel);
        save(&*self.disk, &self.dir, &self.epochs.load(), true)
            .or_else(|error| if error.is_full() || error.is_missing() { Ok(()) } else { Err(error) })
    }

    pub(super) fn set_epochs(&self, writer: &mut Writer, epochs: Vec<EpochStart>) {
        if **self.epochs.load() != epochs {
            self.publish_epochs(epochs);
            writer.has_stale_epochs = true;
        }
    }
}

/// The epochs that recovery derives from consecutive batches. No CRC covers the epoch of a batch, so a damaged batch can have an
/// epoch that is too high. If recovery accepted that epoch, it would ignore the lower, correct epochs of later batches. Followers
/// would then truncate committed records.
pub(super) struct RecoveredEpochs {
    pub(super) starts: Vec<EpochStart>,
    /// The epochs in the checkpoint file. They may be stale, so they matter only if the epoch of a batch is implausible.
    stored: Vec<EpochStart>,
    epoch_max: Option<LeaderEpoch>,
    /// True if the previous batch started the last epoch, and the checkpoint file does not confirm that epoch.
    is_last_unconfirmed: bool,
}

impl RecoveredEpochs {
    pub(super) fn new(
        trusted: Vec<EpochStart>,
        stored: Vec<EpochStart>,
        epoch_max: Option<LeaderEpoch>,
    ) -> Self {
        Self { starts: trusted, stored, epoch_max, is_last_unconfirmed: false }
    }

    /// Adds the epoch of the next batch. Also detects a single batch whose epoch is too high, such as the 9 in the sequence 2, 9,
    /// 3. If the checkpoint file does not confirm the high epoch, it counts as damaged, and its batch is treated as part of
    /// `epoch`.
    pub(super) fn add(&mut self, epoch: LeaderEpoch, base_offset: Offset) {
        if self.starts.last().is_some_and(|last| base_offset < last.start_offset) {
            return;
        }
        let stored = epoch_at(&self.stored, base_offset);
        let is_possible = epoch >= LeaderEpoch::NONE && self.epoch_max.is_none_or(|max| epoch <= max);
        let Some(epoch) = is_possible.then_some(epoch).or(stored) else { return };
        let before_last = self.starts.iter().nth_back(1).map_or(LeaderEpoch(0), |start| start.epoch);
        let damaged =
            self.starts.pop_if(|last| self.is_last_unconfirmed && (before_last..last.epoch).contains(&epoch));
        let is_new = self.starts.last().is_none_or(|last| last.epoch < epoch);
        add(&mut self.starts, epoch, damaged.map_or(base_offset, |start| start.start_offset));
        self.is_last_unconfirmed = is_new && stored != Some(epoch);
    }
}

pub(crate) fn epoch_at(epochs: &[EpochStart], offset: Offset) -> Option<LeaderEpoch> {
    epochs[..epochs.partition_point(|start| start.start_offset <= offset)].last().map(|start| start.epoch)
}

/// Returns the epochs of a log that starts at `start`.
pub(super) fn trimmed(epochs: &[EpochStart], start: Offset) -> Vec<EpochStart> {
    let ended = epochs.partition_point(|entry| entry.start_offset <= start).saturating_sub(1);
    let mut epochs = epochs[ended..].to_vec();
    if let Some(first) = epochs.first_mut() {
        first.start_offset = first.start_offset.max(start);
    }
    epochs
}

pub(super) fn ascend(epochs: &[EpochStart]) -> bool {
    epochs.is_sorted_by(|a, b| a.epoch < b.epoch && a.start_offset <= b.start_offset)
}

/// Adds `epoch` if it is newer than the last one.
pub(super) fn add(epochs: &mut Vec<EpochStart>, epoch: LeaderEpoch, start_offset: Offset) {
    if epochs.last().map_or(LeaderEpoch::NONE, |last| last.epoch) < epoch {
        epochs.push(EpochStart { epoch, start_offset });
    }
}

/// Reads the checkpoint file. Returns `None` if it is missing or damaged; the epochs must then be rebuilt from the batches.
pub(super) fn load(disk: &dyn Disk, dir: &Path) -> Result<Option<Vec<EpochStart>>, StorageError> {
    let Some(lines) = checkpoint::read(disk, &dir.join(EPOCHS_FILE))? else { return Ok(None) };
    let parse = |line: &String| {
        let (epoch, offset) = line.split_once(' ')?;
        Some(EpochStart {
            epoch: LeaderEpoch(epoch.parse().ok()?),
            start_offset: Offset(offset.parse().ok()?),
        })
    };
    let epochs: Option<Vec<EpochStart>> = lines.iter().map(parse).collect();
    Ok(epochs.filter(|epochs| ascend(epochs)))
}

/// Writes the checkpoint file. It must be durable before the recovery point passes an epoch's start offset. Until then, recovery
/// finds that offset in the batches.
pub(super) fn save(
    disk: &dyn Disk,
    dir: &Path,
    epochs: &[EpochStart],
    durable: bool,
) -> Result<(), StorageError> {
    let lines = epochs.iter().map(|start| format!("{} {}", start.epoch, start.start_offset));
    checkpoint::write(disk, &dir.join(EPOCHS_FILE), lines, durable)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemDisk;

    fn starts(pairs: &[(i32, i64)]) -> Vec<EpochStart> {
        pairs
            .iter()
            .map(|(epoch, at)| EpochStart { epoch: LeaderEpoch(*epoch), start_offset: Offset(*at) })
            .collect()
    }

    fn recover(trusted: &[(i32, i64)], batches: &[(i32, i64)]) -> Vec<EpochStart> {
        let mut epochs = RecoveredEpochs::new(starts(trusted), Vec::new(), None);
        starts(batches).iter().for_each(|batch| epochs.add(batch.epoch, batch.start_offset));
        epochs.starts
    }

    #[test]
    fn epoch_can_begin_where_an_epoch_without_batches_began() {
        assert_eq!(recover(&[(1, 5)], &[(2, 5)]), starts(&[(1, 5), (2, 5)]));
    }

    #[test]
    fn second_batch_confirms_an_epoch() {
        assert_eq!(recover(&[], &[(4, 0), (2, 1)]), starts(&[(2, 0)]));
        assert_eq!(recover(&[], &[(4, 0), (4, 1), (2, 2)]), starts(&[(4, 0)]));
    }

    #[test]
    fn file_whose_entries_do_not_ascend_is_ignored() {
        let (disk, dir) = (MemDisk::new(), Path::new("/log"));
        disk.create_dir_all(dir).unwrap();
        for (second, is_valid) in
            [((3, 6), true), ((3, 5), true), ((3, 4), false), ((2, 6), false), ((1, 6), false)]
        {
            let epochs = starts(&[(2, 5), second]);
            save(&disk, dir, &epochs, false).unwrap();
            assert_eq!(load(&disk, dir).unwrap(), is_valid.then_some(epochs));
        }
    }
}
