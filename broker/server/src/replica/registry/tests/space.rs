//! Tests of a disk with little or no free space.

use milena_core::fetcher::FetchedRecords;
use milena_core::metadata::directory::LOST;
use milena_protocol::Records;
use tokio_util::sync::CancellationToken;

use super::crashes::configured;
use super::dirs::{DIR_PATHS, IDS, names, partition_at};
use super::*;
use crate::runtime::clock::{CLOCK_OFFSET_MS, now};

#[tokio::test]
async fn deleted_log_stays_for_the_delay_after_a_start_unless_the_disk_is_full() {
    for is_full in [false, true] {
        let (disk, empty) = (MemDisk::new(), MetadataImage::default());
        let killed = open(&disk, &mk_image(1)).await;
        produce(&only_partition(&killed), now());
        killed.apply(&empty);
        let disk = disk.crash(Survival::All);
        let partitions = open(&disk, &empty).await;
        let has_deleted_log = || {
            partitions.sweep_logs();
            names(&disk, DIR_PATHS[0]).iter().any(|name| name.ends_with("-delete"))
        };
        assert!(has_deleted_log());
        if is_full {
            disk.set_usable_bytes(0);
            partitions.apply(&mk_image(2));
        } else {
            CLOCK_OFFSET_MS.set(60_000);
        }
        assert!(!has_deleted_log(), "{is_full}");
        CLOCK_OFFSET_MS.set(0);
    }
}

#[tokio::test]
async fn log_opens_on_a_full_disk_and_retention_frees_space() {
    let image = mk_image(1);
    for (stopped_at, segment_bytes, is_clean) in [0, 1, 100]
        .into_iter()
        .flat_map(|at| [(at, 5_000, false), (at, 1 << 20, false), (at, 5_000, true), (at, 1 << 20, true)])
    {
        let disk = MemDisk::new();
        let first = open(&disk, &image).await;
        (0..stopped_at).for_each(|_| _ = crashes::append(&only_partition(&first), 1).unwrap());
        first.close(7).await.unwrap();
        let second = open(&disk, &image).await;
        configure(&only_partition(&second), |config| config.segment_bytes = segment_bytes);
        disk.set_usable_bytes(40_000);
        while crashes::append(&only_partition(&second), 1).is_ok() {}
        let values = crashes::values(&only_partition(&second));
        if is_clean {
            second.close(8).await.ok();
        }
        let disk = disk.crash(Survival::All);
        // Another log takes each block that recovery frees.
        disk.inject_error(Call::Write, Some(Errno::NOSPC.raw_os_error()));
        let partitions = open(&disk, &image).await;
        let partition = only_partition(&partitions);
        assert_eq!(crashes::values(&partition), values);
        disk.inject_error(Call::Write, None);
        disk.set_usable_bytes(0);
        configure(&partition, |config| config.retention_ms = 1);
        partitions.clean();
        partitions.flush_and_sweep();
        assert_eq!(partition.size_bytes(), 0, "{stopped_at} {segment_bytes} {is_clean}");
    }
}

const MIB: u64 = 1 << 20;

/// Appends records of 100 KB to a compacted log, 100 in each segment.
fn fill_compacted(partition: &Arc<Partition>, segments: u32, keys: u32) {
    configure(partition, |config| (config.cleanup_compact, config.segment_bytes) = (true, 10_050_000));
    let value = vec![1; 100_000];
    for number in 0..=segments * 100 {
        let (mut builder, key) = (BatchBuilder::default(), (number % keys).to_be_bytes());
        builder.push(NewRecord { timestamp: now(), key: Some(&key), value: Some(&value), headers: &[] });
        let options = ProduceOptions { acks_all: true, zstd_allowed: true, transaction: UNCHECKED };
        partition.produce(builder.build().into_bytes(), options).unwrap();
    }
}

#[tokio::test]
async fn cleaner_skips_a_log_until_its_output_fits() {
    let disk = MemDisk::new();
    let partitions = open(&disk, &mk_image_in(&[IDS[0]; 2], TOPIC, 1)).await;
    let logs = [0, 1].map(|index| partition_at(&partitions, index).unwrap());
    fill_compacted(&logs[0], 3, u32::MAX);
    fill_compacted(&logs[1], 1, 1);
    let compact = |usable_bytes| {
        for _ in &logs {
            disk.set_usable_bytes(usable_bytes);
            partitions.compact_dirtiest(1, &CancellationToken::new());
        }
        assert_eq!(logs[0].dir().health.check_write(), Ok(()));
        logs.each_ref().map(|it| (it.cleaner().cleaned_to().0, it.cleaner().is_uncleanable()))
    };
    assert_eq!(compact(8 * MIB), [(-1, true), (100, false)]);
    let changes = disk.changes();
    compact(8 * MIB);
    assert_eq!(disk.changes(), changes, "no further attempt without more space");
    assert_eq!(compact(14 * MIB), [(300, false), (100, false)], "the space for one segment is enough");
    assert!(!logs[0].log().has_pending_deletes(), "the replaced segments are removed");
}

#[tokio::test]
async fn move_is_cancelled_before_it_fills_its_target() {
    let disk = MemDisk::new();
    let partitions = dirs::open(&disk, &dirs::mk_image(&[IDS[0]]), &[]).await;
    fill_compacted(&only_partition(&partitions), 1, 1);
    disk.set_usable_bytes(8 * MIB);
    partitions.move_replica(TOPIC, PartitionIndex(0), DIR_PATHS[1]).unwrap();
    partitions.0.pending_deletes.add(Path::new(DIR_PATHS[1]).join("old-0.1-delete"), 0);
    while partitions.advance_moves() {}
    assert!(only_partition(&partitions).future().is_some(), "a deleted log may free enough space");
    partitions.sweep_logs();
    while partitions.advance_moves() {}
    assert_eq!(partitions.dirs()[1].health.check_write(), Ok(()));
    assert!(only_partition(&partitions).future().is_none());
}

#[tokio::test]
async fn preallocation_does_not_slow_down_recovery() {
    let (disk, image) = (MemDisk::new(), mk_image(1));
    let partitions = open(&disk, &image).await;
    let configured =
        configured(image, &[("preallocate", "true"), ("segment.bytes", "5000000"), ("segment.ms", "1")]);
    partitions.apply(&configured);
    (0..2).for_each(|second| _ = produce(&only_partition(&partitions), Timestamp(second * 1_000)));
    let disk = disk.crash(Survival::All);
    assert_eq!(only_partition(&open(&disk, &configured).await).log().segment_count(), 2);
    assert!(disk.bytes_read() < 10_000, "{} bytes", disk.bytes_read());
}

#[tokio::test]
async fn cleaner_continues_when_the_space_returns_after_a_dip() {
    let disk = MemDisk::new();
    let partitions = open(&disk, &mk_image(1)).await;
    let partition = only_partition(&partitions);
    fill_compacted(&partition, 1, 1);
    disk.set_usable_bytes(2 * MIB);
    let plan = partition.cleaner().plan(now()).unwrap().unwrap();
    let mut fill_disk = |_| {
        disk.set_usable_bytes(MIB / 2);
        true
    };
    let limits = CleaningLimits { bytes_max: MIB, load_factor: 0.9, keeps_tombstones: false };
    partition.cleaner().compact(&plan, limits, &mut fill_disk).unwrap_err();
    disk.set_usable_bytes(2 * MIB);
    assert!(partitions.compact_dirtiest(1, &CancellationToken::new()));
    assert!(partition.size_bytes() < MIB);
}

#[tokio::test]
async fn full_follower_applies_the_offsets_of_a_rejected_fetch() {
    let disk = MemDisk::new();
    let partitions = open(&disk, &mk_image(1)).await;
    let partition = only_partition(&partitions);
    partition.follow(LeaderEpoch(1), 1);
    let fetch = |offset: i64, committed| {
        let mut batch = BatchBuilder::default().leader_epoch(LeaderEpoch(1));
        batch.push(NewRecord { value: Some(&[1; 5_000]), ..NewRecord::default() });
        let records = Records::Bytes([&offset.to_be_bytes(), &batch.build().bytes()[8..]].concat().into());
        let fetched = FetchedRecords {
            offset: Offset(offset),
            records,
            high_watermark: committed,
            log_start: committed,
        };
        partition.append_fetched(fetched, LeaderEpoch(1))
    };
    fetch(0, Offset(0)).unwrap();
    disk.set_usable_bytes(0);
    fetch(1, Offset(0)).unwrap_err();
    fetch(1, Offset(2)).unwrap_err();
    assert_eq!([partition.log_start_offset(), partition.high_watermark()], [Offset(1); 2]);
}

#[tokio::test]
async fn topic_that_is_created_again_on_a_full_disk_is_not_lost() {
    let deleted = MetadataImage::default();
    let created = lost::with_leader(&mk_image(2), 0, lost::NO_LEADER, Uuid::from_u128(1));
    for is_running in [true, false] {
        let disk = MemDisk::new();
        let mut partitions = open(&disk, &mk_image(1)).await;
        produce(&only_partition(&partitions), now());
        partitions.0.write_current(&partitions.dirs()[0], &File::ALL).unwrap();
        // Another program takes each block that the deletion frees.
        disk.inject_error(Call::Write, Some(Errno::NOSPC.raw_os_error()));
        if !is_running {
            partitions = open(&disk, &deleted).await;
        }
        partitions.apply(&created);
        partitions.sweep_logs();
        let partitions = open(&disk.crash(Survival::All), &created).await;
        assert_eq!(lost::reported(&partitions).iter().find(|(_, id)| *id == LOST), None, "{is_running}");
        assert_eq!(only_partition(&partitions).log_end_offset(), Offset(0));
    }
}

#[tokio::test]
async fn deleted_topic_frees_its_space_before_the_checkpoint_can_be_written() {
    let disk = MemDisk::new();
    let partitions = open(&disk, &mk_image(1)).await;
    fill_compacted(&only_partition(&partitions), 1, 1);
    disk.set_usable_bytes(0);
    partitions.apply(&MetadataImage::default());
    assert!(disk.space(Path::new(DIR_PATHS[0])).unwrap().usable_bytes > 9 * MIB);
    partitions.sweep_logs();
    assert_eq!(names(&disk, DIR_PATHS[0]), [""; 0]);
}
