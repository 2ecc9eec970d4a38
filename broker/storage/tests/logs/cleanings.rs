//! Compaction: which segments are merged, which emptied batches are retained, and recovery from an interrupted swap.

use std::path::Path;
use std::sync::Arc;

use milena_protocol::records::{BatchBuilder, ControlRecordType, NewRecord, RecordBatch};
use milena_protocol::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};
use milena_storage::{
    AssignedBatch, Call, CleanRules, Disk, LastBatch, Log, LogConfig, LogOpenOptions, MemDisk,
};

use crate::support::{
    LOG_DIR, append, batches_of, clean, files, mk_config, mk_disk, mk_rules, open, overwrite, records_of,
    segment_file,
};

fn open_with(disk: &MemDisk, config: LogConfig) -> Log {
    Log::open(Arc::new(disk.clone()), LOG_DIR.as_ref(), config, LogOpenOptions::default()).unwrap()
}

fn with_record(mut builder: BatchBuilder, key: &[u8], value: &[u8], timestamp: i64) -> RecordBatch {
    builder.push(NewRecord {
        timestamp: Timestamp(timestamp),
        key: Some(key),
        value: Some(value),
        headers: &[],
    });
    builder.build()
}

fn keyed(key: i64, timestamp: i64) -> RecordBatch {
    with_record(BatchBuilder::default(), &key.to_be_bytes(), b"v", timestamp)
}

fn producer_builder(producer: i64, epoch: i16) -> BatchBuilder {
    BatchBuilder::default().producer(ProducerId(producer), ProducerEpoch(epoch), 0).transactional()
}

fn marker(producer: i64, epoch: i16, kind: ControlRecordType) -> RecordBatch {
    let mut builder = producer_builder(producer, epoch);
    builder.push_control(kind, Timestamp(1), &[0; 6]);
    builder.build()
}

fn append_at(log: &Log, batch: &RecordBatch, offset: i64) {
    log.append(
        &[AssignedBatch { batch, base_offset: Offset(offset), leader_epoch: LeaderEpoch(0) }],
        Timestamp(0),
    )
    .unwrap();
}

fn clean_all(log: &Log, rules: CleanRules) {
    log.begin_segment(Timestamp(0)).unwrap();
    assert_eq!(clean(log, Offset(0)..log.end_offset(), rules).unwrap(), log.end_offset());
}

fn segment_bases(log: &Log) -> Vec<i64> {
    log.segments().iter().map(|segment| segment.base_offset.0).collect()
}

fn batch_bases(log: &Log) -> Vec<i64> {
    batches_of(log).iter().map(|batch| batch.header().base_offset.0).collect()
}

#[test]
fn segments_are_joined_within_the_limits_of_a_segment_and_its_indexes() {
    // Each of the six segments has four batches, three offset entries, and one or three time entries.
    let segment_bytes = 4 * keyed(0, 0).size_bytes() as u32;
    let cases: [(u32, u32, i64, &[i64]); 6] = [
        (3 * segment_bytes, 1 << 20, 0, &[0, 12, 24]),
        (3 * segment_bytes - 1, 1 << 20, 0, &[0, 8, 16, 24]),
        (1 << 20, 3 * 3 * 8, 0, &[0, 12, 24]),
        (1 << 20, 3 * 3 * 8 - 1, 0, &[0, 8, 16, 24]),
        (1 << 20, 3 * 3 * 12, 1, &[0, 12, 24]),
        (1 << 20, 3 * 3 * 12 - 1, 1, &[0, 8, 16, 24]),
    ];
    for (joined_bytes, index_bytes_max, ms_per_batch, bases) in cases {
        let config = LogConfig { segment_bytes, index_interval_bytes: 0, ..mk_config() };
        let log = open_with(&MemDisk::new(), config);
        (0..24).for_each(|key| assert!(append(&log, &keyed(key, key * ms_per_batch), 0).is_ok()));
        log.set_config(LogConfig { segment_bytes: joined_bytes, index_bytes_max, ..config });
        clean_all(&log, mk_rules(0));
        assert_eq!(segment_bases(&log), bases, "{joined_bytes} {index_bytes_max}");
    }
}

#[test]
fn segments_are_joined_only_within_the_reach_of_relative_offsets() {
    let reach = i64::from(i32::MAX);
    for (last, segments) in [(reach + 9, 2), (reach + 10, 3)] {
        let log = open(
            &MemDisk::new(),
            LogOpenOptions { start_offset: Some(Offset(10)), ..LogOpenOptions::default() },
        );
        append_at(&log, &keyed(1, 0), 10);
        log.begin_segment(Timestamp(0)).unwrap();
        append_at(&log, &keyed(2, 0), last);
        clean_all(&log, mk_rules(0));
        assert_eq!((log.segment_count(), batch_bases(&log)), (segments, vec![10, last]));
    }
}

#[test]
fn cleaning_counts_the_keys_of_committed_records_and_the_bytes_that_remain() {
    let log = open(&MemDisk::new(), LogOpenOptions::default());
    let committed = with_record(producer_builder(1, 0), b"a", b"v", 1);
    for batch in [keyed(1, 0), committed, marker(1, 0, ControlRecordType::Commit), keyed(2, 0), keyed(1, 0)] {
        append(&log, &batch, 0).unwrap();
    }
    log.begin_segment(Timestamp(0)).unwrap();
    let mut cleaning = log.cleaning(Offset(0)..Offset(5), mk_rules(0), &mut |_| true).unwrap();
    assert_eq!((cleaning.key_count(), cleaning.end_offset()), (3, Offset(5)));
    let group = cleaning.next_group().unwrap();
    let mut cleaned = log.begin_cleaned(&group).unwrap();
    cleaning.fill(&group, &mut cleaned, &mut |_| true).unwrap();
    assert_eq!(cleaned.sizes(), (log.size_bytes() - keyed(1, 0).size_bytes() as u64, log.size_bytes()));
}

#[test]
fn aborted_record_does_not_replace_the_value_of_its_key() {
    let disk = MemDisk::new();
    let log = open_with(&disk, LogConfig::default());
    let aborted = with_record(producer_builder(1, 0), &1_i64.to_be_bytes(), b"aborted", 1);
    // The transaction spans several windows of loaded aborts, and its producer aborts and commits another one.
    let batches = [
        (0, keyed(1, 0)),
        (1, aborted.clone()),
        (100_000, aborted.clone()),
        (200_000, marker(1, 0, ControlRecordType::Abort)),
        (200_001, aborted),
        (200_002, marker(1, 0, ControlRecordType::Abort)),
        (200_003, with_record(producer_builder(1, 0), b"b", b"v", 1)),
        (200_004, marker(1, 0, ControlRecordType::Commit)),
    ];
    batches.iter().for_each(|(offset, batch)| append_at(&log, batch, *offset));
    clean_all(&log, mk_rules(0));
    assert_eq!(batch_bases(&log), [0, 200_000, 200_002, 200_003, 200_004]);
    assert!(batches_of(&log).iter().all(|batch| !batch.header().attributes.has_delete_horizon()));
    overwrite(&disk, &segment_file(0, "txnindex"), 0, b"?");
    let error = log.aborted_transactions(Offset(0), Offset(2)).unwrap_err().to_string();
    assert!(error.contains(".txnindex") && !error.contains(".cleaned"), "{error}");
}

#[test]
fn emptied_marker_stays_only_as_the_last_batch_of_its_producer() {
    let log = open_with(&MemDisk::new(), LogConfig::default());
    let abort = |producer, epoch| marker(producer, epoch, ControlRecordType::Abort);
    let data = with_record(producer_builder(1, 1), b"a", b"v", 1);
    for batch in [abort(1, 0), data, abort(1, 1), abort(2, 1), keyed(1, 0), keyed(1, 0)] {
        append(&log, &batch, 0).unwrap();
    }
    let producers =
        [(ProducerId(1), LastBatch::Marker(ProducerEpoch(1))), (ProducerId(-1), LastBatch::Data(Offset(4)))];
    for now in [0, 0, 1_000_000] {
        clean_all(&log, CleanRules { producers: producers.into(), ..mk_rules(now) });
    }
    assert_eq!((batch_bases(&log), records_of(&batches_of(&log)).len()), (vec![2, 5], 1));
}

#[test]
fn copy_of_a_compacted_log_has_the_same_epochs() {
    let [log, copy] = [(); 2].map(|()| open_with(&MemDisk::new(), LogConfig::default()));
    for epoch in [1, 1, 3, 3, 4, 4, 4] {
        append(&log, &keyed(1, 0), epoch).unwrap();
    }
    for now in [0, 1_000_000] {
        clean_all(&log, mk_rules(now));
    }
    for batch in &batches_of(&log) {
        let (base_offset, leader_epoch) = (batch.header().base_offset, batch.header().leader_epoch);
        copy.append(&[AssignedBatch { batch, base_offset, leader_epoch }], Timestamp(0)).unwrap();
    }
    assert_eq!(copy.epochs(), log.epochs());
    assert_eq!((batch_bases(&log), records_of(&batches_of(&log)).len()), (vec![0, 2, 4, 6], 1));
}

#[test]
fn large_cleaning_writes_in_pieces_and_keeps_the_modification_time() {
    let disk = MemDisk::new();
    let log = open_with(&disk, LogConfig::default());
    for key in 0..5_u8 {
        append(&log, &with_record(BatchBuilder::default(), &[key], &vec![key; 600_000], -1), 0).unwrap();
    }
    disk.open(&segment_file(0, "log"), milena_storage::Open::Existing)
        .unwrap()
        .set_modified(Timestamp(77))
        .unwrap();
    log.begin_segment(Timestamp(0)).unwrap();
    let (before, mut written) = (batches_of(&log), Vec::new());
    let mut cleaning = log.cleaning(Offset(0)..Offset(5), mk_rules(0), &mut |_| true).unwrap();
    let group = cleaning.next_group().unwrap();
    let mut cleaned = log.begin_cleaned(&group).unwrap();
    let mut throttle =
        |_| (written.push(disk.read(&segment_file(0, "log.cleaned")).unwrap().len() / 600_000), true).1;
    cleaning.fill(&group, &mut cleaned, &mut throttle).unwrap();
    assert!(log.swap(cleaned).unwrap());
    assert_eq!(written, [0, 0, 2, 2, 4]);
    assert_eq!(
        (batches_of(&log), log.segment_times(Offset(0)).unwrap().unwrap().largest),
        (before, Timestamp(77))
    );
    let limits = milena_storage::ReadLimits { end_offset: Offset(5), bytes_max: 1, at_least_one: true };
    for offset in 0..5 {
        assert_eq!(log.read(Offset(offset), limits).unwrap().into_bytes().unwrap()[7], offset as u8);
    }
    assert_eq!(files(&disk, ".txnindex").len(), 0);
}

#[test]
fn damage_is_reported_at_its_position() {
    let disk = mk_disk(7);
    let log = open(&disk, LogOpenOptions::default());
    overwrite(&disk, &segment_file(0, "log"), 390, b"?");
    let error = clean(&log, Offset(0)..Offset(6), mk_rules(0)).unwrap_err();
    assert!(matches!(error, milena_storage::StorageError::Corrupt { position: 300, .. }), "{error}");
}

#[test]
fn cleaning_of_deleted_segments_is_discarded() {
    let disk = mk_disk(20);
    let log = open(&disk, LogOpenOptions::default());
    let mut cleaning = log.cleaning(Offset(0)..Offset(6), mk_rules(0), &mut |_| true).unwrap();
    let group = cleaning.next_group().unwrap();
    let mut cleaned = log.begin_cleaned(&group).unwrap();
    cleaning.fill(&group, &mut cleaned, &mut |_| true).unwrap();
    log.advance_start(Offset(6)).unwrap();
    assert!(!log.swap(cleaned).unwrap());
    assert_eq!((segment_bases(&log), files(&disk, ".cleaned").len()), (vec![6, 12, 18], 0));
}

#[test]
fn start_completes_a_swap_unless_an_earlier_segment_was_still_being_cleaned() {
    for (cleaned, is_completed) in [(0, false), (6, false), (12, true)] {
        let disk = mk_disk(20);
        let second = disk.read(&segment_file(6, "log")).unwrap();
        overwrite(&disk, &segment_file(6, "log.swap"), 0, &second[500..]);
        overwrite(&disk, &segment_file(cleaned, "index.cleaned"), 0, b"");
        let log = open(&disk, LogOpenOptions::default());
        assert_eq!(batch_bases(&log).len(), if is_completed { 15 } else { 20 }, "{cleaned}");
        assert_eq!(files(&disk, ".swap").len() + files(&disk, ".cleaned").len(), 0);
    }
}

#[test]
fn index_of_a_swap_replaces_no_file_that_cannot_be_opened() {
    let disk = mk_disk(1);
    overwrite(&disk, &segment_file(0, "index.swap"), 0, b"");
    disk.inject_error(Call::Open, Some(24));
    assert!(
        Log::open(Arc::new(disk.clone()), Path::new(LOG_DIR), mk_config(), LogOpenOptions::default())
            .is_err()
    );
    assert_eq!(files(&disk, ".swap").len(), 1);
}

#[test]
fn aborted_index_of_a_cleaned_segment_is_created_with_its_other_files() {
    let disk = MemDisk::new();
    let log = open(&disk, LogOpenOptions::default());
    for batch in [with_record(producer_builder(1, 0), b"a", b"v", 1), marker(1, 0, ControlRecordType::Abort)]
    {
        append(&log, &batch, 0).unwrap();
    }
    log.begin_segment(Timestamp(0)).unwrap();
    let mut cleaning = log.cleaning(Offset(0)..Offset(2), mk_rules(0), &mut |_| true).unwrap();
    log.begin_cleaned(&cleaning.next_group().unwrap()).unwrap();
    assert_eq!(files(&disk, ".txnindex.cleaned").len(), 1);
}

#[test]
fn completed_swap_replaces_every_segment_that_it_covers_and_brings_its_indexes() {
    let disk = mk_disk(20);
    let joined = [0, 6].map(|base| disk.read(&segment_file(base, "log")).unwrap()[500..].to_vec()).concat();
    overwrite(&disk, &segment_file(0, "log.swap"), 0, &joined);
    overwrite(&disk, &segment_file(0, "txnindex.swap"), 0, b"");
    let log = open(&disk, LogOpenOptions::default());
    assert_eq!((segment_bases(&log), &batch_bases(&log)[..3]), (vec![0, 12, 18], &[5, 11, 12][..]));
    assert_eq!((files(&disk, ".txnindex").len(), files(&disk, ".swap").len()), (1, 0));
}
