//! The task that sends the records of one partition.

use std::sync::Arc;

use milena_protocol::messages::produce::{PartitionProduceData, TopicProduceData};
use milena_protocol::messages::{InitProducerIdRequest, ProduceRequest};
use milena_protocol::records::{BatchBuilder, NewRecord, advance_sequence};
use milena_protocol::{ErrorCode, NodeId, Offset, PartitionIndex, ProducerEpoch, ProducerId, Records};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::{Acks, Delivered, QueuedRecord, Shared};
use crate::retry::PAUSE;
use crate::{ClientError, Refused};

/// The newest Produce version that identifies topics by name instead of by id.
const VERSION_MAX: i16 = 12;

/// The producer id, epoch and sequence that the leader uses to detect duplicate batches.
#[derive(Debug, Clone, Copy)]
struct Identity {
    id: ProducerId,
    epoch: ProducerEpoch,
    sequence: i32,
}

pub(super) struct Sender {
    shared: Arc<Shared>,
    topic: String,
    index: PartitionIndex,
    records: mpsc::UnboundedReceiver<QueuedRecord>,
    flushes: watch::Receiver<usize>,
    /// A record that did not fit into the last batch.
    next: Option<QueuedRecord>,
    identity: Option<Identity>,
}

impl Sender {
    pub(super) fn new(
        shared: Arc<Shared>,
        topic: String,
        index: PartitionIndex,
        records: mpsc::UnboundedReceiver<QueuedRecord>,
        flushes: watch::Receiver<usize>,
    ) -> Self {
        Self { shared, topic, index, records, flushes, next: None, identity: None }
    }

    pub(super) async fn run(mut self) {
        while let Some(batch) = self.collect().await {
            self.deliver(batch).await;
        }
    }

    /// Collects the records of the next batch.
    async fn collect(&mut self) -> Option<Vec<QueuedRecord>> {
        let first = match self.next.take() {
            Some(record) => record,
            None => self.records.recv().await?,
        };
        let options = &self.shared.options;
        let due = first.since + options.linger;
        let mut bytes = first.size_bytes;
        let mut batch = vec![first];
        loop {
            let record = match self.records.try_recv() {
                Ok(record) => record,
                Err(_) => tokio::select! {
                    biased;
                    record = self.records.recv() => match record {
                        Some(record) => record,
                        None => break,
                    },
                    () = sleep_until(due) => break,
                    _ = self.flushes.wait_for(|waiting| *waiting > 0) => break,
                },
            };
            bytes += record.size_bytes;
            if bytes > options.batch_bytes {
                self.next = Some(record);
                break;
            }
            batch.push(record);
        }
        Some(batch)
    }

    /// Delivers a batch, splitting it if it is too large, and reports the result of each record.
    async fn deliver(&mut self, batch: Vec<QueuedRecord>) {
        let mut parts = vec![batch];
        while let Some(mut batch) = parts.pop() {
            match self.send(&batch).await {
                Ok(base) => {
                    for (delta, queued) in (0..).zip(batch) {
                        let offset = base.map(|base| Offset(base.0 + delta));
                        queued.outcome.send(Ok(Delivered { partition: self.index, offset })).ok();
                    }
                }
                Err(ClientError::Refused(rejection))
                    if rejection.code == ErrorCode::MessageTooLarge && batch.len() > 1 =>
                {
                    let second = batch.split_off(batch.len() / 2);
                    parts.extend([second, batch]);
                }
                Err(error) => {
                    // It is unknown whether the leader appended the batch, so the next sequence number is unknown too. Later
                    // batches therefore need a new producer id.
                    self.identity = None;
                    batch.into_iter().for_each(|queued| drop(queued.outcome.send(Err(error.clone()))));
                }
            }
        }
    }

    /// Sends the batch, retrying until the delivery timeout. Returns the offset of its first record.
    async fn send(&mut self, batch: &[QueuedRecord]) -> Result<Option<Offset>, ClientError> {
        let end = batch[0].since + self.shared.options.delivery_timeout;
        loop {
            let failure = match self.attempt(batch).await {
                Err(failure) => failure,
                delivered => return delivered,
            };
            if !self.should_retry(&failure) || Instant::now() + PAUSE >= end {
                return Err(failure);
            }
            self.shared.topics.invalidate(&self.topic);
            sleep(PAUSE).await;
        }
    }

    fn should_retry(&mut self, failure: &ClientError) -> bool {
        use ErrorCode::{InvalidProducerEpoch, OutOfOrderSequenceNumber, UnknownProducerId};
        let ClientError::Refused(Refused { code, .. }) = failure else { return failure.may_pass() };
        let is_unknown = [InvalidProducerEpoch, OutOfOrderSequenceNumber, UnknownProducerId].contains(code);
        if is_unknown {
            // The leader did not append the batch, so it is safe to resend it with a new producer id.
            self.identity = None;
        }
        is_unknown || failure.may_pass()
    }

    async fn attempt(&mut self, batch: &[QueuedRecord]) -> Result<Option<Offset>, ClientError> {
        let acks = self.shared.options.acks;
        let identity = if acks == Acks::All { Some(self.identity().await?) } else { None };
        let leader = self.shared.topics.leader(&self.topic, self.index).await?;
        let leader = leader.ok_or(Refused { code: ErrorCode::LeaderNotAvailable, message: None })?;
        let offset = self.produce(leader, build(batch, self.shared.options.compression, identity)).await?;
        if let (Some(identity), Ok(count)) = (identity, i32::try_from(batch.len())) {
            self.identity =
                Some(Identity { sequence: advance_sequence(identity.sequence, count), ..identity });
        }
        Ok(offset)
    }

    async fn produce(&self, leader: NodeId, records: Records) -> Result<Option<Offset>, ClientError> {
        let Shared { admin, options, unacknowledged, .. } = &*self.shared;
        let connection = admin.broker(leader).await?;
        let partition = PartitionProduceData { index: self.index.0, records: Some(records) };
        let topic = TopicProduceData {
            name: self.topic.as_str().into(),
            partition_data: vec![partition],
            ..TopicProduceData::default()
        };
        let request = ProduceRequest {
            acks: options.acks as i16,
            timeout_ms: i32::try_from(connection.options().request_timeout.as_millis()).unwrap_or(i32::MAX),
            topic_data: vec![topic],
            ..ProduceRequest::default()
        };
        if options.acks == Acks::None {
            connection.tell(VERSION_MAX, &request).await?;
            unacknowledged.lock().insert(leader, connection);
            return Ok(None);
        }
        let response = connection.send_up_to(VERSION_MAX, &request).await?;
        let result = response.responses.into_iter().flat_map(|topic| topic.partition_responses).next();
        let result = result.ok_or(Refused { code: ErrorCode::UnknownServerError, message: None })?;
        if ErrorCode::from(result.error_code) == ErrorCode::DuplicateSequenceNumber {
            return Ok(None);
        }
        Refused::check(result.error_code, result.error_message.as_ref())?;
        Ok((result.base_offset >= 0).then_some(Offset(result.base_offset)))
    }

    async fn identity(&mut self) -> Result<Identity, ClientError> {
        if let Some(identity) = self.identity {
            return Ok(identity);
        }
        let request = InitProducerIdRequest { transactional_id: None, ..InitProducerIdRequest::default() };
        let response = self.shared.admin.connection().await?.send_up_to(5, &request).await?;
        Refused::check(response.error_code, None)?;
        let (id, epoch) = (ProducerId(response.producer_id), ProducerEpoch(response.producer_epoch));
        Ok(*self.identity.insert(Identity { id, epoch, sequence: 0 }))
    }
}

fn build(
    batch: &[QueuedRecord],
    compression: milena_protocol::records::Compression,
    identity: Option<Identity>,
) -> Records {
    let mut builder = BatchBuilder::default().compression(compression);
    if let Some(Identity { id, epoch, sequence }) = identity {
        builder = builder.producer(id, epoch, sequence);
    }
    for QueuedRecord { record, timestamp, .. } in batch {
        let headers = record.headers.iter().map(|(key, value)| (key.as_str(), value.as_deref()));
        builder.push(NewRecord {
            timestamp: *timestamp,
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            headers: &headers.collect::<Vec<_>>(),
        });
    }
    Records::Bytes(builder.build().into_bytes())
}
