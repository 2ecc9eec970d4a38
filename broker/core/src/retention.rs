//! Decides which of the oldest segments of a log expire. [`decide`] serves deletion, offloading to the bucket, and the chunks in it.
//!
//! Segments expire in order, until one is within all limits:
//!
//! | reason | a segment expires if |
//! |---|---|
//! | `LogStart` | it is entirely below the log start offset |
//! | `Size` | the later segments have at least `retention.bytes` |
//! | `Age` | its newest record is older than `retention.ms`. A damaged segment expires with a later one. |
//!
//! Two waits protect records. The age does not count for a day after a restore, or while the bucket may have newer records below
//! the segments. With a backup, only uploaded records are deleted. A disk that is nearly full can end both waits.
//!
//! Source: `UnifiedLog.deleteOldSegments` and `RemoteLogManager` of Apache Kafka.

use milena_protocol::{Offset, SegmentInfo, SegmentTime, Timestamp};

use crate::config::effective::TopicConfig;

/// Retention by time pauses this long after a restore, so that the records of an old backup do not expire at once.
const RESTORE_PAUSE_MS: i64 = 24 * 60 * 60 * 1_000;
/// A disk is nearly full if more than this percentage of it is used.
const DISK_PERCENT_MAX: u64 = 90;

/// The limits of a log. `None` is unlimited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Limits {
    /// `retention.ms`.
    pub age_ms_max: Option<i64>,
    /// `retention.bytes`.
    pub bytes_max: Option<u64>,
    /// The time at which the topic was restored from a backup.
    pub restored_at: Option<Timestamp>,
}

impl Limits {
    /// Returns the limits for the local and the remote records together.
    pub fn total(config: &TopicConfig) -> Self {
        let limits = Self {
            restored_at: config.restored_at,
            ..Self::new(config.retention_ms, config.retention_bytes)
        };
        if config.cleanup_delete { limits } else { Self::default() }
    }

    /// Returns the limits for segments whose records are also in the bucket.
    pub fn local(config: &TopicConfig) -> Self {
        Self::new(config.local_retention_ms, config.local_retention_bytes)
    }

    fn new(ms: i64, bytes: i64) -> Self {
        Self { age_ms_max: (ms >= 0).then_some(ms), bytes_max: u64::try_from(bytes).ok(), restored_at: None }
    }

    /// Returns the time before which a record is too old, or `None` while the age of the segments must not delete them.
    pub fn cutoff(&self, now: Timestamp, log: LogState) -> Option<Timestamp> {
        let cutoff = now.plus_ms(-self.age_ms_max?);
        let is_paused = self.restored_at.is_some_and(|at| now.ms_since(at) < RESTORE_PAUSE_MS);
        let may_have_newer = log.remote.is_some_and(|it| it.timestamp.is_none_or(|time| time >= cutoff));
        // A restored record is older than the restore.
        let all_have_expired =
            self.restored_at.is_some_and(|at| at < cutoff) && !log.remote.is_some_and(|it| it.are_tiered);
        (!is_paused && !may_have_newer || all_have_expired && log.disk != DiskState::HasSpace)
            .then_some(cutoff)
    }
}

/// The records in the bucket below the first segment. Deleting a segment discards them too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RemoteRecords {
    /// Their largest timestamp, if this replica leads and knows it.
    pub timestamp: Option<Timestamp>,
    /// True if tiering adds to them. Otherwise they all come from a restore.
    pub are_tiered: bool,
}

/// The progress of a log's backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Uploads {
    /// The bucket has the records below this offset, unless they are deleted.
    pub end: Offset,
    /// True if retention or the cleaner has already waited for `end` to rise.
    pub are_awaited: bool,
    /// An offset at which the log cannot be read. Uploads continue only after its deletion.
    pub stuck_at: Option<Offset>,
}

impl Uploads {
    /// Returns the offset below which records may be discarded, at most `wanted`.
    pub fn permitted_end(&self, wanted: Offset, disk: DiskState) -> Offset {
        let cannot_wait = disk == DiskState::Full || disk == DiskState::NearlyFull && self.are_awaited;
        if cannot_wait { wanted } else { wanted.min(self.end) }
    }
}

/// The free space of a log's disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum DiskState {
    /// Also used if the size is unknown. Records then stay until a write fails.
    #[default]
    HasSpace,
    /// More than [`DISK_PERCENT_MAX`] is used.
    NearlyFull,
    /// A write has failed for lack of space.
    Full,
}

impl DiskState {
    /// Returns the state of a disk on which no write has failed.
    pub fn from_space(usable_bytes: u64, total_bytes: u64) -> Self {
        if usable_bytes < total_bytes / 100 * (100 - DISK_PERCENT_MAX) {
            Self::NearlyFull
        } else {
            Self::HasSpace
        }
    }
}

/// The state of a log, apart from its segments.
#[derive(Debug, Clone, Copy, Default)]
pub struct LogState {
    /// The log start offset.
    pub start: Offset,
    /// No segment expires that extends past this offset, such as the high watermark.
    pub deletable_end: Offset,
    /// `None` if deleting a segment discards no other records.
    pub remote: Option<RemoteRecords>,
    /// `None` without a backup.
    pub uploads: Option<Uploads>,
    /// It matters only after a restore, and with a backup.
    pub disk: DiskState,
}

/// The limit that a segment exceeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the table of the module explains them")]
pub enum Reason {
    LogStart,
    Size,
    Age,
}

/// The expired segments of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Expiry {
    /// The segments below this offset may be deleted now.
    pub end: Offset,
    /// Why the last expired segment has expired.
    pub reason: Reason,
    /// True if expired records are not uploaded yet. `end` includes them only if they cannot wait.
    pub awaits_upload: bool,
}

/// Returns the expired ones among `segments`, which are in ascending order, or `None` if the first one stays.
pub fn decide(now: Timestamp, segments: &[SegmentInfo], limits: Limits, log: LogState) -> Option<Expiry> {
    let cutoff = limits.cutoff(now, log);
    let mut later_bytes: u128 = segments.iter().map(|it| u128::from(it.size_bytes)).sum();
    let mut last = None;
    for (index, segment) in
        segments.iter().enumerate().take_while(|(_, it)| it.offsets.end <= log.deletable_end)
    {
        later_bytes -= u128::from(segment.size_bytes);
        let reason = match segment.time {
            _ if segment.offsets.end <= log.start && index + 1 < segments.len() => Reason::LogStart,
            _ if limits.bytes_max.is_some_and(|max| later_bytes >= u128::from(max)) => Reason::Size,
            SegmentTime::At(time) if cutoff.is_some_and(|cutoff| time < cutoff) => Reason::Age,
            SegmentTime::Damaged => continue,
            SegmentTime::At(_) | SegmentTime::Unknown => break,
        };
        last = Some((segment.offsets.end, reason));
    }
    let (wanted, reason) = last?;
    let frees_uploads = |uploads: &Uploads| uploads.stuck_at.is_some_and(|at| at < wanted);
    let uploads = log.uploads.filter(|it| it.end < wanted && !frees_uploads(it));
    let end = uploads.map_or(wanted, |it| it.permitted_end(wanted, log.disk));
    assert!(end <= log.deletable_end, "retention deletes only committed records");
    Some(Expiry { end, reason, awaits_upload: uploads.is_some() })
}

#[cfg(test)]
mod tests;
