//! Tests of stalled directories. A held lock of the directory stands for a disk call that does not return.

use std::time::Duration;

use milena_core::metadata::directory::{CLOSED, INCOMPLETE, UNASSIGNED};
use tokio_util::sync::CancellationToken;

use super::dirs::{DIR_PATHS, IDS, mk_image, names, open, partition_at};
use super::lost::{NO_LEADER, reported, with_leader};
use super::*;
use crate::disk_io::DirStatus;
use crate::runtime::clock::now;

const STALLED: DirStatus = DirStatus { is_slow: true, is_stalled: true, is_unstable: true };
const UNSTABLE: DirStatus = DirStatus { is_slow: false, is_stalled: false, is_unstable: true };
const DEADLINE: Duration = Duration::from_secs(60);

async fn open_watched(disk: &MemDisk, image: &MetadataImage) -> Partitions {
    let partitions = open(disk, image, &[]).await;
    let inner = partitions.0.clone();
    partitions.watch_stalls(move || Arc::new(inner.hosted.load().image.clone()), &CancellationToken::new());
    partitions
}

async fn await_reports(partitions: &Partitions, expected: &[(i32, Uuid)]) {
    let matched = async {
        while reported(partitions) != expected {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    assert!(tokio::time::timeout(DEADLINE, matched).await.is_ok(), "{:?}", reported(partitions));
}

#[tokio::test(flavor = "multi_thread")]
async fn other_directories_work_during_a_stall_and_an_outdated_leader_rejects_writes() {
    let partitions = open_watched(&MemDisk::new(), &mk_image(&IDS)).await;
    let (dir, stalled) = (&partitions.dirs()[0], partition_at(&partitions, 0).unwrap());
    let grown = mk_image(&[IDS[0], IDS[1], UNASSIGNED, IDS[0]]);
    let image = with_leader(&with_leader(&grown, 0, 2, IDS[0]), 1, 2, IDS[1]);
    std::thread::scope(|scope| {
        let _hung = dir.changes.lock();
        scope.spawn(|| {
            while partition_at(&partitions, 1).unwrap().progress().is_leader {
                std::thread::yield_now();
            }
            dir.io.set_status(STALLED);
        });
        partitions.apply(&with_leader(&with_leader(&mk_image(&IDS), 0, 2, IDS[0]), 1, 2, IDS[1]));
        partitions.apply(&image);
        assert_eq!(partition_at(&partitions, 2).unwrap().dir().id, IDS[1]);
        produce(&partition_at(&partitions, 2).unwrap(), now());
        partitions.write_high_watermarks().unwrap();
        let listed: Vec<_> =
            partitions.unavailable().iter().map(|it| (it.key.index.0, it.reason.label())).collect();
        assert_eq!(listed, [(0, "directory_stalled"), (3, "directory_stalled")]);
        dir.io.set_status(UNSTABLE);
        assert_eq!(crashes::append(&stalled, 1), Err(ErrorCode::KafkaStorageError));
    });
    tokio::time::timeout(DEADLINE, partitions.reopened()).await.unwrap();
    assert!(stalled.progress().is_follower);
    produce(&partition_at(&partitions, 3).unwrap(), now());
}

#[tokio::test]
async fn topic_that_is_recreated_during_a_stall_starts_empty() {
    let disk = MemDisk::new();
    let partitions = super::open(&disk, &super::mk_image(1)).await;
    partitions.watch_stalls(Arc::default, &CancellationToken::new());
    produce(&only_partition(&partitions), now());
    let dir = &partitions.dirs()[0];
    {
        let _hung = dir.changes.lock();
        dir.io.set_status(STALLED);
        (2..5).for_each(|topic_id| partitions.apply(&super::mk_image(topic_id)));
        dir.io.set_status(UNSTABLE);
    }
    tokio::time::timeout(DEADLINE, partitions.reopened()).await.unwrap();
    assert_eq!(produce(&only_partition(&partitions), now()), Offset(0));
    assert_eq!(names(&disk, DIR_PATHS[0]).len(), 2, "the deleted log and the newest one");
}

#[tokio::test]
async fn replicas_are_closed_during_a_stall_and_return_early_only_if_they_are_needed() {
    let image = (0..3).fold(mk_image(&[IDS[0]; 4]), |image, index| with_leader(&image, index, 2, IDS[0]));
    let partitions = open_watched(&MemDisk::new(), &image).await;
    configure(&partition_at(&partitions, 2).unwrap(), |config| config.min_insync_replicas = 2);
    let io = &partitions.dirs()[0].io;
    io.set_status(STALLED);
    await_reports(&partitions, &[(0, CLOSED), (1, CLOSED), (2, CLOSED)]).await;
    let closed = (0..3).fold(image, |image, index| with_leader(&image, index, 2, CLOSED));
    partitions.apply(&with_leader(&closed, 1, NO_LEADER, CLOSED));
    assert!(reported(&partitions).iter().all(|(_, directory)| *directory == CLOSED));
    io.set_status(UNSTABLE);
    await_reports(&partitions, &[(1, IDS[0]), (2, IDS[0])]).await;
    io.set_status(DirStatus::default());
    await_reports(&partitions, &[(0, IDS[0]), (1, IDS[0]), (2, IDS[0])]).await;
}

#[tokio::test]
async fn move_to_a_stalled_directory_is_rejected_and_is_cancelled_without_its_disk() {
    let disk = MemDisk::new();
    let partitions = open(&disk, &mk_image(&[IDS[0]]), &[]).await;
    let move_to = |dir: usize| partitions.request_move(TOPIC, PartitionIndex(0), DIR_PATHS[dir]);
    move_to(1).await.unwrap();
    let copies = names(&disk, DIR_PATHS[1]);
    partitions.dirs()[1].io.set_status(STALLED);
    move_to(0).await.unwrap();
    assert_eq!(move_to(1).await, Err(ErrorCode::KafkaStorageError));
    assert_eq!(names(&disk, DIR_PATHS[1]), copies);
    partitions.dirs()[1].io.set_status(UNSTABLE);
    partitions.sweep_logs();
    assert!(names(&disk, DIR_PATHS[1]).is_empty());
}

/// Returns a registry with one record, whose copy in the second directory is ready to replace the log.
async fn open_with_copy(disk: &MemDisk) -> Partitions {
    let partitions = open(disk, &mk_image(&[IDS[0]]), &[]).await;
    produce(&only_partition(&partitions), now());
    partitions.move_replica(TOPIC, PartitionIndex(0), DIR_PATHS[1]).unwrap();
    while partitions.advance_moves() {}
    partitions.apply(&mk_image(&[IDS[1]]));
    partitions
}

#[tokio::test]
async fn broker_starts_after_a_stall_and_a_kill_between_the_renames_of_a_move() {
    let (disk, target, image) = (MemDisk::new(), Path::new(DIR_PATHS[1]), mk_image(&[IDS[1]]));
    let _killed = open_with_copy(&disk).await;
    let disk = disk.crash(Survival::All);
    let copy = target.join(&names(&disk, DIR_PATHS[1])[0]);
    disk.rename(&copy, &target.join(format!("{TOPIC}-0"))).unwrap();
    let only_replica = with_leader(&image, 0, NO_LEADER, CLOSED);
    assert!(super::dirs::try_open(&disk, &only_replica, &[]).await.is_err());
    let closed = with_leader(&image, 0, 2, CLOSED);
    let partitions = open(&disk, &closed, &[]).await;
    assert_eq!(reported(&partitions), [(0, INCOMPLETE)]);
    partitions.apply(&with_leader(&closed, 0, 2, INCOMPLETE));
    assert_eq!(only_partition(&partitions).log_end_offset(), Offset(1));
}

#[tokio::test]
async fn move_waits_for_a_hung_disk_without_locking_the_other_directory() {
    for (hung, other) in [(0, 1), (1, 0)] {
        let partitions = open_with_copy(&MemDisk::new()).await;
        let (hung, other) = (&partitions.dirs()[hung], &partitions.dirs()[other]);
        std::thread::scope(|scope| {
            let _hung = hung.checkpoint_writes.lock();
            scope.spawn(|| partitions.advance_moves());
            let started = std::time::Instant::now();
            while !hung.checkpoints().is_stale(File::CleanerOffsets) {
                assert!(started.elapsed() < DEADLINE);
                std::thread::yield_now();
            }
            assert!(other.changes.try_lock().is_some());
            hung.io.set_status(STALLED);
        });
        assert_eq!(only_partition(&partitions).dir().id, IDS[0]);
        hung.io.set_status(UNSTABLE);
        partitions.advance_moves();
        assert_eq!(only_partition(&partitions).dir().id, IDS[1]);
    }
}

#[tokio::test]
async fn job_that_runs_after_the_shutdown_changes_no_log() {
    let disk = MemDisk::new();
    let partitions = open(&disk, &mk_image(&[IDS[0]]), &[]).await;
    let image = with_leader(&mk_image(&[IDS[0]; 2]), 0, 1, IDS[0]);
    partitions.0.change_hosted(|hosted| partitions.0.queue_image(hosted, &image));
    partitions.close(7).await.unwrap();
    partitions.0.update_dir(&partitions.dirs()[0]);
    assert!(!only_partition(&partitions).progress().is_leader);
    assert_eq!(names(&disk, DIR_PATHS[0]).len(), 1);
}
