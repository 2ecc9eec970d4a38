//! Sends records to topics.
//!
//! Records are batched per partition. One task per partition sends one batch at a time, so records keep the order of the calls. A
//! batch is retried until the leader accepts it or `delivery_timeout` expires. With `acks=all` a batch carries a producer id and
//! a sequence number, so the leader can detect duplicates (KIP-98). If the leader rejects a batch as too large, the batch is
//! split in half.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use milena_protocol::messages::ApiVersionsRequest;
use milena_protocol::records::Compression;
use milena_protocol::{ErrorCode, NodeId, Offset, PartitionIndex, Timestamp};
use milena_sync::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::Instant;

use crate::net::spawn;
use crate::retry::patiently;
use crate::topics::LeaderCache;
use crate::{Admin, ClientError, Connection, Refused};

mod partition;
mod partitioner;

pub use partitioner::Partitioner;
use partitioner::Sticky;

/// Each record counts towards the buffer limit with the size of its content plus this many bytes.
const RECORD_OVERHEAD_BYTES: usize = 100;

/// Which replicas must have a batch before the leader responds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(i16)]
pub enum Acks {
    /// The leader sends no response.
    None = 0,
    /// The leader.
    Leader = 1,
    /// All in-sync replicas.
    All = -1,
}

/// Producer settings. The defaults are those of Kafka's Java client.
#[derive(Debug, Clone)]
pub struct ProducerOptions {
    /// Which replicas must have a record before the leader acknowledges it.
    pub acks: Acks,
    /// How long a record waits for more records to fill its batch.
    pub linger: Duration,
    /// Largest batch, before compression. A single record may be larger.
    pub batch_bytes: usize,
    /// Codec of the batches.
    pub compression: Compression,
    /// Maps keys to partitions.
    pub partitioner: Partitioner,
    /// Longest wait for the metadata of a topic.
    pub block_timeout: Duration,
    /// Maximum time from `send` until the leader acknowledges the record.
    pub delivery_timeout: Duration,
    /// Maximum memory for undelivered records. When it is used up, `send` waits.
    pub buffer_bytes: usize,
}

impl Default for ProducerOptions {
    fn default() -> Self {
        Self {
            acks: Acks::All,
            linger: Duration::from_millis(5),
            batch_bytes: 16 * 1024,
            compression: Compression::None,
            partitioner: Partitioner::Java,
            block_timeout: Duration::from_secs(60),
            delivery_timeout: Duration::from_secs(120),
            buffer_bytes: 32 * 1024 * 1024,
        }
    }
}

/// A record to send.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProducerRecord {
    /// Its topic.
    pub topic: String,
    /// Its partition; without one the partitioner chooses.
    pub partition: Option<PartitionIndex>,
    /// The key, or `None` for a null key.
    pub key: Option<Bytes>,
    /// The value, or `None` for a null value.
    pub value: Option<Bytes>,
    /// Key and value of each header.
    pub headers: Vec<(String, Option<Bytes>)>,
    /// The record's timestamp. `None` uses the time of the `send` call.
    pub timestamp: Option<Timestamp>,
}

impl ProducerRecord {
    fn size_bytes(&self) -> usize {
        let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        let headers = self.headers.iter().map(|(key, value)| key.len() + length(value) + 10);
        RECORD_OVERHEAD_BYTES + length(&self.key) + length(&self.value) + headers.sum::<usize>()
    }
}

/// The partition and offset of a delivered record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivered {
    /// Its partition.
    pub partition: PartitionIndex,
    /// The offset, or `None` if the leader does not report it.
    pub offset: Option<Offset>,
}

/// A handle to wait for the delivery result of a record.
#[derive(Debug)]
pub struct Delivery(oneshot::Receiver<Result<Delivered, ClientError>>);

impl Delivery {
    /// Waits until the record is delivered or delivery has failed.
    pub async fn outcome(self) -> Result<Delivered, ClientError> {
        let ended = || Refused {
            code: ErrorCode::UnknownServerError,
            message: Some("the producer has stopped".to_owned()),
        };
        self.0.await.unwrap_or_else(|_| Err(ended().into()))
    }
}

/// A record that is waiting for delivery.
struct QueuedRecord {
    record: ProducerRecord,
    timestamp: Timestamp,
    since: Instant,
    size_bytes: usize,
    outcome: oneshot::Sender<Result<Delivered, ClientError>>,
    _permit: OwnedSemaphorePermit,
}

/// A producer that batches records per partition and retries failed batches.
#[derive(Debug)]
pub struct Producer {
    shared: Arc<Shared>,
    buffer: Arc<Semaphore>,
    partitions: Mutex<HashMap<(String, PartitionIndex), mpsc::UnboundedSender<QueuedRecord>>>,
    sticky: Mutex<Sticky>,
    /// The number of `flush` calls in progress.
    flushes: watch::Sender<usize>,
}

#[derive(Debug)]
struct Shared {
    admin: Arc<Admin>,
    topics: LeaderCache,
    options: ProducerOptions,
    /// The connection to each leader that has been given a batch with `acks=0`.
    unacknowledged: Mutex<BTreeMap<NodeId, Connection>>,
}

impl Producer {
    /// Creates a producer for the cluster of `admin`.
    pub fn new(admin: Arc<Admin>, options: ProducerOptions) -> Self {
        let buffer_bytes = options.buffer_bytes.min(u32::MAX as usize).min(Semaphore::MAX_PERMITS);
        let options = ProducerOptions { buffer_bytes, ..options };
        Self {
            buffer: Arc::new(Semaphore::new(buffer_bytes)),
            shared: Arc::new(Shared {
                topics: LeaderCache::new(admin.clone()),
                admin,
                options,
                unacknowledged: Mutex::default(),
            }),
            partitions: Mutex::default(),
            sticky: Mutex::default(),
            flushes: watch::Sender::new(0),
        }
    }

    /// Queues a record for delivery. Waits if the buffer is full.
    ///
    /// # Errors
    /// If the topic or the partition does not exist, or the record is larger than the buffer.
    pub async fn send(&self, record: ProducerRecord) -> Result<Delivery, ClientError> {
        let Shared { topics, options, .. } = &*self.shared;
        let leaders = patiently(options.block_timeout, || topics.leaders(&record.topic)).await?;
        let size_bytes = record.size_bytes();
        let partition = match record.partition {
            Some(partition) => partition,
            None => options.partitioner.partition(&record, leaders.len()).unwrap_or_else(|| {
                let mut sticky = self.sticky.lock();
                sticky.partition(&record.topic, &leaders, size_bytes, options.batch_bytes)
            }),
        };
        if usize::try_from(partition.0).ok().is_none_or(|index| index >= leaders.len()) {
            let message = format!(
                "topic {} has {} partitions, so partition {partition} does not exist",
                record.topic,
                leaders.len()
            );
            return Err(Refused { code: ErrorCode::UnknownTopicOrPartition, message: Some(message) }.into());
        }
        if size_bytes > options.buffer_bytes {
            let message = format!("a record of {size_bytes} bytes is larger than the producer's buffer");
            return Err(Refused { code: ErrorCode::MessageTooLarge, message: Some(message) }.into());
        }
        let permits = u32::try_from(size_bytes).unwrap_or(u32::MAX);
        let permit =
            self.buffer.clone().acquire_many_owned(permits).await.expect("the semaphore is never closed");
        let (outcome, delivery) = oneshot::channel();
        let timestamp = record.timestamp.unwrap_or_else(now);
        let key = (record.topic.clone(), partition);
        let queued =
            QueuedRecord { record, timestamp, since: Instant::now(), size_bytes, outcome, _permit: permit };
        self.queue(key, queued);
        Ok(Delivery(delivery))
    }

    /// Waits until all queued records are delivered or have failed. Batches are sent without waiting for `linger`.
    pub async fn flush(&self) {
        self.flushes.send_modify(|waiting| *waiting += 1);
        let all = u32::try_from(self.shared.options.buffer_bytes).unwrap_or(u32::MAX);
        drop(self.buffer.acquire_many(all).await);
        self.flushes.send_modify(|waiting| *waiting -= 1);
        // With `acks=0`, batches may still wait in a connection. A broker processes requests in order, so any response shows
        // that it has read them. An error means that the connection has closed, which `acks=0` does not report.
        let connections = self.shared.unacknowledged.lock().clone();
        for connection in connections.into_values() {
            connection.send_at(0, &ApiVersionsRequest::default()).await.ok();
        }
    }

    fn queue(&self, key: (String, PartitionIndex), queued: QueuedRecord) {
        let mut partitions = self.partitions.lock();
        let queue = partitions.entry(key).or_insert_with_key(|(topic, index)| {
            // The channel needs no bound. Every queued record holds buffer permits, so the buffer size limits the queue.
            let (queue, records) = mpsc::unbounded_channel();
            spawn(
                partition::Sender::new(
                    self.shared.clone(),
                    topic.clone(),
                    *index,
                    records,
                    self.flushes.subscribe(),
                )
                .run(),
            );
            queue
        });
        // The result can be ignored, because the partition's task keeps receiving until the last sender of its queue is dropped.
        queue.send(queued).ok();
    }
}

fn now() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    Timestamp(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}
