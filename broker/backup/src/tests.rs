//! Tests of the search, the choice of a timeline, pins and deletion, with journals of two brokers in a bucket in memory.

use std::ops::Range;
use std::time::Duration;

use milena_bucket::{Faults, MemoryBucket, Opener};
use milena_core::fetcher::Key;
use milena_core::remote::{Chunk, Claim, ClockOffset, Entry, encode_metadata};
use milena_protocol::messages::metadata_records::{PartitionRecord, TopicRecord};
use milena_protocol::{LeaderEpoch, Offset, PartitionIndex, TopicId, Uuid};
use milena_storage::log::EpochStart;
use milena_storage::pack::{ChunkFooter, ChunkInfo};

use super::liveness::check_stopped;
use super::*;

mod timelines;

const TOPIC: Uuid = Uuid::from_u128(1 << 64 | 1);
const TAKEN_MS: i64 = 3;

/// Returns the time of `second`. An hour begins at second 10.
fn at(second: i64) -> Timestamp {
    Timestamp(1_800_000_000_000 + (second - 10) * 1000)
}

fn taken_at(second: i64) -> Timestamp {
    at(second).plus_ms(TAKEN_MS)
}

fn key(partition: i32) -> Key {
    Key { topic_id: TopicId(TOPIC), partition: PartitionIndex(partition) }
}

fn mk_backup(memory: &MemoryBucket, second: i64) -> Backup {
    Backup { bucket: Arc::new(memory.clone()), timeline: Timeline::new(at(second), 7) }
}

/// Returns a journal in which node `n` leads partition `n`.
fn mk_journal(name: JournalName) -> Journal {
    let entry = Entry {
        key: key(name.node.0),
        epoch: LeaderEpoch(5),
        claim: Claim::Covered,
        log_start: Offset::ZERO,
        floor: None,
        compacted_copy: None,
        chunked: Offset::ZERO,
        journaled_from: Timestamp::NONE,
        since: EARLIEST,
        epochs: vec![(LeaderEpoch(5), Offset::ZERO)],
        base: Offset::ZERO,
        end: Offset::ZERO,
        position: 0,
        size_bytes: 0,
        crc: 0,
        open: Vec::new(),
        ended: Vec::new(),
        is_compacted: false,
    };
    let is_full = name.sequence.is_multiple_of(20);
    Journal {
        name,
        taken: name.time.plus_ms(TAKEN_MS),
        is_full,
        is_partial: false,
        stored_below: name.sequence,
        metadata: at(0),
        metadata_offset: Offset(9),
        next_producer_id: 1000,
        brokers: vec![NodeId(0), NodeId(1)],
        clock: Some(ClockOffset { controller_epoch: LeaderEpoch(1), clock_offset_ms: 0 }),
        commits: Vec::new(),
        entries: if is_full { vec![entry] } else { Vec::new() },
    }
}

async fn put(backup: &Backup, key: String, object: Bytes) {
    backup.bucket.put(&key, vec![object]).await.unwrap();
}

async fn put_journal(backup: &Backup, journal: Journal) {
    let object = pack::wrap(Kind::Journal, &journal.encode()).unwrap();
    put(backup, backup.timeline.journal_key(journal.name), object).await;
}

/// Stores a second run of both nodes, with newer metadata.
async fn restart(backup: &Backup, seconds: Range<i64>) {
    let metadata = at(seconds.start);
    for node in [NodeId(0), NodeId(1)] {
        let object = backup.required(&backup.timeline.metadata_key(node, at(0))).await.unwrap();
        put(backup, backup.timeline.metadata_key(node, metadata), object).await;
        for (sequence, second) in (0..).zip(seconds.clone()) {
            let name = JournalName { node, time: at(second), run: 2, sequence };
            put_journal(backup, Journal { metadata, metadata_offset: Offset(20), ..mk_journal(name) }).await;
        }
    }
}

/// Stores a timeline in which each node has a journal for each of its seconds.
async fn mk_filled(memory: &MemoryBucket, seconds: [Range<i64>; 2]) -> Backup {
    fill(mk_backup(memory, seconds[0].start), seconds).await
}

async fn fill(backup: Backup, seconds: [Range<i64>; 2]) -> Backup {
    let mut image = MetadataImage::default();
    image.replay(Offset(0), &TopicRecord { name: "orders".into(), topic_id: TOPIC }.into()).unwrap();
    for partition_id in 0..2 {
        let record = PartitionRecord {
            partition_id,
            topic_id: TOPIC,
            replicas: vec![partition_id],
            ..Default::default()
        };
        image.replay(image.next_offset(), &record.into()).unwrap();
    }
    let metadata = pack::wrap(Kind::Metadata, &encode_metadata(&image)).unwrap();
    put(&backup, backup.timeline.start_key(), pack::encode_start("old")).await;
    for (node, seconds) in (0..).map(NodeId).zip(seconds) {
        put(&backup, backup.timeline.metadata_key(node, at(0)), metadata.clone()).await;
        for (sequence, second) in (0..).zip(seconds) {
            let name = JournalName { node, time: at(second), run: 1, sequence };
            put_journal(&backup, mk_journal(name)).await;
        }
    }
    backup
}

async fn restore(
    memory: &MemoryBucket,
    second: i64,
    settings: RestoreSettings,
) -> Result<Option<Plan>, BackupError> {
    let opener: Opener = Arc::new(|url: &str| Err(BucketError::Denied(url.to_owned())));
    let Some((attempt, plan, _)) = prepare(&mk_backup(memory, second), &opener, &settings).await? else {
        return Ok(None);
    };
    attempt.begin(&plan, "new").await?;
    Ok(Some(plan))
}

fn latest() -> RestoreSettings {
    RestoreSettings::default()
}

fn until(time: Timestamp) -> RestoreSettings {
    RestoreSettings { time: Some(time), ..latest() }
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: Result<T, BackupError>, text: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(text), "{error}");
}

#[tokio::test]
async fn only_a_working_bucket_without_an_explicit_choice_means_no_backup() {
    let memory = MemoryBucket::new(0);
    assert_eq!(restore(&memory, 0, latest()).await, Ok(None));
    assert_fails(restore(&memory, 0, until(at(0))).await, "no backup matches");
    assert!(memory.keys().is_empty());
    memory.set_faults(Faults { error_percent: 100, ..Faults::default() });
    assert_fails(restore(&memory, 0, latest()).await, "injected");
}

#[tokio::test]
async fn journals_are_listed_in_order_across_minutes_and_hours() {
    let backup = mk_filled(&MemoryBucket::new(0), [0..200, 0..1]).await;
    let listed = backup.journals(NodeId(0), at(8)..=at(190)).await.unwrap();
    assert!(listed.iter().map(|it| it.0.time).eq((8..=190).map(at)));
    let oldest = backup.oldest_journals(NodeId(0), at(12), 99).await.unwrap();
    assert!(oldest.iter().map(|it| it.time).eq((0..12).map(at)));
}

#[tokio::test]
async fn search_and_single_check_agree_after_a_clock_error() {
    let memory = MemoryBucket::new(0);
    let backup = mk_filled(&memory, [0..10, 0..45]).await;
    // Node 0 pauses, so its last full tick is older than the footers that are first loaded for node 1.
    for (sequence, second) in (10..).zip(40..45) {
        put_journal(&backup, mk_journal(JournalName { node: NodeId(0), time: at(second), run: 1, sequence }))
            .await;
    }
    let clock = Some(ClockOffset { controller_epoch: LeaderEpoch(1), clock_offset_ms: 20_000 });
    let name = JournalName { node: NodeId(1), time: at(15), run: 1, sequence: 15 };
    put_journal(&backup, Journal { clock, ..mk_journal(name) }).await;
    assert_eq!(restore(&memory, 100, latest()).await.unwrap().unwrap().point.time, at(14));
    assert_fails(backup.point_at(at(44)).await, "the clocks of the brokers differ");
}

#[tokio::test]
async fn timeline_without_a_point_stands_for_its_plan() {
    let memory = MemoryBucket::new(0);
    let source = mk_filled(&memory, [0..50, 0..30]).await;
    let first = restore(&memory, 100, latest()).await.unwrap().unwrap();
    assert_eq!(
        (first.point.time, first.epoch, first.next_producer_id),
        (at(29), LeaderEpoch(1005), 10_001_000)
    );
    assert!(source.is_pinned(at(100)).await.unwrap());
    let second = restore(&memory, 200, latest()).await.unwrap().unwrap();
    assert_eq!(second, Plan { epoch: LeaderEpoch(2005), next_producer_id: 20_001_000, ..first });
}

#[tokio::test]
async fn plan_of_a_deposed_controller_does_not_hide_the_cluster_that_ran() {
    let memory = MemoryBucket::new(0);
    mk_filled(&memory, [0..9, 0..9]).await;
    restore(&memory, 101, latest()).await.unwrap();
    let served = mk_filled(&memory, [100..109, 100..109]).await;
    assert_eq!(restore(&memory, 200, latest()).await.unwrap().unwrap().source, served.timeline);
}

#[tokio::test]
async fn overlapping_timelines_need_a_choice() {
    let memory = MemoryBucket::new(0);
    let timeline = mk_filled(&memory, [0..20, 0..20]).await.timeline;
    mk_filled(&memory, [10..20, 10..20]).await;
    assert_fails(restore(&memory, 100, latest()).await, "set restore.timeline");
    let settings = RestoreSettings { timeline: Some(timeline.clone()), ..latest() };
    assert_eq!(restore(&memory, 100, settings).await.unwrap().unwrap().source, timeline);
}

#[tokio::test]
async fn both_ends_of_the_range_can_be_restored_and_no_earlier_time() {
    let memory = MemoryBucket::new(0);
    mk_filled(&memory, [0..9, 0..9]).await;
    let backup = mk_filled(&memory, [20..60, 20..60]).await;
    put(&backup, backup.timeline.horizon_key(at(30)), Bytes::new()).await;
    assert_eq!(backup.range().await, Ok(Some((taken_at(30), taken_at(59)))));
    for second in [30, 59] {
        let plan = restore(&memory, 100 + second, until(taken_at(second))).await.unwrap().unwrap();
        assert_eq!(plan.point, backup.point_at(at(second)).await.unwrap());
    }
    assert_fails(restore(&memory, 200, until(at(30))).await, "no backup of the requested time");
}

#[tokio::test]
async fn range_selects_its_timeline_if_the_clocks_of_the_brokers_are_behind() {
    let memory = MemoryBucket::new(0);
    mk_filled(&memory, [0..9, 0..9]).await;
    let backup = fill(mk_backup(&memory, 25), [20..30, 20..30]).await;
    let (from, _) = backup.range().await.unwrap().unwrap();
    assert_eq!(restore(&memory, 100, until(from)).await.unwrap().unwrap().source, backup.timeline);
}

#[tokio::test]
async fn point_before_a_long_outage_is_found_by_samples_and_needs_consent() {
    let memory = MemoryBucket::new(0);
    let backup = mk_filled(&memory, [0..3000, 0..700]).await;
    assert_eq!(backup.last_point(None).await.unwrap().unwrap().time, at(699));
    assert!(memory.get_count() < 1500);
    assert_fails(
        restore(&memory, 4000, latest()).await,
        &format!("restore.time={}", format_time(taken_at(699))),
    );
    assert_eq!(restore(&memory, 4000, until(taken_at(699))).await.unwrap().unwrap().point.time, at(699));
}

/// Stores a journal of node 0 that has the offsets below 40 of its partition. It replaces the empty journal of `second`.
async fn put_records(backup: &Backup, second: i64) {
    let name = JournalName { node: NodeId(0), time: at(second), run: 1, sequence: second.unsigned_abs() };
    let full = mk_journal(JournalName { sequence: 0, ..name });
    let entries = full.entries.into_iter().map(|entry| Entry { end: Offset(40), ..entry }).collect();
    put_journal(backup, Journal { entries, ..mk_journal(name) }).await;
}

#[tokio::test]
async fn records_after_the_point_need_a_choice_unless_they_are_from_the_last_seconds() {
    let memory = MemoryBucket::new(0);
    put_records(&mk_filled(&memory, [0..9, 0..6]).await, 7).await;
    assert_eq!(restore(&memory, 100, latest()).await.unwrap().unwrap().point.time, at(5));

    let memory = MemoryBucket::new(0);
    put_records(&mk_filled(&memory, [0..19, 0..6]).await, 7).await;
    let message =
        format!("offsets 0 to 39 of orders-0; set restore.time={} to discard", format_time(taken_at(5)));
    for settings in [latest(), until(taken_at(15))] {
        assert_fails(restore(&memory, 100, settings).await, &message);
    }
    let choices = [
        (100, until(taken_at(5)), 0),
        (200, RestoreSettings { discard_ms_max: Some(20_000), ..latest() }, 0),
        (300, RestoreSettings { is_partial: true, ..latest() }, 40),
    ];
    for (second, settings, end) in choices {
        let memory = memory.snapshot();
        let plan = restore(&memory, second, settings).await.unwrap().unwrap();
        assert_eq!(plan.point.partitions[&key(0)].end, Offset(end));
    }
}

#[tokio::test]
async fn partition_that_was_offline_for_a_moment_discards_no_records_of_others() {
    let memory = MemoryBucket::new(0);
    let backup = mk_filled(&memory, [0..9, 0..6]).await;
    put_records(&backup, 7).await;
    for second in 6..9 {
        let name = JournalName { node: NodeId(1), time: at(second), run: 1, sequence: second.unsigned_abs() };
        put_journal(&backup, Journal { is_full: true, ..mk_journal(name) }).await;
    }
    assert_fails(restore(&memory, 100, latest()).await, "orders-1 has no leader), but it has later records");
}

#[tokio::test]
async fn records_from_before_the_first_point_are_not_replaced_by_an_empty_cluster() {
    let memory = MemoryBucket::new(0);
    let backup = mk_filled(&memory, [0..19, 0..0]).await;
    assert_eq!(restore(&memory, 100, latest()).await, Ok(None));
    put_chunk(&backup, Offset::ZERO, Offset(40)).await;
    assert_fails(restore(&memory, 100, latest()).await, "offsets 0 to 39 of orders-1; set restore.timeline");
}

/// Stores a chunk of partition 1.
async fn put_chunk(backup: &Backup, base: Offset, end: Offset) {
    let (Key { topic_id, partition }, epoch) = (key(1), LeaderEpoch(8));
    let epochs = vec![EpochStart { epoch, start_offset: base }];
    let info = ChunkInfo {
        topic_id,
        partition,
        base,
        end,
        log_start: Offset::ZERO,
        epochs,
        producers: Vec::new(),
        aborted: Vec::new(),
    };
    let object = ChunkFooter::build(info, &Bytes::new()).unwrap().encode().unwrap();
    let chunk = Chunk {
        base,
        end,
        epoch,
        max_timestamp: Timestamp::NONE,
        written: at(5),
        upload: None,
        size_bytes: 0,
    };
    put(backup, backup.timeline.chunk_key(key(1), &chunk), object).await;
}

#[tokio::test]
async fn partial_restore_keeps_the_records_that_an_import_has_not_copied() {
    for (base, end, is_downloaded) in [(0, 10, false), (30, 40, false), (0, 10, true)] {
        let (memory, partial) = (MemoryBucket::new(0), RestoreSettings { is_partial: true, ..latest() });
        put_chunk(&mk_filled(&memory, [0..9, 0..0]).await, Offset::ZERO, Offset(40)).await;
        let mut origin = restore(&memory, 100, partial.clone()).await.unwrap().unwrap();
        origin.point.partitions.get_mut(&key(1)).unwrap().is_downloaded = is_downloaded;
        let importing = mk_filled(&memory, [100..109, 0..0]).await;
        let start = pack::encode_restored_start("new", &origin.encode()).unwrap();
        put(&importing, importing.timeline.start_key(), start).await;
        put_chunk(&importing, Offset(base), Offset(end)).await;
        let plan = restore(&memory, 200, partial).await.unwrap().unwrap();
        let cut = &plan.point.partitions[&key(1)];
        assert_eq!((cut.log_start, cut.end), (Offset::ZERO, Offset(40)));
        assert_eq!(plan.source, if is_downloaded { origin.source } else { importing.timeline });
    }
}

#[tokio::test]
async fn partial_restore_uses_the_chunks_of_a_node_without_journals() {
    let (memory, end) = (MemoryBucket::new(0), Offset(40));
    put_chunk(&mk_filled(&memory, [0..70, 0..0]).await, Offset::ZERO, end).await;
    assert_fails(restore(&memory, 100, latest()).await, "restore.partial");
    let plan =
        restore(&memory, 100, RestoreSettings { is_partial: true, ..latest() }).await.unwrap().unwrap();
    assert_eq!((plan.point.partitions[&key(1)].end, plan.epoch), (end, LeaderEpoch(1008)));
    assert_eq!(mk_backup(&memory, 100).plan().await, Ok(Some(plan)));
}

#[tokio::test]
async fn damaged_journal_is_named_and_leaves_earlier_points_restorable() {
    let memory = MemoryBucket::new(0);
    let backup = mk_filled(&memory, [0..9, 0..9]).await;
    let key = backup.timeline.journal_key(JournalName { node: NodeId(1), time: at(8), run: 1, sequence: 8 });
    put(&backup, key.clone(), Bytes::from("damaged")).await;
    assert_fails(restore(&memory, 100, latest()).await, &key);
    assert_eq!(restore(&memory, 100, until(taken_at(7))).await.unwrap().unwrap().point.time, at(7));
}

#[tokio::test]
async fn timeline_is_deleted_only_if_it_is_neither_live_nor_needed() {
    let (memory, next_week) = (MemoryBucket::new(0), at(8 * 86_400));
    let backup = mk_filled(&memory, [0..9, 0..9]).await;
    assert_fails(backup.delete(at(30)).await, "is live");
    restore(&memory, 100, latest()).await.unwrap();
    assert_fails(
        backup.delete(at(200)).await,
        &format!("is pinned by timeline {}", mk_backup(&memory, 100).timeline),
    );
    assert!(!backup.is_pinned(next_week).await.unwrap());
    assert_fails(backup.delete(next_week).await, "unfinished import");
    mk_backup(&memory, 100).delete(at(200)).await.unwrap();
    backup.delete(at(200)).await.unwrap();
    assert!(memory.keys().is_empty());
}

#[tokio::test]
async fn timeline_is_live_during_a_long_interval() {
    for seconds in [[298, 300], [300, 300]] {
        let backup = mk_filled(&MemoryBucket::new(0), [0..1, 0..1]).await;
        for (sequence, second) in (1..).zip(seconds) {
            let name = JournalName { node: NodeId(0), time: at(second), run: 1, sequence };
            let object = pack::wrap(Kind::Journal, &mk_journal(name).encode()).unwrap();
            put(&backup, backup.timeline.journal_key(name), object).await;
        }
        assert_fails(backup.delete(at(590)).await, "is live");
        backup.delete(at(700)).await.unwrap();
    }
}

#[tokio::test]
async fn journals_of_a_timeline_are_deleted_after_its_chunks() {
    let memory = MemoryBucket::new(0);
    let backup = mk_filled(&memory, [0..40, 0..40]).await;
    put_chunk(&backup, Offset::ZERO, Offset(40)).await;
    memory.set_faults(Faults { delay_ms_max: 4, ..Faults::default() });
    let count = |part: &str| memory.keys().iter().filter(|key| key.contains(part)).count();
    let mut deletion = std::pin::pin!(backup.delete(at(200)));
    let checked = std::future::poll_fn(|context| {
        assert!(count("/chunks/") == 0 || count("/journal/") == 80);
        deletion.as_mut().poll(context)
    });
    checked.await.unwrap();
    assert!(memory.keys().is_empty());
}

#[tokio::test]
async fn timeline_without_its_start_object_is_deleted_only_if_it_is_not_live() {
    let memory = MemoryBucket::new(0);
    let backup = mk_filled(&memory, [0..9, 0..9]).await;
    backup.bucket.delete(&backup.timeline.start_key()).await.unwrap();
    assert_fails(backup.delete(at(30)).await, "is live");
    backup.delete(at(200)).await.unwrap();
    assert!(memory.keys().is_empty());
}

#[tokio::test]
async fn attempt_has_no_objects_before_it_begins_or_after_it_is_discarded() {
    let memory = MemoryBucket::new(0);
    mk_filled(&memory, [0..9, 0..9]).await;
    restore(&memory, 50, latest()).await.unwrap();
    let before = memory.keys();
    let opener: Opener = Arc::new(|url: &str| Err(BucketError::Denied(url.to_owned())));
    let (attempt, plan, _) = prepare(&mk_backup(&memory, 100), &opener, &latest()).await.unwrap().unwrap();
    assert_eq!(memory.keys(), before);
    attempt.begin(&plan, "new").await.unwrap();
    assert_eq!(memory.keys().len(), before.len() + 2);
    attempt.discard().await.unwrap();
    assert_eq!(memory.keys(), before);
}

#[tokio::test]
async fn restore_waits_only_while_a_cluster_stores_journals() {
    let memory = MemoryBucket::new(0);
    let backup = mk_filled(&memory, [0..9, 0..9]).await;
    // With this interval, a wait would exceed the timeout.
    let later = mk_backup(&memory, 200);
    let check = check_stopped(&later, 100_000, Duration::ZERO);
    tokio::time::timeout(Duration::from_secs(30), check).await.unwrap().unwrap();
    // A newer timeline of a stopped cluster must not hide the running one.
    fill(mk_backup(&memory, 2), [2..4, 2..4]).await;
    let own = mk_backup(&memory, 9);
    let broker = async {
        for sequence in 9..3000 {
            put_journal(&backup, mk_journal(JournalName { node: NodeId(1), time: at(9), run: 1, sequence }))
                .await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        biased;
        () = broker => panic!("the check does not end"),
        result = check_stopped(&own, 20, Duration::ZERO) => assert_fails(result, "written by the brokers {1}"),
    }
    check_stopped(&own, 20, Duration::ZERO).await.unwrap();
}

#[tokio::test]
async fn repeated_attempt_finds_brokers_that_resume_their_uploads() {
    for (node, second) in [(1, 205), (1, 9), (7, 9)] {
        let memory = MemoryBucket::new(0);
        let backup = mk_filled(&memory, [0..9, 0..9]).await;
        let own = mk_backup(&memory, 200);
        let broker = async {
            tokio::time::sleep(Duration::from_millis(600)).await;
            let name = JournalName { node: NodeId(node), time: at(second), run: 1, sequence: 9 };
            put_journal(&backup, mk_journal(name)).await;
        };
        let check = || check_stopped(&own, 20, Duration::from_secs(1));
        assert_fails(futures::future::join(broker, check()).await.1, &format!("by the brokers {{{node}}}"));
        // While writes fail, the absence of new journals proves nothing.
        memory.set_faults(Faults { late_percent: 100, ..Faults::default() });
        assert!(matches!(check().await, Err(BackupError::Bucket(_))));
    }
}

#[tokio::test]
async fn point_from_before_a_clock_was_set_back_needs_a_time() {
    for first_run in [3600..3609, 0..200] {
        let memory = MemoryBucket::new(0);
        let backup = fill(mk_backup(&memory, 0), [first_run.clone(), first_run]).await;
        restart(&backup, 20..30).await;
        for second in [40, 9000] {
            assert_fails(restore(&memory, second, latest()).await, "was set back; set restore.time");
        }
        let point = restore(&memory, 40, until(taken_at(29))).await.unwrap().unwrap().point;
        assert_eq!((point.time, point.metadata.1), (at(29), at(20)));
    }
}

#[tokio::test]
async fn run_that_has_passed_the_times_of_an_earlier_run_needs_no_time() {
    let memory = MemoryBucket::new(0);
    restart(&mk_filled(&memory, [0..90, 0..90]).await, 20..100).await;
    assert_eq!(restore(&memory, 200, latest()).await.unwrap().unwrap().point.time, at(99));
}

#[tokio::test]
async fn missing_journals_are_an_error_if_a_backup_stored_later_objects() {
    let memory = MemoryBucket::new(0);
    let backup = mk_filled(&memory, [0..0, 0..0]).await;
    assert_eq!(restore(&memory, 100, latest()).await, Ok(None));
    put_chunk(&backup, Offset::ZERO, Offset(40)).await;
    assert_fails(restore(&memory, 100, latest()).await, "but no journals");
    // A cluster without backups stores no metadata.
    for node in [NodeId(0), NodeId(1)] {
        backup.bucket.delete(&backup.timeline.metadata_key(node, at(0))).await.unwrap();
    }
    assert_eq!(restore(&memory, 100, latest()).await, Ok(None));
}

#[tokio::test]
async fn undamaged_range_ends_before_a_damaged_journal_or_metadata_object() {
    let memory = MemoryBucket::new(0);
    let backup = mk_filled(&memory, [0..9, 0..9]).await;
    restart(&backup, 20..30).await;
    let journal =
        backup.timeline.journal_key(JournalName { node: NodeId(1), time: at(29), run: 2, sequence: 9 });
    for (key, second) in [(journal, 28), (backup.timeline.metadata_key(NodeId(1), at(20)), 8)] {
        put(&backup, key, Bytes::from("damaged")).await;
        assert!(backup.range().await.is_err());
        let (from, last) = backup.undamaged_range().await.unwrap().unwrap();
        assert!(from < last && last == taken_at(second), "{from} {last}");
        for (time, start) in [(from, 100 + second), (last, 200 + second)] {
            assert!(restore(&memory, start, until(time)).await.unwrap().is_some());
        }
    }
}
