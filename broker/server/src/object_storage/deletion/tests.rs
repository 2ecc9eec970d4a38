//! Tests garbage collection with one broker and an in-memory bucket. The task interval is zero, and the retention is 3 seconds.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use milena_bucket::{Bucket, Faults, MemoryBucket, Object, Reply};
use milena_core::fetcher::Key;
use milena_core::metadata::MetadataImage;
use milena_core::remote::{
    Catalog, Chunk, CompactedCopy, History, Journal, JournalName, PartitionCut, Timeline, encode_metadata,
};
use milena_protocol::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId};
use milena_storage::pack::{self, Kind};

use super::chunks::LeaderState;
use super::*;
use crate::config::{Config, LiveProperties};
use crate::runtime::clock::CLOCK_OFFSET_MS;

const NODE: NodeId = NodeId(1);
const KEY: Key = Key { topic_id: TopicId::ZERO, partition: PartitionIndex(0) };
const LEADER: LeaderState = LeaderState {
    key: KEY,
    epoch: LeaderEpoch(5),
    log_start: Offset(10),
    floor: Some(Offset(10)),
    compacted_copy: None,
    is_local: true,
};

/// Rejects all new objects.
#[derive(Debug)]
struct FullBucket(MemoryBucket);

impl Bucket for FullBucket {
    fn put(&self, _: &str, _: Vec<Bytes>) -> Reply<()> {
        Box::pin(std::future::ready(Err(BucketError::Full("quota exceeded".to_owned()))))
    }

    fn get(&self, key: &str, range: Option<Range<u64>>) -> Reply<Bytes> {
        self.0.get(key, range)
    }

    fn list(&self, prefix: &str, after: Option<&str>, count_max: usize) -> Reply<Vec<Object>> {
        self.0.list(prefix, after, count_max)
    }

    fn list_prefixes(&self, prefix: &str) -> Reply<Vec<String>> {
        self.0.list_prefixes(prefix)
    }

    fn copy(&self, _: &str, to: &str) -> Reply<()> {
        self.put(to, Vec::new())
    }

    fn delete(&self, key: &str) -> Reply<()> {
        self.0.delete(key)
    }
}

struct Fixture {
    bucket: MemoryBucket,
    remote: Arc<RemoteStorage>,
    backup: Backup,
}

impl Fixture {
    async fn new(backs_up: bool) -> Self {
        let overrides = ["backup.retention.ms=3000", "backup.interval.ms=3600000"].map(str::to_owned);
        let config = Config::load(None, &overrides, std::iter::empty()).unwrap();
        let (bucket, timeline) = (MemoryBucket::new(1), Timeline::new(Timestamp(1), 1));
        bucket.put(&timeline.start_key(), vec![pack::encode_start("shop")]).await.unwrap();
        let live = LiveProperties::new(&config, &MetadataImage::default());
        let mut remote = RemoteStorage::new(Arc::new(bucket.clone()), &live, "shop".into(), Arc::default());
        let fields = Arc::get_mut(&mut remote).unwrap();
        (fields.interval, fields.backs_up) = (Duration::ZERO, backs_up);
        remote.timeline.set(timeline.clone()).unwrap();
        Self { backup: Backup { bucket: remote.bucket.clone(), timeline }, bucket, remote }
    }

    /// Stores one full tick for each second, and the metadata object to which the journals refer.
    async fn write(&self, seconds: Range<i64>, metadata_ms: i64) {
        let (timeline, metadata) = (&self.backup.timeline, Timestamp(metadata_ms));
        let image = pack::wrap(Kind::Metadata, &encode_metadata(&MetadataImage::default())).unwrap();
        self.bucket.put(&timeline.metadata_key(NODE, metadata), vec![image]).await.unwrap();
        for name in seconds.map(journal_name) {
            let journal = Journal {
                name,
                taken: name.time,
                is_full: true,
                is_partial: false,
                stored_below: name.sequence,
                metadata,
                metadata_offset: Offset(1),
                next_producer_id: 0,
                brokers: vec![NODE],
                clock: None,
                commits: Vec::new(),
                entries: Vec::new(),
            };
            let object = pack::wrap(Kind::Journal, &journal.encode()).unwrap();
            self.bucket.put(&timeline.journal_key(name), vec![object]).await.unwrap();
        }
    }

    fn collector(&self) -> GarbageCollector<'_> {
        GarbageCollector { remote: &self.remote }
    }

    async fn put(&self, key: String) {
        self.bucket.put(&key, vec![Bytes::new()]).await.unwrap();
    }

    /// Runs one pass that advances the horizon, and one that deletes the objects before it.
    async fn collect(&self) -> Protected {
        for _ in 0..2 {
            self.collector().update_protection(&self.backup, true).await.unwrap();
            self.collector().collect_backup(&self.backup).await.unwrap();
        }
        self.remote.protection()
    }

    /// Returns the number after each occurrence of `part` in a key.
    fn numbers(&self, part: &str) -> Vec<i64> {
        let keys = self.bucket.keys();
        keys.iter().filter_map(|key| key.split_once(part)?.1.split('/').next()?.parse().ok()).collect()
    }
}

fn journal_name(second: i64) -> JournalName {
    JournalName { node: NODE, time: Timestamp(second * 1_000), run: 1, sequence: second.unsigned_abs() - 1 }
}

fn chunk_name(end: i64, written: i64) -> String {
    format!("{:020}-{end:020}-0-1-{written}", 0)
}

fn compacted_copy(id: i64, end: i64) -> Option<CompactedCopy> {
    Some(CompactedCopy { id: Timestamp(id), end: Offset(end) })
}

fn cut(floor: Option<i64>, compacted_copy: Option<CompactedCopy>) -> Option<PartitionCut> {
    Some(PartitionCut {
        epoch: LeaderEpoch(3),
        log_start: Offset(10),
        floor: floor.map(Offset),
        end: Offset(100),
        epochs: Vec::new(),
        compacted_copy,
        chunked: Offset(100),
        journal: journal_name(1),
        journaled_from: Timestamp::NONE,
        is_downloaded: false,
        reverted: Vec::new(),
        added: Vec::new(),
    })
}

fn horizon(time_ms: i64, cut: Option<PartitionCut>) -> Protected {
    let (time, partitions) = (Timestamp(time_ms), cut.into_iter().map(|cut| (KEY, cut)).collect());
    let point = Point {
        time,
        margin_ms: 50,
        metadata: (NODE, time),
        next_producer_id: 0,
        needs_from: time,
        partitions,
    };
    Protected::PointsFrom(Arc::new(point))
}

#[tokio::test]
async fn horizon_follows_the_newest_point_and_all_later_points_stay() {
    let fixture = Fixture::new(true).await;
    fixture.write(1..3, 1_000).await;
    assert_eq!(fixture.collect().await, Protected::AllPoints);
    fixture.write(3..9, 3_000).await;
    fixture.collect().await;
    // This metadata has the time of a clock that was set back.
    fixture.write(9..11, 500).await;
    let Protected::PointsFrom(point) = fixture.collect().await else { panic!("no horizon") };
    assert_eq!(
        (fixture.numbers("/horizon/"), fixture.numbers("/metadata/1/")),
        (vec![7_000], vec![500, 3_000])
    );
    assert!(
        point.needs_from > Timestamp(1_000)
            && !has_journals(&fixture.backup, point.needs_from).await.unwrap()
    );
    for second in 7..11 {
        fixture.backup.point_at(journal_name(second).time).await.unwrap();
    }
}

#[tokio::test]
async fn pin_stops_the_horizon_and_all_deletion() {
    for backs_up in [true, false] {
        let (fixture, clone) = (Fixture::new(backs_up).await, Timeline::new(Timestamp(2), 2));
        fixture.write(1..11, 1_000).await;
        fixture.backup.pin(&clone, now()).await.unwrap();
        let keys = fixture.bucket.keys();
        assert_eq!((fixture.collect().await, fixture.bucket.keys()), (Protected::AllObjects, keys));
        fixture.backup.unpin(&clone).await.unwrap();
        assert_ne!(fixture.collect().await, Protected::AllObjects);
    }
}

#[tokio::test]
async fn import_error_and_wrong_bucket_protect_all_objects() {
    let fixture = Fixture::new(false).await;
    for (may_delete, error_percent, has_start) in [(false, 0, true), (true, 100, true), (true, 0, false)] {
        assert_eq!(fixture.collect().await, Protected::Nothing);
        if !has_start {
            fixture.bucket.delete(&fixture.backup.timeline.start_key()).await.unwrap();
        }
        fixture.bucket.set_faults(Faults { error_percent, ..Faults::default() });
        let result = fixture.collector().update_protection(&fixture.backup, may_delete).await;
        assert_eq!((result.is_err(), fixture.remote.protection()), (may_delete, Protected::AllObjects));
        fixture.bucket.set_faults(Faults::default());
    }
}

#[tokio::test]
async fn disabled_backup_loses_its_points_before_its_chunks_and_only_if_no_broker_writes() {
    let (fixture, recent) = (Fixture::new(false).await, now().0 / 1_000 - 60);
    fixture.write(1..11, 1_000).await;
    fixture.write(recent..recent + 1, 1_000).await;
    assert_eq!((fixture.collect().await, fixture.numbers("/journal/").len()), (Protected::AllObjects, 11));
    fixture.bucket.delete(&fixture.backup.timeline.journal_key(journal_name(recent))).await.unwrap();
    assert_eq!((fixture.collect().await, fixture.numbers("/journal/").len()), (Protected::Nothing, 0));
    assert!(fixture.backup.horizon().await.unwrap() > Some(Timestamp(10_000)));
    assert_eq!(fixture.collector().read_horizon(&fixture.backup).await, Ok(Protected::AllPoints));
}

#[tokio::test]
async fn deleted_topic_stays_while_a_protected_point_may_have_it() {
    let fixture = Fixture::new(true).await;
    let timeline = &fixture.backup.timeline;
    fixture.put(timeline.partition_prefix(KEY) + chunk_name(5, 2_000).as_str()).await;
    fixture.put(timeline.compacted_copy_prefix(KEY, Timestamp(2_000)) + "end-5").await;
    for (protected, count) in [
        (Protected::AllObjects, 0),
        (Protected::AllPoints, 0),
        (horizon(1_000, None), 0),
        (horizon(2_010, None), 0),
        (horizon(3_000, cut(None, None)), 0),
        (horizon(4_000, None), 2),
        (Protected::Nothing, 2),
    ] {
        fixture.remote.protected.store(Arc::new(protected.clone()));
        assert_eq!(
            fixture.collector().list_unprotected(timeline, KEY.topic_id).await.unwrap().len(),
            count,
            "{protected:?}"
        );
    }
}

#[test]
fn chunks_are_garbage_only_for_both_the_leader_and_the_horizon() {
    let compacted = LeaderState { compacted_copy: compacted_copy(8, 60), ..LEADER };
    let with_compacted_copy = horizon(9, cut(Some(7), compacted_copy(4, 40)));
    assert_eq!(LEADER.limits(&Protected::AllObjects), None);
    for (leader, protected, end, epoch) in [
        (LEADER, Protected::Nothing, Some(10), 5),
        (LEADER, Protected::AllPoints, None, 5),
        (LEADER, horizon(9, None), None, 5),
        (LEADER, horizon(9, cut(None, None)), None, 3),
        (LEADER, horizon(9, cut(Some(20), None)), Some(10), 3),
        (LeaderState { floor: None, epoch: LeaderEpoch(2), ..LEADER }, with_compacted_copy.clone(), None, 2),
        (compacted, horizon(9, cut(Some(7), None)), Some(7), 3),
        (compacted, with_compacted_copy.clone(), Some(40), 3),
        (LeaderState { is_local: false, ..compacted }, with_compacted_copy.clone(), Some(7), 3),
        (LeaderState { log_start: Offset(11), ..compacted }, with_compacted_copy, Some(7), 3),
    ] {
        let limits = leader.limits(&protected).unwrap();
        assert_eq!(
            (limits.end.max(limits.superseding.map(|it| it.end)), limits.epoch),
            (end.map(Offset), LeaderEpoch(epoch)),
            "{leader:?} {protected:?}"
        );
    }
}

#[tokio::test]
async fn abandoned_replaced_and_expired_compacted_copies_are_deleted() {
    let (fixture, mut chunk_deleter) = (Fixture::new(true).await, ChunkDeleter::default());
    fixture.remote.topics_with_compacted_copies.store(Arc::new(BTreeSet::from([KEY.topic_id])));
    let prefix = |id| fixture.backup.timeline.compacted_copy_prefix(KEY, Timestamp(id));
    fixture.put(prefix(1) + "notes").await;
    for id in 2..8 {
        fixture.put(prefix(id) + chunk_name(id, 1).as_str()).await;
    }
    for id in [2, 4, 6] {
        fixture.put(format!("{}end-{id}", prefix(id))).await;
    }
    for (current, protected, ids) in [
        (compacted_copy(6, 6), Protected::AllPoints, vec![1, 2, 2, 4, 4, 6, 6, 7]),
        (compacted_copy(6, 6), horizon(5, cut(None, compacted_copy(4, 4))), vec![1, 4, 4, 6, 6, 7]),
        (None, horizon(9, cut(Some(5), None)), vec![1, 6, 6, 7]),
        (None, horizon(6, cut(Some(9), None)), vec![1, 7]),
    ] {
        let limits = LeaderState { compacted_copy: current, ..LEADER }.limits(&protected).unwrap();
        chunk_deleter.collect_compacted_copies(&fixture.remote, KEY, limits.compacted_copies).await.unwrap();
        assert_eq!(fixture.numbers("/0/"), ids);
    }
}

#[test]
fn compacted_copy_supersedes_only_older_chunks() {
    let leader = LeaderState { compacted_copy: compacted_copy(8, 60), ..LEADER };
    let limits = leader.limits(&horizon(9, cut(None, compacted_copy(4, 40)))).unwrap();
    let chunks =
        [(40, 4), (40, 5), (41, 4)].map(|(end, written)| Chunk::parse(&chunk_name(end, written), 1).unwrap());
    let catalog = Catalog::new(chunks.to_vec(), &History { epochs: Vec::new(), end: Offset(100) });
    assert_eq!(limits.garbage(&catalog), [chunks[0]]);
}

#[tokio::test]
async fn full_bucket_is_collected_up_to_its_stored_horizon_and_permits_the_deletion_of_a_timeline() {
    let mut fixture = Fixture::new(true).await;
    fixture.write(1..11, 1_000).await;
    fixture.put(fixture.backup.timeline.horizon_key(Timestamp(5_000))).await;
    let full = Backup { bucket: Arc::new(FullBucket(fixture.bucket.clone())), ..fixture.backup.clone() };
    Arc::get_mut(&mut fixture.remote).unwrap().bucket = full.bucket.clone();
    for _ in 0..2 {
        fixture.collector().update_protection(&full, true).await.unwrap();
        assert!(
            fixture.collector().collect_backup(&full).await.unwrap_err().to_string().contains("add space")
        );
    }
    assert!(!has_journals(&full, Timestamp(2_000)).await.unwrap());
    full.point_at(Timestamp(5_000)).await.unwrap();
    Arc::get_mut(&mut fixture.remote).unwrap().bucket = fixture.backup.bucket.clone();
    fixture.collect().await;
    assert_eq!(fixture.numbers("/horizon/"), [7_000]);
    full.delete(now()).await.unwrap();
    assert!(fixture.bucket.keys().is_empty());
}

#[tokio::test]
async fn clock_that_steps_forward_and_back_expires_no_point() {
    let (fixture, future) = (Fixture::new(true).await, now().0 / 1_000 + 3_600);
    fixture.write(1..11, 1_000).await;
    fixture.write(future..future + 10, future * 1_000).await;
    for offset_ms in [3_610_000, 0] {
        CLOCK_OFFSET_MS.set(offset_ms);
        fixture.collect().await;
        assert_eq!(fixture.numbers("/horizon/"), [7_000]);
    }
    // A controller that starts with the wrong time stores such a horizon.
    fixture.put(fixture.backup.timeline.horizon_key(journal_name(future + 6).time)).await;
    let keys = fixture.bucket.keys();
    assert_eq!((fixture.collect().await, fixture.bucket.keys()), (Protected::AllPoints, keys));
}

#[tokio::test]
async fn clock_that_steps_forward_expires_no_pin_of_a_disabled_backup() {
    let fixture = Fixture::new(false).await;
    fixture.write(1..11, 1_000).await;
    fixture.backup.pin(&Timeline::new(Timestamp(2), 2), now()).await.unwrap();
    let keys = fixture.bucket.keys();
    CLOCK_OFFSET_MS.set(8 * 24 * 3_600_000);
    assert_eq!((fixture.collect().await, fixture.bucket.keys()), (Protected::AllObjects, keys));
}
