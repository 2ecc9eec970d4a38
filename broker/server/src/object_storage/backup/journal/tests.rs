//! Runs ticks for one partition on an in-memory disk, and uploads to an in-memory bucket.

use futures::FutureExt as _;
use milena_bucket::{Faults, MemoryBucket};
use milena_core::config::Properties;
use milena_core::group::EndTransaction;
use milena_core::partition::AppendOrigin;
use milena_core::remote::Claim::{self, Covered, Pending, Released};
use milena_core::remote::{EndedTransaction, Entry};
use milena_protocol::messages::metadata_records::PartitionChangeRecord;
use milena_protocol::records::{BatchBuilder, NewRecord};
use milena_protocol::{LeaderEpoch, NodeId, Offset, PartitionIndex, ProducerEpoch, ProducerId};
use milena_storage::MemDisk;
use milena_sync::Mutex;

use super::*;
use crate::coordinator::{TRANSACTIONS_TOPIC, end_batch};
use crate::disk_io::DirStatus;
use crate::object_storage::backup::coverage::Coverage;
use crate::replica::partition::Partition;
use crate::replica::registry::Partitions;
use crate::replica::registry::tests::{mk_image_of, open};

const JOURNAL_BYTES_MAX: usize = 64 << 20;

pub(crate) mod driver;

const TOPIC: &str = "orders";

/// The end of the chunks, if it is known.
struct Chunked(Mutex<Option<i64>>);

impl cursor::Chunks for Chunked {
    fn covered(&self, _: &Arc<Partition>) -> Option<Coverage> {
        self.0.lock().map(|end| Coverage { end: Offset(end), compacted_copy: None, since: Timestamp(0) })
    }

    fn request(&self, _: &Arc<Partition>) {}
}

struct Node {
    image: MetadataImage,
    partitions: Partitions,
    partition: Arc<Partition>,
    chunked: Arc<Chunked>,
    leaders: Leaders,
    responded: commits::Responded,
    tick: Tick,
}

impl Node {
    async fn new(topic: &'static str) -> Self {
        let image = mk_image_of(topic, 1);
        let partitions = open(&MemDisk::new(), &image).await;
        let partition = partitions.by_name(topic, PartitionIndex(0)).unwrap();
        let chunked = Arc::new(Chunked(Mutex::new(Some(0))));
        let leaders = Leaders::new(NodeId(1), partitions.clone(), chunked.clone());
        let tick = Tick { time: Timestamp(0), is_full: false, is_late: false };
        Self { image, partitions, partition, chunked, leaders, responded: commits::Responded::new(), tick }
    }

    fn append(&self, mut batch: BatchBuilder, value: &[u8]) {
        batch.push(NewRecord { timestamp: now(), value: Some(value), ..NewRecord::default() });
        self.partition.append(&batch.build(), AppendOrigin::Coordinator, LeaderEpoch(0)).unwrap();
    }

    fn produce(&self, count: usize) {
        (0..count).for_each(|_| self.append(BatchBuilder::default(), b"x"));
    }

    fn set_chunked(&self, end: Option<i64>) {
        *self.chunked.0.lock() = end;
    }

    /// Changes the leader in the metadata image, but not in the partition.
    fn elect(&mut self, leader: i32) {
        let change = PartitionChangeRecord {
            topic_id: self.partition.topic_id().0,
            partition_id: 0,
            leader,
            ..Default::default()
        };
        self.image.replay(self.image.next_offset(), &change.into()).unwrap();
    }

    /// Returns the entries of the next tick. The ticks have the times 1, 2 and so on.
    async fn entries(&mut self, bytes_max: usize) -> Vec<Entry> {
        self.tick.time = self.tick.time.plus_ms(1);
        let (image, mut entries) = (Arc::new(self.image.clone()), Vec::new());
        self.leaders.begin(self.tick, self.responded.clone(), move || image.clone()).await.unwrap();
        loop {
            let contents = self.leaders.copy(bytes_max).await.unwrap();
            let object = contents.parts.concat();
            for entry in contents.entries {
                assert_eq!((entry.size_bytes as usize, entry.crc), (object.len(), pack::checksum(&object)));
                assert_eq!(contents.is_covered, entry.claim != Pending);
                entries.push(entry);
            }
            if !contents.is_partial {
                return entries;
            }
        }
    }

    async fn entry(&mut self) -> Entry {
        self.entries(JOURNAL_BYTES_MAX).await.remove(0)
    }

    async fn claims(&mut self) -> Vec<(Claim, i64, i64)> {
        self.entries(JOURNAL_BYTES_MAX).await.iter().map(claim).collect()
    }
}

fn claim(entry: &Entry) -> (Claim, i64, i64) {
    (entry.claim, entry.base.0, entry.end.0)
}

#[tokio::test]
async fn idle_partition_is_listed_only_in_a_full_tick() {
    let mut node = Node::new(TOPIC).await;
    assert_eq!(node.claims().await, [(Covered, 0, 0)]);
    node.produce(2);
    assert_eq!(node.claims().await, [(Covered, 0, 2)]);
    assert!(node.claims().await.is_empty());
    node.tick.is_full = true;
    let entry = node.entry().await;
    assert_eq!((claim(&entry), entry.epochs), ((Covered, 2, 2), vec![(LeaderEpoch(0), Offset(0))]));
}

#[tokio::test]
async fn large_tick_has_several_journals_and_an_entry_can_span_segments() {
    let mut node = Node::new(TOPIC).await;
    let mut config = node.image.topic_config(NodeId(1), TOPIC, &Properties::default());
    config.syncs_single_replica = false;
    config.segment_bytes = 100;
    node.partition.configure(Arc::new(config));
    node.produce(3);
    let claims: Vec<_> = node.entries(100).await.iter().map(claim).collect();
    assert_eq!(claims, [(Pending, 0, 2), (Covered, 2, 3)]);
}

#[tokio::test]
async fn journals_begin_at_or_below_the_end_of_the_chunks() {
    let mut node = Node::new(TOPIC).await;
    // Each tick has two more records. The chunks first lag behind the cursor, then pass it twice, and then lose an object.
    let ticks = [
        (1, false, 1, 1),
        (1, false, 2, 1),
        (2, false, 4, 2),
        (8, false, 6, -1),
        (9, true, 9, 5),
        (3, false, 3, 6),
    ];
    for (chunked, is_late, base, journaled_from) in ticks {
        node.produce(2);
        node.set_chunked(Some(chunked));
        node.tick.is_late = is_late;
        let entry = node.entry().await;
        assert_eq!((entry.chunked.0, entry.base.0, entry.journaled_from.0), (chunked, base, journaled_from));
    }
}

#[tokio::test]
async fn backlog_is_left_to_chunks_unless_a_transaction_holds_them_back() {
    let mut node = Node::new(TOPIC).await;
    let value = vec![0; 1_000_000];
    let produce_backlog = |node: &Node| (0..35).for_each(|_| node.append(BatchBuilder::default(), &value));
    produce_backlog(&node);
    node.append(BatchBuilder::default().producer(ProducerId(7), ProducerEpoch(0), 0).transactional(), b"x");
    produce_backlog(&node);
    assert_eq!(node.claims().await, [(Pending, 0, 0)]);
    node.set_chunked(Some(35));
    assert_eq!(node.claims().await, [(Covered, 35, 71)]);
}

#[tokio::test]
async fn transaction_that_began_in_a_chunk_ends_with_the_time_of_its_decision() {
    let (mut node, producer, epoch) = (Node::new(TOPIC).await, ProducerId(7), ProducerEpoch(0));
    node.append(BatchBuilder::default().producer(producer, epoch, 0).transactional(), b"x");
    node.set_chunked(Some(1));
    let entry = node.entry().await;
    assert_eq!((entry.open[0].first, entry.since > Timestamp(0)), (Offset(0), true));
    let time = Timestamp(42);
    let end = EndTransaction {
        producer,
        epoch,
        is_commit: true,
        coordinator_epoch: 0,
        version: 0,
        decided: Some(time),
    };
    let (marker, origin) = end_batch(&end, now());
    node.partition.append(&marker, origin, LeaderEpoch(0)).unwrap();
    let entry = node.entry().await;
    let ended = EndedTransaction { producer, first: Offset(0), marker: Offset(1), is_commit: true, time };
    assert_eq!((entry.open, entry.ended), (vec![], vec![ended]));
}

#[tokio::test]
async fn led_partition_is_pending_while_it_cannot_be_copied() {
    let mut node = Node::new(TOPIC).await;
    node.produce(1);
    node.set_chunked(None);
    assert_eq!(node.claims().await, [(Pending, 0, 0)]);
    node.set_chunked(Some(0));
    node.partition.dir().io.set_status(DirStatus { is_slow: true, is_stalled: true, is_unstable: true });
    assert_eq!(node.claims().await, [(Pending, 0, 0)]);
    node.partition.dir().io.set_status(DirStatus::default());
    assert_eq!(node.claims().await, [(Covered, 0, 1)]);
    node.elect(-1);
    assert_eq!(node.claims().await, [(Released, 0, 0)]);
    node.elect(1);
    assert_eq!(node.claims().await, [(Pending, 0, 0)]);
    node.partitions.apply(&node.image);
    let entry = node.entry().await;
    assert_eq!((claim(&entry), entry.epoch), ((Covered, 0, 1), LeaderEpoch(2)));
}

#[tokio::test]
async fn transaction_state_has_no_data_and_is_covered_while_its_coordinator_responds() {
    let mut node = Node::new(TRANSACTIONS_TOPIC).await;
    node.produce(1);
    for since in [Timestamp(5), Timestamp(6)] {
        node.responded.insert(node.partition.key(), (LeaderEpoch(0), since));
        let entry = node.entry().await;
        assert_eq!((claim(&entry), entry.since), ((Covered, 0, 0), since));
        assert!(node.claims().await.is_empty());
    }
    node.responded.clear();
    assert_eq!(node.claims().await, [(Pending, 0, 0)]);
}

#[tokio::test]
async fn journals_wait_in_a_bounded_queue_until_the_bucket_accepts_them() {
    let (bucket, (status, mut seen)) = (MemoryBucket::new(1), watch::channel(Status::default()));
    bucket.set_faults(Faults { error_percent: 100, ..Faults::default() });
    let report = Arc::new(|_: Result<Option<Timestamp>, &BucketError>| ());
    let (uploads, uploading) =
        Uploads::new(Store { bucket: Arc::new(bucket.clone()), status, report }, JOURNAL_BYTES_MAX);
    let uploading = task::spawn(uploading);
    for time in (1..).take(upload::UPLOADS_MAX).map(Timestamp) {
        let (key, parts) = (time.to_string(), vec![Bytes::from_static(b"x")]);
        uploads.reserve().await.unwrap().fill(upload::Upload {
            key,
            parts,
            ends_tick: Some(time),
            covered: None,
        });
    }
    assert_eq!(seen.wait_for(|status| !status.is_working).await.unwrap().stored_below, 0);
    assert!(uploads.reserve().now_or_never().is_none());
    bucket.set_faults(Faults::default());
    drop(uploads);
    uploading.await.unwrap();
    assert_eq!(bucket.keys().len(), upload::UPLOADS_MAX);
    assert_eq!(*seen.borrow(), Status { is_working: true, stored_below: 16, stored_until: Timestamp(16) });
}

#[tokio::test]
async fn only_the_oldest_journal_is_sent_after_a_failure() {
    let (bucket, results) = (MemoryBucket::new(1), Arc::new(Mutex::new(Vec::<bool>::new())));
    bucket.set_faults(Faults { error_percent: 100, ..Faults::default() });
    let (status, reported) = (watch::Sender::default(), results.clone());
    let report = Arc::new(move |result: Result<Option<Timestamp>, &BucketError>| {
        reported.lock().push(result.is_ok());
    });
    let (uploads, mut uploading) =
        Uploads::new(Store { bucket: Arc::new(bucket.clone()), status, report }, JOURNAL_BYTES_MAX);
    for key in ["a", "b", "c"] {
        let upload = upload::Upload { key: key.into(), parts: Vec::new(), ends_tick: None, covered: None };
        uploads.reserve().await.unwrap().fill(upload);
        assert!(uploading.as_mut().now_or_never().is_none());
    }
    bucket.set_faults(Faults::default());
    drop(uploads);
    uploading.await;
    assert_eq!(*results.lock(), [false, true, true, true]);
    assert_eq!(bucket.keys(), ["a", "b", "c"]);
}

#[tokio::test]
async fn tick_is_a_past_multiple_of_the_interval_after_the_previous_tick() {
    let ((_sender, mut interval_ms), last) = (watch::channel(5), now().plus_ms(10));
    let time = wait_for_tick(last, &mut interval_ms).await;
    assert!(last < time && time <= now() && time.0 % 5 == 0);
}

#[test]
fn long_interval_has_an_extra_tick_before_its_end() {
    for (interval_ms, time, reached, next) in [
        (500, 1_499, 1_000, 1_500),
        (4_000, 7_000, 4_000, 8_000),
        (60_000, 57_999, 0, 58_000),
        (60_000, 58_000, 58_000, 60_000),
        (60_000, 60_000, 60_000, 118_000),
    ] {
        assert_eq!(ticks_around(Timestamp(time), interval_ms), (Timestamp(reached), Timestamp(next)));
    }
}

#[tokio::test]
async fn entry_follows_the_cleanup_policy_of_the_leader() {
    let mut node = Node::new(TOPIC).await;
    assert!(!node.entry().await.is_compacted);
    let mut config = node.image.topic_config(NodeId(1), TOPIC, &Properties::default());
    config.syncs_single_replica = false;
    config.cleanup_compact = true;
    node.partition.configure(Arc::new(config));
    assert!(node.entry().await.is_compacted);
}
