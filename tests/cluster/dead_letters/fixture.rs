//! A share partition with a dead-letter topic, and a member that reads it. The group has the name of its source topic.

use std::collections::BTreeMap;
use std::net::TcpStream;
use std::ops::Range;

use milena_client::admin::{ConfigChange, ConfigResource, ResourceType};
use milena_protocol::messages::{
    ReadShareGroupStateRequest, ShareAcknowledgeRequest, ShareFetchRequest, WriteShareGroupStateRequest,
    alter_share_group_offsets, delete_groups, read_share_group_state, share_acknowledge, share_fetch,
    write_share_group_state,
};
use milena_protocol::records::{BatchBuilder, Compression, NewRecord};
use milena_protocol::{PartitionIndex, Timestamp, Uuid};
use milena_tests::{ReadRecord, TestCluster, eventually, frame, request};

use crate::TIMEOUT;
use crate::mirror::data::only;
use crate::retried::{retry, send};

/// Acknowledgement types.
pub(super) const GAP: i8 = 0;
pub(super) const ACCEPT: i8 = 1;
pub(super) const RELEASE: i8 = 2;
pub(super) const REJECT: i8 = 3;
/// Stored delivery states.
const ACKNOWLEDGED: i8 = 2;
pub(super) const ARCHIVING: i8 = 3;
const ARCHIVED: i8 = 4;

pub(super) const REJECTED: &str = "Offset rejected by client.";
pub(super) const EXHAUSTED: &str = "Offset delivery count exceeded the threshold.";
pub(super) const ENABLED: (&str, &str) = ("errors.deadletterqueue.group.enable", "true");
pub(super) const COPY: (&str, &str) = ("errors.deadletterqueue.copy.record.enable", "true");
pub(super) const TOPIC_NAME: &str = "errors.deadletterqueue.topic.name";
pub(super) const SOURCE_TIME: Timestamp = Timestamp(1_700_000_000_000);

/// Creates a topic whose partitions all have these replicas.
pub(super) fn create_topic(
    cluster: &TestCluster,
    name: &str,
    partitions: i32,
    replicas: &[i32],
    configs: &[(&str, &str)],
) {
    let assignments = vec![replicas; partitions as usize];
    let request = request::create_topics([request::assigned_topic(name, &assignments, configs)], 30_000);
    send(cluster, 7, &request, |response| response.topics[0].error_code);
}

/// Gives the group the dead-letter topic `dlq.GROUP`, unless `configs` names another one. The leader of a topic that is created
/// afterwards has this configuration.
pub(super) fn configure_group(cluster: &TestCluster, group: &str, configs: &[(&str, &str)]) {
    let mut all = BTreeMap::from([(TOPIC_NAME.to_owned(), ConfigChange::Set(format!("dlq.{group}")))]);
    all.extend(configs.iter().map(|&(key, value)| (key.to_owned(), ConfigChange::Set(value.to_owned()))));
    let changes = [(ConfigResource { kind: ResourceType::Group, name: group.to_owned() }, all)];
    retry("configure a group", async || {
        only(cluster.admin().incremental_alter_configs(&changes, false).await?)
    });
}

/// Returns the sum of a metric of node 1 over its labels, or `None` if it has no series.
pub(super) fn metric(cluster: &TestCluster, name: &str) -> Option<f64> {
    let (_, page) = eventually("the metrics", TIMEOUT, || cluster.node(1).page("/metrics").ok());
    let series = page.lines().filter(|line| line.starts_with(name));
    series.map(|line| line.rsplit_once(' ').unwrap().1.parse::<f64>().unwrap()).reduce(|a, b| a + b)
}

/// Reads a partition, sorted by headers and with all offsets set to 0, because the order of dead letters is not defined.
pub(super) fn read_letters(cluster: &TestCluster, partition: (&str, i32)) -> Vec<ReadRecord> {
    let records =
        eventually("a complete read", TIMEOUT, || cluster.leader(partition)?.read(partition).ok()?.ok());
    let mut letters = Vec::from_iter(records.into_iter().map(|record| ReadRecord { offset: 0, ..record }));
    letters.sort_by(|a, b| a.headers.cmp(&b.headers));
    letters
}

#[derive(Clone, Copy)]
pub(super) struct Source {
    pub(super) name: &'static str,
    pub(super) topic_id: Uuid,
    index: i32,
}

impl Source {
    /// Creates the group and both topics, each with one partition on node 1.
    pub(super) fn create(cluster: &TestCluster, name: &'static str, group_configs: &[(&str, &str)]) -> Self {
        create_topic(cluster, &format!("dlq.{name}"), 1, &[1], &[ENABLED]);
        Self::without_target(cluster, name, group_configs)
    }

    /// Like `create`, but does not create the dead-letter topic.
    pub(super) fn without_target(
        cluster: &TestCluster,
        name: &'static str,
        group_configs: &[(&str, &str)],
    ) -> Self {
        configure_group(cluster, name, group_configs);
        create_topic(cluster, name, 1, &[1], &[]);
        Self::open(cluster, name, 0)
    }

    /// Starts the group at offset 0 of an existing partition.
    pub(super) fn open(cluster: &TestCluster, name: &'static str, index: i32) -> Self {
        for node in cluster.nodes() {
            eventually("the topic on each node", TIMEOUT, || {
                node.metadata(&[name]).ok()?.topics.pop()?.partitions.pop()
            });
        }
        let starts = BTreeMap::from([((name.to_owned(), PartitionIndex(index)), 0)]);
        retry("set the start offset", async || {
            only(cluster.admin().alter_share_group_offsets(name, &starts).await?)
        });
        Self { name, index, topic_id: cluster.node(1).metadata(&[name]).unwrap().topics[0].topic_id }
    }

    /// Deletes the group and starts it again at offset 0. Unlike the admin client, this tries node 1 first.
    pub(super) fn recreate_group(self, cluster: &TestCluster) {
        let request = delete_groups::DeleteGroupsRequest { groups_names: vec![self.name.into()] };
        send(cluster, 2, &request, |response| response.results[0].error_code);
        let partitions = vec![alter_share_group_offsets::AlterShareGroupOffsetsRequestPartition {
            partition_index: self.index,
            start_offset: 0,
        }];
        let topics = vec![alter_share_group_offsets::AlterShareGroupOffsetsRequestTopic {
            topic_name: self.name.into(),
            partitions,
        }];
        let request =
            alter_share_group_offsets::AlterShareGroupOffsetsRequest { group_id: self.name.into(), topics };
        send(cluster, 0, &request, |response| response.error_code);
    }

    /// Stores the state ARCHIVING for the first records, with these delivery counts.
    pub(super) fn store_archiving(self, cluster: &TestCluster, deliveries: &[i16]) {
        let batches =
            (0..).zip(deliveries).map(|(offset, &delivery_count)| write_share_group_state::StateBatch {
                first_offset: offset,
                last_offset: offset,
                delivery_state: ARCHIVING,
                delivery_count,
            });
        let partitions = vec![write_share_group_state::PartitionData {
            partition: self.index,
            state_epoch: self.stored(cluster).state_epoch,
            delivery_complete_count: 0,
            state_batches: batches.collect(),
            ..Default::default()
        }];
        let topics = vec![write_share_group_state::WriteStateData { topic_id: self.topic_id, partitions }];
        let request = WriteShareGroupStateRequest { group_id: self.name.into(), topics };
        send(cluster, 1, &request, |response| response.results[0].partitions[0].error_code);
    }

    /// Appends one batch. The value of a record is its offset. Each record has a header, which its dead letter does not get.
    pub(super) fn append(self, cluster: &TestCluster, offsets: Range<i64>, compression: Compression) {
        let mut batch = BatchBuilder::default().compression(compression);
        for offset in offsets {
            batch.push(NewRecord {
                timestamp: SOURCE_TIME,
                key: Some(format!("key-{offset}").as_bytes()),
                value: Some(offset.to_string().as_bytes()),
                headers: &[("trace", None)],
            });
        }
        let request = request::produce((self.name, self.index), -1, batch.build().into_bytes());
        send(cluster, 9, &request, |response| response.responses[0].partition_responses[0].error_code);
    }

    /// Returns the dead letter that copies a record of `append`.
    pub(super) fn letter(self, offset: i64, deliveries: i16, message: &str) -> ReadRecord {
        let headers = [
            ("topic", self.name.to_owned()),
            ("partition", self.index.to_string()),
            ("offset", offset.to_string()),
            ("group", self.name.to_owned()),
            ("delivery.count", deliveries.to_string()),
            ("message", message.to_owned()),
        ];
        ReadRecord {
            offset: 0,
            key: Some(format!("key-{offset}")),
            value: Some(offset.to_string()),
            headers: headers.map(|(key, value)| (format!("__dlq.errors.{key}"), Some(value))).into(),
        }
    }

    /// Connects a member to the leader.
    pub(super) fn member(self, cluster: &TestCluster) -> Member {
        let stream = eventually("a running leader", TIMEOUT, || {
            let leader = cluster.leader((self.name, self.index)).filter(|node| node.process().is_some())?;
            frame::connect(&leader.bootstrap()).ok()
        });
        Member { source: self, stream, epoch: 0 }
    }

    /// Acquires and rejects the records below `end`, and closes the connection.
    pub(super) fn reject(self, cluster: &TestCluster, end: i64) {
        let mut member = self.member(cluster);
        member.acquire(0..end, 1);
        member.acknowledge(0..end, &[REJECT]);
    }

    /// Returns the state that the share coordinator has.
    pub(super) fn stored(self, cluster: &TestCluster) -> read_share_group_state::PartitionResult {
        let described = cluster.node(1).metadata(&[self.name]).unwrap().topics.remove(0).partitions;
        let leader_epoch = described.iter().find(|it| it.partition_index == self.index).unwrap().leader_epoch;
        let partitions = vec![read_share_group_state::PartitionData { partition: self.index, leader_epoch }];
        let topics = vec![read_share_group_state::ReadStateData { topic_id: self.topic_id, partitions }];
        let request = ReadShareGroupStateRequest { group_id: self.name.into(), topics };
        eventually("the stored state", TIMEOUT, || {
            let running = cluster.nodes().iter().filter(|node| node.process().is_some());
            running
                .filter_map(|node| node.send(0, &request).ok()?.results.pop()?.partitions.pop())
                .find(|state| state.error_code == 0)
        })
    }

    /// Returns the stored state of a record. A record below the start offset counts as archived.
    pub(super) fn state(self, cluster: &TestCluster, offset: i64) -> Option<i8> {
        let stored = self.stored(cluster);
        let batch =
            stored.state_batches.iter().find(|it| (it.first_offset..=it.last_offset).contains(&offset));
        if offset < stored.start_offset { Some(ARCHIVED) } else { batch.map(|it| it.delivery_state) }
    }

    /// Waits until the records below `end` are acknowledged or archived.
    pub(super) fn await_finished(self, cluster: &TestCluster, end: i64) {
        for offset in 0..end {
            eventually(&format!("a final state of offset {offset} of {}", self.name), TIMEOUT, || {
                self.state(cluster, offset).filter(|state| [ACKNOWLEDGED, ARCHIVED].contains(state))
            });
        }
    }

    /// Returns the dead letters that exist when the records below `end` are finished.
    pub(super) fn letters(self, cluster: &TestCluster, end: i64) -> Vec<ReadRecord> {
        self.await_finished(cluster, end);
        read_letters(cluster, (&format!("dlq.{}", self.name), 0))
    }
}

/// A share session. It ends when the member is dropped.
pub(super) struct Member {
    source: Source,
    stream: TcpStream,
    epoch: i32,
}

impl Member {
    fn next_epoch(&mut self) -> i32 {
        self.epoch += 1;
        self.epoch - 1
    }

    fn id(&self) -> String {
        format!("worker-{}", self.source.index)
    }

    /// Fetches until the last of `offsets` arrives. Checks that exactly these offsets were acquired, with this delivery count.
    #[track_caller]
    pub(super) fn acquire(&mut self, offsets: Range<i64>, deliveries: i16) {
        let mut acquired = BTreeMap::new();
        eventually(&format!("the offsets {offsets:?} of {}", self.source.name), TIMEOUT, || {
            for range in self.fetch() {
                acquired
                    .extend((range.first_offset..=range.last_offset).map(|at| (at, range.delivery_count)));
            }
            acquired.contains_key(&(offsets.end - 1)).then_some(())
        });
        assert_eq!(acquired, BTreeMap::from_iter(offsets.map(|offset| (offset, deliveries))));
    }

    /// Closes the session and waits for the response.
    pub(super) fn close(mut self) {
        self.epoch = -1;
        self.fetch();
    }

    fn fetch(&mut self) -> Vec<share_fetch::AcquiredRecords> {
        let partitions =
            vec![share_fetch::FetchPartition { partition_index: self.source.index, ..Default::default() }];
        let request = ShareFetchRequest {
            group_id: Some(self.source.name.into()),
            member_id: Some(self.id().into()),
            share_session_epoch: self.next_epoch(),
            max_wait_ms: 300,
            min_bytes: 1,
            max_records: 500,
            batch_size: 500,
            topics: vec![share_fetch::FetchTopic { topic_id: self.source.topic_id, partitions }],
            ..Default::default()
        };
        let response = frame::exchange(&mut self.stream, 2, &request).unwrap();
        assert_eq!(response.error_code, 0, "{response:?}");
        let partitions = response.responses.into_iter().flat_map(|topic| topic.partitions);
        partitions.flat_map(|partition| partition.acquired_records).collect()
    }

    /// `types` has one type for all offsets, or one for each.
    #[track_caller]
    pub(super) fn acknowledge(&mut self, offsets: Range<i64>, types: &[i8]) {
        let batch = share_acknowledge::AcknowledgementBatch {
            first_offset: offsets.start,
            last_offset: offsets.end - 1,
            acknowledge_types: types.into(),
        };
        let partitions = vec![share_acknowledge::AcknowledgePartition {
            partition_index: self.source.index,
            acknowledgement_batches: vec![batch],
        }];
        let request = ShareAcknowledgeRequest {
            group_id: Some(self.source.name.into()),
            member_id: Some(self.id().into()),
            share_session_epoch: self.next_epoch(),
            is_renew_ack: false,
            topics: vec![share_acknowledge::AcknowledgeTopic { topic_id: self.source.topic_id, partitions }],
        };
        let response = frame::exchange(&mut self.stream, 2, &request).unwrap();
        assert!(
            response.error_code == 0 && response.responses[0].partitions[0].error_code == 0,
            "{response:?}"
        );
    }
}
