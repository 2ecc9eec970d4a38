//! Reads partitions that it is given, from the offsets that it is given.
//!
//! Each leader is asked for all of its partitions at once, and all leaders at the same time; what one of them returns is
//! not held up by the others. A partition whose leader is gone is asked for again after a moment. Control records, and with
//! `read_committed` those of aborted transactions, are passed over.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use milena_protocol::messages::FetchResponse;
use milena_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic, PartitionData};
use milena_protocol::records::Record;
use milena_protocol::{ErrorCode, LeaderEpoch, NodeId, Offset, PartitionIndex};
use tokio::time::{Instant, sleep_until};

use crate::admin::{OffsetSpec, TopicPartition};
use crate::retry::PAUSE;
use crate::topics::Topics;
use crate::{Admin, ClientError, Refused};

mod assignor;
pub(crate) mod batches;
pub mod group;
pub(crate) mod share;

/// The newest version that names topics instead of their ids.
pub(crate) const VERSION_MAX: i16 = 12;

/// Where to begin where the wanted offset does not exist, or there is none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reset {
    /// With the oldest record.
    Earliest,
    /// With the next record to come.
    Latest,
    /// Nowhere: that is an error.
    None,
}

/// How a consumer behaves; the defaults are those of Kafka's Java client.
#[derive(Debug, Clone)]
pub struct ConsumerOptions {
    /// Whether records of open and aborted transactions are left out.
    pub read_committed: bool,
    /// Where to begin without an offset.
    pub reset: Reset,
    /// Bytes that a leader returns at once, if a record is not larger.
    pub fetch_bytes_max: i32,
    /// Bytes of one partition among them.
    pub partition_bytes_max: i32,
    /// How long a leader waits for records.
    pub fetch_wait: Duration,
}

impl Default for ConsumerOptions {
    fn default() -> Self {
        Self {
            read_committed: false,
            reset: Reset::Latest,
            fetch_bytes_max: 50 * 1024 * 1024,
            partition_bytes_max: 1024 * 1024,
            fetch_wait: Duration::from_millis(500),
        }
    }
}

/// Where to read on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Position {
    /// With this offset.
    At(Offset),
    /// With the oldest record.
    Start,
    /// With the next record to come.
    End,
}

impl Position {
    /// `None` where there is no such position.
    fn of(reset: Reset) -> Option<Self> {
        match reset {
            Reset::Earliest => Some(Self::Start),
            Reset::Latest => Some(Self::End),
            Reset::None => None,
        }
    }
}

/// A record and where it is from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerRecord {
    /// Its topic.
    pub topic: ByteString,
    /// Its partition.
    pub partition: PartitionIndex,
    /// Epoch of the leader that appended it.
    pub leader_epoch: LeaderEpoch,
    /// Whether its timestamp is the time at which it was appended.
    pub is_append_time: bool,
    /// How often a share group has delivered it, this time included.
    pub delivery_count: Option<i16>,
    /// Its content.
    pub record: Record,
}

/// What a leader was asked, and said.
struct Fetched {
    leader: NodeId,
    asked: BTreeMap<TopicPartition, Offset>,
    result: Result<FetchResponse, ClientError>,
}

/// Reads partitions; see the module.
pub struct Consumer {
    admin: Arc<Admin>,
    topics: Topics,
    options: ConsumerOptions,
    positions: BTreeMap<TopicPartition, Position>,
    fetches: FuturesUnordered<BoxFuture<'static, Fetched>>,
    /// Leaders that have not answered yet.
    asked: BTreeSet<NodeId>,
    /// Nobody is asked before, after a failure.
    resume_at: Option<Instant>,
}

impl Consumer {
    /// A consumer for the cluster of `admin`, with nothing to read yet.
    pub fn new(admin: Arc<Admin>, options: ConsumerOptions) -> Self {
        Self {
            topics: Topics::new(admin.clone()),
            admin,
            options,
            positions: BTreeMap::new(),
            fetches: FuturesUnordered::new(),
            asked: BTreeSet::new(),
            resume_at: None,
        }
    }

    /// Reads these partitions from now on, and no others.
    pub fn assign(&mut self, positions: BTreeMap<TopicPartition, Position>) {
        self.positions = positions;
    }

    /// The partitions that are read, and where.
    pub fn positions(&self) -> &BTreeMap<TopicPartition, Position> {
        &self.positions
    }

    /// Reads a partition on from `offset`, if it is assigned.
    pub fn seek(&mut self, partition: TopicPartition, offset: Offset) {
        if let Some(position) = self.positions.get_mut(&partition) {
            *position = Position::At(offset);
        }
    }

    /// The offset of the next record of each partition, where that is settled.
    pub fn offsets(&self) -> BTreeMap<TopicPartition, Offset> {
        let settled = |(partition, position): (&TopicPartition, &Position)| match position {
            Position::At(offset) => Some((partition.clone(), *offset)),
            Position::Start | Position::End => None,
        };
        self.positions.iter().filter_map(settled).collect()
    }

    /// The next records, as soon as there are some; none after `patience`.
    ///
    /// # Errors
    /// What does not pass by itself, such as an offset that is gone where `reset` names no other.
    pub async fn poll(&mut self, patience: Duration) -> Result<Vec<ConsumerRecord>, ClientError> {
        let end = Instant::now() + patience;
        loop {
            if let Err(error) = self.ask().await {
                self.pass_over(error)?;
            }
            let retry_at = if self.fetches.is_empty() { Instant::now() + PAUSE } else { end };
            tokio::select! {
                Some(fetched) = self.fetches.next(), if !self.fetches.is_empty() => {
                    self.asked.remove(&fetched.leader);
                    let records = self.take(fetched)?;
                    if !records.is_empty() {
                        return Ok(records);
                    }
                }
                () = sleep_until(retry_at.min(end)) => {}
            }
            if Instant::now() >= end {
                return Ok(Vec::new());
            }
        }
    }

    /// Asks every leader that is not asked already for what it leads.
    async fn ask(&mut self) -> Result<(), ClientError> {
        if self.resume_at.is_some_and(|at| Instant::now() < at) {
            return Ok(());
        }
        self.resume_at = None;
        self.settle().await?;
        let mut by_leader: BTreeMap<NodeId, BTreeMap<TopicPartition, Offset>> = BTreeMap::new();
        for (partition, offset) in self.offsets() {
            match self.topics.leader(&partition.0, partition.1).await? {
                Some(leader) => drop(by_leader.entry(leader).or_default().insert(partition, offset)),
                None => self.rest(&partition.0),
            }
        }
        for (leader, asked) in by_leader {
            if !self.asked.insert(leader) {
                continue;
            }
            let (admin, request) = (self.admin.clone(), self.request(&asked));
            self.fetches.push(Box::pin(async move {
                let result = match admin.broker(leader).await {
                    Ok(connection) => connection.send_up_to(VERSION_MAX, &request).await,
                    Err(error) => Err(error),
                };
                Fetched { leader, asked, result }
            }));
        }
        Ok(())
    }

    /// Finds the offsets of what begins at the start or the end.
    async fn settle(&mut self) -> Result<(), ClientError> {
        let spec = |(partition, position): (&TopicPartition, &Position)| match position {
            Position::At(_) => None,
            Position::Start => Some((partition.clone(), OffsetSpec::Earliest)),
            Position::End => Some((partition.clone(), OffsetSpec::Latest)),
        };
        let wanted: BTreeMap<_, _> = self.positions.iter().filter_map(spec).collect();
        if wanted.is_empty() {
            return Ok(());
        }
        for (partition, found) in self.admin.list_offsets(&wanted, self.options.read_committed).await? {
            self.positions.insert(partition, Position::At(found?.offset));
        }
        Ok(())
    }

    fn request(&self, asked: &BTreeMap<TopicPartition, Offset>) -> FetchRequest {
        let mut topics: BTreeMap<&str, Vec<FetchPartition>> = BTreeMap::new();
        for ((topic, partition), offset) in asked {
            topics.entry(topic).or_default().push(FetchPartition {
                partition: partition.0,
                fetch_offset: offset.0,
                partition_max_bytes: self.options.partition_bytes_max,
                ..FetchPartition::default()
            });
        }
        let topics = topics.into_iter().map(|(name, partitions)| FetchTopic {
            topic: name.into(),
            partitions,
            ..FetchTopic::default()
        });
        FetchRequest {
            max_wait_ms: i32::try_from(self.options.fetch_wait.as_millis()).unwrap_or(i32::MAX),
            min_bytes: 1,
            max_bytes: self.options.fetch_bytes_max,
            isolation_level: i8::from(self.options.read_committed),
            topics: topics.collect(),
            ..FetchRequest::default()
        }
    }

    /// The records of an answer. What was sought or given up meanwhile is left out.
    fn take(&mut self, fetched: Fetched) -> Result<Vec<ConsumerRecord>, ClientError> {
        let response = match fetched.result.and_then(|response| {
            Refused::check(response.error_code, None)?;
            Ok(response)
        }) {
            Ok(response) => response,
            Err(error) => {
                fetched.asked.keys().for_each(|(topic, _)| self.topics.forget(topic));
                return self.pass_over(error).map(|()| Vec::new());
            }
        };
        let mut records = Vec::new();
        for topic in response.responses {
            for data in topic.partitions {
                let partition = (topic.topic.to_string(), PartitionIndex(data.partition_index));
                let position = fetched.asked.get(&partition).copied();
                let Some(offset) =
                    position.filter(|at| self.positions.get(&partition) == Some(&Position::At(*at)))
                else {
                    continue;
                };
                records.extend(self.take_partition(&topic.topic, partition, (offset, data))?);
            }
        }
        Ok(records)
    }

    fn take_partition(
        &mut self,
        topic: &ByteString,
        partition: TopicPartition,
        (offset, data): (Offset, PartitionData),
    ) -> Result<Vec<ConsumerRecord>, ClientError> {
        match ErrorCode::from(data.error_code) {
            ErrorCode::None => {}
            ErrorCode::OffsetOutOfRange => {
                let message = format!("offset {offset} of {topic}-{} does not exist", partition.1);
                let refused = Refused { code: ErrorCode::OffsetOutOfRange, message: Some(message) };
                let position = Position::of(self.options.reset).ok_or(refused)?;
                self.positions.insert(partition, position);
                return Ok(Vec::new());
            }
            code => {
                self.rest(topic);
                return self.pass_over(Refused { code, message: None }.into()).map(|()| Vec::new());
            }
        }
        let (next, records) = batches::read(data, offset, self.options.read_committed)?;
        self.positions.insert(partition.clone(), Position::At(next));
        let record = |(batch, record): (batches::Origin, Record)| ConsumerRecord {
            delivery_count: None,
            topic: topic.clone(),
            partition: partition.1,
            leader_epoch: batch.leader_epoch,
            is_append_time: batch.is_append_time,
            record,
        };
        Ok(records.into_iter().map(record).collect())
    }

    /// Asks for the leaders of `topic` anew, after a moment.
    fn rest(&mut self, topic: &str) {
        self.topics.forget(topic);
        self.resume_at = Some(Instant::now() + PAUSE);
    }

    fn pass_over(&mut self, error: ClientError) -> Result<(), ClientError> {
        self.resume_at = Some(Instant::now() + PAUSE);
        if error.may_pass() { Ok(()) } else { Err(error) }
    }
}
