//! Tests that create and delete topics on an in-memory disk. The files of a deleted topic must not affect a new topic with the
//! same name.

use std::path::Path;

use bytes::Bytes;
use futures::FutureExt as _;
use milena_core::config::effective::TopicConfig;
use milena_protocol::messages::metadata_records::{
    ConfigRecord, PartitionChangeRecord, PartitionRecord, TopicRecord,
};
use milena_protocol::records::{BatchBuilder, NewRecord};
use milena_protocol::{LeaderEpoch, Offset, Timestamp};
use milena_storage::{Call, Doubt, MemDisk, RunMarker, Survival};
use rustix::io::Errno;

use super::*;
use crate::replica::log_dir::File;
use crate::replica::partition::tests::UNCHECKED;
use crate::replica::partition::{CleaningLimits, ProduceOptions, ReadRequest};

mod activity;
mod crashes;
mod dirs;
mod disk;
mod lost;
mod model;
mod moves;
mod offline;
mod reads;
mod removals;
mod rounds;
mod run_markers;
mod space;
mod stalls;
mod topic_ids;

const TOPIC: &str = "truck_gps";

impl Partitions {
    /// Like [`Partitions::open`] after the start of the quorum.
    pub(crate) fn examine_and_open(
        config: &Config,
        directories: &[Directory],
        disk: Arc<dyn Disk>,
        disk_io: &DiskIo,
        live: LiveProperties,
        metrics: StorageMetrics,
    ) -> anyhow::Result<Self> {
        let mut directories = directories.to_vec();
        disk.create_dir_all(&config.metadata_dir)?;
        let examined = Examined::read(&*disk, &config.metadata_dir, &mut directories)?;
        Self::open(config, &directories, &examined, disk, disk_io, live, metrics)
    }
}

/// Returns the run that a start would find intact.
fn stored_run(disk: &dyn Disk, dir: impl AsRef<Path>) -> Option<BrokerRun> {
    milena_storage::Evidence::read(disk, dir.as_ref()).unwrap().intact_run()
}

/// Writes the marker of a running broker.
fn store_run(disk: &dyn Disk, dir: impl AsRef<Path>, run: BrokerRun, doubt: Doubt) {
    RunMarker { run, doubt, number: 1, ..RunMarker::NEW }.write(disk, dir.as_ref()).unwrap();
}

fn mk_image(topic_id: u128) -> MetadataImage {
    mk_image_of(TOPIC, topic_id)
}

/// Builds an image with one partition of a topic, led by this broker in epoch 0.
pub(crate) fn mk_image_of(topic: &'static str, topic_id: u128) -> MetadataImage {
    mk_image_in(&[Uuid::from_u128(1)], topic, topic_id)
}

/// Like `mk_image_of`, with one partition in each of `directories`.
fn mk_image_in(directories: &[Uuid], topic: &'static str, topic_id: u128) -> MetadataImage {
    let topic_id = Uuid::from_u128(topic_id << 64 | 1);
    let mut image = MetadataImage::default();
    image.replay(Offset(0), &TopicRecord { name: topic.into(), topic_id }.into()).unwrap();
    for (partition_id, directory) in (0..).zip(directories) {
        let partition = PartitionRecord {
            topic_id,
            partition_id,
            replicas: vec![1],
            isr: vec![1],
            leader: 1,
            leader_epoch: 0,
            directories: vec![*directory],
            ..PartitionRecord::default()
        };
        image.replay(Offset(i64::from(partition_id) + 1), &partition.into()).unwrap();
    }
    image
}

pub(crate) async fn open(disk: &MemDisk, image: &MetadataImage) -> Partitions {
    try_open(disk, image).await.unwrap()
}

/// With this setting, an append of the only replica is committed when it returns.
const NO_SYNCS: &str = "log.flush.single.replica.enable=false";

async fn try_open(disk: &MemDisk, image: &MetadataImage) -> anyhow::Result<Partitions> {
    let mut config = Config::load(None, &[NO_SYNCS.to_owned()], std::iter::empty()).unwrap();
    config.log_dirs = vec!["/memory/data".into()];
    config.metadata_dir = "/memory/data".into();
    let live = LiveProperties::new(&config, image);
    let directory = Directory { path: "/memory/data".into(), id: Some(Uuid::from_u128(1)) };
    disk.create_dir_all(&directory.path)?;
    let disk = Arc::new(disk.clone());
    let partitions = Partitions::examine_and_open(
        &config,
        &[directory],
        disk,
        &Default::default(),
        live,
        StorageMetrics::default(),
    )?;
    partitions.recover(image).await?;
    Ok(partitions)
}

fn only_partition(partitions: &Partitions) -> Arc<Partition> {
    partitions.by_name(TOPIC, PartitionIndex(0)).unwrap()
}

fn configure(partition: &Arc<Partition>, change: impl Fn(&mut TopicConfig)) {
    let mut config = MetadataImage::default().topic_config(NodeId(1), TOPIC, &Properties::default());
    config.syncs_single_replica = false;
    change(&mut config);
    partition.configure(Arc::new(config));
}

fn produce(partition: &Arc<Partition>, timestamp: Timestamp) -> Offset {
    let mut builder = BatchBuilder::default();
    builder.push(NewRecord { timestamp, value: Some(b"x"), ..NewRecord::default() });
    let options = ProduceOptions { acks_all: true, zstd_allowed: true, transaction: UNCHECKED };
    partition.produce(builder.build().into_bytes(), options).unwrap().base_offset
}

fn read(partition: &Partition) -> Bytes {
    let request = ReadRequest::new(Offset(0), 1 << 20);
    partition.read(&request).unwrap().records.into_bytes().unwrap()
}

#[tokio::test]
async fn checkpoints_of_a_deleted_topic_do_not_hide_records_of_the_next() {
    let (disk, first, second) = (MemDisk::new(), mk_image(1), mk_image(2));
    let partitions = open(&disk, &first).await;
    let old = only_partition(&partitions);
    configure(&old, |config| (config.segment_bytes, config.retention_bytes) = (200, 200));
    (0..20).for_each(|_| {
        produce(&old, crate::runtime::clock::now());
    });
    assert!(old.clean().unwrap() > 0);
    partitions.0.write_current(&old.dir(), &File::ALL).unwrap();
    partitions.apply(&second);
    for offset in 0..3 {
        assert_eq!(produce(&only_partition(&partitions), crate::runtime::clock::now()), Offset(offset));
    }
    let killed = only_partition(&open(&disk.crash(Survival::All), &second).await);
    assert_eq!((killed.log_start_offset(), killed.log_end_offset()), (Offset(0), Offset(3)));
}

#[tokio::test]
async fn image_that_raises_the_minimum_and_shrinks_the_isr_commits_nothing() {
    let (mut image, topic_id) = (mk_image(1), Uuid::from_u128(1 << 64 | 1));
    let change = |isr: &[i32]| PartitionChangeRecord {
        topic_id,
        partition_id: 0,
        isr: Some(isr.to_vec()),
        ..Default::default()
    };
    let (replicas, directories) = (Some(vec![1, 2]), Some(vec![Uuid::from_u128(1), Uuid::from_u128(2)]));
    image
        .replay(Offset(2), &PartitionChangeRecord { replicas, directories, ..change(&[1, 2]) }.into())
        .unwrap();
    let (applied, reopened) = (open(&MemDisk::new(), &image).await, open(&MemDisk::new(), &image).await);
    for partitions in [&applied, &reopened] {
        produce(&only_partition(partitions), crate::runtime::clock::now());
    }
    let (name, value) = ("min.insync.replicas".into(), Some("2".into()));
    image
        .replay(
            Offset(3),
            &ConfigRecord { resource_type: 2, resource_name: TOPIC.into(), name, value }.into(),
        )
        .unwrap();
    image.replay(Offset(4), &change(&[1]).into()).unwrap();
    applied.apply(&image);
    // A log that returns to service can get its role from a later image than its configuration.
    let partition = only_partition(&reopened);
    reopened.0.take_role(&image, &partition, reopened.0.assignment(&image, &partition.id()).unwrap().1);
    let high_watermarks = [applied, reopened].map(|it| only_partition(&it).progress().high_watermark);
    assert_eq!(high_watermarks, [Offset(0); 2]);
}

#[tokio::test]
async fn records_after_a_lost_segment_are_dropped_in_a_new_directory() {
    let (disk, image) = (MemDisk::new(), mk_image(1));
    let partitions = open(&disk, &image).await;
    configure(&only_partition(&partitions), |config| config.segment_bytes = 100);
    for _ in 0..3 {
        produce(&only_partition(&partitions), crate::runtime::clock::now());
    }
    // A power loss removed the second of three segments.
    let crashed = disk.crash(Survival::All);
    crashed.remove_file(&Path::new("/memory/data").join(format!("{TOPIC}-0/{:020}.log", 1))).unwrap();
    assert_eq!(only_partition(&open(&crashed, &image).await).log_end_offset(), Offset(1));
}

#[tokio::test]
async fn swap_that_fails_on_a_full_disk_closes_the_log_and_loses_nothing() {
    for (call, is_swap) in [(Call::Write, false), (Call::Rename, true), (Call::Remove, false)] {
        let (disk, image) = (MemDisk::new(), crashes::mk_compacted_image(1));
        let partitions = open(&disk, &image).await;
        let partition = only_partition(&partitions);
        for _ in 0..7 {
            crashes::append(&partition, 1).unwrap();
        }
        let plan = partition.cleaner().plan(crate::runtime::clock::now()).unwrap().unwrap();
        partition.flush().unwrap();
        partitions.write_recovery_points().unwrap();
        let limits = CleaningLimits { bytes_max: 1 << 20, load_factor: 0.9, keeps_tombstones: false };
        let compact = || {
            disk.inject_error(call, Some(Errno::NOSPC.raw_os_error()));
            let compacted = partition.cleaner().compact(&plan, limits, &mut |_| true);
            disk.inject_error(call, None);
            compacted
        };
        compact().unwrap_err();
        assert_eq!(partition.failures().close_cause().is_some(), is_swap, "{call:?}");
        partitions.report_failures();
        partitions.reopen_logs();
        assert_eq!(partitions.by_name(TOPIC, PartitionIndex(0)).is_err(), is_swap, "{call:?}");
        let killed = only_partition(&open(&disk.crash(Survival::All), &image).await);
        let found = crashes::values(&killed);
        let last_of_each = (4..7).map(|offset| format!("1/{offset}"));
        assert!(last_of_each.into_iter().all(|value| found.contains(&value)), "{call:?}: {found:?}");
    }
}

#[tokio::test]
async fn retention_of_a_deleted_topic_leaves_the_files_of_the_next() {
    let (disk, first, second) = (MemDisk::new(), mk_image(1), mk_image(2));
    let partitions = open(&disk, &first).await;
    let old = only_partition(&partitions);
    produce(&old, Timestamp(1));
    partitions.apply(&second);
    produce(&only_partition(&partitions), crate::runtime::clock::now());
    configure(&old, |config| config.retention_ms = 1);
    assert_eq!(old.clean().unwrap(), 0);
    let killed = only_partition(&open(&disk.crash(Survival::All), &second).await);
    assert_eq!((killed.log_start_offset(), killed.log_end_offset()), (Offset(0), Offset(1)));
    assert!(!read(&killed).is_empty());
}

#[tokio::test]
async fn log_that_could_not_be_renamed_is_not_reused_by_the_next_topic() {
    let (disk, first, second) = (MemDisk::new(), mk_image(1), mk_image(2));
    let partitions = open(&disk, &first).await;
    produce(&only_partition(&partitions), crate::runtime::clock::now());
    disk.fail_after(0);
    partitions.apply(&MetadataImage::default());
    disk.fail_after(100_000);
    partitions.apply(&second);
    assert_eq!(produce(&only_partition(&partitions), crate::runtime::clock::now()), Offset(0));
    let entries = disk.list(Path::new("/memory/data")).unwrap();
    assert!(entries.iter().any(|entry| entry.name.ends_with("-delete")), "{entries:?}");
}

#[tokio::test]
async fn log_that_failed_on_a_full_disk_or_file_limit_is_announced_once_it_opens() {
    for errno in [Errno::NOSPC, Errno::MFILE] {
        let disk = MemDisk::new();
        let partitions = open(&disk, &MetadataImage::default()).await;
        disk.inject_error(Call::Open, Some(errno.raw_os_error()));
        partitions.apply(&mk_image(1));
        let opened = || partitions.by_name(TOPIC, PartitionIndex(0)).map(drop);
        assert_eq!(opened(), Err(ErrorCode::KafkaStorageError));
        assert_eq!(partitions.reopened().now_or_never(), None);
        partitions.report_failures();
        partitions.reopen_logs();
        assert_eq!(opened(), Err(ErrorCode::KafkaStorageError));
        assert_eq!(partitions.reopened().now_or_never(), None);
        disk.inject_error(Call::Open, None);
        partitions.report_failures();
        partitions.reopen_logs();
        assert_eq!(opened(), Ok(()), "{errno}");
        assert_eq!(partitions.reopened().now_or_never(), Some(()));
    }
}

#[tokio::test]
async fn log_with_the_longest_name_is_moved_aside() {
    let disk = MemDisk::new();
    open(&disk, &mk_image_of(format!("{TOPIC:t<249}").leak(), 1)).await.close(7).await.unwrap();
    open(&disk, &MetadataImage::default()).await;
    let names = dirs::names(&disk, "/memory/data");
    assert!(matches!(&names[..], [name] if name.contains("t-0.") && name.ends_with("-stray")), "{names:?}");
}
