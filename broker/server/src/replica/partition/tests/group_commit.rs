//! Tests of synced appends through the flusher, and of waits on a stalled directory.

use milena_core::fetcher::StepError;
use milena_storage::Call;
use rustix::io::Errno;

use super::*;
use crate::disk_io::DirStatus;

const EPOCH: LeaderEpoch = LeaderEpoch(2);
const STALLED: DirStatus = DirStatus { is_slow: true, is_stalled: true, is_unstable: true };

fn at(end: i64) -> Position {
    Position { log_end: Offset(end), last_epoch: EPOCH }
}

fn mk_follower(disk: &MemDisk, flush_messages: i64) -> Arc<Partition> {
    let partition = mk_partition(disk, |config| config.flush_messages = flush_messages);
    partition.follow(EPOCH, 2);
    partition
}

fn end_after_power_loss(disk: &MemDisk) -> i64 {
    mk_partition(&disk.crash(Survival::None), |_| {}).log_end_offset().0
}

#[tokio::test]
async fn leader_and_follower_acknowledge_only_durable_records() {
    let disks = [MemDisk::new(), MemDisk::new()];
    let leader = mk_partition(&disks[0], |config| config.flush_messages = 1);
    let follower = mk_follower(&disks[1], 1);
    for sequence in 0..60 {
        let appended = leader.produce(mk_batch(sequence, &["x"]).into_bytes(), ACKS_ALL).unwrap();
        leader.committed(&appended).await.unwrap();
        let end = i64::from(sequence) + 1;
        assert_eq!(end_after_power_loss(&disks[0]), end);
        assert_eq!(follower.append_from_leader(mk_fetched(end - 1, 2, "x"), EPOCH).await, Ok(at(end)));
        assert_eq!((end_after_power_loss(&disks[1]), follower.high_watermark().0), (end, end));
    }
}

#[test]
fn new_leader_syncs_its_fetched_records_before_it_commits_them() {
    let disk = MemDisk::new();
    let partition = mk_follower(&disk, 1);
    partition.append_fetched(mk_fetched(0, 2, "x"), EPOCH).unwrap();
    disk.inject_error(Call::Sync, Some(Errno::MFILE.raw_os_error()));
    assert_eq!(partition.append_fetched(mk_fetched(1, 2, "x"), EPOCH), Err(StepError::Rejected(at(1))));
    disk.inject_error(Call::Sync, None);
    lead(&partition, 3, &[1]);
    assert_eq!((partition.high_watermark().0, end_after_power_loss(&disk)), (2, 2));
}

#[test]
fn failed_flush_closes_a_new_leader_only_if_its_records_are_not_durable() {
    for (call, errno, leads) in [
        (Call::Write, Errno::NOSPC, true),
        (Call::Rename, Errno::NOSPC, true),
        (Call::Sync, Errno::MFILE, false),
    ] {
        let disk = MemDisk::new();
        let partition = mk_partition(&disk, |config| config.segment_bytes = 200);
        partition.follow(EPOCH, 2);
        for offset in 0..6 {
            partition.append_fetched(mk_fetched(offset, 2, "x"), EPOCH).unwrap();
        }
        let mut config = TopicConfig::clone(&partition.config.load_full());
        config.flush_messages = 1;
        partition.configure(Arc::new(config));
        disk.inject_error(call, Some(errno.raw_os_error()));
        lead(&partition, 3, &[1]);
        disk.inject_error(call, None);
        assert_eq!(
            (partition.progress().is_leader, partition.failures().close_cause().is_none()),
            (leads, leads)
        );
        assert!(!leads || end_after_power_loss(&disk) == 6);
    }
}

#[test]
fn failed_flush_commits_exactly_the_durable_records() {
    for (call, errno, committed) in [(Call::Write, Errno::NOSPC, 6), (Call::Sync, Errno::MFILE, 0)] {
        let disk = MemDisk::new();
        let partition =
            mk_partition(&disk, |config| (config.segment_bytes, config.flush_messages) = (200, 1));
        // No background flush starts.
        partition.is_flushing.store(true, std::sync::atomic::Ordering::Relaxed);
        for sequence in 0..6 {
            partition.produce(mk_batch(sequence, &["x"]).into_bytes(), ACKS_ALL).unwrap();
        }
        disk.inject_error(call, Some(errno.raw_os_error()));
        assert_eq!(partition.flush(), Err(Failure::Undone));
        disk.inject_error(call, None);
        assert_eq!((partition.high_watermark().0, end_after_power_loss(&disk)), (committed, committed));
    }
}

#[tokio::test]
async fn appends_during_and_between_commits_are_all_acknowledged() {
    let disk = MemDisk::new();
    let leader = mk_partition(&disk, |config| config.flush_messages = 1);
    for sequence in 0..500 {
        let appended = leader.produce(mk_batch(sequence, &["x"]).into_bytes(), ACKS_ALL).unwrap();
        if sequence % 5 == 4 {
            leader.committed(&appended).await.unwrap();
        }
    }
    assert_eq!(end_after_power_loss(&disk), 500);
}

#[test]
fn empty_response_needs_no_thread_and_commits_only_validated_records() {
    let partition = mk_follower(&MemDisk::new(), i64::MAX);
    for offset in 0..2 {
        let fetched = FetchedRecords { high_watermark: Offset(0), ..mk_fetched(offset, 2, "x") };
        partition.append_fetched(fetched, EPOCH).unwrap();
    }
    let empty = FetchedRecords { records: Records::Bytes(Default::default()), ..mk_fetched(1, 2, "") };
    assert_eq!(partition.append_from_leader(empty, EPOCH).now_or_never(), Some(Ok(at(2))));
    assert_eq!(partition.high_watermark(), Offset(1));
}

#[test]
fn stall_ends_all_waits_and_reports_no_unsynced_record() {
    let one_thread = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
    one_thread.block_on(async {
        let follower = mk_follower(&MemDisk::new(), 1);
        follower.append_fetched(mk_fetched(0, 2, "x"), EPOCH).unwrap();
        // The only thread runs the append and then waits at the gate, before it can start the sync.
        let (release, gate) = std::sync::mpsc::channel::<()>();
        let fetch = {
            let _writes = follower.lock_writes();
            let fetch = follower.append_from_leader(mk_fetched(1, 2, "x"), EPOCH);
            tokio::task::spawn_blocking(move || gate.recv().ok());
            fetch
        };
        follower.watch().wait_for(|progress| progress.log_end == Offset(2)).await.unwrap();
        follower.dir().io.set_status(STALLED);
        assert_eq!(fetch.await, Err(StepError::Rejected(at(1))));
        assert_eq!(follower.position(), Some(at(1)));

        let leader = mk_partition(&MemDisk::new(), |config| config.flush_messages = 1);
        let appended = leader.produce(mk_batch(0, &["x"]).into_bytes(), ACKS_ALL).unwrap();
        leader.dir().io.set_status(STALLED);
        assert_eq!(leader.durable(&appended).await, Err(ErrorCode::KafkaStorageError));
        assert_eq!(leader.committed(&appended).await, Err(ErrorCode::KafkaStorageError));

        follower.dir().io.set_status(DirStatus::default());
        drop(release);
        let repeated = follower.append_from_leader(mk_fetched(1, 2, "x"), EPOCH).await;
        assert_eq!(repeated, Err(StepError::Rejected(at(2))));
    });
}

#[tokio::test]
async fn leader_and_followers_do_not_wait_for_each_others_sync() {
    let disk = MemDisk::new();
    let leader = mk_partition(&disk, |config| config.flush_messages = 1);
    lead(&leader, 1, &[1, 2]);
    // No background flush starts.
    leader.is_flushing.store(true, std::sync::atomic::Ordering::Relaxed);
    let options = ProduceOptions { acks_all: false, ..ACKS_ALL };
    let appended = leader.produce(mk_batch(0, &["x"]).into_bytes(), options).unwrap();
    let fetch = ReadRequest { isolation: Isolation::LogEnd, ..ReadRequest::new(Offset(0), 1 << 20) };
    assert!(!leader.read(&fetch).unwrap().records.is_empty());
    assert!(leader.durable(&appended).now_or_never().is_none());
    leader.flush().unwrap();
    assert_eq!(leader.durable(&appended).now_or_never(), Some(Ok(())));
    assert_eq!((leader.high_watermark().0, end_after_power_loss(&disk)), (0, 1));
}

#[test]
fn follower_does_not_copy_a_batch_above_the_current_epoch() {
    let follower = mk_follower(&MemDisk::new(), i64::MAX);
    follower.append_fetched(mk_fetched(0, 2, "x"), EPOCH).unwrap();
    assert_eq!(follower.append_fetched(mk_fetched(1, 3, "x"), EPOCH), Ok(at(1)));
}
