//! Tests of a partition's guarantees while its disk is slow, full or failing.

use milena_core::fetcher::StepError;
use milena_storage::Call;
use rustix::io::Errno;

use super::*;

fn append(partition: &Arc<Partition>, sequence: i32, value: &str) -> Result<Appended, ErrorCode> {
    let records = mk_batch(sequence, &[value]).into_bytes();
    partition.produce(records, ACKS_ALL).map_err(|rejection| rejection.code)
}

fn values_after_power_loss(disk: &MemDisk) -> Vec<String> {
    values(&mk_partition(&disk.crash(Survival::None), |_| {}))
}

#[test]
fn one_sync_completes_all_waiting_appends_and_none_completes_before_it() {
    let one_thread = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
    one_thread.block_on(async {
        let (release, gate) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || gate.recv().ok());
        let disk = MemDisk::new();
        let partition = mk_partition(&disk, |config| config.flush_messages = 1);
        let before = disk.changes();
        let appended: Vec<_> =
            (0..20).map(|sequence| append(&partition, sequence, &sequence.to_string()).unwrap()).collect();
        let writes = disk.changes() - before;
        assert_eq!(append(&partition, 19, "19").unwrap().base_offset, Offset(19), "a retry waits too");
        assert_eq!(partition.high_watermark(), Offset(0));
        assert!(values(&partition).is_empty(), "records that a power loss could remove are not readable");
        assert!(partition.durable(&appended[0]).now_or_never().is_none());
        assert!(partition.committed(&appended[0]).now_or_never().is_none());
        drop(release);
        for appended in &appended {
            partition.durable(appended).await.unwrap();
            partition.committed(appended).await.unwrap();
        }
        assert_eq!(
            disk.changes() - before - writes,
            3,
            "one sync each for the segment, its directory and the parent directory"
        );
        assert_eq!(partition.high_watermark(), Offset(20));
        assert_eq!(values_after_power_loss(&disk).len(), 20);
    });
}

#[tokio::test]
async fn leader_syncs_before_it_commits_only_while_it_is_the_only_in_sync_replica() {
    let disk = MemDisk::new();
    let partition = mk_partition(&disk, |config| config.syncs_single_replica = true);
    let alone = append(&partition, 0, "alone").unwrap();
    partition.committed(&alone).await.unwrap();
    assert_eq!(values_after_power_loss(&disk), ["alone"]);

    lead(&partition, 1, &[1, 2]);
    let waiting = append(&partition, 1, "waiting").unwrap();
    partition.durable(&waiting).await.unwrap();
    assert_eq!(values_after_power_loss(&disk), ["alone"]);
    lead(&partition, 2, &[1]);
    partition.committed(&waiting).await.unwrap();
    assert_eq!(values_after_power_loss(&disk), ["alone", "waiting"]);
}

#[tokio::test]
async fn records_below_flush_messages_are_committed_without_a_sync() {
    let disk = MemDisk::new();
    let partition = mk_partition(&disk, |config| config.flush_messages = 3);
    for sequence in 0..2 {
        append(&partition, sequence, "x").unwrap();
        assert_eq!(partition.high_watermark(), Offset(i64::from(sequence) + 1));
    }
    assert!(values_after_power_loss(&disk).is_empty());
    let third = append(&partition, 2, "x").unwrap();
    partition.committed(&third).await.unwrap();
    assert_eq!(values_after_power_loss(&disk).len(), 3);
}

#[tokio::test]
async fn failed_sync_is_an_error_to_all_who_wait_and_ends_the_partition() {
    let disk = MemDisk::new();
    let partition = mk_partition(&disk, |config| config.flush_messages = 1);
    partition.committed(&append(&partition, 0, "a").unwrap()).await.unwrap();
    disk.inject_error(Call::Sync, Some(Errno::IO.raw_os_error()));
    let waiting = append(&partition, 1, "b").unwrap();
    assert_eq!(partition.durable(&waiting).await, Err(ErrorCode::KafkaStorageError));
    assert_eq!(partition.committed(&waiting).await, Err(ErrorCode::KafkaStorageError));
    disk.inject_error(Call::Sync, None);
    assert_eq!(
        append(&partition, 1, "b"),
        Err(ErrorCode::KafkaStorageError),
        "a later successful sync does not undo the failure"
    );
    assert_eq!(partition.high_watermark(), Offset(1));
    assert_eq!(values_after_power_loss(&disk), ["a"]);
}

#[test]
fn records_that_a_checkpoint_made_durable_do_not_wait_for_another_append() {
    let one_thread = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
    one_thread.block_on(async {
        let disk = MemDisk::new();
        let partition = mk_partition(&disk, |config| config.flush_messages = 1);
        // Syncing the first record also syncs the topic id file.
        partition.durable(&append(&partition, 0, "a").unwrap()).await.unwrap();
        disk.inject_error(Call::Sync, Some(Errno::MFILE.raw_os_error()));
        let waiting = append(&partition, 1, "b").unwrap();
        while partition.is_flushing.load(Ordering::Relaxed) {
            // Runs after the next step of the flush, because there is only one blocking thread.
            tokio::task::spawn_blocking(|| ()).await.unwrap();
        }
        assert!(partition.durable(&waiting).now_or_never().is_none(), "the flush could not open a file");
        disk.inject_error(Call::Sync, None);
        partition.change_log(Log::checkpoint).unwrap();
        partition.flush_if_old().unwrap();
        assert_eq!(partition.durable(&waiting).now_or_never(), Some(Ok(())));
        assert_eq!(partition.committed(&waiting).now_or_never(), Some(Ok(())));
    });
}

#[tokio::test]
async fn full_disk_rejects_appends_keeps_acknowledged_records_and_recovers() {
    for call in [Call::Write, Call::Open, Call::Rename] {
        let disk = MemDisk::new();
        disk.create_dir_all(Path::new("/data")).unwrap();
        let partition = mk_partition(&disk, |config| config.segment_bytes = 200);
        let mut acknowledged = vec!["first".to_owned()];
        append(&partition, 0, "first").unwrap();
        disk.inject_error(call, Some(Errno::NOSPC.raw_os_error()));
        // Not every append opens or renames a file.
        let mut sequence = 1;
        while let Ok(appended) = append(&partition, sequence, "more") {
            partition.committed(&appended).await.unwrap();
            acknowledged.push("more".to_owned());
            sequence += 1;
            if sequence == 10 {
                break;
            }
        }
        assert!(partition.dir().health.is_full() && partition.failures().close_cause().is_none(), "{call:?}");
        disk.inject_error(call, None);
        assert!(
            append(&partition, sequence, "early").is_err(),
            "appends fail until a probe finds free space"
        );
        assert!(partition.dir().health.probe(&disk));
        append(&partition, sequence, "last").unwrap();
        acknowledged.push("last".to_owned());
        assert_eq!(all_values(&partition), acknowledged, "{call:?}");
        assert_eq!(all_values(&mk_partition(&disk.crash(Survival::All), |_| {})), acknowledged, "{call:?}");
    }
}

/// Returns the values in all segments.
fn all_values(partition: &Partition) -> Vec<String> {
    let mut found = Vec::new();
    let mut offset = partition.log_start_offset();
    while offset < partition.high_watermark() {
        let request = ReadRequest::new(offset, 1 << 20);
        for batch in batches(partition.read(&request).unwrap().records.into_bytes().unwrap()) {
            let batch = batch.unwrap();
            offset = batch.header().next_offset();
            let records = batch.records().unwrap().map(Result::unwrap);
            found.extend(records.map(|record| String::from_utf8(record.value.unwrap().to_vec()).unwrap()));
        }
    }
    found
}

#[tokio::test]
async fn disk_error_rejects_all_requests_and_loses_nothing() {
    for (call, errno) in [
        (Call::Write, Errno::IO),
        (Call::Write, Errno::ROFS),
        (Call::Open, Errno::IO),
        (Call::Sync, Errno::NOSPC),
    ] {
        let disk = MemDisk::new();
        let partition =
            mk_partition(&disk, |config| (config.segment_bytes, config.flush_messages) = (200, 1));
        let mut acknowledged = Vec::new();
        for sequence in 0..10 {
            if sequence == 3 {
                disk.inject_error(call, Some(errno.raw_os_error()));
            }
            let Ok(appended) = append(&partition, sequence, &sequence.to_string()) else { break };
            if partition.committed(&appended).await.is_err() {
                break;
            }
            acknowledged.push(sequence.to_string());
        }
        assert!((3..10).contains(&acknowledged.len()), "{call:?} {errno}");
        disk.inject_error(call, None);
        assert_eq!(append(&partition, 10, "x"), Err(ErrorCode::KafkaStorageError));
        let request = ReadRequest::new(Offset(0), 1);
        assert_eq!(partition.read(&request), Err(ErrorCode::KafkaStorageError));
        for survival in [Survival::All, Survival::None] {
            let restarted = mk_partition(&disk.crash(survival), |_| {});
            let found = all_values(&restarted);
            assert_eq!(found[..acknowledged.len()], acknowledged, "{call:?} {errno} {survival:?}");
        }
    }
}

#[test]
fn failed_flush_of_a_deleted_partition_does_not_fail_the_directory() {
    let disk = MemDisk::new();
    let partition = mk_partition(&disk, |_| {});
    append(&partition, 0, "value").unwrap();
    partition.retire(|_| ());
    disk.inject_error(Call::Sync, Some(Errno::NOENT.raw_os_error()));
    partition.flush().unwrap_err();
    assert!(partition.dir().is_online() && partition.failures().close_cause().is_none());
}

#[test]
fn retry_of_a_deleted_record_is_a_duplicate_after_a_crash() {
    let disk = MemDisk::new();
    let partition = mk_partition(&disk, |_| {});
    assert_eq!(append(&partition, 0, "value").unwrap().base_offset, Offset(0));
    partition.move_start(partition.plan_new_start(Offset(1)).unwrap()).unwrap();
    let opening = LogOpenOptions { start_offset: Some(Offset(1)), ..LogOpenOptions::default() };
    let again = open(&disk, |_| {}, opening);
    assert_eq!(again.log_start_offset(), Offset(1));
    assert_eq!(append(&again, 0, "value").unwrap().base_offset, Offset(0));
}

#[test]
fn waiting_on_a_deleted_partition_returns_not_leader() {
    let partition = mk_partition(&MemDisk::new(), |_| {});
    let appended = append(&partition, 0, "value").unwrap();
    partition.retire(|_| ());
    assert_eq!(partition.committed(&appended).now_or_never(), Some(Err(ErrorCode::NotLeaderOrFollower)));
}

fn fill_up(disk: &MemDisk) {
    disk.inject_error(Call::Rename, Some(Errno::NOSPC.raw_os_error()));
}

fn make_room(disk: &MemDisk, partition: &Partition) {
    disk.inject_error(Call::Rename, None);
    assert!(partition.dir().health.probe(disk), "the directory was full");
}

#[test]
fn follower_whose_truncation_fails_halfway_is_closed() {
    let disk = MemDisk::new();
    disk.create_dir_all(Path::new("/data")).unwrap();
    let partition = mk_partition(&disk, |_| {});
    append(&partition, 0, "a").unwrap();
    lead(&partition, 1, &[1]);
    append(&partition, 1, "b").unwrap();
    partition.follow(LeaderEpoch(2), 2);
    fill_up(&disk);
    assert_eq!(
        partition.truncate_as_follower(LeaderEpoch(2), TruncationTarget::At(Offset(1))),
        Err(StepError::Failed)
    );
    make_room(&disk, &partition);
    lead(&partition, 3, &[1]);
    assert_eq!(append(&partition, 1, "b"), Err(ErrorCode::KafkaStorageError));
    let partition = open_without_leadership(&disk, |_| {}, LogOpenOptions::default(), None);
    lead(&partition, 3, &[1]);
    let partition = Arc::new(partition);
    assert_eq!(append(&partition, 0, "a").unwrap().base_offset, Offset(0), "a retry");
    assert_eq!(
        append(&partition, 1, "b").unwrap().base_offset,
        Offset(1),
        "a truncated record is not treated as a duplicate"
    );
    assert_eq!(values(&partition), ["a", "b"]);
}

#[test]
fn follower_on_a_full_disk_reports_its_position() {
    let disk = MemDisk::new();
    disk.create_dir_all(Path::new("/data")).unwrap();
    let partition = mk_partition(&disk, |_| {});
    partition.follow(LeaderEpoch(2), 2);
    let fetch = |offset, log_start| {
        let fetched = FetchedRecords { log_start: Offset(log_start), ..mk_fetched(offset, 2, "x") };
        partition.append_fetched(fetched, LeaderEpoch(2))
    };
    let at = |end| Position { log_end: Offset(end), last_epoch: LeaderEpoch(2) };
    assert_eq!(fetch(0, 0), Ok(at(1)));
    fill_up(&disk);
    assert_eq!(fetch(1, 1), Ok(at(2)), "a new log start needs no space");
    disk.inject_error(Call::Write, Some(Errno::NOSPC.raw_os_error()));
    assert_eq!(fetch(2, 1), Err(StepError::Rejected(at(2))));
    disk.inject_error(Call::Write, None);
    make_room(&disk, &partition);
    assert_eq!(fetch(2, 1), Ok(at(3)));
    assert_eq!(partition.log_start_offset(), Offset(1));
}

#[test]
fn follower_reports_no_record_that_it_could_not_sync() {
    let disk = MemDisk::new();
    let partition = mk_partition(&disk, |config| config.flush_messages = 1);
    partition.follow(LeaderEpoch(2), 2);
    let fetch = |offset| partition.append_fetched(mk_fetched(offset, 2, "x"), LeaderEpoch(2));
    let at = |end| Position { log_end: Offset(end), last_epoch: LeaderEpoch(2) };
    assert_eq!(fetch(0), Ok(at(1)));
    disk.inject_error(Call::Sync, Some(Errno::MFILE.raw_os_error()));
    assert_eq!(fetch(1), Err(StepError::Rejected(at(1))));
    assert_eq!(fetch(1), Err(StepError::Rejected(at(1))), "the record is appended but not synced");
    disk.inject_error(Call::Sync, None);
    assert_eq!(fetch(1), Err(StepError::Rejected(at(2))));
    assert_eq!(fetch(2), Ok(at(3)));
    disk.inject_error(Call::Sync, Some(Errno::IO.raw_os_error()));
    assert_eq!(fetch(3), Err(StepError::Failed));
}
