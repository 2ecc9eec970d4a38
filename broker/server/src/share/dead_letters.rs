//! Writes the dead letters of a share partition (KIP-1191), and then archives their records.
//!
//! - A dead letter is produced with `acks=all`, after the archiving state of its record is stored.
//! - Every failure is retried while the share partition exists. Kafka drops the dead letter after at most five attempts.
//! - It is dropped only if the group no longer has a dead-letter topic.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use milena_client::ClientError;
use milena_core::clamp;
use milena_core::share::dead_letter::{self, BATCH_BYTES_MAX, DeadLetter, Destination, Target};
use milena_protocol::messages::create_topics::{CreatableTopic, CreateTopicsRequest};
use milena_protocol::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use milena_protocol::{ErrorCode, Records};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout};

use super::Shares;
use super::leader::LeaderSharePartition;
use crate::object_storage::tiering::{Loading, RemoteRead};
use crate::replica::partition::ReadRequest;
use crate::rpc::broker_channel::BrokerChannel;
use crate::rpc::controller_channel::ControllerChannel;
use crate::runtime::task::spawn_blocking;

/// Maximum memory that all attempts on this broker reserve. A source batch or a single record can exceed its reservation.
const RESERVED_BYTES_MAX: usize = 16 << 20;
/// The reservation of an attempt until it has read its source records.
const READ_BYTES: u32 = 2 << 20;
/// The smallest reservation, which limits the number of concurrent requests.
const SEND_BYTES_MIN: usize = 64 << 10;
/// The estimated memory of a dead letter without its key and value.
const LETTER_BYTES: usize = 512;
/// This many consecutive loads without records count as a failure, because a load does not report bucket errors. A read needs
/// up to four: a listing, the size of a footer, the footer, and a block.
const LOADS_MAX: u32 = 6;
/// Maximum number of dead letters in one attempt.
const LETTERS_MAX: usize = 2000;
/// Time limit of a request. It is shorter than the default of `request.timeout.ms`, which limits the whole connection.
const TIMEOUT_MS: i32 = 25_000;
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Minimum time between two warnings for a share partition.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
const ACKS_ALL: i16 = -1;

/// The connections and counters for all dead letters of this broker.
pub(crate) struct DeadLetters {
    brokers: BrokerChannel,
    controller: ControllerChannel,
    /// One permit for each byte.
    memory: Semaphore,
    pub(crate) written: AtomicU64,
    pub(crate) dropped: AtomicU64,
    pub(crate) retries: AtomicU64,
}

/// A failure that is retried.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("check topic: {0}")]
    Invalid(&'static str),
    #[error("read source records: {0}")]
    Read(ErrorCode),
    #[error("load source records: the bucket is unavailable, or reads are throttled")]
    Load,
    #[error("create topic: {0}")]
    Create(ErrorCode),
    #[error("produce: {0}")]
    Produce(ErrorCode),
    #[error("send request: {0}")]
    Send(#[from] ClientError),
}

impl DeadLetters {
    pub(super) fn new(brokers: BrokerChannel, controller: ControllerChannel) -> Self {
        let memory = Semaphore::new(RESERVED_BYTES_MAX);
        Self { brokers, controller, memory, written: 0.into(), dropped: 0.into(), retries: 0.into() }
    }

    async fn create(&self, topic: CreatableTopic) -> Result<(), Failure> {
        let request =
            CreateTopicsRequest { topics: vec![topic], timeout_ms: TIMEOUT_MS, validate_only: false };
        let result = self.controller.send(&request).await?.topics.pop();
        match result.map_or(ErrorCode::UnknownServerError, |result| result.error_code.into()) {
            ErrorCode::None | ErrorCode::TopicAlreadyExists => Ok(()),
            code => Err(Failure::Create(code)),
        }
    }

    /// Sends one batch and returns the partition's error code.
    async fn produce(&self, target: &Target, batch: Bytes) -> Result<ErrorCode, ClientError> {
        let Some(leader) = target.leader else { return Ok(ErrorCode::LeaderNotAvailable) };
        let partition_data =
            vec![PartitionProduceData { index: target.index.0, records: Some(Records::Bytes(batch)) }];
        let topic_data =
            vec![TopicProduceData { name: target.name.clone(), topic_id: target.id.0, partition_data }];
        let request =
            ProduceRequest { transactional_id: None, acks: ACKS_ALL, timeout_ms: TIMEOUT_MS, topic_data };
        let topic = self.brokers.send(leader, &request).await?.responses.pop();
        let result = topic.and_then(|mut topic| topic.partition_responses.pop());
        Ok(result.map_or(ErrorCode::UnknownServerError, |result| result.error_code.into()))
    }
}

/// The writer of one share partition's dead letters.
pub(super) struct Writer<'a> {
    shares: &'a Shares,
    source: &'a LeaderSharePartition,
    state_epoch: i32,
    /// The number of consecutive loads without records, modulo [`LOADS_MAX`].
    loads: u32,
    last_retry_warning: Option<Instant>,
}

impl<'a> Writer<'a> {
    pub(super) fn new(shares: &'a Shares, source: &'a LeaderSharePartition, state_epoch: i32) -> Self {
        Self { shares, source, state_epoch, loads: 0, last_retry_warning: None }
    }

    /// Returns only when the share partition must stop.
    pub(super) async fn run(mut self) -> Result<(), ErrorCode> {
        while let Some((changes, archiving)) =
            self.source.change(|state, _| (state.changes(), state.first_archiving()))
        {
            if archiving.is_some() {
                // The box keeps the task of a share partition without dead letters small.
                Box::pin(self.write_with_retries()).await?;
            } else {
                self.source.stored(changes + 1).await?;
            }
        }
        Ok(())
    }

    async fn write_with_retries(&mut self) -> Result<(), ErrorCode> {
        let (key, mut pause) = (&self.source.key, FIRST_PAUSE);
        while let Some((changes, letters)) =
            self.source.change(|state, _| (state.changes(), state.dead_letters(LETTERS_MAX)))
        {
            self.source.stored(changes).await?;
            // The retries keep the share partition loaded without members, when an administrator can reset or delete its state.
            // This read must follow the pending write, because the coordinator accepts writes to a new state once it is read.
            if pause > FIRST_PAUSE && self.source.was_reset(self.shares, self.state_epoch).await == Ok(true) {
                return Err(ErrorCode::FencedStateEpoch);
            }
            let Err(error) = self.attempt(letters).await else { break };
            self.shares.dead_letters.retries.fetch_add(1, Ordering::Relaxed);
            if should_warn(&mut self.last_retry_warning) {
                tracing::warn!(%key, %error, "cannot write dead letters; retrying");
            }
            sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 2);
        }
        Ok(())
    }

    /// Writes some of `letters`, or prepares the next attempt by creating the topic or loading tiered records.
    async fn attempt(&mut self, mut letters: Vec<DeadLetter>) -> Result<(), Failure> {
        let Shares { config, quorum, dead_letters, .. } = self.shares;
        let destination =
            dead_letter::destination(&quorum.image(), config.node_id, &config.properties, &self.source.key);
        match destination {
            Destination::Removed => self.archive(&letters, &dead_letters.dropped),
            Destination::Invalid(reason) => return Err(Failure::Invalid(reason)),
            Destination::Missing(topic) => {
                dead_letters.create(topic).await?;
                // This broker's metadata may not contain the topic yet.
                sleep(FIRST_PAUSE).await;
            }
            Destination::Ready(target) => {
                let reserved = dead_letters.memory.acquire_many(READ_BYTES).await;
                let mut reserved = reserved.expect("the semaphore is never closed");
                let Some(loading) = self.copy(&target, &mut letters).await.map_err(Failure::Read)? else {
                    self.loads = 0;
                    release_unused(&mut reserved, &letters);
                    return self.send(&target, &mut letters).await;
                };
                drop(reserved);
                self.loads = (self.loads + 1) % LOADS_MAX;
                if timeout(clamp::millis(TIMEOUT_MS), loading).await.is_err() || self.loads == 0 {
                    return Err(Failure::Load);
                }
            }
        }
        Ok(())
    }

    /// Adds the source records if the group copies them, and keeps only the letters that one read covers. Returns the running
    /// load instead if the records are tiered and not cached.
    async fn copy(
        &self,
        target: &Target,
        letters: &mut Vec<DeadLetter>,
    ) -> Result<Option<Loading>, ErrorCode> {
        let Some(&DeadLetter { offset, .. }) = letters.first().filter(|_| target.copies_records) else {
            return Ok(None);
        };
        let log = &self.source.log;
        let retained = log.log_start_offset()..log.log_end_offset();
        if !retained.contains(&offset) {
            letters.retain(|letter| !retained.contains(&letter.offset));
            return Ok(None);
        }
        let request = ReadRequest::new(offset, if letters.len() > 1 { BATCH_BYTES_MAX } else { 1 });
        let RemoteRead { read, loading } = self.shares.read(log, request).await?;
        if loading.is_some() {
            return Ok(loading);
        }
        let source = log.copy_records(read.records).await?;
        let (wanted, bytes_max) = (std::mem::take(letters), target.bytes_max);
        let copied = spawn_blocking(move || dead_letter::copy_records(wanted, source, bytes_max)).await;
        *letters = copied.map_err(|_| ErrorCode::UnknownServerError)?;
        // The high watermark of a new leader can still be below the record.
        if letters.is_empty() { Err(ErrorCode::OffsetNotAvailable) } else { Ok(None) }
    }

    /// Produces `letters`. After a rejected batch, sends them one by one. A rejected letter is sent again with only its headers.
    async fn send(&self, target: &Target, letters: &mut [DeadLetter]) -> Result<(), Failure> {
        let (LeaderSharePartition { key, log, .. }, dead_letters) = (self.source, &self.shares.dead_letters);
        let (mut next, mut bytes_max) = (0, target.bytes_max.min(BATCH_BYTES_MAX));
        while next < letters.len() {
            let batch = dead_letter::encode(
                key,
                log.topic(),
                &letters[next..],
                crate::runtime::clock::now(),
                bytes_max,
            );
            let sent = &mut letters[next..next + clamp::count(batch.count())];
            debug_assert!(!sent.is_empty(), "each batch has at least one dead letter");
            match dead_letters.produce(target, batch.build().into_bytes()).await? {
                ErrorCode::None => {
                    self.archive(sent, &dead_letters.written);
                    next += sent.len();
                }
                code @ (ErrorCode::MessageTooLarge
                | ErrorCode::RecordListTooLarge
                | ErrorCode::InvalidRecord) => {
                    if sent.len() > 1 {
                        bytes_max = 0;
                    } else if sent[0].copied_bytes() > 0 {
                        (sent[0].key, sent[0].value) = (None, None);
                    } else {
                        return Err(Failure::Produce(code));
                    }
                }
                code => return Err(Failure::Produce(code)),
            }
        }
        Ok(())
    }

    fn archive(&self, letters: &[DeadLetter], counter: &AtomicU64) {
        counter.fetch_add(letters.len() as u64, Ordering::Relaxed);
        self.source.change(|state, _| state.finish_archiving(letters));
    }
}

/// Reduces a reservation to the size of `letters`, so that other attempts can run while this one waits for a stalled topic.
fn release_unused(reserved: &mut SemaphorePermit<'_>, letters: &[DeadLetter]) {
    // The key and value are in the letter and in the request.
    let used_bytes: usize = letters.iter().map(|letter| LETTER_BYTES + 2 * letter.copied_bytes()).sum();
    let unused_bytes = reserved.num_permits().saturating_sub(used_bytes.max(SEND_BYTES_MIN));
    drop(reserved.split(unused_bytes));
}

/// Returns true, and updates `last`, at most once per [`WARNING_INTERVAL`].
fn should_warn(last: &mut Option<Instant>) -> bool {
    let is_due = last.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
    if is_due {
        *last = Some(Instant::now());
    }
    is_due
}

#[cfg(test)]
mod tests {
    use milena_core::share::dead_letter::Cause;
    use milena_protocol::Offset;

    use super::*;

    #[test]
    fn the_size_of_waiting_letters_limits_the_number_of_attempts() {
        for (value_bytes, attempts) in [(100, 225), (BATCH_BYTES_MAX, 8)] {
            let value = Some(vec![0; value_bytes]);
            let letters = [DeadLetter {
                offset: Offset::ZERO,
                delivery_count: 1,
                cause: Cause::Rejected,
                key: None,
                value,
            }];
            let memory = Semaphore::new(RESERVED_BYTES_MAX);
            let mut waiting = Vec::new();
            while let Ok(mut reserved) = memory.try_acquire_many(READ_BYTES) {
                release_unused(&mut reserved, &letters);
                waiting.push(reserved);
            }
            assert_eq!(waiting.len(), attempts);
        }
    }
}
