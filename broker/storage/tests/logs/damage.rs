//! Damage in inactive segments: reads fail instead of skipping records, and nothing is deleted because of it.

use std::ops::Range;
use std::sync::Arc;

use milena_protocol::records::{BatchBuilder, NewRecord, RecordBatch};
use milena_protocol::{LeaderEpoch, Offset, Timestamp, TopicId};
use milena_storage::disk::FileDamage;
use milena_storage::{Disk as _, Log, LogConfig, LogOpenOptions, MemDisk, Open, ReadLimits};

use crate::expiry::{Expire as _, limits};
use crate::support::{
    append, batches_of, clean, mk_config, mk_rules, open, overwrite, records_of, segment_file, stop,
};

/// Has 100 bytes, so a segment has six.
fn mk_batch(timestamp: i64, key: u8) -> RecordBatch {
    let mut batch = BatchBuilder::default();
    batch.push(NewRecord {
        timestamp: Timestamp(timestamp),
        key: Some(&[key]),
        value: Some(&[0; 31]),
        ..NewRecord::default()
    });
    batch.build()
}

fn mk_stopped() -> (MemDisk, LogOpenOptions) {
    let disk = MemDisk::new();
    let log = open(&disk, LogOpenOptions::default());
    overwrite(&disk, &log.dir().join("partition.metadata"), 0, b"");
    for offset in 0..20 {
        log.write_snapshot(&Vec::new()).unwrap();
        append(&log, &mk_batch(offset, offset as u8 % 10), i32::from(offset == 19)).unwrap();
    }
    assert_eq!(log.size_bytes(), 2_000);
    (disk, stop(&log))
}

fn holes(log: &Log) -> Vec<(i64, i64)> {
    for segment in log.segments() {
        let mut inspection = log.inspect(segment.base_offset, true).unwrap();
        while !inspection.step(log).unwrap().1 {}
    }
    log.damage()
        .into_iter()
        .flat_map(|it| it.holes)
        .map(|it| (it.offsets.start.0, it.offsets.end.0))
        .collect()
}

fn unreadable(log: &Log) -> Vec<i64> {
    let limits = ReadLimits { end_offset: log.end_offset(), bytes_max: 100, at_least_one: true };
    (0..20).filter(|it| log.read(Offset(*it), limits).is_err()).collect()
}

fn offsets(range: Range<i64>) -> Range<Offset> {
    Offset(range.start)..Offset(range.end)
}

#[test]
fn missing_first_segment_is_a_hole_unless_kafka_deleted_it() {
    let cases = [
        ("unchanged", Some("0\n2\n0 0\n1 19\n"), true),
        ("missing", None, true),
        ("damaged", Some("0\n2\n0 6\n"), true),
        ("trimmed by Kafka's retention", Some("0\n2\n0 6\n1 19\n"), false),
        ("cleared by Kafka's truncation", Some("0\n0\n"), false),
    ];
    for ((case, epochs, is_hole), start_offset) in
        cases.into_iter().flat_map(|it| [(it, None), (it, Some(Offset(0)))])
    {
        let ((disk, options), first) = (mk_stopped(), segment_file(0, "log"));
        let epochs_file = first.with_file_name("leader-epoch-checkpoint");
        disk.remove_file(&first).unwrap();
        disk.remove_file(&epochs_file).unwrap();
        if let Some(epochs) = epochs {
            overwrite(&disk, &epochs_file, 0, epochs.as_bytes());
        }
        let options = LogOpenOptions { has_other_replicas: true, clean: false, start_offset, ..options };
        // A new epoch replaces the file. The second start follows a kill before any checkpoint.
        append(&open(&disk, options), &mk_batch(20, 0), 2).unwrap();
        let log = open(&disk, options);
        let expected = if is_hole { (Offset(0), vec![(0, 6)]) } else { (Offset(6), vec![]) };
        assert_eq!((log.start_offset(), holes(&log)), expected, "epochs {case}, start {start_offset:?}");
    }
}

#[test]
fn missing_first_segment_above_the_recovery_point_does_not_cost_the_later_ones() {
    for removed in [&[(0, "log")][..], &[(0, "log"), (6, "snapshot")]] {
        let (disk, _) = mk_stopped();
        removed
            .iter()
            .for_each(|(base, extension)| disk.remove_file(&segment_file(*base, extension)).unwrap());
        for _ in 0..2 {
            let log = open(&disk, LogOpenOptions { has_other_replicas: true, ..LogOpenOptions::default() });
            log.replay(&mut ()).unwrap();
            assert_eq!((log.end_offset(), log.suspects(false)), (Offset(20), vec![Offset(0)]));
            assert_eq!(holes(&log), [(0, 6)]);
        }
    }
}

#[test]
fn epochs_that_were_rebuilt_without_the_first_segment_do_not_hide_its_next_removal() {
    let ((disk, mut options), first) = (mk_stopped(), segment_file(0, "log"));
    disk.remove_file(&first.with_file_name("leader-epoch-checkpoint")).unwrap();
    for _ in 0..2 {
        disk.remove_file(&first).unwrap();
        let log = open(&disk, LogOpenOptions { has_other_replicas: true, ..options });
        assert_eq!(holes(&log), [(0, 6)]);
        options = stop(&log);
    }
}

#[test]
fn topic_id_that_was_written_after_the_first_roll_does_not_hide_a_removal() {
    let ((disk, options), first) = (mk_stopped(), segment_file(0, "log"));
    let options = LogOpenOptions { has_other_replicas: true, ..options };
    disk.remove_file(&first.with_file_name("partition.metadata")).unwrap();
    open(&disk, options).write_topic_id(TopicId::default()).unwrap();
    disk.remove_file(&first).unwrap();
    assert_eq!(holes(&open(&disk, options)), [(0, 6)]);
}

#[test]
fn first_segment_that_was_removed_with_the_topic_id_is_repaired() {
    for (base, is_tiered) in [(0, false), (0, true), (1 << 40, false)] {
        let (disk, start_offset) = (MemDisk::new(), Some(Offset(base)));
        let log = open(&disk, LogOpenOptions { start_offset, ..LogOpenOptions::default() });
        (0..20).for_each(|it| _ = append(&log, &mk_batch(it, 0), 0).unwrap());
        let (options, first) = (stop(&log), offsets(base..base + 6));
        let batches = disk.read(&segment_file(base, "log")).unwrap();
        disk.remove_file(&segment_file(base, "log")).unwrap();
        let options = LogOpenOptions { has_other_replicas: true, start_offset, ..options };
        let log =
            Log::open(Arc::new(disk), log.dir(), LogConfig { is_tiered, ..mk_config() }, options).unwrap();
        assert_eq!(holes(&log), [(base, base + 6)]);
        assert!(log.copy(first.clone(), 1_000).is_err());
        let mut rewrite = log.rewrite(first).unwrap();
        rewrite.append(&log, batches.clone().into()).unwrap();
        rewrite.finish(&log).unwrap();
        assert!(rewrite.swap(&log, false).unwrap());
        assert_eq!(holes(&log), []);
        assert!((base..base + 6).flat_map(|it| log.copy(offsets(it..it + 1), 100).unwrap()).eq(batches));
    }
}

#[test]
fn any_flipped_byte_costs_only_its_batch_with_or_without_the_index() {
    for (position, has_index) in (200..300).flat_map(|it| [(it, true), (it, false)]) {
        let (disk, options) = mk_stopped();
        disk.damage(&segment_file(6, "log"), FileDamage::Flipped, position);
        if !has_index {
            disk.remove_file(&segment_file(6, "index")).unwrap();
        }
        let log = open(&disk, LogOpenOptions { leader_epoch_max: Some(LeaderEpoch(1)), ..options });
        assert!(unreadable(&log).contains(&8), "{position}");
        assert_eq!((holes(&log), unreadable(&log)), (vec![(8, 9)], vec![8]), "{position}");
    }
}

#[test]
fn inspection_of_a_deleted_segment_ends_without_a_read() {
    let (disk, options) = mk_stopped();
    let log = open(&disk, options);
    let mut inspection = log.inspect(Offset(0), true).unwrap();
    log.advance_start(Offset(6)).unwrap();
    assert_eq!(inspection.step(&log).unwrap(), (0, true));
}

#[test]
fn misplaced_batches_are_no_gap() {
    let (disk, options) = mk_stopped();
    let path = segment_file(0, "log");
    overwrite(&disk, &path, 100, &disk.read(&path).unwrap()[400..]);
    let log = open(&disk, options);
    assert!(unreadable(&log).contains(&1));
    assert_eq!(holes(&log), [(1, 4)], "the batch that does not follow them is copied too");
}

#[test]
fn outdated_seal_and_wrong_epoch_checkpoint_are_no_damage() {
    let (disk, options) = mk_stopped();
    let file = |base| disk.open(&segment_file(base, "log"), Open::Existing).unwrap();
    file(12).set_attribute(&file(0).attribute().unwrap()).unwrap();
    disk.replace(
        &segment_file(0, "log").with_file_name("leader-epoch-checkpoint"),
        b"0\n2\n0 0\n1 99\n",
        true,
    )
    .unwrap();
    for options in [options, LogOpenOptions::default()] {
        let log = open(&disk, LogOpenOptions { leader_epoch_max: Some(LeaderEpoch(1)), ..options });
        assert_eq!(batches_of(&log).len(), 20);
    }
}

#[test]
fn retention_deletes_nothing_because_of_damage() {
    let by_age = |age_ms| limits(Some(age_ms), None);
    for (path, damage, retention) in [
        (segment_file(0, "timeindex"), FileDamage::Cut, by_age(96)),
        (segment_file(0, "timeindex"), FileDamage::Zeroed, by_age(96)),
        (segment_file(6, "log"), FileDamage::Deleted, by_age(94)),
        (segment_file(6, "log"), FileDamage::Padded, limits(None, Some(1_401))),
    ] {
        let (disk, options) = mk_stopped();
        disk.damage(&path, damage, 12);
        assert_eq!(
            open(&disk, options).delete_old(Timestamp(100), retention, Offset(20)).unwrap(),
            0,
            "{damage:?}"
        );
    }
}

#[test]
fn copy_of_a_compacted_log_adds_no_value_that_was_removed() {
    let (disk, options) = mk_stopped();
    let log = open(&disk, options);
    let all: Vec<_> = batches_of(&log).into_iter().take(18).map(RecordBatch::into_bytes).collect();
    clean(&log, offsets(0..18), mk_rules(0)).unwrap();
    let compacted = records_of(&batches_of(&log));
    disk.damage(&segment_file(12, "log"), FileDamage::Flipped, 199);
    assert_eq!(holes(&log), [(13, 14)]);
    let mut rewrite = log.rewrite(offsets(0..18)).unwrap();
    rewrite.append_compacted(&log, all.concat().into(), Timestamp(0)).unwrap();
    rewrite.finish(&log).unwrap();
    assert!(rewrite.swap(&log, true).unwrap());
    assert_eq!(records_of(&batches_of(&log)), compacted);
}

#[test]
fn checkpoint_file_with_a_wrong_digit_or_an_unreadable_sector_counts_as_missing() {
    use milena_storage::dir;

    let (disk, path) = (MemDisk::new(), std::path::Path::new("/data"));
    let (file, key) = (path.join(dir::START_OFFSETS), dir::PartitionKey::from_dir_name("t-0").unwrap());
    disk.create_dir_all(path).unwrap();
    dir::write_offsets(&disk, path, dir::START_OFFSETS, &[(key, Offset(10))].into()).unwrap();
    assert_eq!(dir::read_offsets(&disk, path, dir::START_OFFSETS).unwrap().unwrap_or_default().len(), 1);
    crate::support::overwrite(&disk, &file, "0\n1\nt 0 ".len() as u64, b"9");
    assert_eq!(dir::read_offsets(&disk, path, dir::START_OFFSETS).unwrap().unwrap_or_default(), [].into());
    disk.damage(&file, FileDamage::Unreadable, 0);
    assert_eq!(dir::read_offsets(&disk, path, dir::START_OFFSETS).unwrap().unwrap_or_default(), [].into());
}
