//! Tests of a fetcher on a single-threaded runtime with a slow disk.

use std::io;
use std::path::Path;
use std::sync::mpsc;

use futures::FutureExt as _;
use milena_core::fetcher::{Action, FetchedRecords, Step};
use milena_core::metadata::MetadataImage;
use milena_protocol::messages::fetch::{FetchResponse, FetchableTopicResponse, PartitionData};
use milena_protocol::messages::metadata_records::{PartitionRecord, TopicRecord};
use milena_protocol::records::{BatchBuilder, NewRecord};
use milena_protocol::{ErrorCode, PartitionIndex, Records, TopicId, Uuid};
use milena_storage::disk::{DirEntry, Disk, DiskFile, MemDisk, Open, Survival};
use milena_storage::log::{ProducersAt, Resume};

use super::*;
use crate::config::{Config, LiveProperties};
use crate::disk_io::DirStatus;
use crate::metrics::StorageMetrics;
use crate::object_storage::tiering::LeaderTier;
use crate::quorum::Directory;
use crate::replica::throttle::Throttles;

const DATA: &str = "/memory/data";
const KEY: Key = Key { topic_id: TopicId(Uuid::from_u128(1 << 64 | 1)), partition: PartitionIndex(0) };
const SETTINGS: FetcherSettings = FetcherSettings {
    node_id: NodeId(1),
    wait_ms_max: 500,
    bytes_min: 1,
    response_bytes_max: 1 << 20,
    partition_bytes_max: 1 << 20,
    backoff_ms: 1_000,
};

/// A disk that blocks the sync of a partition directory until the sender of `gate` is dropped.
#[derive(Debug)]
struct SlowDisk {
    disk: MemDisk,
    gate: Mutex<mpsc::Receiver<()>>,
}

impl Disk for SlowDisk {
    fn open(&self, path: &Path, open: Open) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.open(path, open)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.disk.list(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        if path.parent() == Some(Path::new(DATA)) {
            let gate = self.gate.lock();
            if gate.recv_timeout(Duration::from_secs(10)) == Err(mpsc::RecvTimeoutError::Timeout) {
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
        self.disk.sync_dir(path)
    }

    fn sync_all(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_all(path)
    }

    fn boot_id(&self) -> Option<String> {
        self.disk.boot_id()
    }

    fn file_id(&self, path: &Path) -> Option<String> {
        self.disk.file_id(path)
    }

    fn mount_id(&self, path: &Path) -> Option<String> {
        self.disk.mount_id(path)
    }
}

/// Builds an image with one topic that broker 2 leads.
fn mk_image() -> MetadataImage {
    let TopicId(topic_id) = KEY.topic_id;
    let partition = PartitionRecord {
        partition_id: 0,
        topic_id,
        replicas: vec![1, 2],
        isr: vec![1, 2],
        leader: 2,
        leader_epoch: 0,
        directories: vec![Uuid::from_u128(1), Uuid::from_u128(2)],
        ..PartitionRecord::default()
    };
    let mut image = MetadataImage::default();
    image.replay(Offset(0), &TopicRecord { name: "truck_gps".into(), topic_id }.into()).unwrap();
    image.replay(Offset(1), &partition.into()).unwrap();
    image
}

fn mk_step() -> Step {
    let mut batch = BatchBuilder::default().leader_epoch(LeaderEpoch(0));
    batch.push(NewRecord { value: Some(b"x"), ..NewRecord::default() });
    let fetched = FetchedRecords {
        offset: Offset(0),
        records: Records::Bytes(batch.build().into_bytes()),
        high_watermark: Offset(1),
        log_start: Offset(0),
    };
    Step { key: KEY, leader_epoch: LeaderEpoch(0), action: Action::Append(fetched) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn others_run_while_a_follower_waits_for_its_disk() {
    let mut config =
        Config::load(None, &["log.flush.interval.messages=1".to_owned()], std::iter::empty()).unwrap();
    (config.log_dirs, config.metadata_dir) = (vec![DATA.into()], DATA.into());
    let (image, none) = (mk_image(), MetadataImage::default());
    let live = LiveProperties::new(&config, &image);
    let (closed, gate) = mpsc::channel();
    let disk = Arc::new(SlowDisk { disk: MemDisk::new(), gate: Mutex::new(gate) });
    disk.create_dir_all(Path::new(DATA)).unwrap();
    let directory = Directory { path: DATA.into(), id: Some(Uuid::from_u128(1)) };
    let throttle = Throttles::new(&live).follower;
    let partitions = Partitions::examine_and_open(
        &config,
        &[directory],
        disk,
        &Default::default(),
        live,
        StorageMetrics::default(),
    )
    .unwrap();
    partitions.recover(&none).await.unwrap();
    partitions.apply(&image);
    let partition = partitions.by_id(KEY.topic_id, KEY.partition).unwrap();

    let fetching = FetcherTask::new(NodeId(2), SETTINGS, throttle);
    fetching.follow(KEY, partition.clone(), LeaderEpoch(0), false);
    let done = tokio::spawn(async move {
        // The spawned task can run only if `do_steps` releases the only worker thread.
        tokio::spawn(async move { drop(closed) });
        fetching.do_steps(vec![mk_step()]).await;
    });
    done.await.unwrap();
    assert!(partition.dir().is_online(), "no other task ran while the fetcher waited for the disk");
    assert_eq!(partition.log_end_offset(), Offset(1));
}

#[tokio::test]
async fn log_that_was_opened_again_is_fetched_in_the_same_epoch() {
    let (image, epoch) = (mk_image(), LeaderEpoch(0));
    let config = Config::load(None, &[], std::iter::empty()).unwrap();
    let fetching =
        FetcherTask::new(NodeId(2), SETTINGS, Throttles::new(&LiveProperties::new(&config, &image)).follower);
    let open = async || {
        let partitions =
            crate::replica::registry::tests::open(&MemDisk::new(), &MetadataImage::default()).await;
        partitions.apply(&image);
        partitions.by_id(KEY.topic_id, KEY.partition).unwrap()
    };
    let (closed, reopened) = (open().await, open().await);
    fetching.follow(KEY, closed.clone(), epoch, false);
    fetching.state.lock().on_position(&closed, epoch, Err(StepError::Failed));
    assert!(fetching.next_request(1).is_none());
    assert!(!fetching.follows(KEY, &reopened, epoch));
    fetching.follow(KEY, reopened, epoch, false);
    fetching.state.lock().on_position(&closed, epoch, Err(StepError::Failed));
    assert!(fetching.next_request(1).is_some());
}

async fn follow_one_batch(disk: &MemDisk) -> (FetcherTask, Partitions, Arc<Partition>) {
    let image = mk_image();
    let config = Config::load(None, &[], std::iter::empty()).unwrap();
    let fetching =
        FetcherTask::new(NodeId(2), SETTINGS, Throttles::new(&LiveProperties::new(&config, &image)).follower);
    let partitions = crate::replica::registry::tests::open(disk, &MetadataImage::default()).await;
    partitions.apply(&image);
    let partition = partitions.by_id(KEY.topic_id, KEY.partition).unwrap();
    fetching.follow(KEY, partition.clone(), LeaderEpoch(0), false);
    fetching.do_steps(vec![mk_step()]).await;
    (fetching, partitions, partition)
}

#[tokio::test]
async fn log_whose_truncation_failed_is_not_fetched_in_the_next_epoch() {
    let disk = MemDisk::new();
    let (fetching, _partitions, partition) = follow_one_batch(&disk).await;
    assert_eq!(partition.log_end_offset(), Offset(1));

    disk.inject_error(milena_storage::Call::Rename, Some(rustix::io::Errno::NOSPC.raw_os_error()));
    partition.truncate_as_follower(LeaderEpoch(0), TruncationTarget::All(Offset(0))).unwrap_err();
    partition.follow(LeaderEpoch(1), 1);
    fetching.follow(KEY, partition, LeaderEpoch(1), false);
    assert!(fetching.next_request(1).is_none());
}

#[tokio::test]
async fn stalled_directory_is_neither_fetched_nor_truncated_until_it_returns() {
    let (image, config) = (mk_image(), Config::load(None, &[], std::iter::empty()).unwrap());
    let fetching =
        FetcherTask::new(NodeId(2), SETTINGS, Throttles::new(&LiveProperties::new(&config, &image)).follower);
    let partitions = crate::replica::registry::tests::open(&MemDisk::new(), &MetadataImage::default()).await;
    partitions.apply(&image);
    let partition = partitions.by_id(KEY.topic_id, KEY.partition).unwrap();
    fetching.follow(KEY, partition.clone(), LeaderEpoch(0), false);
    fetching.do_steps(vec![mk_step()]).await;
    let stall = |is_stalled| partition.dir().io.set_status(DirStatus { is_stalled, ..DirStatus::default() });
    let fetch_offset =
        || fetching.next_request(1).map(|request| request.topics[0].partitions[0].fetch_offset);
    assert_eq!(fetch_offset(), Some(1));

    stall(true);
    assert_eq!(fetch_offset(), None);
    fetching.do_steps(vec![Step { action: Action::Truncate(Offset(0)), ..mk_step() }]).await;
    fetching.truncate(&partitions).await;
    stall(false);
    assert_eq!((fetch_offset(), partition.log_end_offset()), (None, Offset(1)), "the truncation is pending");
    fetching.truncate(&partitions).await;
    assert_eq!(fetch_offset(), Some(0));
}

#[tokio::test]
async fn lookup_queues_a_resume_unless_the_partition_was_followed_again() {
    let (image, config) = (mk_image(), Config::load(None, &[], std::iter::empty()).unwrap());
    let partitions = crate::replica::registry::tests::open(&MemDisk::new(), &MetadataImage::default()).await;
    partitions.apply(&image);
    let (partition, epoch) = (partitions.by_id(KEY.topic_id, KEY.partition).unwrap(), LeaderEpoch(0));
    let producers = ProducersAt { offset: Offset(9), entries: Vec::new() };
    let found = Ok(Resume { log_start: Offset(0), epochs: Vec::new(), producers });
    for (result, is_stale, is_queued) in [
        (found.clone(), false, true),
        (found, true, false),
        (Err(resume::LookupError::NoBucket), false, false),
    ] {
        let fetching = FetcherTask::new(
            NodeId(2),
            SETTINGS,
            Throttles::new(&LiveProperties::new(&config, &image)).follower,
        );
        fetching.follow(KEY, partition.clone(), epoch, false);
        fetching.next_request(1).unwrap();
        let data =
            PartitionData { error_code: ErrorCode::OffsetMovedToTieredStorage.code(), ..Default::default() };
        let topic =
            FetchableTopicResponse { topic_id: KEY.topic_id.0, partitions: vec![data], ..Default::default() };
        fetching
            .state
            .lock()
            .fetcher
            .on_response(now(), FetchResponse { responses: vec![topic], ..Default::default() });
        let leader = LeaderTier {
            log_start: Offset(0),
            local_start: Offset(9),
            last_tiered: Offset(8),
            last_epoch: epoch,
        };
        fetching.on_leader_tier(KEY, epoch, Ok(leader));
        let lookups = fetching.run_lookups(|partition, _| {
            if is_stale {
                fetching.remove(KEY);
                fetching.follow(KEY, partition, epoch, false);
            }
            std::future::ready(result.clone()).boxed()
        });
        assert!(lookups.now_or_never().is_none());
        let mut state = fetching.state.lock();
        let State { fetcher, targets, truncations, .. } = &mut *state;
        let is_paused = fetcher.next_fetch(now().plus_ms(SETTINGS.backoff_ms), 1, targets).is_none();
        assert_eq!((truncations.contains_key(&KEY), is_paused), (is_queued, is_queued));
    }
}

#[tokio::test]
async fn log_start_is_reported_only_after_it_is_stored() {
    let disk = MemDisk::new();
    let (fetching, partitions, partition) = follow_one_batch(&disk).await;
    partition.move_start(Offset(1)).unwrap();
    let reported = || fetching.next_request(1).unwrap().topics[0].partitions[0].log_start_offset;
    assert_eq!(reported(), 0);
    for (usable_bytes, start) in [(0, 0), (1 << 20, 1)] {
        disk.set_usable_bytes(usable_bytes);
        fetching.store_starts(&partitions).await;
        let killed = crate::replica::registry::tests::open(&disk.crash(Survival::All), &mk_image()).await;
        assert_eq!(
            [reported(), killed.by_id(KEY.topic_id, KEY.partition).unwrap().log_start_offset().0],
            [start; 2]
        );
    }
}

#[tokio::test]
async fn uncommitted_records_are_truncated_before_a_fetch_only_if_the_log_has_no_epochs() {
    for (batch_epoch, kept) in [(LeaderEpoch::NONE, Offset(1)), (LeaderEpoch(0), Offset(2))] {
        let (image, config) = (mk_image(), Config::load(None, &[], std::iter::empty()).unwrap());
        let throttle = Throttles::new(&LiveProperties::new(&config, &image)).follower;
        let fetching = FetcherTask::new(NodeId(2), SETTINGS, throttle);
        let partitions =
            crate::replica::registry::tests::open(&MemDisk::new(), &MetadataImage::default()).await;
        partitions.apply(&image);
        let (partition, epoch) = (partitions.by_id(KEY.topic_id, KEY.partition).unwrap(), LeaderEpoch(0));
        for offset in [Offset(0), Offset(1)] {
            let mut batch = BatchBuilder::default().base_offset(offset).leader_epoch(batch_epoch);
            batch.push(NewRecord { value: Some(b"x"), ..NewRecord::default() });
            let records = Records::Bytes(batch.build().into_bytes());
            let fetched = FetchedRecords { offset, records, high_watermark: Offset(1), log_start: Offset(0) };
            partition.append_fetched(fetched, epoch).unwrap();
        }
        fetching.follow(KEY, partition.clone(), epoch, false);
        fetching.truncate(&partitions).await;
        assert_eq!(partition.log_end_offset(), kept);
        let position = partition.truncate_as_follower(epoch, TruncationTarget::ToHighWatermarkIfNoEpochs);
        assert_eq!(position.unwrap().log_end, kept);
    }
}
