//! Tests of deletions and truncations that only damage, a failed directory or concurrent work causes.

use std::sync::atomic::Ordering;

use milena_core::fetcher::StepError;
use milena_core::metadata::directory::CLOSED;
use milena_core::metadata::history::{Activation, MetadataHistory};
use milena_storage::disk::FileDamage;

use super::dirs::{DIR_PATHS, IDS, mk_image, names, open, unrecovered, unrecovered_on};
use super::disk::{Layer, hooked, with_hook};
use super::lost::with_leader;
use super::*;
use crate::disk_io::DirStatus;
use crate::replica::partition::{LogCopy, Step, TruncationTarget};

/// Opens one partition in the first directory, with five batches of one record.
async fn mk_filled(disk: &MemDisk, segment_bytes: i32) -> (Partitions, Arc<Partition>) {
    let image = mk_image(&[IDS[0]]);
    let partitions = unrecovered_on(hooked(disk), &image, &[], IDS.map(Some)).unwrap();
    partitions.recover(&image).await.unwrap();
    let partition = only_partition(&partitions);
    configure(&partition, |config| config.segment_bytes = segment_bytes);
    (0..5).for_each(|_| _ = produce(&partition, crate::runtime::clock::now()));
    (partitions, partition)
}

fn begin_move(partitions: &Partitions) -> Result<(), ErrorCode> {
    partitions.move_replica(TOPIC, PartitionIndex(0), DIR_PATHS[1])
}

fn copy(partitions: &Partitions) {
    while partitions.advance_moves() {}
    partitions.advance_moves();
}

/// Runs `concurrent` once, before the first disk call of `work` for which `is_due` returns true.
fn interleave(is_due: impl Fn() -> bool + 'static, concurrent: impl FnOnce() + 'static, work: impl FnOnce()) {
    let mut concurrent = Some(concurrent);
    let hook = move |call: disk::Call| {
        if let Some(concurrent) = concurrent.take_if(|_| call.layer == Layer::Upper && is_due()) {
            concurrent();
        }
        Ok(())
    };
    with_hook(hook, work);
}

fn segment_path(base_offset: i64) -> std::path::PathBuf {
    Path::new(DIR_PATHS[0]).join(format!("{TOPIC}-0/{base_offset:020}.log"))
}

/// Changes one byte of a segment, and lets the log find the damage.
fn damage(disk: &MemDisk, partition: &Partition, base_offset: i64, position: usize) {
    assert!(disk.damage(&segment_path(base_offset), FileDamage::Flipped, position));
    let log = partition.log();
    let mut inspection = log.inspect(Offset(base_offset), true).unwrap();
    while !inspection.step(&log).unwrap().1 {}
    assert_eq!(log.damage().len(), 1);
}

#[tokio::test]
async fn copy_that_misses_a_truncation_is_discarded_and_is_emptied_when_it_is_opened() {
    let disk = MemDisk::new();
    let (partitions, partition) = mk_filled(&disk, 1 << 20).await;
    let (records, target) = (read(&partition), &partitions.dirs()[1]);
    begin_move(&partitions).unwrap();
    copy(&partitions);
    let (future, path) = (partition.future().unwrap(), target.path.join(&names(&disk, DIR_PATHS[1])[0]));
    future.close().unwrap();
    let opened_bytes = || {
        let disk: Arc<dyn Disk> = Arc::new(disk.crash(Survival::All));
        LogCopy::open(&partition, &disk, target, &path).unwrap().size_bytes()
    };
    assert_eq!(opened_bytes(), records.len() as u64);

    target.io.set_status(DirStatus { is_stalled: true, ..DirStatus::default() });
    partition.follow(LeaderEpoch(1), 1);
    partition.truncate_as_follower(LeaderEpoch(1), TruncationTarget::At(Offset(2))).unwrap();
    assert_eq!(future.copy_some(&partition).unwrap(), Step::Idle);
    assert_eq!((future.size_bytes(), opened_bytes()), (records.len() as u64, 0));
    assert_eq!(partition.log().size_bytes(), records.len() as u64 / 5 * 2);
}

#[tokio::test]
async fn second_copy_of_two_concurrent_moves_is_deleted() {
    let disk = MemDisk::new();
    let (partitions, partition) = mk_filled(&disk, 1 << 20).await;
    let (records, other) = (read(&partition), partitions.clone());
    interleave(
        || true,
        move || begin_move(&other).unwrap(),
        || assert_eq!(begin_move(&partitions), Err(ErrorCode::ReplicaNotAvailable)),
    );
    let count = |suffix| names(&disk, DIR_PATHS[1]).iter().filter(|name| name.ends_with(suffix)).count();
    assert_eq!((count("-future"), count("-delete")), (1, 1));
    copy(&partitions);
    partitions.apply(&mk_image(&[IDS[1]]));
    copy(&partitions);
    assert_eq!((partition.dir().id, read(&partition)), (IDS[1], records));
}

#[tokio::test]
async fn failure_of_the_target_directory_cancels_the_move_and_keeps_the_log() {
    let disk = MemDisk::new();
    let (partitions, partition) = mk_filled(&disk, 1 << 20).await;
    let (records, target) = (read(&partition), &partitions.dirs()[1]);
    begin_move(&partitions).unwrap();
    copy(&partitions);
    target.health.fail("a test");
    partitions.take_dir_offline(target);
    assert!(partition.future().is_none());
    assert_eq!(partitions.assignments().waiting(), BTreeMap::from([(partition.id(), IDS[0])]));
    assert_eq!(read(&only_partition(&partitions)), records);
}

#[tokio::test]
async fn truncation_waits_for_a_repair_and_recovery_truncates_at_the_damage_if_the_repair_fails() {
    let disk = MemDisk::new();
    let (partitions, partition) = mk_filled(&disk, 1 << 20).await;
    let records = read(&partition);
    let batch_bytes = records.len() / 5;
    partition.flush().unwrap();
    damage(&disk, &partition, 0, 2 * batch_bytes - 1);
    let damaged = disk.read(&segment_path(0)).unwrap();
    partition.follow(LeaderEpoch(1), 1);
    let truncate = || {
        let (partition, target) = (partition.clone(), TruncationTarget::At(Offset(3)));
        partitions.truncate(&[Truncation { partition, leader_epoch: LeaderEpoch(1), target }]).remove(0)
    };
    assert_eq!(truncate(), Err(StepError::Rejected(partition.position().unwrap())));
    partition.failures().has_failing_repair.store(true, Ordering::Relaxed);
    assert_eq!(truncate(), Err(StepError::Failed));
    assert_eq!(disk.read(&segment_path(0)).unwrap(), damaged);

    partitions.apply(&with_leader(&mk_image(&[IDS[0]]), 0, 2, CLOSED));
    partitions.report_failures();
    partitions.reopen_logs();
    assert_eq!(disk.read(&segment_path(0)).unwrap()[..], records[..batch_bytes]);
    let dir = segment_path(0).with_file_name("");
    let files = disk.list(&dir).unwrap();
    let is_side_file =
        |name| disk.read(&dir.join(name)).is_ok_and(|it| it.ends_with(&damaged[batch_bytes..]));
    assert!(files.iter().any(|it| is_side_file(&it.name)), "{files:?}");
}

#[tokio::test]
async fn repair_deletes_segments_below_the_start_and_closes_the_log_only_for_a_damaged_active_segment() {
    for (start, damaged, is_closed) in [(3, 1, false), (5, 4, true)] {
        let disk = MemDisk::new();
        let (_partitions, partition) = mk_filled(&disk, 100).await;
        partition.flush().unwrap();
        damage(&disk, &partition, damaged, read(&partition).len() - 1);
        partition.log().advance_start_keeping(Offset(start), Offset(0)).unwrap();
        let stored = || Vec::from_iter((0..5).filter(|base| disk.read(&segment_path(*base)).is_ok()));
        assert_eq!(stored(), [0, 1, 2, 3, 4]);
        partition.damage().drop_empty_segments().unwrap();
        assert_eq!(stored(), Vec::from_iter(start.min(4)..5));
        assert_eq!(partition.failures().close_cause().is_some(), is_closed);
    }
}

#[tokio::test]
async fn file_of_another_history_is_removed_only_if_no_directory_has_logs_of_that_history() {
    let with_history = |mut image: MetadataImage, random| {
        let record = MetadataHistory::default().record(Activation { offset: Offset(0), random });
        image.replay(image.next_offset(), &record).unwrap();
        image
    };
    for (image, has_logs) in [(MetadataImage::default(), false), (mk_image(&[IDS[1]]), true)] {
        let (disk, old, new) = (MemDisk::new(), with_history(image.clone(), 1), with_history(image, 2));
        open(&disk, &old, &[]).await.join_history(&old).unwrap();
        let has_files = || DIR_PATHS.map(|dir| disk.read(&Path::new(dir).join(".milena_history")).is_ok());
        assert_eq!(has_files(), [true; 2]);
        let partitions = unrecovered(&disk, &new, &[], IDS.map(Some)).unwrap();
        // The full disk prevents the write of the new file.
        disk.inject_error(Call::Write, Some(Errno::NOSPC.raw_os_error()));
        assert_eq!(partitions.join_history(&new).is_err(), has_logs);
        assert_eq!(has_files(), [has_logs; 2]);
        assert_eq!(names(&disk, DIR_PATHS[1]).contains(&format!("{TOPIC}-0")), has_logs);
    }
}

#[tokio::test]
async fn log_that_is_being_reopened_is_deleted_with_its_topic_but_kept_in_a_failed_directory() {
    for is_deleted in [true, false] {
        let disk = MemDisk::new();
        let (partitions, partition) = mk_filled(&disk, 1 << 20).await;
        let records = read(&partition);
        partitions.apply(&with_leader(&mk_image(&[IDS[0]]), 0, 2, CLOSED));
        partition.close_for("a test");
        partitions.report_failures();
        let (watched, other) = (partitions.clone(), partitions.clone());
        let is_opening =
            move || !watched.dirs()[0].changes.is_locked() && watched.0.is_opening(partition.name());
        let concurrent = move || match is_deleted {
            true => other.apply(&MetadataImage::default()),
            false => other.dirs()[0].health.fail("a test"),
        };
        interleave(is_opening, concurrent, || partitions.reopen_logs());
        let names = names(&disk, DIR_PATHS[0]);
        assert!(matches!(&names[..], [name] if name.ends_with("-delete") == is_deleted), "{names:?}");
        let found = partitions.by_name(TOPIC, PartitionIndex(0)).map(drop);
        assert_eq!(found == Err(ErrorCode::KafkaStorageError), !is_deleted, "{found:?}");
        assert!(is_deleted || disk.read(&segment_path(0)).unwrap()[..] == records[..]);
    }
}

#[tokio::test]
async fn log_that_is_not_in_the_locked_directory_is_not_truncated() {
    let partitions = open(&MemDisk::new(), &mk_image(&IDS), &[]).await;
    // The second log is in another directory, as if its move had just ended.
    let truncations = [0, 1].map(|index| {
        let (partition, leader_epoch) = (dirs::partition_at(&partitions, index).unwrap(), LeaderEpoch(1));
        (0..3).for_each(|_| _ = produce(&partition, crate::runtime::clock::now()));
        partition.follow(leader_epoch, 1);
        Truncation { partition, leader_epoch, target: TruncationTarget::At(Offset(1)) }
    });
    let results = partitions.truncate(&truncations);
    assert!(matches!(results[..], [Ok(_), Err(StepError::Rejected(_))]), "{results:?}");
    assert_eq!(truncations.map(|it| it.partition.log_end_offset()), [Offset(1), Offset(3)]);
}
