//! Tests of the broker epoch that the next start registers with. Without it, the controller assumes a power loss and may elect a
//! replica that really lost records. With it, the controller assumes that no write was lost.

use std::cell::Cell;
use std::rc::Rc;

use super::dirs::{IDS, mk_image, open, unrecovered, unrecovered_on};
use super::*;

fn run(broker_epoch: i64) -> BrokerRun {
    BrokerRun { broker_epoch, registers_as: None }
}

fn start(disk: &MemDisk) -> Partitions {
    unrecovered(disk, &mk_image(&IDS), &[], IDS.map(Some)).unwrap()
}

async fn mk_running(disk: &MemDisk) -> Partitions {
    let partitions = open(disk, &mk_image(&IDS), &[]).await;
    partitions.mark_run(run(7)).await;
    partitions
}

/// Starts with EMFILE on `count` calls that need a file descriptor, from the `nth` on. Returns `None` if there are fewer calls.
fn start_with_failed_open(memory: &MemDisk, nth: u32, count: u32) -> Option<anyhow::Result<Partitions>> {
    let (calls, mut started) = (Rc::new(Cell::new(0)), None);
    let counted = calls.clone();
    let hook = move |call: disk::Call| {
        let fails = call.can_fail_with(Errno::MFILE)
            && (nth..nth + count).contains(&counted.replace(counted.get() + 1));
        if fails { Err(Errno::MFILE) } else { Ok(()) }
    };
    let open = || unrecovered_on(disk::hooked(memory), &mk_image(&IDS), &[], IDS.map(Some));
    disk::with_hook(hook, || started = Some(open()));
    started.filter(|_| calls.get() > nth)
}

#[tokio::test]
async fn too_many_open_files_at_startup_do_not_pass_for_a_power_loss() {
    for (is_clean, survival) in [(false, Survival::All), (true, Survival::All), (true, Survival::None)] {
        let disk = MemDisk::new();
        let partitions = mk_running(&disk).await;
        if is_clean {
            partitions.close(7).await.unwrap();
        }
        for (nth, count) in (0..).flat_map(|nth| [(nth, 1), (nth, 100)]) {
            let disk = disk.crash(survival);
            let Some(started) = start_with_failed_open(&disk, nth, count) else {
                assert!(nth > 5, "only {nth} files were opened");
                break;
            };
            let last_run = started.unwrap_or_else(|_| start(&disk)).last_run();
            assert_eq!(last_run, Some(run(7)), "call {nth}, clean {is_clean}, {survival:?}");
        }
    }
}

#[tokio::test]
async fn shutdown_before_the_end_of_recovery_stores_the_latest_epoch() {
    for (registered, survival) in
        [None, Some(9)].into_iter().flat_map(|it| [(it, Survival::All), (it, Survival::None)])
    {
        let disk = MemDisk::new();
        mk_running(&disk).await.close(7).await.unwrap();
        let partitions = start(&disk);
        if let Some(epoch) = registered {
            partitions.mark_run(run(epoch)).await;
        }
        partitions.close(registered.unwrap_or(-1)).await.unwrap();
        let next = start(&disk.crash(survival));
        assert_eq!(next.last_run(), Some(run(registered.unwrap_or(7))), "{survival:?}");
        assert_eq!(
            next.dirs()[0].evidence.has_closed_all_logs(),
            registered.is_none(),
            "recovery may have changed the logs"
        );
    }
}

#[tokio::test]
async fn failed_directory_that_keeps_its_marker_counts_as_a_power_loss() {
    for is_clean in [false, true] {
        let memory = MemDisk::new();
        mk_running(&memory).await;
        let partitions = unrecovered_on(disk::hooked(&memory), &mk_image(&IDS), &[], IDS.map(Some)).unwrap();
        partitions.recover(&mk_image(&IDS)).await.unwrap();
        partitions.mark_run(run(9)).await;
        partitions.dirs()[1].health.fail("a test");
        // A revocation tries a rename, then a truncation.
        let mut failures = 0..2;
        let hook = move |call: disk::Call| match call.can_fail_with(Errno::IO) {
            true => failures.next().map_or(Ok(()), |_| Err(Errno::IO)),
            false => Ok(()),
        };
        disk::with_hook(hook, || partitions.take_dir_offline(&partitions.dirs()[1].clone()));
        assert_eq!(stored_run(&memory, &partitions.dirs()[1].path), Some(run(9)));
        if is_clean {
            partitions.close(9).await.unwrap();
        }
        assert_eq!(start(&memory.crash(Survival::All)).last_run(), None, "clean {is_clean}");
    }
}

#[tokio::test]
async fn failed_sync_during_a_shutdown_counts_as_a_power_loss() {
    let disk = MemDisk::new();
    let partitions = mk_running(&disk).await;
    disk.inject_error(Call::Sync, Some(Errno::IO.raw_os_error()));
    partitions.close(7).await.unwrap_err();
    disk.inject_error(Call::Sync, None);
    assert_eq!(start(&disk.crash(Survival::All)).last_run(), None);
}

#[tokio::test]
async fn shutdown_on_a_full_disk_stays_clean_after_a_reboot_until_the_next_start() {
    let disk = MemDisk::new();
    let partitions = mk_running(&disk).await;
    produce(&super::dirs::partition_at(&partitions, 0).unwrap(), crate::runtime::clock::now());
    // Every new file is written under a temporary name.
    disk.inject_error(Call::Rename, Some(Errno::NOSPC.raw_os_error()));
    partitions.close(7).await.unwrap();
    disk.inject_error(Call::Rename, None);
    let rebooted = disk.crash(Survival::None);
    let next = open(&rebooted, &mk_image(&IDS), &[]).await;
    assert_eq!(next.last_run(), Some(run(7)));
    assert_eq!(super::dirs::partition_at(&next, 0).unwrap().log_end_offset(), Offset(1));
    assert_eq!(start(&rebooted.crash(Survival::None)).last_run(), None, "that start lost power");
}

#[tokio::test]
async fn restored_snapshot_does_not_reuse_a_pending_registration() {
    let (disk, pending) = (MemDisk::new(), BrokerRun { broker_epoch: 7, registers_as: Some(Uuid::max()) });
    mk_running(&disk).await;
    let partitions = start(&disk);
    partitions.mark_run(pending).await;
    partitions.close(-1).await.unwrap();
    assert_eq!(start(&disk.crash(Survival::All)).last_run(), Some(pending));
    for dir in super::dirs::DIR_PATHS.map(Path::new) {
        disk.mount(dir, Some(&disk.volume(dir)));
    }
    for _ in 0..2 {
        assert_eq!(start(&disk).last_run(), Some(run(7)));
    }
}

#[tokio::test]
async fn shutdown_before_recovery_does_not_hide_an_earlier_power_loss() {
    let disk = MemDisk::new();
    mk_running(&disk).await;
    let rebooted = disk.crash(Survival::None);
    start(&rebooted).close(-1).await.unwrap();
    let partitions = start(&rebooted);
    assert_eq!(partitions.last_run(), None);
    partitions.mark_run(run(9)).await;
    partitions.close(9).await.unwrap();
    assert!(start(&rebooted.crash(Survival::None)).dirs()[0].has_power_loss());
}

#[tokio::test]
async fn registration_that_completed_before_a_shutdown_is_not_repeated() {
    let disk = MemDisk::new();
    mk_running(&disk).await.close(7).await.unwrap();
    let partitions = start(&disk);
    partitions.mark_run(BrokerRun { broker_epoch: 7, registers_as: Some(Uuid::max()) }).await;
    partitions.close(8).await.unwrap();
    for _ in 0..2 {
        assert_eq!(start(&disk).last_run(), Some(run(8)));
    }
}

#[tokio::test]
async fn offline_directory_does_not_repeat_a_completed_registration() {
    let (disk, pending) = (MemDisk::new(), BrokerRun { broker_epoch: 7, registers_as: Some(Uuid::max()) });
    mk_running(&disk).await;
    start(&disk).mark_run(pending).await;
    let partitions = unrecovered(&disk, &mk_image(&IDS), &[], [Some(IDS[0]), None]).unwrap();
    partitions.mark_run(run(8)).await;
    partitions.recover(&mk_image(&IDS)).await.unwrap();
    partitions.close(8).await.unwrap();
    assert_eq!(start(&disk).last_run(), Some(run(8)));
}

#[tokio::test]
async fn pending_registration_is_compared_with_the_other_directories() {
    let pending = |broker_epoch| BrokerRun { broker_epoch, registers_as: Some(Uuid::max()) };
    for (markers, expected) in [
        ([pending(7), run(7)], Some(pending(7))),
        ([pending(-1), pending(-1)], Some(pending(-1))),
        ([pending(8), pending(7)], Some(pending(8))),
        ([pending(7), run(-1)], None),
        ([pending(-1), run(-1)], None),
        // The first directory may have lost writes of epoch 7.
        ([pending(-1), run(7)], None),
    ] {
        let disk = MemDisk::new();
        for (dir, marker) in mk_running(&disk).await.dirs().iter().zip(markers) {
            store_run(&disk, &dir.path, marker, Doubt::None);
        }
        assert_eq!(start(&disk).last_run(), expected, "{markers:?}");
    }
}

#[tokio::test]
async fn failed_sync_counts_for_every_directory() {
    // Btrfs subvolumes have separate mount ids, but share their write errors.
    for is_separate in [false, true] {
        let (memory, image) = (MemDisk::new(), MetadataImage::default());
        if is_separate {
            memory.mount(super::dirs::DIR_PATHS[1].as_ref(), None);
        }
        let partitions = unrecovered_on(disk::hooked(&memory), &image, &[], IDS.map(Some)).unwrap();
        partitions.recover(&image).await.unwrap();
        partitions.mark_run(run(7)).await;
        // Without logs, the first call is the sync of the first directory.
        let mut error = Some(Errno::IO);
        let hook = move |call: disk::Call| error.take_if(|it| call.can_fail_with(*it)).map_or(Ok(()), Err);
        disk::with_hook(hook, || drop(partitions.close_blocking(7).unwrap_err()));
        assert!(!start(&memory.crash(Survival::All)).dirs()[1].evidence.has_closed_all_logs());
    }
}

#[tokio::test]
async fn records_lost_by_a_remount_do_not_pass_for_a_compaction_gap() {
    let (disk, image, dir) = (MemDisk::new(), crashes::mk_compacted_image(1), Path::new("/memory/data"));
    let partitions = super::open(&disk, &image).await;
    partitions.mark_run(run(7)).await;
    configure(&only_partition(&partitions), |config| config.segment_bytes = 100);
    for _ in 0..3 {
        crashes::append(&only_partition(&partitions), 1).unwrap();
    }
    let disk = disk.crash(Survival::All);
    disk.replace(&dir.join(format!("{TOPIC}-0/{:020}.log", 1)), b"", true).unwrap();
    disk.mount(dir, Some(&disk.volume(dir)));
    assert_eq!(only_partition(&super::open(&disk, &image).await).log_end_offset(), Offset(1));
}

#[tokio::test]
async fn gap_after_a_clean_shutdown_is_a_loss_only_if_milena_ran_last() {
    for (is_kafka, survival, end) in
        [(true, Survival::All, 3), (true, Survival::None, 3), (false, Survival::None, 1)]
    {
        let (disk, image, dir) = (MemDisk::new(), crashes::mk_compacted_image(1), Path::new("/memory/data"));
        let partitions = super::open(&disk, &image).await;
        partitions.mark_run(run(7)).await;
        configure(&only_partition(&partitions), |config| config.segment_bytes = 100);
        for _ in 0..3 {
            crashes::append(&only_partition(&partitions), 1).unwrap();
        }
        partitions.close(7).await.unwrap();
        let disk = disk.crash(Survival::All);
        if is_kafka {
            milena_storage::CleanShutdown::remove(&disk, dir).unwrap();
        } else {
            super::open(&disk, &image).await;
        }
        // The second run leaves a gap above the recovery point, and no committed records.
        disk.replace(&dir.join(format!("{TOPIC}-0/{:020}.log", 1)), b"", true).unwrap();
        for name in ["recovery-point-offset-checkpoint", "replication-offset-checkpoint"] {
            disk.replace(&dir.join(name), format!("0\n1\n{TOPIC} 0 0\n").as_bytes(), true).unwrap();
        }
        let next = super::open(&disk.crash(survival), &image).await;
        assert_eq!(next.last_run(), None, "Kafka {is_kafka}, {survival:?}");
        assert_eq!(only_partition(&next).log_end_offset(), Offset(end), "Kafka {is_kafka}, {survival:?}");
    }
}

#[tokio::test]
async fn marker_of_a_killed_run_does_not_truncate_the_logs_of_kafka() {
    for (is_clean, survival, has_power_loss) in [
        (true, Survival::All, false),
        (true, Survival::None, false),
        (true, Survival::None, true),
        (false, Survival::All, false),
    ] {
        let (disk, image, dir) = (MemDisk::new(), crashes::mk_compacted_image(1), Path::new("/memory/data"));
        let partitions = super::open(&disk, &image).await;
        configure(&only_partition(&partitions), |config| config.segment_bytes = 100);
        for _ in 0..3 {
            crashes::append(&only_partition(&partitions), 1).unwrap();
        }
        let disk = disk.crash(Survival::All);
        store_run(&disk, dir, run(7), if has_power_loss { Doubt::LostWrites } else { Doubt::None });
        // Kafka registers with epoch 9, and its cleaner leaves a gap.
        disk.replace(&dir.join(format!("{TOPIC}-0/{:020}.log", 1)), b"", true).unwrap();
        if is_clean {
            disk.sync_all(dir).unwrap();
            milena_storage::CleanShutdown { broker_epoch: 9 }.write(&disk, dir).unwrap();
        }
        let next = super::open(&disk.crash(survival), &image).await;
        let case = format!("clean {is_clean}, {survival:?}, power loss {has_power_loss}");
        assert_eq!(next.last_run() == Some(run(9)), is_clean, "{case}");
        assert_eq!(only_partition(&next).log_end_offset(), Offset(3), "{case}");
        assert!(!only_partition(&next).log().has_lost_batches(), "{case}");
    }
}

#[tokio::test]
async fn kill_is_unclean_until_the_marker_is_written() {
    let disk = MemDisk::new();
    let partitions = mk_running(&disk).await;
    reject_writes_and_renames(&disk, Some(Errno::NOSPC));
    partitions.mark_run(run(9)).await;
    reject_writes_and_renames(&disk, None);
    assert_eq!(start(&disk.crash(Survival::All)).last_run(), None);
    partitions.report_failures();
    assert_eq!(start(&disk.crash(Survival::All)).last_run(), Some(run(9)));
}

fn reject_writes_and_renames(disk: &MemDisk, errno: Option<Errno>) {
    for call in [Call::Write, Call::Rename] {
        disk.inject_error(call, errno.map(Errno::raw_os_error));
    }
}

#[tokio::test]
async fn registration_waits_and_a_kill_is_clean_while_the_marker_cannot_be_changed() {
    let disk = MemDisk::new();
    mk_running(&disk).await;
    let partitions = start(&disk);
    reject_writes_and_renames(&disk, Some(Errno::NOSPC));
    let pending = BrokerRun { broker_epoch: 7, registers_as: Some(Uuid::max()) };
    assert!(!partitions.mark_run(pending).await);
    assert_eq!(start(&disk.crash(Survival::All)).last_run(), Some(run(7)));
    reject_writes_and_renames(&disk, None);
    store_run(&disk, &partitions.dirs()[1].path, pending, Doubt::None);
    reject_writes_and_renames(&disk, Some(Errno::NOSPC));
    assert!(!partitions.mark_run(pending).await, "the first directory still has the old marker");
    disk.inject_error(Call::Rename, None);
    assert!(partitions.mark_run(pending).await);
}

#[tokio::test]
async fn full_copy_on_write_disk_distinguishes_a_kill_from_a_power_loss() {
    let mut disk = MemDisk::new();
    mk_running(&disk).await.close(7).await.unwrap();
    for epoch in [7, 8, 9] {
        disk = disk.crash(Survival::None);
        disk.inject_error(Call::Write, Some(Errno::NOSPC.raw_os_error()));
        let check = |expected| {
            assert_eq!(start(&disk.crash(Survival::All)).last_run(), Some(expected));
            let rebooted = start(&disk.crash(Survival::None));
            assert!(rebooted.last_run().is_none() && rebooted.dirs()[0].has_power_loss(), "{expected:?}");
        };
        let partitions = start(&disk);
        check(run(epoch));
        for next in [BrokerRun { broker_epoch: epoch, registers_as: Some(Uuid::max()) }, run(epoch + 1)] {
            partitions.mark_run(next).await;
            check(next);
        }
        partitions.close(epoch + 1).await.unwrap();
    }
}

#[tokio::test]
async fn kill_is_clean_after_a_registration_without_file_descriptors() {
    let memory = MemDisk::new();
    let (partitions, hooked) = (mk_running(&memory).await, disk::hooked(&memory));
    let hook = |call: disk::Call| if call.can_fail_with(Errno::MFILE) { Err(Errno::MFILE) } else { Ok(()) };
    disk::with_hook(hook, || {
        partitions.0.dirs.mark_run(&*hooked, run(9));
        partitions.dirs()[0].renew_marker(&*hooked);
    });
    assert_eq!(start(&memory.crash(Survival::All)).last_run(), Some(run(9)));
    disk::with_hook(hook, || _ = partitions.0.dirs.mark_run(&*hooked, run(10)));
    partitions.report_failures();
    assert_eq!(start(&memory.crash(Survival::All)).last_run(), Some(run(10)));
}
