//! Logs with a remote part: the log start and the leader epochs after offloads, crashes, a full disk and lost files.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use milena_protocol::records::BatchHeader;
use milena_protocol::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};
use milena_storage::disk::crash_everywhere;
use milena_storage::log::{ProducersAt, Resume};
use milena_storage::{
    Call, Disk as _, EpochStart, Log, LogConfig, LogOpenOptions, Marker, MemDisk, ProducerEntry,
    ProducerState, ReadLimits, StorageError, Survival,
};

use crate::expiry::{Expire as _, limits};
use crate::support::{LOG_DIR, append, mk_config, mk_plain, open, overwrite};

const NOSPC: i32 = 28;
const TOO_MANY_OPEN_FILES: i32 = 24;
const EPOCHS: [(i32, i64); 4] = [(0, 2), (1, 5), (2, 10), (3, 15)];

fn remote_file() -> PathBuf {
    Path::new(LOG_DIR).join(".milena_remote")
}

fn try_open(disk: &MemDisk, checkpoint: Option<i64>) -> Result<Log, StorageError> {
    let options = LogOpenOptions { start_offset: checkpoint.map(Offset), ..LogOpenOptions::default() };
    Log::open(
        Arc::new(disk.clone()),
        Path::new(LOG_DIR),
        LogConfig { is_tiered: true, ..mk_config() },
        options,
    )
}

fn after_power_loss(disk: &MemDisk) -> Log {
    try_open(&disk.crash(Survival::None), None).unwrap()
}

/// A synced log with [`EPOCHS`], the remote part 2..12, and the segments 12..18 and 18..20.
fn mk_tiered() -> (MemDisk, Log) {
    let disk = MemDisk::new();
    let log = try_open(&disk, None).unwrap();
    for offset in 0..20_i32 {
        append(&log, &mk_plain(offset.into()), offset / 5).unwrap();
    }
    log.advance_start(Offset(2)).unwrap();
    log.checkpoint().unwrap();
    assert_eq!(log.offload(Offset(17)).unwrap(), 2);
    (disk, log)
}

fn mk_producers(offset: i64) -> ProducersAt {
    let entry = ProducerEntry {
        producer_id: ProducerId(7),
        epoch: ProducerEpoch(0),
        last_sequence: 0,
        last_offset: Offset(offset - 1),
        offset_delta: 0,
        timestamp: Timestamp(0),
        coordinator_epoch: 0,
        transaction_start: Offset(offset - 1),
    };
    ProducersAt { offset: Offset(offset), entries: vec![entry] }
}

fn mk_resume() -> Resume {
    let epochs = [(0, 0), (1, 5), (6, 30), (7, 40)]
        .map(|(epoch, at)| EpochStart { epoch: LeaderEpoch(epoch), start_offset: Offset(at) });
    Resume { log_start: Offset(8), epochs: epochs.to_vec(), producers: mk_producers(40) }
}

/// The log start, the local start and the log end.
fn offsets(log: &Log) -> (i64, i64, i64) {
    (log.start_offset().0, log.local_start_offset().0, log.end_offset().0)
}

fn epochs(log: &Log) -> Vec<(i32, i64)> {
    log.epochs().iter().map(|it| (it.epoch.0, it.start_offset.0)).collect()
}

#[test]
fn offload_keeps_the_start_and_the_epochs() {
    let (disk, log) = mk_tiered();
    let limits = ReadLimits { end_offset: Offset(20), bytes_max: 1, at_least_one: true };
    let not_tiered = open(&disk.crash(Survival::All), LogOpenOptions::default());
    let high_checkpoint = try_open(&disk.crash(Survival::None), Some(13)).unwrap();
    for log in [log, not_tiered, high_checkpoint] {
        assert_eq!((offsets(&log), epochs(&log)), ((2, 12, 20), EPOCHS.to_vec()));
        assert!(matches!(log.read(Offset(11), limits), Err(StorageError::OutOfRange { .. })));
        assert!(!log.read(Offset(12), limits).unwrap().is_empty());
        assert_eq!([2, 13, 18, 20].map(|at| log.bytes_from(Offset(at)).unwrap()), [800, 700, 200, 0]);
    }
}

#[test]
fn retention_discards_the_remote_part_only_with_a_segment() {
    let (disk, log) = mk_tiered();
    let (now, everything) = (Timestamp(0), limits(None, Some(0)));
    assert_eq!(
        [5, 17, 18, 20].map(|limit| log.expired_end(now, everything, Offset(limit)).unwrap().0),
        [12, 12, 18, 20]
    );
    assert_eq!(log.delete_old(now, limits(None, None), Offset(20)).unwrap(), 0);
    assert_eq!(offsets(&log), (2, 12, 20));
    assert_eq!(log.delete_old(now, everything, Offset(20)).unwrap(), 1);
    assert_eq!(offsets(&after_power_loss(&disk)), (18, 18, 20));
}

#[test]
fn crash_leaves_the_old_or_the_new_start() {
    let scenario = |disk: &MemDisk| {
        let Ok(log) = try_open(disk, None) else { return 2 };
        log.offload(Offset(18)).and_then(|_| log.advance_start(Offset(4))).ok();
        log.start_offset().0
    };
    crash_everywhere(
        || mk_tiered().0,
        scenario,
        |crash, published| {
            let log = try_open(&crash.disk, None).unwrap();
            assert!(
                [*published, 4].contains(&log.start_offset().0) && log.is_start_confirmed(),
                "step {}",
                crash.step
            );
            assert_eq!(epochs(&log)[1..], EPOCHS[1..]);
        },
    );
}

#[test]
fn lost_files_never_raise_the_start() {
    for lost in 0..16_u8 {
        let [is_removed, is_damaged, lacks_epochs, lacks_checkpoint] =
            [1, 2, 4, 8].map(|bit: u8| lost & bit != 0);
        let (disk, log) = mk_tiered();
        log.advance_start(Offset(4)).unwrap();
        if is_removed {
            disk.remove_file(&remote_file()).unwrap();
        }
        if is_damaged {
            overwrite(&disk, &remote_file(), 13, &[9]);
        }
        if lacks_epochs {
            disk.remove_file(&Path::new(LOG_DIR).join("leader-epoch-checkpoint")).unwrap();
        }
        disk.sync_all(Path::new(LOG_DIR)).unwrap();
        let has_file = !is_removed && !is_damaged;
        let start = match (has_file, lacks_checkpoint, lacks_epochs) {
            (true, ..) => 4,
            (_, false, _) => 3,
            (.., false) => 2,
            _ => 0,
        };
        let reopen = || try_open(&disk, (!lacks_checkpoint).then_some(3)).unwrap();
        // The files that one recovery writes must not mislead the next one.
        reopen().close().unwrap();
        let log = reopen();
        assert_eq!((log.start_offset().0, log.is_start_confirmed()), (start, has_file), "case {lost}");
        assert_eq!(log.offload(Offset(18)).unwrap(), usize::from(has_file));
        let has_epochs = has_file || !lacks_epochs;
        assert_eq!(log.confirm_start(Offset(4)).unwrap(), has_epochs);
        assert_eq!(after_power_loss(&disk).is_start_confirmed(), has_epochs);
        assert!(log.confirm_start(Offset(19)).unwrap());
        assert_eq!(after_power_loss(&disk).start_offset().0, if has_epochs { 4 } else { 12 });
    }
}

#[test]
fn file_has_a_fixed_format_and_an_unknown_version_fails_the_open() {
    let (disk, log) = mk_tiered();
    log.advance_start(Offset(16)).unwrap();
    let golden = b"\0\x01\xb6\x23\x80\x3b\0\0\0\0\0\0\0\x10\0\0\0\x03\0\0\0\0\0\0\0\x10";
    assert_eq!(disk.read(&remote_file()).unwrap(), golden);
    overwrite(&disk, &remote_file(), 1, &[2]);
    assert!(matches!(try_open(&disk, None), Err(StorageError::Corrupt { .. })));
}

#[test]
fn full_disk_removes_only_an_outdated_file_until_the_next_sweep() {
    for call in [Call::Write, Call::Rename] {
        let (disk, log) = mk_tiered();
        disk.inject_error(call, Some(NOSPC));
        assert_eq!(log.offload(Offset(18)).unwrap(), 1);
        assert!(after_power_loss(&disk).is_start_confirmed());
        log.advance_start(Offset(4)).unwrap();
        log.sweep_now().unwrap();
        assert!(log.has_pending_deletes() && disk.read(&remote_file()).is_err());
        disk.inject_error(call, None);
        append(&log, &mk_plain(0), 4).unwrap();
        assert!(after_power_loss(&disk).confirm_start(Offset(4)).unwrap());
        log.sweep(Timestamp(0)).unwrap();
        assert!(!log.has_pending_deletes() && after_power_loss(&disk).is_start_confirmed());
    }
}

#[test]
fn start_that_cannot_be_stored_does_not_rise() {
    for (call, closes) in [(Call::Open, false), (Call::OpenDir, true)] {
        let (disk, log) = mk_tiered();
        disk.inject_error(call, Some(TOO_MANY_OPEN_FILES));
        assert!(log.advance_start(Offset(19)).is_err());
        assert_eq!((offsets(&log), log.is_closed()), ((2, 12, 20), closes));
    }
}

#[test]
fn file_is_removed_with_the_remote_part_of_a_log_that_is_not_tiered() {
    let (disk, log) = mk_tiered();
    log.set_config(mk_config());
    log.sweep_now().unwrap();
    assert!(disk.read(&remote_file()).is_ok());
    log.advance_start(Offset(12)).unwrap();
    assert!(disk.read(&remote_file()).is_err() && !log.has_pending_deletes());
}

#[test]
fn truncation_never_raises_the_start() {
    for (start, to, end) in [(2, 13, 13), (2, 12, 12), (2, 11, 2), (2, 1, 1), (16, 13, 13)] {
        let (disk, log) = mk_tiered();
        log.advance_start(Offset(start)).unwrap();
        assert_eq!(log.end_after_truncation(Offset(to)).unwrap().0, end);
        log.truncate_to(Offset(to)).unwrap();
        (0..5).for_each(|_| assert!(append(&log, &mk_plain(0), 9).is_ok()));
        log.flush().unwrap();
        let log = after_power_loss(&disk);
        assert_eq!((log.start_offset().0, log.end_offset().0), (start.min(end), end + 5));
        assert_eq!(epochs(&log).last(), Some(&(9, end)));
    }
}

#[test]
fn recovery_that_lowers_the_start_stores_it() {
    let (disk, log) = mk_tiered();
    append(&log, &mk_plain(0), 3).unwrap();
    log.advance_start(Offset(21)).unwrap();
    let disk = disk.crash(Survival::None);
    append(&try_open(&disk, None).unwrap(), &mk_plain(0), 4).unwrap();
    assert_eq!(offsets(&try_open(&disk, None).unwrap()), (20, 20, 21));
}

fn check_resume(log: &Log, is_complete: bool) {
    let mut producers = Vec::<ProducerEntry>::new();
    log.replay(&mut producers).unwrap();
    if is_complete || log.end_offset() > Offset(20) {
        assert_eq!((offsets(log), epochs(log)), ((8, 40, 40), vec![(1, 8), (6, 30)]));
        assert_eq!(producers, mk_producers(40).entries);
    } else {
        let (start, _, end) = offsets(log);
        assert!([(2, 20), (2, 18), (2, 2), (8, 8)].contains(&(start, end)), "{start}..{end}");
        assert_eq!(epochs(log), if start < end { EPOCHS.to_vec() } else { Vec::new() });
        assert!(producers.is_empty());
    }
    assert!(log.is_start_confirmed());
}

#[test]
fn interrupted_resume_leaves_a_prefix_an_empty_log_or_the_result() {
    let scenario = |disk: &MemDisk| {
        try_open(disk, None)
            .and_then(|log| log.resume(&mk_resume()).map(|()| check_resume(&log, true)))
            .is_ok()
    };
    crash_everywhere(
        || mk_tiered().0,
        scenario,
        |crash, is_complete| {
            check_resume(&try_open(&crash.disk, None).unwrap(), *is_complete);
        },
    );
    let (disk, log) = mk_tiered();
    disk.inject_error(Call::Write, Some(NOSPC));
    assert!(log.resume(&mk_resume()).unwrap_err().is_full() && log.is_closed());
    check_resume(&after_power_loss(&disk), false);
}

#[test]
fn replaced_segments_stay_if_only_the_bucket_has_their_records() {
    let (disk, log) = mk_tiered();
    log.truncate_to_replace(Offset(2), Offset(20), Timestamp(1)).unwrap();
    let epochs = EPOCHS.map(|(epoch, at)| EpochStart { epoch: LeaderEpoch(epoch), start_offset: Offset(at) });
    log.resume(&Resume { log_start: Offset(2), epochs: epochs.to_vec(), producers: mk_producers(18) })
        .unwrap();
    (18..20).for_each(|offset| _ = append(&log, &mk_plain(offset), 3).unwrap());
    let (kept, differs): (Vec<_>, Vec<_>) = log.remove_replaced().unwrap().into_iter().unzip();
    assert_eq!(differs, [false]);
    let names = disk.list(Path::new(LOG_DIR)).unwrap().into_iter().map(|it| Path::new(LOG_DIR).join(it.name));
    assert_eq!(Vec::from_iter(names.filter(|it| it.extension().is_some_and(|it| it == "truncated"))), kept);
    assert!(matches!(&kept[..], [path] if path.to_string_lossy().contains("0012")), "{kept:?}");
}

#[test]
fn invalid_resume_changes_nothing() {
    let (_, log) = mk_tiered();
    for resume in [
        Resume { log_start: Offset(-1), ..mk_resume() },
        Resume { log_start: Offset(41), ..mk_resume() },
        Resume { producers: mk_producers(i64::MAX), ..mk_resume() },
        Resume { epochs: mk_resume().epochs.into_iter().rev().collect(), ..mk_resume() },
    ] {
        assert!(log.resume(&resume).is_err() && !log.is_closed());
        assert_eq!(offsets(&log), (2, 12, 20));
    }
}

/// Adds an entry for each batch.
struct Replayed(Vec<ProducerEntry>);

impl ProducerState for Replayed {
    fn snapshot(&self) -> Option<Vec<ProducerEntry>> {
        Some(self.0.clone())
    }

    fn restore(&mut self, entries: Vec<ProducerEntry>) {
        self.0 = entries;
    }

    fn apply(&mut self, header: &BatchHeader, _: Option<Marker>) {
        self.0.extend(mk_producers(header.next_offset().0).entries);
    }
}

#[test]
fn producers_are_replayed_from_the_later_of_seed_and_snapshot() {
    let (_, log) = mk_tiered();
    log.write_snapshot(&Replayed(Vec::new())).unwrap();
    append(&log, &mk_plain(0), 3).unwrap();
    let replayed = |offset, seed| -> Option<Vec<i64>> {
        let state =
            log.producers_at(Offset(offset), Some(&mk_producers(seed)), &mut Replayed(Vec::new())).ok()?;
        Some(state.entries.iter().map(|it| it.last_offset.0).collect())
    };
    assert_eq!(replayed(19, 17), Some(vec![16, 17, 18]));
    assert_eq!(replayed(14, 11), Some(vec![12, 13]));
    assert_eq!(replayed(14, 15), Some(vec![12, 13]));
    assert_eq!(replayed(21, 20), Some(vec![20]));
    assert_eq!((replayed(11, 11), replayed(22, 20)), (None, None));
}

#[test]
fn restored_log_is_no_newer_than_its_backup_or_its_records() {
    for (timestamp, modified) in [(5, 5), (50, 10), (-1, 10)] {
        let disk = MemDisk::new();
        let log = try_open(&disk, None).unwrap();
        append(&log, &mk_plain(timestamp), 0).unwrap();
        log.finish_restored(Offset::ZERO, &[], Timestamp(10)).unwrap();
        assert_eq!(try_open(&disk, None).unwrap().last_modified().unwrap(), Some(Timestamp(modified)));
    }
}
