//! Tests how much of a log is read and written at startup, depending on the open options and the files on disk.

use std::sync::Arc;

use milena_protocol::records::{BatchBuilder, BatchHeader, NewRecord};
use milena_protocol::{LeaderEpoch, Offset, Timestamp};
use milena_storage::{
    AssignedBatch, Call, Disk, EpochStart, Log, LogOpenOptions, Marker, MemDisk, Open, ProducerEntry,
    ProducerState, ReadLimits, StorageError, Survival,
};

use crate::support::{
    LOG_DIR, append, files, mk_config, mk_disk, mk_plain, open, overwrite, segment_file, stop,
};

const NO_SPACE: i32 = 28;
const IO_ERROR: i32 = 5;

type Damage = fn(&MemDisk);

/// Builds segments at 0, 6 and 12, with a clean shutdown at offset 16. The third and fifth batch of each are indexed.
fn mk_stopped() -> (MemDisk, LogOpenOptions) {
    let disk = mk_disk(16);
    let options = stop(&open(&disk, LogOpenOptions::default()));
    (disk, options)
}

fn after_crash(recovery_point: i64) -> LogOpenOptions {
    LogOpenOptions { recovery_point: Some(Offset(recovery_point)), ..LogOpenOptions::default() }
}

fn try_open(disk: &MemDisk, options: LogOpenOptions) -> Result<Log, StorageError> {
    Log::open(Arc::new(disk.clone()), LOG_DIR.as_ref(), mk_config(), options)
}

fn remove(disk: &MemDisk, base_offset: i64, extension: &str) {
    disk.remove_file(&segment_file(base_offset, extension)).unwrap();
}

fn resize(disk: &MemDisk, base_offset: i64, extension: &str, bytes: u64) {
    disk.open(&segment_file(base_offset, extension), Open::Existing).unwrap().set_len(bytes).unwrap();
}

fn indexes(disk: &MemDisk, base_offset: i64) -> [Vec<u8>; 2] {
    ["index", "timeindex"].map(|extension| disk.read(&segment_file(base_offset, extension)).unwrap())
}

#[test]
fn committed_read_stays_above_the_start_while_the_first_batch_is_copied() {
    /// Reads during the append.
    struct Reader<'a>(&'a Log, Option<StorageError>);
    impl ProducerState for Reader<'_> {
        fn snapshot(&self) -> Option<Vec<ProducerEntry>> {
            None
        }
        fn restore(&mut self, _: Vec<ProducerEntry>) {}
        fn apply(&mut self, _: &BatchHeader, _: Option<Marker>) {
            let limits = ReadLimits { end_offset: Offset(5), bytes_max: 1, at_least_one: true };
            self.1 = self.0.read_committed(Offset(4), limits).err();
        }
    }
    let log = open(&MemDisk::new(), LogOpenOptions::default());
    log.truncate_fully(Offset(5)).unwrap();
    let (mut builder, mut reader) = (BatchBuilder::default(), Reader(&log, None));
    for _ in 0..2 {
        builder.push(NewRecord::default());
    }
    let copied =
        AssignedBatch { batch: &builder.build(), base_offset: Offset(4), leader_epoch: LeaderEpoch(0) };
    log.append_copied(&[copied], Timestamp(0), &mut reader).unwrap();
    assert!(matches!(reader.1, Some(StorageError::OutOfRange { .. })), "{:?}", reader.1);
}

#[test]
fn start_after_a_clean_shutdown_reads_only_what_it_cannot_confirm() {
    // The log end offset, the bytes that are checked, and whether the end is looked up.
    let cases: [(&str, Damage, (i64, u64, bool)); 9] = [
        ("nothing", |_| (), (16, 0, false)),
        ("snapshot", |disk| remove(disk, 16, "snapshot"), (16, 0, true)),
        ("entries of the last time index", |disk| resize(disk, 12, "timeindex", 0), (16, 0, true)),
        ("last time index", |disk| remove(disk, 12, "timeindex"), (16, 400, true)),
        ("last offset index", |disk| remove(disk, 12, "index"), (16, 0, false)),
        ("first offset index", |disk| remove(disk, 0, "index"), (16, 600, false)),
        ("first time index", |disk| remove(disk, 0, "timeindex"), (16, 600, false)),
        ("entries of the first time index", |disk| resize(disk, 0, "timeindex", 0), (16, 600, false)),
        ("last batch", |disk| resize(disk, 12, "log", 300), (15, 0, true)),
    ];
    for (lost, damage, expected) in cases {
        let (disk, options) = mk_stopped();
        damage(&disk);
        let log = open(&disk, options);
        assert_eq!((log.end_offset().0, log.scanned_bytes(), log.was_written()), expected, "{lost}");
    }
}

#[test]
fn end_that_the_last_segment_cannot_have_is_not_trusted() {
    let (disk, options) = mk_stopped();
    for end in [12, 1 << 40] {
        let disk = disk.crash(Survival::All);
        overwrite(&disk, &segment_file(end, "snapshot"), 0, b"");
        let log = open(&disk, LogOpenOptions { recovery_point: Some(Offset(end)), ..options });
        assert_eq!(log.end_offset(), Offset(16));
    }
    let emptied = disk.crash(Survival::All);
    resize(&emptied, 12, "log", 0);
    assert_eq!(
        open(&emptied, LogOpenOptions { size_bytes: Some(1_200), ..options }).end_offset(),
        Offset(12)
    );
    overwrite(&disk, &segment_file(12, "log"), 300, &(1_i64 << 40).to_be_bytes());
    assert_eq!(open(&disk, LogOpenOptions { size_bytes: None, ..options }).end_offset(), Offset(15));
}

#[test]
fn empty_segments_need_no_indexes() {
    let (disk, options) = mk_stopped();
    [16, 20].into_iter().for_each(|base_offset| overwrite(&disk, &segment_file(base_offset, "log"), 0, b""));
    let end = open(&disk.crash(Survival::All), options).end_offset();
    assert_eq!(end, Offset(16), "a segment above the end at shutdown is left from a later state");
    let (disk, options) =
        (disk.crash(Survival::All), LogOpenOptions { recovery_point: Some(Offset(20)), ..options });
    disk.inject_error(Call::Sync, Some(IO_ERROR));
    assert_eq!(open(&disk, options).end_offset(), Offset(20), "nothing is rebuilt, so nothing is synced");
}

#[test]
fn start_after_a_crash_reads_from_the_last_indexed_batch_below_the_recovery_point() {
    // The recovery point, the log end offset and the bytes that are checked.
    let cases: [(Damage, i64, (i64, u64)); 11] = [
        (|_| (), 16, (16, 200)),
        (|_| (), 15, (16, 200)),
        (|_| (), 14, (16, 400)),
        (|_| (), 12, (16, 400)),
        (|_| (), 11, (16, 600)),
        (|_| (), 10, (16, 800)),
        (|disk| resize(disk, 12, "timeindex", 0), 16, (16, 400)),
        (|disk| overwrite(disk, &segment_file(12, "index"), 7, &[100]), 16, (16, 400)),
        (|disk| overwrite(disk, &segment_file(12, "log"), 290, b"?"), 16, (14, 200)),
        (|disk| overwrite(disk, &segment_file(12, "log"), 390, b"?"), 16, (15, 100)),
        (|disk| overwrite(disk, &segment_file(12, "log"), 16, b"?"), 16, (12, 0)),
    ];
    for (number, (damage, recovery_point, expected)) in cases.into_iter().enumerate() {
        let (disk, _) = mk_stopped();
        damage(&disk);
        let log = open(&disk, after_crash(recovery_point));
        assert_eq!((log.end_offset().0, log.scanned_bytes()), expected, "{number}");
    }
}

#[test]
fn time_index_entry_at_the_recovery_point_is_not_trusted() {
    let (disk, _) = mk_stopped();
    // The last entry points to offset 15.
    overwrite(&disk, &segment_file(12, "timeindex"), 12, &9_000_i64.to_be_bytes());
    assert_eq!(
        open(&disk, after_crash(15)).segment_times(Offset(12)).unwrap().unwrap().largest,
        Timestamp(15)
    );
}

#[test]
fn rebuilt_entries_are_synced_only_below_the_recovery_point() {
    let cases: [(Damage, i64, bool); 6] = [
        (|disk| resize(disk, 0, "timeindex", 0), 16, true),
        (|disk| resize(disk, 12, "timeindex", 0), 16, true),
        (|disk| resize(disk, 12, "timeindex", 0), 13, true),
        (|disk| resize(disk, 12, "timeindex", 0), 12, false),
        (|_| (), 16, false),
        (|_| (), 0, false),
    ];
    for (number, (damage, recovery_point, is_synced)) in cases.into_iter().enumerate() {
        let (disk, _) = mk_stopped();
        let before = indexes(&disk, 0);
        damage(&disk);
        let unsyncable = disk.crash(Survival::All);
        unsyncable.inject_error(Call::Sync, Some(IO_ERROR));
        assert_eq!(try_open(&unsyncable, after_crash(recovery_point)).is_err(), is_synced, "{number}");
        open(&disk, after_crash(recovery_point));
        assert_eq!(indexes(&disk, 0), before, "{number}");
    }
    let disk = mk_disk(2);
    disk.inject_error(Call::Sync, Some(IO_ERROR));
    assert!(try_open(&disk, after_crash(2)).is_ok(), "a segment without entries has none to sync");
}

#[test]
fn full_disk_postpones_the_indexes_of_a_recovery_and_a_broken_one_fails_it() {
    for (errno, opens) in [(NO_SPACE, true), (IO_ERROR, false)] {
        let disk = mk_disk(16);
        disk.inject_error(Call::Write, Some(errno));
        assert_eq!(try_open(&disk, LogOpenOptions::default()).is_ok(), opens);
    }
}

/// A segment that Kafka has compacted has no seal.
fn unseal_first(disk: &MemDisk) {
    disk.open(&segment_file(0, "log"), Open::Existing).unwrap().set_attribute(&[]).unwrap();
}

#[test]
fn gap_is_damage_unless_it_is_durable_or_allowed() {
    let strict = LogOpenOptions { one_unsynced_batch: true, ..after_crash(16) };
    let cleaned_to = |offset| LogOpenOptions { cleaned_to: Some(Offset(offset)), ..after_crash(0) };
    let with_gaps = LogOpenOptions { may_have_gaps: true, ..after_crash(0) };
    for (options, end) in [
        (after_crash(0), Some(5)),
        (after_crash(16), Some(16)),
        (with_gaps, Some(16)),
        (cleaned_to(5), Some(5)),
        (cleaned_to(6), Some(16)),
        (strict, None),
    ] {
        let (disk, _) = mk_stopped();
        resize(&disk, 0, "log", 500);
        unseal_first(&disk);
        resize(&disk, 0, "timeindex", 0);
        assert_eq!(try_open(&disk, options).ok().map(|log| log.end_offset().0), end, "{options:?}");
    }
    let disk = mk_disk(16);
    disk.rename(&segment_file(6, "log"), &segment_file(5, "log")).unwrap();
    assert_eq!(open(&disk, with_gaps).end_offset(), Offset(6), "an overlap is no gap");
}

#[test]
fn gap_after_the_last_shutdown_is_damage_unless_a_compaction_has_passed_that_offset() {
    for (is_compacted, end) in [(false, 6), (true, 14)] {
        let disk = mk_disk(6);
        let log = open(&disk, LogOpenOptions::default());
        let stopped = stop(&log);
        (6..14).for_each(|timestamp| assert!(append(&log, &mk_plain(timestamp), 0).is_ok()));
        log.close().unwrap();
        remove(&disk, 6, "log");
        if is_compacted {
            remove(&disk, 6, "snapshot");
            unseal_first(&disk);
        }
        assert_eq!(open(&disk, LogOpenOptions { may_have_gaps: true, ..stopped }).end_offset(), Offset(end));
    }
}

#[test]
fn batch_after_a_gap_is_kept_unless_the_next_one_contradicts_it() {
    let end_after_recovery = |bases: [i64; 3], options| {
        let disk = mk_disk(0);
        let batches = bases.map(|base| mk_plain(1).stamped(Offset(base), LeaderEpoch(0)).bytes().to_vec());
        overwrite(&disk, &segment_file(0, "log"), 0, &batches.concat());
        try_open(&disk, options).unwrap().end_offset().0
    };
    let strict = LogOpenOptions {
        one_unsynced_batch: true,
        unsynced_from: Some(Offset(0)),
        ..LogOpenOptions::default()
    };
    assert_eq!(end_after_recovery([0, 5, 6], LogOpenOptions::default()), 7);
    assert_eq!(end_after_recovery([0, 5, 6], strict), 1);
    assert_eq!(end_after_recovery([0, 5, 2], LogOpenOptions::default()), 1, "5 is the damage");
    assert_eq!(end_after_recovery([0, 5, 1], LogOpenOptions::default()), 6, "1 is the damage");
    assert_eq!(end_after_recovery([0, 5, 0], LogOpenOptions::default()), 6, "0 is the damage");
}

#[test]
fn damage_before_whole_batches_is_a_partial_write_only_where_the_owner_left_them_unsynced() {
    for (unsynced_from, opens) in [(0, true), (1, true), (2, false)] {
        let disk = mk_disk(4);
        overwrite(&disk, &segment_file(0, "log"), 190, b"?");
        overwrite(&disk, &segment_file(4, "log"), 0, b"");
        let unsynced_from = Some(Offset(unsynced_from));
        let options = LogOpenOptions { one_unsynced_batch: true, unsynced_from, ..LogOpenOptions::default() };
        assert_eq!(try_open(&disk, options).is_ok(), opens, "{unsynced_from:?}");
    }
}

#[test]
fn epochs_are_read_from_the_batches_only_if_their_file_lacks_the_log_start() {
    let disk = MemDisk::new();
    let log = open(&disk, LogOpenOptions::default());
    (0..16).for_each(|offset| assert!(append(&log, &mk_plain(1), offset / 8).is_ok()));
    let (options, path) = (stop(&log), files(&disk, "leader-epoch-checkpoint").remove(0));
    let stored = disk.read(&path).unwrap();
    disk.replace(&path, b"0\n1\n1 8\n", true).unwrap();
    let reopened = open(&disk, options);
    assert_eq!(reopened.epochs(), log.epochs());
    reopened.close().unwrap();
    assert_eq!(disk.read(&path).unwrap(), stored, "the file is written again");

    disk.replace(&path, b"0\n1\n7 20\n", true).unwrap();
    let disk = disk.crash(Survival::All);
    assert_eq!(
        **open(&disk, LogOpenOptions { start_offset: Some(Offset(16)), ..options }).epochs(),
        [] as [EpochStart; 0]
    );
    assert!(disk.bytes_read() < 100, "a log without records has no epochs to find");
}

#[test]
fn first_checkpoint_syncs_what_the_start_did_not_find_durable() {
    let syncs = |disk: &MemDisk, options| {
        let log = open(disk, options);
        disk.inject_error(Call::Sync, Some(IO_ERROR));
        log.flush().is_err()
    };
    let (disk, clean) = mk_stopped();
    assert!(!syncs(&disk.crash(Survival::All), clean));
    assert!(syncs(&disk.crash(Survival::All), after_crash(16)), "names may be unsynced");
    assert!(
        syncs(&MemDisk::new(), LogOpenOptions { clean: true, ..LogOpenOptions::default() }),
        "the log is new"
    );

    let writes_epochs = |options| {
        let disk = disk.crash(Survival::All);
        let (log, path) = (open(&disk, options), files(&disk, "leader-epoch-checkpoint").remove(0));
        let before = disk.file_id(&path);
        log.checkpoint().unwrap();
        disk.file_id(&path) != before
    };
    assert!(!writes_epochs(clean) && writes_epochs(after_crash(16)));
}

#[test]
fn first_append_syncs_the_topic_id_only_of_a_log_without_records() {
    for (batches, is_synced) in [(0, true), (1, false)] {
        let disk = mk_disk(batches);
        milena_storage::dir::write_topic_id(&disk, LOG_DIR.as_ref(), Default::default()).unwrap();
        let (log, batch) = (open(&disk, LogOpenOptions::default()), mk_plain(1));
        disk.inject_error(Call::Sync, Some(IO_ERROR));
        let assigned =
            AssignedBatch { batch: &batch, base_offset: log.end_offset(), leader_epoch: LeaderEpoch(0) };
        assert_eq!(log.append(&[assigned], Timestamp(0)).is_err(), is_synced);
    }
}

#[test]
fn snapshots_beyond_the_recovered_end_are_removed() {
    let (disk, _) = mk_stopped();
    [15, 17].into_iter().for_each(|offset| overwrite(&disk, &segment_file(offset, "snapshot"), 0, b""));
    open(&disk, after_crash(16));
    assert!(files(&disk, ".snapshot").ends_with(&[15, 16].map(|offset| segment_file(offset, "snapshot"))));
}

#[test]
fn offset_of_the_first_batch_is_checked_unless_the_index_has_confirmed_it() {
    let (disk, _) = mk_stopped();
    let without_gaps = LogOpenOptions { one_unsynced_batch: true, ..after_crash(16) };
    let log = open(&disk.crash(Survival::All), without_gaps);
    assert_eq!((log.end_offset(), log.scanned_bytes()), (Offset(16), 200));
    overwrite(&disk, &segment_file(12, "log"), 0, &3_i64.to_be_bytes());
    assert_eq!(open(&disk, after_crash(12)).end_offset(), Offset(12));
}

#[test]
fn log_opens_without_free_blocks_and_keeps_its_timestamps() {
    for base_offset in [0, 12] {
        let (disk, _) = mk_stopped();
        resize(&disk, base_offset, "index", 0);
        resize(&disk, base_offset, "timeindex", 0);
        disk.set_usable_bytes(0);
        let check = |log: &Log| {
            for offset in 0..16 {
                let found = log.offset_for_timestamp(Timestamp(offset), Offset(16)).unwrap();
                assert_eq!(found.map(|it| it.offset), Some(Offset(offset)));
            }
        };
        let log = open(&disk, after_crash(16));
        check(&log);
        check(&open(&disk.crash(Survival::All), after_crash(16)));
        disk.set_usable_bytes(1 << 20);
        log.finish().unwrap();
        (0..20).for_each(|seed| check(&open(&disk.crash(Survival::Some(seed)), after_crash(16))));
    }
}

#[test]
fn start_reads_no_batches_whose_epochs_are_stored() {
    let (disk, batch) = (MemDisk::new(), mk_plain(1));
    let log = open(&disk, LogOpenOptions::default());
    let after_gap = AssignedBatch { batch: &batch, base_offset: Offset(5), leader_epoch: LeaderEpoch(0) };
    log.append(&[after_gap], Timestamp(0)).unwrap();
    (0..100).for_each(|number| assert!(append(&log, &batch, number / 40).is_ok()));
    let (options, disk) = (stop(&log), disk.crash(Survival::All));
    assert_eq!(open(&disk, options).epochs(), log.epochs());
    assert!(disk.bytes_read() < 1_000, "{} bytes", disk.bytes_read());
}
