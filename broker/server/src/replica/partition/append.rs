//! Appends to a partition: validates a batch, plans its append, writes it to the log and applies it to the replica state.

use std::sync::Arc;

use bytes::Bytes;
use milena_core::clamp;
use milena_core::config::effective::{CompressionType, TopicConfig};
use milena_core::partition::{AppendOrigin, AppendPlan, Marker, Replica, TransactionCheck};
use milena_protocol::records::{
    BatchHeader, CodecBudget, Compression, RecordBatch, Rejection, TargetCompression, TimestampRule,
    ValidationRules, validate_produced_within,
};
use milena_protocol::{ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};
use milena_storage::AssignedBatch;
use milena_sync::MutexGuard;

use super::producers::{self, DeferredProducers, ReplicaProducers};
use super::{Failure, Partition};
use crate::disk_io::Pending;
use crate::runtime::clock::now;

/// The position of an appended batch in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Appended {
    pub(crate) base_offset: Offset,
    pub(crate) last_offset: Offset,
    /// The broker's append time, or -1 if the topic uses the producer's timestamps.
    pub(crate) log_append_time: Timestamp,
    pub(crate) log_start_offset: Offset,
    pub(crate) leader_epoch: LeaderEpoch,
}

/// The options of a Produce request that affect the append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProduceOptions {
    pub(crate) acks_all: bool,
    /// True if the request version supports zstd.
    pub(crate) zstd_allowed: bool,
    /// How the batch's transaction is verified.
    pub(crate) transaction: TransactionCheck,
}

pub(crate) type PendingAppend = Pending<Result<Appended, ErrorCode>>;

/// A producer's batch that has passed validation.
struct ValidBatch {
    batch: RecordBatch,
    origin: AppendOrigin,
    validated_at: Timestamp,
}

/// Keeps a new producer's later batches from overtaking a first batch that fails with a retriable error. It acts when it is
/// dropped, because a stall drops queued appends.
struct RetryGuard(Option<(Arc<Partition>, BatchHeader)>);

impl RetryGuard {
    fn new(partition: &Arc<Partition>, header: &BatchHeader) -> Self {
        Self((header.has_producer_id() && header.base_sequence == 0).then(|| (partition.clone(), *header)))
    }

    fn disarm(mut self) {
        self.0.take();
    }
}

impl Drop for RetryGuard {
    fn drop(&mut self) {
        let Some((partition, header)) = &self.0 else { return };
        let mut state = partition.lock();
        if state.is_leader() {
            state.expect_retry(header, now());
        }
    }
}

#[derive(Clone, Copy, Default)]
pub(super) struct WriteOptions {
    /// Whether the high watermark must stay below the batches until they are synced.
    pub(super) awaits_sync: bool,
    /// See [`Marker::has_own_epoch`].
    pub(super) has_own_epoch: bool,
}

impl Partition {
    /// Validates a producer's records and appends them.
    #[cfg(test)]
    pub(crate) fn produce(
        self: &Arc<Self>,
        records: Bytes,
        options: ProduceOptions,
    ) -> Result<Appended, Rejection> {
        self.append_produced(&self.validate(records, options, &mut { CodecBudget::UNLIMITED })?)
            .map_err(|code| Rejection::new(code, ""))
    }

    /// Validates a producer's records and queues their append. They are acknowledged once [`Partition::committed`] succeeds.
    pub(crate) fn queue_produced(
        self: &Arc<Self>,
        records: Bytes,
        options: ProduceOptions,
        budget: &mut CodecBudget,
    ) -> Result<PendingAppend, Rejection> {
        let queued = self
            .validate(records, options, budget)
            .and_then(|valid| self.queue_valid(valid).map_err(|code| Rejection::new(code, "")));
        // After an empty budget, the caller tries again with a larger one.
        if queued.is_err() && budget.bytes_left > 0 {
            self.traffic.produced(false);
        }
        queued
    }

    fn queue_valid(self: &Arc<Self>, valid: ValidBatch) -> Result<PendingAppend, ErrorCode> {
        let retry = RetryGuard::new(self, valid.batch.header());
        // The append repeats these checks. A connection can hold back its later requests only for a rejection that is known now.
        let dir = self.dir.load();
        dir.health.check_write()?;
        if self.lock().plan_append(valid.batch.header(), valid.origin) == Err(ErrorCode::NotEnoughReplicas) {
            return Err(ErrorCode::NotEnoughReplicas);
        }
        let charge = dir.io.backlog.charge(valid.batch.size_bytes())?;
        Ok(self.enqueue(move |partition| {
            let _charge = charge;
            let appended = partition.append_produced(&valid);
            if appended != Err(ErrorCode::KafkaStorageError) {
                retry.disarm();
            }
            appended
        }))
    }

    fn append_produced(self: &Arc<Self>, valid: &ValidBatch) -> Result<Appended, ErrorCode> {
        let result = self.append_batch(self.lock_writes(), &valid.batch, valid.origin, valid.validated_at);
        self.traffic.produced(result.is_ok());
        result
    }

    fn validate(
        &self,
        records: Bytes,
        options: ProduceOptions,
        budget: &mut CodecBudget,
    ) -> Result<ValidBatch, Rejection> {
        let reject = |code: ErrorCode| Rejection::new(code, "");
        self.check_leader(LeaderEpoch::NONE).map_err(reject)?;
        self.check_writable()?;
        let (config, now) = (self.config.load(), now());
        let record_bytes_max = clamp::count(config.max_decompressed_message_bytes);
        let valid =
            validate_produced_within(records, &rules(&config, options), record_bytes_max, budget, now)?;
        let batch = valid.batch();
        if batch.size_bytes() > usize::try_from(config.segment_bytes).unwrap_or(usize::MAX) {
            return Err(reject(ErrorCode::RecordListTooLarge));
        }
        let origin = AppendOrigin::Client { acks_all: options.acks_all, transaction: options.transaction };
        Ok(ValidBatch { batch: batch.clone(), origin, validated_at: now })
    }

    /// Returns the verification guard for the first batch of a transaction. `sequence` is the sequence number of that batch.
    /// After the coordinator has verified the transaction, the caller must pass the guard to the append. Returns `None` if a
    /// transaction is already open.
    pub(crate) fn guard(
        &self,
        producer: (ProducerId, ProducerEpoch),
        sequence: i32,
        bumps_epoch: bool,
    ) -> Result<Option<u64>, ErrorCode> {
        self.check_leader(LeaderEpoch::NONE)?;
        self.check_writable().map_err(|rejection| rejection.code)?;
        self.lock().guard(producer, sequence, bumps_epoch, now())
    }

    /// Appends a marker that ends a transaction in this partition. Blocks.
    pub(crate) fn append_marker(
        self: &Arc<Self>,
        batch: &RecordBatch,
        marker: Marker,
    ) -> Result<Appended, ErrorCode> {
        self.check_leader(LeaderEpoch::NONE)?;
        self.append_batch(self.lock_writes(), batch, AppendOrigin::Marker(marker), now())
    }

    /// Appends a batch from a local coordinator. Fails unless this broker has been the leader continuously since `led_since`.
    /// Blocks.
    pub(crate) fn append(
        self: &Arc<Self>,
        batch: &RecordBatch,
        origin: AppendOrigin,
        led_since: LeaderEpoch,
    ) -> Result<Appended, ErrorCode> {
        let config = self.config.load();
        if batch.size_bytes() > usize::try_from(config.max_message_bytes).unwrap_or(usize::MAX) {
            return Err(ErrorCode::MessageTooLarge);
        }
        let writes = self.lock_writes();
        if self.lock().led_since() != Some(led_since) {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        self.append_batch(writes, batch, origin, now())
    }

    fn append_batch(
        self: &Arc<Self>,
        _writes: MutexGuard<'_, ()>,
        batch: &RecordBatch,
        origin: AppendOrigin,
        now: Timestamp,
    ) -> Result<Appended, ErrorCode> {
        self.dir.load().health.check_write()?;
        let (config, header) = (self.config.load(), batch.header());
        let mut state = self.lock();
        let plan = match state.plan_append(header, origin) {
            Err(ErrorCode::OutOfOrderSequenceNumber) if state.needs_batch_reload(header) => {
                drop(state);
                let headers = self.read_log(producers::recent_batches)?;
                state = self.lock();
                headers.iter().rev().for_each(|header| state.reload_batch(header));
                state.plan_append(header, origin)?
            }
            Err(ErrorCode::NotEnoughReplicas) => {
                state.expect_retry(header, now);
                return Err(ErrorCode::NotEnoughReplicas);
            }
            plan => plan?,
        };
        let (base_offset, leader_epoch) = match plan {
            AppendPlan::Append { base_offset, leader_epoch } => (base_offset, leader_epoch),
            AppendPlan::Duplicate(batch) => {
                return Ok(Appended {
                    base_offset: batch.first_offset(),
                    last_offset: batch.last_offset,
                    // As in Kafka, this is the timestamp of the original batch, regardless of the topic's timestamp type.
                    log_append_time: batch.timestamp,
                    log_start_offset: self.log().start_offset(),
                    leader_epoch: state.leader_epoch(),
                });
            }
        };
        let last_offset = base_offset + i64::from(header.last_offset_delta);
        let is_due = last_offset + 1 - self.log().durable_end() >= config.flush_messages;
        drop(state);
        let has_own_epoch = matches!(origin, AppendOrigin::Marker(marker) if marker.has_own_epoch);
        let batches = [AssignedBatch { batch, base_offset, leader_epoch }];
        let (state, appended) =
            self.write(&batches, WriteOptions { awaits_sync: is_due, has_own_epoch }, now);
        self.publish(&state);
        self.flush_if_awaited(&state);
        appended?;
        debug_assert!(state.log_end() == last_offset + 1, "the batch is at its planned offsets");
        debug_assert!(state.check_leader(leader_epoch).is_ok(), "the role stays during an append");
        self.traffic.appended(batch.size_bytes(), header.count);
        self.unreported.produced(batch.size_bytes());
        Ok(Appended {
            base_offset,
            last_offset,
            log_append_time: if header.attributes.is_log_append_time() { now } else { Timestamp::NONE },
            log_start_offset: self.log().start_offset(),
            leader_epoch,
        })
    }

    /// Appends the batches of a leader or a follower, and returns the state with the batches applied. The caller holds the `writes`
    /// lock, and must publish the state.
    pub(super) fn write(
        &self,
        batches: &[AssignedBatch<'_>],
        options: WriteOptions,
        now: Timestamp,
    ) -> (MutexGuard<'_, Replica>, Result<(), Failure>) {
        if self.failures.close_cause().is_some() {
            return (self.lock(), Err(Failure::Closed));
        }
        let mut deferred = DeferredProducers::new(self);
        let appended = self.change_log(|log| log.append_copied(batches, now, &mut deferred)).map(drop);
        let mut state = self.lock();
        if options.awaits_sync {
            state.require_sync();
        }
        deferred.apply_to(&mut ReplicaProducers {
            replica: &mut state,
            now,
            has_own_epoch: options.has_own_epoch,
        });
        let appended = self.close_if_appends_keep_failing(&state, appended, now);
        (state, appended)
    }
}

fn rules(config: &TopicConfig, options: ProduceOptions) -> ValidationRules {
    let create_time = TimestampRule::CreateTime {
        before_max_ms: config.message_timestamp_before_max_ms,
        after_max_ms: config.message_timestamp_after_max_ms,
    };
    ValidationRules {
        timestamps: if config.log_append_time { TimestampRule::LogAppendTime } else { create_time },
        compacted: config.cleanup_compact,
        compression: target_compression(config.compression_type),
        batch_bytes_max: usize::try_from(config.max_message_bytes).unwrap_or(usize::MAX),
        zstd_allowed: options.zstd_allowed,
    }
}

fn target_compression(compression: CompressionType) -> Option<TargetCompression> {
    let target = |codec, level| Some(TargetCompression { codec, level });
    match compression {
        CompressionType::Producer => None,
        CompressionType::Uncompressed => target(Compression::None, None),
        // -1 selects the codec's default level.
        CompressionType::Gzip(level) => target(Compression::Gzip, Some(level).filter(|level| *level > 0)),
        CompressionType::Snappy => target(Compression::Snappy, None),
        CompressionType::Lz4(level) => target(Compression::Lz4, Some(level)),
        CompressionType::Zstd(level) => target(Compression::Zstd, Some(level)),
    }
}
