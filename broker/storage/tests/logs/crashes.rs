//! Crashes the process or the machine at every write. All guaranteed records must survive, and no other records may appear.
//!
//! Acknowledged records must survive a process crash, and flushed records must survive a machine crash. The log's unit tests
//! cover crashes during appends and rolls. This file covers the operations that remove data.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use milena_protocol::records::{BatchBuilder, NewRecord, RecordBatch};
use milena_protocol::{Offset, Timestamp};
use milena_storage::disk::{Crash, Disk, crash_everywhere};
use milena_storage::{Log, LogConfig, LogOpenOptions, MemDisk, PartitionKey, StorageError, dir};

use crate::expiry::{Expire as _, limits};
use crate::support::{LOG_DIR, append, batches_of, clean, mk_config, mk_rules, open, records_of};

const DATA: &str = "/data";
const NOW: i64 = 1_700_000_000_000;
const RECORDS: i64 = 24;
const KEYS: i64 = 5;

/// Builds the record for `offset`. It has one of five keys, and every seventh record is a tombstone.
fn mk_batch(offset: i64) -> RecordBatch {
    let (key, value) = (format!("key {}", offset % KEYS), format!("{offset:0100}"));
    let value = (offset % 7 != 0).then_some(value.as_bytes());
    let mut builder = BatchBuilder::default();
    builder.push(NewRecord {
        timestamp: Timestamp(NOW + offset),
        key: Some(key.as_bytes()),
        value,
        headers: &[],
    });
    builder.build()
}

fn try_open(disk: &MemDisk, options: LogOpenOptions) -> Result<Log, StorageError> {
    Log::open(Arc::new(disk.clone()), Path::new(LOG_DIR), mk_config(), options)
}

/// Builds a log with many segments. All but its last records are durable.
fn mk_disk() -> MemDisk {
    let disk = MemDisk::new();
    let log = open(&disk, LogOpenOptions::default());
    for offset in 0..RECORDS {
        append(&log, &mk_batch(offset), 0).unwrap();
        if offset == RECORDS - 4 {
            log.flush().unwrap();
        }
    }
    assert!(log.segment_count() > 5);
    disk
}

fn offsets(log: &Log) -> BTreeSet<i64> {
    records_of(&batches_of(log))
        .iter()
        .map(|record| record.offset.0)
        .filter(|at| *at >= log.start_offset().0)
        .collect()
}

/// Asserts that every record in the log is the one that was appended at its offset.
fn assert_nothing_else(log: &Log) {
    for record in records_of(&batches_of(log)) {
        let expected = mk_batch(record.offset.0).records().unwrap().next().unwrap().unwrap();
        let present = (record.key, record.value, record.timestamp);
        assert_eq!(present, (expected.key, expected.value, expected.timestamp), "offset {}", record.offset);
    }
}

/// Asserts that a reopened log accepts another record and returns it.
fn assert_usable(log: &Log) {
    let end = log.end_offset();
    append(log, &mk_batch(end.0), 1).unwrap();
    assert!(offsets(log).contains(&end.0));
    assert_nothing_else(log);
}

/// Returns the options for opening the log after a crash, read from the checkpoint files.
fn options_after(crash: &Crash) -> LogOpenOptions {
    let key = PartitionKey::from_dir_name("truck_gps-0").unwrap();
    let data_dir = Path::new(DATA);
    LogOpenOptions {
        recovery_point: dir::read_offsets(&crash.disk, data_dir, dir::RECOVERY_POINTS)
            .unwrap()
            .and_then(|points| points.get(&key).copied()),
        start_offset: dir::read_offsets(&crash.disk, data_dir, dir::START_OFFSETS)
            .unwrap()
            .unwrap_or_default()
            .get(&key)
            .copied(),
        ..LogOpenOptions::default()
    }
}

fn checkpoint_at(offset: Offset) -> dir::Offsets {
    BTreeMap::from([(PartitionKey::from_dir_name("truck_gps-0").unwrap(), offset)])
}

/// Twice compacts, writes the cleaner checkpoint and appends. Stores the flushed end offset in `flushed`.
fn compact_twice(disk: &MemDisk, flushed: &mut Offset) -> Result<(), StorageError> {
    let log = try_open(disk, LogOpenOptions { may_have_gaps: true, ..LogOpenOptions::default() })?;
    let mut dirty = Offset(0);
    for round in 0..2 {
        log.flush()?;
        *flushed = log.end_offset();
        // Several segments become one.
        log.set_config(LogConfig { segment_bytes: 1_800, ..mk_config() });
        dirty = clean(&log, dirty..log.active_base_offset(), mk_rules(NOW + round))?;
        log.set_config(mk_config());
        dir::write_offsets(disk, Path::new(DATA), dir::CLEANER_OFFSETS, &checkpoint_at(dirty))?;
        for _ in 0..8 {
            append(&log, &mk_batch(log.end_offset().0), 0)?;
        }
    }
    log.sweep(Timestamp(NOW))
}

#[test]
fn compaction_interrupted_at_any_write_keeps_the_last_record_of_every_key() {
    let scenario = |disk: &MemDisk| {
        let mut flushed = Offset(RECORDS - 3);
        let _ = compact_twice(disk, &mut flushed);
        flushed.0
    };
    let crashes = crash_everywhere(mk_disk, scenario, |crash, flushed| {
        let options = LogOpenOptions { may_have_gaps: true, ..options_after(crash) };
        let log = open(&crash.disk, options);
        let present = offsets(&log);
        let context = || format!("{:?} step {}", crash.survival, crash.step);
        assert!(log.end_offset().0 >= *flushed, "{}: {} of {flushed}", context(), log.end_offset());
        let end = log.end_offset().0;
        for key in 0..KEYS {
            let last = (0..*flushed).rev().find(|offset| offset % KEYS == key).unwrap();
            let later = present.range(last..).any(|offset| offset % KEYS == key);
            assert!(later, "{}: key {key} of {present:?}", context());
        }
        assert!(present.iter().all(|offset| *offset < end));
        assert_nothing_else(&log);
        assert_usable(&log);
        let names = crash.disk.list(Path::new(LOG_DIR)).unwrap();
        let is_leftover =
            |name: &str| [".cleaned", ".swap", ".deleted"].iter().any(|ending| name.ends_with(ending));
        assert!(!names.iter().any(|entry| is_leftover(&entry.name)), "{names:?}");
        let end = log.active_base_offset();
        clean(&log, log.start_offset()..end, mk_rules(NOW + 9)).unwrap();
        let below: Vec<i64> = offsets(&log).range(..end.0).copied().collect();
        let keys: BTreeSet<i64> = below.iter().map(|offset| offset % KEYS).collect();
        assert_eq!(keys.len(), below.len(), "one record of each key");
    });
    assert!(crashes > 300, "{crashes}");
}

#[test]
fn crash_while_a_swap_is_completed_is_recovered() {
    let disk = mk_disk();
    let (before, mut flushed) = (disk.changes(), Offset(0));
    compact_twice(&disk, &mut flushed).unwrap();
    let changes = disk.changes() - before;
    for step in (0..changes).step_by(7) {
        let partial = mk_disk();
        partial.fail_after(step);
        let _ = compact_twice(&partial, &mut flushed);
        let prepare = || partial.crash(milena_storage::Survival::All);
        let options = LogOpenOptions { may_have_gaps: true, ..LogOpenOptions::default() };
        let whole = offsets(&open(&prepare(), options));
        crash_everywhere(
            prepare,
            |disk| drop(try_open(disk, options)),
            |crash, ()| {
                if crash.is_process_crash() {
                    assert_eq!(
                        offsets(&open(&crash.disk, options)),
                        whole,
                        "step {step}, then {}",
                        crash.step
                    );
                }
            },
        );
    }
}

/// The guarantees that were given before the crash.
#[derive(Debug, Clone, Copy)]
struct Guarantees {
    /// Records below this offset may be deleted. If `is_sure` is true, they must be deleted.
    start: i64,
    is_sure: bool,
    /// Records from `start` up to this offset survive any crash.
    flushed: i64,
    /// Records up to this offset survive a process crash.
    acknowledged: i64,
}

fn delete_at_the_start(disk: &MemDisk, guarantees: &mut Guarantees) -> Result<(), StorageError> {
    let data_dir = Path::new(DATA);
    let log = try_open(disk, LogOpenOptions::default())?;
    log.flush()?;
    guarantees.flushed = RECORDS;
    dir::write_offsets(disk, data_dir, dir::RECOVERY_POINTS, &checkpoint_at(log.recovery_point()))?;
    // As in DeleteRecords: delete, write the checkpoint, then respond.
    (guarantees.start, guarantees.is_sure) = (7, false);
    log.advance_start(Offset(7))?;
    dir::write_offsets(disk, data_dir, dir::START_OFFSETS, &checkpoint_at(log.start_offset()))?;
    guarantees.is_sure = true;
    for offset in RECORDS..RECORDS + 6 {
        append(&log, &mk_batch(offset), 0)?;
        guarantees.acknowledged = offset + 1;
    }
    // As in retention: no client gets a confirmation.
    (guarantees.start, guarantees.is_sure) = (log.end_offset().0 - 8, false);
    let retention = limits(None, Some(900));
    log.delete_old(Timestamp(NOW), retention, log.end_offset())?;
    log.sweep(Timestamp(NOW))?;
    dir::write_offsets(disk, data_dir, dir::START_OFFSETS, &checkpoint_at(log.start_offset()))?;
    log.close()
}

#[test]
fn deletion_interrupted_at_any_write_removes_nothing_else() {
    let scenario = |disk: &MemDisk| {
        let flushed = RECORDS - 3;
        let mut guarantees = Guarantees { start: 0, is_sure: true, flushed, acknowledged: RECORDS };
        let _ = delete_at_the_start(disk, &mut guarantees);
        guarantees
    };
    crash_everywhere(mk_disk, scenario, |crash, guarantees| {
        let log = open(&crash.disk, options_after(crash));
        let present = offsets(&log);
        let start = log.start_offset().0;
        let end = if crash.is_process_crash() { guarantees.acknowledged } else { guarantees.flushed };
        let context = || format!("step {} {:?} {guarantees:?}: {present:?}", crash.step, crash.survival);
        assert!((guarantees.start..end).all(|offset| present.contains(&offset)), "{}", context());
        assert!(!guarantees.is_sure || start >= guarantees.start, "{}", context());
        assert_eq!(
            present.iter().copied().collect::<Vec<_>>(),
            (start..log.end_offset().0).collect::<Vec<_>>()
        );
        assert_nothing_else(&log);
        assert_usable(&log);
    });
}

#[test]
fn checkpoint_interrupted_at_any_write_is_the_old_one_or_the_new_one() {
    let data_dir = Path::new(DATA);
    let prepare = || {
        let disk = MemDisk::new();
        disk.create_dir_all(data_dir).unwrap();
        dir::write_offsets(&disk, data_dir, dir::RECOVERY_POINTS, &checkpoint_at(Offset(1))).unwrap();
        disk
    };
    let scenario = |disk: &MemDisk| {
        let written = (2..5).take_while(|at| {
            dir::write_offsets(disk, data_dir, dir::RECOVERY_POINTS, &checkpoint_at(Offset(*at))).is_ok()
        });
        1 + written.count() as i64
    };
    crash_everywhere(prepare, scenario, |crash, written| {
        let read =
            dir::read_offsets(&crash.disk, data_dir, dir::RECOVERY_POINTS).unwrap().unwrap_or_default();
        let one_more = Offset(written + 1);
        assert!(
            read == checkpoint_at(Offset(*written)) || read == checkpoint_at(one_more),
            "{crash:?} {read:?}"
        );
    });
}

/// Builds the record at `offset` in the log of a new leader, from which the follower's log has diverged.
fn mk_other(offset: i64) -> RecordBatch {
    let mut builder = BatchBuilder::default();
    let value = format!("of the leader {offset:0100}");
    builder.push(NewRecord {
        timestamp: Timestamp(NOW),
        value: Some(value.as_bytes()),
        ..NewRecord::default()
    });
    builder.build()
}

/// The progress of a follower that truncates its log.
#[derive(Debug, Clone, Copy)]
struct FollowerProgress {
    /// Records from this offset on may be truncated. If `is_sure` is true, they must be truncated.
    truncated_to: i64,
    is_sure: bool,
    /// Records below this offset survive any crash, unless they may be truncated.
    flushed: i64,
    /// End of the records of the other leader.
    end: i64,
}

/// Truncates to `to`, stores the recovery point, and appends the new leader's records.
fn follow_another(disk: &MemDisk, to: i64, progress: &mut FollowerProgress) -> Result<(), StorageError> {
    let data_dir = Path::new(DATA);
    let log = try_open(disk, LogOpenOptions::default())?;
    log.checkpoint()?;
    progress.flushed = RECORDS;
    dir::write_offsets(disk, data_dir, dir::RECOVERY_POINTS, &checkpoint_at(log.recovery_point()))?;
    progress.truncated_to = to;
    if to > 0 {
        log.truncate_to(Offset(to))?
    } else {
        log.truncate_fully(Offset(0)).map(|()| true)?
    };
    dir::write_offsets(disk, data_dir, dir::RECOVERY_POINTS, &checkpoint_at(log.recovery_point()))?;
    (progress.is_sure, progress.end) = (true, to);
    for offset in to..to + 7 {
        append(&log, &mk_other(offset), 3)?;
        progress.end = offset + 1;
    }
    log.close()
}

#[test]
fn truncation_interrupted_at_any_write_leaves_the_old_log_or_the_new_one() {
    for to in [RECORDS - 1, RECORDS / 2, 1, 0] {
        let scenario = |disk: &MemDisk| {
            let mut progress =
                FollowerProgress { truncated_to: RECORDS, is_sure: false, flushed: RECORDS - 3, end: 0 };
            let _ = follow_another(disk, to, &mut progress);
            progress
        };
        crash_everywhere(mk_disk, scenario, |crash, progress| {
            let log = open(&crash.disk, options_after(crash));
            let context = || format!("to {to} step {} {:?} {progress:?}", crash.step, crash.survival);
            let records = records_of(&batches_of(&log));
            let present: Vec<i64> = records.iter().map(|record| record.offset.0).collect();
            assert_eq!(present, (0..log.end_offset().0).collect::<Vec<_>>(), "{}", context());
            let is_old = |record: &milena_protocol::records::Record| record.key.is_some();
            let old = records.iter().take_while(|record| is_old(record)).count() as i64;
            assert!(old >= progress.truncated_to.min(progress.flushed), "{}: {old}", context());
            assert!(!progress.is_sure || old <= progress.truncated_to, "{}: {old}", context());
            let others = &records[usize::try_from(old).unwrap()..];
            assert!(!others.iter().any(is_old), "{}", context());
            assert!(others.is_empty() || old == progress.truncated_to, "{}", context());
            if crash.is_process_crash() {
                assert!(log.end_offset().0 >= progress.end, "{}", context());
            }
            let first_other = (!others.is_empty()).then_some(old);
            let began =
                log.epochs().iter().find(|start| start.epoch.0 == 3).map(|start| start.start_offset.0);
            assert_eq!(began, first_other, "{}: {:?}", context(), log.epochs());
            let end = log.end_offset();
            append(&log, &mk_other(end.0), 4).unwrap();
            assert_eq!(records_of(&batches_of(&log)).len() as i64, end.0 + 1, "{}", context());
            for (index, record) in records.iter().enumerate() {
                let found = log.offset_for_timestamp(record.timestamp, end).unwrap().unwrap();
                assert!(found.offset.0 <= index as i64, "{}", context());
            }
        });
    }
}
