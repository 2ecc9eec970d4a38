//! Tests of closed and incomplete replicas: their reports to the controller, and when they serve again.

use milena_core::metadata::directory::{CLOSED, INCOMPLETE};
use milena_core::metadata::features::ELIGIBLE_LEADER_REPLICAS_VERSION;
use milena_protocol::messages::metadata_records::{FeatureLevelRecord, PartitionChangeRecord};
use milena_storage::{BrokerRun, Open};

use super::dirs::{DIR_PATHS, IDS, mk_image, names, open, partition_at, try_open_with, unrecovered};
use super::lost::{NO_LEADER, mk_written, reported, with_leader};
use super::*;

/// Runs one round of the periodic tasks. Returns true if partition 0 serves afterwards.
fn run_round(partitions: &Partitions) -> bool {
    partitions.report_failures();
    partitions.reopen_logs();
    partition_at(partitions, 0).is_ok()
}

#[tokio::test]
async fn incomplete_log_waits_for_a_leader_also_after_a_restart() {
    let (disk, image) = mk_written().await;
    let segment = Path::new(DIR_PATHS[0]).join(format!("{TOPIC}-0/{:020}.log", 0));
    disk.open(&segment, Open::Existing).unwrap().set_len(0).unwrap();
    let partitions = open(&disk, &image, &[]).await;
    assert_eq!(reported(&partitions), [(0, INCOMPLETE)]);
    let known = with_leader(&image, 0, NO_LEADER, INCOMPLETE);
    partitions.apply(&known);
    assert!(!run_round(&partitions), "broker 2 can have the record");
    partitions.close(8).await.unwrap();
    let partitions = open(&disk, &known, &[]).await;
    assert!(!run_round(&partitions));
    partitions.apply(&with_leader(&known, 0, 2, INCOMPLETE));
    assert!(run_round(&partitions));
    assert_eq!(reported(&partitions), [(0, IDS[0])]);
}

#[tokio::test]
async fn log_that_is_closed_again_and_again_waits_longer_each_time() {
    let (disk, image) = mk_written().await;
    let partitions = open(&disk, &image, &[]).await;
    partitions.apply(&with_leader(&image, 0, 2, CLOSED));
    let rounds = [(); 5].map(|()| {
        partition_at(&partitions, 0).unwrap().close_for("a test");
        (1..100).find(|_| run_round(&partitions)).unwrap()
    });
    assert_eq!(rounds, [1, 1, 2, 4, 8]);
}

#[tokio::test]
async fn only_copy_of_a_closed_log_is_kept() {
    let (disk, image) = (MemDisk::new(), mk_image(&[IDS[0]]));
    let partitions = open(&disk, &image, &[]).await;
    produce(&partition_at(&partitions, 0).unwrap(), crate::runtime::clock::now());
    partitions.move_replica(TOPIC, PartitionIndex(0), DIR_PATHS[1]).unwrap();
    while partitions.advance_moves() {}
    partitions.mark_run(BrokerRun { broker_epoch: 7, registers_as: None }).await;
    let disk = disk.crash(Survival::All);
    disk.remove_dir_all(&Path::new(DIR_PATHS[0]).join(format!("{TOPIC}-0"))).unwrap();
    let partitions = open(&disk, &with_leader(&image, 0, NO_LEADER, CLOSED), &[]).await;
    assert_eq!(names(&disk, DIR_PATHS[1]), [format!("{TOPIC}-0")]);
    assert_eq!(reported(&partitions), [(0, INCOMPLETE)]);
    partitions.apply(&with_leader(&image, 0, NO_LEADER, INCOMPLETE));
    assert!(!run_round(&partitions), "broker 2 can have more records than the copy");
}

#[tokio::test]
async fn earlier_power_loss_does_not_excuse_damage_in_an_electable_replica() {
    let (disk, image) = (MemDisk::new(), mk_image(&[IDS[0]]));
    produce(&partition_at(&open(&disk, &image, &[]).await, 0).unwrap(), crate::runtime::clock::now());
    let segment = Path::new(DIR_PATHS[0]).join(format!("{TOPIC}-0/{:020}.log", 0));
    disk.open(&segment, Open::Existing).unwrap().write_all_at(&[b"?"], 65).unwrap();
    store_run(
        &disk,
        Path::new(DIR_PATHS[0]),
        BrokerRun { broker_epoch: 7, registers_as: None },
        Doubt::LostWrites,
    );
    for (feature_level, leader, damaged) in
        [(1, NO_LEADER, vec![true]), (1, 2, vec![]), (0, NO_LEADER, vec![false])]
    {
        let mut image = with_leader(&image, 0, leader, IDS[0]);
        let level = FeatureLevelRecord { name: ELIGIBLE_LEADER_REPLICAS_VERSION.into(), feature_level };
        image.replay(image.next_offset(), &level.into()).unwrap();
        let partitions = open(&disk.crash(Survival::All), &image, &[]).await;
        assert_eq!(
            Vec::from_iter(partitions.log_ends(&Default::default()).0.iter().map(|it| it.is_damaged)),
            damaged
        );
        assert_eq!(reported(&partitions), Vec::from_iter(damaged.iter().map(|_| (0, INCOMPLETE))));
    }
}

#[tokio::test]
async fn power_loss_is_remembered_until_the_start_has_opened_every_log() {
    let (disk, image) = (MemDisk::new(), mk_image(&IDS));
    open(&disk, &image, &[]).await.mark_run(BrokerRun { broker_epoch: 7, registers_as: None }).await;
    let partitions = unrecovered(&disk.crash(Survival::None), &image, &[], IDS.map(Some)).unwrap();
    partitions.dirs()[1].health.fail("a test");
    partitions.take_dir_offline(&partitions.dirs()[1].clone());
    assert!(partitions.dirs()[0].has_power_loss());
    partitions.recover(&image).await.unwrap();
    assert!(!partitions.dirs()[0].has_power_loss());
}

#[tokio::test]
async fn batches_after_damage_are_a_loss_also_above_the_stored_high_watermark() {
    for is_killed in [true, false] {
        let (disk, image) = (MemDisk::new(), mk_image(&[IDS[0]]));
        let mut partitions = open(&disk, &image, &[]).await;
        (0..3)
            .for_each(|_| _ = produce(&partition_at(&partitions, 0).unwrap(), crate::runtime::clock::now()));
        let segment = Path::new(DIR_PATHS[0]).join(format!("{TOPIC}-0/{:020}.log", 0));
        disk.open(&segment, Open::Existing).unwrap().write_all_at(&[b"?"], 65).unwrap();
        if is_killed {
            store_run(
                &disk,
                Path::new(DIR_PATHS[0]),
                BrokerRun { broker_epoch: 7, registers_as: None },
                Doubt::None,
            );
            partitions =
                open(&disk.crash(Survival::All), &with_leader(&image, 0, NO_LEADER, IDS[0]), &[]).await;
        } else {
            partition_at(&partitions, 0).unwrap().close_for("a test");
            partitions.apply(&with_leader(&image, 0, NO_LEADER, CLOSED));
            assert!(!run_round(&partitions));
        }
        assert_eq!(reported(&partitions), [(0, INCOMPLETE)]);
        partitions.apply(&with_leader(&image, 0, NO_LEADER, INCOMPLETE));
        assert!(!run_round(&partitions), "broker 2 can have the records");
    }
}

#[tokio::test]
async fn log_in_a_failed_directory_is_not_replaced_in_the_target_of_its_move() {
    let (disk, image) = (MemDisk::new(), mk_image(&[IDS[1]]));
    let partitions = open(&disk, &image, &[]).await;
    produce(&partition_at(&partitions, 0).unwrap(), crate::runtime::clock::now());
    partitions.close(7).await.unwrap();
    let image = with_leader(&with_leader(&image, 0, 1, IDS[0]), 0, NO_LEADER, IDS[0]);
    let partitions = try_open_with(&disk, &image, &[], [Some(IDS[0]), None]).await.unwrap();
    assert!(!run_round(&partitions));
    assert_eq!(partition_at(&open(&disk, &image, &[]).await, 0).unwrap().log_end_offset(), Offset(1));
}

#[tokio::test]
async fn every_incomplete_replica_reports_its_end_and_waits_for_the_election() {
    let (disk, image) = mk_written().await;
    let segment = Path::new(DIR_PATHS[0]).join(format!("{TOPIC}-0/{:020}.log", 0));
    disk.open(&segment, Open::Existing).unwrap().set_len(0).unwrap();
    // Without eligible leader replicas, the last leader stays in the ISR.
    for (isr, last_known_elr) in [(vec![], vec![1]), (vec![], vec![2]), (vec![1], vec![]), (vec![2], vec![])]
    {
        let mut image = image.clone();
        let change = PartitionChangeRecord {
            topic_id: image.topics().next().unwrap().id.0,
            partition_id: 0,
            isr: Some(isr),
            last_known_elr: Some(last_known_elr),
            directories: Some(vec![INCOMPLETE; 2]),
            ..PartitionChangeRecord::default()
        };
        image.replay(image.next_offset(), &change.clone().into()).unwrap();
        for has_lost_power in [false, true] {
            let disk = disk.crash(Survival::All);
            if has_lost_power {
                disk.remove_file(&Path::new(DIR_PATHS[0]).join(".kafka_cleanshutdown")).unwrap();
            }
            let partitions = open(&disk, &image, &[]).await;
            assert!(!run_round(&partitions), "{change:?} {has_lost_power}");
            assert_eq!(partitions.log_ends(&Default::default()).0[0].end, Offset(0));
        }
    }
}
