//! Seeds broker 1 on an in-memory disk, and recovers its logs.

use std::ops::Range;
use std::path::Path;

use milena_bucket::BucketError;
use milena_core::group::{Coordinator, GroupRecord};
use milena_core::metadata::directory::UNASSIGNED;
use milena_core::metadata::{ResourceType, topic_name};
use milena_core::remote::{CompactedCopy, IMPORTING_KEY, JournalName, PartitionCut, Point, TIMELINE_KEY};
use milena_protocol::messages::group_records::OffsetCommitKey;
use milena_protocol::messages::metadata_records::{
    ConfigRecord, MetadataRecord, PartitionRecord, TopicRecord,
};
use milena_protocol::records::{BatchBuilder, ControlRecordType, NewRecord, batches};
use milena_protocol::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId, Uuid};
use milena_storage::disk::crash_everywhere;
use milena_storage::{Disk as _, MemDisk, Survival};

use super::*;
use crate::config::{Config, LiveProperties};
use crate::coordinator::Kind;
use crate::quorum::Directory;
use crate::replica::partition::TierState;

const DIR: &str = "/memory/data";
const DIR_ID: Uuid = Uuid::from_u128(1 << 64);
/// Broker 2 is the first replica of the last topic, and broker 1 of the others.
const TOPICS: [&str; 4] = ["plain", "compacted", topic_name::CONSUMER_OFFSETS, "followed"];
const TIME: i64 = 1_000_000;

fn mk_key(topic: u128) -> Key {
    Key { topic_id: TopicId(Uuid::from_u128(1_000 + topic)), partition: PartitionIndex(0) }
}

/// `directory` is the assigned directory of `plain`.
fn mk_image(timeline: u64, directory: Uuid) -> Arc<MetadataImage> {
    let config = |kind: ResourceType, resource: &str, name: &str, value: &str| {
        MetadataRecord::from(ConfigRecord {
            resource_type: kind as i8,
            resource_name: resource.into(),
            name: name.into(),
            value: Some(value.into()),
        })
    };
    let timeline = Timeline::new(Timestamp(2 * TIME), timeline).to_string();
    let mut records = vec![
        config(ResourceType::Broker, "", TIMELINE_KEY, &timeline),
        config(ResourceType::Broker, "", IMPORTING_KEY, "1003"),
    ];
    for (topic, name) in (0..).zip(TOPICS) {
        let topic_id = mk_key(topic).topic_id.0;
        let replicas = if name == "followed" { vec![2, 1] } else { vec![1, 2] };
        records.push(TopicRecord { name: name.into(), topic_id }.into());
        records.push(MetadataRecord::from(PartitionRecord {
            topic_id,
            partition_id: 0,
            isr: vec![replicas[0]],
            replicas,
            leader: -1,
            leader_epoch: 1_003,
            directories: vec![if name == "plain" { directory } else { UNASSIGNED }, UNASSIGNED],
            ..PartitionRecord::default()
        }));
        records.push(config(ResourceType::Topic, name, milena_core::remote::RESTORED_KEY, "2000000"));
    }
    let mut image = MetadataImage::default();
    for record in &records {
        image.replay(image.next_offset(), record).unwrap();
    }
    Arc::new(image)
}

fn mk_cut(offsets: Range<i64>, is_downloaded: bool) -> PartitionCut {
    PartitionCut {
        epoch: LeaderEpoch(3),
        log_start: Offset(offsets.start),
        floor: None,
        end: Offset(offsets.end),
        epochs: vec![(LeaderEpoch(3), Offset::ZERO)],
        compacted_copy: None,
        chunked: Offset(offsets.end),
        journal: JournalName { node: NodeId(1), time: Timestamp(TIME), run: 0, sequence: 0 },
        journaled_from: Timestamp::NONE,
        is_downloaded,
        reverted: Vec::new(),
        added: Vec::new(),
    }
}

fn mk_plan() -> Plan {
    let cuts = [mk_cut(5..40, false), mk_cut(2..9, true), mk_cut(0..2, true), mk_cut(0..7, true)];
    let point = Point {
        time: Timestamp(TIME + 50),
        margin_ms: 50,
        metadata: (NodeId(1), Timestamp(0)),
        next_producer_id: 0,
        needs_from: Timestamp(0),
        partitions: (0..).map(mk_key).zip(cuts).collect(),
    };
    let source = Timeline::new(Timestamp(0), 0);
    Plan { url: None, source, point, is_partial: false, epoch: LeaderEpoch(1_003), next_producer_id: 0 }
}

/// Returns a batch at `base` that commits `offset` for `plain`.
fn mk_commit(base: i64, late_ms: i64, offset: i64) -> RecordBatch {
    let key = OffsetCommitKey { group: "trucks".into(), topic: "plain".into(), partition: 0 };
    let value = Some(milena_core::group::OffsetValue { offset, ..Default::default() });
    let (key, value) = GroupRecord::Offset { key, value }.encode();
    let mut batch = BatchBuilder::new(Offset(base)).leader_epoch(LeaderEpoch(3));
    batch.push(NewRecord {
        timestamp: Timestamp(TIME + late_ms),
        key: Some(&key[..]),
        value: value.as_deref(),
        headers: &[],
    });
    batch.build()
}

fn read_backup(keys: Vec<Key>) -> Batches {
    let mut items = vec![
        (mk_key(1), vec![mk_commit(3, 0, 1)]),
        (mk_key(2), vec![mk_commit(0, 0, 45), mk_commit(1, 1, 46)]),
        (mk_key(1), vec![mk_commit(6, 1, 2)]),
    ];
    items.retain(|(key, _)| keys.contains(key));
    futures::stream::iter(items.into_iter().map(Ok)).boxed()
}

fn open(disk: &MemDisk, image: &MetadataImage) -> anyhow::Result<Partitions> {
    let config = Config::load(None, &[], std::iter::empty()).unwrap();
    let (live, directory) =
        (LiveProperties::new(&config, image), Directory { path: DIR.into(), id: Some(DIR_ID) });
    disk.create_dir_all(&directory.path)?;
    Partitions::examine_and_open(
        &config,
        &[directory],
        Arc::new(disk.clone()),
        &Default::default(),
        live,
        Default::default(),
    )
}

async fn start(
    disk: &MemDisk,
    image: &Arc<MetadataImage>,
    read: fn(Vec<Key>) -> Batches,
) -> anyhow::Result<Partitions> {
    let partitions = open(disk, image)?;
    let seeds = find_seeds(&partitions, image).await?;
    let seeding = Seeding { partitions: partitions.clone(), image: image.clone(), plan: mk_plan() };
    Arc::new(seeding).run(seeds, read).await?;
    partitions.recover(image).await?;
    Ok(partitions)
}

/// Returns the base offset and the committed offset of each record in a segment.
fn commits(disk: &MemDisk, topic: &str, base: i64) -> Vec<(i64, i64)> {
    let segment = disk.read(&Path::new(DIR).join(format!("{topic}-0/{base:020}.log"))).unwrap();
    let mut found = Vec::new();
    for batch in batches(bytes::Bytes::from(segment)) {
        let batch = batch.unwrap();
        let mut add = |record: &GroupRecord| {
            if let GroupRecord::Offset { value: Some(value), .. } = record {
                found.push((batch.header().base_offset.0, value.offset));
            }
        };
        <Coordinator as Kind>::decode(&batch, &mut add).unwrap();
    }
    found
}

fn assert_restored(disk: &MemDisk, partitions: &Partitions) {
    let all = TOPICS.map(|topic| partitions.by_name(topic, PartitionIndex(0)).unwrap());
    let offsets = all.each_ref().map(|it| {
        [it.log_start_offset().0, it.local_start_offset().0, it.high_watermark().0, it.log_end_offset().0]
    });
    assert_eq!(offsets, [[5, 40, 40, 40], [2, 2, 9, 9], [0, 0, 3, 3], [0; 4]]);
    assert!(TierState::of(&all[0]).is_confirmed);
    assert_eq!(all[0].history().epochs, [(LeaderEpoch(3), Offset(5))]);
    assert_eq!(all[2].history().epochs, [(LeaderEpoch(3), Offset(0)), (LeaderEpoch(1_003), Offset(2))]);
    assert_eq!(commits(disk, TOPICS[1], 2), [(3, 1), (6, 2)]);
    assert_eq!(commits(disk, TOPICS[2], 0), [(0, 45), (2, 40)]);
    assert_eq!(disk.list(Path::new(DIR)).unwrap().iter().filter(|it| it.is_dir).count(), TOPICS.len());
}

#[test]
fn crash_at_any_step_of_seeding_is_harmless() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let image = mk_image(1, UNASSIGNED);
    let run = |disk: &MemDisk| runtime.block_on(start(disk, &image, read_backup));
    let crashes = crash_everywhere(
        MemDisk::new,
        |disk| run(disk).is_ok(),
        |crash, _| assert_restored(&crash.disk, &run(&crash.disk).unwrap()),
    );
    assert!(crashes > 100, "{crashes}");
}

#[tokio::test]
async fn failed_download_is_repeated_and_a_restart_needs_no_backup() {
    let (disk, image) = (MemDisk::new(), mk_image(1, UNASSIGNED));
    let failing = |keys: Vec<Key>| -> Batches {
        let failure = futures::stream::iter([Err(BackupError::Bucket(BucketError::NotFound))]);
        read_backup(keys).take(1).chain(failure).boxed()
    };
    assert!(start(&disk, &image, failing).await.is_err_and(|error| error.is::<BackupError>()));
    assert_restored(&disk, &start(&disk, &image, read_backup).await.unwrap());
    let restarted = open(&disk.crash(Survival::None), &image).unwrap();
    assert!(find_seeds(&restarted, &image).await.unwrap().is_empty());
}

#[tokio::test]
async fn partitions_that_a_partial_restore_omits_start_empty_with_their_committed_offsets_at_zero() {
    let (disk, image, mut plan) =
        (MemDisk::new(), mk_image(1, UNASSIGNED), Plan { is_partial: true, ..mk_plan() });
    plan.point.partitions.retain(|key, _| *key == mk_key(2));
    let partitions = open(&disk, &image).unwrap();
    let seeds = find_seeds(&partitions, &image).await.unwrap();
    let seeding = Seeding { partitions: partitions.clone(), image: image.clone(), plan };
    Arc::new(seeding).run(seeds, read_backup).await.unwrap();
    partitions.recover(&image).await.unwrap();
    let all = TOPICS.map(|topic| partitions.by_name(topic, PartitionIndex(0)).unwrap());
    assert_eq!(all.each_ref().map(|it| it.log_end_offset().0), [0, 0, 3, 0]);
    assert!(all.iter().all(|it| TierState::of(it).is_confirmed));
    assert_eq!(commits(&disk, TOPICS[2], 0), [(0, 45), (1, 46), (2, 0)]);
    let restarted = open(&disk.crash(Survival::All), &image).unwrap();
    assert!(find_seeds(&restarted, &image).await.unwrap().is_empty());
}

#[tokio::test]
async fn lost_log_stays_offline() {
    let partitions = start(&MemDisk::new(), &mk_image(1, DIR_ID), read_backup).await.unwrap();
    assert_eq!(
        TOPICS.map(|topic| partitions.by_name(topic, PartitionIndex(0)).is_ok()),
        [false, true, true, true]
    );
}

#[tokio::test]
async fn logs_from_before_the_restore_stop_the_start_and_stay_unchanged() {
    let (original, restored, image) = (MemDisk::new(), MemDisk::new(), mk_image(2, UNASSIGNED));
    original.create_dir_all(&Path::new(DIR).join("plain-0")).unwrap();
    start(&restored, &mk_image(1, UNASSIGNED), read_backup).await.unwrap();
    for disk in [original, restored.crash(Survival::All)] {
        let partitions = open(&disk, &image).unwrap();
        let changes = disk.changes();
        let error = partitions.join_history(&image).unwrap_err().to_string();
        assert!(error.contains("has logs from before the restore"), "{error}");
        assert_eq!(disk.changes(), changes);
    }
}

#[test]
fn only_late_data_at_the_end_of_a_coordinator_log_is_left_out() {
    // `None` is a marker.
    let kept = |compacted_copy_end: i64, late_ms: &[Option<i64>]| -> Vec<i64> {
        let compacted_copy = Some(CompactedCopy { id: Timestamp(0), end: Offset(compacted_copy_end) });
        let cut = PartitionCut { compacted_copy, ..mk_cut(0..9, true) };
        let mut coordinator = CoordinatorCut::new(TOPICS[2], &mk_plan(), &cut).unwrap();
        let log = (0..).zip(late_ms).map(|(base, late_ms)| match late_ms {
            Some(late_ms) => mk_commit(base, *late_ms, 0),
            None => BatchBuilder::control(ControlRecordType::Commit, Timestamp(0), &[0; 6])
                .base_offset(Offset(base))
                .build(),
        });
        let mut kept = coordinator.filter(log.collect()).unwrap();
        kept.extend(coordinator.release_markers().unwrap());
        kept.iter().map(|batch| batch.header().base_offset.0).collect()
    };
    assert_eq!(kept(0, &[Some(0), Some(1), None, Some(TIME)]), [0, 2]);
    assert_eq!(kept(0, &[Some(5), None, Some(-5), Some(5)]), [0, 1, 2]);
    assert_eq!(kept(0, &[Some(TIME)]), [0]);
    assert_eq!(kept(1, &[Some(5), Some(5)]), [0]);
}
