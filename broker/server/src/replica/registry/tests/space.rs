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
