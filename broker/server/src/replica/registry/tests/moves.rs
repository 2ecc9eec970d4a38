//! Tests of replica moves between log directories on an in-memory disk.

use milena_core::metadata::directory::UNASSIGNED;
use milena_core::partition::AppendOrigin;
use milena_storage::disk::crash_everywhere;

use super::dirs::{DIR_PATHS, IDS, mk_image, names, open, partition_at};
use super::*;
use crate::replica::partition::{CleanerGuard, Step, TruncationTarget};

/// Advances the moves until nothing is left to copy.
fn copy(partitions: &Partitions) {
    while partitions.advance_moves() {}
    partitions.advance_moves();
}

fn begin(partitions: &Partitions, path: &str) -> Result<(), ErrorCode> {
    partitions.move_replica(TOPIC, PartitionIndex(0), path)
}

fn fill(partition: &Arc<Partition>, count: usize) {
    for _ in 0..count {
        produce(partition, crate::runtime::clock::now());
    }
}

#[tokio::test]
async fn a_replica_moves_once_the_controller_knows_and_keeps_its_records() {
    let (disk, before, after) = (MemDisk::new(), mk_image(&[IDS[0]]), mk_image(&[IDS[1]]));
    let partitions = open(&disk, &before, &[]).await;
    let partition = partition_at(&partitions, 0).unwrap();
    fill(&partition, 5);
    let records = read(&partition);
    assert_eq!(begin(&partitions, DIR_PATHS[1]), Ok(()));
    assert_eq!(partition.future().unwrap().lag(&partition), 5);
    copy(&partitions);
    assert_eq!((partition.future().unwrap().lag(&partition), partition.dir().id), (0, IDS[0]));
    assert_eq!(partitions.assignments().waiting().len(), 1);
    fill(&partition, 2);
    partitions.apply(&after);
    copy(&partitions);
    assert_eq!(partition.dir().id, IDS[1]);
    assert!(partition.future().is_none());
    assert!(read(&partition).starts_with(&records));
    fill(&partition, 1);
    assert_eq!(names(&disk, DIR_PATHS[1]), [format!("{TOPIC}-0")]);
    assert!(names(&disk, DIR_PATHS[0]).iter().all(|name| name.ends_with("-delete")));
    let records = read(&partition);
    partitions.close(7).await.unwrap();
    let again = open(&disk, &after, &[]).await;
    let again = partition_at(&again, 0).unwrap();
    assert_eq!((again.dir().id, again.log_end_offset()), (IDS[1], Offset(8)));
    assert_eq!(read(&again), records);
}

#[tokio::test]
async fn a_replica_moves_whose_first_records_were_deleted_up_to_the_middle_of_a_batch() {
    let (disk, before, after) = (MemDisk::new(), mk_image(&[IDS[0]]), mk_image(&[IDS[1]]));
    let partitions = open(&disk, &before, &[]).await;
    let partition = partition_at(&partitions, 0).unwrap();
    let mut batch = BatchBuilder::default();
    (0..4).for_each(|_| batch.push(NewRecord { value: Some(b"x"), ..NewRecord::default() }));
    partition.append(&batch.build(), AppendOrigin::Coordinator, LeaderEpoch(0)).unwrap();
    partition.move_start(Offset(3)).unwrap();
    begin(&partitions, DIR_PATHS[1]).unwrap();
    copy(&partitions);
    partitions.apply(&after);
    copy(&partitions);
    assert_eq!(partition.dir().id, IDS[1]);
    assert_eq!((partition.log_start_offset(), partition.log_end_offset()), (Offset(3), Offset(4)));
}

#[tokio::test]
async fn a_replica_moves_while_its_records_are_deleted() {
    const ROUNDS: i64 = 3_000;
    let (disk, image) = (MemDisk::new(), mk_image(&[IDS[0]]));
    let partitions = open(&disk, &image, &[]).await;
    let partition = partition_at(&partitions, 0).unwrap();
    begin(&partitions, DIR_PATHS[1]).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for _ in 0..ROUNDS {
                fill(&partition, 1);
                partition.move_start(partition.log_end_offset()).unwrap();
            }
        });
        while partition.future().unwrap().lag(&partition) > 0 || partition.log_end_offset() < Offset(ROUNDS) {
            partition.future().unwrap().copy_some(&partition).unwrap();
        }
    });
}

#[tokio::test]
async fn a_replica_moves_while_records_keep_coming() {
    let (disk, image) = (MemDisk::new(), mk_image(&[IDS[0]]));
    let partitions = open(&disk, &image, &[]).await;
    let partition = partition_at(&partitions, 0).unwrap();
    fill(&partition, 5);
    begin(&partitions, DIR_PATHS[1]).unwrap();
    assert!(
        matches!(partition.future().unwrap().copy_some(&partition).unwrap(), Step::CaughtUp(bytes) if bytes > 0)
    );
    fill(&partition, 2);
    assert!(partition.promote(&partitions.0.disk, "former-delete").unwrap().is_some());
    assert_eq!((partition.dir().id, partition.log_end_offset()), (IDS[1], Offset(7)));
}

#[tokio::test]
async fn a_log_is_not_cleaned_while_it_moves_nor_copied_while_it_is_cleaned() {
    let (disk, before, after) = (MemDisk::new(), mk_image(&[IDS[0]]), mk_image(&[IDS[1]]));
    let partitions = open(&disk, &before, &[]).await;
    let partition = partition_at(&partitions, 0).unwrap();
    configure(&partition, |config| {
        (config.cleanup_compact, config.segment_bytes, config.min_cleanable_dirty_ratio) = (true, 250, 0.01);
    });
    (0..20).for_each(|offset| assert_eq!(crashes::append(&partition, 1), Ok(Offset(offset))));
    let plan = partition.cleaner().plan(crate::runtime::clock::now()).unwrap().unwrap();
    let cleaner_guard = CleanerGuard::try_new(&*partition);
    begin(&partitions, DIR_PATHS[1]).unwrap();
    copy(&partitions);
    assert_eq!(partition.future().unwrap().lag(&partition), 20, "a cleaning is in progress");
    drop(cleaner_guard);
    let limits = CleaningLimits { bytes_max: 1 << 20, load_factor: 0.9, keeps_tombstones: false };
    assert_eq!(
        partition.cleaner().compact(&plan, limits, &mut |_| true).unwrap(),
        None,
        "planned before the move"
    );
    assert!(!partitions.compact_dirtiest(1, &Default::default()));
    copy(&partitions);
    partitions.apply(&after);
    copy(&partitions);
    assert_eq!(partition.dir().id, IDS[1]);
    assert!(partitions.compact_dirtiest(1, &Default::default()), "cleaning resumes after the move");
}

#[tokio::test]
async fn follower_truncation_also_truncates_the_copy() {
    let (disk, before, after) = (MemDisk::new(), mk_image(&[IDS[0]]), mk_image(&[IDS[1]]));
    let partitions = open(&disk, &before, &[]).await;
    let partition = partition_at(&partitions, 0).unwrap();
    fill(&partition, 5);
    begin(&partitions, DIR_PATHS[1]).unwrap();
    copy(&partitions);
    partition.follow(LeaderEpoch(1), 1);
    partition.truncate_as_follower(LeaderEpoch(1), TruncationTarget::At(Offset(2))).unwrap();
    assert_eq!(partition.future().unwrap().lag(&partition), 0);
    partitions.apply(&after);
    copy(&partitions);
    assert_eq!((partition.dir().id, partition.log_end_offset()), (IDS[1], Offset(2)));
}

#[tokio::test]
async fn moving_a_replica_back_cancels_the_move_and_is_reported_to_the_controller() {
    let (disk, image) = (MemDisk::new(), mk_image(&[IDS[0]]));
    let partitions = open(&disk, &image, &[]).await;
    let partition = partition_at(&partitions, 0).unwrap();
    fill(&partition, 5);
    begin(&partitions, DIR_PATHS[1]).unwrap();
    copy(&partitions);
    assert_eq!(begin(&partitions, DIR_PATHS[0]), Ok(()));
    assert!(partition.future().is_none());
    assert_eq!(
        partitions.assignments().waiting(),
        BTreeMap::from([((partition.topic_id(), PartitionIndex(0)), IDS[0])])
    );
    assert!(names(&disk, DIR_PATHS[1]).iter().all(|name| name.ends_with("-delete")));
    assert_eq!(begin(&partitions, "/nowhere"), Err(ErrorCode::LogDirNotFound));
}

#[tokio::test]
async fn startup_resumes_a_move_and_a_new_replica_uses_its_preferred_directory() {
    let (disk, image) = (MemDisk::new(), mk_image(&[IDS[0]]));
    let partitions = open(&disk, &image, &[]).await;
    fill(&partition_at(&partitions, 0).unwrap(), 5);
    begin(&partitions, DIR_PATHS[1]).unwrap();
    copy(&partitions);
    partitions.close(7).await.unwrap();
    // The move was reported to the controller, but the broker stopped before the copy replaced the log.
    let assigned = mk_image(&[IDS[1]]);
    let again = open(&disk, &assigned, &[]).await;
    assert_eq!(partition_at(&again, 0).unwrap().dir().id, IDS[0]);
    copy(&again);
    assert_eq!(partition_at(&again, 0).unwrap().dir().id, IDS[1]);
    assert_eq!(
        again.move_replica(TOPIC, PartitionIndex(1), DIR_PATHS[1]),
        Err(ErrorCode::ReplicaNotAvailable)
    );
    again.apply(&mk_image(&[IDS[1], UNASSIGNED]));
    assert_eq!(partition_at(&again, 1).unwrap().dir().id, IDS[1]);
}

#[test]
fn a_move_interrupted_at_any_write_loses_nothing() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let (before, after) = (mk_image(&[IDS[0]]), mk_image(&[IDS[1]]));
    // Returns the end of the synced records, and whether the metadata has the new directory.
    let scenario = |disk: &MemDisk| {
        let (mut durable_end, mut is_reported) = (Offset(0), false);
        let live = async {
            let partitions = super::dirs::try_open(disk, &before, &[]).await?;
            let partition = partition_at(&partitions, 0).map_err(|code| anyhow::anyhow!("{code}"))?;
            for round in 0..3 {
                for _ in 0..3 {
                    crashes::append(&partition, 1).map_err(|code| anyhow::anyhow!("{code}"))?;
                }
                partition.flush()?;
                durable_end = partition.log_end_offset();
                match round {
                    0 => begin(&partitions, DIR_PATHS[1]).map_err(|code| anyhow::anyhow!("{code}"))?,
                    1 => {
                        is_reported = true;
                        partitions.apply(&after);
                    }
                    _ => {}
                }
                copy(&partitions);
            }
            anyhow::Ok(())
        };
        let _ = runtime.block_on(live);
        (durable_end, is_reported)
    };
    let crashes = crash_everywhere(MemDisk::new, scenario, |crash, (durable_end, is_reported)| {
        let image = if *is_reported { &after } else { &before };
        let partitions = runtime.block_on(open(&crash.disk, image, &[]));
        let partition = partition_at(&partitions, 0).unwrap();
        let found = partition.log_end_offset();
        assert!(found >= *durable_end, "step {} {:?}: {found} of {durable_end}", crash.step, crash.survival);
        copy(&partitions);
        let location = partition.dir().id;
        let is_reported_back = || partitions.assignments().waiting().len() == 1;
        assert!(!is_reported || location == IDS[1] || is_reported_back(), "step {}: {location}", crash.step);
        assert_eq!(partition.log_end_offset(), found);
    });
    assert!(crashes > 100, "{crashes}");
}

#[tokio::test]
async fn move_corrects_the_damaged_epoch_of_a_batch() {
    let disk = MemDisk::new();
    let partitions = open(&disk, &mk_image(&[IDS[0]]), &[]).await;
    let partition = partition_at(&partitions, 0).unwrap();
    fill(&partition, 3);
    let (position, records) = (partition.position(), read(&partition));
    let path = format!("{}/{TOPIC}-0/{:020}.log", DIR_PATHS[0], 0);
    let file = disk.open(path.as_ref(), milena_storage::Open::Existing).unwrap();
    file.write_all_at(&[&[67]], file.len().unwrap() / 3 + 15).unwrap();
    begin(&partitions, DIR_PATHS[1]).unwrap();
    copy(&partitions);
    partitions.apply(&mk_image(&[IDS[1]]));
    copy(&partitions);
    assert_eq!((partition.dir().id, partition.position()), (IDS[1], position));
    assert_eq!(read(&partition), records);
}

#[tokio::test]
async fn move_does_not_write_wrong_stored_epochs_into_batches() {
    let (disk, image) = (MemDisk::new(), mk_image(&[IDS[0]]));
    let partitions = open(&disk, &image, &[]).await;
    let partition = partition_at(&partitions, 0).unwrap();
    fill(&partition, 3);
    let (position, records) = (partition.position(), read(&partition));
    partitions.close(7).await.unwrap();
    let path = format!("{}/{TOPIC}-0/leader-epoch-checkpoint", DIR_PATHS[0]);
    disk.replace(path.as_ref(), b"0\n1\n8 0\n", true).unwrap();
    let partitions = open(&disk, &image, &[]).await;
    begin(&partitions, DIR_PATHS[1]).unwrap();
    copy(&partitions);
    partitions.apply(&mk_image(&[IDS[1]]));
    copy(&partitions);
    let moved = partition_at(&partitions, 0).unwrap();
    assert_eq!((moved.position(), read(&moved)), (position, records));
}
