//! The parts that differ between kinds of coordinator: the state machine, its topic, and the encoding of its records.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use bytestring::ByteString;
use milena_core::machine::{Machine, MemoryUse, Outcome};
use milena_core::metadata::MetadataImage;
use milena_core::partition::AppendOrigin;
use milena_protocol::records::{BatchBuilder, BatchError, Compression, NewRecord, RecordBatch};
use milena_protocol::{DecodeError, LeaderEpoch, Timestamp, TopicId};

/// The size limit at which a new batch is started. It is below the default `max.message.bytes`. If the topic has a lower limit,
/// the coordinator task splits the batch where [`Kind::may_split`] allows it.
const BATCH_BYTES_MAX: usize = 1_000_000;

/// The result of one state machine step.
pub(super) type OutcomeOf<K> = Outcome<<K as Machine>::Record, <K as Machine>::Reply, <K as Machine>::Effect>;

/// A batch and its origin. The origin determines how the log validates the batch.
pub(super) type Encoded = (RecordBatch, AppendOrigin);

/// A kind of coordinator.
pub(crate) trait Kind:
    Machine<Request: Clone + Send, Reply: Send, Record: Send + Sync, Effect: Send + 'static>
    + MemoryUse
    + Send
    + Sized
    + 'static
{
    /// The topic that stores the coordinator's state.
    const TOPIC: &'static str;
    /// Settings of the state machine.
    type Settings: Clone + Debug + Send + Sync + 'static;

    /// Creates an empty state machine.
    fn empty(settings: Self::Settings) -> Self;

    /// Called after the log is loaded. `epoch` is the first epoch of this broker's leadership.
    fn begin(&mut self, now: Timestamp, epoch: LeaderEpoch) -> OutcomeOf<Self>;

    /// Sets how far the wall clock is ahead of the monotonic clock.
    fn follow_clock(&mut self, _ahead_ms: i64) {}

    /// Sets the timestamp of the batch that is loaded next.
    fn follow_log_time(&mut self, _time: Timestamp) {}

    /// Sets the current metadata image. Called before each step.
    fn follow_metadata(&mut self, _image: Arc<MetadataImage>) {}

    /// Encodes the records of one step as batches, in order.
    fn encode(records: &[Self::Record], now: Timestamp, compression: Compression) -> Vec<Encoded>;

    /// Returns true if a batch may be split between these two adjacent records. Called when the log rejects the batch as too
    /// large. A split batch is not atomic: the log may store the first record without the second.
    fn may_split(_first: &Self::Record, _second: &Self::Record) -> bool {
        true
    }

    /// Calls `consume` for every record of a batch.
    ///
    /// Unreadable records are logged and skipped, so that one bad record does not make the whole partition unusable.
    fn decode(batch: &RecordBatch, consume: &mut dyn FnMut(&Self::Record)) -> Result<(), BatchError>;

    /// Returns the request to send to every state machine after topics are deleted.
    fn topics_deleted(_topics: Vec<(ByteString, TopicId)>) -> Option<Self::Request> {
        None
    }
}

/// Settings shared by all coordinators of one kind.
#[derive(Debug, Clone)]
pub(crate) struct Settings<S> {
    pub(super) machine: S,
    /// How long an append may take to be committed.
    pub(super) commit_timeout: Duration,
    pub(super) compression: Compression,
}

/// Adds a record to a batch.
pub(super) fn push(batch: &mut BatchBuilder, now: Timestamp, key: &[u8], value: Option<&[u8]>) {
    batch.push(NewRecord { timestamp: now, key: Some(key), value, headers: &[] });
}

/// Returns true if a key or value could not be encoded, which leaves it empty. A tombstone has no value instead.
pub(super) fn has_empty_field(batch: &RecordBatch) -> bool {
    let is_empty = |field: &Option<Bytes>| field.as_ref().is_some_and(Bytes::is_empty);
    batch.records().is_ok_and(|records| {
        records.without_headers().flatten().any(|record| is_empty(&record.key) || is_empty(&record.value))
    })
}

/// Puts records into as few batches as their size allows. It ignores [`Kind::may_split`], so that a large group can still change.
/// The state machine must therefore tolerate a step of which only the first batches are appended.
pub(super) fn in_batches(
    records: impl Iterator<Item = (Bytes, Option<Bytes>)>,
    now: Timestamp,
    compression: Compression,
) -> Vec<Encoded> {
    let empty = || BatchBuilder::default().compression(compression);
    let (mut batches, mut batch) = (Vec::new(), empty());
    for (key, value) in records {
        let size = key.len() + value.as_ref().map_or(0, Bytes::len);
        if !batch.is_empty() && batch.size_bytes() + size > BATCH_BYTES_MAX {
            batches.push(std::mem::replace(&mut batch, empty()).build());
        }
        push(&mut batch, now, &key, value.as_deref());
    }
    batches.push(batch.build());
    batches.into_iter().map(|batch| (batch, AppendOrigin::Coordinator)).collect()
}

/// [`Kind::decode`] for a log without transactions.
pub(super) fn read_plain<K: Kind>(
    batch: &RecordBatch,
    decode: impl Fn(Bytes, Option<Bytes>) -> Result<Option<K::Record>, DecodeError>,
    consume: &mut dyn FnMut(&K::Record),
) -> Result<(), BatchError> {
    if batch.header().attributes.is_control() {
        return Ok(());
    }
    for record in batch.records()?.without_headers() {
        let record = record?;
        match record.key.map_or(Ok(None), |key| decode(key, record.value)) {
            Ok(decoded) => decoded.iter().for_each(&mut *consume),
            Err(error) => {
                tracing::error!(%error, topic = K::TOPIC, offset = %record.offset, "skipping unreadable record")
            }
        }
    }
    Ok(())
}
