//! `__cluster_metadata-0` on disk: batches of metadata records and control records in Kafka's format, and the snapshots that
//! replace the deleted start of the log.
//!
//! Data batches contain framed records (KIP-631); control batches mark the start of an epoch (KIP-595). Records count towards the
//! high watermark only after they are flushed. The records appended between two flushes form one batch, and a batch is written
//! only after the previous one is flushed. A crash can therefore leave only the last batch partially written. If an earlier batch
//! is damaged, the log does not open and is not truncated.
//!
//! The exception is a follower that catches up: it writes many batches at once, after storing their start offset in the
//! `unsynced` file. The log is never read below the latest snapshot, and every snapshot starts a new segment.

use std::path::Path;
use std::sync::Arc;

use anyhow::Context as _;
use bytes::Bytes;
use milena_core::config::Properties;
use milena_core::config::broker::quorum;
use milena_core::metadata::MetadataLoader;
use milena_core::raft::{LogEnd, LogView, ReplicaKey, VoterSet};
use milena_protocol::messages::control_records::KRaftVersionRecord;
use milena_protocol::messages::control_records::VotersRecord;
use milena_protocol::messages::control_records::leader_change_message::{LeaderChangeMessage, Voter};
use milena_protocol::messages::metadata_records::MetadataRecord;
use milena_protocol::records::{BatchBuilder, ControlRecordType, RecordBatch, batches};
use milena_protocol::{LeaderEpoch, Message, NodeId, Offset, Timestamp};
use milena_storage::{AssignedBatch, Disk, Log, LogConfig, LogOpenOptions};

use super::damage::{Files, read_batches};
use super::election_file::ElectionFile;
use super::snapshot::{Contents, Snapshot, control_records, metadata_records, push_record, push_voters};
use super::snapshots::{Limits, Snapshots, WrittenSnapshot};
use super::unsynced::Unsynced;
use super::{new_log, voters};

/// Bytes read at a time while the log is replayed.
const REPLAY_READ_BYTES: usize = 1 << 20;
/// Once the pending records reach this size, they are written immediately instead of at the next flush.
const PENDING_BYTES_MAX: usize = 1 << 20;
/// Once a batch reaches this size, the next record starts a new batch. Replicas reject batches larger than 8 MiB. Only a metadata
/// transaction can reach this size.
const BATCH_BYTES_MAX: usize = 7 << 20;

/// Voter sets found in control records, each with the offset of its record.
type VoterSets = Vec<(Offset, VoterSet)>;

/// The metadata log.
#[derive(Debug)]
pub(super) struct MetadataLog {
    log: Arc<Log>,
    unsynced: Unsynced,
    pub(super) snapshots: Snapshots,
    /// Records to be written as one batch with the next flush.
    pending: BatchBuilder,
    pending_epoch: LeaderEpoch,
    /// Time of the first pending record. All records of the batch get this timestamp, because Apache Kafka's KRaft client cannot
    /// read a batch with different timestamps.
    pending_since: Timestamp,
    /// Whether a batch was written and not flushed.
    is_unflushed: bool,
    /// Timestamp of the last batch.
    last_timestamp: Timestamp,
}

impl MetadataLog {
    /// Opens the log and truncates any partial write after the last complete batch.
    pub(super) fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        properties: &Properties,
        now: Timestamp,
    ) -> anyhow::Result<Self> {
        let mut snapshots = Snapshots::open(disk.clone(), dir, Limits::new(properties), now)?;
        let unsynced = Unsynced::new(disk.clone(), dir);
        // Each epoch is stored in `quorum-state` before any of its batches is written, so no valid batch has a higher epoch. If
        // the file is missing, the epoch is 0 and no limit applies. A copy can have put an old file beside later batches.
        let epoch = ElectionFile::new(disk.clone(), dir).read()?.epoch;
        let may_be_old = new_log::is_marked(&*disk, dir)?;
        let opening = LogOpenOptions {
            leader_epoch_max: (epoch > LeaderEpoch(0) && !may_be_old).then_some(epoch),
            recovery_point: snapshots.latest().map(|id| id.offset),
            now,
            one_unsynced_batch: true,
            unsynced_from: unsynced.read()?,
            ..LogOpenOptions::default()
        };
        let log = Log::open(disk, dir, config(properties), opening)?;
        unsynced.end()?;
        if let Some(repair) = log.repair() {
            tracing::warn!(
                bytes = repair.bytes,
                reason = repair.reason,
                side_files = ?repair.side_files,
                "truncated a partial write at the end of the metadata log"
            );
        }
        snapshots.reconcile(&log)?;
        Ok(Self {
            log: Arc::new(log),
            unsynced,
            snapshots,
            pending: BatchBuilder::default(),
            pending_epoch: LeaderEpoch(0),
            pending_since: Timestamp(0),
            is_unflushed: false,
            last_timestamp: Timestamp(0),
        })
    }

    /// Returns the end of the log, including unflushed records.
    pub(super) fn end(&self) -> LogEnd {
        let written = self.log.end_offset();
        if !self.pending.is_empty() {
            let offset = written + i64::from(self.pending.count());
            return LogEnd { offset, epoch: self.pending_epoch };
        }
        let snapshot_epoch = || self.snapshots.latest().map(|id| id.epoch).unwrap_or_default();
        LogEnd { offset: written, epoch: self.log.last_epoch().unwrap_or_else(snapshot_epoch) }
    }

    /// Loads the latest snapshot, then scans the rest of the log for voter sets and their offsets.
    pub(super) fn open_state(&mut self) -> anyhow::Result<(MetadataLoader, VoterHistory)> {
        let snapshot = self.snapshots.read_latest()?;
        let start = self.snapshots.latest().map_or(Offset(0), |id| id.offset);
        self.last_timestamp = snapshot.last_contained;
        let loader = load(&snapshot, start)?;
        let mut recorded = Vec::new();
        let mut next = start;
        while let Some(bytes) = self.read_committed(next, self.log.end_offset())? {
            for batch in batches(bytes) {
                let batch = batch.context("the metadata log is damaged")?;
                let header = batch.header();
                recorded.extend(voter_sets_in(&batch)?);
                self.snapshots.add_uncovered_bytes(batch.size_bytes());
                self.last_timestamp = self.last_timestamp.max(header.max_timestamp);
                next = header.next_offset();
            }
        }
        let base = snapshot.voters.as_ref().map(voters::from_record).unwrap_or_default();
        Ok((loader, VoterHistory { base, recorded }))
    }

    /// Replays the records that `loader` does not have yet, up to `end`. A lowered feature level makes a snapshot due.
    pub(super) fn replay(&mut self, loader: &mut MetadataLoader, end: Offset) -> anyhow::Result<()> {
        while let Some(bytes) = self.read_committed(loader.current().next_offset(), end)? {
            for batch in batches(bytes) {
                let before = loader.current().features().clone();
                replay_batch(loader, &batch.context("the metadata log is damaged")?)?;
                let after = loader.current().features();
                if before.iter().any(|(name, old)| after.get(name).is_none_or(|new| new < old)) {
                    self.snapshots.make_due();
                }
            }
        }
        Ok(())
    }

    /// Replays the records that an earlier run has committed. A damaged log can end before `committed`.
    pub(super) fn replay_stored(
        &mut self,
        loader: &mut MetadataLoader,
        committed: LogEnd,
    ) -> anyhow::Result<()> {
        let end = committed.offset.min(self.log.end_offset());
        if self.log.epoch_of(end + -1) == Some(committed.epoch) { self.replay(loader, end) } else { Ok(()) }
    }

    /// Returns the end of the records that `loader` has replayed.
    pub(super) fn replayed_end(&self, loader: &MetadataLoader) -> LogEnd {
        let offset = loader.current().next_offset();
        let snapshot_epoch = || self.snapshots.latest().map(|id| id.epoch).unwrap_or_default();
        LogEnd { offset, epoch: self.log.epoch_of(Offset(offset.0 - 1)).unwrap_or_else(snapshot_epoch) }
    }

    /// Reads complete batches starting at `next`. Returns `None` once `next` reaches `end`.
    pub(super) fn read_committed(&self, next: Offset, end: Offset) -> anyhow::Result<Option<Bytes>> {
        (next < end).then(|| read_batches(&self.log, next..end, REPLAY_READ_BYTES)).transpose()
    }

    /// Reads about `bytes_max` bytes of flushed batches for a follower that fetches at offset `from`.
    pub(super) fn read_flushed(&self, from: Offset, bytes_max: usize) -> anyhow::Result<Bytes> {
        let end_offset = self.log.durable_end();
        if from >= end_offset {
            return Ok(Bytes::new());
        }
        read_batches(&self.log, from..end_offset, bytes_max)
    }

    /// Appends the leader's batches unchanged and flushes them. Returns the voter sets that they contain.
    ///
    /// Returns `Ok(None)` and appends nothing if the bytes are not valid batches that continue the log.
    pub(super) fn append_fetched(
        &mut self,
        bytes: Bytes,
        epoch: LeaderEpoch,
        now: Timestamp,
    ) -> anyhow::Result<Option<VoterSets>> {
        debug_assert!(!self.is_dirty(), "fetched batches follow only flushed records");
        let Some((batches, voter_sets)) = self.check_fetched(bytes, epoch) else { return Ok(None) };
        let place = |batch| {
            let header = RecordBatch::header(batch);
            AssignedBatch { batch, base_offset: header.base_offset, leader_epoch: header.leader_epoch }
        };
        let is_group = batches.len() > 1;
        if is_group {
            self.unsynced.begin(self.log.end_offset())?;
        }
        self.log.append(&batches.iter().map(place).collect::<Vec<_>>(), now)?;
        self.log.flush()?;
        if is_group {
            self.unsynced.end()?;
        }
        for batch in &batches {
            self.snapshots.add_uncovered_bytes(batch.size_bytes());
            self.last_timestamp = self.last_timestamp.max(batch.header().max_timestamp);
        }
        Ok(Some(voter_sets))
    }

    fn check_fetched(&self, bytes: Bytes, epoch: LeaderEpoch) -> Option<(Vec<RecordBatch>, VoterSets)> {
        let (mut next, mut last_epoch) = (self.log.end_offset(), self.end().epoch);
        let (mut complete, mut voter_sets) = (Vec::new(), Vec::new());
        for batch in batches(bytes) {
            // The last batch may be incomplete.
            let Ok(batch) = batch else { break };
            let header = batch.header();
            let follows = header.base_offset == next
                && (last_epoch..=epoch).contains(&header.leader_epoch)
                && header.last_offset_delta >= 0;
            if !follows || metadata_records(&batch).is_err() {
                tracing::error!(
                    offset = next.0,
                    "the quorum leader sent a batch that is invalid or does not continue the local metadata log"
                );
                return None;
            }
            voter_sets.extend(voter_sets_in(&batch).ok()?);
            (next, last_epoch) = (header.next_offset(), header.leader_epoch);
            complete.push(batch);
        }
        (!complete.is_empty()).then_some((complete, voter_sets))
    }

    /// Truncates the log where it diverges from the leader's log. In the leader's log, `end.epoch` ends at `end.offset`. Returns
    /// the new end.
    pub(super) fn truncate(&mut self, end: LogEnd) -> anyhow::Result<LogEnd> {
        debug_assert!(!self.is_dirty(), "no pending record survives a truncation");
        let own = self.end_of_epoch(end.epoch);
        self.log.truncate_to(own.offset.min(end.offset))?;
        Ok(self.end())
    }

    /// Replaces the log with a fetched snapshot.
    pub(super) fn install(
        &mut self,
        written: WrittenSnapshot,
    ) -> anyhow::Result<(MetadataLoader, Option<VoterSet>)> {
        self.snapshots.on_written(written);
        self.log.truncate_fully(written.id.offset)?;
        self.snapshots.reconcile(&self.log)?;
        let snapshot = self.snapshots.read_latest()?;
        self.last_timestamp = snapshot.last_contained;
        let loader = load(&snapshot, written.id.offset)?;
        Ok((loader, snapshot.voters.as_ref().map(voters::from_record)))
    }

    /// Appends the first batch of an epoch: the leader change record, and then the voter set `recorded`.
    pub(super) fn append_epoch_start(
        &mut self,
        leader: NodeId,
        epoch: LeaderEpoch,
        voters: &[ReplicaKey],
        granting: &[ReplicaKey],
        recorded: Option<&VoterSet>,
        now: Timestamp,
    ) -> anyhow::Result<()> {
        // Apache Kafka reads only version 0, which has no directory ids.
        let to_voters = |keys: &[ReplicaKey]| {
            keys.iter().map(|key| Voter { voter_id: key.id.0, ..Voter::default() }).collect()
        };
        let change = LeaderChangeMessage {
            version: 0,
            leader_id: leader.0,
            voters: to_voters(voters),
            granting_voters: to_voters(granting),
        };
        self.write_pending(now)?;
        let mut builder = BatchBuilder::control(ControlRecordType::LeaderChange, now, &change.to_bytes(0));
        if let Some(voters) = recorded {
            push_voters(&mut builder, &voters::to_record(voters), now);
        }
        self.write(builder, epoch, now)
    }

    /// Appends a new voter set. If its `kraft.version` differs from the previous level, `before`, first appends the new level.
    /// Returns the offset of the voters record.
    pub(super) fn append_voters(
        &mut self,
        voters: &VoterSet,
        before: i16,
        epoch: LeaderEpoch,
        now: Timestamp,
    ) -> anyhow::Result<Offset> {
        self.write_pending(now)?;
        let offset = self.log.end_offset();
        let record = voters::to_record(voters).to_bytes(0);
        if voters.kraft_version == before {
            self.write(BatchBuilder::control(ControlRecordType::KRaftVoters, now, &record), epoch, now)?;
            return Ok(offset);
        }
        let level = KRaftVersionRecord { version: 0, kraft_version: voters.kraft_version };
        let mut builder = BatchBuilder::control(ControlRecordType::KRaftVersion, now, &level.to_bytes(0));
        builder.push_control(ControlRecordType::KRaftVoters, now, &record);
        self.write(builder, epoch, now)?;
        Ok(Offset(offset.0 + 1))
    }

    /// Appends records in the format of the `metadata.version` `level`. They are written with the next flush.
    pub(super) fn append_records(
        &mut self,
        records: &[MetadataRecord],
        level: i16,
        epoch: LeaderEpoch,
        now: Timestamp,
    ) -> anyhow::Result<()> {
        debug_assert!(self.pending.is_empty() || self.pending_epoch == epoch, "a batch has one epoch");
        records.iter().try_for_each(MetadataRecord::check)?;
        if self.pending.is_empty() {
            self.pending_since = now;
        }
        self.pending_epoch = epoch;
        for record in records {
            if self.pending.size_bytes() >= BATCH_BYTES_MAX {
                self.write_pending(now)?;
            }
            push_record(&mut self.pending, record, level, self.pending_since);
        }
        if self.pending.size_bytes() >= PENDING_BYTES_MAX { self.write_pending(now) } else { Ok(()) }
    }

    fn write_pending(&mut self, now: Timestamp) -> anyhow::Result<()> {
        if self.pending.is_empty() {
            return Ok(());
        }
        let pending = std::mem::take(&mut self.pending);
        self.write(pending, self.pending_epoch, now)
    }

    fn write(
        &mut self,
        builder: BatchBuilder,
        leader_epoch: LeaderEpoch,
        now: Timestamp,
    ) -> anyhow::Result<()> {
        if self.is_unflushed {
            self.log.flush()?;
        }
        let batch = builder.leader_epoch(leader_epoch).build();
        let base_offset = self.log.end_offset();
        self.is_unflushed = true;
        self.log.append(&[AssignedBatch { batch: &batch, base_offset, leader_epoch }], now)?;
        self.snapshots.add_uncovered_bytes(batch.size_bytes());
        self.last_timestamp = now;
        Ok(())
    }

    /// Writes the pending records and flushes the log to disk.
    pub(super) fn flush(&mut self, now: Timestamp) -> anyhow::Result<()> {
        self.write_pending(now)?;
        self.log.flush()?;
        self.is_unflushed = false;
        Ok(())
    }

    /// Returns true if there are pending or unflushed records.
    pub(super) fn is_dirty(&self) -> bool {
        self.is_unflushed || !self.pending.is_empty()
    }

    /// Starts a snapshot of the state that `loader` has replayed, with the voter set at that offset.
    pub(super) fn begin_snapshot(
        &mut self,
        loader: &MetadataLoader,
        voters: &VoterSet,
        now: Timestamp,
    ) -> anyhow::Result<Contents> {
        self.snapshots.on_started(now);
        self.log.begin_segment(now)?;
        Ok(Contents {
            id: self.replayed_end(loader),
            image: loader.current().clone(),
            voters: (voters.kraft_version > 0).then(|| voters::to_record(voters)),
            last_contained: self.last_timestamp,
        })
    }

    /// Deletes the oldest snapshots and the log segments that they cover, as required by the retention limits.
    pub(super) fn clean(&mut self, now: Timestamp) -> anyhow::Result<()> {
        self.snapshots.clean(&self.log, now)
    }

    pub(super) fn files(&self, disk: Arc<dyn Disk>) -> Files {
        Files {
            disk,
            log: self.log.clone(),
            snapshot: self.snapshots.latest().map(|id| self.snapshots.path(id)),
        }
    }

    /// Flushes the log and its indexes to disk.
    pub(super) fn close(&self) -> anyhow::Result<()> {
        Ok(self.log.close()?)
    }
}

impl LogView for MetadataLog {
    fn start_offset(&self) -> Offset {
        self.log.start_offset()
    }

    fn end_of_epoch(&self, epoch: LeaderEpoch) -> LogEnd {
        let known = match self.log.end_of_epoch(epoch) {
            (LeaderEpoch(..0), _) if self.log.last_epoch().is_some_and(|last| last < epoch) => self.end(),
            (epoch, offset) if epoch.0 >= 0 && self.log.epochs().iter().any(|start| start.epoch == epoch) => {
                LogEnd { offset, epoch }
            }
            _ => LogEnd::default(),
        };
        // Retention may have deleted all records of the last epoch before the log start. The id of the earliest snapshot still
        // gives the end offset of that epoch.
        let before = self.snapshots.earliest().filter(|id| id.epoch <= epoch && id.epoch > known.epoch);
        before.unwrap_or(known)
    }

    fn earliest_snapshot(&self) -> Option<LogEnd> {
        self.snapshots.earliest()
    }

    fn latest_snapshot(&self) -> Option<LogEnd> {
        self.snapshots.latest()
    }
}

/// The voter set of the latest snapshot and the voter sets in the log after it.
pub(super) struct VoterHistory {
    pub(super) base: VoterSet,
    pub(super) recorded: Vec<(Offset, VoterSet)>,
}

/// Replays the records of `batch` that `loader` does not have yet.
pub(super) fn replay_batch(loader: &mut MetadataLoader, batch: &RecordBatch) -> anyhow::Result<()> {
    let (header, next) = (batch.header(), loader.current().next_offset());
    for (offset, record) in (header.base_offset.0..).map(Offset).zip(metadata_records(batch)?) {
        // Skip the records that the snapshot already contains. They occur only if a snapshot ends inside a batch. Apache Kafka's
        // snapshots end at a batch boundary.
        if offset >= next {
            loader.replay(offset, &record)?;
        }
    }
    loader.skip_to(header.next_offset());
    Ok(())
}

/// Replays a snapshot that covers the offsets below `next`.
pub(super) fn load(snapshot: &Snapshot, next: Offset) -> anyhow::Result<MetadataLoader> {
    let mut loader = MetadataLoader::default();
    // The records of a snapshot at offset 0 are uncommitted bootstrap records (KIP-1170).
    for record in snapshot.records.iter().filter(|_| next > Offset::ZERO) {
        loader.replay(Offset(next.0 - 1), record)?;
    }
    loader.end_snapshot(next);
    Ok(loader)
}

/// Returns the voter sets in a batch, each with the offset of its record.
fn voter_sets_in(batch: &RecordBatch) -> anyhow::Result<Vec<(Offset, VoterSet)>> {
    let voter_records =
        control_records(batch)?.into_iter().filter(|(_, kind, _)| *kind == ControlRecordType::KRaftVoters);
    let set = |(offset, _, value)| Ok((offset, voters::from_record(&VotersRecord::from_bytes(value, 0)?)));
    voter_records.map(set).collect()
}

fn config(properties: &Properties) -> LogConfig {
    let test_bytes = properties.integer(&quorum::INTERNAL_METADATA_LOG_SEGMENT_BYTES);
    let bytes = test_bytes.unwrap_or(properties.int(&quorum::METADATA_LOG_SEGMENT_BYTES).into());
    LogConfig {
        segment_bytes: u32::try_from(bytes).unwrap_or(u32::MAX),
        segment_age_ms_max: properties.long(&quorum::METADATA_LOG_SEGMENT_MS),
        ..LogConfig::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use milena_protocol::messages::metadata_records::{ConfigRecord, EndTransactionRecord, NoOpRecord};
    use milena_storage::{Call, MemDisk, Survival};
    use milena_storage::{ReadLimits, disk::crash_everywhere};

    use super::super::worker::unless_full;

    #[test]
    fn the_records_of_a_batch_have_one_timestamp() {
        let disk = Arc::new(MemDisk::new());
        let properties = Properties::default();
        let dir = Path::new("/memory");
        disk.create_dir_all(dir).unwrap();
        let mut log = MetadataLog::open(disk, dir, &properties, Timestamp(1)).unwrap();
        for ms in [5, 6, 9] {
            log.append_records(&[EndTransactionRecord {}.into()], 30, LeaderEpoch(1), Timestamp(ms)).unwrap();
        }
        log.flush(Timestamp(10)).unwrap();
        let limits =
            ReadLimits { end_offset: log.log.end_offset(), bytes_max: REPLAY_READ_BYTES, at_least_one: true };
        let bytes = log.log.read(Offset(0), limits).unwrap().into_bytes().unwrap();
        let batch = batches(bytes).next().unwrap().unwrap();
        let timestamps = batch.records().unwrap().map(|record| record.unwrap().timestamp);
        assert!(timestamps.eq([Timestamp(5); 3]));
    }

    /// Batches of one record each, as a leader of epoch 1 sends them. Each is larger than a page.
    fn fetched(from: i64, count: i64) -> Bytes {
        let record = ConfigRecord { value: Some("v".repeat(6000).into()), ..ConfigRecord::default() };
        let batch = |offset| {
            let mut builder = BatchBuilder::default();
            push_record(&mut builder, &record.clone().into(), 30, Timestamp(1));
            builder.base_offset(Offset(offset)).leader_epoch(LeaderEpoch(1)).build()
        };
        (from..from + count).flat_map(|offset| batch(offset).bytes().to_vec()).collect()
    }

    #[test]
    fn batch_epoch_above_that_of_the_quorum_state_is_ignored() {
        let disk = MemDisk::new();
        disk.create_dir_all(Path::new("/memory")).unwrap();
        let election = br#"{"leaderId":1,"leaderEpoch":1,"votedId":-1,"data_version":1}"#;
        disk.replace(Path::new("/memory/quorum-state"), election, true).unwrap();
        let mut log = try_open(&disk).unwrap();
        for _ in 0..2 {
            log.append_records(&[NoOpRecord {}.into()], 30, LeaderEpoch(1), Timestamp(1)).unwrap();
            log.flush(Timestamp(1)).unwrap();
        }
        let path = format!("/memory/{:020}.log", 0);
        let file = disk.open(path.as_ref(), milena_storage::Open::Existing).unwrap();
        file.write_all_at(&[&[67]], file.len().unwrap() / 2 + 15).unwrap();
        assert_eq!(try_open(&disk).unwrap().end(), log.end());
    }

    #[test]
    fn old_quorum_state_of_a_copy_hides_no_epoch() {
        let (disk, dir) = (MemDisk::new(), Path::new("/memory"));
        disk.create_dir_all(dir).unwrap();
        let mut log = try_open(&disk).unwrap();
        for epoch in [1, 2].map(LeaderEpoch) {
            log.append_records(&[NoOpRecord {}.into()], 30, epoch, Timestamp(1)).unwrap();
            log.flush(Timestamp(1)).unwrap();
        }
        let election = br#"{"leaderId":1,"leaderEpoch":1,"votedId":-1,"data_version":1}"#;
        disk.replace(&dir.join("quorum-state"), election, true).unwrap();
        disk.replace(&dir.join("leader-epoch-checkpoint"), b"0\n1\n1 0\n", true).unwrap();
        new_log::mark(&disk, dir).unwrap();
        assert_eq!(try_open(&disk).unwrap().end(), log.end());
    }

    fn try_open(disk: &MemDisk) -> anyhow::Result<MetadataLog> {
        let properties = Properties::default();
        MetadataLog::open(Arc::new(disk.clone()), Path::new("/memory"), &properties, Timestamp(1))
    }

    #[test]
    fn a_crash_among_many_batches_of_a_leader_leaves_those_that_were_flushed() {
        let prepare = || {
            let disk = MemDisk::new();
            disk.create_dir_all(Path::new("/memory")).unwrap();
            disk
        };
        let follow = |disk: &MemDisk, flushed: &mut i64| -> anyhow::Result<()> {
            let mut log = try_open(disk)?;
            for (from, count) in [(0, 1), (1, 7), (8, 1), (9, 5)] {
                let voter_sets = log.append_fetched(fetched(from, count), LeaderEpoch(1), Timestamp(1))?;
                assert_eq!(voter_sets, Some(Vec::new()));
                *flushed = from + count;
            }
            assert_eq!(log.append_fetched(fetched(15, 1), LeaderEpoch(1), Timestamp(1))?, None, "a gap");
            Ok(())
        };
        let scenario = |disk: &MemDisk| {
            let mut flushed = 0;
            let _ = follow(disk, &mut flushed);
            flushed
        };
        crash_everywhere(prepare, scenario, |crash, flushed| {
            let log = try_open(&crash.disk).unwrap();
            let end = log.end().offset.0;
            assert!((*flushed..=14).contains(&end), "step {} {:?}: {end}", crash.step, crash.survival);
        });
    }

    #[test]
    fn full_disk_postpones_a_snapshot_and_leaves_the_log_intact() {
        let disk = MemDisk::new();
        disk.create_dir_all(Path::new("/memory")).unwrap();
        let open = |disk: MemDisk| {
            let properties = Properties::default();
            MetadataLog::open(Arc::new(disk), Path::new("/memory"), &properties, Timestamp(1)).unwrap()
        };
        let append = |log: &mut MetadataLog| {
            log.append_records(&[NoOpRecord {}.into()], 30, LeaderEpoch(1), Timestamp(2)).unwrap();
            log.flush(Timestamp(2)).unwrap();
        };
        let mut log = open(disk.clone());
        append(&mut log);
        let begin = |log: &mut MetadataLog, errno| {
            disk.inject_error(Call::Open, errno);
            let (loader, voters) = (MetadataLoader::default(), VoterSet::default());
            let begun = unless_full(log.begin_snapshot(&loader, &voters, Timestamp(3)));
            disk.inject_error(Call::Open, None);
            begun.map(|contents| contents.is_some())
        };
        assert!(!begin(&mut log, Some(28)).unwrap(), "no space left on device");
        append(&mut log);
        assert!(begin(&mut log, None).unwrap());
        append(&mut log);
        assert!(begin(&mut log, Some(5)).is_err(), "an I/O error is not retried");
        let mut log = open(disk.crash(Survival::None));
        let (mut loader, _) = log.open_state().unwrap();
        log.replay(&mut loader, log.end().offset).unwrap();
        assert_eq!(loader.current().next_offset(), Offset(3));
    }

    #[test]
    fn the_epoch_before_the_log_ends_where_its_first_snapshot_does() {
        let disk = MemDisk::new();
        disk.create_dir_all(Path::new("/memory")).unwrap();
        let mut log = try_open(&disk).unwrap();
        for epoch in [6, 7] {
            log.append_records(&[NoOpRecord {}.into()], 30, LeaderEpoch(epoch), Timestamp(2)).unwrap();
            log.flush(Timestamp(2)).unwrap();
            let mut loader = MetadataLoader::default();
            log.replay(&mut loader, log.end().offset).unwrap();
            let contents = log.begin_snapshot(&loader, &VoterSet::default(), Timestamp(3)).unwrap();
            let id = contents.id;
            log.snapshots.on_written(WrittenSnapshot { id, size_bytes: 1, last_contained: Timestamp(2) });
        }
        let at = |offset, epoch| LogEnd { offset: Offset(offset), epoch: LeaderEpoch(epoch) };
        log.log.advance_start(Offset(1)).unwrap();
        assert_eq!((log.earliest_snapshot(), log.latest_snapshot()), (Some(at(1, 6)), Some(at(2, 7))));
        assert_eq!(
            [6, 7, 8].map(|epoch| log.end_of_epoch(LeaderEpoch(epoch))),
            [at(1, 6), at(2, 7), at(2, 7)]
        );
        assert_eq!(log.end_of_epoch(LeaderEpoch(5)), LogEnd::default());
    }

    #[test]
    fn snapshot_that_is_reported_after_its_deletion_is_forgotten() {
        let disk = MemDisk::new();
        disk.create_dir_all(Path::new("/memory")).unwrap();
        let mut log = try_open(&disk).unwrap();
        let [fetched, late] = [9, 5].map(|offset| LogEnd { offset: Offset(offset), epoch: LeaderEpoch(1) });
        log.log.truncate_fully(fetched.offset).unwrap();
        for id in [fetched, late] {
            log.snapshots.on_written(WrittenSnapshot { id, size_bytes: 1, last_contained: Timestamp(2) });
        }
        log.clean(Timestamp(3)).unwrap();
        assert_eq!(log.earliest_snapshot(), Some(fetched));
    }
}
