//! Tests of the WAL on a disk that loses unsynced writes.

use milena_protocol::records::{BatchBuilder, NewRecord};
use milena_protocol::{LeaderEpoch, Offset, Timestamp, Uuid};
use rustix::io::Errno;

use super::*;
use crate::disk::crash_everywhere;
use crate::{AssignedBatch, Call, FsDisk, LogConfig, LogOpenOptions, MemDisk, Survival};

const DIR: &str = "/data";
const FILE: &str = "/data/.milena_journal";
const RESERVE: &str = "/data/.milena_journal_reserve";
const NAMES: [&str; 2] = ["a-0", "b-0"];
/// A half holds about five entries.
const SIZE_BYTES: usize = 1_200;

fn open(disk: &MemDisk, name: &str) -> Result<Arc<Log>, StorageError> {
    let config = LogConfig { segment_bytes: 1_000, ..LogConfig::default() };
    Log::open(Arc::new(disk.clone()), &Path::new(DIR).join(name), config, LogOpenOptions::default())
        .map(Arc::new)
}

/// Appends one record, which `stamp` identifies.
fn append(log: &Log, stamp: i64) -> Result<(), StorageError> {
    let mut builder = BatchBuilder::default();
    builder.push(NewRecord { timestamp: Timestamp(stamp), ..NewRecord::default() });
    let batch = builder.build();
    let assigned =
        AssignedBatch { batch: &batch, base_offset: log.end_offset(), leader_epoch: LeaderEpoch(0) };
    log.append(&[assigned], Timestamp(0)).map(drop)
}

/// Appends a record to each log and makes it durable. Returns whether the WAL took all records.
fn commit(wal: &Wal, logs: &[Arc<Log>], stamp: i64) -> Result<bool, StorageError> {
    logs.iter().try_for_each(|log| append(log, stamp))?;
    let are_durable = wal.commit(logs)?;
    for (log, _) in logs.iter().zip(&are_durable).filter(|(_, is_durable)| !**is_durable) {
        log.flush_and_join_wal()?;
    }
    Ok(!are_durable.contains(&false))
}

/// Returns two logs with the records 0 to 3. Record 3 is durable only in the WAL.
fn mk_in_wal() -> (MemDisk, Wal, [Arc<Log>; 2]) {
    let (disk, wal) = (MemDisk::new(), Wal::new(Path::new(DIR), SIZE_BYTES));
    let logs = NAMES.map(|name| open(&disk, name).unwrap());
    for stamp in 0..4 {
        wal.maintain().unwrap();
        assert_eq!(commit(&wal, &logs, stamp).unwrap(), stamp == 3);
    }
    (disk, wal, logs)
}

fn recovered(disk: &MemDisk, name: &str) -> Vec<i64> {
    Wal::replay(disk, Path::new(DIR)).unwrap();
    let mut stamps = Vec::new();
    open(disk, name).unwrap().headers_from(Offset(0), |header| stamps.push(header.max_timestamp.0)).unwrap();
    stamps
}

fn after_power_loss(disk: &MemDisk) -> Vec<i64> {
    recovered(&disk.crash(Survival::None), NAMES[0])
}

#[test]
fn one_write_and_one_sync_commit_all_logs() {
    let (disk, wal, logs) = mk_in_wal();
    logs.iter().for_each(|log| append(log, 4).unwrap());
    let before = disk.changes();
    assert_eq!(wal.commit(&logs).unwrap(), [true, true]);
    assert_eq!((disk.changes() - before, logs[1].durable_end()), (2, Offset(5)));
    assert_eq!(after_power_loss(&disk), [0, 1, 2, 3, 4]);
}

#[test]
fn replay_keeps_the_modification_time_of_an_intact_segment() {
    for (stored, is_kept) in [("batch", true), ("bat", false)] {
        let (dir, written_at) = (tempfile::tempdir().unwrap(), Timestamp(77_000));
        let (log_dir, mut wal) = (dir.path().join(NAMES[0]), Vec::new());
        let token = Token { base_offset: Offset(0), id: Uuid::from_u128(1) };
        Entry { log_name: NAMES[0], token, position: 0, batches: b"batch" }.encode(&mut wal);
        wal.resize(SIZE_BYTES, 0);
        let write = |path: &Path, bytes: &[u8]| {
            let file = FsDisk.open(path, Open::Create).unwrap();
            file.write_all_at(&[bytes], 0).unwrap();
            file
        };
        FsDisk.create_dir_all(&log_dir).unwrap();
        write(&dir.path().join(WAL_FILE), &wal);
        write(&token.path(&log_dir), &[]);
        let segment = write(&log_dir.join("00000000000000000000.log"), stored.as_bytes());
        segment.set_modified(written_at).unwrap();
        Wal::replay(&FsDisk, dir.path()).unwrap();
        assert_eq!(segment.modified().unwrap() == Some(written_at), is_kept);
    }
}

#[test]
fn segment_syncs_are_spread_and_end_before_their_half_is_reused() {
    let (disk, wal) = (MemDisk::new(), Wal::new(Path::new(DIR), 4 * SIZE_BYTES));
    let names = ["a-0", "b-0", "c-0", "d-0"];
    let logs = names.map(|name| open(&disk, name).unwrap());
    for stamp in 0..3 {
        commit(&wal, &logs, stamp).unwrap();
        wal.maintain().unwrap();
    }
    let mut syncs = Vec::new();
    for stamp in 3..14 {
        for (log, name) in logs.chunks(1).zip(names) {
            assert!(commit(&wal, log, stamp).unwrap());
            let before = wal.state().previous.len();
            wal.maintain().unwrap();
            syncs.push(before - wal.state().previous.len());
            assert_eq!(recovered(&disk.crash(Survival::None), name), Vec::from_iter(0..=stamp));
        }
    }
    assert!(syncs.iter().max() == Some(&1) && syncs.iter().sum::<usize>() >= 2 * logs.len(), "{syncs:?}");
}

#[test]
fn committed_records_survive_a_crash_anywhere_in_reuse_truncation_and_roll() {
    let run = |disk: &MemDisk, committed: &mut Vec<i64>| -> Result<(), StorageError> {
        let wal = Wal::new(Path::new(DIR), SIZE_BYTES);
        let logs = [open(disk, NAMES[0])?, open(disk, NAMES[1])?];
        for stamp in 0..24 {
            if stamp == 10 {
                committed.truncate(8);
                logs.iter().try_for_each(|log| log.truncate_to(Offset(8)).map(drop))?;
            }
            commit(&wal, &logs, stamp)?;
            committed.push(stamp);
            wal.maintain()?;
        }
        Ok(())
    };
    let scenario = |disk: &MemDisk| {
        let mut committed = Vec::new();
        run(disk, &mut committed).ok();
        committed
    };
    crash_everywhere(MemDisk::new, scenario, |crash, committed| {
        for name in NAMES {
            let found = recovered(&crash.disk, name);
            assert!(found.starts_with(committed) && found.is_sorted(), "step {}: {found:?}", crash.step);
        }
    });
}

#[test]
fn replay_after_a_kill_or_a_power_loss_survives_a_crash_anywhere() {
    for is_killed in [true, false] {
        let prepare = || if is_killed { mk_in_wal().0 } else { mk_in_wal().0.crash(Survival::None) };
        let start =
            |disk: &MemDisk| Wal::replay(disk, Path::new(DIR)).and_then(|()| open(disk, NAMES[0])).is_ok();
        crash_everywhere(prepare, start, |crash, _| {
            assert_eq!(recovered(&crash.disk, NAMES[0]), [0, 1, 2, 3])
        });
    }
}

#[test]
fn replay_releases_reserved_space_before_its_first_write() {
    let disk = mk_in_wal().0.crash(Survival::None);
    assert_eq!(disk.read(Path::new(RESERVE)).unwrap().len(), SIZE_BYTES);
    disk.inject_error(Call::Write, Some(Errno::NOSPC.raw_os_error()));
    assert!(Wal::replay(&disk, Path::new(DIR)).unwrap_err().is_full());
    assert!(disk.read(Path::new(RESERVE)).is_err());
    disk.inject_error(Call::Write, None);
    assert_eq!(recovered(&disk, NAMES[0]), [0, 1, 2, 3]);
}

#[test]
fn offline_log_keeps_its_records_when_it_is_reopened_or_the_wal_is_reused() {
    for reopens in [true, false] {
        let (disk, wal, [offline, other]) = mk_in_wal();
        offline.abandon();
        drop(offline);
        if reopens {
            open(&disk, NAMES[0]).unwrap();
        } else {
            for stamp in 4..14 {
                assert!(commit(&wal, std::slice::from_ref(&other), stamp).unwrap());
                wal.maintain().unwrap();
            }
        }
        assert_eq!(after_power_loss(&disk), [0, 1, 2, 3]);
    }
}

#[test]
fn entries_do_not_apply_to_a_new_log_with_the_same_name() {
    let (disk, _wal, logs) = mk_in_wal();
    disk.rename(logs[0].dir(), Path::new("/data/a-0.0-delete")).unwrap();
    let log = open(&disk, NAMES[0]).unwrap();
    (10..13).for_each(|stamp| append(&log, stamp).unwrap());
    log.flush().unwrap();
    assert_eq!(after_power_loss(&disk), [10, 11, 12]);
}

#[test]
fn entries_do_not_apply_after_another_broker_has_removed_the_deleted_files() {
    let (disk, _wal, logs) = mk_in_wal();
    for entry in disk.list(logs[0].dir()).unwrap().iter().filter(|entry| entry.name.ends_with(".deleted")) {
        disk.remove_file(&logs[0].dir().join(&entry.name)).unwrap();
    }
    assert_eq!(after_power_loss(&disk), [0, 1, 2]);
}

#[test]
fn flushed_log_does_not_need_the_wal() {
    let (disk, wal, logs) = mk_in_wal();
    logs[0].flush().unwrap();
    wal.remove().unwrap();
    assert!(disk.read(Path::new(FILE)).is_err() && disk.read(Path::new(RESERVE)).is_err());
    assert_eq!(after_power_loss(&disk), [0, 1, 2, 3]);
}

#[test]
fn large_appends_and_a_full_wal_need_direct_syncs() {
    let (disk, wal, logs) = mk_in_wal();
    assert!(!(4..9).all(|stamp| commit(&wal, &logs, stamp).unwrap()));
    assert!(wal.needs_maintenance());
    assert_eq!(after_power_loss(&disk).len() as i64, logs[0].end_offset().0);
    let (_, wal, logs) = mk_in_wal();
    (4..10).for_each(|stamp| append(&logs[0], stamp).unwrap());
    assert_eq!(wal.commit(&logs).unwrap(), [false, true]);
}

#[test]
fn wal_continues_after_a_full_disk_and_stops_after_a_failed_sync() {
    for (call, errno, continues) in [(Call::Write, Errno::NOSPC, true), (Call::Sync, Errno::IO, false)] {
        let (disk, wal, logs) = mk_in_wal();
        append(&logs[0], 4).unwrap();
        disk.inject_error(call, Some(errno.raw_os_error()));
        wal.commit(&logs).unwrap_err();
        assert_eq!(logs[0].durable_end(), Offset(4));
        disk.inject_error(call, None);
        assert_eq!(commit(&wal, &logs, 5).unwrap(), continues);
        assert_eq!(after_power_loss(&disk), [0, 1, 2, 3, 4, 5]);
    }
}

#[test]
fn wal_leaves_the_last_free_space_to_the_records() {
    let (disk, wal) = (MemDisk::new(), Wal::new(Path::new(DIR), 64 << 10));
    let logs = [open(&disk, NAMES[0]).unwrap()];
    (0..3).for_each(|stamp| assert!(!commit(&wal, &logs, stamp).unwrap()));
    disk.set_usable_bytes(128 << 10);
    assert!(wal.maintain().unwrap_err().is_full());
    assert!(!commit(&wal, &logs, 3).unwrap());
    assert_eq!(after_power_loss(&disk), [0, 1, 2, 3]);
    disk.set_usable_bytes(512 << 10);
    wal.maintain().unwrap();
    assert!(commit(&wal, &logs, 4).unwrap());
}

#[test]
fn damaged_wal_adds_no_wrong_record() {
    let (disk, ..) = mk_in_wal();
    for position in 0..SIZE_BYTES as u64 / 4 {
        let disk = disk.crash(Survival::None);
        disk.open(Path::new(FILE), Open::Existing).unwrap().write_all_at(&[&[0xfe]], position).unwrap();
        let found = recovered(&disk, NAMES[0]);
        assert!(found == [0, 1, 2] || found == [0, 1, 2, 3], "byte {position}: {found:?}");
    }
}

#[test]
fn entry_with_a_name_outside_the_directory_is_invalid() {
    for (log_name, is_valid) in
        [("a-0", true), ("../a-0", false), ("/a-0", false), ("..", false), ("", false)]
    {
        let token = Token { base_offset: Offset(7), id: Uuid::max() };
        let (entry, mut bytes) = (Entry { log_name, token, position: 9, batches: b"x" }, Vec::new());
        entry.encode(&mut bytes);
        assert_eq!(Entry::decode(&mut bytes.as_slice()), is_valid.then_some(entry));
    }
}
