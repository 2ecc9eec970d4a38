//! The broker of the model test: its partitions on two log directories, and a controller that owns the metadata.

use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use milena_core::metadata::directory::is_reserved;
use milena_core::metadata::{MetadataImage, PartitionImage};
use milena_protocol::messages::metadata_records::{
    ConfigRecord, MetadataRecord, PartitionChangeRecord, PartitionRecord, TopicRecord,
};
use milena_protocol::records::{RecordBatch, batches};
use milena_protocol::{NodeId, PartitionIndex, Uuid};
use milena_storage::{BrokerRun, Disk, MemDisk, PartitionKey, dir};

use super::disk;
use super::steps::Topic;
use crate::config::{Config, LiveProperties};
use crate::metrics::StorageMetrics;
use crate::quorum::Directory;
use crate::replica::partition::Partition;
use crate::replica::registry::Partitions;
use crate::replica::registry::tests::TOPIC;
use crate::replica::registry::tests::dirs::{DIR_PATHS, IDS};

pub(super) const THIS: NodeId = NodeId(1);
pub(super) const OTHER: NodeId = NodeId(2);
const INDEX: PartitionIndex = PartitionIndex(0);
const BROKER_EPOCH: i64 = 7;

/// By `is_backed_up` and `commits_appends`.
static CONFIGS: LazyLock<[[Config; 2]; 2]> = LazyLock::new(|| {
    [false, true].map(|is_backed_up| [false, true].map(|syncs| load_config(is_backed_up, syncs)))
});

fn load_config(is_backed_up: bool, syncs: bool) -> Config {
    let mut settings = vec![
        "num.recovery.threads.per.data.dir=1".to_owned(),
        format!("log.flush.single.replica.enable={syncs}"),
    ];
    // The partitions never open this URL.
    settings.extend(is_backed_up.then(|| "object.storage.url=file:///unused".to_owned()));
    let mut config = Config::load(None, &settings, std::iter::empty()).unwrap();
    config.log_dirs = DIR_PATHS.map(Into::into).to_vec();
    config.metadata_dir = DIR_PATHS[0].into();
    config
}

#[derive(Clone)]
pub(super) struct Node {
    pub(super) memory: MemDisk,
    /// `None` while the broker is down.
    pub(super) partitions: Option<Partitions>,
    topic: Topic,
    topics_created: u128,
    pub(super) image: MetadataImage,
    /// The directories that the broker reported since the test cleared this list.
    pub(super) reported: Vec<Uuid>,
}

/// A file of batches, read from the disk without the broker.
pub(super) struct SegmentFile {
    pub(super) path: PathBuf,
    pub(super) base: i64,
    pub(super) batches: Vec<RecordBatch>,
}

impl Node {
    pub(super) fn new(topic: Topic) -> Self {
        let (memory, image) = (MemDisk::new(), MetadataImage::default());
        DIR_PATHS.iter().for_each(|path| memory.create_dir_all(Path::new(path)).unwrap());
        let mut node =
            Self { memory, partitions: None, topic, topics_created: 0, image, reported: Vec::new() };
        assert!(node.start(false));
        node.recreate_topic();
        node
    }

    /// Starts the broker in the same way as `Broker::join`. Returns true on success.
    pub(super) fn start(&mut self, recreates_topic_during_recovery: bool) -> bool {
        self.partitions = None;
        let directory = |(path, id): (&str, Uuid)| Directory { path: path.into(), id: Some(id) };
        let directories: Vec<_> = DIR_PATHS.into_iter().zip(IDS).map(directory).collect();
        let config = &CONFIGS[usize::from(self.topic.is_backed_up)][usize::from(self.topic.commits_appends)];
        let (disk, live) = (disk::hooked(&self.memory), LiveProperties::new(config, &self.image));
        let opened = Partitions::examine_and_open(
            config,
            &directories,
            disk,
            &Default::default(),
            live,
            StorageMetrics::default(),
        );
        let recovered = opened.and_then(|partitions| {
            let run = BrokerRun { broker_epoch: BROKER_EPOCH, registers_as: None };
            partitions.0.dirs.mark_run(&*partitions.0.disk, run);
            partitions.0.recover(&self.image).map(|()| partitions)
        });
        if recreates_topic_during_recovery {
            self.recreate_topic();
        }
        self.partitions = recovered.ok();
        self.publish();
        self.partitions.is_some()
    }

    /// Returns whether the clean shutdown succeeded.
    pub(super) fn stop(&mut self) -> bool {
        self.partitions.take().unwrap().close_blocking(BROKER_EPOCH).is_ok()
    }

    pub(super) fn partitions(&self) -> Partitions {
        self.partitions.clone().unwrap()
    }

    pub(super) fn partition(&self) -> Option<Arc<Partition>> {
        self.partitions.as_ref()?.by_name(TOPIC, INDEX).ok()
    }

    pub(super) fn assigned(&self) -> &PartitionImage {
        self.image.partition(TOPIC, INDEX).unwrap()
    }

    pub(super) fn recreate_topic(&mut self) {
        self.topics_created += 1;
        let topic_id = Uuid::from_u128(self.topics_created << 64 | 1);
        self.image = MetadataImage::default();
        self.replay(TopicRecord { name: TOPIC.into(), topic_id }.into());
        let partition = PartitionRecord {
            topic_id,
            partition_id: 0,
            replicas: vec![THIS.0, OTHER.0],
            isr: vec![THIS.0],
            leader: THIS.0,
            leader_epoch: 0,
            directories: vec![IDS[0], Uuid::max()],
            ..PartitionRecord::default()
        };
        self.replay(partition.into());
        for (name, value) in configs(self.topic) {
            self.configure(name, &value);
        }
        if let Some(bytes) = self.topic.local_retention_bytes {
            self.configure("remote.storage.enable", "true");
            self.configure("local.retention.bytes", &bytes.to_string());
            if bytes % 2 == 1 {
                // Full chunks wait as long as local retention keeps their segments.
                self.configure("remote.copy.lag.ms", "-1");
            }
        }
        if self.topic.mirror_gap.is_some() {
            self.configure("mirror.name", "old");
            self.configure("mirror.state", "following");
        }
        self.publish();
    }

    /// Sets a key of the topic in the next image.
    pub(super) fn configure(&mut self, name: &str, value: &str) {
        let (resource_name, name, value) = (TOPIC.into(), name.into(), Some(value.into()));
        self.replay(ConfigRecord { resource_type: 2, resource_name, name, value }.into());
    }

    pub(super) fn elect(&mut self, leader: NodeId) {
        self.change(PartitionChangeRecord {
            leader: leader.0,
            isr: Some(vec![leader.0]),
            ..Default::default()
        });
    }

    /// Runs `work` while the other replica is in sync, so that the cleaner can remove tombstones. The leader does not learn of that.
    pub(super) fn in_sync<T>(partitions: &Partitions, work: impl FnOnce() -> T) -> T {
        let before = partitions.0.hosted.load().image.clone();
        let (mut image, topic_id) = (before.clone(), before.topic(TOPIC).unwrap().id.0);
        let change = PartitionChangeRecord {
            topic_id,
            partition_id: 0,
            isr: Some(vec![THIS.0, OTHER.0]),
            ..Default::default()
        };
        image.replay(image.next_offset(), &change.into()).unwrap();
        let set = |image| {
            let mut hosted = (**partitions.0.hosted.load()).clone();
            hosted.image = image;
            partitions.0.hosted.store(Arc::new(hosted));
        };
        set(image);
        (work(), set(before)).0
    }

    /// Handles the pending AssignReplicasToDirs reports. A replica that is in no online directory loses its leadership.
    pub(super) fn run_controller(&mut self) {
        let topic_id = self.image.topic(TOPIC).unwrap().id;
        while let Some(directory) = self.partitions().assignments().take_waiting().remove(&(topic_id, INDEX))
        {
            self.reported.push(directory);
            assert!(self.reported.len() < 1_000, "the broker never stops reporting directories");
            let mut change = PartitionChangeRecord {
                directories: Some(vec![directory, Uuid::max()]),
                ..Default::default()
            };
            if is_reserved(directory) {
                (change.leader, change.isr) = (OTHER.0, Some(vec![OTHER.0]));
            }
            self.change(change);
        }
    }

    fn change(&mut self, change: PartitionChangeRecord) {
        let topic_id = self.image.topic(TOPIC).unwrap().id.0;
        self.replay(PartitionChangeRecord { topic_id, partition_id: 0, ..change }.into());
        self.publish();
    }

    fn replay(&mut self, record: MetadataRecord) {
        self.image.replay(self.image.next_offset(), &record).unwrap();
    }

    pub(super) fn publish(&self) {
        if let Some(partitions) = &self.partitions {
            partitions.apply(&self.image);
        }
    }

    /// Returns the partition's offset in a checkpoint file of a log directory.
    pub(super) fn checkpoint(&self, log_dir: &Path, name: &str) -> i64 {
        let offsets = dir::read_offsets(&self.memory, log_dir, name).unwrap().unwrap_or_default();
        offsets.get(&PartitionKey { topic: TOPIC.to_owned(), index: INDEX }).map_or(0, |offset| offset.0)
    }

    /// Returns the partition's segments in a log directory, in order.
    pub(super) fn segments(&self, log_dir: &Path) -> Vec<SegmentFile> {
        let directory = log_dir.join(format!("{TOPIC}-0"));
        let mut entries = self.memory.list(&directory).unwrap();
        entries.sort();
        let segments = entries.iter().filter_map(|entry| {
            let (base, path) = (entry.name.strip_suffix(".log")?.parse().ok()?, directory.join(&entry.name));
            let batches = batches(self.memory.read(&path).unwrap().into()).map_while(Result::ok).collect();
            Some(SegmentFile { path, base, batches })
        });
        segments.collect()
    }
}

fn configs(topic: Topic) -> [(&'static str, String); 9] {
    const HOUR_MS: i64 = 3_600_000;
    let policy = match (topic.compact, topic.delete) {
        (true, true) => "compact,delete",
        (true, false) => "compact",
        (false, _) => "delete",
    };
    let either = |condition: bool, yes: i64, no: i64| if condition { yes } else { no }.to_string();
    [
        ("cleanup.policy", policy.to_owned()),
        ("internal.segment.bytes", topic.segment_bytes.to_string()),
        ("index.interval.bytes", "100".to_owned()),
        ("min.cleanable.dirty.ratio", "0".to_owned()),
        ("segment.ms", i64::MAX.to_string()),
        ("retention.bytes", topic.retention_bytes.map_or("-1".to_owned(), |bytes| bytes.to_string())),
        ("retention.ms", either(topic.has_retention_ms, HOUR_MS, -1)),
        ("delete.retention.ms", either(topic.drops_tombstones, 0, HOUR_MS)),
        ("file.delete.delay.ms", either(topic.removes_files_at_once, 0, HOUR_MS)),
    ]
}
