//! Tests that periodic work and checkpoint writes follow the changes of the partitions.

use milena_storage::dir;

use super::dirs::{DIR_PATHS, IDS, mk_image, open, partition_at};
use super::*;
use crate::replica::log_dir::Work;
use crate::replica::partition::TruncationTarget;
use crate::runtime::clock::now;

fn due(partitions: &Partitions, work: Work) -> Vec<i32> {
    partitions.0.due(&partitions.dirs()[0], work).iter().map(|partition| partition.index().0).collect()
}

#[tokio::test]
async fn only_changed_partitions_are_visited_until_their_work_is_done() {
    let disk = MemDisk::new();
    let partitions = open(&disk, &mk_image(&[IDS[0]; 3]), &[]).await;
    let is_idle = || Work::ALL.into_iter().all(|work| due(&partitions, work).is_empty());
    partitions.write_high_watermarks().unwrap();
    assert!(is_idle());
    let active = partition_at(&partitions, 1).unwrap();
    configure(&active, |config| config.segment_bytes = 100);
    (0..3).for_each(|_| _ = produce(&active, now()));
    (0..2).for_each(|_| assert_eq!(due(&partitions, Work::FlushAndSweep), [1]));
    partitions.flush_and_sweep();
    partitions.write_recovery_points().unwrap();
    partitions.write_high_watermarks().unwrap();
    assert!(is_idle());
    let stored = dir::read_offsets(&disk, Path::new(DIR_PATHS[0]), dir::HIGH_WATERMARKS).unwrap().unwrap();
    assert_eq!(Vec::from_iter(stored.into_values()), [0, 3, 0].map(Offset));
}

#[tokio::test]
async fn truncation_writes_only_the_files_with_a_higher_offset() {
    let (disk, path) = (MemDisk::new(), Path::new(DIR_PATHS[0]));
    let partitions = open(&disk, &mk_image(&[IDS[0]]), &[]).await;
    let partition = partition_at(&partitions, 0).unwrap();
    (0..3).for_each(|_| _ = produce(&partition, now()));
    partitions.write_high_watermarks().unwrap();
    disk.remove_file(&path.join(dir::HIGH_WATERMARKS)).unwrap();
    partition.follow(LeaderEpoch(1), 1);
    for (end, stored) in [(3, None), (2, Some(Offset(2)))] {
        let target = TruncationTarget::At(Offset(end));
        let truncation = Truncation { partition: partition.clone(), leader_epoch: LeaderEpoch(1), target };
        assert!(partitions.truncate(&[truncation])[0].is_ok());
        assert_eq!(
            dir::read_offsets(&disk, path, dir::HIGH_WATERMARKS).unwrap().map(|it| it[partition.name()]),
            stored
        );
    }
    assert!(dir::read_offsets(&disk, path, dir::START_OFFSETS).unwrap().unwrap_or_default().is_empty());
}
