//! Tests logs on an in-memory disk: reads, truncation, retention, and a crash at every write.

use std::collections::BTreeMap;

use milena_protocol::records::{BatchBuilder, NewRecord, RecordIter, batches};
use milena_protocol::{ProducerEpoch, ProducerId, Records};
use proptest::prelude::*;

use self::expiry::{Expire as _, limits};
use super::*;
use crate::ProducerState;
use crate::disk::{Call, LazyDisk, MemDisk, Open, Survival, crash_everywhere};
use crate::producers::ProducerEntry;

mod removals;

const LOG_DIR: &str = "/data/truck_gps-0";
/// Fewer than the files of one segment, so that files are constantly closed and reopened.
const OPEN_FILES_MAX: usize = 2;
/// EIO and EMFILE.
const INPUT_OUTPUT_ERROR: i32 = 5;
const TOO_MANY_OPEN_FILES: i32 = 24;
/// No space left on device.
const NOSPC: i32 = 28;
const START: i64 = 1_700_000_000_000;

fn mk_config() -> LogConfig {
    LogConfig { segment_bytes: 2_000, index_interval_bytes: 100, ..LogConfig::default() }
}

fn mk_log(disk: &MemDisk) -> Log {
    open(disk, LogOpenOptions::default())
}

fn open(disk: &MemDisk, options: LogOpenOptions) -> Log {
    let disk = LazyDisk::new(Arc::new(disk.clone()), OPEN_FILES_MAX);
    Log::open(Arc::new(disk), Path::new(LOG_DIR), mk_config(), options).unwrap()
}

/// Builds `count` records with timestamps one millisecond apart. Each value contains the record's offset.
fn mk_batch(offset: i64, count: i64) -> RecordBatch {
    let mut builder = BatchBuilder::default();
    for index in offset..offset + count {
        let value = format!("value {index}");
        builder.push(NewRecord {
            timestamp: Timestamp(START + index),
            value: Some(value.as_bytes()),
            ..NewRecord::default()
        });
    }
    builder.build()
}

fn append(log: &Log, count: i64, epoch: i32) -> Result<AppendResult, StorageError> {
    let base_offset = log.end_offset();
    let batch = mk_batch(base_offset.0, count);
    let assigned = AssignedBatch { batch: &batch, base_offset, leader_epoch: LeaderEpoch(epoch) };
    log.append(&[assigned], Timestamp(START))
}

fn mk_filled(disk: &MemDisk, appends: i64) -> Log {
    let log = mk_log(disk);
    for index in 0..appends {
        append(&log, 1 + index % 3, 0).unwrap();
    }
    log
}

#[path = "../../tests/logs/expiry.rs"]
mod expiry;

fn expire(log: &Log, now: i64, retention: milena_core::retention::Limits) -> Result<usize, StorageError> {
    let rolled = log.roll_if_expired(Timestamp(now), retention, log.end_offset(), &());
    rolled.and(log.delete_old(Timestamp(now), retention, log.end_offset()))
}

fn to_end() -> ReadLimits {
    ReadLimits { end_offset: Offset(i64::MAX), bytes_max: usize::MAX >> 1, at_least_one: true }
}

fn parse_batches(records: Records) -> Vec<RecordBatch> {
    batches(records.into_bytes().unwrap()).map(Result::unwrap).collect()
}

/// Returns the offset and value of every record from `from` on.
fn read_all(log: &Log, from: Offset) -> BTreeMap<i64, String> {
    let mut found = BTreeMap::new();
    let mut next = from;
    while next < log.end_offset() {
        let read = parse_batches(log.read(next, to_end()).unwrap());
        next = read.last().expect("a read below the end yields a batch").header().next_offset();
        for batch in read {
            batch.check_crc().unwrap();
            let records: RecordIter = batch.records().unwrap();
            for record in records.map(Result::unwrap) {
                let value = String::from_utf8(record.value.unwrap().to_vec()).unwrap();
                assert_eq!(found.insert(record.offset.0, value), None, "offset {} twice", record.offset);
            }
        }
    }
    found
}

fn assert_holds_exactly(log: &Log, start: i64) {
    let records = read_all(log, log.start_offset());
    let offsets: Vec<i64> = records.keys().copied().filter(|offset| *offset >= start).collect();
    assert_eq!(offsets, (start..log.end_offset().0).collect::<Vec<_>>());
    assert!(records.iter().all(|(offset, value)| *value == format!("value {offset}")));
}

/// Asserts that the indexes find records by their timestamps.
fn assert_found_by_time(log: &Log) {
    for offset in (0..log.end_offset().0).step_by(3) {
        let found = log.offset_for_timestamp(Timestamp(START + offset), Offset(i64::MAX)).unwrap();
        assert_eq!(found.map(|found| found.offset), Some(Offset(offset)));
    }
}

/// Asserts that the log's epoch list matches the epochs in its batches.
fn assert_epochs_match_batches(log: &Log) {
    let mut begun = Vec::<EpochStart>::new();
    log.headers_from(Offset(0), |header| {
        if begun.last().is_none_or(|last| last.epoch < header.leader_epoch) {
            begun.push(EpochStart { epoch: header.leader_epoch, start_offset: header.base_offset });
        }
    })
    .unwrap();
    assert_eq!(**log.epochs(), begun);
}

#[test]
fn appended_records_are_read_back_across_segments() {
    let log = mk_filled(&MemDisk::new(), 100);
    assert!(log.segment_count() > 3);
    assert_holds_exactly(&log, 0);
    assert_eq!(log.end_offset(), Offset(199));
}

fn mk_one_segment(disk: impl Disk + 'static, appends: usize, records: i64) -> Log {
    let config = LogConfig { index_interval_bytes: 1, ..LogConfig::default() };
    let log = Log::open(Arc::new(disk), Path::new(LOG_DIR), config, LogOpenOptions::default()).unwrap();
    (0..appends).for_each(|_| _ = append(&log, records, 0).unwrap());
    log
}

#[test]
fn producer_state_of_recent_large_batches_reads_a_part_of_them() {
    let disk = MemDisk::new();
    let log = mk_one_segment(disk.clone(), 8, 3_000);
    let before = disk.bytes_read();
    log.producers_at(log.end_offset(), None, &mut ()).unwrap();
    assert!(disk.bytes_read() - before < log.size_bytes() / 4);
}

#[test]
fn batches_stay_recent_after_a_closed_index_but_not_after_a_cache_miss() {
    let disk = MemDisk::new();
    let lazy = LazyDisk::new(Arc::new(disk.clone()), 4);
    let log = mk_one_segment(lazy.clone(), 200, 1);
    let others = (0..10).map(|name| lazy.open(&log.dir().join(name.to_string()), Open::Create).unwrap());
    let _others: Vec<_> = others.collect();
    append(&log, 1, 0).unwrap();
    let limits = ReadLimits { end_offset: log.end_offset(), bytes_max: 100, at_least_one: true };
    crate::disk::nonblocking(|| log.read(Offset(10), limits)).unwrap_err();
    log.read(Offset(10), limits).unwrap();
    assert_eq!(log.active().recent_from(), Some(0));
    disk.set_cached(false);
    log.read(Offset(10), limits).unwrap();
    assert_eq!(log.active().recent_from(), None);
}

#[test]
fn log_survives_being_opened_again() {
    let disk = MemDisk::new();
    let log = mk_filled(&disk, 100);
    log.close().unwrap();
    let clean = open(&disk, LogOpenOptions { clean: true, ..LogOpenOptions::default() });
    let checked = open(&disk, LogOpenOptions::default());
    for opened in [&clean, &checked] {
        assert_eq!(opened.end_offset(), log.end_offset());
        assert_eq!(opened.segment_count(), log.segment_count());
        assert_holds_exactly(opened, 0);
        append(opened, 2, 0).unwrap();
        assert_holds_exactly(opened, 0);
        opened.truncate_to(log.end_offset()).unwrap();
    }
}

#[test]
fn checked_indexes_equal_those_written_by_appends() {
    let disk = MemDisk::new();
    let log = mk_filled(&disk, 60);
    log.close().unwrap();
    let files = |disk: &MemDisk| -> BTreeMap<String, Vec<u8>> {
        let names = disk.list(Path::new(LOG_DIR)).unwrap().into_iter().map(|entry| entry.name);
        names.map(|name| (name.clone(), disk.read(&Path::new(LOG_DIR).join(name)).unwrap())).collect()
    };
    let before = files(&disk);
    assert!(before.values().filter(|contents| !contents.is_empty()).count() > 6);
    open(&disk, LogOpenOptions::default()).close().unwrap();
    assert_eq!(files(&disk), before);
}

#[test]
fn reads_keep_to_whole_batches_and_limits() {
    let log = mk_filled(&MemDisk::new(), 30);
    let one = parse_batches(log.read(Offset(4), ReadLimits { bytes_max: 1, ..to_end() }).unwrap());
    assert_eq!(one.len(), 1, "the first batch is returned in full");
    assert_eq!(one[0].header().base_offset, Offset(3), "offset 4 is inside the batch from 3");
    let none = log.read(Offset(4), ReadLimits { bytes_max: 1, at_least_one: false, ..to_end() }).unwrap();
    assert!(none.is_empty());
    let bytes_max = one[0].size_bytes() + 200;
    let some = parse_batches(log.read(Offset(3), ReadLimits { bytes_max, ..to_end() }).unwrap());
    assert!(some.len() > 1 && some.iter().map(RecordBatch::size_bytes).sum::<usize>() <= bytes_max);
    let below = parse_batches(log.read(Offset(0), ReadLimits { end_offset: Offset(6), ..to_end() }).unwrap());
    assert_eq!(below.last().unwrap().header().next_offset(), Offset(6));
    assert!(log.read(log.end_offset(), to_end()).unwrap().is_empty());
    assert!(matches!(log.read(Offset(1_000), to_end()), Err(StorageError::OutOfRange { .. })));
}

#[test]
fn failed_append_changes_nothing() {
    let disk = MemDisk::new();
    let log = mk_filled(&disk, 20);
    let (end, size) = (log.end_offset(), log.size_bytes());
    disk.inject_error(Call::Write, Some(NOSPC));
    assert!(append(&log, 3, 7).is_err());
    assert_eq!((log.end_offset(), log.size_bytes(), log.last_epoch()), (end, size, Some(LeaderEpoch(0))));
    disk.inject_error(Call::Write, None);
    append(&log, 3, 0).unwrap();
    assert_holds_exactly(&log, 0);
}

#[test]
fn failed_append_leaves_nothing_in_a_finished_segment() {
    let disk = MemDisk::new();
    let log = mk_filled(&disk, 10);
    disk.inject_error(Call::Write, Some(NOSPC));
    append(&log, 20, 0).unwrap_err();
    disk.inject_error(Call::Write, None);
    log.set_config(LogConfig { segment_bytes: 1, ..mk_config() });
    append(&log, 1, 0).unwrap();
    append(&log, 1, 0).unwrap();
    assert!(log.segment_count() > 2);
    let killed = open(&disk.crash(Survival::All), LogOpenOptions::default());
    log.close().unwrap();
    let stopped = open(&disk, LogOpenOptions { clean: true, ..LogOpenOptions::default() });
    for opened in [&killed, &stopped] {
        assert_eq!(opened.end_offset(), log.end_offset());
        assert_holds_exactly(opened, 0);
    }
}

#[test]
fn directory_sync_is_retried_after_a_failed_open() {
    let disk = MemDisk::new();
    let log = mk_filled(&disk, 1);
    disk.inject_error(Call::Sync, Some(TOO_MANY_OPEN_FILES));
    log.sync_names().unwrap_err();
    disk.inject_error(Call::Sync, None);
    let before = disk.changes();
    log.flush().unwrap();
    assert_eq!(disk.changes() - before, 3, "the segment, its directory and the parent directory");
}

#[test]
fn after_a_sync_that_failed_nothing_becomes_durable() {
    for sync in [Log::flush, Log::checkpoint] {
        let disk = MemDisk::new();
        let log = mk_filled(&disk, 1);
        log.flush().unwrap();
        let durable = log.durable_end();
        append(&log, 1, 0).unwrap();
        disk.inject_error(Call::Sync, Some(TOO_MANY_OPEN_FILES));
        assert!(!sync(&log).unwrap_err().is_sync(), "the sync was never attempted");
        disk.inject_error(Call::Sync, Some(INPUT_OUTPUT_ERROR));
        sync(&log).unwrap_err();
        disk.inject_error(Call::Sync, None);
        for again in [Log::flush, Log::checkpoint, Log::close] {
            assert!(
                matches!(again(&log), Err(StorageError::Closed { .. })),
                "the kernel reports a failed write once"
            );
        }
        assert_eq!(log.durable_end(), durable);
    }
}

#[test]
fn appends_after_a_failed_roll_survive_a_restart() {
    let rolls: [fn(&Log) -> bool; 3] = [
        |log| append(log, 100, 0).is_ok(),
        |log| log.begin_segment(Timestamp(START)).is_ok(),
        |log| {
            let all = limits(Some(0), None);
            expire(log, START + 1_000, all).is_ok()
        },
    ];
    for roll in rolls {
        for step in 0.. {
            let disk = MemDisk::new();
            let log = mk_filled(&disk, 5);
            disk.fail_after(step);
            let is_done = roll(&log);
            disk.fail_after(u64::MAX >> 1);
            assert_eq!(log.is_closed(), !is_done);
            let log = if is_done { log } else { open(&disk, LogOpenOptions::default()) };
            let start = log.start_offset().0;
            append(&log, 2, 0).unwrap();
            append(&log, 3, 0).unwrap();
            assert_holds_exactly(&log, start);
            let killed = open(&disk.crash(Survival::All), LogOpenOptions::default());
            let stopped = open(&disk, stop(&log));
            for opened in [&killed, &stopped] {
                assert_eq!(opened.end_offset(), log.end_offset(), "step {step}");
                assert_holds_exactly(opened, start);
            }
            if is_done {
                break;
            }
        }
    }
}

#[test]
fn flush_that_waited_for_one_that_failed_fails_too() {
    let log = mk_filled(&MemDisk::new(), 1);
    std::thread::scope(|scope| {
        let syncs = log.lock_syncs();
        let second = scope.spawn(|| log.flush());
        log.is_closed.store(true, Ordering::Release);
        drop(syncs);
        assert!(matches!(second.join().unwrap(), Err(StorageError::Closed { .. })));
    });
}

#[test]
fn flush_of_a_retired_log_does_not_overwrite_the_epochs_of_its_successor() {
    let disk = MemDisk::new();
    let log = mk_filled(&disk, 30);
    log.retire();
    log.disk.rename(Path::new(LOG_DIR), Path::new("/data/truck_gps-0.f00d-delete")).unwrap();
    let successor =
        Log::open(log.disk.clone(), Path::new(LOG_DIR), mk_config(), LogOpenOptions::default()).unwrap();
    append(&successor, 1, 7).unwrap();
    log.checkpoint().unwrap();
    log.flush().unwrap();
    let epochs = disk.read(&Path::new(LOG_DIR).join("leader-epoch-checkpoint")).unwrap();
    assert_eq!(String::from_utf8(epochs).unwrap(), "0\n1\n7 0\n");
}

#[test]
fn index_of_an_emptied_segment_is_rebuilt() {
    let disk = MemDisk::new();
    mk_filled(&disk, 10).close().unwrap();
    let path = Path::new(LOG_DIR).join("00000000000000000000.log");
    disk.open(&path, Open::Existing).unwrap().set_len(0).unwrap();
    let log = open(&disk, LogOpenOptions { clean: true, ..LogOpenOptions::default() });
    assert_eq!(log.end_offset(), Offset(0));
    append(&log, 3, 0).unwrap();
    assert_holds_exactly(&log, 0);
}

#[test]
fn timestamps_are_found_inside_batches() {
    let log = mk_filled(&MemDisk::new(), 100);
    for offset in [0, 1, 4, 57, 198] {
        let found = log.offset_for_timestamp(Timestamp(START + offset), Offset(i64::MAX)).unwrap().unwrap();
        assert_eq!((found.offset, found.timestamp.0), (Offset(offset), START + offset));
    }
    assert_eq!(log.offset_for_timestamp(Timestamp(START + 199), Offset(i64::MAX)).unwrap(), None);
    assert_eq!(log.offset_for_timestamp(Timestamp(START + 50), Offset(50)).unwrap(), None);
    assert_eq!(log.offset_for_timestamp(Timestamp(0), Offset(i64::MAX)).unwrap().unwrap().offset, Offset(0));
    assert_eq!(log.offset_of_max_timestamp(Offset(i64::MAX)).unwrap().unwrap().offset, Offset(198));
    log.advance_start(log.end_offset()).unwrap();
    assert_eq!(log.offset_for_timestamp(Timestamp(0), Offset(i64::MAX)).unwrap(), None);
    assert_eq!(log.offset_of_max_timestamp(Offset(i64::MAX)).unwrap().unwrap().offset, Offset(198));
}

#[test]
fn end_of_epoch_returns_where_each_epoch_ended() {
    let disk = MemDisk::new();
    let log = mk_log(&disk);
    for epoch in [0, 0, 3, 3, 5] {
        append(&log, 2, epoch).unwrap();
    }
    let ends = |log: &Log| (-2..7).map(|epoch| log.end_of_epoch(LeaderEpoch(epoch))).collect::<Vec<_>>();
    let none = (LeaderEpoch(-1), Offset(-1));
    let first = (LeaderEpoch(0), Offset(4));
    let third = (LeaderEpoch(3), Offset(8));
    let before = (LeaderEpoch(-2), Offset(0));
    assert_eq!(
        ends(&log),
        [before, none, first, first, first, third, third, (LeaderEpoch(5), Offset(10)), none]
    );
    assert_eq!(log.epoch_of(Offset(7)), Some(LeaderEpoch(3)));
    let file = disk.open(&Path::new(LOG_DIR).join("leader-epoch-checkpoint"), Open::Existing).unwrap();
    file.set_len(3).unwrap();
    assert_eq!(ends(&open(&disk, LogOpenOptions::default())), ends(&log), "a damaged file is rebuilt");
    log.truncate_to(Offset(8)).unwrap();
    assert_eq!(log.last_epoch(), Some(LeaderEpoch(3)));
}

#[test]
fn end_of_epoch_is_consistent_during_concurrent_appends() {
    let log = mk_log(&MemDisk::new());
    append(&log, 1, 0).unwrap();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| (1..1_000).for_each(|epoch| assert!(append(&log, 1, epoch).is_ok())));
        while !writer.is_finished() {
            // Each epoch has one record, whose offset equals the epoch.
            let newest = log.last_epoch().unwrap();
            let (epoch, end) = log.end_of_epoch(newest);
            assert!(epoch == newest && end.0 <= i64::from(epoch.0) + 1, "epoch {epoch} ended at {end}");
        }
    });
}

#[test]
fn truncation_that_fails_halfway_closes_the_log() {
    let disk = MemDisk::new();
    let log = open(&disk, LogOpenOptions::default());
    append(&log, 4, 0).unwrap();
    append(&log, 2, 3).unwrap();
    disk.inject_error(Call::Rename, Some(NOSPC));
    assert!(log.truncate_to(Offset(4)).unwrap_err().is_full());
    disk.inject_error(Call::Rename, None);
    assert!(matches!(append(&log, 1, 1), Err(StorageError::Closed { .. })));
    assert!(matches!(log.read(Offset(0), to_end()), Err(StorageError::Closed { .. })));
    let log = open(&disk, LogOpenOptions::default());
    assert_eq!((log.end_offset(), log.last_epoch()), (Offset(4), Some(LeaderEpoch(0))));
    append(&log, 2, 1).unwrap();
    assert_epochs_match_batches(&open(&disk, LogOpenOptions::default()));
}

#[test]
fn truncation_removes_from_the_batch_on() {
    for offset in [0, 1, 2, 40, 97, 198] {
        let disk = MemDisk::new();
        let log = mk_filled(&disk, 100);
        log.flush().unwrap();
        assert!(log.truncate_to(Offset(offset)).unwrap());
        let end = log.end_offset();
        assert!(end.0 <= offset && end.0 + 3 > offset, "{end} for {offset}");
        assert!(log.recovery_point() <= Offset(offset));
        append(&log, 2, 1).unwrap();
        assert_holds_exactly(&log, 0);
        let opened = open(&disk.crash(Survival::All), LogOpenOptions::default());
        assert_eq!(opened.end_offset(), end + 2);
        assert_holds_exactly(&opened, 0);
    }
}

#[test]
fn emptied_log_goes_on_at_the_given_offset() {
    let log = mk_filled(&MemDisk::new(), 50);
    log.truncate_fully(Offset(5_000)).unwrap();
    assert_eq!((log.start_offset(), log.end_offset(), log.size_bytes()), (Offset(5_000), Offset(5_000), 0));
    assert!(log.epochs().is_empty(), "the epochs of removed records remain");
    append(&log, 2, 0).unwrap();
    assert_holds_exactly(&log, 5_000);
}

#[test]
fn append_fails_after_a_failed_full_truncation() {
    let disk = MemDisk::new();
    let open =
        || Log::open(Arc::new(disk.clone()), Path::new(LOG_DIR), mk_config(), LogOpenOptions::default());
    let log = open().unwrap();
    let append = |base| {
        let batch = mk_batch(base, 2);
        let assigned =
            AssignedBatch { batch: &batch, base_offset: Offset(base), leader_epoch: LeaderEpoch(0) };
        log.append(&[assigned], Timestamp(START))
    };
    append(0).unwrap();
    disk.inject_error(Call::Open, Some(24));
    assert!(log.truncate_fully(Offset(7)).is_err());
    disk.inject_error(Call::Open, None);
    assert!(matches!(append(2), Err(StorageError::Closed { .. })), "there is no record before it");
    assert_holds_exactly(&open().unwrap(), 0);
}

/// Returns a log that starts at offset 7 and has copied batches from a log whose start is inside the batch `4..10`.
fn copy_from_inside_a_batch(disk: &MemDisk) -> Result<Log, StorageError> {
    let log = Log::open(Arc::new(disk.clone()), Path::new(LOG_DIR), mk_config(), LogOpenOptions::default())?;
    log.truncate_fully(Offset(7))?;
    let (first, second) = (mk_batch(4, 6), mk_batch(10, 2));
    let assigned =
        |batch, base| AssignedBatch { batch, base_offset: Offset(base), leader_epoch: LeaderEpoch(0) };
    log.append_copied(&[assigned(&first, 4), assigned(&second, 10)], Timestamp(START), &mut ())?;
    Ok(log)
}

#[test]
fn copy_of_a_log_that_starts_inside_a_batch_holds_the_whole_batch_and_starts_there_too() {
    let log = copy_from_inside_a_batch(&MemDisk::new()).unwrap();
    assert_eq!((log.start_offset(), log.end_offset()), (Offset(7), Offset(12)));
    assert_holds_exactly(&log, 4);
    let again = mk_batch(11, 2);
    let assigned = AssignedBatch { batch: &again, base_offset: Offset(11), leader_epoch: LeaderEpoch(0) };
    assert!(
        log.append_copied(&[assigned], Timestamp(START), &mut ()).is_err(),
        "only an empty log accepts a batch that starts before its end"
    );
}

#[test]
fn copy_from_inside_a_batch_is_valid_after_a_crash_at_every_write() {
    let crashes = crash_everywhere(
        MemDisk::new,
        |disk| copy_from_inside_a_batch(disk).is_ok(),
        |crash, is_done| {
            let stored = LogOpenOptions {
                recovery_point: Some(Offset(7)),
                start_offset: Some(Offset(7)),
                ..LogOpenOptions::default()
            };
            for options in [stored, LogOpenOptions { may_have_gaps: true, ..stored }] {
                let log = open(&crash.disk.crash(Survival::All), options);
                assert!(log.start_offset() <= Offset(7), "step {}", crash.step);
                let is_kept = log.end_offset() == Offset(12) && log.start_offset() == Offset(7);
                assert!(is_kept || !is_done || !crash.is_process_crash(), "step {}", crash.step);
                let is_empty = log.start_offset() == log.end_offset();
                assert!(is_empty || log.epoch_of(log.start_offset()) == Some(LeaderEpoch(0)));
                append(&log, 2, 9).unwrap();
                let records = read_all(&log, log.start_offset());
                assert!(records.iter().all(|(offset, value)| *value == format!("value {offset}")));
            }
        },
    );
    assert!(crashes > 50, "{crashes}");
}

#[test]
fn retention_deletes_whole_segments_below_the_high_watermark() {
    let disk = MemDisk::new();
    let log = mk_filled(&disk, 100);
    let (count, size) = (log.segment_count(), log.size_bytes());
    let by_size = limits(None, Some(size - 2_500));
    assert_eq!(log.delete_old(Timestamp(START), by_size, Offset(0)).unwrap(), 0);
    assert_eq!(log.delete_old(Timestamp(START), by_size, log.end_offset()).unwrap(), 1);
    assert_eq!(log.segment_count(), count - 1);
    let start = log.start_offset();
    assert_holds_exactly(&log, start.0);
    assert!(matches!(log.read(Offset(0), to_end()), Err(StorageError::OutOfRange { .. })));
    let by_age = limits(Some(100), None);
    assert!(log.delete_old(Timestamp(START + 190), by_age, log.end_offset()).unwrap() > 0);
    assert_holds_exactly(&log, log.start_offset().0);
    expire(&log, START + 100_000, by_age).unwrap();
    assert_eq!((log.start_offset(), log.end_offset(), log.size_bytes()), (Offset(199), Offset(199), 0));
    assert_eq!(open(&disk, LogOpenOptions::default()).end_offset(), Offset(199));
    append(&log, 1, 0).unwrap();
    assert_eq!(read_all(&log, Offset(199)).len(), 1);
}

#[test]
fn deletion_frees_space_on_a_full_disk() {
    type Deletion = fn(&Log) -> Result<(), StorageError>;
    let deletions: [Deletion; 3] = [
        |log| {
            let by_size = limits(None, Some(log.size_bytes() / 2));
            log.delete_old(Timestamp(START), by_size, log.end_offset()).map(drop)
        },
        |log| {
            let all = limits(Some(0), None);
            expire(log, START + 1_000, all).map(drop)
        },
        |log| log.advance_start(Offset(100)),
    ];
    for delete in deletions {
        let disk = MemDisk::new();
        let log = mk_log(&disk);
        for epoch in 0..100 {
            append(&log, 2, epoch).unwrap();
        }
        let logs = || {
            let names = disk.list(Path::new(LOG_DIR)).unwrap();
            names.iter().filter(|entry| entry.name.contains(".log")).count()
        };
        let before = logs();
        for call in [Call::Write, Call::Open] {
            disk.inject_error(call, Some(NOSPC));
        }
        delete(&log).ok();
        assert!(logs() < before, "{} of {before}", logs());
        assert_eq!(logs(), log.segment_count());
        for call in [Call::Write, Call::Open] {
            disk.inject_error(call, None);
        }
        delete(&log).unwrap();
        assert!(log.epochs().iter().all(|epoch| epoch.start_offset >= log.start_offset()));
        append(&log, 2, 100).unwrap();
        assert_holds_exactly(&log, log.start_offset().0);
    }
}

#[test]
fn start_moves_up_inside_a_segment() {
    let log = mk_filled(&MemDisk::new(), 100);
    let count = log.segment_count();
    log.advance_start(Offset(60)).unwrap();
    assert!(log.segment_count() < count);
    assert_eq!(log.start_offset(), Offset(60));
    assert_eq!(log.epochs()[0].start_offset, Offset(60));
    let found = log.offset_for_timestamp(Timestamp(0), Offset(i64::MAX)).unwrap().unwrap();
    assert_eq!(found.offset, Offset(60));
    assert!(log.advance_start(Offset(10_000)).is_err());
}

#[test]
fn segment_rolls_with_age() {
    let config = LogConfig { segment_age_ms_max: 10, ..LogConfig::default() };
    let log =
        Log::open(Arc::new(MemDisk::new()), Path::new(LOG_DIR), config, LogOpenOptions::default()).unwrap();
    for (offset, segments) in [(0, 1), (10, 1), (21, 2), (25, 2)] {
        let batch = mk_batch(offset, 1);
        let assigned =
            AssignedBatch { batch: &batch, base_offset: Offset(offset), leader_epoch: LeaderEpoch(0) };
        log.append(&[assigned], Timestamp(START)).unwrap();
        assert_eq!(log.segment_count(), segments);
    }
}

#[test]
fn jitter_rolls_earlier_and_not_all_at_once() {
    let rolls_at = |dir: &str| {
        let config = LogConfig { segment_age_ms_max: 1_000, segment_jitter_ms: 400, ..LogConfig::default() };
        let log =
            Log::open(Arc::new(MemDisk::new()), Path::new(dir), config, LogOpenOptions::default()).unwrap();
        let append = |offset: i64| {
            let batch = mk_batch(offset, 1);
            let assigned =
                AssignedBatch { batch: &batch, base_offset: Offset(offset), leader_epoch: LeaderEpoch(0) };
            log.append(&[assigned], Timestamp(START)).unwrap();
            log.segment_count() > 1
        };
        (0..2_000).step_by(10).find(|offset| append(*offset)).unwrap()
    };
    let ages: Vec<i64> = (0..8).map(|index| rolls_at(&format!("/data/truck_gps-{index}"))).collect();
    assert!(ages.iter().all(|age| (600..=1_010).contains(age)), "{ages:?}");
    assert!(ages.iter().any(|age| *age != ages[0]), "{ages:?}");
}

#[test]
fn records_without_timestamps_are_as_old_as_their_file() {
    let disk = MemDisk::new();
    let log = mk_log(&disk);
    let mut builder = BatchBuilder::default();
    builder.push(NewRecord { timestamp: Timestamp(-1), value: Some(&[0; 1_500]), ..NewRecord::default() });
    let batch = builder.build();
    for offset in (0..3).map(Offset) {
        let assigned = AssignedBatch { batch: &batch, base_offset: offset, leader_epoch: LeaderEpoch(0) };
        log.append(&[assigned], Timestamp(START)).unwrap();
    }
    let retention = limits(Some(100), None);
    let delete = |now| log.delete_old(Timestamp(now), retention, log.end_offset()).unwrap();
    assert_eq!(delete(START), 0, "segments of unknown age are not deleted");
    for base in 0..2 {
        let path = Path::new(LOG_DIR).join(format!("{base:020}.log"));
        disk.open(&path, Open::Existing).unwrap().set_modified(Timestamp(START + base * 50)).unwrap();
    }
    assert_eq!(delete(START + 100), 0);
    assert_eq!(delete(START + 101), 1);
    assert_eq!(log.start_offset(), Offset(1));
}

#[test]
fn recovery_removes_the_files_of_a_deletion_that_failed() {
    let disk = MemDisk::new();
    let log = mk_filled(&disk, 100);
    let renamed = || {
        let names = disk.list(Path::new(LOG_DIR)).unwrap();
        names.iter().filter(|entry| entry.name.ends_with(".deleted")).count()
    };
    disk.fail_after(2);
    let by_size = limits(None, Some(log.size_bytes() / 2));
    log.delete_old(Timestamp(START), by_size, log.end_offset()).unwrap_err();
    disk.fail_after(u64::MAX >> 1);
    assert!(renamed() > 0);
    assert!(log.is_closed());
    let log = open(&disk, LogOpenOptions::default());
    assert_holds_exactly(&log, log.start_offset().0);
    assert_eq!(renamed(), 0);
}

#[test]
fn failed_directory_sync_is_reported_as_a_sync_error() {
    let path = Path::new("/data/file");
    let (last_change, mut failures) = (5, Vec::new());
    for changes in 0..=last_change + 1 {
        let disk = MemDisk::new();
        disk.create_dir_all(Path::new("/data")).unwrap();
        disk.fail_after(changes);
        failures.push(disk.replace(path, b"new", true).err().map(|error| error.is_sync()));
    }
    assert_eq!(failures.pop(), Some(None), "{failures:?}");
    assert_eq!(failures.pop(), Some(Some(true)));
    assert!(
        failures.iter().all(|failure| *failure == Some(false)),
        "the old contents are there: {failures:?}"
    );
}

#[test]
fn segment_deletion_is_delayed_and_readers_continue() {
    let disk = MemDisk::new();
    let log = mk_filled(&disk, 100);
    log.set_config(LogConfig { file_delete_delay_ms: 60_000, ..mk_config() });
    let earlier_read = log.read(Offset(0), to_end()).unwrap();
    log.advance_start(Offset(100)).unwrap();
    let waiting = |disk: &MemDisk| {
        let names = disk.list(Path::new(LOG_DIR)).unwrap();
        names.iter().filter(|entry| entry.name.ends_with(".deleted")).count()
    };
    let count = waiting(&disk);
    assert!(count >= 6, "{count}");
    log.sweep(Timestamp(START)).unwrap();
    log.sweep(Timestamp(START + 59_999)).unwrap();
    assert_eq!(waiting(&disk), count);
    assert_eq!(parse_batches(earlier_read)[0].header().base_offset, Offset(0));
    let restarted = disk.crash(Survival::All);
    open(&restarted, LogOpenOptions::default());
    assert_eq!(waiting(&restarted), 0, "opening the log ignores the delay");
    log.sweep(Timestamp(START + 60_000)).unwrap();
    assert_eq!(waiting(&disk), 0);
}

#[test]
fn newest_whole_producer_snapshot_is_found() {
    let disk = MemDisk::new();
    let log = mk_filled(&disk, 10);
    let entry = ProducerEntry {
        producer_id: ProducerId(9),
        epoch: ProducerEpoch(1),
        last_sequence: 41,
        last_offset: Offset(7),
        offset_delta: 2,
        timestamp: Timestamp(START),
        coordinator_epoch: -1,
        transaction_start: Offset(-1),
    };
    let replay = |log: &Log| {
        let mut entries = Vec::new();
        (log.replay(&mut entries).unwrap(), entries)
    };
    assert_eq!(replay(&log), (Offset(0), vec![]));
    let (base, batch) = (log.end_offset(), mk_batch(0, 200));
    let assigned = AssignedBatch { batch: &batch, base_offset: base, leader_epoch: LeaderEpoch(0) };
    log.append_with(&[assigned], Timestamp(START), &mut vec![entry]).unwrap();
    assert_eq!(replay(&log), (base, vec![entry]), "a roll writes a snapshot");
    log.write_snapshot(&vec![entry, entry]).unwrap();
    assert_eq!(replay(&log), (log.end_offset(), vec![entry, entry]));
    let path = Path::new(LOG_DIR).join(format!("{:020}.snapshot", log.end_offset().0));
    disk.open(&path, Open::Existing).unwrap().write_all_at(&[b"x"], 20).unwrap();
    assert_eq!(replay(&log), (base, vec![entry]));
}

/// The guarantees that a log gave before the disk failed.
#[derive(Debug, Default)]
struct Guarantees {
    acknowledged: Offset,
    flushed: Offset,
    recovery_point: Offset,
}

/// Appends batches, with occasional flushes and checkpoints, until the disk fails.
fn run_until_failure(disk: &MemDisk) -> Guarantees {
    let mut guarantees = Guarantees::default();
    let opened =
        Log::open(Arc::new(disk.clone()), Path::new(LOG_DIR), mk_config(), LogOpenOptions::default());
    let Ok(log) = opened else { return guarantees };
    for index in 0..40 {
        match append(&log, 1 + index % 4, i32::try_from(index / 10).unwrap()) {
            Ok(appended) => guarantees.acknowledged = appended.end_offset,
            Err(_) => break,
        }
        let flushed = match index {
            4 | 6 | 13 | 27 => log.flush(),
            8 | 20 | 21 | 34 => log.checkpoint(),
            _ => continue,
        };
        if flushed.is_err() {
            break;
        }
        guarantees.flushed = guarantees.acknowledged;
        guarantees.recovery_point = log.recovery_point();
    }
    guarantees
}

fn changes_of_a_run() -> u64 {
    let disk = MemDisk::new();
    run_until_failure(&disk);
    disk.changes()
}

#[test]
fn killed_process_keeps_what_was_acknowledged_at_every_write() {
    for step in 0..changes_of_a_run() {
        let disk = MemDisk::new();
        disk.fail_after(step);
        let Guarantees { acknowledged, recovery_point, .. } = run_until_failure(&disk);
        for recovery_point in [None, Some(recovery_point)] {
            let log = open(
                &disk.crash(Survival::All),
                LogOpenOptions { recovery_point, ..LogOpenOptions::default() },
            );
            assert!(log.end_offset() >= acknowledged, "step {step}: {} of {acknowledged}", log.end_offset());
            assert_holds_exactly(&log, 0);
            assert_found_by_time(&log);
            append(&log, 2, 9).unwrap();
            assert_holds_exactly(&log, 0);
        }
    }
}

#[test]
fn crashed_machine_keeps_what_was_flushed_at_every_write() {
    for step in 0..changes_of_a_run() {
        let disk = MemDisk::new();
        disk.fail_after(step);
        let Guarantees { flushed, recovery_point, .. } = run_until_failure(&disk);
        let seeds = (0..8).map(|seed| Survival::Some(step * 8 + seed));
        for survival in seeds.chain([Survival::None]) {
            let crashed = disk.crash(survival);
            for recovery_point in [None, Some(recovery_point)] {
                let log = open(&crashed, LogOpenOptions { recovery_point, ..LogOpenOptions::default() });
                assert!(
                    log.end_offset() >= flushed,
                    "step {step} {survival:?}: {} of {flushed}",
                    log.end_offset()
                );
                assert_holds_exactly(&log, 0);
                assert_found_by_time(&log);
                assert_epochs_match_batches(&log);
                append(&log, 2, 9).unwrap();
                assert_holds_exactly(&log, 0);
                log.truncate_to(log.end_offset() + -2).unwrap();
            }
        }
    }
}

#[test]
fn crash_during_recovery_is_recovered() {
    let disk = MemDisk::new();
    disk.fail_after(changes_of_a_run() - 1);
    let Guarantees { acknowledged, .. } = run_until_failure(&disk);
    let partial = disk.crash(Survival::All);
    for step in 0..40 {
        let disk = partial.crash(Survival::All);
        disk.fail_after(step);
        let _ = Log::open(Arc::new(disk.clone()), Path::new(LOG_DIR), mk_config(), LogOpenOptions::default());
        let log = open(&disk.crash(Survival::All), LogOpenOptions::default());
        assert!(log.end_offset() >= acknowledged);
        assert_holds_exactly(&log, 0);
    }
}

#[test]
fn crash_makes_the_next_start_read_what_follows_the_recovery_point() {
    let disk = MemDisk::new();
    let log = mk_log(&disk);
    log.set_config(LogConfig { segment_bytes: 1 << 20, ..mk_config() });
    for _ in 0..200 {
        append(&log, 3, 0).unwrap();
    }
    log.checkpoint().unwrap();
    let (before, recovery_point) = (log.size_bytes(), Some(log.recovery_point()));
    assert_eq!((log.recovery_point(), log.unchecked_bytes()), (log.end_offset(), 0));
    for _ in 0..5 {
        append(&log, 3, 0).unwrap();
    }
    let written = log.size_bytes() - before;
    for survival in [Survival::All, Survival::None] {
        let crashed = disk.crash(survival);
        let whole = open(&crashed.crash(Survival::All), LogOpenOptions::default());
        let opened = open(&crashed, LogOpenOptions { recovery_point, ..LogOpenOptions::default() });
        assert_eq!(opened.end_offset(), whole.end_offset());
        assert_eq!(whole.scanned_bytes(), whole.size_bytes());
        let interval = u64::from(mk_config().index_interval_bytes) + 2 * before / 200;
        assert!(opened.scanned_bytes() <= written + interval, "{} bytes", opened.scanned_bytes());
        assert_holds_exactly(&opened, 0);
        assert_found_by_time(&opened);
    }
}

#[test]
fn damage_below_the_recovery_point_is_not_hidden_by_it() {
    let disk = MemDisk::new();
    let log = mk_log(&disk);
    log.set_config(LogConfig { segment_bytes: 1 << 20, ..mk_config() });
    for _ in 0..50 {
        append(&log, 3, 0).unwrap();
    }
    log.checkpoint().unwrap();
    let last = log.segments.load()[0].offsets.last().unwrap().unwrap();
    let path = log.segments.load()[0].path.clone();
    // Corrupt one byte in the batch that the last index entry points to.
    disk.open(&path, Open::Existing).unwrap().write_all_at(&[b"?"], u64::from(last.position) + 70).unwrap();
    let recovery_point = Some(log.recovery_point());
    let opened = open(&disk, LogOpenOptions { recovery_point, ..LogOpenOptions::default() });
    assert!(opened.end_offset() < log.end_offset() && opened.end_offset() > Offset(0));
    assert_eq!(opened.repair().unwrap().position, u64::from(last.position));
    assert_holds_exactly(&opened, 0);
}

/// Shuts a log down as a partition does: writes a producer snapshot at the log end, then closes the log.
fn stop(log: &Log) -> LogOpenOptions {
    log.write_snapshot(&Vec::new()).unwrap();
    log.close().unwrap();
    let recovery_point = Some(log.recovery_point());
    assert_eq!(recovery_point, Some(log.end_offset()));
    LogOpenOptions {
        clean: true,
        recovery_point,
        size_bytes: Some(log.size_bytes()),
        ..LogOpenOptions::default()
    }
}

#[test]
fn start_after_a_clean_shutdown_opens_no_segment_file() {
    let disk = MemDisk::new();
    let log = mk_filled(&disk, 100);
    let options = stop(&log);
    let before = disk.opens();
    let opened = open(&disk, options);
    assert_eq!(disk.opens() - before, 1, "only the epoch checkpoint is opened");
    assert_eq!((opened.end_offset(), opened.size_bytes()), (log.end_offset(), log.size_bytes()));
    assert_eq!(opened.scanned_bytes(), 0);
    opened.close().unwrap();
    assert_eq!(disk.opens() - before, 1, "closing opens no file either");
    let end = opened.end_offset();
    append(&opened, 3, 0).unwrap();
    assert_eq!(opened.end_offset(), end + 3);
    assert_holds_exactly(&opened, 0);
    assert_found_by_time(&opened);
    let opened = open(&disk, stop(&opened));
    let newest = opened.offset_of_max_timestamp(Offset(i64::MAX)).unwrap().unwrap();
    assert_eq!(newest.offset, Offset(end.0 + 2));
}

#[test]
fn rebuilding_a_lost_index_keeps_the_records_after_a_gap() {
    let disk = MemDisk::new();
    let log = mk_log(&disk);
    for offset in (0..400).step_by(4) {
        let batch = mk_batch(offset, 1);
        let assigned =
            AssignedBatch { batch: &batch, base_offset: Offset(offset), leader_epoch: LeaderEpoch(0) };
        log.append(&[assigned], Timestamp(START)).unwrap();
    }
    assert!(log.segment_count() > 2);
    let stopped = stop(&log);
    for options in [stopped, LogOpenOptions { clean: false, ..stopped }] {
        let disk = disk.crash(Survival::All);
        disk.remove_file(&Path::new(LOG_DIR).join("00000000000000000000.index")).unwrap();
        let opened = open(&disk, options);
        assert_eq!((opened.segment_count(), opened.end_offset()), (log.segment_count(), log.end_offset()));
        assert_eq!(read_all(&opened, Offset(0)), read_all(&log, Offset(0)));
    }
}

#[test]
fn finished_logs_are_durable_after_one_sync_of_the_disk() {
    let disk = MemDisk::new();
    let log = mk_filled(&disk, 60);
    log.write_snapshot(&Vec::new()).unwrap();
    log.finish().unwrap();
    disk.sync_all(Path::new(LOG_DIR)).unwrap();
    log.mark_durable();
    let recovery_point = Some(log.recovery_point());
    assert_eq!((recovery_point, log.durable_end()), (Some(log.end_offset()), log.end_offset()));
    let opened = open(
        &disk.crash(Survival::None),
        LogOpenOptions { clean: true, recovery_point, ..LogOpenOptions::default() },
    );
    assert_holds_exactly(&opened, 0);
    assert_found_by_time(&opened);
    assert_epochs_match_batches(&opened);
    append(&opened, 3, 7).unwrap();
    assert_holds_exactly(&opened, 0);
}

#[test]
fn log_that_became_shorter_after_a_clean_shutdown_is_recovered() {
    let disk = MemDisk::new();
    let log = mk_filled(&disk, 10);
    let options = stop(&log);
    let path = log.segments.load().last().unwrap().path.to_path_buf();
    let file = disk.open(&path, Open::Existing).unwrap();
    file.set_len(file.len().unwrap() - 1).unwrap();
    let opened = open(&disk, options);
    assert!(opened.end_offset() < log.end_offset() && opened.repair().is_some());
    assert_holds_exactly(&opened, 0);
}

#[test]
fn damage_in_the_middle_truncates_the_log_there() {
    let disk = MemDisk::new();
    let log = mk_filled(&disk, 100);
    log.close().unwrap();
    let second = log.segments.load()[1].clone();
    let file = disk.open(&second.path, Open::Existing).unwrap();
    file.write_all_at(&[b"?"], 300).unwrap();
    let opened = open(&disk, LogOpenOptions::default());
    assert_eq!(opened.segment_count(), 2);
    assert_eq!(opened.repair().unwrap().path, second.path.to_path_buf());
    assert!(opened.end_offset() > second.base_offset && opened.end_offset() < log.end_offset());
    assert_holds_exactly(&opened, 0);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// After any sequence of operations and restarts, the log contains exactly the offsets that a simple list would.
    #[test]
    fn log_behaves_like_a_list(steps in proptest::collection::vec((0_u8..8, 0_i64..100), 1..40)) {
        let disk = MemDisk::new();
        let mut log = mk_log(&disk);
        for (step, argument) in steps {
            let (start, end) = (log.start_offset().0, log.end_offset().0);
            match step {
                0..=3 => assert!(append(&log, 1 + argument % 5, 0).is_ok()),
                4 => assert!(log.truncate_to(Offset(start + (end - start) * argument / 100)).is_ok()),
                5 => log.advance_start(Offset(start + (end - start) * argument / 100)).unwrap(),
                6 if argument % 2 == 0 => log.flush().unwrap(),
                6 => log.checkpoint().unwrap(),
                _ => {
                    let start_offset = Some(log.start_offset());
                    let clean = argument % 2 == 0;
                    if clean { stop(&log); }
                    let recovery_point = Some(log.recovery_point());
                    log = open(&disk, LogOpenOptions { clean, recovery_point, start_offset, ..LogOpenOptions::default() });
                    prop_assert_eq!((log.start_offset().0, log.end_offset().0), (start, end));
                }
            }
            assert_holds_exactly(&log, log.start_offset().0);
        }
    }

    #[test]
    fn arbitrary_files_never_panic(
        contents in proptest::collection::vec(any::<u8>(), 0..400),
        index in proptest::collection::vec(any::<u8>(), 0..60),
        clean in any::<bool>(),
    ) {
        let disk = MemDisk::new();
        disk.create_dir_all(Path::new(LOG_DIR)).unwrap();
        for (extension, contents) in [("log", &contents), ("index", &index), ("timeindex", &index)] {
            let path = Path::new(LOG_DIR).join(format!("{:020}.{extension}", 0));
            disk.replace(&path, contents, true).unwrap();
        }
        let log = open(&disk, LogOpenOptions { clean, ..LogOpenOptions::default() });
        let _ = log.read(Offset(0), to_end());
        let _ = log.offset_for_timestamp(Timestamp(0), Offset(i64::MAX));
    }
}

#[test]
fn one_unsynced_batch_rejects_damage_before_valid_batches() {
    let segments = |disk: &MemDisk| -> Vec<PathBuf> {
        let entries = disk.list(Path::new(LOG_DIR)).unwrap();
        let logs = entries.into_iter().filter(|entry| entry.name.ends_with(".log"));
        logs.map(|entry| Path::new(LOG_DIR).join(entry.name)).collect()
    };
    let strict = LogOpenOptions { one_unsynced_batch: true, ..LogOpenOptions::default() };
    let written = MemDisk::new();
    mk_filled(&written, 30).flush().unwrap();
    let first = segments(&written)[0].clone();
    assert!(segments(&written).len() > 1);
    let open_strict = |disk: &MemDisk| {
        Log::open(Arc::new(disk.clone()), Path::new(LOG_DIR), mk_config(), strict).map(|log| log.end_offset())
    };
    let change = |path: &Path, position: u64, bytes: &[u8]| {
        let disk = written.crash(Survival::All);
        disk.open(path, Open::Existing).unwrap().write_all_at(&[bytes], position).unwrap();
        disk
    };
    let size = |path: &Path| written.open(path, Open::Existing).unwrap().len().unwrap();

    // Damage in a record, in the length field, and in the base offset, which the CRC does not cover.
    for (position, bytes) in [(70, &[0xff][..]), (8, &[0x7f; 4]), (7, &[9])] {
        let disk = change(&first, position, bytes);
        let before = disk.read(&first).unwrap();
        let Err(StorageError::Corrupt { path, position, .. }) = open_strict(&disk) else { panic!("opened") };
        assert_eq!((path, position), (first.clone(), 0));
        assert_eq!(disk.read(&first).unwrap(), before);
    }
    // Damage at the end of a segment that is not the last one.
    let disk = change(&first, size(&first) - 1, &[0xff]);
    assert!(matches!(open_strict(&disk), Err(StorageError::Corrupt { .. })));
    // Damage in the very last batch, and trailing zeros, are both repaired.
    let last = segments(&written).pop().unwrap();
    let end = mk_log(&written.crash(Survival::All)).end_offset();
    assert!(open_strict(&change(&last, size(&last) - 1, &[0xff])).unwrap() < end);
    assert_eq!(open_strict(&change(&last, size(&last), &[0; 500])).unwrap(), end);
    // Segments below the recovery point are not checked.
    let disk = change(&first, 70, &[0xff]);
    let options = LogOpenOptions { recovery_point: Some(end), ..strict };
    let log = Log::open(Arc::new(disk), Path::new(LOG_DIR), mk_config(), options).unwrap();
    assert_eq!(log.end_offset(), end);
}

#[test]
fn indexes_without_a_segment_are_ignored() {
    let disk = MemDisk::new();
    let index_files = ["index", "timeindex"].map(|kind| Path::new(LOG_DIR).join(format!("{:020}.{kind}", 0)));
    disk.create_dir_all(Path::new(LOG_DIR)).unwrap();
    disk.replace(&index_files[0], &[0, 0, 0, 0, 0, 0, 9, 9].repeat(4), false).unwrap();
    disk.replace(&index_files[1], &[0; 48], false).unwrap();
    let log = mk_log(&disk);
    append(&log, 3, 0).unwrap();
    assert!(!log.read(Offset(0), to_end()).unwrap().is_empty());
}

#[test]
fn epochs_are_rebuilt_when_a_crash_restores_deleted_records() {
    let disk = MemDisk::new();
    let log = mk_log(&disk);
    for epoch in [3, 3, 5] {
        append(&log, 4, epoch).unwrap();
    }
    let before = log.epochs();
    log.flush().unwrap();
    log.advance_start(Offset(6)).unwrap();
    assert_eq!(log.epochs()[0].start_offset, Offset(6));
    for start_offset in [Some(Offset(0)), None] {
        let opened =
            open(&disk.crash(Survival::All), LogOpenOptions { start_offset, ..LogOpenOptions::default() });
        assert_eq!((opened.start_offset(), opened.epochs()), (Offset(0), before.clone()));
    }
    let stored = LogOpenOptions { start_offset: Some(Offset(6)), ..LogOpenOptions::default() };
    assert_eq!(open(&disk.crash(Survival::All), stored).epochs(), log.epochs());
}
