//! The aborted index: what the log derives from its batches, what a lookup costs, and how the index is repaired.

use std::sync::Arc;

use milena_protocol::records::{BatchBuilder, ControlRecordType, NewRecord, RecordBatch};
use milena_protocol::{Offset, ProducerEpoch, ProducerId, Timestamp};
use milena_storage::{
    AbortedTransaction, Call, Disk, Log, LogConfig, LogOpenOptions, MemDisk, Open, ReadLimits, StorageError,
    Survival,
};

use crate::support::{LOG_DIR, append, files, open, overwrite, segment_file, stop};

mod damage;

const ENTRY_BYTES: u64 = 34;
const REBUILD_MARKER: &str = ".milena_rebuild_txnindex";

type Damage<'a> = &'a dyn Fn(&MemDisk);

fn builder(producer: i64) -> BatchBuilder {
    BatchBuilder::default().producer(ProducerId(producer), ProducerEpoch(0), 0).transactional()
}

fn data(producer: i64) -> RecordBatch {
    let mut builder = builder(producer);
    builder.push(NewRecord { timestamp: Timestamp(1), ..NewRecord::default() });
    builder.build()
}

fn marker(producer: i64, kind: ControlRecordType) -> RecordBatch {
    let mut builder = builder(producer);
    builder.push_control(kind, Timestamp(1), &[0; 6]);
    builder.build()
}

/// Appends transactions of one record each. Every third one is committed. Returns the aborted ones.
fn transact(log: &Log, count: i64) -> Vec<AbortedTransaction> {
    let transaction = |number: i64| {
        let (first_offset, producer) = (log.end_offset(), number % 5);
        let kind = if number % 3 == 2 { ControlRecordType::Commit } else { ControlRecordType::Abort };
        append(log, &data(producer), 0).unwrap();
        append(log, &marker(producer, kind), 0).unwrap();
        let (producer_id, last_offset) = (ProducerId(producer), first_offset + 1);
        let aborted = AbortedTransaction {
            first_offset,
            producer_id,
            last_offset,
            last_stable_offset: last_offset + 1,
        };
        (kind == ControlRecordType::Abort).then_some(aborted)
    };
    (0..count).filter_map(transaction).collect()
}

fn all_aborted(log: &Log) -> Vec<AbortedTransaction> {
    try_all_aborted(log).unwrap()
}

fn try_all_aborted(log: &Log) -> Result<Vec<AbortedTransaction>, StorageError> {
    log.aborted_transactions(Offset(0), Offset(i64::MAX))
}

fn mk_large_log(disk: &MemDisk, options: LogOpenOptions) -> Log {
    Log::open(Arc::new(disk.clone()), LOG_DIR.as_ref(), LogConfig::default(), options).unwrap()
}

#[test]
fn lookup_returns_exactly_the_transactions_in_its_range() {
    let disk = MemDisk::new();
    for log in
        [open(&MemDisk::new(), LogOpenOptions::default()), mk_large_log(&disk, LogOpenOptions::default())]
    {
        let aborted = transact(&log, 700);
        for (from, length) in (0..1_400).step_by(7).flat_map(|from| [(from, 1), (from, 400)]) {
            let (from, to) = (Offset(from), Offset(from + length));
            let expected: Vec<_> =
                aborted.iter().filter(|it| it.last_offset >= from && it.first_offset < to).copied().collect();
            assert_eq!(log.aborted_transactions(from, to).unwrap(), expected, "{from}..{to}");
        }
    }
}

#[test]
fn read_finds_a_transaction_that_was_aborted_many_segments_later() {
    let log = open(&MemDisk::new(), LogOpenOptions::default());
    append(&log, &data(9), 0).unwrap();
    let inner = transact(&log, 30);
    append(&log, &marker(9, ControlRecordType::Abort), 0).unwrap();
    assert!(all_aborted(&log)[..inner.len()].iter().all(|it| it.last_stable_offset == Offset(0)));
    let limits = ReadLimits { end_offset: Offset(2), bytes_max: 1 << 20, at_least_one: true };
    let (_, aborted) = log.read_committed(Offset(0), limits).unwrap();
    assert_eq!(
        aborted.iter().map(|it| (it.producer_id.0, it.first_offset.0)).collect::<Vec<_>>(),
        [(9, 0), (0, 1)]
    );
}

#[test]
fn abort_costs_the_same_after_100_000_aborts_as_after_ten() {
    let disk = MemDisk::new();
    let log = mk_large_log(&disk, LogOpenOptions::default());
    let cost = || {
        // One of the two appends may write pending entries of a sparse index.
        let costs = (0..2).map(|_| {
            let before = (disk.bytes_read(), disk.opens(), disk.changes());
            transact(&log, 1);
            (disk.bytes_read() - before.0, disk.opens() - before.1, disk.changes() - before.2)
        });
        costs.min().unwrap()
    };
    (0..10).for_each(|_| drop(transact(&log, 1)));
    let after_ten = cost();
    (0..100_000).for_each(|_| drop(transact(&log, 1)));
    assert_eq!((cost(), after_ten), ((0, 0, 3), (0, 0, 3)));
    let before = disk.bytes_read();
    assert_eq!(log.aborted_transactions(Offset(1_000), Offset(1_002)).unwrap().len(), 1);
    assert!(disk.bytes_read() - before < 64 << 10, "a lookup is a binary search");
}

#[test]
fn abort_that_is_undone_leaves_its_transaction_open() {
    let disk = MemDisk::new();
    let log = mk_large_log(&disk, LogOpenOptions::default());
    let mut aborted = transact(&log, 1);
    append(&log, &data(1), 0).unwrap();
    disk.inject_error(Call::Write, Some(28));
    assert!(append(&log, &marker(1, ControlRecordType::Abort), 0).unwrap_err().is_full());
    disk.inject_error(Call::Write, None);
    assert_eq!(
        (all_aborted(&log), disk.read(&segment_file(0, "txnindex")).unwrap().len()),
        (aborted.clone(), 34)
    );
    append(&log, &marker(1, ControlRecordType::Abort), 0).unwrap();
    let (first_offset, last_offset, last_stable_offset) = (Offset(2), Offset(3), Offset(4));
    aborted.push(AbortedTransaction {
        first_offset,
        producer_id: ProducerId(1),
        last_offset,
        last_stable_offset,
    });
    assert_eq!(all_aborted(&log), aborted);
}

#[test]
fn truncation_opens_a_transaction_again() {
    let log = open(&MemDisk::new(), LogOpenOptions::default());
    let mut aborted = transact(&log, 10);
    let last = aborted.pop().unwrap();
    log.truncate_to(last.last_offset).unwrap();
    assert_eq!(all_aborted(&log), aborted);
    append(&log, &marker(last.producer_id.0, ControlRecordType::Abort), 0).unwrap();
    assert_eq!(all_aborted(&log).last(), Some(&last));
}

#[test]
fn recovery_repairs_the_entries_beyond_the_recovery_point_and_writes_no_others() {
    let disk = MemDisk::new();
    let log = mk_large_log(&disk, LogOpenOptions::default());
    let mut aborted = transact(&log, 200);
    log.checkpoint().unwrap();
    let options = LogOpenOptions { recovery_point: Some(log.recovery_point()), ..LogOpenOptions::default() };
    let durable = aborted.len() as u64 * ENTRY_BYTES;
    aborted.extend(transact(&log, 9));
    let (path, whole) = (segment_file(0, "txnindex"), disk.read(&segment_file(0, "txnindex")).unwrap());
    let damages: [&dyn Fn(&MemDisk); 4] = [
        &|disk| overwrite(disk, &path, durable, &[0; 40]),
        &|disk| disk.open(&path, Open::Existing).unwrap().set_len(durable + 50).unwrap(),
        &|disk| overwrite(disk, &path, whole.len() as u64, &whole[..68]),
        &|disk| disk.inject_error(Call::Write, Some(28)),
    ];
    for damage in damages {
        let disk = disk.crash(Survival::All);
        damage(&disk);
        assert_eq!(all_aborted(&mk_large_log(&disk, options)), aborted);
        assert_eq!(disk.read(&path).unwrap(), whole);
    }
    let before = disk.crash(Survival::None);
    assert_eq!(all_aborted(&mk_large_log(&before, options)).len() as u64 * ENTRY_BYTES, durable);
}

#[test]
fn entry_without_its_marker_is_removed() {
    let disk = MemDisk::new();
    let log = mk_large_log(&disk, LogOpenOptions::default());
    transact(&log, 1);
    disk.open(&segment_file(0, "log"), Open::Existing).unwrap().set_len(data(0).size_bytes() as u64).unwrap();
    assert_eq!(all_aborted(&mk_large_log(&disk, LogOpenOptions::default())), []);
}

#[test]
fn durable_index_is_rebuilt_on_request_and_where_files_show_a_loss() {
    let disk = MemDisk::new();
    let log = open(&disk, LogOpenOptions::default());
    let aborted = transact(&log, 30);
    let (clean, second) = (stop(&log), files(&disk, ".txnindex").remove(1));
    let lose = |disk: &MemDisk| disk.remove_file(&second).unwrap();
    let cases: [(Damage<'_>, bool); 5] = [
        (&lose, true),
        (&|disk| disk.open(&second, Open::Existing).unwrap().set_len(17).unwrap(), false),
        (&|disk| (lose(disk), disk.remove_file(&second.with_extension("index")).unwrap()).0, false),
        (&|disk| (lose(disk), disk.remove_file(&second.with_extension("timeindex")).unwrap()).0, false),
        (&|disk| (lose(disk), overwrite(disk, &second.with_file_name(REBUILD_MARKER), 0, b"")).0, false),
    ];
    for (number, (damage, rebuilds_aborted_index)) in cases.into_iter().enumerate() {
        for options in [clean, LogOpenOptions { clean: false, ..clean }] {
            let disk = disk.crash(Survival::All);
            damage(&disk);
            assert_eq!(
                all_aborted(&open(&disk, LogOpenOptions { rebuilds_aborted_index, ..options })),
                aborted,
                "{number}"
            );
            assert_eq!(
                all_aborted(&open(&disk.crash(Survival::None), options)),
                aborted,
                "{number} is durable"
            );
            assert_eq!(files(&disk, REBUILD_MARKER).len(), 0);
        }
    }
    lose(&disk);
    assert!(try_all_aborted(&open(&disk, clean)).is_err(), "an ordinary start reads no durable segment");
}

#[test]
fn segment_that_is_put_back_beside_empty_indexes_gets_its_aborted_index() {
    let disk = MemDisk::new();
    let log = open(&disk, LogOpenOptions::default());
    let (aborted, clean) = (transact(&log, 30), stop(&log));
    let path = segment_file(0, "log");
    disk.replace(&path, &disk.read(&path).unwrap(), true).unwrap();
    disk.replace(&segment_file(0, "timeindex"), &[], true).unwrap();
    disk.remove_file(&segment_file(0, "txnindex")).unwrap();
    assert_eq!(all_aborted(&open(&disk, clean)), aborted);
}

#[test]
fn rebuild_that_a_crash_interrupts_is_repeated() {
    let written = MemDisk::new();
    let log = open(&written, LogOpenOptions::default());
    let (aborted, options) = (transact(&log, 12), LogOpenOptions { clean: false, ..stop(&log) });
    for extension in ["txnindex", "index"] {
        written.remove_file(&segment_file(0, extension)).unwrap();
    }
    let reopen = |disk: &MemDisk| {
        drop(Log::open(Arc::new(disk.clone()), LOG_DIR.as_ref(), LogConfig::default(), options))
    };
    let check = |crash: &milena_storage::disk::Crash, (): &()| {
        assert_eq!(all_aborted(&open(&crash.disk, options)), aborted)
    };
    milena_storage::disk::crash_everywhere(|| written.crash(Survival::All), reopen, check);
}

#[test]
fn damaged_or_missing_entry_is_an_error_and_not_a_commit() {
    let disk = MemDisk::new();
    let log = mk_large_log(&disk, LogOpenOptions::default());
    transact(&log, 2);
    let (path, lookup) = (segment_file(0, "txnindex"), || log.aborted_transactions(Offset(0), Offset(4)));
    disk.open(&path, Open::Existing).unwrap().set_len(ENTRY_BYTES).unwrap();
    assert!(matches!(lookup(), Err(StorageError::Corrupt { .. })));
    overwrite(&disk, &path, ENTRY_BYTES, &[0; 34]);
    assert!(matches!(lookup(), Err(StorageError::Corrupt { position: ENTRY_BYTES, .. })));
    assert!(log.report(&lookup().unwrap_err()));
    assert_eq!(log.suspects(false), [Offset(0)]);
}

#[test]
fn entries_beyond_the_end_of_a_shortened_log_do_not_hide_later_commits() {
    let disk = MemDisk::new();
    let log = mk_large_log(&disk, LogOpenOptions::default());
    transact(&log, 1);
    let options = stop(&log);
    disk.open(&segment_file(0, "log"), Open::Existing).unwrap().set_len(0).unwrap();
    assert_eq!(all_aborted(&mk_large_log(&disk, options)), []);
}

#[test]
fn rebuild_error_names_the_way_out() {
    let disk = MemDisk::new();
    let log = mk_large_log(&disk, LogOpenOptions::default());
    let aborted = transact(&log, 2);
    let options = stop(&log);
    overwrite(&disk, &segment_file(0, "log"), data(0).size_bytes() as u64 + 65, b"?");
    let rebuilding = LogOpenOptions { rebuilds_aborted_index: true, ..options };
    let error =
        Log::open(Arc::new(disk.clone()), LOG_DIR.as_ref(), LogConfig::default(), rebuilding).unwrap_err();
    assert!(error.to_string().contains("milena recover current"), "{error}");
    disk.remove_file(&std::path::Path::new(LOG_DIR).join(REBUILD_MARKER)).unwrap();
    assert_eq!(all_aborted(&mk_large_log(&disk, options)), aborted);
}

#[test]
fn rebuild_that_meets_damage_keeps_the_later_entries_of_the_old_index() {
    let disk = MemDisk::new();
    let log = mk_large_log(&disk, LogOpenOptions::default());
    transact(&log, 4);
    let (options, index) = (stop(&log), segment_file(0, "txnindex"));
    overwrite(&disk, &index, 9, b"?");
    overwrite(&disk, &segment_file(0, "log"), 2 * log.size_bytes() / 4 - 1, b"?");
    let (before, rebuilding) =
        (disk.read(&index).unwrap(), LogOpenOptions { rebuilds_aborted_index: true, ..options });
    assert!(Log::open(Arc::new(disk.clone()), LOG_DIR.as_ref(), LogConfig::default(), rebuilding).is_err());
    assert_eq!(disk.read(&index).unwrap(), before);
}

#[test]
fn ordinary_traces_of_a_crash_cause_no_rebuild() {
    let disk = MemDisk::new();
    let log = open(&disk, LogOpenOptions::default());
    let aborted = transact(&log, 30);
    let (last, clean) = (log.active_base_offset(), stop(&log));
    let after_crash =
        |recovery_point| LogOpenOptions { recovery_point: Some(recovery_point), ..LogOpenOptions::default() };
    let before_last = log.segments().iter().rev().nth(1).unwrap().base_offset;
    let remove_index = |disk: &MemDisk| disk.remove_file(&segment_file(last.0, "index")).unwrap();
    let tear =
        |base: Offset| move |disk: &MemDisk| overwrite(disk, &segment_file(base.0, "txnindex"), 340, b"?");
    let cases: [(Damage<'_>, LogOpenOptions, bool); 7] = [
        (&remove_index, after_crash(last), false),
        (&remove_index, after_crash(last + 1), true),
        (&remove_index, LogOpenOptions { recovery_point: None, ..clean }, true),
        (&tear(last), after_crash(log.end_offset()), false),
        (&tear(last), clean, true),
        (&tear(before_last), after_crash(before_last + 1), false),
        (&tear(before_last), after_crash(last), true),
    ];
    // Only a rebuild restores these entries.
    disk.remove_file(&segment_file(0, "txnindex")).unwrap();
    for (number, (damage, options, is_rebuilt)) in cases.into_iter().enumerate() {
        let disk = disk.crash(Survival::All);
        damage(&disk);
        assert_eq!(
            try_all_aborted(&open(&disk, options)).ok().as_ref(),
            is_rebuilt.then_some(&aborted),
            "{number}"
        );
    }
}

#[test]
fn first_abort_of_a_segment_is_indexed_after_a_crash_lost_its_file() {
    let disk = MemDisk::new();
    let aborted = transact(&mk_large_log(&disk, LogOpenOptions::default()), 1);
    append(&mk_large_log(&disk, LogOpenOptions::default()), &data(1), 0).unwrap();
    disk.remove_file(&segment_file(0, "txnindex")).unwrap();
    assert_eq!(all_aborted(&mk_large_log(&disk, LogOpenOptions::default())), aborted);
}

#[test]
fn lookups_and_starts_read_no_more_than_they_need() {
    let disk = MemDisk::new();
    let log = mk_large_log(&disk, LogOpenOptions::default());
    transact(&log, 3_000);
    let bytes_to_look_up = |from| {
        let before = disk.bytes_read();
        assert_eq!(log.aborted_transactions(Offset(from), Offset(from + 2)).unwrap().len(), 1);
        disk.bytes_read() - before
    };
    let block_bytes = 120 * ENTRY_BYTES;
    assert!(bytes_to_look_up(5_994) < 2 * block_bytes, "the end is searched first");
    assert!((0..5_900).step_by(6).all(|from| bytes_to_look_up(from) <= 7 * block_bytes));
    let options = stop(&log);
    let disk = disk.crash(Survival::All);
    mk_large_log(&disk, options);
    assert!(disk.bytes_read() < 100, "a clean start reads only the epochs");
}

#[test]
fn entry_whose_marker_is_not_after_its_first_record_is_damage() {
    let disk = MemDisk::new();
    let log = mk_large_log(&disk, LogOpenOptions::default());
    transact(&log, 4);
    overwrite(&disk, &segment_file(0, "txnindex"), 2 * ENTRY_BYTES + 10, &7_i64.to_be_bytes());
    let error = log.aborted_transactions(Offset(0), Offset(8)).unwrap_err();
    assert!(matches!(error, StorageError::Corrupt { position: 68, .. }), "{error}");
}

#[test]
fn recovery_keeps_only_entries_that_ascend_below_the_recovery_point() {
    let disk = MemDisk::new();
    let log = mk_large_log(&disk, LogOpenOptions::default());
    let (aborted, path) = (transact(&log, 2), segment_file(0, "txnindex"));
    let whole = disk.read(&path).unwrap();
    overwrite(&disk, &path, 2 * ENTRY_BYTES, &whole[34..]);
    // The second marker has the offset 3.
    for recovery_point in [3, 4] {
        let options =
            LogOpenOptions { recovery_point: Some(Offset(recovery_point)), ..LogOpenOptions::default() };
        assert_eq!(
            all_aborted(&mk_large_log(&disk.crash(Survival::All), options)),
            aborted,
            "{recovery_point}"
        );
    }
}

#[test]
fn shortened_index_is_reported_with_the_position_of_the_read() {
    let disk = MemDisk::new();
    let log = mk_large_log(&disk, LogOpenOptions::default());
    transact(&log, 300);
    disk.open(&segment_file(0, "txnindex"), Open::Existing).unwrap().set_len(199 * ENTRY_BYTES).unwrap();
    let error = log.aborted_transactions(Offset(0), Offset(1)).unwrap_err();
    let StorageError::Corrupt { position, reason, .. } = error else { panic!("{error}") };
    assert_eq!((position, &*reason), (80 * ENTRY_BYTES, "entries are missing"));
}

#[test]
fn read_after_a_start_looks_for_aborts_only_if_there_are_any() {
    let limits = ReadLimits { end_offset: Offset(2), bytes_max: 1, at_least_one: true };
    for (kind, aborts) in [(ControlRecordType::Abort, 1), (ControlRecordType::Commit, 0)] {
        let disk = MemDisk::new();
        let log = mk_large_log(&disk, LogOpenOptions::default());
        [data(1), marker(1, kind)].iter().for_each(|batch| assert!(append(&log, batch, 0).is_ok()));
        let log = mk_large_log(&disk, stop(&log));
        let start = disk.bytes_read();
        log.read(Offset(0), limits).unwrap();
        let between = disk.bytes_read();
        assert_eq!(log.read_committed(Offset(0), limits).unwrap().1.len(), aborts);
        assert_eq!(disk.bytes_read() - between > between - start, aborts > 0);
    }
}
