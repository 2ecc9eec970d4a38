//! A cluster with a bucket, and its tiered topics.
//!
//! Each batch has ten records and becomes one segment and one chunk. The value of a record is its offset. *Old* records are past
//! the local retention when they are written. *Recent* records stay local for the whole test.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::LazyLock;

use anyhow::{Context as _, ensure};
use milena_client::admin::{ConfigChange, ConfigResource, OffsetSpec};
use milena_core::remote::Chunk;
use milena_protocol::messages::fetch::{FetchPartition, FetchTopic, PartitionData};
use milena_protocol::messages::{FetchRequest, ProduceRequest};
use milena_protocol::records::{BatchBuilder, NewRecord};
use milena_protocol::{PartitionIndex, ProducerEpoch, ProducerId, Records, Timestamp, TopicId};
use milena_tests::{Flavor, ObjectStorage, Role, TestCluster, client, eventually, now_ms, request};

use super::{PARTITION, TOPIC};
use crate::TIMEOUT;
use crate::mirror::data::only;
use crate::retried::retry;

const BATCH_RECORDS: i64 = 10;
const OLD_AGE_MS: i64 = 7_200_000;
/// A retention that releases only the old records.
pub(crate) const RETENTION_MS: &str = "3600000";
/// An id that the cluster does not assign during a test.
const PRODUCER: ProducerId = ProducerId(1_000_000);
/// The configuration of a tiered topic. An index of this size is always full, so each append rolls a segment.
pub(crate) const TIERED: [(&str, &str); 3] =
    [("remote.storage.enable", "true"), ("local.retention.ms", RETENTION_MS), ("segment.index.bytes", "12")];
const SETTINGS: [(&str, &str); 7] = [
    ("auto.create.topics.enable", "false"),
    ("log.retention.check.interval.ms", "100"),
    ("offsets.topic.num.partitions", "1"),
    ("transaction.state.log.num.partitions", "1"),
    ("share.coordinator.state.topic.num.partitions", "1"),
    ("group.share.heartbeat.interval.ms", "200"),
    ("group.share.min.heartbeat.interval.ms", "200"),
];

static START_MS: LazyLock<i64> = LazyLock::new(now_ms);

/// Returns the timestamp of the old record at `offset`.
pub(crate) fn old(offset: i64) -> Timestamp {
    Timestamp(recent(offset).0 - OLD_AGE_MS)
}

/// Returns the timestamp of the recent record at `offset`.
pub(crate) fn recent(offset: i64) -> Timestamp {
    Timestamp(*START_MS + offset)
}

pub(crate) fn has_records(data: &PartitionData) -> bool {
    matches!(&data.records, Some(Records::Bytes(bytes)) if !bytes.is_empty())
}

pub(crate) struct Tiered {
    pub(crate) cluster: TestCluster,
    // Declared last, so that it is dropped after the processes.
    pub(crate) storage: ObjectStorage,
}

impl Tiered {
    /// Starts combined nodes with a `file://` bucket.
    pub(crate) fn start(nodes: usize, settings: &[(&str, &str)]) -> Self {
        Self::start_with(ObjectStorage::directory().unwrap(), nodes, settings)
    }

    /// Starts combined nodes. By default, a partition has a replica on each.
    pub(crate) fn start_with(storage: ObjectStorage, nodes: usize, settings: &[(&str, &str)]) -> Self {
        let mut tiered = Self::prepare(storage, nodes, settings);
        tiered.start_all();
        tiered
    }

    /// Like `start_with`, but starts no node.
    pub(crate) fn prepare(storage: ObjectStorage, nodes: usize, settings: &[(&str, &str)]) -> Self {
        let replicas = nodes.to_string();
        let mut all = storage.settings();
        all.push(("default.replication.factor", replicas.as_str()));
        all.push(("offsets.topic.replication.factor", replicas.as_str()));
        all.extend_from_slice(&SETTINGS);
        all.extend_from_slice(settings);
        let cluster = TestCluster::prepare(&vec![(Role::Combined, Flavor::Milena); nodes], &all).unwrap();
        Self { cluster, storage }
    }

    /// Starts all nodes, and waits until they are ready.
    pub(crate) fn start_all(&mut self) {
        for id in (1..).take(self.cluster.nodes().len()) {
            self.cluster.launch_with(id, &self.storage.variables()).unwrap();
        }
        self.cluster.await_all();
    }

    /// Starts a stopped node with the current `storage`, and waits until it is ready.
    pub(crate) fn restart(&mut self, id: i32) {
        self.cluster.configure(id, &self.storage.keys()).unwrap();
        self.cluster.launch_with(id, &self.storage.variables()).unwrap();
        self.cluster.await_brokers(id, &[id]);
    }

    pub(crate) fn create(&self, name: &str, partitions: i32) -> TopicId {
        self.create_with(name, partitions, &TIERED)
    }

    pub(crate) fn create_with(&self, name: &str, partitions: i32, configs: &[(&str, &str)]) -> TopicId {
        let topics = [client::topic(name, partitions, None, configs)];
        retry("create a topic", async || only(self.cluster.admin().create_topics(&topics, false).await?))
    }

    /// Creates a topic with one partition whose records below `end` are only in the bucket.
    pub(crate) fn create_offloaded(&self, name: &str, end: i64) -> TopicId {
        let id = self.create(name, 1);
        self.append((name, 0), 0..end, old);
        self.await_remote((name, 0), 0..end);
        id
    }

    pub(crate) fn delete(&self, topic: &str) {
        retry("delete a topic", async || {
            only(self.cluster.admin().delete_topics(&[topic.to_owned()]).await?)
        });
    }

    pub(crate) fn alter(&self, topic: &str, configs: &[(&str, &str)]) {
        let configs =
            configs.iter().map(|(key, value)| ((*key).to_owned(), ConfigChange::Set((*value).to_owned())));
        let changes = [(ConfigResource::topic(topic), configs.collect())];
        retry("alter a topic", async || {
            only(self.cluster.admin().incremental_alter_configs(&changes, false).await?)
        });
    }

    /// Writes as an idempotent producer, and checks that the records get these offsets.
    pub(crate) fn append(
        &self,
        partition: (&str, i32),
        offsets: Range<i64>,
        timestamp: fn(i64) -> Timestamp,
    ) {
        for base in offsets.step_by(BATCH_RECORDS as usize) {
            let mut batch =
                BatchBuilder::default().producer(PRODUCER, ProducerEpoch(0), base.try_into().unwrap());
            for offset in base..base + BATCH_RECORDS {
                let (timestamp, value) = (timestamp(offset), offset.to_string());
                batch.push(NewRecord { timestamp, value: Some(value.as_bytes()), ..NewRecord::default() });
            }
            let records = batch.build().into_bytes();
            let request = ProduceRequest { timeout_ms: 10_000, ..request::produce(partition, -1, records) };
            let stored = retry("append a batch", async || {
                let response = self.cluster.leader(partition).context("no leader")?.send(9, &request)?;
                let result = &response.responses[0].partition_responses[0];
                ensure!(result.error_code == 0, "{result:?}");
                Ok(result.base_offset)
            });
            assert_eq!(stored, base);
        }
    }

    /// Waits until `remote` is the range from the log start to the local start on each running replica.
    pub(crate) fn await_remote(&self, partition: (&str, i32), remote: Range<i64>) {
        retry(&format!("see the remote offsets {remote:?} of {partition:?}"), async || {
            let metadata = self.cluster.leader(partition).context("no leader")?.metadata(&[partition.0])?;
            let described = metadata.topics[0].partitions.iter().find(|it| it.partition_index == partition.1);
            let replicas = described.context("no partition")?.replica_nodes.iter();
            for node in replicas.map(|id| self.cluster.node(*id)).filter(|node| node.process().is_some()) {
                let starts = (node.log_start(partition)?, node.local_start(partition)?);
                ensure!(starts == (Ok(remote.start), Ok(remote.end)), "node {} has {starts:?}", node.id());
            }
            Ok(())
        });
    }

    /// Waits until the chunks of a topic have exactly these base offsets.
    pub(crate) fn await_chunks(&self, topic: TopicId, bases: &[i64]) -> Vec<(Chunk, PathBuf)> {
        retry(&format!("see chunks at {bases:?}"), async || {
            let chunks = self.storage.chunks(topic)?;
            ensure!(chunks.iter().map(|(chunk, _)| chunk.base.0).eq(bases.iter().copied()), "{chunks:?}");
            Ok(chunks)
        })
    }

    /// Checks that a `read_committed` consumer from the log start gets exactly these records.
    #[track_caller]
    pub(crate) fn assert_reads(&self, partition: (&str, i32), offsets: Range<i64>) {
        let records = eventually("a complete read", TIMEOUT, || self.cluster.read_committed(partition).ok());
        let read: Vec<_> =
            records.into_iter().map(|record| (record.offset.0, record.value.unwrap())).collect();
        let expected: Vec<_> =
            offsets.map(|offset| (offset, bytes::Bytes::from(offset.to_string()))).collect();
        assert_eq!(read, expected);
    }

    /// Looks up an offset of [`PARTITION`].
    pub(crate) fn offset(&self, spec: OffsetSpec) -> i64 {
        let specs = [((TOPIC.to_owned(), PartitionIndex(0)), spec)].into();
        retry("list an offset", async || only(self.cluster.admin().list_offsets(&specs, false).await?))
            .offset
            .0
    }

    /// Sends one fetch for partitions of [`TOPIC`] to the leader of its first partition.
    pub(crate) fn fetch(&self, partitions: Range<i32>, fetch_offset: i64) -> Vec<PartitionData> {
        let partitions = partitions.map(|partition| FetchPartition {
            partition,
            fetch_offset,
            partition_max_bytes: 1 << 20,
            ..Default::default()
        });
        let topic =
            FetchTopic { topic: TOPIC.into(), partitions: partitions.collect(), ..Default::default() };
        let request = FetchRequest { min_bytes: 1, topics: vec![topic], ..Default::default() };
        self.cluster.node(self.leader()).send(12, &request).unwrap().responses.remove(0).partitions
    }

    /// Returns the leader of [`PARTITION`].
    pub(crate) fn leader(&self) -> i32 {
        eventually("a leader", TIMEOUT, || self.cluster.leader(PARTITION)).id()
    }
}
