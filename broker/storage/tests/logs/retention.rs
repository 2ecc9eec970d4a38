//! Which segments retention deletes.

use milena_protocol::records::BatchHeader;
use milena_protocol::{Offset, ProducerEpoch, ProducerId, Timestamp};
use milena_storage::{
    Call, Disk, Log, LogConfig, LogOpenOptions, Marker, MemDisk, ProducerEntry, ProducerState, Survival,
};
use rustix::io::Errno;

use crate::expiry::{Expire as _, limits};
use crate::support::{append, files, mk_config, mk_disk, mk_plain, open, overwrite, segment_file};

const NOW: Timestamp = Timestamp(1_000);
const SEGMENT_BYTES: u64 = 600;

/// Builds a log with one full segment of six records for each timestamp.
fn mk_log(disk: &MemDisk, timestamps: &[i64]) -> Log {
    let log = open(disk, LogOpenOptions::default());
    for timestamp in timestamps.iter().flat_map(|timestamp| [*timestamp; 6]) {
        append(&log, &mk_plain(timestamp), 0).unwrap();
    }
    log
}

fn start_after(log: &Log, retention: milena_core::retention::Limits, high_watermark: i64) -> i64 {
    log.roll_if_expired(NOW, retention, Offset(high_watermark), &Vec::new()).unwrap();
    log.delete_old(NOW, retention, Offset(high_watermark)).unwrap();
    log.start_offset().0
}

#[test]
fn size_deletes_first_and_age_deletes_from_the_rest() {
    let (age, all) = (Some(100), 24);
    let cases = [
        ([1, 1, 900, 900], age, Some(2 * SEGMENT_BYTES), all, 12),
        ([1, 1, 900, 900], age, Some(SEGMENT_BYTES + 1), all, 12),
        ([1, 1, 900, 900], age, Some(SEGMENT_BYTES), all, 18),
        ([900, 899, 900, 1], age, Some(3 * SEGMENT_BYTES), all, 12),
        ([900, 1, 1, 1], age, None, all, 0),
        ([1, 1, 1, 1], None, Some(4 * SEGMENT_BYTES), all, 0),
        ([1, 1, 1, 1], age, None, all, 24),
        ([900; 4], None, Some(0), all, 24),
        ([1, 1, 1, 1], age, None, 23, 18),
        ([1, 1, 1, 1], age, Some(0), 12, 12),
        ([1, 1, 1, 1], age, Some(0), 11, 6),
    ];
    for (timestamps, age_ms_max, bytes_max, high_watermark, start) in cases {
        let (disk, retention) = (MemDisk::new(), limits(age_ms_max, bytes_max));
        let log = mk_log(&disk, &timestamps);
        for _ in 0..2 {
            assert_eq!(start_after(&log, retention, high_watermark), start, "{timestamps:?} {retention:?}");
        }
        assert_eq!(log.segment_count() as i64, (4 - start / 6).max(1));
        assert_eq!(files(&disk, ".log").len(), log.segment_count());
    }
}

#[test]
fn retention_works_without_space_for_a_snapshot_or_a_rename() {
    let disk = MemDisk::new();
    let log = mk_log(&disk, &[1, 1]);
    disk.inject_error(Call::Rename, Some(28));
    assert_eq!(start_after(&log, limits(Some(1), None), 12), 12);
    assert_eq!((files(&disk, ".log").len(), log.is_closed()), (1, false));
}

#[test]
fn snapshots_are_removed_with_their_segments() {
    let disk = MemDisk::new();
    let log = open(&disk, LogOpenOptions::default());
    for _ in 0..3 {
        for _ in 0..6 {
            append(&log, &mk_plain(1), 0).unwrap();
            log.write_snapshot(&Vec::new()).unwrap();
        }
    }
    assert_eq!(files(&disk, ".snapshot").len(), 3);
    log.advance_start(Offset(13)).unwrap();
    assert_eq!(files(&disk, ".snapshot").len(), 2);
    log.truncate_to(Offset(15)).unwrap();
    assert_eq!(log.replay(&mut ()).unwrap(), Offset(12));
}

#[test]
fn snapshot_of_a_roll_at_the_recovery_point_survives_a_power_loss() {
    let disk = MemDisk::new();
    let log = mk_log(&disk, &[1]);
    log.checkpoint().unwrap();
    assert_eq!(start_after(&log, limits(Some(1), None), 6), 6);
    let (path, after) = (segment_file(6, "snapshot"), disk.crash(Survival::None));
    assert_eq!(after.read(&path).unwrap(), disk.read(&path).unwrap());
}

#[test]
fn sweep_for_a_full_disk_does_not_wait_for_the_delay() {
    let disk = MemDisk::new();
    let log = mk_log(&disk, &[1, 900]);
    log.set_config(LogConfig { file_delete_delay_ms: 60_000, ..mk_config() });
    start_after(&log, limits(Some(100), None), 12);
    log.sweep(NOW).unwrap();
    assert!(!files(&disk, ".deleted").is_empty());
    log.sweep_now().unwrap();
    assert!(files(&disk, ".deleted").is_empty());
}

#[test]
fn failed_call_other_than_a_full_disk_is_not_worked_around() {
    let retention = limits(Some(1), None);
    let disk = MemDisk::new();
    let log = mk_log(&disk, &[1, 1]);
    disk.inject_error(Call::Rename, Some(24));
    assert!(
        log.roll_if_expired(NOW, retention, Offset(12), &Vec::new()).is_err_and(|it| it.is_out_of_files())
    );
    assert!(log.delete_old(NOW, retention, Offset(12)).is_err() && log.is_closed());
    assert_eq!(files(&disk, ".log").len(), 2);
}

#[test]
fn headers_are_visited_from_an_offset_on() {
    let (log, mut bases) = (mk_log(&MemDisk::new(), &[1, 1]), Vec::new());
    log.headers_from(Offset(4), |header| bases.push(header.base_offset.0)).unwrap();
    assert_eq!(bases, Vec::from_iter(4..12));
}

#[test]
fn start_moves_up_to_the_end_and_no_further() {
    let log = mk_log(&MemDisk::new(), &[1]);
    assert!(log.advance_start(Offset(7)).is_err());
    log.advance_start(Offset(6)).unwrap();
    assert_eq!(log.start_offset(), Offset(6));
}

#[test]
fn segment_below_the_start_is_kept_until_retention_runs() {
    let log = mk_log(&MemDisk::new(), &[1, 1, 1]);
    log.advance_start_keeping(Offset(12), Offset(6)).unwrap();
    assert_eq!((log.start_offset(), log.segment_count()), (Offset(12), 2));
    assert_eq!(log.delete_old(NOW, limits(None, None), Offset(6)).unwrap(), 0);
    assert_eq!(log.delete_old(NOW, limits(None, None), Offset(18)).unwrap(), 1);
}

/// Collects the base offsets of the batches that a replay applies.
struct Replayed(Vec<i64>);

impl ProducerState for Replayed {
    fn snapshot(&self) -> Option<Vec<ProducerEntry>> {
        Some(Vec::new())
    }

    fn restore(&mut self, _: Vec<ProducerEntry>) {}

    fn apply(&mut self, header: &BatchHeader, _: Option<Marker>) {
        self.0.push(header.base_offset.0);
    }
}

#[test]
fn missing_and_damaged_snapshots_are_rebuilt_from_the_previous_one() {
    let disk = mk_disk(20);
    disk.sync_all("/".as_ref()).unwrap();
    overwrite(&disk, &segment_file(18, "snapshot"), 0, &[0; 4]);
    let log = open(&disk, LogOpenOptions { recovery_point: Some(Offset(6)), ..LogOpenOptions::default() });
    assert_eq!(log.unsynced_base_offsets(), [Offset(12), Offset(18)]);
    for (base_offset, expected) in [(12, 0..12), (18, 12..18), (18, 0..0)] {
        let mut replayed = Replayed(Vec::new());
        log.repair_snapshot(Offset(base_offset), &mut replayed).unwrap();
        assert_eq!(replayed.0, Vec::from_iter(expected));
    }
    log.flush().unwrap();
    let after = open(&disk.crash(Survival::None), LogOpenOptions::default());
    assert_eq!(after.replay(&mut ()).unwrap(), Offset(18));
}

#[test]
fn log_lacks_a_snapshot_from_a_deletion_until_one_is_durable() {
    let log = mk_log(&MemDisk::new(), &[1, 1]);
    assert!(!log.lacks_snapshot());
    log.advance_start(Offset(6)).unwrap();
    log.write_snapshot(&Vec::new()).unwrap();
    assert!(log.lacks_snapshot());
    log.checkpoint().unwrap();
    assert!(!log.lacks_snapshot());
}

#[test]
fn checkpoint_syncs_the_name_of_a_new_snapshot() {
    let disk = MemDisk::new();
    let log = mk_log(&disk, &[1]);
    log.checkpoint().unwrap();
    disk.inject_error(Call::OpenDir, Some(Errno::MFILE.raw_os_error()));
    log.checkpoint().unwrap();
    log.write_snapshot(&Vec::new()).unwrap();
    log.checkpoint().unwrap_err();
}

#[test]
fn snapshot_whose_name_cannot_be_synced_does_not_outlive_a_truncation() {
    let disk = MemDisk::new();
    let log = mk_log(&disk, &[1, 1]);
    log.advance_start(Offset(6)).unwrap();
    log.checkpoint().unwrap();
    let producer = ProducerEntry {
        producer_id: ProducerId(1),
        epoch: ProducerEpoch(0),
        last_sequence: 0,
        last_offset: Offset(11),
        offset_delta: 0,
        timestamp: NOW,
        coordinator_epoch: -1,
        transaction_start: Offset(-1),
    };
    disk.inject_error(Call::OpenDir, Some(Errno::MFILE.raw_os_error()));
    log.write_snapshot(&vec![producer]).unwrap_err();
    disk.inject_error(Call::OpenDir, None);
    log.truncate_to(Offset(9)).unwrap();
    assert!(files(&disk, ".snapshot").is_empty());
}
