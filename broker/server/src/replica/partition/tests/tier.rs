//! Tests of a partition with a remote part. No test needs the chunks.

use milena_core::fetcher::StepError;
use milena_storage::log::Resume;

use super::host::fill_to;
use super::*;
use crate::object_storage::backup::coverage::has_all_records;
use crate::runtime::clock::CLOCK_OFFSET_MS;

const EPOCH: LeaderEpoch = LeaderEpoch(0);

/// A segment holds one batch, and local retention keeps two.
fn tiered(config: &mut TopicConfig) {
    (config.remote_storage_enable, config.segment_bytes, config.local_retention_bytes) = (true, 100, 100);
}

fn change(partition: &Arc<Partition>, edit: impl Fn(&mut TopicConfig)) {
    let mut config = TopicConfig::clone(&partition.config.load());
    edit(&mut config);
    partition.configure(Arc::new(config));
}

/// Returns a leader with five records, of which three are remote.
fn mk_offloaded(disk: &MemDisk) -> Arc<Partition> {
    let partition = mk_partition(disk, tiered);
    for sequence in 0..5 {
        produce(&partition, sequence, &["x"]).unwrap();
    }
    assert_eq!(RemotePart(&partition).plan_offload(), Ok(Some(Offset(3))));
    assert_eq!(RemotePart(&partition).offload(Offset(3), EPOCH), Ok(3));
    partition
}

/// Returns the log start, the local start and the log end.
fn offsets(partition: &Partition) -> [i64; 3] {
    [partition.log_start_offset().0, partition.local_start_offset().0, partition.log_end_offset().0]
}

fn mk_request(offset: i64, isolation: Isolation) -> ReadRequest {
    ReadRequest { isolation, leader_only: false, ..ReadRequest::new(Offset(offset), 1 << 20) }
}

fn mk_resume(leader: &Partition) -> TruncationTarget {
    let log = leader.log();
    let producers = leader.producers_at(&log, log.end_offset(), None).unwrap();
    TruncationTarget::Resume(Arc::new(Resume {
        log_start: log.start_offset(),
        epochs: log.epochs().to_vec(),
        producers,
    }))
}

#[test]
fn reads_between_the_two_starts_are_remote() {
    let partition = mk_offloaded(&MemDisk::new());
    RemotePart(&partition).expire(Offset(1), EPOCH).unwrap();
    let is_remote = |offset| partition.read(&mk_request(offset, Isolation::Committed)).map(|it| it.is_remote);
    assert_eq!(
        [0, 1, 2, 3].map(is_remote),
        [Err(ErrorCode::OffsetOutOfRange), Ok(true), Ok(true), Ok(false)]
    );
    assert_eq!((partition.earliest().offset, partition.earliest_local().offset), (Offset(1), Offset(3)));
}

#[test]
fn high_watermark_is_at_least_the_local_start_after_a_crash() {
    let disk = MemDisk::new();
    let _crashed = mk_offloaded(&disk);
    let again = open_without_leadership(&disk.crash(Survival::All), tiered, LogOpenOptions::default(), None);
    assert_eq!((offsets(&again), again.high_watermark()), ([0, 3, 5], Offset(3)));
}

#[test]
fn offload_checks_the_epoch_the_keys_and_the_committed_offset() {
    let partition = mk_offloaded(&MemDisk::new());
    lead(&partition, 1, &[1, 2]);
    for sequence in 5..8 {
        produce(&partition, sequence, &["x"]).unwrap();
    }
    assert_eq!(RemotePart(&partition).offload(Offset(7), EPOCH), Err(ErrorCode::FencedLeaderEpoch));
    change(&partition, |config| config.remote_log_copy_disable = true);
    assert_eq!(
        (RemotePart(&partition).plan_offload(), RemotePart(&partition).offload(Offset(7), LeaderEpoch(1))),
        (Ok(None), Ok(0))
    );
    change(&partition, |config| config.remote_log_copy_disable = false);
    RemotePart(&partition).offload(Offset(7), LeaderEpoch(1)).unwrap();
    assert_eq!(offsets(&partition), [0, 5, 8]);
}

#[test]
fn old_segments_do_not_discard_the_remote_part_but_excess_bytes_do() {
    let partition = mk_offloaded(&MemDisk::new());
    for _ in 0..2 {
        let mut batch = BatchBuilder::default();
        batch.push(NewRecord { timestamp: Timestamp(1), ..NewRecord::default() });
        partition.produce(batch.build().into_bytes(), ACKS_ALL).unwrap();
    }
    RemotePart(&partition).offload(Offset(5), EPOCH).unwrap();
    assert_eq!((partition.clean(), offsets(&partition)), (Ok(0), [0, 5, 7]));
    change(&partition, |config| config.retention_bytes = 1);
    assert_eq!((partition.clean(), offsets(&partition)), (Ok(1), [6, 6, 7]));
    assert_eq!(RemotePart(&partition).plan_offload(), Ok(Some(Offset(7))), "the old active segment rolls");
}

#[test]
fn topic_that_is_no_longer_tiered_starts_at_its_local_records() {
    let partitions = [mk_offloaded(&MemDisk::new()), mk_offloaded(&MemDisk::new())];
    for partition in &partitions {
        change(partition, |config| (config.remote_storage_enable, config.cleanup_delete) = (false, false));
    }
    assert_eq!((partitions[0].clean(), RemotePart(&partitions[1]).plan_offload()), (Ok(0), Ok(None)));
    assert_eq!(partitions.map(|it| offsets(&it)), [[3, 3, 5]; 2]);
}

#[test]
fn follower_of_a_topic_that_is_no_longer_tiered_keeps_its_start_until_it_leads() {
    let disk = MemDisk::new();
    let follower = mk_offloaded(&disk);
    follower.follow(LeaderEpoch(1), 1);
    change(&follower, |config| config.remote_storage_enable = false);
    assert_eq!((follower.clean(), RemotePart(&follower).plan_offload()), (Ok(0), Ok(None)));
    assert_eq!(offsets(&follower), [0, 3, 5]);

    let restarted =
        open_without_leadership(&disk.crash(Survival::All), |_| {}, LogOpenOptions::default(), None);
    assert_eq!((restarted.clean(), offsets(&restarted)), (Ok(0), [0, 3, 5]));
    lead(&restarted, 2, &[1]);
    assert_eq!((restarted.clean(), offsets(&restarted)), (Ok(0), [3, 3, 5]));
}

#[test]
fn collection_waits_for_the_start_of_every_replica() {
    let partition = mk_offloaded(&MemDisk::new());
    RemotePart(&partition).expire(Offset(2), EPOCH).unwrap();
    assert_eq!(partition.lowest_start_offset(), Some(Offset(2)));
    lead(&partition, 1, &[1, 2]);
    assert_eq!(partition.lowest_start_offset(), None);
    let follower = FollowerId { node: NodeId(2), broker_epoch: -1 };
    partition.read_for_follower(&mk_request(5, Isolation::LogEnd), follower, Offset(1)).unwrap();
    partition.update_live_brokers(&|_| None);
    assert_eq!(partition.lowest_start_offset(), Some(Offset(1)));
    partition.follow(LeaderEpoch(2), 2);
    assert_eq!(partition.lowest_start_offset(), None);
}

#[test]
fn tiered_follower_resumes_once_with_the_epochs_and_producers_of_the_leader() {
    let (leader, follower, epoch) =
        (mk_offloaded(&MemDisk::new()), mk_partition(&MemDisk::new(), |_| {}), LeaderEpoch(1));
    leader.produce(transactional_batch(8, None).into_bytes(), ACKS_ALL).unwrap();
    follower.follow(epoch, 1);
    let resume = || follower.truncate_as_follower(epoch, mk_resume(&leader));
    assert!(matches!(resume(), Err(StepError::Rejected(_))));
    change(&follower, tiered);
    assert_eq!(follower.plan_truncation(epoch, mk_resume(&leader)).unwrap().1, Offset(0));
    let position = Position { log_end: Offset(6), last_epoch: EPOCH };
    assert_eq!([resume(), resume()], [Ok(position), Err(StepError::Rejected(position))]);
    assert_eq!((offsets(&follower), follower.history()), ([0, 6, 6], leader.history()));

    let read = follower.read(&mk_request(5, Isolation::Committed)).unwrap();
    assert_eq!((read.last_stable_offset, read.is_remote), (Offset(5), false));
    lead(&follower, 2, &[1]);
    assert_eq!(produce(&follower, 4, &["x"]), Ok(4), "the batch is a duplicate");
}

#[test]
fn move_keeps_the_remote_part_unless_a_truncation_reaches_it() {
    for (end, expected) in [(5, [0, 3, 5]), (4, [0, 3, 4]), (2, [0, 0, 0])] {
        let disk = MemDisk::new();
        let partition = mk_offloaded(&disk);
        let disk: Arc<dyn Disk> = Arc::new(disk);
        let target = Arc::new(LogDir::new(Path::new("/other"), Uuid::max(), StorageMetrics::default()));
        disk.create_dir_all(&target.path).unwrap();
        partition.begin_move(LogCopy::open(&partition, &disk, &target, Path::new("/other/copy")).unwrap());
        while let Step::Copied(_) = partition.future().unwrap().copy_some(&partition).unwrap() {}
        partition.follow(LeaderEpoch(1), 1);
        partition.truncate_as_follower(LeaderEpoch(1), TruncationTarget::At(Offset(end))).unwrap();
        let history = partition.history();
        assert!(partition.promote(&disk, "former").unwrap().is_some());
        assert_eq!((offsets(&partition), partition.history()), (expected, history));
        assert!(TierState::of(&partition).is_confirmed);
    }
}

#[test]
fn restored_log_keeps_its_remote_part_and_its_tombstones() {
    let partition = mk_offloaded(&MemDisk::new());
    change(&partition, |config| {
        (config.remote_storage_enable, config.restored_at) = (false, Some(now()));
        (config.cleanup_compact, config.delete_retention_ms) = (true, 0);
    });
    for key in ["a", "b", "c", "d"] {
        let mut builder = BatchBuilder::default();
        builder.push(NewRecord { timestamp: now(), key: Some(key.as_bytes()), ..NewRecord::default() });
        partition.produce(builder.build().into_bytes(), ACKS_ALL).unwrap();
        partition.flush().unwrap();
        let plan = partition.cleaner().plan(now()).unwrap().unwrap();
        partition
            .cleaner()
            .compact(
                &plan,
                CleaningLimits { bytes_max: 1 << 16, load_factor: 0.9, keeps_tombstones: false },
                &mut |_| true,
            )
            .unwrap();
    }
    assert_eq!((partition.clean(), offsets(&partition)), (Ok(0), [0, 3, 9]));
    assert_eq!(has_all_records(&partition, Offset(5)..Offset(9)), Ok(true));
}

#[test]
fn nearly_full_disk_expires_a_restored_log_without_a_listing() {
    const DAY_MS: i64 = 24 * 60 * 60 * 1_000;
    for (percent, is_tiered, restored_days, start) in
        [(91, false, 4, 5), (90, false, 4, 0), (91, true, 4, 0), (91, false, 2, 0)]
    {
        let disk = MemDisk::new();
        let partition = mk_offloaded(&disk);
        partition.retention_limit().enable();
        fill_to(&disk, percent);
        CLOCK_OFFSET_MS.set(4 * DAY_MS);
        change(&partition, |config| {
            (config.remote_storage_enable, config.retention_ms) = (is_tiered, 3 * DAY_MS);
            config.restored_at = Some(now().plus_ms(-restored_days * DAY_MS));
        });
        assert_eq!(partition.clean(), Ok(0));
        partition.clean().unwrap();
        assert_eq!(partition.log_start_offset(), Offset(start));
        CLOCK_OFFSET_MS.set(0);
    }
}

#[test]
fn nearly_full_disk_shortens_the_pause_after_a_restore_to_the_retention() {
    const HOUR_MS: i64 = 60 * 60 * 1_000;
    for (percent, restored_hours, has_expired) in [(90, 3, false), (91, 1, false), (91, 3, true)] {
        for start in [0, 3] {
            let disk = MemDisk::new();
            let partition = mk_offloaded(&disk);
            partition.move_start(Offset(start)).unwrap();
            fill_to(&disk, percent);
            CLOCK_OFFSET_MS.set(4 * HOUR_MS);
            change(&partition, |config| {
                (config.remote_storage_enable, config.retention_ms) = (false, 2 * HOUR_MS);
                config.restored_at = Some(now().plus_ms(-restored_hours * HOUR_MS));
            });
            partition.clean().unwrap();
            assert_eq!(partition.log_start_offset(), Offset(if has_expired { 5 } else { start }));
            CLOCK_OFFSET_MS.set(0);
        }
    }
}
