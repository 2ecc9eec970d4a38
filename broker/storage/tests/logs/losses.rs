//! Tests how recovery distinguishes the partial write of a killed process from damage that destroyed batches.

use std::path::Path;
use std::sync::Arc;

use milena_protocol::records::{BatchBuilder, NewRecord, RecordBatch};
use milena_protocol::{LeaderEpoch, Offset};
use milena_storage::disk::{Crash, crash_everywhere};
use milena_storage::{Disk, Log, LogConfig, LogOpenOptions, MemDisk, Open, Survival};

use crate::support::{LOG_DIR, append, mk_config, mk_disk, open, overwrite, segment_file};

const NO_SPACE: i32 = 28;

const MIB: u64 = 1 << 20;

fn after_kill() -> LogOpenOptions {
    LogOpenOptions { has_kept_writes: true, ..LogOpenOptions::default() }
}

fn resize(disk: &MemDisk, bytes: u64) {
    disk.open(&segment_file(0, "log"), Open::Existing).unwrap().set_len(bytes).unwrap();
}

fn change(disk: &MemDisk, position: u64, bytes: &[u8]) {
    overwrite(disk, &segment_file(0, "log"), position, bytes);
}

fn mk_batch(value: &[u8]) -> RecordBatch {
    let mut builder = BatchBuilder::default();
    builder.push(NewRecord { value: Some(value), ..NewRecord::default() });
    builder.build()
}

fn open_large(disk: &MemDisk) -> Log {
    Log::open(Arc::new(disk.clone()), LOG_DIR.as_ref(), LogConfig::default(), after_kill()).unwrap()
}

#[test]
fn only_a_partial_last_batch_is_no_loss() {
    type Damage = fn(&MemDisk);
    let cases: [(&str, Damage, bool); 12] = [
        ("partial header", |disk| resize(disk, 205), false),
        ("partial records", |disk| resize(disk, 290), false),
        ("partial write to a preallocated file", |disk| [290, 600].map(|it| resize(disk, it))[0], false),
        ("changed byte in the last batch", |disk| change(disk, 290, b"?"), true),
        ("length of the last batch", |disk| change(disk, 209, b"?"), true),
        ("zeros in place of the last batch", |disk| change(disk, 200, &[0; 100]), true),
        ("zeros of a preallocated file", |disk| resize(disk, 600), false),
        ("changed byte in a preallocated file", |disk| (resize(disk, 600), change(disk, 280, b"?")).0, true),
        ("changed magic of the last batch", |disk| change(disk, 216, b"?"), true),
        ("changed base offset of the last batch", |disk| change(disk, 200, b"?"), true),
        ("length that reaches beyond later batches", |disk| change(disk, 109, b"?"), true),
        (
            "partial batch before a later segment",
            |disk| (resize(disk, 290), overwrite(disk, &segment_file(3, "log"), 0, b"")).0,
            true,
        ),
    ];
    for (name, damage, is_loss) in cases {
        let disk = mk_disk(3);
        damage(&disk);
        assert!(
            !open(&disk.crash(Survival::All), LogOpenOptions::default()).has_lost_batches(),
            "{name}: power loss"
        );
        let log = open(&disk, after_kill());
        assert_eq!((log.repair().is_some(), log.has_lost_batches()), (true, is_loss), "{name}");
    }
}

#[test]
fn loss_is_reported_after_an_interrupted_recovery_until_it_is_cleared() {
    let damaged = mk_disk(14);
    change(&damaged, 290, b"?");
    damaged.sync_all(LOG_DIR.as_ref()).unwrap();
    let recover =
        |disk: &MemDisk| drop(Log::open(Arc::new(disk.clone()), LOG_DIR.as_ref(), mk_config(), after_kill()));
    let check = |crash: &Crash, (): &()| {
        let log = open(&crash.disk, after_kill());
        assert_eq!((log.end_offset(), log.has_lost_batches()), (Offset(2), true));
        log.clear_lost_batches().unwrap();
        assert!(!log.has_lost_batches() && !open(&crash.disk, after_kill()).has_lost_batches());
    };
    crash_everywhere(|| damaged.crash(Survival::All), recover, check);
}

#[test]
fn large_batch_is_checked_like_a_small_one() {
    let disk = MemDisk::new();
    let (log, batch) = (open_large(&disk), mk_batch(&vec![7; 5 << 19]));
    (0..2).for_each(|_| assert!(append(&log, &batch, 0).is_ok()));
    assert_eq!(open_large(&disk.crash(Survival::All)).end_offset(), Offset(2));
    change(&disk, 4 * MIB, b"?");
    assert_eq!(open_large(&disk).end_offset(), Offset(1));
}

#[test]
fn records_that_look_like_headers_do_not_make_recovery_read_without_a_limit() {
    let mut header = mk_batch(b"").stamped(Offset(5), LeaderEpoch(0)).bytes().to_vec();
    header[8..12].copy_from_slice(&(8_i32 << 20).to_be_bytes());
    let disk = MemDisk::new();
    append(&open_large(&disk), &mk_batch(&header.repeat(1_000)), 0).unwrap();
    [60_000, 9 * MIB].into_iter().for_each(|bytes| resize(&disk, bytes));
    let disk = disk.crash(Survival::All);
    assert_eq!(open_large(&disk).end_offset(), Offset(0));
    assert!(disk.bytes_read() < 400 * MIB, "{} bytes", disk.bytes_read());
}

#[test]
fn partial_write_of_binary_records_is_no_loss() {
    let legacy_header = [&5_i64.to_be_bytes()[..], &100_000_i32.to_be_bytes(), &[0; 14]].concat();
    let disk = MemDisk::new();
    append(&open_large(&disk), &mk_batch(&legacy_header.repeat(12_000)), 0).unwrap();
    resize(&disk, 300_000);
    assert!(!open_large(&disk).has_lost_batches());
}

#[test]
fn after_a_power_loss_the_unsynced_batches_decide_the_epochs() {
    // The file is from before a truncation, or from after one that was undone.
    for (stored, batch_epochs) in
        [("0 0\n3 2\n", [0, 2, 2]), ("0 0\n3 1\n", [0, 0, 0]), ("0 0\n3 5\n", [0, 2, 2])]
    {
        let disk = MemDisk::new();
        let log = open(&disk, LogOpenOptions::default());
        batch_epochs.into_iter().for_each(|epoch| assert!(append(&log, &mk_batch(b""), epoch).is_ok()));
        let file = Path::new(LOG_DIR).join("leader-epoch-checkpoint");
        disk.replace(&file, format!("0\n2\n{stored}").as_bytes(), true).unwrap();
        assert_eq!(open(&disk, LogOpenOptions::default()).epochs(), log.epochs());
        let after_a_kill = LogOpenOptions { has_kept_writes: true, ..LogOpenOptions::default() };
        assert_eq!(open(&disk, after_a_kill).epochs(), log.epochs());
    }
}

#[test]
fn full_disk_keeps_an_epoch_file_whose_last_epoch_has_no_batch() {
    let disk = MemDisk::new();
    let log = open(&disk, LogOpenOptions::default());
    append(&log, &mk_batch(b""), 0).unwrap();
    let (file, stored) = (Path::new(LOG_DIR).join("leader-epoch-checkpoint"), b"0\n2\n0 0\n3 1\n");
    disk.replace(&file, stored, true).unwrap();
    disk.inject_error(milena_storage::Call::Rename, Some(NO_SPACE));
    assert_eq!(open(&disk, LogOpenOptions::default()).epochs(), log.epochs());
    assert_eq!(disk.read(&file).unwrap(), stored);
}

#[test]
fn damaged_epoch_of_a_batch_does_not_change_the_durable_epochs() {
    let disk = MemDisk::new();
    let log = open(&disk, LogOpenOptions::default());
    [0, 3, 5, 5].into_iter().for_each(|epoch| assert!(append(&log, &mk_batch(&[7; 32]), epoch).is_ok()));
    // No CRC covers the epoch, which ends at byte 15 of a batch.
    change(&disk, 315, &[1]);
    let options = LogOpenOptions { recovery_point: Some(Offset(3)), ..LogOpenOptions::default() };
    assert_eq!(open(&disk, options).epochs(), log.epochs());
}

#[test]
fn epoch_that_damage_has_raised_does_not_become_an_epoch_of_the_log() {
    let cases = [(after_kill(), true), (LogOpenOptions::default(), true), (after_kill(), false)];
    for ((options, has_file), batch) in cases.into_iter().flat_map(|it| [(it, 0), (it, 2), (it, 3)]) {
        let disk = MemDisk::new();
        let log = open(&disk, LogOpenOptions::default());
        for epoch in [0, 0, 3, 3, 3] {
            append(&log, &mk_batch(&[7; 32]), epoch).unwrap();
        }
        change(&disk, batch * 100 + 15, &[67]);
        if !has_file {
            disk.remove_file(&Path::new(LOG_DIR).join("leader-epoch-checkpoint")).unwrap();
        }
        assert_eq!(open(&disk, options).epochs(), log.epochs(), "batch {batch}, {options:?}");
    }
}

#[test]
fn io_error_while_correcting_the_epochs_fails_the_recovery() {
    const IO_ERROR: i32 = 5;
    let disk = mk_disk_with_stored_epoch(1);
    disk.inject_error(milena_storage::Call::Rename, Some(IO_ERROR));
    let opened = Log::open(Arc::new(disk), LOG_DIR.as_ref(), mk_config(), LogOpenOptions::default());
    assert!(opened.is_err_and(|error| error.to_string().contains("leader-epoch-checkpoint")));
}

#[test]
fn stored_epochs_decide_which_batch_is_damaged() {
    for (batch, damaged) in [(2, 67), (4, 67), (2, 4), (3, 4), (3, 0), (3, 1)] {
        let disk = MemDisk::new();
        let log = open(&disk, LogOpenOptions::default());
        for epoch in [0, 0, 3, 3, 3] {
            append(&log, &mk_batch(&[7; 32]), epoch).unwrap();
        }
        change(&disk, batch * 100 + 15, &[damaged]);
        let options = LogOpenOptions { leader_epoch_max: Some(LeaderEpoch(4)), ..LogOpenOptions::default() };
        assert_eq!(open(&disk, options).epochs(), log.epochs(), "batch {batch}, epoch {damaged}");
    }
}

/// A log of three batches of epoch 0, whose file claims that epoch 3 begins at `start_offset`.
fn mk_disk_with_stored_epoch(start_offset: i64) -> MemDisk {
    let (disk, stored) = (mk_disk(3), format!("0\n2\n0 0\n3 {start_offset}\n"));
    disk.replace(&Path::new(LOG_DIR).join("leader-epoch-checkpoint"), stored.as_bytes(), true).unwrap();
    disk
}

#[test]
fn stored_epoch_is_trusted_only_where_no_power_loss_can_have_changed_the_log() {
    let power_loss = LogOpenOptions::default();
    for (options, start_offset, last_epoch) in [
        (after_kill(), 1, 3),
        (after_kill(), 3, 0),
        (LogOpenOptions { clean: true, ..power_loss }, 1, 3),
        (LogOpenOptions { cleaned_to: Some(Offset(2)), ..power_loss }, 1, 3),
        (LogOpenOptions { recovery_point: Some(Offset(2)), ..power_loss }, 1, 3),
        (LogOpenOptions { recovery_point: Some(Offset(2)), ..power_loss }, 2, 0),
    ] {
        let log = open(&mk_disk_with_stored_epoch(start_offset), options);
        assert_eq!(log.last_epoch(), Some(LeaderEpoch(last_epoch)), "{start_offset}, {options:?}");
    }
}

#[test]
fn full_disk_removes_an_epoch_file_that_contradicts_the_batches() {
    let disk = mk_disk_with_stored_epoch(1);
    disk.inject_error(milena_storage::Call::Rename, Some(NO_SPACE));
    for options in [LogOpenOptions::default(), after_kill()] {
        assert_eq!(open(&disk, options).last_epoch(), Some(LeaderEpoch(0)));
    }
}
