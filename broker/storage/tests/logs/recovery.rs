//! The damage that recovery detects, and the side files for the bytes that it removes.

use std::path::Path;
use std::sync::Arc;

use crc_fast::{CrcAlgorithm, checksum};
use milena_protocol::{LeaderEpoch, Offset, Timestamp};
use milena_storage::{
    AssignedBatch, Call, Disk, FsDisk, Log, LogOpenOptions, MemDisk, Open, ReadLimits, StorageError, Survival,
};

use crate::support::{
    LOG_DIR, append, batches_of, files, mk_config, mk_disk, mk_plain, open, overwrite, segment_file, stop,
};

const BATCH_BYTES: u64 = 100;
const NO_SPACE: i32 = 28;

fn contents(disk: &MemDisk, ending: &str) -> Vec<u8> {
    files(disk, ending).iter().flat_map(|path| disk.read(path).unwrap()).collect()
}

fn try_open(disk: &MemDisk) -> Result<Log, StorageError> {
    Log::open(Arc::new(disk.clone()), LOG_DIR.as_ref(), mk_config(), LogOpenOptions::default())
}

#[test]
fn every_removed_byte_is_in_a_side_file() {
    let disk = mk_disk(20);
    overwrite(&disk, &segment_file(6, "log"), 2 * BATCH_BYTES + 90, b"?");
    disk.sync_all(Path::new(LOG_DIR)).unwrap();
    let before = contents(&disk, ".log");
    let log = open(&disk, LogOpenOptions::default());
    let repair = log.repair().unwrap();
    assert_eq!(
        (log.end_offset(), repair.position, repair.bytes),
        (Offset(8), 2 * BATCH_BYTES, 12 * BATCH_BYTES)
    );
    assert_eq!((repair.side_files.len(), &repair.side_files), (3, &files(&disk, ".truncated")));
    let disk = disk.crash(Survival::None);
    assert!(before.ends_with(&contents(&disk, ".truncated")));
    assert_eq!(contents(&disk, ".truncated").len() as u64, repair.bytes);
    assert_eq!(files(&disk, ".index").len(), 2);
}

#[test]
fn recovery_and_truncation_keep_the_time_of_the_last_append() {
    let (dir, written_at) = (tempfile::tempdir().unwrap(), Timestamp(77_000));
    let file = FsDisk.open(&dir.path().join("00000000000000000000.log"), Open::Create).unwrap();
    let bytes = contents(&mk_disk(3), ".log");
    file.write_all_at(&[&bytes[..bytes.len() - 1]], 0).unwrap();
    file.set_modified(written_at).unwrap();
    let log = Log::open(Arc::new(FsDisk), dir.path(), mk_config(), LogOpenOptions::default()).unwrap();
    assert_eq!((log.end_offset(), log.last_modified().unwrap()), (Offset(2), Some(written_at)));
    assert!(log.truncate_to(Offset(1)).unwrap());
    assert_eq!(log.last_modified().unwrap(), Some(written_at));
}

#[test]
fn zeros_of_a_preallocated_segment_need_no_side_file() {
    let disk = mk_disk(2);
    disk.open(&segment_file(0, "log"), Open::Existing).unwrap().set_len(200_000).unwrap();
    overwrite(&disk, &segment_file(9, "log"), 0, b"");
    assert_eq!(open(&disk, LogOpenOptions::default()).end_offset(), Offset(2));
    assert_eq!((files(&disk, ".truncated").len(), files(&disk, ".log").len()), (0, 1));
}

#[test]
fn oldest_side_files_are_removed_above_the_limit() {
    let disk = mk_disk(2);
    for time in 1..=1_000 {
        overwrite(&disk, &Path::new(LOG_DIR).join(format!("{time}-0-0.truncated")), 0, b"x");
    }
    overwrite(&disk, &segment_file(0, "log"), BATCH_BYTES + 90, b"?");
    let log = open(&disk, LogOpenOptions { now: Timestamp(2_000), ..LogOpenOptions::default() });
    let remaining = files(&disk, ".truncated");
    assert!(remaining.contains(&log.repair().unwrap().side_files[0]));
    assert!(remaining.len() == 1_000 && !remaining.contains(&Path::new(LOG_DIR).join("1-0-0.truncated")));
}

#[test]
fn full_disk_discards_a_partial_write_but_no_valid_batch() {
    for (damaged, opens) in [(2, true), (1, false)] {
        let disk = mk_disk(3);
        overwrite(&disk, &segment_file(0, "log"), damaged * BATCH_BYTES + 90, b"?");
        let before = contents(&disk, ".log");
        disk.inject_error(Call::Write, Some(NO_SPACE));
        assert_eq!(try_open(&disk).is_ok(), opens);
        assert_eq!(contents(&disk, ".log") == before, !opens);
        assert_eq!(files(&disk, ".truncated").len(), 0);
    }
}

#[test]
fn replica_opens_on_a_full_disk_after_a_power_loss_has_left_a_gap() {
    let disk = mk_disk(3);
    overwrite(&disk, &segment_file(0, "log"), BATCH_BYTES, &[0; 90]);
    disk.inject_error(Call::Write, Some(NO_SPACE));
    let options = LogOpenOptions { has_other_replicas: true, ..LogOpenOptions::default() };
    assert_eq!(open(&disk, options).end_offset(), Offset(1));
}

#[test]
fn log_is_truncated_at_the_batch_with_the_damaged_base_offset() {
    for base_offset in [0_i64, 3, 1_000, 1 << 40, -1] {
        let disk = mk_disk(5);
        overwrite(&disk, &segment_file(0, "log"), 2 * BATCH_BYTES, &base_offset.to_be_bytes());
        assert_eq!(open(&disk, LogOpenOptions::default()).end_offset(), Offset(2), "{base_offset}");
    }
}

#[test]
fn damaged_base_offset_of_the_last_batch_of_a_segment_does_not_move_the_log_end_up() {
    let disk = mk_disk(20);
    overwrite(&disk, &segment_file(0, "log"), 5 * BATCH_BYTES, &261_i64.to_be_bytes());
    assert_eq!(open(&disk, LogOpenOptions::default()).end_offset(), Offset(5));
}

#[test]
fn batches_of_another_log_after_the_end_of_a_clean_shutdown_are_removed() {
    let (disk, path) = (mk_disk(2), segment_file(0, "log"));
    let options = stop(&open(&disk, LogOpenOptions::default()));
    overwrite(&disk, &path, 2 * BATCH_BYTES, &mk_disk(5).read(&path).unwrap()[3 * BATCH_BYTES as usize..]);
    let with_their_size = LogOpenOptions { size_bytes: Some(4 * BATCH_BYTES), ..options };
    let copy = disk.crash(Survival::All);
    files(&copy, ".snapshot").iter().for_each(|it| copy.remove_file(it).unwrap());
    assert_eq!(open(&copy, with_their_size).end_offset(), Offset(5));
    let log = open(&disk, LogOpenOptions { has_kept_writes: true, ..options });
    assert_eq!((log.end_offset(), log.has_lost_batches()), (Offset(2), false));
}

#[test]
fn padding_of_an_empty_log_or_of_all_segments_is_no_loss() {
    let foreign = mk_disk(14).read(&segment_file(12, "log")).unwrap();
    for (end, padding) in [0, 8].into_iter().flat_map(|end| [(end, &foreign[..]), (end, &[7; 99])]) {
        let disk = mk_disk(end);
        let options =
            LogOpenOptions { has_kept_writes: true, ..stop(&open(&disk, LogOpenOptions::default())) };
        for path in files(&disk, ".log") {
            overwrite(&disk, &path, disk.read(&path).unwrap().len() as u64, padding);
        }
        let log = open(&disk, options);
        assert_eq!((log.end_offset(), log.has_lost_batches()), (Offset(end), false));
    }
}

#[test]
fn damaged_batch_after_an_outdated_end_is_a_loss() {
    let options = stop(&open(&mk_disk(2), LogOpenOptions::default()));
    let disk = mk_disk(5);
    overwrite(&disk, &segment_file(0, "log"), 2 * BATCH_BYTES + 90, b"?");
    let log = open(&disk, LogOpenOptions { has_kept_writes: true, ..options });
    assert_eq!((log.end_offset(), log.has_lost_batches()), (Offset(2), true));
}

#[test]
fn outdated_copy_over_a_log_does_not_hide_its_newest_epoch() {
    let disk = mk_disk(3);
    let log = open(&disk, LogOpenOptions::default());
    let paths = [segment_file(0, "log"), Path::new(LOG_DIR).join("leader-epoch-checkpoint")];
    let copy = paths.map(|path| (disk.read(&path).unwrap(), path));
    (3..9).for_each(|timestamp| _ = append(&log, &mk_plain(timestamp), 2).unwrap());
    let options = stop(&log);
    copy.iter().for_each(|(bytes, path)| disk.replace(path, bytes, true).unwrap());
    assert_eq!(open(&disk, options).end_of_epoch(LeaderEpoch(2)), (LeaderEpoch(2), Offset(9)));
}

#[test]
fn gaps_of_a_compacted_leader_are_no_damage_but_a_missing_end_of_a_segment_is() {
    let disk = MemDisk::new();
    let (log, batch) = (open(&disk, LogOpenOptions::default()), mk_plain(1));
    for base_offset in (5..100).step_by(5).map(Offset) {
        log.append(
            &[AssignedBatch { batch: &batch, base_offset, leader_epoch: LeaderEpoch(0) }],
            Timestamp(0),
        )
        .unwrap();
    }
    assert_eq!(batches_of(&open(&disk.crash(Survival::All), LogOpenOptions::default())), batches_of(&log));
    disk.open(&segment_file(0, "log"), Open::Existing).unwrap().set_len(5 * BATCH_BYTES).unwrap();
    let with_gaps =
        open(&disk.crash(Survival::All), LogOpenOptions { may_have_gaps: true, ..LogOpenOptions::default() });
    assert_eq!(
        (with_gaps.end_offset(), open(&disk, LogOpenOptions::default()).end_offset()),
        (Offset(96), Offset(26))
    );
}

#[test]
fn offsets_beyond_the_reach_of_a_segment_begin_another_one() {
    let (disk, batch) = (MemDisk::new(), mk_plain(1));
    let log = open(&disk, LogOpenOptions::default());
    let place =
        |base: i64| AssignedBatch { batch: &batch, base_offset: Offset(base), leader_epoch: LeaderEpoch(0) };
    let reach = i64::from(i32::MAX);
    for (base, segments) in [(0, 1), (reach - 1, 1), (reach, 2), (4 * reach, 3)] {
        log.append(&[place(base)], Timestamp(0)).unwrap();
        assert_eq!((log.end_offset(), log.segment_count()), (Offset(base + 1), segments));
    }
    for batches in [&[place(5 * reach), place(7 * reach)][..], &[place(i64::MAX - 1)], &[place(0)]] {
        assert!(matches!(log.append(batches, Timestamp(0)), Err(StorageError::OutOfRange { .. })));
    }
    assert!(log.truncate_fully(Offset(-1)).is_err() && log.truncate_fully(Offset(i64::MAX)).is_err());
    assert_eq!(batches_of(&open(&disk, stop(&log))).len(), 4);
}

fn legacy_entry(offset: i64, magic: u8) -> Vec<u8> {
    let timestamp = if magic == 1 { &77_i64.to_be_bytes()[..] } else { &[] };
    let body = [&[magic, 0], timestamp, &(-1_i32).to_be_bytes(), &1_i32.to_be_bytes(), b"v"].concat();
    let crc = u32::try_from(checksum(CrcAlgorithm::Crc32IsoHdlc, &body)).unwrap();
    let length = i32::try_from(body.len() + 4).unwrap();
    [&offset.to_be_bytes()[..], &length.to_be_bytes(), &crc.to_be_bytes(), &body].concat()
}

#[test]
fn messages_of_the_formats_0_and_1_are_kept_and_read() {
    let (disk, path) = (mk_disk(1), segment_file(0, "log"));
    let later = mk_plain(1).stamped(Offset(3), LeaderEpoch(0));
    let tail = [&legacy_entry(1, 0), &legacy_entry(2, 1), &later.bytes()[..]].concat();
    overwrite(&disk, &path, BATCH_BYTES, &tail);
    let log = open(&disk.crash(Survival::All), LogOpenOptions::default());
    assert_eq!((log.end_offset(), log.repair()), (Offset(4), None));
    assert_eq!(log.segment_times(Offset(0)).unwrap().unwrap().largest, Timestamp(77));
    let limits = ReadLimits { end_offset: Offset(4), bytes_max: 1 << 20, at_least_one: true };
    assert_eq!(log.read(Offset(1), limits).unwrap().into_bytes().unwrap(), tail);
    overwrite(&disk, &path, BATCH_BYTES + 26, b"?");
    assert_eq!(open(&disk, LogOpenOptions::default()).end_offset(), Offset(1), "a wrong CRC is damage");
}

#[test]
fn legacy_message_that_is_shorter_than_a_batch_header_is_no_damage() {
    for magic in [0, 1] {
        let disk = MemDisk::new();
        disk.create_dir_all(LOG_DIR.as_ref()).unwrap();
        overwrite(&disk, &segment_file(0, "log"), 0, &legacy_entry(0, magic));
        overwrite(&disk, &segment_file(1, "log"), 0, mk_plain(1).stamped(Offset(1), LeaderEpoch(0)).bytes());
        let log = open(&disk, LogOpenOptions::default());
        assert_eq!((log.end_offset(), log.repair()), (Offset(2), None));
    }
}

#[test]
fn full_disk_does_not_discard_a_legacy_message() {
    let disk = mk_disk(1);
    overwrite(&disk, &segment_file(0, "log"), 90, b"?");
    overwrite(&disk, &segment_file(0, "log"), BATCH_BYTES, &legacy_entry(1, 1));
    disk.inject_error(Call::Write, Some(NO_SPACE));
    assert!(try_open(&disk).is_err_and(|error| error.is_full()));
}

#[test]
fn recovery_writes_the_indexes_of_each_finished_segment() {
    let disk = mk_disk(20);
    open(&disk, LogOpenOptions::default());
    assert!(disk.read(&segment_file(12, "timeindex")).is_ok_and(|bytes| !bytes.is_empty()));
}

#[test]
fn clean_shutdown_is_trusted_only_if_the_log_size_matches() {
    let disk = mk_disk(10);
    let options = stop(&open(&disk, LogOpenOptions::default()));
    disk.remove_file(&segment_file(6, "log")).unwrap();
    assert_eq!(open(&disk, options).end_offset(), Offset(6));
    assert_eq!(files(&disk, "index").len(), 2, "indexes without their segment are removed");
}

#[test]
fn largest_timestamp_of_a_truncated_segment_survives_its_roll() {
    let disk = MemDisk::new();
    let log = open(&disk, LogOpenOptions::default());
    [1, 1, 1, 500, 900]
        .into_iter()
        .for_each(|timestamp| assert!(append(&log, &mk_plain(timestamp), 0).is_ok()));
    log.checkpoint().unwrap();
    log.truncate_to(Offset(4)).unwrap();
    log.begin_segment(Timestamp(0)).unwrap();
    let options = LogOpenOptions { recovery_point: Some(log.recovery_point()), ..LogOpenOptions::default() };
    let largest =
        open(&disk.crash(Survival::None), options).segment_times(Offset(0)).unwrap().unwrap().largest;
    assert_eq!(largest, Timestamp(500));
}
