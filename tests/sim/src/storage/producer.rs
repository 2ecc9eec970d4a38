//! Writes keyed records and tombstones to a storage topic, one batch at a time, with `acks=all`.
//!
//! Requests carry the topic id, so a batch cannot reach a later topic with the same name. Transactions use version 2 of the
//! protocol (KIP-890). After any failure that leaves its sequence number uncertain, the producer gets a new id or epoch.

use std::time::Duration;

use milena_client::{Admin, Connection};
use milena_protocol::messages::produce::{PartitionProduceData, TopicProduceData};
use milena_protocol::messages::{
    EndTxnRequest, FindCoordinatorRequest, InitProducerIdRequest, ProduceRequest,
};
use milena_protocol::records::{BatchBuilder, NewRecord};
use milena_protocol::{ErrorCode, NodeId, ProducerEpoch, ProducerId, Records, TopicId};
use milena_sim_runtime::Random;
use tokio::time::{Instant, sleep};

use super::fetched::RecordId;
use super::model::{Batch, Model};
use super::topic::{Location, Topic};
use crate::clients::Client;
use crate::clock;
use crate::features::{Feature, occur};

const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long one request is retried.
const RETRY_TIME: Duration = Duration::from_secs(6);
const TRANSACTION_TIMEOUT_MS: i32 = 4_000;
const TRANSACTION_COORDINATOR: i8 = 1;
/// Values have up to this many bytes.
const VALUE: [u8; 200] = [b'.'; 200];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// No producer id, and no retries.
    Plain,
    Idempotent,
    Transactional,
}

/// A producer id and its next sequence in one topic.
#[derive(Debug)]
struct Session {
    topic_id: TopicId,
    id: i64,
    epoch: i16,
    sequence: i32,
}

pub(super) struct Producer {
    client: Client,
    admin: Admin,
    model: Model,
    topic: Topic,
    mode: Mode,
    random: Random,
    location: Option<Location>,
    coordinator: Option<Connection>,
}

impl Producer {
    pub(super) fn new(client: &Client, model: Model, topic: Topic, mode: Mode, random: Random) -> Self {
        let (client, admin) = (client.clone(), client.admin("storage-producer"));
        Self { client, admin, model, topic, mode, random, location: None, coordinator: None }
    }

    /// Writes until the client is stopped. A transaction that is still open at that point times out.
    pub(super) async fn run(mut self) {
        while !self.client.stop.is_cancelled() {
            if let Some(mut session) = self.initialize().await {
                while !self.client.stop.is_cancelled() && self.write(&mut session).await.is_some() {}
            }
            (self.location, self.coordinator) = (None, None);
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Writes one batch. Returns whether it was acknowledged.
    pub(super) async fn write_once(mut self) -> bool {
        let Some(mut session) = self.initialize().await else { return false };
        self.produce(&mut session, None).await.is_some()
    }

    async fn initialize(&mut self) -> Option<Session> {
        let topic_id = self.locate().await?.id;
        let connection = match self.mode {
            Mode::Plain => return Some(Session { topic_id, id: -1, epoch: -1, sequence: 0 }),
            Mode::Idempotent => self.admin.connection().await.ok()?,
            Mode::Transactional => self.coordinator().await?,
        };
        let request = InitProducerIdRequest {
            transactional_id: (self.mode == Mode::Transactional).then(|| self.topic.name.as_str().into()),
            transaction_timeout_ms: TRANSACTION_TIMEOUT_MS,
            ..Default::default()
        };
        let response = connection.send_up_to(5, &request).await.ok().filter(|it| it.error_code == 0)?;
        Some(Session { topic_id, id: response.producer_id, epoch: response.producer_epoch, sequence: 0 })
    }

    async fn locate(&mut self) -> Option<Location> {
        if self.location.is_none() {
            self.location = self.topic.locate(&self.admin).await;
        }
        self.location.clone()
    }

    async fn coordinator(&mut self) -> Option<Connection> {
        if self.coordinator.is_none() {
            let request = FindCoordinatorRequest {
                key_type: TRANSACTION_COORDINATOR,
                coordinator_keys: vec![self.topic.name.as_str().into()],
                ..Default::default()
            };
            let response = self.admin.connection().await.ok()?.send(&request).await.ok()?;
            let node = response.coordinators.first().filter(|found| found.error_code == 0)?.node_id;
            self.coordinator = self.admin.broker(NodeId(node)).await.ok();
        }
        self.coordinator.clone()
    }

    /// Writes one batch or one transaction. Returns `None` if the session cannot continue.
    async fn write(&mut self, session: &mut Session) -> Option<()> {
        let transaction = (self.mode == Mode::Transactional).then(|| self.model.begin_transaction());
        for _ in 0..self.random.between(1, 3) {
            self.produce(session, transaction).await?;
            sleep(Duration::from_millis(self.random.between(10, 250))).await;
        }
        match transaction {
            Some(transaction) => self.end(session, transaction).await,
            None => Some(()),
        }
    }

    async fn produce(&mut self, session: &mut Session, transaction: Option<usize>) -> Option<()> {
        self.locate().await?.leader?;
        let (batch, until) = (self.model.next_batch(), Instant::now() + RETRY_TIME);
        let request = self.request(session, transaction);
        while Instant::now() < until {
            match self.send(&request, session.topic_id).await {
                Some(Ok(base_offset)) => {
                    self.model.acknowledged(batch, base_offset);
                    let name =
                        transaction.map(|number| self.client.transaction_name(&self.topic.name, number));
                    self.client.history.check_writes(|writes| {
                        writes.produced(session.topic_id, &request, base_offset, name)
                    });
                    if self.mode == Mode::Idempotent {
                        occur(Feature::Idempotence, "idempotent batches of storage topics");
                    }
                    return Some(());
                }
                Some(Err(code)) if !is_retriable(code) => return None,
                _ if self.mode == Mode::Plain => return None,
                _ => self.location = None,
            }
            sleep(RETRY_PAUSE).await;
        }
        None
    }

    /// Returns the base offset or the error code, or `None` without a response.
    async fn send(&mut self, request: &ProduceRequest, topic_id: TopicId) -> Option<Result<i64, ErrorCode>> {
        let location = self.locate().await?;
        if location.id != topic_id {
            return Some(Err(ErrorCode::InvalidTopicException));
        }
        let response = self.admin.broker(location.leader?).await.ok()?.send_at(13, request).await.ok()?;
        let partition = response.responses.first()?.partition_responses.first()?;
        Some(if partition.error_code == 0 {
            Ok(partition.base_offset)
        } else {
            Err(partition.error_code.into())
        })
    }

    /// Builds the next batch and reports it to the model.
    fn request(&mut self, session: &mut Session, transaction: Option<usize>) -> ProduceRequest {
        let mut builder = BatchBuilder::default();
        if self.mode != Mode::Plain {
            builder =
                builder.producer(ProducerId(session.id), ProducerEpoch(session.epoch), session.sequence);
        }
        if transaction.is_some() {
            builder = builder.transactional();
        }
        let (batch, timestamp) = (self.model.next_batch(), clock::now());
        let keys: Vec<u64> =
            (0..self.random.between(1, 3)).map(|_| self.random.below(self.topic.keys)).collect();
        for (index, key) in keys.iter().enumerate() {
            let value = &VALUE[..self.random.below(VALUE.len() as u64) as usize];
            builder.push(NewRecord {
                timestamp,
                key: Some(&key.to_be_bytes()),
                value: (!self.random.one_in(10)).then_some(value),
                headers: &[("id", Some(&RecordId { batch, index }.to_bytes()))],
            });
            session.sequence += 1;
        }
        let (bytes, topic_id) = (builder.build().into_bytes(), session.topic_id);
        let (timestamp_ms, size_bytes) = (timestamp.0, bytes.len() as u64);
        let sent = Batch { topic_id, timestamp_ms, size_bytes, keys, transaction, base_offset: None };
        self.model.sending(&self.topic, sent);
        let partition_data = vec![PartitionProduceData { index: 0, records: Some(Records::Bytes(bytes)) }];
        ProduceRequest {
            transactional_id: transaction.map(|_| self.topic.name.as_str().into()),
            acks: -1,
            timeout_ms: 2_000,
            topic_data: vec![TopicProduceData { topic_id: topic_id.0, partition_data, ..Default::default() }],
        }
    }

    async fn end(&mut self, session: &mut Session, transaction: usize) -> Option<()> {
        let name = self.client.transaction_name(&self.topic.name, transaction);
        let committed = self.random.one_in(2);
        if committed {
            self.model.commit_requested(transaction);
            self.client.history.writes(|writes| writes.commit_requested(name.clone()));
        }
        let request = EndTxnRequest {
            transactional_id: self.topic.name.as_str().into(),
            producer_id: session.id,
            producer_epoch: session.epoch,
            committed,
        };
        let response =
            self.coordinator().await?.send_at(5, &request).await.ok().filter(|it| it.error_code == 0)?;
        (session.id, session.epoch, session.sequence) = (response.producer_id, response.producer_epoch, 0);
        if committed {
            self.model.commit_confirmed(transaction);
            self.client.history.check_writes(|writes| writes.commit_confirmed(&name));
        }
        occur(
            Feature::Transactions,
            if committed { "commits in storage topics" } else { "aborts in storage topics" },
        );
        Some(())
    }
}

fn is_retriable(code: ErrorCode) -> bool {
    code.retriable() || code == ErrorCode::ConcurrentTransactions
}
