//! Tests of the coverage, the retention limit and the compacted copies of a backup.

use std::io;
use std::path::Path;

use milena_core::config::Properties;
use milena_protocol::NodeId;
use milena_storage::StorageError;
use tokio::time::Instant;

use super::*;
use crate::metrics::BucketOperation;
use crate::object_storage::backup::coverage::COMPACTED_COPY_DELAY_MS;
use crate::object_storage::chunk::{ChunkKind, build_chunk};
use crate::replica::partition::tests::host::fill_to;
use crate::replica::partition::{CleanerGuard, CleaningLimits};
use crate::runtime::clock::CLOCK_OFFSET_MS;

const STEPS: [Step; 5] = [Step::List, Step::Cover, Step::Upload, Step::CopyCompacted, Step::RaiseLimit];

/// Configures a compacted topic with one record in each segment.
fn compacted(config: &mut TopicConfig) {
    (config.cleanup_compact, config.cleanup_delete, config.segment_bytes) = (true, false, 100);
    config.min_cleanable_dirty_ratio = 0.0;
}

fn expiring(config: &mut TopicConfig) {
    (config.segment_bytes, config.retention_bytes) = (100, 1);
}

/// Appends records with one key.
fn append(partition: &Arc<Partition>, count: usize, value: Option<&[u8]>) {
    for _ in 0..count {
        let mut builder = BatchBuilder::default();
        builder.push(NewRecord { timestamp: Timestamp(1), key: Some(b"k"), value, ..NewRecord::default() });
        let options = ProduceOptions { acks_all: true, zstd_allowed: true, transaction: UNCHECKED };
        partition.produce(builder.build().into_bytes(), options).unwrap();
    }
}

/// Returns a log with five old records.
fn mk_log(change: impl Fn(&mut TopicConfig)) -> Arc<Partition> {
    mk_log_on(&MemDisk::new(), change)
}

fn mk_log_on(disk: &MemDisk, change: impl Fn(&mut TopicConfig)) -> Arc<Partition> {
    let partition = mk_partition(disk, |config| {
        config.retention_ms = -1;
        change(config);
    });
    append(&partition, 5, Some(b"x"));
    partition
}

/// Runs the cleaner, and returns the offset up to which it compacted the log, if it could run.
fn compact(partition: &Partition) -> Option<i64> {
    let plan = partition.cleaner().plan(now()).unwrap()?;
    let _guard = CleanerGuard::try_new(partition)?;
    partition.flush().unwrap();
    let limits = CleaningLimits { bytes_max: 1 << 16, load_factor: 0.9, keeps_tombstones: false };
    partition.cleaner().compact(&plan, limits, &mut |_| true).unwrap().map(|done| done.end.0)
}

fn report_full_disk(partition: &Partition) {
    let source = io::Error::from(rustix::io::Errno::NOSPC);
    partition.dir().health.report(&StorageError::Io {
        action: "write",
        path: Path::new("/data").into(),
        source,
    });
}

impl Leader {
    async fn backing_up(partition: Arc<Partition>) -> Self {
        partition.retention_limit().enable();
        Self::of(partition).await
    }

    /// Returns the end of the coverage and of its compacted copy.
    fn covered(&self) -> Option<(i64, Option<i64>)> {
        self.remote.coverage(&self.partition).map(|it| (it.end.0, it.compacted_copy.map(|it| it.end.0)))
    }

    /// Returns a follower with the same bucket. `partition` must have the same records.
    async fn follower(&self, partition: Arc<Partition>) -> Self {
        partition.retention_limit().enable();
        partition.follow(LeaderEpoch(1), 1);
        let remote = mk_remote(Arc::new(self.bucket.clone())).await;
        let job = Job::new(remote.clone(), Resources::new(&remote), remote.catalogs.entry(&partition));
        Self { bucket: self.bucket.clone(), remote, partition, job }
    }

    async fn elect_and_cover(&mut self, epoch: i32) {
        lead(&self.partition, epoch, &[1]);
        let entry = self.remote.catalogs.entry(&self.partition);
        self.job = Job::new(self.remote.clone(), Resources::new(&self.remote), entry);
        self.run(&[Step::List, Step::Cover]).await.unwrap();
    }
}

#[tokio::test]
async fn empty_log_is_covered_without_a_listing_and_its_short_chunks_replace_each_other() {
    let mut leader = Leader::backing_up(mk_partition(&MemDisk::new(), |_| {})).await;
    assert_eq!(leader.covered(), Some((0, None)));
    for end in 0..3 {
        append(&leader.partition, 1, Some(b"x"));
        leader.run(&STEPS).await.unwrap();
        assert_eq!(leader.covered(), Some((end, None)));
        leader.job.upload_chunk(&leader.partition, ChunkKind::Short).await.unwrap();
    }
    let catalog = leader.remote.catalog(&leader.partition).unwrap();
    assert_eq!((catalog.spans().len(), leader.covered()), (1, Some((3, None))));
}

#[tokio::test]
async fn retention_stops_at_the_first_record_that_a_listing_lacks_until_the_disk_is_full() {
    let mut leader = Leader::backing_up(mk_log(expiring)).await;
    assert_eq!((leader.partition.clean(), leader.covered()), (Ok(0), None));
    leader.run(&STEPS[..3]).await.unwrap();
    leader.bucket.delete(&leader.chunk_keys()[2]).await.unwrap();
    leader.run(&[Step::RaiseLimit]).await.unwrap();
    assert_eq!((leader.remote_part(), leader.partition.retention_limit().take_overrun()), (2..2, false));
    report_full_disk(&leader.partition);
    assert_eq!((leader.partition.clean(), leader.partition.retention_limit().take_overrun()), (Ok(2), true));
}

#[tokio::test]
async fn cleaner_waits_for_chunks_and_the_next_leader_finds_the_compacted_copy() {
    let mut leader = Leader::backing_up(mk_log(compacted)).await;
    assert_eq!(compact(&leader.partition), None);
    leader.run(&STEPS).await.unwrap();
    assert_eq!((compact(&leader.partition), leader.covered()), (Some(4), Some((4, None))));
    leader.run(&STEPS).await.unwrap();
    leader.elect_and_cover(1).await;
    assert_eq!(leader.covered(), Some((5, Some(5))));
    let keys = leader.bucket.keys();
    let chunk = keys.iter().find(|key| key.contains("/generations/") && !key.contains("/end-"));
    leader.bucket.delete(chunk.unwrap()).await.unwrap();
    leader.elect_and_cover(2).await;
    assert_eq!(leader.covered(), None);
    leader.run(&STEPS).await.unwrap();
    assert_eq!(leader.covered(), Some((5, Some(5))));
}

#[tokio::test]
async fn log_that_was_cleaned_before_the_backup_needs_a_compacted_copy() {
    let partition = mk_log(compacted);
    assert_eq!(compact(&partition), Some(4));
    partition.cleaner().resume(Offset::NONE);
    let mut leader = Leader::backing_up(partition.clone()).await;
    leader.run(&STEPS[..3]).await.unwrap();
    leader.job.run_step(Step::CopyCompacted, &partition).await.unwrap();
    assert!(CleanerGuard::try_new(&*partition).is_none());
    leader.bucket.set_faults(Faults { error_percent: 100, ..Faults::default() });
    assert!(leader.run(&[Step::CopyCompacted]).await.is_err());
    assert!(CleanerGuard::try_new(&*partition).is_some() && leader.covered().is_none());
    leader.bucket.set_faults(Faults::default());
    leader.run(&STEPS).await.unwrap();
    assert_eq!((leader.covered(), leader.chunk_keys().len()), (Some((5, Some(5))), 0));
}

#[tokio::test]
async fn cleaning_above_the_chunks_ends_the_coverage_until_the_next_compacted_copy() {
    let mut leader = Leader::backing_up(mk_log(compacted)).await;
    leader.run(&STEPS).await.unwrap();
    append(&leader.partition, 2, None);
    report_full_disk(&leader.partition);
    assert_eq!((compact(&leader.partition), leader.covered()), (Some(6), None));
    leader.run(&STEPS).await.unwrap();
    assert_eq!((leader.covered(), leader.chunk_keys().len()), (Some((7, Some(7))), 4));
}

#[test]
fn retention_by_time_pauses_after_a_restore() {
    for (restored_at, start) in [(now(), 0), (Timestamp(1), 5)] {
        let partition = mk_log(|config| (config.retention_ms, config.restored_at) = (1, Some(restored_at)));
        partition.clean().unwrap();
        assert_eq!(partition.log_start_offset(), Offset(start));
    }
}

#[tokio::test]
async fn topic_that_becomes_tiered_survives_the_late_deletion_of_superseded_chunks() {
    let mut leader = Leader::backing_up(mk_log(compacted)).await;
    let mut follower = leader.follower(mk_log(compacted)).await;
    for cleaned in [None, Some(4)] {
        assert_eq!(compact(&leader.partition), cleaned);
        leader.run(&STEPS).await.unwrap();
    }
    CLOCK_OFFSET_MS.set(COMPACTED_COPY_DELAY_MS);
    assert_eq!(leader.covered(), Some((5, Some(5))));
    let superseded = leader.chunk_keys();
    for replica in [&mut follower, &mut leader] {
        let mut config =
            MetadataImage::default().topic_config(NodeId(1), "truck_gps", &Properties::default());
        (config.remote_storage_enable, config.local_retention_bytes) = (true, 1);
        (config.retention_ms, config.local_retention_ms) = (-1, -1);
        replica.partition.configure(Arc::new(config));
        replica.run(&[Step::Offload]).await.unwrap();
    }
    assert_eq!((follower.remote_part(), leader.remote_part()), (0..0, 0..4));
    for key in &superseded {
        leader.bucket.delete(key).await.unwrap();
    }
    leader.run(&[Step::List, Step::Expire, Step::Collect]).await.unwrap();
    follower.run(&[Step::Offload]).await.unwrap();
    assert_eq!((follower.remote_part(), leader.chunk_keys().len()), (0..4, 4));
}

#[test]
fn above_90_percent_retention_and_the_cleaner_continue_at_their_second_attempt() {
    for (percent, continues) in [(Some(91), true), (Some(90), false), (None, false)] {
        let mk_disk = || {
            let disk = MemDisk::new();
            percent.inspect(|percent| fill_to(&disk, *percent));
            disk
        };
        let (deleted, cleaned) = (mk_log_on(&mk_disk(), expiring), mk_log_on(&mk_disk(), compacted));
        deleted.retention_limit().enable();
        cleaned.retention_limit().enable();
        assert_eq!((deleted.clean(), compact(&cleaned)), (Ok(0), None));
        let expected = if continues { (Ok(4), Some(4)) } else { (Ok(0), None) };
        assert_eq!((deleted.clean(), compact(&cleaned)), expected, "{percent:?}");
        assert_eq!(
            [deleted.retention_limit().take_overrun(), cleaned.retention_limit().take_overrun()],
            [continues; 2]
        );
    }
}

#[tokio::test]
async fn full_disk_discards_no_tiered_record_without_a_chunk() {
    let mut leader = Leader::new(|_| {}).await;
    leader.partition.retention_limit().enable();
    report_full_disk(&leader.partition);
    leader.run(&[Step::List, Step::Offload]).await.unwrap();
    assert_eq!((leader.partition.clean(), leader.remote_part()), (Ok(0), 0..0));
}

#[tokio::test]
async fn short_chunk_is_due_five_minutes_after_its_oldest_record() {
    let mut leader = Leader::backing_up(mk_partition(&MemDisk::new(), |_| {})).await;
    let age = Duration::from_secs(300);
    for end in [0, 2] {
        let before = Instant::now();
        append(&leader.partition, 1, Some(b"x"));
        leader.run(&STEPS).await.unwrap();
        let (seen, due) = leader.job.unchunked.unwrap();
        assert!((before + age..=Instant::now() + age).contains(&due));
        append(&leader.partition, 1, Some(b"x"));
        leader.run(&STEPS).await.unwrap();
        assert_eq!((leader.job.unchunked, leader.covered()), (Some((seen, due)), Some((end, None))));
        leader.job.unchunked = Some((seen, due - age));
        leader.run(&[Step::Upload, Step::Collect]).await.unwrap();
        assert_eq!((leader.covered(), leader.chunk_keys().len()), (Some((end + 2, None)), 1));
    }
}

#[tokio::test]
async fn follower_lists_only_at_its_retention_limit_and_deletes_only_uploaded_records() {
    let mut leader = Leader::backing_up(mk_log(expiring)).await;
    let mut follower = leader.follower(mk_log(expiring)).await;
    follower.job.run(&follower.partition).await;
    assert_eq!(follower.remote.metrics.calls(BucketOperation::List).requests.get(), 0);
    assert_eq!(follower.partition.clean(), Ok(0));
    leader.run(&STEPS[..2]).await.unwrap();
    for uploaded in 0..5 {
        follower.run(&STEPS).await.unwrap();
        assert_eq!(follower.remote_part(), uploaded..uploaded);
        leader.job.run_step(Step::Upload, &leader.partition).await.unwrap();
    }
    assert_eq!(
        (follower.partition.retention_limit().reached(), follower.partition.retention_limit().take_overrun()),
        (None, false)
    );
}

#[tokio::test]
async fn cleaner_of_a_follower_waits_for_chunks_or_a_compacted_copy() {
    for is_cleaned in [false, true] {
        let partition = mk_log(compacted);
        if is_cleaned {
            assert_eq!(compact(&partition), Some(4));
        }
        let mut leader = Leader::backing_up(partition).await;
        let mut follower = leader.follower(mk_log(compacted)).await;
        for _ in 0..2 {
            assert_eq!(compact(&follower.partition), None);
            follower.run(&STEPS).await.unwrap();
        }
        leader.run(&STEPS).await.unwrap();
        follower.run(&STEPS).await.unwrap();
        assert_eq!((compact(&follower.partition), leader.chunk_keys().is_empty()), (Some(4), is_cleaned));
    }
}

#[tokio::test]
async fn chunk_that_fills_a_gap_replaces_no_stored_chunk() {
    let mut leader = Leader::backing_up(mk_log(|_| {})).await;
    let built =
        build_chunk(&leader.partition, Offset(2), LeaderEpoch(0), ChunkKind::Short, None).unwrap().unwrap();
    let key = leader.remote.timeline().unwrap().chunk_key(leader.partition.key(), &built.chunk);
    leader.bucket.put(&key, built.parts).await.unwrap();
    leader.run(&STEPS[..2]).await.unwrap();
    leader.job.upload_chunk(&leader.partition, ChunkKind::Short).await.unwrap();
    leader.run(&[Step::Collect]).await.unwrap();
    assert_eq!(leader.covered(), Some((5, None)));
    assert!(leader.chunk_keys().contains(&key));
}

#[test]
fn chunk_that_fills_a_gap_ends_with_a_whole_batch() {
    let partition = mk_log(|_| {});
    let mut builder = BatchBuilder::default();
    for _ in 0..3 {
        builder.push(NewRecord { timestamp: Timestamp(1), value: Some(b"x"), ..NewRecord::default() });
    }
    let options = ProduceOptions { acks_all: true, zstd_allowed: true, transaction: UNCHECKED };
    partition.produce(builder.build().into_bytes(), options).unwrap();
    append(&partition, 1, Some(b"x"));
    for (until, end) in [(5, 5), (6, 8), (20, 9)] {
        let built = build_chunk(&partition, Offset(0), LeaderEpoch(0), ChunkKind::Until(Offset(until)), None);
        assert_eq!(built.unwrap().unwrap().chunk.end, Offset(end));
    }
}

#[tokio::test]
async fn only_the_first_listing_downloads_the_whole_start_object() {
    let mut leader = Leader::uploaded(|_| {}).await;
    let downloaded = leader.remote.metrics.calls(BucketOperation::Get).bytes.clone();
    let before = downloaded.get();
    leader.run(&[Step::List]).await.unwrap();
    assert_eq!(downloaded.get() - before, pack::TRAILER_BYTES as u64);
}

#[tokio::test]
async fn upload_that_keeps_failing_counts_as_a_failed_check() {
    let mut leader = Leader::new(|_| {}).await;
    leader.run(&[Step::List]).await.unwrap();
    leader.bucket.set_faults(Faults { error_percent: 100, ..Faults::default() });
    leader.job.run(&leader.partition).await;
    assert_eq!(leader.remote.metrics.failed_checks.get(), 0);
    let deadline = Instant::now() + Duration::from_secs(10);
    while leader.remote.metrics.failed_checks.get() == 0 {
        assert!(Instant::now() < deadline);
        leader.job.run(&leader.partition).await;
    }
}

#[tokio::test]
async fn journals_name_a_compacted_copy_after_a_delay_or_a_cleaning_above_the_chunks() {
    for cleans in [false, true] {
        let mut leader = Leader::backing_up(mk_log(compacted)).await;
        for cleaned in [None, Some(4)] {
            assert_eq!(compact(&leader.partition), cleaned);
            leader.run(&STEPS).await.unwrap();
        }
        let since = leader.remote.catalogs.entry(&leader.partition).baseline().unwrap().since;
        let covered_after = |ms: i64| {
            CLOCK_OFFSET_MS.set(CLOCK_OFFSET_MS.get() + since.ms_since(now()) + ms);
            leader.covered()
        };
        assert_eq!(covered_after(0), Some((4, None)));
        if cleans {
            append(&leader.partition, 1, None);
            report_full_disk(&leader.partition);
            assert_eq!(compact(&leader.partition), Some(5));
        } else {
            assert_eq!(covered_after(COMPACTED_COPY_DELAY_MS), Some((5, Some(5))));
        }
        assert_eq!(covered_after(0), Some((5, Some(5))));
    }
}
