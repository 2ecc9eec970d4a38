//! The simulated clients: pipelining idempotent producers, a consumer and an admin client.
//!
//! They use the same client library as the brokers, run on separate hosts, and record the responses in the [`History`].
//! A producer retries a batch until it is acknowledged, like a client with default settings.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures::future::join_all;
use milena_client::admin::NewTopic;
use milena_client::{Admin, ClientError, Connection, Options};
use milena_protocol::messages::elect_leaders::TopicPartitions;
use milena_protocol::messages::fetch::{FetchPartition, FetchTopic};
use milena_protocol::messages::produce::{PartitionProduceData, TopicProduceData};
use milena_protocol::messages::{ElectLeadersRequest, FetchRequest, InitProducerIdRequest, ProduceRequest};
use milena_protocol::records::{BatchBuilder, BatchHeader, NewRecord, batches};
use milena_protocol::{
    ErrorCode, NodeId, PartitionIndex, ProducerEpoch, ProducerId, Records, Timestamp, TopicId,
};
use milena_sim_runtime::Random;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::counters::count;
use crate::disk::{Value, values};
use crate::history::{History, PartitionName};

/// Maximum number of unacknowledged batches per producer.
const WINDOW: usize = 3;
const RECORDS_PER_BATCH_MAX: u64 = 4;
const PADDING_MAX: u64 = 300;
/// Maximum partition count of a topic that the admin client creates.
const PARTITIONS_MAX: u64 = 6;
/// The name prefix of those topics.
pub(crate) const EXTRA_PREFIX: &str = "extra-";
/// Election types of ElectLeaders.
const PREFERRED: i8 = 0;
pub(crate) const UNCLEAN: i8 = 1;
const RETRY_PAUSE: Duration = Duration::from_millis(60);
/// How often a producer's oldest batch may get a sequence error. Its predecessor is acknowledged, so it must be in the log.
const OUT_OF_ORDER_MAX: u32 = 100;

/// The state that all clients share.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    pub(crate) bootstrap: Vec<String>,
    pub(crate) history: History,
    pub(crate) stop: CancellationToken,
    pub(crate) seed: u64,
    /// The `acks` of producers. One of the deliberate bugs sets it to 1 while the checks still assume `acks=all`.
    pub(crate) acks: i16,
}

impl Client {
    fn options(name: &'static str) -> Options {
        Options {
            client_id: name.into(),
            connect_timeout: Duration::from_millis(700),
            request_timeout: Duration::from_secs(4),
            ..Options::default()
        }
    }

    pub(crate) fn admin(&self, name: &'static str) -> Admin {
        let mut bootstrap = self.bootstrap.clone();
        let first = Random::new(self.seed).below(bootstrap.len() as u64);
        bootstrap.rotate_left(usize::try_from(first).unwrap_or(0));
        Admin::new(bootstrap, Self::options(name))
    }

    /// Returns a name for a transaction of `owner` that is unique in all clusters.
    pub(crate) fn transaction_name(&self, owner: &str, number: usize) -> String {
        format!("{owner}#{number}@{}", self.bootstrap[0])
    }

    /// Connects to `address`, regardless of which node listens there.
    pub(crate) async fn connect(&self, address: &str) -> Option<Connection> {
        Connection::dial(address, Self::options("dialler")).await.ok()
    }
}

/// Returns the topic ID and the leader of a partition.
async fn leader_of(
    admin: &Admin,
    (topic, index): &PartitionName,
) -> Result<Option<(TopicId, NodeId)>, ClientError> {
    let described = admin.describe_topics(std::slice::from_ref(topic)).await?;
    let Some(Ok(described)) = described.get(topic) else { return Ok(None) };
    let partition = described.partitions.iter().find(|partition| partition.index == PartitionIndex(*index));
    Ok(partition.and_then(|partition| partition.leader).map(|leader| (described.id, leader)))
}

pub(crate) async fn connection_to_leader(
    admin: &Admin,
    place: &PartitionName,
) -> Option<(TopicId, Connection)> {
    let (topic, leader) = leader_of(admin, place).await.ok()??;
    Some((topic, admin.broker(leader).await.ok()?))
}

/// A batch that is not acknowledged yet.
#[derive(Debug, Clone)]
struct Batch {
    first: u32,
    count: u32,
    is_done: bool,
    padding: usize,
}

/// One producer that writes to one partition.
pub(crate) struct IdempotentProducer {
    client: Client,
    lane: u32,
    place: PartitionName,
    admin: Admin,
    random: Random,
    producer: ProducerId,
    waiting: VecDeque<Batch>,
    next: u32,
    sequence_errors: u32,
    /// True if the first batch went to a broker that did not lead.
    has_missed_leader: bool,
    pub(crate) padding_max: u64,
}

impl IdempotentProducer {
    pub(crate) fn new(client: Client, lane: u32, place: PartitionName) -> Self {
        let random = Random::new(client.seed ^ u64::from(lane) << 32);
        let admin = client.admin("producer");
        let producer = ProducerId(-1);
        Self {
            client,
            lane,
            place,
            admin,
            random,
            producer,
            waiting: VecDeque::new(),
            next: 0,
            sequence_errors: 0,
            has_missed_leader: false,
            padding_max: PADDING_MAX,
        }
    }

    /// Produces until the stop token is cancelled and all batches are acknowledged.
    pub(crate) async fn run(mut self) {
        self.await_producer_id().await;
        loop {
            if self.client.stop.is_cancelled() && self.waiting.is_empty() {
                return;
            }
            self.fill();
            if self.send().await.is_none() {
                sleep(RETRY_PAUSE).await;
            }
            sleep(Duration::from_millis(self.random.between(1, 150))).await;
        }
    }

    /// Like [`Self::run`], but the first batch has the producer id and the sequence numbers of `copied`, which another cluster
    /// has stored.
    pub(crate) async fn run_colliding(mut self, copied: Option<BatchHeader>) {
        let (first, count) =
            copied.map_or((0, 1), |it| (it.base_sequence.cast_unsigned(), it.count.cast_unsigned()));
        self.producer = copied.map_or(ProducerId(0), |it| it.producer_id);
        self.run_from(first, count).await;
    }

    /// Like [`Self::run`], but the first batch has `count` records from the sequence number `first` on. That batch is sent alone,
    /// because a broker accepts any first sequence number from an unknown producer.
    pub(crate) async fn run_from(mut self, first: u32, count: u32) {
        self.await_producer_id().await;
        self.next = first + count;
        self.waiting.push_back(Batch { first, count, is_done: false, padding: 0 });
        self.client.history.sends(self.lane, self.next);
        while self.send().await.is_none() {
            sleep(RETRY_PAUSE).await;
        }
        self.run().await;
    }

    async fn await_producer_id(&mut self) {
        while self.producer.0 < 0 {
            if self.init_producer_id().await.is_none() {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    async fn init_producer_id(&mut self) -> Option<()> {
        let request = InitProducerIdRequest { transactional_id: None, ..Default::default() };
        let response = self.admin.connection().await.ok()?.send(&request).await.ok()?;
        self.producer = ProducerId(if response.error_code == 0 { response.producer_id } else { -1 });
        Some(())
    }

    fn fill(&mut self) {
        while self.waiting.len() < WINDOW && !self.client.stop.is_cancelled() {
            let count = u32::try_from(self.random.between(1, RECORDS_PER_BATCH_MAX)).unwrap_or(1);
            let padding = usize::try_from(self.random.below(self.padding_max)).unwrap_or(0);
            self.waiting.push_back(Batch { first: self.next, count, is_done: false, padding });
            self.next += count;
            if self.random.one_in(2) {
                break;
            }
        }
        self.client.history.sends(self.lane, self.next);
    }

    /// Sends all unacknowledged batches in order, without waiting for responses in between.
    async fn send(&mut self) -> Option<()> {
        let (topic, connection) = connection_to_leader(&self.admin, &self.place).await?;
        let open: Vec<usize> = (0..self.waiting.len()).filter(|at| !self.waiting[*at].is_done).collect();
        let requests: Vec<_> = open.iter().map(|at| self.request(topic, &self.waiting[*at])).collect();
        let responses = join_all(requests.iter().map(|request| connection.send(request))).await;
        let mut is_rejected = false;
        for ((at, request), response) in open.into_iter().zip(&requests).zip(responses) {
            let partition = response.ok().and_then(|response| response.responses.into_iter().next());
            let partition = partition.and_then(|topic| topic.partition_responses.into_iter().next());
            let Some(partition) = partition else {
                is_rejected = true;
                continue;
            };
            if partition.error_code == 0 {
                self.client
                    .history
                    .check_writes(|writes| writes.produced(topic, request, partition.base_offset, None));
            }
            is_rejected |=
                !self.handle_response(at, ErrorCode::from(partition.error_code), partition.base_offset);
        }
        while self.waiting.pop_front_if(|batch| batch.is_done).is_some() {
            self.sequence_errors = 0;
        }
        (!is_rejected).then_some(())
    }

    /// Handles the response for the batch at index `at`. Returns whether the batch is acknowledged.
    fn handle_response(&mut self, at: usize, code: ErrorCode, base_offset: i64) -> bool {
        match code {
            ErrorCode::None | ErrorCode::DuplicateSequenceNumber => {
                let batch = &mut self.waiting[at];
                batch.is_done = true;
                for n in 0..batch.count {
                    let value = Value { lane: self.lane, number: batch.first + n };
                    let offset = (base_offset >= 0).then(|| base_offset + i64::from(n));
                    self.client.history.acknowledged(&self.place, value, offset);
                }
                true
            }
            ErrorCode::NotLeaderOrFollower
            | ErrorCode::UnknownTopicId
            | ErrorCode::UnknownTopicOrPartition => {
                self.has_missed_leader |= self.waiting[at].first == 0;
                false
            }
            // The broker began to lead between two requests. As Kafka does, it accepted the second batch of an unknown producer,
            // so the first one fails for good. It was never acknowledged.
            ErrorCode::OutOfOrderSequenceNumber
                if self.has_missed_leader && self.is_before_first_accepted(at) =>
            {
                self.waiting[at].is_done = true;
                false
            }
            ErrorCode::OutOfOrderSequenceNumber | ErrorCode::UnknownProducerId if at == 0 => {
                self.sequence_errors += 1;
                if self.sequence_errors == OUT_OF_ORDER_MAX {
                    let batch = &self.waiting[0];
                    let what =
                        format!("{:?} rejects {batch:?} of producer {}: {code:?}", self.place, self.lane);
                    self.client.history.violated(what);
                }
                false
            }
            _ => false,
        }
    }

    fn is_before_first_accepted(&self, at: usize) -> bool {
        self.waiting[0].first == 0 && self.waiting.iter().skip(at).any(|it| it.is_done)
    }

    fn request(&self, topic: TopicId, batch: &Batch) -> ProduceRequest {
        let sequence = i32::try_from(batch.first).unwrap_or(0);
        let mut builder = BatchBuilder::default().producer(self.producer, ProducerEpoch(0), sequence);
        for number in batch.first..batch.first + batch.count {
            let value = Value { lane: self.lane, number }.to_bytes(batch.padding);
            builder.push(NewRecord { timestamp: Timestamp(0), value: Some(&value), ..NewRecord::default() });
        }
        let records = Records::Bytes(builder.build().bytes().clone());
        let partition_data = vec![PartitionProduceData { index: self.place.1, records: Some(records) }];
        let topic_data =
            vec![TopicProduceData { name: self.place.0.as_str().into(), topic_id: topic.0, partition_data }];
        ProduceRequest { transactional_id: None, acks: self.client.acks, timeout_ms: 2_000, topic_data }
    }
}

/// Consumes the partitions from offset 0 until the stop token is cancelled.
pub(crate) async fn consume(client: Client, places: Vec<PartitionName>) {
    let admin = client.admin("consumer");
    let mut positions: BTreeMap<PartitionName, i64> = places.into_iter().map(|place| (place, 0)).collect();
    while !client.stop.is_cancelled() {
        for (place, position) in &mut positions {
            if read(&client, &admin, place, position).await.is_none() {
                sleep(RETRY_PAUSE).await;
            }
        }
        sleep(Duration::from_millis(100)).await;
    }
}

async fn read(client: &Client, admin: &Admin, place: &PartitionName, position: &mut i64) -> Option<()> {
    let (topic, connection) = connection_to_leader(admin, place).await?;
    let partition = FetchPartition {
        partition: place.1,
        current_leader_epoch: -1,
        fetch_offset: *position,
        partition_max_bytes: 64 * 1024,
        ..Default::default()
    };
    let topics =
        vec![FetchTopic { topic: place.0.as_str().into(), topic_id: topic.0, partitions: vec![partition] }];
    let request = FetchRequest { max_wait_ms: 100, min_bytes: 1, topics, ..Default::default() };
    let response = connection.send(&request).await.ok()?;
    let partition = response.responses.into_iter().next()?.partitions.into_iter().next()?;
    let code = ErrorCode::from(partition.error_code);
    let Some(Records::Bytes(records)) = partition.records.filter(|_| code == ErrorCode::None) else {
        if code == ErrorCode::OffsetOutOfRange {
            count("reads out of range", 1);
        }
        return (code == ErrorCode::None).then_some(());
    };
    let whole: Vec<_> = batches(records).map_while(Result::ok).collect();
    for (offset, value) in values(&whole).filter(|(offset, _)| *offset >= *position).collect::<Vec<_>>() {
        if offset != *position {
            client.history.violated(format!("{place:?} skips from offset {position} to {offset}"));
        }
        client.history.read(place, offset, value);
        *position = offset + 1;
    }
    Some(())
}

/// Makes random metadata changes until the stop token is cancelled. Then requests unclean elections for topics with one
/// replica until `end` is cancelled.
pub(crate) async fn administrate(
    client: Client,
    end: CancellationToken,
    nodes: usize,
    places: Vec<PartitionName>,
) {
    let admin = client.admin("admin");
    let mut random = Random::new(client.seed ^ 0xad);
    let mut created: Vec<String> = Vec::new();
    // A partition whose only replica lost its disk needs an unclean election to restart with an empty log.
    let mut singles: Vec<String> = Vec::new();
    while !client.stop.is_cancelled() {
        sleep(Duration::from_millis(random.between(100, 1_500))).await;
        match random.below(6) {
            0 | 1 => {
                let factor = i16::try_from(random.between(1, 3)).unwrap_or(1);
                create(&client, &admin, &mut created, factor, &mut random).await;
                singles.extend(created.last().filter(|_| factor == 1).cloned());
            }
            2 => delete(&client, &admin, &mut created, &mut random).await,
            3 => elect(&admin, PREFERRED, None).await,
            4 => reassign(&admin, nodes, &places, &mut random).await,
            _ => grow(&admin, &created, &mut random).await,
        }
    }
    while !end.is_cancelled() {
        elect(&admin, UNCLEAN, Some(&singles)).await;
        sleep(Duration::from_secs(1)).await;
    }
}

async fn create(client: &Client, admin: &Admin, created: &mut Vec<String>, factor: i16, random: &mut Random) {
    let name = format!("{EXTRA_PREFIX}{}", created.len());
    let topic = NewTopic {
        name: name.clone(),
        partitions: Some(i32::try_from(random.between(1, 4)).unwrap_or(1)),
        replication_factor: Some(factor),
        configs: BTreeMap::new(),
    };
    created.push(name.clone());
    if let Ok(done) = admin.create_topics(&[topic], false).await
        && done.values().all(Result::is_ok)
    {
        client.history.topic(&name, true);
        count("topics created", 1);
    }
}

async fn delete(client: &Client, admin: &Admin, created: &mut [String], random: &mut Random) {
    let Some(name) = random.pick(created).cloned() else { return };
    client.history.topic_is_unclear(&name);
    if let Ok(done) = admin.delete_topics(std::slice::from_ref(&name)).await
        && done.values().all(Result::is_ok)
    {
        client.history.topic(&name, false);
        count("topics deleted", 1);
    }
}

pub(crate) async fn elect(admin: &Admin, election_type: i8, topics: Option<&[String]>) {
    let partitions = |topic: &String| TopicPartitions {
        topic: topic.as_str().into(),
        partitions: (0..PARTITIONS_MAX).filter_map(|index| i32::try_from(index).ok()).collect(),
    };
    let request = ElectLeadersRequest {
        election_type,
        topic_partitions: topics.map(|topics| topics.iter().map(partitions).collect()),
        timeout_ms: 2_000,
    };
    if let Ok(connection) = admin.connection().await
        && connection.send(&request).await.is_ok()
    {
        count("elections requested", 1);
    }
}

async fn reassign(admin: &Admin, nodes: usize, places: &[PartitionName], random: &mut Random) {
    let Some((topic, index)) = random.pick(places).cloned() else { return };
    let mut replicas: Vec<NodeId> = (1..=nodes).filter_map(|id| i32::try_from(id).ok()).map(NodeId).collect();
    while replicas.len() > 3 {
        let at = random.below(replicas.len() as u64);
        replicas.remove(usize::try_from(at).unwrap_or(0));
    }
    replicas.rotate_left(usize::try_from(random.below(3)).unwrap_or(0));
    let assignments = BTreeMap::from([((topic, PartitionIndex(index)), replicas)]);
    if admin.alter_reassignments(&assignments).await.is_ok_and(|done| done.values().all(Result::is_ok)) {
        count("reassignments", 1);
    }
}

async fn grow(admin: &Admin, created: &[String], random: &mut Random) {
    let Some(name) = random.pick(created).cloned() else { return };
    let counts = BTreeMap::from([(name, i32::try_from(random.between(2, PARTITIONS_MAX)).unwrap_or(2))]);
    if admin.create_partitions(&counts).await.is_ok_and(|done| done.values().all(Result::is_ok)) {
        count("topics grown", 1);
    }
}
