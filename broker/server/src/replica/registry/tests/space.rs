//! Tests of a disk with little or no free space.

use super::dirs::{DIR_PATHS, names};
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
