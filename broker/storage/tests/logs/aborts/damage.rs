//! Damage that the seal or a replay must find, and rebuilds that a crash or a full disk interrupts.

use super::*;

#[test]
fn damage_to_the_index_after_a_truncation_is_detected() {
    let disk = MemDisk::new();
    let log = open(&disk, LogOpenOptions::default());
    let aborted = transact(&log, 30);
    log.flush().unwrap();
    log.truncate_to(Offset(4)).unwrap();
    let options = LogOpenOptions { recovery_point: Some(log.recovery_point()), ..LogOpenOptions::default() };
    let disk = disk.crash(Survival::All);
    // The second byte of the producer id.
    overwrite(&disk, &segment_file(0, "txnindex"), 3, &[1]);
    let found = try_all_aborted(&open(&disk, options));
    assert!(found.as_ref().map_or_else(StorageError::is_damage, |it| *it == aborted[..2]), "{found:?}");
}

#[test]
fn index_that_is_rebuilt_below_the_recovery_point_is_durable() {
    let disk = MemDisk::new();
    let log = mk_large_log(&disk, LogOpenOptions::default());
    let aborted = transact(&log, 3);
    let options = LogOpenOptions { recovery_point: stop(&log).recovery_point, ..LogOpenOptions::default() };
    disk.remove_file(&segment_file(0, "txnindex")).unwrap();
    disk.sync_dir(LOG_DIR.as_ref()).unwrap();
    assert_eq!(all_aborted(&mk_large_log(&disk, options)), aborted);
    assert_eq!(all_aborted(&mk_large_log(&disk.crash(Survival::None), options)), aborted);
}

/// Returns a stopped log of one segment, whose first entry has a wrong producer id.
fn with_wrong_entry() -> (MemDisk, LogOpenOptions, Vec<AbortedTransaction>) {
    let disk = MemDisk::new();
    let log = mk_large_log(&disk, LogOpenOptions::default());
    let (aborted, options) = (transact(&log, 6), stop(&log));
    overwrite(&disk, &segment_file(0, "txnindex"), 3, &[1]);
    (disk, options, aborted)
}

#[test]
fn truncation_does_not_accept_earlier_damage_to_the_index() {
    let (disk, options, aborted) = with_wrong_entry();
    let log = mk_large_log(&disk, options);
    log.truncate_to(Offset(4)).unwrap();
    let found = try_all_aborted(&log);
    assert!(found.as_ref().map_or_else(StorageError::is_damage, |it| *it == aborted[..2]), "{found:?}");
}

#[test]
fn rebuild_of_a_damaged_index_survives_a_crash_at_each_call() {
    for calls in 0.. {
        let (disk, options, aborted) = with_wrong_entry();
        let options = LogOpenOptions { clean: false, ..options };
        disk.fail_after(calls);
        let opened = Log::open(Arc::new(disk.clone()), LOG_DIR.as_ref(), LogConfig::default(), options);
        assert_eq!(all_aborted(&mk_large_log(&disk.crash(Survival::All), options)), aborted, "{calls}");
        if opened.is_ok() {
            return;
        }
    }
}

#[test]
fn full_disk_postpones_the_entries_that_a_power_loss_has_removed() {
    let disk = MemDisk::new();
    let log = mk_large_log(&disk, LogOpenOptions::default());
    let mut aborted = transact(&log, 6);
    log.flush().unwrap();
    let disk = disk.crash(Survival::None);
    disk.inject_error(Call::Write, Some(rustix::io::Errno::NOSPC.raw_os_error()));
    let log = mk_large_log(&disk, LogOpenOptions::default());
    assert_eq!(all_aborted(&log), aborted);
    disk.inject_error(Call::Write, None);
    aborted.extend(transact(&log, 1));
    assert_eq!(all_aborted(&mk_large_log(&disk, stop(&log))), aborted);
}

#[test]
fn replay_does_not_accept_a_damaged_producer_id() {
    let disk = MemDisk::new();
    let log = mk_large_log(&disk, LogOpenOptions::default());
    transact(&log, 3);
    let options = stop(&log);
    overwrite(&disk, &segment_file(0, "log"), 48, &[1]);
    assert!(mk_large_log(&disk, options).producers_at(Offset(4), None, &mut ()).unwrap_err().is_damage());
}

#[test]
fn index_that_is_padded_with_valid_entries_is_damaged() {
    for is_active in [false, true] {
        let (disk, path) = (MemDisk::new(), segment_file(0, "txnindex"));
        let log = mk_large_log(&disk, LogOpenOptions::default());
        let aborted = transact(&log, 3);
        if !is_active {
            log.begin_segment(Timestamp(1)).unwrap();
        }
        let (options, bytes) = (stop(&log), disk.read(&path).unwrap());
        overwrite(&disk, &path, bytes.len() as u64, &bytes);
        let found = try_all_aborted(&mk_large_log(&disk, options));
        assert!(found.as_ref().map_or_else(StorageError::is_damage, |it| *it == aborted), "{found:?}");
    }
}

#[test]
fn entry_without_its_marker_is_damage() {
    let (other, disk, path) = (MemDisk::new(), MemDisk::new(), segment_file(0, "txnindex"));
    transact(&mk_large_log(&other, LogOpenOptions::default()), 1);
    let log = mk_large_log(&disk, LogOpenOptions::default());
    [data(0), marker(0, ControlRecordType::Commit)].iter().for_each(|it| _ = append(&log, it, 0).unwrap());
    let options = stop(&log);
    disk.replace(&path, &other.read(&path).unwrap(), true).unwrap();
    let found = try_all_aborted(&mk_large_log(&disk, options));
    assert!(found.as_ref().map_or_else(StorageError::is_damage, Vec::is_empty), "{found:?}");
}

#[test]
fn only_replica_replays_a_damaged_batch_so_that_it_opens() {
    let disk = MemDisk::new();
    let log = mk_large_log(&disk, LogOpenOptions::default());
    transact(&log, 3);
    let options = stop(&log);
    files(&disk, ".snapshot").iter().for_each(|it| disk.remove_file(it).unwrap());
    overwrite(&disk, &segment_file(0, "log"), 62, &[1]);
    for has_other_replicas in [false, true] {
        let opened = Log::open(
            Arc::new(disk.clone()),
            LOG_DIR.as_ref(),
            LogConfig::default(),
            LogOpenOptions { has_other_replicas, ..options },
        );
        assert_eq!(opened.and_then(|it| it.replay(&mut ())).is_err(), has_other_replicas);
    }
}

#[test]
fn only_replica_does_not_rebuild_its_index_from_a_damaged_marker() {
    // The control bit, and the length of the record.
    for position in [22, 61] {
        let (disk, path) = (MemDisk::new(), segment_file(0, "log"));
        let log = mk_large_log(&disk, LogOpenOptions::default());
        let aborted = transact(&log, 90);
        let (options, intact) = (LogOpenOptions { clean: false, ..stop(&log) }, disk.read(&path).unwrap());
        let position = data(0).size_bytes() + position;
        disk.open(&path, milena_storage::Open::Existing).unwrap().set_attribute(&[]).unwrap();
        overwrite(&disk, &path, position as u64, &[intact[position] ^ 0x20]);
        assert_eq!(mk_large_log(&disk, options).suspects(false), [Offset(0)]);
        overwrite(&disk, &path, 0, &intact);
        assert_eq!(all_aborted(&mk_large_log(&disk, options)), aborted);
    }
}
