//! A share group consumer (KIP-932) that reads one topic. It sends heartbeats during `poll` and `renew`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use futures::future::join_all;
use milena_protocol::messages::share_acknowledge::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
};
use milena_protocol::messages::share_fetch::{FetchPartition, FetchTopic, ForgottenTopic, PartitionData};
use milena_protocol::messages::{
    ShareAcknowledgeRequest, ShareFetchRequest, ShareGroupHeartbeatRequest, fetch,
};
use milena_protocol::{ErrorCode, NodeId, Offset, PartitionIndex, Uuid};
use tokio::time::{Instant, sleep};

use super::{ConsumerRecord, batches};
use crate::admin::BrokerConnections;
use crate::topics::LeaderCache;
use crate::{Admin, ClientError, Refused};

/// How long a leader waits for records. Also the pause after a poll that failed or found no leader.
const WAIT: Duration = Duration::from_millis(200);
/// The epoch value that leaves a group or closes a share session.
const LAST_EPOCH: i32 = -1;
/// The acquire mode in which `max_records` is a strict limit.
const RECORD_LIMIT: i8 = 1;
/// The acknowledgement type that restarts the lock of a record (KIP-1222).
const RENEW: i8 = 4;

/// How a consumer acknowledges a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AcknowledgeType {
    /// The record was processed.
    Accept = 1,
    /// The record should be delivered again.
    Release = 2,
    /// The record cannot be processed and should not be delivered again.
    Reject = 3,
}

/// The records of one partition that the member has acquired.
#[derive(Debug)]
pub struct Acquired {
    /// The records, in offset order.
    pub records: Vec<ConsumerRecord>,
    leader: NodeId,
    partition: i32,
    /// Acquired offsets whose records were removed by compaction.
    gaps: Vec<AcknowledgementBatch>,
}

#[derive(Debug, Default)]
struct Session {
    epoch: i32,
    partitions: Vec<i32>,
}

impl Session {
    fn next_epoch(&mut self) -> i32 {
        let next = self.epoch.checked_add(1).unwrap_or(1);
        std::mem::replace(&mut self.epoch, next)
    }
}

/// A member of a share group that reads one topic.
pub struct ShareConsumer {
    admin: Arc<Admin>,
    connections: BrokerConnections,
    topics: LeaderCache,
    topic: ByteString,
    /// The next heartbeat request to send.
    membership: ShareGroupHeartbeatRequest,
    heartbeat_at: Instant,
    topic_id: Uuid,
    assigned: Vec<i32>,
    sessions: BTreeMap<NodeId, Session>,
}

impl ShareConsumer {
    /// Creates the consumer. `member` is the member id and should be random.
    pub fn new(admin: Arc<Admin>, group: &str, member: Uuid, topic: &str) -> Self {
        let membership = ShareGroupHeartbeatRequest {
            group_id: group.into(),
            member_id: milena_protocol::ids::base64(member).into(),
            subscribed_topic_names: Some(vec![topic.into()]),
            ..Default::default()
        };
        Self {
            topics: LeaderCache::new(admin.clone()),
            admin,
            connections: BrokerConnections::default(),
            topic: topic.into(),
            membership,
            heartbeat_at: Instant::now(),
            topic_id: Uuid::nil(),
            assigned: Vec::new(),
            sessions: BTreeMap::new(),
        }
    }

    /// Fetches up to `records_max` records from each leader. A fetch that fails with a retriable error returns no records.
    pub async fn poll(&mut self, records_max: i32) -> Result<Vec<Acquired>, ClientError> {
        let requests = ignore_retriable(self.build_fetches(records_max).await)?.unwrap_or_default();
        let Self { admin, connections, .. } = &*self;
        let sent = requests.iter().map(|(leader, request)| async move {
            admin.reuse_or_connect(connections, *leader).await?.send(request).await
        });
        let (mut acquired, mut has_failed) = (Vec::new(), requests.is_empty());
        for (&leader, response) in requests.keys().zip(join_all(sent).await) {
            let checked = response
                .and_then(|it| Ok(Refused::check(it.error_code, it.error_message.as_ref()).map(|()| it)?));
            let Some(response) = ignore_retriable(checked)? else {
                self.sessions.remove(&leader);
                has_failed = true;
                continue;
            };
            for data in response.responses.into_iter().flat_map(|topic| topic.partitions) {
                let read = ignore_retriable(self.read(leader, data))?;
                has_failed |= read.is_none();
                acquired.extend(read.filter(|it| it.records.len() + it.gaps.len() > 0));
            }
        }
        if has_failed {
            self.topics.invalidate(&self.topic);
            sleep(WAIT).await;
        }
        Ok(acquired)
    }

    async fn build_fetches(
        &mut self,
        max_records: i32,
    ) -> Result<BTreeMap<NodeId, ShareFetchRequest>, ClientError> {
        if Instant::now() >= self.heartbeat_at {
            self.heartbeat().await?;
        }
        let mut by_leader: BTreeMap<NodeId, Vec<i32>> = BTreeMap::new();
        for &index in &self.assigned {
            match self.topics.leader(&self.topic, PartitionIndex(index)).await? {
                Some(leader) => by_leader.entry(leader).or_default().push(index),
                None => self.topics.invalidate(&self.topic),
            }
        }
        let requests = by_leader.into_iter().map(|(leader, indexes)| {
            let (session, topic_id) = (self.sessions.entry(leader).or_default(), self.topic_id);
            let mut removed = std::mem::replace(&mut session.partitions, indexes.clone());
            removed.retain(|index| !indexes.contains(index));
            let partitions = indexes
                .into_iter()
                .map(|partition_index| FetchPartition { partition_index, ..Default::default() });
            let request = ShareFetchRequest {
                group_id: Some(self.membership.group_id.clone()),
                member_id: Some(self.membership.member_id.clone()),
                share_session_epoch: session.next_epoch(),
                max_wait_ms: i32::try_from(WAIT.as_millis()).expect("WAIT is below one second"),
                min_bytes: 1,
                max_records,
                batch_size: max_records,
                share_acquire_mode: RECORD_LIMIT,
                topics: vec![FetchTopic { topic_id, partitions: partitions.collect() }],
                forgotten_topics_data: vec![ForgottenTopic { topic_id, partitions: removed }],
                ..Default::default()
            };
            (leader, request)
        });
        Ok(requests.collect())
    }

    async fn heartbeat(&mut self) -> Result<(), ClientError> {
        let response =
            self.admin.coordinator_of(&self.membership.group_id).await?.send(&self.membership).await?;
        if matches!(response.error_code.into(), ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch) {
            self.membership.member_epoch = 0;
            return Ok(());
        }
        Refused::check(response.error_code, response.error_message.as_ref())?;
        self.membership.member_epoch = response.member_epoch;
        self.heartbeat_at =
            Instant::now() + Duration::from_millis(response.heartbeat_interval_ms.unsigned_abs().into());
        if let Some(mut assignment) = response.assignment {
            let topic = assignment.topic_partitions.pop().unwrap_or_default();
            if topic.topic_id != self.topic_id {
                self.sessions.clear();
            }
            (self.topic_id, self.assigned) = (topic.topic_id, topic.partitions);
        }
        Ok(())
    }

    fn read(&self, leader: NodeId, data: PartitionData) -> Result<Acquired, ClientError> {
        Refused::check(data.error_code, data.error_message.as_ref())?;
        let fetched = fetch::PartitionData { records: Some(data.records), ..Default::default() };
        let mut all = batches::read(fetched, Offset::ZERO, false)?.1.into_iter().peekable();
        let (mut records, mut gaps) = (Vec::new(), Vec::new());
        for range in data.acquired_records {
            let mut next = range.first_offset;
            while let Some((origin, record)) = all.next_if(|(_, record)| record.offset.0 <= range.last_offset)
            {
                if record.offset.0 >= next {
                    gaps.push(acknowledgement(next, record.offset.0.saturating_sub(1), 0));
                    next = record.offset.0.saturating_add(1);
                    records.push(ConsumerRecord {
                        topic: self.topic.clone(),
                        partition: PartitionIndex(data.partition_index),
                        leader_epoch: origin.leader_epoch,
                        is_append_time: origin.is_append_time,
                        delivery_count: Some(range.delivery_count),
                        record,
                    });
                }
            }
            gaps.push(acknowledgement(next, range.last_offset, 0));
        }
        gaps.retain(|gap| gap.first_offset <= gap.last_offset);
        Ok(Acquired { records, leader, partition: data.partition_index, gaps })
    }

    /// Acknowledges the first records of `acquired`, one record per entry of `types`. If the call fails, those records may be
    /// delivered again.
    pub async fn acknowledge(
        &mut self,
        acquired: &Acquired,
        types: &[AcknowledgeType],
    ) -> Result<(), ClientError> {
        let offsets = acquired.records.iter().map(|it| it.record.offset.0);
        let mut batches: Vec<_> =
            offsets.zip(types).map(|(at, kind)| acknowledgement(at, at, *kind as i8)).collect();
        batches.extend(acquired.gaps.iter().cloned());
        self.send_batches(acquired, batches).await
    }

    /// Restarts the locks of `acquired`, and sends a heartbeat if one is due. Call it regularly while records that are not
    /// acknowledged take long to process.
    pub async fn renew(&mut self, acquired: &Acquired) -> Result<(), ClientError> {
        if Instant::now() >= self.heartbeat_at {
            ignore_retriable(self.heartbeat().await)?;
        }
        let offsets = acquired.records.iter().map(|it| it.record.offset.0);
        let mut batches: Vec<_> = offsets.map(|at| acknowledgement(at, at, RENEW)).collect();
        batches.extend(
            acquired.gaps.iter().map(|gap| acknowledgement(gap.first_offset, gap.last_offset, RENEW)),
        );
        self.send_batches(acquired, batches).await
    }

    async fn send_batches(
        &mut self,
        acquired: &Acquired,
        mut batches: Vec<AcknowledgementBatch>,
    ) -> Result<(), ClientError> {
        batches.sort_by_key(|batch| batch.first_offset);
        let partitions = vec![AcknowledgePartition {
            partition_index: acquired.partition,
            acknowledgement_batches: batches,
        }];
        let session = self.sessions.get_mut(&acquired.leader);
        let epoch =
            session.ok_or(Refused { code: ErrorCode::ShareSessionNotFound, message: None })?.next_epoch();
        self.send(acquired.leader, epoch, vec![AcknowledgeTopic { topic_id: self.topic_id, partitions }])
            .await
    }

    async fn send(
        &self,
        leader: NodeId,
        share_session_epoch: i32,
        topics: Vec<AcknowledgeTopic>,
    ) -> Result<(), ClientError> {
        let (group_id, member_id) =
            (Some(self.membership.group_id.clone()), Some(self.membership.member_id.clone()));
        let is_renew_ack = topics
            .iter()
            .flat_map(|topic| &topic.partitions)
            .flat_map(|partition| &partition.acknowledgement_batches)
            .any(|batch| batch.acknowledge_types.contains(&RENEW));
        let request =
            ShareAcknowledgeRequest { group_id, member_id, share_session_epoch, is_renew_ack, topics };
        let response = self.admin.reuse_or_connect(&self.connections, leader).await?.send(&request).await?;
        Refused::check(response.error_code, response.error_message.as_ref())?;
        let mut results = response.responses.iter().flat_map(|topic| &topic.partitions);
        Ok(results.try_for_each(|it| Refused::check(it.error_code, it.error_message.as_ref()))?)
    }

    /// Releases the records that are not acknowledged, and leaves the group.
    pub async fn close(mut self) -> Result<(), ClientError> {
        for leader in self.sessions.keys() {
            ignore_retriable(self.send(*leader, LAST_EPOCH, Vec::new()).await)?;
        }
        if std::mem::replace(&mut self.membership.member_epoch, LAST_EPOCH) > 0 {
            ignore_retriable(self.heartbeat().await)?;
        }
        Ok(())
    }
}

fn acknowledgement(first_offset: i64, last_offset: i64, kind: i8) -> AcknowledgementBatch {
    AcknowledgementBatch { first_offset, last_offset, acknowledge_types: vec![kind] }
}

/// Maps a retriable error to `Ok(None)`.
fn ignore_retriable<T>(result: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match result {
        Err(error) if error.may_pass() => Ok(None),
        result => result.map(Some),
    }
}
