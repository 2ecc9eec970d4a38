//! The topic id of a log is durable before its first record, with and without the sync for many new logs.

use milena_storage::disk::Call;
use milena_storage::{CleanShutdown, dir};
use rustix::io::Errno;

use super::*;

async fn with_new_log(disk: &MemDisk) -> Partitions {
    let partitions = dirs::open(disk, &MetadataImage::default(), &[]).await;
    partitions.apply(&dirs::mk_image(&dirs::IDS[..1]));
    partitions
}

fn durable_topic_id(disk: &MemDisk, partitions: &Partitions) -> Option<TopicId> {
    dir::read_topic_id(&disk.crash(Survival::None), only_partition(partitions).log().dir()).unwrap()
}

fn sync_with_error(disk: &MemDisk, partitions: &Partitions, errno: Errno) {
    disk.inject_error(Call::Sync, Some(errno.raw_os_error()));
    partitions.sync_topic_ids();
    disk.inject_error(Call::Sync, None);
}

#[tokio::test]
async fn first_record_needs_no_sync_after_the_sync_of_the_disk() {
    let disk = MemDisk::new();
    let partitions = with_new_log(&disk).await;
    partitions.sync_topic_ids();
    assert_eq!(durable_topic_id(&disk, &partitions), Some(only_partition(&partitions).topic_id()));
    disk.inject_error(Call::Sync, Some(Errno::IO.raw_os_error()));
    assert_eq!(crashes::append(&only_partition(&partitions), 1), Ok(Offset(0)));
}

#[tokio::test]
async fn first_record_syncs_the_topic_id_after_a_failed_sync_of_the_disk() {
    for errno in [Errno::MFILE, Errno::IO] {
        let disk = MemDisk::new();
        let partitions = with_new_log(&disk).await;
        sync_with_error(&disk, &partitions, errno);
        assert_eq!(durable_topic_id(&disk, &partitions), None);
        crashes::append(&only_partition(&partitions), 1).unwrap();
        assert_eq!(durable_topic_id(&disk, &partitions), Some(only_partition(&partitions).topic_id()));
    }
}

#[tokio::test]
async fn shutdown_is_clean_if_the_sync_of_the_disk_only_lacked_a_descriptor() {
    for (errno, is_clean) in [(Errno::MFILE, true), (Errno::IO, false)] {
        let disk = MemDisk::new();
        let partitions = with_new_log(&disk).await;
        sync_with_error(&disk, &partitions, errno);
        assert_eq!(partitions.close(1).await.is_ok(), is_clean, "{errno}");
        for path in dirs::DIR_PATHS {
            assert_eq!(CleanShutdown::read(&disk, Path::new(path)).unwrap().is_some(), is_clean, "{errno}");
        }
    }
}

#[tokio::test]
async fn failed_write_of_a_log_fails_its_directory_and_prevents_a_clean_shutdown_of_all() {
    let disk = MemDisk::new();
    let partitions = with_new_log(&disk).await;
    crashes::append(&only_partition(&partitions), 1).unwrap();
    sync_with_error(&disk, &partitions, Errno::IO);
    assert_eq!(Vec::from_iter(partitions.dirs().iter().map(|dir| dir.is_online())), [false, true]);
    assert!(partitions.close(1).await.unwrap_err().to_string().contains("sync the disk of"));
    for path in dirs::DIR_PATHS {
        assert_eq!(CleanShutdown::read(&disk, Path::new(path)).unwrap(), None);
    }
}
