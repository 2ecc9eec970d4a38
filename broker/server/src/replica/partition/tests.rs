//! Tests of a partition on a disk that can lose, partially apply and reject writes.

use std::path::Path;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use milena_core::config::Properties;
use milena_core::fetcher::{FetchedRecords, Position};
use milena_core::metadata::MetadataImage;
use milena_core::partition::{AppendOrigin, IsrProposal, Leadership, LiveBroker, TransactionCheck};
use milena_protocol::messages::control_records::EndTxnMarker;
use milena_protocol::records::{
    BatchBuilder, Compression, ControlRecordType, NewRecord, RecordBatch, batches,
};
use milena_protocol::{Message as _, NodeId, ProducerEpoch, ProducerId, Records, TopicId, Uuid};
use milena_storage::{Disk, LogOpenOptions, MemDisk, Open, Survival};

use super::*;
use crate::metrics::StorageMetrics;

mod disk;
mod group_commit;
mod guards;
pub(crate) mod host;
mod mirror;
mod reads;
mod replication;
mod tier;

/// Transaction options that skip the verification with the coordinator.
pub(crate) const UNCHECKED: TransactionCheck =
    TransactionCheck { guard: None, is_unchecked: true, begins_at_zero: false };
const ACKS_ALL: ProduceOptions =
    ProduceOptions { acks_all: true, zstd_allowed: true, transaction: UNCHECKED };

impl Partition {
    /// Returns true if an append would block on a lock.
    pub(crate) fn is_locked(&self) -> bool {
        self.writes.is_locked() || self.state.is_locked() || self.log().is_locked()
    }

    /// Reads for a follower whose log starts at `log_start`, and records its position.
    pub(crate) fn read_for_follower(
        &self,
        request: &ReadRequest,
        follower: FollowerId,
        log_start: Offset,
    ) -> Result<(Read, Option<IsrProposal>), ErrorCode> {
        let (offset, leader_epoch) = (request.offset, self.progress().leader_epoch);
        self.on_follower_read(
            FollowerPosition { follower, log_start, offset, leader_epoch },
            self.read(request)?,
        )
    }
}

pub(crate) fn mk_partition(disk: &MemDisk, change: impl Fn(&mut TopicConfig)) -> Arc<Partition> {
    open(disk, change, LogOpenOptions::default())
}

fn open(disk: &MemDisk, change: impl Fn(&mut TopicConfig), opening: LogOpenOptions) -> Arc<Partition> {
    let partition = open_without_leadership(disk, change, opening, None);
    lead(&partition, 0, &[1]);
    partition
}

fn open_without_leadership(
    disk: &MemDisk,
    change: impl Fn(&mut TopicConfig),
    opening: LogOpenOptions,
    high_watermark: Option<Offset>,
) -> Arc<Partition> {
    let mut config = MetadataImage::default().topic_config(NodeId(1), "truck_gps", &Properties::default());
    config.syncs_single_replica = false;
    change(&mut config);
    milena_storage::Wal::replay(disk, Path::new("/data")).unwrap();
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    Partition::open(PartitionParams {
        disk: &disk,
        path: Path::new("/data/truck_gps-0"),
        node_id: NodeId(1),
        topic: "truck_gps".into(),
        topic_id: TopicId(Uuid::max()),
        index: PartitionIndex(0),
        traffic: Arc::default(),
        config: Arc::new(config),
        opening,
        high_watermark,
        dir: Arc::new(LogDir::new(Path::new("/data"), Uuid::nil(), StorageMetrics::default())),
        lag_ms_max: 30_000,
        has_topic_id: false,
    })
    .map(Arc::new)
    .unwrap()
}

pub(crate) fn lead(partition: &Arc<Partition>, epoch: i32, replicas: &[i32]) {
    let nodes: Vec<NodeId> = replicas.iter().copied().map(NodeId).collect();
    let alive = |_| Some(LiveBroker { epoch: -1, is_stopping: false });
    let (replicas, isr) = (nodes.clone(), nodes);
    partition.lead(
        Leadership { copying: Vec::new(), epoch: LeaderEpoch(epoch), partition_epoch: epoch, replicas, isr },
        &alive,
    );
}

fn mk_batch(base_sequence: i32, values: &[&str]) -> RecordBatch {
    let mut builder = BatchBuilder::default().producer(ProducerId(7), ProducerEpoch(0), base_sequence);
    for value in values {
        builder.push(NewRecord { timestamp: now(), value: Some(value.as_bytes()), ..NewRecord::default() });
    }
    builder.build()
}

pub(crate) fn produce(
    partition: &Arc<Partition>,
    base_sequence: i32,
    values: &[&str],
) -> Result<i64, ErrorCode> {
    let produced = partition.produce(mk_batch(base_sequence, values).into_bytes(), ACKS_ALL);
    produced.map(|appended| appended.base_offset.0).map_err(|rejection| rejection.code)
}

fn values(partition: &Partition) -> Vec<String> {
    let request = ReadRequest::new(partition.log_start_offset(), 1 << 20);
    let bytes = partition.read(&request).unwrap().records.into_bytes().unwrap();
    let records = batches(bytes).flat_map(|batch| batch.unwrap().records().unwrap());
    records.map(|record| String::from_utf8(record.unwrap().value.unwrap().to_vec()).unwrap()).collect()
}

#[tokio::test]
async fn produced_records_are_committed_and_read() {
    let partition = mk_partition(&MemDisk::new(), |_| {});
    let appended = partition.produce(mk_batch(0, &["a", "b"]).into_bytes(), ACKS_ALL).unwrap();
    partition.committed(&appended).await.unwrap();
    assert_eq!(partition.high_watermark(), Offset(2));
    assert_eq!(values(&partition), ["a", "b"]);
    assert_eq!(appended.log_append_time, Timestamp::NONE);
}

#[test]
fn closed_partition_takes_no_records() {
    let disk = MemDisk::new();
    let partition = mk_partition(&disk, |_| {});
    assert_eq!(produce(&partition, 0, &["a"]), Ok(0));
    partition.close().unwrap();
    assert_eq!(produce(&partition, 1, &["b"]), Err(ErrorCode::NotLeaderOrFollower));
}

#[test]
fn duplicates_are_detected_after_a_crash_and_after_a_clean_shutdown() {
    let disk = MemDisk::new();
    let partition = mk_partition(&disk, |config| config.segment_bytes = 400);
    for sequence in 0..20 {
        assert_eq!(produce(&partition, sequence, &["x"]), Ok(i64::from(sequence)));
    }
    let crashed = mk_partition(&disk.crash(Survival::All), |_| {});
    partition.close().unwrap();
    let stopped = open(&disk, |_| {}, LogOpenOptions { clean: true, ..LogOpenOptions::default() });
    for partition in [&crashed, &stopped] {
        for retried in 15..20 {
            assert_eq!(produce(partition, retried, &["x"]), Ok(i64::from(retried)), "a duplicate");
        }
        assert_eq!(produce(partition, 14, &["x"]), Err(ErrorCode::OutOfOrderSequenceNumber));
        assert_eq!(produce(partition, 21, &["x"]), Err(ErrorCode::OutOfOrderSequenceNumber));
        assert_eq!(produce(partition, 20, &["x"]), Ok(20));
        assert_eq!(partition.high_watermark(), Offset(21));
    }
}

#[test]
fn read_reports_more_records_in_the_next_segment() {
    let partition = mk_partition(&MemDisk::new(), |config| config.segment_bytes = 200);
    (0..6).for_each(|sequence| {
        produce(&partition, sequence, &["x"]).unwrap();
    });
    let active = partition.log().active_base_offset();
    assert!(active > Offset(0));
    let read = |offset| {
        let request = ReadRequest::new(offset, 1 << 20);
        partition.read(&request).unwrap().ends_early
    };
    assert!(read(Offset(active.0 - 1)));
    assert!(!read(active));
    assert!(!read(partition.high_watermark()));
}

#[tokio::test]
async fn waiting_producers_learn_of_a_lost_leadership() {
    let partition = Arc::new(mk_partition(&MemDisk::new(), |_| {}));
    lead(&partition, 1, &[1, 2]);
    let appended = partition.produce(mk_batch(0, &["a"]).into_bytes(), ACKS_ALL).unwrap();
    let waiting = tokio::spawn({
        let partition = partition.clone();
        async move { partition.committed(&appended).await }
    });
    tokio::task::yield_now().await;
    partition.resign(LeaderEpoch(2));
    assert_eq!(waiting.await.unwrap(), Err(ErrorCode::NotLeaderOrFollower));
    assert_eq!(produce(&partition, 1, &["b"]), Err(ErrorCode::NotLeaderOrFollower));
}

/// Builds a fetch result with one record of producer 8 at `offset` in `epoch`.
fn mk_fetched(offset: i64, epoch: i32, value: &str) -> FetchedRecords {
    let batch = BatchBuilder::default().base_offset(Offset(offset)).leader_epoch(LeaderEpoch(epoch));
    let mut batch = batch.producer(ProducerId(8), ProducerEpoch(0), i32::try_from(offset).unwrap());
    batch.push(NewRecord { timestamp: now(), value: Some(value.as_bytes()), ..NewRecord::default() });
    FetchedRecords {
        offset: Offset(offset),
        records: Records::Bytes(batch.build().into_bytes()),
        high_watermark: Offset(offset + 1),
        log_start: Offset(0),
    }
}

#[test]
fn follower_fills_from_a_leader_whose_log_starts_inside_a_batch() {
    let partition = mk_partition(&MemDisk::new(), |_| {});
    let epoch = LeaderEpoch(2);
    partition.follow(epoch, 2);
    partition.truncate_as_follower(epoch, TruncationTarget::All(Offset(1))).unwrap();
    let batch = mk_batch(0, &["deleted", "a"]).stamped(Offset(0), epoch);
    let fetched = FetchedRecords {
        offset: Offset(1),
        records: Records::Bytes(batch.into_bytes()),
        high_watermark: Offset(2),
        log_start: Offset(1),
    };
    let filled = partition.append_fetched(fetched, epoch);
    assert_eq!(filled, Ok(Position { log_end: Offset(2), last_epoch: epoch }));
    assert_eq!((partition.log_start_offset(), partition.high_watermark()), (Offset(1), Offset(2)));
    assert_eq!(partition.append_fetched(mk_fetched(2, 2, "b"), epoch).unwrap().log_end, Offset(3));
}

/// Becomes the leader of two replicas in epoch 1 and appends a record. Returns the future that waits for its replication.
fn wait_in_epoch_1() -> (Arc<Partition>, BoxFuture<'static, Result<(), ErrorCode>>) {
    let partition = mk_partition(&MemDisk::new(), |_| {});
    lead(&partition, 1, &[1, 2]);
    let appended = partition.produce(mk_batch(0, &["a"]).into_bytes(), ACKS_ALL).unwrap();
    let waiting = partition.clone();
    let mut waiting = async move { waiting.committed(&appended).await }.boxed();
    assert_eq!((&mut waiting).now_or_never(), None);
    (partition, waiting)
}

#[test]
fn records_of_another_leader_at_the_same_offset_acknowledge_nothing() {
    for leads_again in [false, true] {
        let (partition, waiting) = wait_in_epoch_1();
        partition.follow(LeaderEpoch(2), 2);
        partition.truncate_as_follower(LeaderEpoch(2), TruncationTarget::At(Offset(0))).unwrap();
        partition.append_fetched(mk_fetched(0, 2, "b"), LeaderEpoch(2)).unwrap();
        assert_eq!(partition.high_watermark(), Offset(1));
        if leads_again {
            lead(&partition, 3, &[1]);
        }
        assert_eq!(waiting.now_or_never(), Some(Err(ErrorCode::NotLeaderOrFollower)));
    }
}

#[test]
fn producers_keep_waiting_when_the_same_leader_starts_another_epoch() {
    let (partition, mut waiting) = wait_in_epoch_1();
    lead(&partition, 2, &[1, 2, 3]);
    assert_eq!((&mut waiting).now_or_never(), None);
    lead(&partition, 3, &[1]);
    assert_eq!(waiting.now_or_never(), Some(Ok(())));
}

#[test]
fn coordinator_appends_only_under_its_own_leadership() {
    let partition = mk_partition(&MemDisk::new(), |_| {});
    lead(&partition, 3, &[1]);
    let batch = mk_batch(-1, &["a"]);
    assert_eq!(
        partition.append(&batch, AppendOrigin::Coordinator, LeaderEpoch(2)).map(|_| ()),
        Err(ErrorCode::NotLeaderOrFollower)
    );
    assert_eq!(
        partition
            .append(&batch, AppendOrigin::Coordinator, LeaderEpoch(3))
            .map(|appended| appended.base_offset),
        Ok(Offset(0))
    );
    lead(&partition, 4, &[1]);
    assert_eq!(
        partition
            .append(&batch, AppendOrigin::Coordinator, LeaderEpoch(3))
            .map(|appended| appended.base_offset),
        Ok(Offset(1))
    );
}

#[test]
fn retention_follows_the_topics_configuration() {
    let partition = mk_partition(&MemDisk::new(), |config| config.segment_bytes = 300);
    for sequence in 0..20 {
        produce(&partition, sequence, &["x"]).unwrap();
    }
    assert_eq!(partition.clean().unwrap(), 0);
    let mut config = TopicConfig::clone(&partition.config.load());
    config.retention_bytes = 500;
    partition.configure(Arc::new(config));
    assert!(partition.clean().unwrap() > 0);
    assert!(partition.log_start_offset() > Offset(0));
    assert_eq!(partition.earliest().offset, partition.log_start_offset());
    let request = ReadRequest::new(Offset(0), 100);
    assert_eq!(partition.read(&request).map(|_| ()), Err(ErrorCode::OffsetOutOfRange));
}

#[test]
fn checkpoint_leaves_a_log_alone_that_grows_fast() {
    let partition = mk_partition(&MemDisk::new(), |config| config.max_message_bytes = 32 << 20);
    produce(&partition, 0, &["x".repeat(17 << 20).as_str()]).unwrap();
    partition.checkpoint_if_far().unwrap();
    assert_eq!(partition.log().recovery_point(), Offset(0));
    produce(&partition, 1, &["little"]).unwrap();
    partition.checkpoint_if_far().unwrap();
    assert_eq!(partition.log().recovery_point(), Offset(2));
}

#[test]
fn epochs_end_where_the_next_one_begins_written_to_or_not() {
    let partition = mk_partition(&MemDisk::new(), |_| {});
    let end = |epoch: i32| {
        let (epoch, offset) = partition.end_of_epoch(LeaderEpoch(epoch));
        (epoch.0, offset.0)
    };
    lead(&partition, 2, &[1]);
    assert_eq!([end(-2), end(-1), end(1), end(2), end(3)], [(-2, 0), (-1, -1), (1, 0), (2, 0), (-1, -1)]);
    produce(&partition, 0, &["a", "b"]).unwrap();
    lead(&partition, 4, &[1]);
    produce(&partition, 2, &["c"]).unwrap();
    lead(&partition, 6, &[1]);
    assert_eq!([end(-1), end(0), end(2), end(3)], [(-1, -1), (0, 0), (2, 2), (2, 2)]);
    assert_eq!([end(4), end(5), end(6), end(7)], [(4, 3), (4, 3), (6, 3), (-1, -1)]);
}

/// Builds a batch with a transactional record, or with the end marker if `end` is set.
pub(crate) fn transactional_batch(producer: i64, end: Option<ControlRecordType>) -> RecordBatch {
    let sequence = if end.is_some() { -1 } else { 0 };
    let mut batch =
        BatchBuilder::default().producer(ProducerId(producer), ProducerEpoch(0), sequence).transactional();
    match end {
        Some(end) => {
            batch.push_control(end, now(), &EndTxnMarker { coordinator_epoch: 0 }.to_versioned_bytes(0));
        }
        None => {
            batch.push(NewRecord {
                timestamp: now(),
                value: Some(b"in transaction"),
                ..NewRecord::default()
            });
        }
    }
    batch.build()
}

#[test]
fn transactions_in_the_log_bound_what_committed_readers_see_after_crashes_and_stops() {
    let disk = MemDisk::new();
    let written = mk_partition(&disk, |_| {});
    for (producer, end) in [
        (1, None),
        (2, None),
        (3, None),
        (2, Some(ControlRecordType::Abort)),
        (1, Some(ControlRecordType::Commit)),
        (4, None),
        (4, Some(ControlRecordType::Abort)),
    ] {
        written
            .append(&transactional_batch(producer, end), AppendOrigin::Coordinator, LeaderEpoch(0))
            .unwrap();
    }
    let read_state = |partition: &Partition, committed_only: bool| {
        let request = ReadRequest {
            isolation: if committed_only { Isolation::Committed } else { Isolation::Uncommitted },
            ..ReadRequest::new(Offset(0), 1 << 20)
        };
        let read = partition.read(&request).unwrap();
        let end = batches(read.records.into_bytes().unwrap()).last().unwrap().unwrap();
        (end.header().next_offset().0, read.last_stable_offset.0, read.aborted)
    };
    let aborted = vec![(ProducerId(2), Offset(1))];
    let crashed = mk_partition(&disk.crash(Survival::All), |_| {});
    assert_eq!(
        read_state(&crashed, true),
        (2, 2, aborted.clone()),
        "the third transaction is open, and the fourth starts after it"
    );
    assert_eq!(read_state(&crashed, false), (7, 2, vec![]));
    assert_eq!(crashed.latest(Isolation::Committed).0.offset, Offset(2));
    crashed.close().unwrap();
    let disk = disk.crash(Survival::All);
    let stopped = mk_partition(&disk, |_| {});
    stopped.close().unwrap();
    let stopped = open(&disk, |_| {}, LogOpenOptions { clean: true, ..LogOpenOptions::default() });
    assert_eq!(read_state(&stopped, true), (2, 2, aborted), "restored from the snapshot");
    let abort = transactional_batch(3, Some(ControlRecordType::Abort));
    stopped.append(&abort, AppendOrigin::Coordinator, LeaderEpoch(0)).unwrap();
    let ended = mk_partition(&disk.crash(Survival::All), |_| {});
    let all = [(2, 1), (3, 2), (4, 5)].map(|(producer, offset)| (ProducerId(producer), Offset(offset)));
    assert_eq!(read_state(&ended, true), (8, 8, all.to_vec()));
}

#[test]
fn transaction_whose_marker_is_not_committed_stays_unstable_after_a_stop() {
    let disk = MemDisk::new();
    let written = mk_partition(&disk, |_| {});
    written.append(&transactional_batch(1, None), AppendOrigin::Coordinator, LeaderEpoch(0)).unwrap();
    let marker =
        AppendOrigin::Marker(milena_core::partition::Marker { coordinator_epoch: 0, has_own_epoch: false });
    written.append(&transactional_batch(1, Some(ControlRecordType::Commit)), marker, LeaderEpoch(0)).unwrap();
    written.close().unwrap();
    for (committed, stable) in [(1, 0), (2, 2)] {
        let opening = LogOpenOptions { clean: true, ..LogOpenOptions::default() };
        let reopened = open_without_leadership(&disk, |_| {}, opening, Some(Offset(committed)));
        assert_eq!(reopened.progress().last_stable_offset, Offset(stable));
    }
}

#[test]
fn aborts_lost_from_the_index_in_a_power_loss_are_recovered() {
    let disk = MemDisk::new();
    let written = mk_partition(&disk, |config| config.segment_bytes = 200);
    for producer in 1..=4 {
        for end in [None, Some(ControlRecordType::Abort)] {
            let batch = transactional_batch(producer, end);
            written.append(&batch, AppendOrigin::Coordinator, LeaderEpoch(0)).unwrap();
        }
    }
    let log = written.log();
    let (path, expected) = (log.dir().to_owned(), log.aborted_transactions(Offset(0), Offset(8)).unwrap());
    assert_eq!(expected.len(), 4);
    let crashed = disk.crash(Survival::All);
    let indexes = crashed.list(&path).unwrap().into_iter().filter(|it| it.name.ends_with(".txnindex"));
    for index in indexes {
        let index = crashed.open(&path.join(index.name), Open::Existing).unwrap();
        index.write_all_at(&[&[0; 34]], 0).unwrap();
    }
    let reopened = mk_partition(&crashed, |_| {});
    assert_eq!(reopened.log().aborted_transactions(Offset(0), Offset(8)).unwrap(), expected);
}

#[test]
fn nothing_is_compacted_from_the_first_open_transaction_on() {
    let compacted = |config: &mut TopicConfig| {
        (config.cleanup_compact, config.segment_bytes, config.min_cleanable_dirty_ratio) = (true, 300, 0.0);
    };
    let disk = MemDisk::new();
    let partition = mk_partition(&disk, compacted);
    let plain = |value: &str| {
        let mut batch = BatchBuilder::default();
        let (key, value) = (Some(&b"key"[..]), Some(value.as_bytes()));
        batch.push(NewRecord { timestamp: now(), key, value, headers: &[] });
        partition.append(&batch.build(), AppendOrigin::Coordinator, LeaderEpoch(0)).unwrap();
    };
    let planned = || partition.cleaner().plan(now()).unwrap().map(|plan| plan.dirty.end);
    (0..20).for_each(|_| plain("before"));
    let before = planned().unwrap();
    let open = partition
        .append(&transactional_batch(3, None), AppendOrigin::Coordinator, LeaderEpoch(0))
        .unwrap()
        .base_offset;
    (0..20).for_each(|_| plain("after"));
    let during = planned().unwrap();
    assert!((before..=open).contains(&during), "{before} {during} {open}");
    partition
        .append(
            &transactional_batch(3, Some(ControlRecordType::Abort)),
            AppendOrigin::Coordinator,
            LeaderEpoch(0),
        )
        .unwrap();
    assert!(planned().unwrap() > open);
}

#[test]
fn compressed_record_above_the_limit_of_its_topic_is_not_appended() {
    let partition = mk_partition(&MemDisk::new(), |config| config.max_decompressed_message_bytes = 10);
    for (value, expected) in [("large", Some(ErrorCode::InvalidRecord)), ("fits", None)] {
        let mut builder = BatchBuilder::default().compression(Compression::Gzip);
        builder.push(NewRecord { timestamp: now(), value: Some(value.as_bytes()), ..NewRecord::default() });
        let produced = partition.produce(builder.build().into_bytes(), ACKS_ALL);
        assert_eq!(produced.err().map(|rejection| rejection.code), expected);
    }
    assert_eq!(values(&partition), ["fits"]);
}
