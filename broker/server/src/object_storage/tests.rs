//! Runs the steps of a job on an in-memory disk and bucket. Each segment and each chunk holds one record.

use std::ops::Range;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use milena_bucket::{Faults, MemoryBucket};
use milena_core::config::effective::TopicConfig;
use milena_core::metadata::MetadataImage;
use milena_core::partition::Leadership;
use milena_core::remote::Chunk;
use milena_protocol::records::{BatchBuilder, NewRecord};
use milena_protocol::{LeaderEpoch, NodeId, Offset, Timestamp};
use milena_storage::{MemDisk, pack};

use super::*;
use crate::config::Config;
use crate::object_storage::job::{Job, Outcome, Resources, Step};
use crate::object_storage::tiering::LeaderTier;
use crate::replica::partition::tests::{UNCHECKED, lead, mk_partition};
use crate::replica::partition::{Partition, ProduceOptions};
use crate::runtime::clock::now;

mod backup;
pub(crate) mod driver;

const CLUSTER_ID: &str = "shop";

/// Returns a service with a verified timeline. Its task interval is zero, so that no step waits.
pub(super) async fn mk_remote(bucket: Arc<dyn Bucket>) -> Arc<RemoteStorage> {
    let overrides =
        ["remote.log.manager.task.retry.backoff.ms=1", "follower.fetch.last.tiered.offset.enable=false"];
    let overrides = overrides.map(str::to_owned);
    let config = Config::load(None, &overrides, std::iter::empty()).unwrap();
    let timeline = Timeline::new(Timestamp(1), 1);
    bucket.put(&timeline.start_key(), vec![pack::encode_start(CLUSTER_ID)]).await.unwrap();
    let live = LiveProperties::new(&config, &MetadataImage::default());
    let mut remote = RemoteStorage::new(bucket, &live, CLUSTER_ID.into(), Arc::default());
    Arc::get_mut(&mut remote).unwrap().interval = Duration::ZERO;
    remote.timeline.set(timeline).unwrap();
    remote.protected.store(Arc::new(deletion::Protected::Nothing));
    remote
}

pub(super) fn append_record(partition: &Arc<Partition>) {
    append_record_at(partition, now());
}

fn append_record_at(partition: &Arc<Partition>, timestamp: Timestamp) {
    let mut builder = BatchBuilder::default();
    builder.push(NewRecord { timestamp, value: Some(b"x"), ..NewRecord::default() });
    let options = ProduceOptions { acks_all: true, zstd_allowed: true, transaction: UNCHECKED };
    partition.produce(builder.build().into_bytes(), options).unwrap();
}

struct Leader {
    bucket: MemoryBucket,
    remote: Arc<RemoteStorage>,
    partition: Arc<Partition>,
    job: Job,
}

impl Leader {
    /// Creates a log with five records. All but the last exceed the local retention.
    async fn new(change: impl Fn(&mut TopicConfig)) -> Self {
        let partition = mk_partition(&MemDisk::new(), |config| {
            (config.remote_storage_enable, config.segment_bytes, config.local_retention_bytes) =
                (true, 100, 1);
            change(config);
        });
        for _ in 0..5 {
            append_record(&partition);
        }
        Self::of(partition).await
    }

    async fn of(partition: Arc<Partition>) -> Self {
        let bucket = MemoryBucket::new(1);
        let remote = mk_remote(Arc::new(bucket.clone())).await;
        let job = Job::new(remote.clone(), Resources::new(&remote), remote.catalogs.entry(&partition));
        Self { bucket, remote, partition, job }
    }

    async fn uploaded(change: impl Fn(&mut TopicConfig)) -> Self {
        let mut leader = Self::new(change).await;
        leader.run(&[Step::List, Step::Upload]).await.unwrap();
        assert_eq!(leader.chunk_keys().len(), 4);
        leader
    }

    async fn run(&mut self, steps: &[Step]) -> Result<(), TaskError> {
        for step in steps {
            while self.job.run_step(*step, &self.partition).await? == Outcome::More {}
        }
        Ok(())
    }

    fn chunk_keys(&self) -> Vec<String> {
        let mut keys = self.bucket.keys();
        keys.retain(|key| key.contains("/chunks/"));
        keys.sort();
        keys
    }

    fn remote_part(&self) -> Range<i64> {
        self.partition.log_start_offset().0..self.partition.local_start_offset().0
    }
}

#[tokio::test]
async fn segments_stay_local_until_the_bucket_accepts_their_chunks() {
    let mut leader = Leader::new(|_| {}).await;
    let metrics = leader.remote.metrics.clone();
    let pending_bytes = || metrics.pending_bytes.load(Ordering::Relaxed);
    leader.run(&[Step::List]).await.unwrap();
    leader.bucket.set_faults(Faults { error_percent: 100, ..Faults::default() });
    assert!(leader.run(&[Step::Upload]).await.is_err());
    leader.run(&[Step::Offload, Step::Measure]).await.unwrap();
    assert_eq!((leader.remote_part(), pending_bytes()), (0..0, leader.partition.size_bytes()));
    leader.bucket.set_faults(Faults::default());
    while leader.job.run(&leader.partition).await == Outcome::More {}
    assert_eq!((leader.remote_part(), pending_bytes()), (0..4, leader.partition.size_bytes()));
    drop(leader);
    assert_eq!(pending_bytes(), 0);
}

#[tokio::test]
async fn copy_lag_keeps_segments_local_but_does_not_delay_a_backup() {
    const MINUTE_MS: i64 = 60_000;
    const SEGMENT_BYTES: i64 = 69;
    for case @ (lag_ms, lag_bytes, is_backed_up, uploaded) in [
        (0, i64::MAX, false, 4),
        (i64::MAX, 0, false, 4),
        (-1, -1, false, 0),
        (-1, -1, true, 4),
        (-1, 2 * SEGMENT_BYTES, false, 3),
        (-1, 2 * SEGMENT_BYTES + 1, false, 2),
        (400 * MINUTE_MS, -1, false, 0),
        (400 * MINUTE_MS, 2 * SEGMENT_BYTES, false, 3),
        (200 * MINUTE_MS, i64::MAX, false, 2),
        (MINUTE_MS, -1, false, 4),
    ] {
        let partition = mk_partition(&MemDisk::new(), |config| {
            (config.remote_storage_enable, config.segment_bytes, config.local_retention_bytes) =
                (true, 100, 1);
            (config.remote_copy_lag_ms, config.remote_copy_lag_bytes) = (lag_ms, lag_bytes);
        });
        for age_minutes in [300, -50, 100, 300, 300] {
            append_record_at(&partition, now().plus_ms(-age_minutes * MINUTE_MS));
        }
        if is_backed_up {
            partition.retention_limit().enable();
        }
        let mut leader = Leader::of(partition).await;
        leader.run(&[Step::List, Step::Cover, Step::Upload, Step::Offload]).await.unwrap();
        assert_eq!(
            (leader.chunk_keys().len() as i64, leader.remote_part()),
            (uploaded, 0..uploaded),
            "{case:?}"
        );
    }
}

#[tokio::test]
async fn lost_chunk_stops_the_offload_until_it_is_uploaded_again() {
    let mut leader = Leader::uploaded(|_| {}).await;
    leader.bucket.delete(&leader.chunk_keys()[2]).await.unwrap();
    leader.run(&[Step::Offload]).await.unwrap();
    assert_eq!(leader.remote_part(), 0..2);
    leader.run(&[Step::Upload, Step::Offload]).await.unwrap();
    assert_eq!((leader.remote_part(), leader.chunk_keys().len()), (0..4, 4));
}

#[tokio::test]
async fn bucket_without_the_start_of_this_cluster_permits_no_offload() {
    let mut leader = Leader::uploaded(|_| {}).await;
    let key = leader.remote.timeline().unwrap().start_key();
    leader.bucket.delete(&key).await.unwrap();
    assert!(leader.run(&[Step::Offload]).await.is_err());
    for start in [pack::encode_start("other"), Bytes::from_static(b"damaged")] {
        leader.bucket.put(&key, vec![start]).await.unwrap();
        assert!(leader.run(&[Step::Offload]).await.is_err());
    }
    assert_eq!(leader.remote_part(), 0..0);
}

#[tokio::test]
async fn gap_stops_the_expiry_but_not_the_collection_below_it() {
    let mut leader = Leader::uploaded(|config| config.retention_bytes = 1).await;
    let keys = leader.chunk_keys();
    leader.run(&[Step::Offload]).await.unwrap();
    leader.bucket.delete(&keys[2]).await.unwrap();
    leader.job.run(&leader.partition).await;
    assert_eq!((leader.remote_part(), leader.chunk_keys()), (2..4, keys[3..].to_vec()));
    assert!(leader.run(&[Step::Expire]).await.is_err());
}

#[tokio::test]
async fn election_ends_the_catalog_and_the_collection() {
    let mut leader = Leader::uploaded(|config| config.retention_bytes = 1).await;
    leader.run(&[Step::Offload, Step::Expire]).await.unwrap();
    lead(&leader.partition, 1, &[1]);
    assert!(leader.remote.catalog(&leader.partition).is_none());
    leader.run(&[Step::Collect]).await.unwrap();
    let [first, second] = [(); 2].map(|()| leader.remote.refresh(&leader.partition));
    let (first, second) = (first.await.unwrap(), second.await.unwrap());
    assert!(Arc::ptr_eq(&first, &second), "readers share a listing");
    assert_eq!((leader.remote_part(), first.chunks().len()), (4..4, 4));
}

#[tokio::test]
async fn slow_listing_hides_neither_an_upload_nor_a_newer_listing() {
    let mut leader = Leader::new(|_| {}).await;
    let entry = leader.remote.catalogs.entry(&leader.partition);
    leader.run(&[Step::List]).await.unwrap();
    let slow = entry.begin_listing();
    leader.run(&[Step::Upload]).await.unwrap();
    entry.end_listing(&leader.partition, slow, Some(&[]));
    assert_eq!(entry.catalog(&leader.partition).unwrap().chunks().len(), 4);
    let slow = entry.begin_listing();
    leader.run(&[Step::List]).await.unwrap();
    entry.end_listing(&leader.partition, slow, Some(&[]));
    assert_eq!(entry.catalog(&leader.partition).unwrap().chunks().len(), 4);
}

#[tokio::test]
async fn follower_resumes_at_the_local_start_and_skips_no_record_without_a_chunk() {
    let leader = Leader::uploaded(|_| {}).await;
    let mk_follower = || mk_partition(&MemDisk::new(), |_| {});
    let offsets = LeaderTier {
        log_start: Offset(1),
        local_start: Offset(2),
        last_tiered: Offset(3),
        last_epoch: LeaderEpoch(0),
    };
    let resume = leader.remote.find_resume(&mk_follower(), offsets).await.unwrap();
    assert_eq!((resume.log_start, resume.producers.offset), (Offset(1), Offset(2)));
    for key in &leader.chunk_keys()[1..3] {
        leader.bucket.delete(key).await.unwrap();
    }
    assert!(matches!(leader.remote.find_resume(&mk_follower(), offsets).await, Err(BucketError::Damaged(_))));
}

#[tokio::test]
async fn follower_that_falls_behind_repeatedly_resumes_after_the_last_chunk() {
    let leader = Leader::uploaded(|_| {}).await;
    let follower = mk_partition(&MemDisk::new(), |_| {});
    for (local_start, expected) in [(1, 1), (2, 2), (3, 4)] {
        let offsets = LeaderTier {
            log_start: Offset(0),
            local_start: Offset(local_start),
            last_tiered: Offset(3),
            last_epoch: LeaderEpoch(0),
        };
        let resume = leader.remote.find_resume(&follower, offsets).await.unwrap();
        assert_eq!((resume.log_start, resume.producers.offset), (Offset(0), Offset(expected)));
        append_record(&follower);
    }
}

#[tokio::test]
async fn deletion_of_a_topic_keeps_objects_that_are_not_chunks() {
    let leader = Leader::uploaded(|_| {}).await;
    let (timeline, topic) = (leader.remote.timeline().unwrap(), leader.partition.topic_id());
    let other = format!("{}0/notes", timeline.topic_prefix(topic));
    leader.bucket.put(&other, vec![Bytes::from_static(b"x")]).await.unwrap();
    let collector = deletion::GarbageCollector { remote: &leader.remote };
    collector.delete_topic(&timeline, topic, leader.chunk_keys()[..1].to_vec()).await.unwrap();
    assert_eq!(leader.chunk_keys(), [other]);
}

#[tokio::test]
async fn chunk_of_the_source_replaces_nothing_after_the_import() {
    for ends_before_collection in [true, false] {
        let mut leader = Leader::uploaded(|_| {}).await;
        let (entry, keys) = (leader.remote.catalogs.entry(&leader.partition), leader.chunk_keys());
        let mut listed = entry.catalog(&leader.partition).unwrap().chunks().to_vec();
        listed.push(Chunk { end: Offset(4), ..listed[0] });
        let slow = entry.begin_listing();
        if !ends_before_collection {
            entry.add(&leader.partition, &listed);
            leader.run(&[Step::Collect]).await.unwrap();
        }
        entry.end_listing(&leader.partition, slow, Some(&listed));
        leader.run(&[Step::Collect]).await.unwrap();
        assert_eq!(leader.chunk_keys(), keys);
    }
}

#[tokio::test]
async fn listing_of_the_tail_removes_a_deleted_chunk_from_the_cache_of_a_leader() {
    let leader = Leader::uploaded(|_| {}).await;
    let entry = leader.remote.catalogs.entry(&leader.partition);
    let stored = entry.catalog(&leader.partition).unwrap();
    entry.add(&leader.partition, &[Chunk { end: Offset(4), ..stored.chunks()[0] }]);
    leader.remote.list_tail(&entry, &leader.partition).await.unwrap();
    assert_eq!(entry.catalog(&leader.partition), Some(stored));
}

#[tokio::test]
async fn committed_records_are_offloaded_while_a_follower_holds_back_the_new_epoch() {
    let partition = Leader::new(|_| {}).await.partition;
    lead(&partition, 1, &[1, 2]);
    (0..3).for_each(|_| append_record(&partition));
    lead(&partition, 2, &[1, 2]);
    let mut leader = Leader::of(partition).await;
    leader.run(&[Step::List, Step::Upload, Step::Offload]).await.unwrap();
    assert_eq!((leader.remote_part(), leader.chunk_keys().len()), (0..5, 5));
}

#[tokio::test]
async fn passes_over_the_chunks_do_not_grow_with_the_number_of_deletions() {
    let mut leader = Leader::uploaded(|config| config.retention_bytes = 1).await;
    leader.run(&[Step::Offload, Step::Expire]).await.unwrap();
    let first = leader.remote.catalog(&leader.partition).unwrap().chunks()[0];
    for written in 1..3_000 {
        let chunk = Chunk { written: Timestamp(written), ..first };
        let key = leader.remote.timeline().unwrap().chunk_key(leader.partition.key(), &chunk);
        leader.bucket.put(&key, Vec::new()).await.unwrap();
    }
    let mut passes = 0;
    while leader.job.run_step(Step::Collect, &leader.partition).await.unwrap() == Outcome::More {
        passes += 1;
    }
    assert!(leader.chunk_keys().is_empty() && passes < 150, "{passes} passes");
}

#[tokio::test]
async fn committed_part_of_a_segment_is_uploaded_while_too_few_replicas_are_in_sync() {
    let leader =
        Leader::new(|config| (config.segment_bytes, config.min_insync_replicas) = (1 << 20, 2)).await;
    lead(&leader.partition, 0, &[1, 2]);
    append_record(&leader.partition);
    let mut leader = Leader::of(leader.partition).await;
    leader.run(&[Step::List, Step::Upload]).await.unwrap();
    assert!(leader.chunk_keys().is_empty());
    let (replicas, isr) = (vec![NodeId(1), NodeId(2)], vec![NodeId(1)]);
    leader.partition.lead(
        Leadership { copying: Vec::new(), epoch: LeaderEpoch(0), partition_epoch: 1, replicas, isr },
        &|_| None,
    );
    leader.run(&[Step::Upload]).await.unwrap();
    assert_eq!(leader.remote.catalog(&leader.partition).unwrap().covered_end(Offset(0)), Offset(5));
}
