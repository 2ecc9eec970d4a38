//! Helpers for testing logs on an in-memory disk.

use std::collections::HashMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use milena_protocol::records::{BatchBuilder, NewRecord, Record, RecordBatch, batches};
use milena_protocol::{LeaderEpoch, Offset, Timestamp};
use milena_storage::{
    AppendResult, AssignedBatch, CleanRules, Disk as _, Log, LogConfig, LogOpenOptions, MemDisk, Open,
    ReadLimits, StorageError,
};

pub(crate) const LOG_DIR: &str = "/data/truck_gps-0";

pub(crate) fn mk_config() -> LogConfig {
    LogConfig { segment_bytes: 600, index_interval_bytes: 100, ..LogConfig::default() }
}

pub(crate) fn open(disk: &MemDisk, options: LogOpenOptions) -> Log {
    Log::open(Arc::new(disk.clone()), Path::new(LOG_DIR), mk_config(), options).unwrap()
}

pub(crate) fn append(log: &Log, batch: &RecordBatch, epoch: i32) -> Result<AppendResult, StorageError> {
    let assigned = AssignedBatch { batch, base_offset: log.end_offset(), leader_epoch: LeaderEpoch(epoch) };
    log.append(&[assigned], Timestamp(0))
}

/// One record of 100 bytes.
pub(crate) fn mk_plain(timestamp: i64) -> RecordBatch {
    let mut builder = BatchBuilder::default();
    builder.push(NewRecord {
        timestamp: Timestamp(timestamp),
        value: Some(&[7; 32]),
        ..NewRecord::default()
    });
    builder.build()
}

/// A log with segments of six batches, at the offsets 0, 6, 12 and so on.
pub(crate) fn mk_disk(batches: i64) -> MemDisk {
    let disk = MemDisk::new();
    let log = open(&disk, LogOpenOptions::default());
    (0..batches).for_each(|timestamp| assert!(append(&log, &mk_plain(timestamp), 0).is_ok()));
    disk
}

pub(crate) fn segment_file(base_offset: i64, extension: &str) -> PathBuf {
    Path::new(LOG_DIR).join(format!("{base_offset:020}.{extension}"))
}

/// The files of the log with this ending, in order.
pub(crate) fn files(disk: &MemDisk, ending: &str) -> Vec<PathBuf> {
    let entries = disk.list(Path::new(LOG_DIR)).unwrap();
    entries
        .iter()
        .filter(|it| it.name.ends_with(ending))
        .map(|it| Path::new(LOG_DIR).join(&it.name))
        .collect()
}

pub(crate) fn overwrite(disk: &MemDisk, path: &Path, position: u64, bytes: &[u8]) {
    disk.open(path, Open::Create).unwrap().write_all_at(&[bytes], position).unwrap();
}

/// Shuts the log down as a partition does, and returns the options for the next open.
pub(crate) fn stop(log: &Log) -> LogOpenOptions {
    log.write_snapshot(&Vec::new()).unwrap();
    log.close().unwrap();
    let (recovery_point, size_bytes) = (Some(log.recovery_point()), Some(log.size_bytes()));
    LogOpenOptions { clean: true, recovery_point, size_bytes, ..LogOpenOptions::default() }
}

pub(crate) fn mk_rules(now: i64) -> CleanRules {
    CleanRules {
        now: Timestamp(now),
        delete_retention_ms: 10_000,
        keeps_tombstones: false,
        producers: HashMap::new(),
        table_bytes_max: 1 << 20,
        table_load_factor: 0.9,
    }
}

/// Compacts the log as the broker does. Returns the offset up to which the log is clean.
pub(crate) fn clean(log: &Log, dirty: Range<Offset>, rules: CleanRules) -> Result<Offset, StorageError> {
    let mut cleaning = log.cleaning(dirty, rules, &mut |_| true)?;
    while let Some(group) = cleaning.next_group() {
        let mut cleaned = log.begin_cleaned(&group)?;
        cleaning.fill(&group, &mut cleaned, &mut |_| true)?;
        assert!(log.swap(cleaned)?);
    }
    Ok(cleaning.end_offset())
}

/// Every batch of the log, read as a consumer does.
pub(crate) fn batches_of(log: &Log) -> Vec<RecordBatch> {
    let (mut found, mut next) = (Vec::new(), log.start_offset());
    let limits = ReadLimits { end_offset: Offset(i64::MAX), bytes_max: usize::MAX >> 1, at_least_one: true };
    while next < log.end_offset() {
        let bytes = log.read(next, limits).unwrap().into_bytes().unwrap();
        if bytes.is_empty() {
            break;
        }
        found.extend(batches(bytes).map(Result::unwrap).inspect(|batch| batch.check_crc().unwrap()));
        next = found.last().map_or(next, |last: &RecordBatch| last.header().next_offset());
    }
    found
}

pub(crate) fn records_of(batches: &[RecordBatch]) -> Vec<Record> {
    batches.iter().flat_map(|batch| batch.records().unwrap().map(Result::unwrap)).collect()
}
