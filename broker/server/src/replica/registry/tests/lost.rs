//! Tests of logs that are missing at startup: which are reported as lost, and when they are recreated.

use milena_core::metadata::directory::INCOMPLETE;
use milena_core::metadata::directory::{LOST, UNASSIGNED};
use milena_protocol::messages::metadata_records::PartitionChangeRecord;
use milena_storage::BrokerRun;
use milena_storage::disk::Survival;

use super::dirs::{DIR_PATHS, IDS, mk_image, names, open, partition_at};
use super::*;

pub(super) const NO_LEADER: i32 = -1;

/// Returns `image` with partition `index` on brokers 1 and 2 and with this leader. The replica of broker 1 is in `directory`.
pub(super) fn with_leader(image: &MetadataImage, index: i32, leader: i32, directory: Uuid) -> MetadataImage {
    let mut image = image.clone();
    let change = PartitionChangeRecord {
        partition_id: index,
        topic_id: image.topics().next().unwrap().id.0,
        replicas: Some(vec![1, 2]),
        isr: Some(if leader == NO_LEADER { vec![1] } else { vec![leader] }),
        directories: Some(vec![directory, Uuid::from_u128(9_000)]),
        leader,
        ..PartitionChangeRecord::default()
    };
    image.replay(image.next_offset(), &change.into()).unwrap();
    image
}

/// Returns a disk with one written partition in each directory, and the image for the next startup.
pub(super) async fn mk_written() -> (MemDisk, MetadataImage) {
    let (disk, image) = (MemDisk::new(), mk_image(&IDS));
    let partitions = open(&disk, &image, &[]).await;
    (0..2).for_each(|index| {
        produce(&partition_at(&partitions, index).unwrap(), crate::runtime::clock::now());
    });
    partitions.close(7).await.unwrap();
    let image = with_leader(&with_leader(&image, 0, NO_LEADER, IDS[0]), 1, NO_LEADER, IDS[1]);
    (disk, image)
}

pub(super) fn reported(partitions: &Partitions) -> Vec<(i32, Uuid)> {
    partitions.assignments().waiting().iter().map(|((_, index), id)| (index.0, *id)).collect()
}

#[tokio::test]
async fn log_that_was_removed_is_reported_and_made_again_once_another_replica_leads() {
    let (disk, image) = mk_written().await;
    disk.remove_dir_all(&Path::new(DIR_PATHS[1]).join(format!("{TOPIC}-1"))).unwrap();
    let partitions = open(&disk, &image, &[]).await;
    assert_eq!(reported(&partitions), [(1, LOST)]);
    assert_eq!(partition_at(&partitions, 0).unwrap().log_end_offset(), Offset(1));
    assert_eq!(partition_at(&partitions, 1).err(), Some(ErrorCode::KafkaStorageError));
    let known = with_leader(&image, 1, NO_LEADER, LOST);
    partitions.apply(&known);
    assert!(names(&disk, DIR_PATHS[1]).is_empty(), "a new, empty log could become the leader");
    partitions.apply(&with_leader(&known, 1, 2, LOST));
    assert_eq!(partition_at(&partitions, 1).unwrap().log_end_offset(), Offset(0));
}

#[tokio::test]
async fn start_does_not_wait_for_the_loss_report_of_a_log_that_was_created_again() {
    let (disk, image) = mk_written().await;
    disk.remove_dir_all(&Path::new(DIR_PATHS[1]).join(format!("{TOPIC}-1"))).unwrap();
    let partitions = open(&disk, &image, &[]).await;
    let key = (image.topics().next().unwrap().id, PartitionIndex(1));
    assert!(!partitions.0.is_known(&image, &key));
    let elected = with_leader(&image, 1, 2, IDS[1]);
    partitions.apply(&elected);
    assert!(partitions.0.is_known(&elected, &key));
}

#[tokio::test]
async fn emptied_directory_has_lost_all_of_its_logs() {
    let (disk, image) = mk_written().await;
    disk.remove_dir_all(Path::new(DIR_PATHS[1])).unwrap();
    let partitions = open(&disk, &image, &[]).await;
    assert_eq!(reported(&partitions), [(1, LOST)]);
    let again = open(&disk, &with_leader(&image, 1, NO_LEADER, LOST), &[]).await;
    assert_eq!(partition_at(&again, 1).err(), Some(ErrorCode::KafkaStorageError), "the log is still lost");
    // An administrator accepts the loss.
    again.apply(&with_leader(&image, 1, 1, UNASSIGNED));
    assert_eq!(produce(&partition_at(&again, 1).unwrap(), crate::runtime::clock::now()), Offset(0));
}

#[tokio::test]
async fn log_waits_for_its_missing_directory_while_there_is_no_leader() {
    let (disk, image) = mk_written().await;
    let elsewhere = Uuid::from_u128(3_000);
    let gone = with_leader(&image, 0, NO_LEADER, elsewhere);
    disk.remove_dir_all(&Path::new(DIR_PATHS[0]).join(format!("{TOPIC}-0"))).unwrap();
    let partitions = open(&disk, &gone, &[]).await;
    assert_eq!(
        reported(&partitions),
        [],
        "the controller detects the missing directory from the registration"
    );
    assert_eq!(partition_at(&partitions, 0).err(), Some(ErrorCode::KafkaStorageError));
    partitions.apply(&with_leader(&gone, 0, 2, elsewhere));
    assert_eq!(partition_at(&partitions, 0).unwrap().log_end_offset(), Offset(0));
    assert_eq!(reported(&partitions).len(), 1, "the new directory is reported to the controller");
}

#[tokio::test]
async fn log_that_was_never_made_is_not_lost() {
    let (disk, image) = (MemDisk::new(), mk_image(&IDS));
    drop(open(&disk, &MetadataImage::default(), &[]).await);
    let image = with_leader(&with_leader(&image, 0, NO_LEADER, IDS[0]), 1, NO_LEADER, IDS[1]);
    let partitions = open(&disk, &image, &[]).await;
    assert_eq!(reported(&partitions), []);
    assert!((0..2).all(|index| partition_at(&partitions, index).is_ok()));
}

#[tokio::test]
async fn log_that_was_made_a_moment_ago_is_lost_unless_the_machine_has_ended_since() {
    // After a power loss, both logs await a comparison.
    for (survival, expected) in
        [(Survival::All, vec![(1, LOST)]), (Survival::None, vec![(0, INCOMPLETE), (1, INCOMPLETE)])]
    {
        let (disk, image) = (MemDisk::new(), mk_image(&IDS));
        drop(open(&disk, &image, &[]).await);
        for path in DIR_PATHS {
            store_run(&disk, Path::new(path), BrokerRun { broker_epoch: 7, registers_as: None }, Doubt::None);
        }
        disk.remove_dir_all(&Path::new(DIR_PATHS[1]).join(format!("{TOPIC}-1"))).unwrap();
        let image = with_leader(&with_leader(&image, 0, NO_LEADER, IDS[0]), 1, NO_LEADER, IDS[1]);
        let partitions = open(&disk.crash(survival), &image, &[]).await;
        assert_eq!(reported(&partitions), expected, "{survival:?}");
    }
}

#[tokio::test]
async fn log_whose_line_was_partially_written_in_a_power_loss_is_listed_again() {
    let (disk, image, second) = (MemDisk::new(), mk_image(&IDS), Path::new(DIR_PATHS[1]));
    drop(open(&disk, &image, &[]).await);
    disk.open(&second.join(".milena_made"), milena_storage::Open::Create).unwrap().set_len(9).unwrap();
    drop(open(&disk, &image, &[]).await);
    for path in DIR_PATHS {
        store_run(&disk, Path::new(path), BrokerRun { broker_epoch: 7, registers_as: None }, Doubt::None);
    }
    disk.remove_dir_all(&second.join(format!("{TOPIC}-1"))).unwrap();
    let image = with_leader(&with_leader(&image, 0, NO_LEADER, IDS[0]), 1, NO_LEADER, IDS[1]);
    assert_eq!(reported(&open(&disk, &image, &[]).await), [(1, LOST)]);
}
