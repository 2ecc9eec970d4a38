//! Tracks the snapshots of the metadata log, schedules the next one and applies retention.
//!
//! - A snapshot is due after `metadata.log.max.record.bytes.between.snapshots` bytes of new records. If there are any new
//!   records, it is also due `metadata.log.max.snapshot.interval.ms` after the previous snapshot.
//! - A snapshot is due at once after a feature level was lowered. An older Kafka release stops if it replays the higher level.
//! - The oldest snapshot is deleted while log and snapshots together exceed `metadata.max.retention.bytes`, or while it is older
//!   than `metadata.max.retention.ms`. The log start then advances to the next snapshot. The latest snapshot is never deleted.
//! - Log segments are deleted before the snapshot files, so the latest snapshot and the log after it survive any crash. Snapshots
//!   that end below the log start offset are leftovers of such a crash.
//!
//! Source: KIP-630; `KafkaRaftLog` and `SnapshotGenerator` of Apache Kafka.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use milena_core::config::Properties;
use milena_core::config::broker::quorum;
use milena_core::raft::LogEnd;
use milena_protocol::{LeaderEpoch, Offset, Timestamp};
use milena_storage::disk::Open;
use milena_storage::{Disk, Log};

use super::damage::{corrupt, read_error};
use super::snapshot::{self, Snapshot};

/// Number of bytes to read to get the first batch of a snapshot.
const FIRST_BATCH_BYTES: usize = 4096;
/// The shortest time between a snapshot and one for a repair, which can keep failing on a full disk.
const REPAIR_INTERVAL_MS: i64 = 1_000;

/// Snapshot frequency and retention settings.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    bytes_between: u64,
    /// `None` disables time-based snapshots.
    interval_ms: Option<i64>,
    retention_bytes: Option<u64>,
    retention_ms: Option<i64>,
}

impl Limits {
    pub(super) fn new(properties: &Properties) -> Self {
        let between = properties.long(&quorum::METADATA_LOG_MAX_RECORD_BYTES_BETWEEN_SNAPSHOTS);
        let interval = properties.long(&quorum::METADATA_LOG_MAX_SNAPSHOT_INTERVAL_MS);
        let retention_ms = properties.long(&quorum::METADATA_MAX_RETENTION_MS);
        Self {
            bytes_between: between.unsigned_abs(),
            interval_ms: Some(interval).filter(|interval| *interval > 0),
            retention_bytes: u64::try_from(properties.long(&quorum::METADATA_MAX_RETENTION_BYTES)).ok(),
            retention_ms: Some(retention_ms).filter(|age| *age >= 0),
        }
    }
}

/// A snapshot file.
#[derive(Debug, Clone, Copy)]
struct File {
    size_bytes: u64,
    /// Timestamp of the last log batch that the snapshot covers.
    last_contained: Timestamp,
}

/// A snapshot that was written.
#[derive(Debug, Clone, Copy)]
pub(super) struct WrittenSnapshot {
    pub(super) id: LogEnd,
    pub(super) size_bytes: u64,
    pub(super) last_contained: Timestamp,
}

/// The snapshots in the directory of the metadata log.
#[derive(Debug)]
pub(super) struct Snapshots {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    limits: Limits,
    /// Keyed by offset and epoch.
    files: BTreeMap<(Offset, LeaderEpoch), File>,
    /// Bytes of the log that no snapshot covers.
    uncovered_bytes: u64,
    /// The time when the last snapshot was started. Before the first snapshot of this process, the time of startup.
    last_begun: Timestamp,
    /// True from the report of damage until the next snapshot begins, and from then until that snapshot is written.
    is_damaged: bool,
    is_replacing: bool,
    /// The files below this offset may be damaged, and are deleted regardless of the retention.
    start_min: Offset,
}

impl Snapshots {
    /// Lists the snapshots in `dir`, creating the directory if needed. Removes partial files left by a crash.
    pub(super) fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        limits: Limits,
        now: Timestamp,
    ) -> anyhow::Result<Self> {
        disk.create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
        let mut files = BTreeMap::new();
        for entry in disk.list(dir).with_context(|| format!("list {}", dir.display()))? {
            let path = dir.join(&entry.name);
            if snapshot::is_leftover(&entry.name) {
                disk.remove_file(&path).with_context(|| format!("remove {}", path.display()))?;
            } else if let Some(id) = snapshot::parse_id(&entry.name) {
                files.insert((id.offset, id.epoch), measure(&*disk, &path)?);
            }
        }
        let dir = dir.to_owned();
        Ok(Self {
            disk,
            dir,
            limits,
            files,
            uncovered_bytes: 0,
            last_begun: now,
            is_damaged: false,
            is_replacing: false,
            start_min: Offset::ZERO,
        })
    }

    /// Returns the id of the latest snapshot.
    pub(super) fn latest(&self) -> Option<LogEnd> {
        self.files.keys().next_back().map(|(offset, epoch)| LogEnd { offset: *offset, epoch: *epoch })
    }

    /// Returns the id of the oldest snapshot.
    pub(super) fn earliest(&self) -> Option<LogEnd> {
        self.files.keys().next().map(|(offset, epoch)| LogEnd { offset: *offset, epoch: *epoch })
    }

    /// Reads the latest snapshot. Returns an empty snapshot if none exists.
    pub(super) fn read_latest(&self) -> anyhow::Result<Snapshot> {
        let Some(id) = self.latest() else { return Ok(Snapshot::default()) };
        let path = self.path(id);
        snapshot::read(&*self.disk, &path)?.with_context(|| format!("snapshot {} is missing", path.display()))
    }

    /// Makes the log and the snapshots consistent after a crash, or after Apache Kafka fetched a snapshot. A log that ends before
    /// the latest snapshot, or in an earlier epoch, is reset to start at that snapshot. Snapshots below the log start are deleted.
    pub(super) fn reconcile(&mut self, log: &Log) -> anyhow::Result<()> {
        let latest = self.latest().map_or(Offset(0), |id| id.offset);
        let start = log.start_offset();
        ensure!(
            start <= latest,
            corrupt(
                &self.dir,
                0,
                format!("it starts at offset {start}, but no snapshot covers the earlier records")
            )
        );
        // An old copy that was written over the log ends in an earlier epoch, but can keep an empty segment at the snapshot.
        let has_older_epoch = log.last_epoch().zip(self.latest()).is_some_and(|(last, id)| last < id.epoch);
        if latest > log.end_offset() || has_older_epoch {
            log.truncate_fully(latest)?;
        }
        self.delete_before(log.start_offset())
    }

    /// Adds `bytes` to the size of the log that no snapshot covers.
    pub(super) fn add_uncovered_bytes(&mut self, bytes: usize) {
        self.uncovered_bytes += bytes as u64;
    }

    /// Makes the next snapshot due now.
    pub(super) fn make_due(&mut self) {
        self.uncovered_bytes = self.limits.bytes_between;
    }

    /// Makes a snapshot due that replaces all older files. Returns false if it was due already.
    pub(super) fn replace_all(&mut self) -> bool {
        !std::mem::replace(&mut self.is_damaged, true)
    }

    /// Makes the next cleaning delete all files that the latest snapshot replaces.
    pub(super) fn expire_older(&mut self) {
        self.start_min = self.latest().map_or(self.start_min, |id| id.offset);
    }

    /// Returns when the next snapshot is due, or `None` if there are no new records.
    pub(super) fn next_due(&self) -> Option<Timestamp> {
        if self.uncovered_bytes >= self.limits.bytes_between {
            return Some(self.last_begun);
        }
        if self.is_damaged {
            return Some(self.last_begun.plus_ms(REPAIR_INTERVAL_MS));
        }
        let interval = self.limits.interval_ms.filter(|_| self.uncovered_bytes > 0)?;
        Some(Timestamp(self.last_begun.0.saturating_add(interval)))
    }

    /// Records that a snapshot of the whole log was started.
    pub(super) fn on_started(&mut self, now: Timestamp) {
        self.uncovered_bytes = 0;
        self.last_begun = now;
        self.is_replacing |= std::mem::take(&mut self.is_damaged);
    }

    /// Records that a snapshot was written to disk.
    pub(super) fn on_written(&mut self, WrittenSnapshot { id, size_bytes, last_contained }: WrittenSnapshot) {
        self.files.insert((id.offset, id.epoch), File { size_bytes, last_contained });
        if std::mem::take(&mut self.is_replacing) {
            self.start_min = id.offset;
        }
    }

    /// Deletes the snapshots that exceed the retention limits and advances the log start to the oldest remaining snapshot.
    pub(super) fn clean(&mut self, log: &Log, now: Timestamp) -> anyhow::Result<()> {
        if self.start_min > log.start_offset() {
            log.advance_start(self.start_min)?;
        }
        if self.start_min == log.end_offset() && !log.damage().is_empty() {
            // An empty segment is not rolled, so it needs new files.
            log.truncate_fully(self.start_min)?;
        }
        // A local snapshot can complete after a fetched one has replaced the log.
        self.delete_before(log.start_offset())?;
        while let Some((oldest, next)) = self.oldest_two() {
            let size: u64 = self.files.values().map(|file| file.size_bytes).sum();
            let is_large = self.limits.retention_bytes.is_some_and(|max| log.size_bytes() + size > max);
            let age_ms = now.ms_since(oldest.last_contained);
            let is_old = self.limits.retention_ms.is_some_and(|max| age_ms > max);
            if !is_large && !is_old {
                break;
            }
            log.advance_start(next)?;
            self.delete_before(next)?;
            debug_assert!(!self.files.is_empty(), "the latest snapshot is never deleted");
        }
        Ok(())
    }

    fn oldest_two(&self) -> Option<(File, Offset)> {
        let mut files = self.files.iter();
        let (_, oldest) = files.next()?;
        let ((next, _), _) = files.next()?;
        Some((*oldest, *next))
    }

    fn delete_before(&mut self, offset: Offset) -> anyhow::Result<()> {
        let retained = self.files.split_off(&(offset, LeaderEpoch(i32::MIN)));
        for (offset, epoch) in std::mem::replace(&mut self.files, retained).into_keys() {
            let path = self.path(LogEnd { offset, epoch });
            match self.disk.remove_file(&path) {
                // The snapshot was written a second time, and deleted before that write was reported.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
                removed => removed.with_context(|| format!("remove {}", path.display()))?,
            }
            tracing::info!(snapshot = %path.display(), "removed an old snapshot");
        }
        Ok(())
    }

    pub(super) fn path(&self, id: LogEnd) -> PathBuf {
        self.dir.join(snapshot::file_name(id))
    }
}

fn measure(disk: &dyn Disk, path: &Path) -> anyhow::Result<File> {
    let measured = || -> anyhow::Result<File> {
        let file = disk.open(path, Open::Existing)?;
        let mut first = vec![0; FIRST_BATCH_BYTES];
        // Only the latest snapshot must be readable. Any other one then counts as expired.
        let read = match file.read_at(&mut first, 0).map_err(|error| read_error(path, error)) {
            Err(error) if error.is_unreadable() => 0,
            read => read?,
        };
        first.truncate(read);
        Ok(File { size_bytes: file.len()?, last_contained: snapshot::last_contained(first.into()) })
    };
    measured().with_context(|| format!("read {}", path.display()))
}
