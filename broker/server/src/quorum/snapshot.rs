//! Snapshot files. `<offset>-<epoch>.checkpoint` holds the metadata below a log offset. `bootstrap.checkpoint` holds the feature
//! levels of a new cluster.
//!
//! A snapshot is a sequence of batches (KIP-630):
//!
//! | batch | records |
//! |---|---|
//! | control | SnapshotHeader; with dynamic voters KRaftVersion and KRaftVoters |
//! | data, any number | metadata records of the image |
//! | control | SnapshotFooter; a file without it is incomplete |
//!
//! Offsets within a snapshot start at 0 and are unrelated to log offsets. Every batch has the epoch from the file name.

use std::io;
use std::path::Path;

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use milena_core::metadata::MetadataImage;
use milena_core::metadata::features::METADATA_VERSION_LEVEL_MIN;
use milena_core::raft::LogEnd;
use milena_protocol::messages::control_records::{
    KRaftVersionRecord, SnapshotFooterRecord, SnapshotHeaderRecord, VotersRecord,
};
use milena_protocol::messages::metadata_records::MetadataRecord;
use milena_protocol::records::{
    BatchBuilder, ControlRecordType, NewRecord, Record, RecordBatch, batches, control_record_type,
};
use milena_protocol::{LeaderEpoch, Message, Offset, Timestamp};
use milena_storage::Disk;
use milena_storage::disk::Open;

use super::damage::{corrupt, read_error};
use super::voters;

/// File name suffix of a snapshot.
const SUFFIX: &str = ".checkpoint";
/// Suffixes of a snapshot that is being written, and of a snapshot that Apache Kafka is about to delete.
const LEFTOVERS: [&str; 2] = [".checkpoint.part", ".checkpoint.deleted"];
/// A snapshot batch is closed when it reaches this number of records or `BATCH_BYTES_MAX` bytes.
const RECORDS_PER_BATCH_MAX: i32 = 1024;
const BATCH_BYTES_MAX: usize = 1 << 20;

/// A snapshot read from disk.
#[derive(Debug, Default)]
pub(super) struct Snapshot {
    pub(super) records: Vec<MetadataRecord>,
    /// The voter set stored in the snapshot.
    pub(super) voters: Option<VotersRecord>,
    /// Timestamp of the last log batch that the snapshot covers.
    pub(super) last_contained: Timestamp,
}

/// The data for writing a snapshot.
#[derive(Debug)]
pub(super) struct Contents {
    /// The log end offset and epoch that the snapshot covers.
    pub(super) id: LogEnd,
    pub(super) image: MetadataImage,
    pub(super) voters: Option<VotersRecord>,
    pub(super) last_contained: Timestamp,
}

/// Returns the file name of the snapshot `id`.
pub(super) fn file_name(id: LogEnd) -> String {
    format!("{:020}-{:010}{SUFFIX}", id.offset.0, id.epoch.0)
}

/// Parses the snapshot id from a file name. Returns `None` if the file is not a snapshot.
pub(super) fn parse_id(name: &str) -> Option<LogEnd> {
    let (offset, epoch) = name.strip_suffix(SUFFIX)?.split_once('-')?;
    let id = LogEnd { offset: Offset(offset.parse().ok()?), epoch: LeaderEpoch(epoch.parse().ok()?) };
    (file_name(id) == name).then_some(id)
}

/// Returns the id and the file metadata of the latest snapshot in `dir`.
pub(super) fn newest_in(dir: &Path) -> Option<(LogEnd, std::fs::Metadata)> {
    let files = std::fs::read_dir(dir).ok()?.flatten();
    let snapshots = files.filter_map(|file| Some((parse_id(file.file_name().to_str()?)?, file)));
    let (id, file) = snapshots.max_by_key(|(id, _)| (id.offset, id.epoch))?;
    Some((id, file.metadata().ok()?))
}

/// Returns true if the file is an unfinished snapshot or a snapshot whose deletion did not complete.
pub(super) fn is_leftover(name: &str) -> bool {
    LEFTOVERS.iter().any(|leftover| name.ends_with(leftover))
}

/// Writes a snapshot into `dir` and returns its size in bytes. On return, the file has its final name and is synced to disk.
pub(super) fn write(disk: &dyn Disk, dir: &Path, contents: Contents, now: Timestamp) -> io::Result<u64> {
    let path = dir.join(file_name(contents.id));
    let partial = path.with_added_extension("part");
    // Remove the partial file to free its space. If that fails, the next startup removes it.
    let size_bytes =
        write_file(disk, &partial, contents, now).inspect_err(|_| _ = disk.remove_file(&partial))?;
    disk.rename(&partial, &path)?;
    disk.sync_dir(dir)?;
    Ok(size_bytes)
}

fn write_file(disk: &dyn Disk, path: &Path, contents: Contents, now: Timestamp) -> io::Result<u64> {
    let file = disk.open(path, Open::Create)?;
    file.set_len(0)?;
    let mut position = 0;
    let mut first = header(contents.last_contained, now);
    if let Some(voters) = &contents.voters {
        push_voters(&mut first, voters, now);
    }
    let data = data_batches(contents.image.to_records(), contents.image.metadata_version(), now);
    for batch in numbered(contents.id.epoch, [first].into_iter().chain(data).chain([footer(now)])) {
        file.write_all_at(&[batch.bytes()], position)?;
        position += batch.size_bytes() as u64;
    }
    file.sync()?;
    Ok(position)
}

/// Encodes `bootstrap.checkpoint`, which holds the initial feature levels of a new cluster.
pub(super) fn bootstrap(records: &[MetadataRecord], now: Timestamp) -> Bytes {
    let data = data_batches(records.to_vec(), METADATA_VERSION_LEVEL_MIN, now);
    concatenated([header(Timestamp(0), now)].into_iter().chain(data).chain([footer(now)]))
}

/// Encodes the `0-0` checkpoint, which holds the initial voter set.
pub(super) fn voters(voters: &VotersRecord, now: Timestamp) -> Bytes {
    let mut contents = header(now, now);
    push_voters(&mut contents, voters, now);
    concatenated([contents, footer(now)].into_iter())
}

/// Adds `kraft.version` and the voters to a control batch.
pub(super) fn push_voters(builder: &mut BatchBuilder, voters: &VotersRecord, now: Timestamp) {
    let version = KRaftVersionRecord { version: 0, kraft_version: voters::KRAFT_VERSION };
    builder.push_control(ControlRecordType::KRaftVersion, now, &version.to_bytes(0));
    builder.push_control(ControlRecordType::KRaftVoters, now, &voters.to_bytes(0));
}

/// Adds a metadata record to a data batch, in the format of the `metadata.version` `level`.
pub(super) fn push_record(builder: &mut BatchBuilder, record: &MetadataRecord, level: i16, now: Timestamp) {
    let value = record.to_bytes_at_level(level);
    builder.push(NewRecord { timestamp: now, value: Some(&value), ..NewRecord::default() });
}

/// Reads a snapshot. Returns `None` if the file does not exist. For a corrupt file, the error includes the byte position.
pub(super) fn read(disk: &dyn Disk, path: &Path) -> anyhow::Result<Option<Snapshot>> {
    let contents = match disk.read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        contents => contents.map_err(|error| read_error(path, error))?,
    };
    let contents = Bytes::from(contents);
    check_batches(path, contents.clone())?;
    let mut position = 0;
    parse(contents, &mut position)
        .map(Some)
        .with_context(|| format!("{} is damaged at byte {position}", path.display()))
}

/// Fails if the file on the disk is damaged. Decodes no metadata records.
pub(super) fn check(disk: &dyn Disk, path: &Path) -> anyhow::Result<()> {
    let read = disk.open(path, Open::Existing).and_then(|file| {
        let mut contents = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
        file.read_uncached(&mut contents, 0).map(|_| contents)
    });
    check_batches(path, read.map_err(|error| read_error(path, error))?.into())
}

fn check_batches(path: &Path, contents: Bytes) -> anyhow::Result<()> {
    let (mut position, mut has_footer) = (0, false);
    for batch in batches(contents) {
        let batch =
            batch.and_then(|it| it.check_crc().map(|()| it)).map_err(|it| corrupt(path, position, it))?;
        has_footer = control_records(&batch)?.iter().any(|it| it.1 == ControlRecordType::SnapshotFooter);
        position += batch.size_bytes();
    }
    if has_footer { Ok(()) } else { Err(corrupt(path, position, "the snapshot has no footer").into()) }
}

/// Decodes a snapshot. After an error, `position` is the start of the damaged batch.
pub(super) fn parse(contents: Bytes, position: &mut usize) -> anyhow::Result<Snapshot> {
    let mut snapshot = Snapshot::default();
    let mut is_complete = false;
    for batch in batches(contents) {
        let batch = batch?;
        snapshot.records.extend(metadata_records(&batch)?);
        for (_, kind, value) in control_records(&batch)? {
            match kind {
                ControlRecordType::SnapshotHeader => {
                    let header = SnapshotHeaderRecord::from_bytes(value, 0)?;
                    snapshot.last_contained = Timestamp(header.last_contained_log_timestamp);
                }
                ControlRecordType::KRaftVoters => {
                    snapshot.voters = Some(VotersRecord::from_bytes(value, 0)?);
                }
                ControlRecordType::SnapshotFooter => is_complete = true,
                _ => {}
            }
        }
        *position += batch.size_bytes();
    }
    if is_complete { Ok(snapshot) } else { Err(anyhow!("the snapshot has no footer")) }
}

/// Returns the timestamp of the last log batch that a snapshot covers. `first` holds the first bytes of the snapshot file.
/// Returns 0 if these bytes contain no valid header.
pub(super) fn last_contained(first: Bytes) -> Timestamp {
    let batch = batches(first).next().and_then(Result::ok);
    let records = batch.and_then(|batch| control_records(&batch).ok()).unwrap_or_default();
    let header = records.into_iter().find(|(_, kind, _)| *kind == ControlRecordType::SnapshotHeader);
    let header = header.and_then(|(_, _, value)| SnapshotHeaderRecord::from_bytes(value, 0).ok());
    header.map_or(Timestamp(0), |header| Timestamp(header.last_contained_log_timestamp))
}

/// Decodes the metadata records of a batch. Returns an empty list for a control batch.
pub(super) fn metadata_records(batch: &RecordBatch) -> anyhow::Result<Vec<MetadataRecord>> {
    batch.check_crc()?;
    if batch.header().attributes.is_control() {
        return Ok(Vec::new());
    }
    let decode = |record: Result<Record, _>| {
        let record = record?;
        let value = record.value.unwrap_or_default();
        MetadataRecord::from_bytes(value)
            .with_context(|| format!("metadata record at offset {}", record.offset))
    };
    batch.records()?.map(decode).collect()
}

/// Returns the offset, type and value of each record of a control batch, skipping unknown types. Returns an empty list for a data
/// batch.
pub(super) fn control_records(
    batch: &RecordBatch,
) -> anyhow::Result<Vec<(Offset, ControlRecordType, Bytes)>> {
    if !batch.header().attributes.is_control() {
        return Ok(Vec::new());
    }
    let mut found = Vec::new();
    for record in batch.records()? {
        let record = record?;
        let offset = record.offset;
        found.extend(
            control_record_type(&record).map(|kind| (offset, kind, record.value.unwrap_or_default())),
        );
    }
    Ok(found)
}

fn data_batches(
    records: Vec<MetadataRecord>,
    level: i16,
    now: Timestamp,
) -> impl Iterator<Item = BatchBuilder> {
    let mut records = records.into_iter().peekable();
    std::iter::from_fn(move || {
        records.peek()?;
        let mut builder = BatchBuilder::default();
        while builder.count() < RECORDS_PER_BATCH_MAX && builder.size_bytes() < BATCH_BYTES_MAX {
            let Some(record) = records.next() else { break };
            push_record(&mut builder, &record, level, now);
        }
        Some(builder)
    })
}

/// Builds the batches with consecutive offsets, starting at 0.
fn numbered(
    epoch: LeaderEpoch,
    builders: impl Iterator<Item = BatchBuilder>,
) -> impl Iterator<Item = RecordBatch> {
    builders.scan(0, move |offset, builder| {
        let base = Offset(*offset);
        *offset += i64::from(builder.count());
        Some(builder.base_offset(base).leader_epoch(epoch).build())
    })
}

fn header(last_contained: Timestamp, now: Timestamp) -> BatchBuilder {
    let header = SnapshotHeaderRecord { version: 0, last_contained_log_timestamp: last_contained.0 };
    BatchBuilder::control(ControlRecordType::SnapshotHeader, now, &header.to_bytes(0))
}

fn footer(now: Timestamp) -> BatchBuilder {
    let footer = SnapshotFooterRecord { version: 0 };
    BatchBuilder::control(ControlRecordType::SnapshotFooter, now, &footer.to_bytes(0))
}

fn concatenated(builders: impl Iterator<Item = BatchBuilder>) -> Bytes {
    numbered(LeaderEpoch(0), builders).flat_map(|batch| batch.bytes().to_vec()).collect()
}
