//! Produce (key 0, versions 0-13): appends one record batch per partition.
//!
//! - The connection's next Produce request can start once the appends are queued. `acks=all` then waits for the high watermarks
//!   of all partitions, at most `timeout_ms` in total.
//! - If a batch is rejected while earlier requests are pending, it is tried again after them, and later requests wait. Otherwise
//!   the cause could be gone before the client sees the error, and later batches would be accepted out of order.
//! - `acks=0` has no response. A failure closes the connection, so that the client notices it.
//! - If a batch is appended but not committed in time, the response contains both an error and the offset of the batch.
//! - Each partition succeeds or fails independently. A retry by an idempotent producer gets the offset of the first attempt.
//! - From version 13, topics are identified by id (KIP-516). Version 8 reports the invalid records (KIP-467), and version 10
//!   reports the new leader (KIP-951).
//! - As in Kafka, only coordinators and the client id `__admin_client` may write to internal topics.
//! - After a topic has grown, a running producer gets LEADER_NOT_AVAILABLE for one partition (`request/refresh.rs`).
//! - A mirrored topic returns POLICY_VIOLATION until it is promoted. So does a new producer that exceeds the memory budget.
//! - The first batch of a transaction in a partition waits until the coordinator has verified it (see `verification`).
//!   Transactional records without a transactional id get TRANSACTIONAL_ID_AUTHORIZATION_FAILED. All transactional batches of a
//!   request must belong to one producer; otherwise the error is INVALID_PRODUCER_ID_MAPPING.
//!
//! Versions 0 to 2 are advertised because old versions of librdkafka disable features without them. As in Apache Kafka, a request
//! with one of these versions closes the connection (KAFKA-18659).

use std::sync::Arc;

use bytes::Bytes;
use bytestring::ByteString;
use milena_core::clamp;
use milena_core::config::broker::coordinators as keys;
use milena_core::metadata::{TopicImage, topic_name};
use milena_core::partition::TransactionCheck;
use milena_protocol::messages::produce::{
    BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceData,
    PartitionProduceResponse, ProduceRequest, ProduceResponse, TopicProduceData, TopicProduceResponse,
};
use milena_protocol::records::{
    BatchError, BatchHeader, CodecBudget, DECOMPRESSED_BYTES_MAX, Rejection, check_produced_form,
};
use milena_protocol::{ErrorCode, NodeId, PartitionIndex, Records, TopicId};
use tokio::time::Instant;

use crate::broker::Broker;
use crate::replica::partition::{Appended, Partition, PendingAppend, ProduceOptions};
use crate::request::{Arrival, HandlerResult, RequestContext};
use crate::runtime::clock::now;
use verification::Verifications;
use waits::{await_appends, commit_all, has_replica};

mod verification;
mod waits;

const ACKS_NONE: i16 = 0;
const ACKS_LEADER: i16 = 1;
const ACKS_ALL: i16 = -1;
/// The client id that may write to internal topics.
const ADMIN_CLIENT_ID: &str = "__admin_client";
/// The error for transactional records in a request without a transactional id.
const MISSING_TRANSACTIONAL_ID: ErrorCode = ErrorCode::TransactionalIdAuthorizationFailed;
/// The error that makes a producer refresh its metadata after its topic has grown.
const MUST_REFRESH: ErrorCode = ErrorCode::LeaderNotAvailable;
/// The first version that supports zstd (KIP-110).
const ZSTD_VERSION: i16 = 7;
/// The codecs may process this many bytes of a request on an async worker. Further batches are validated as expensive work.
const CHEAP_CODEC_BYTES_MAX: usize = 2 << 20;
/// A request may decompress to this many batches of the largest size.
const LARGEST_BATCHES_MAX: usize = 4;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: ProduceRequest,
) -> HandlerResult<ProduceResponse> {
    let (acks, timeout_ms) = (request.acks, request.timeout_ms);
    if [ACKS_NONE, ACKS_LEADER].contains(&acks) && has_replica(broker, context, &request) {
        broker.lifecycle.unreplicated.admit().await;
    }
    let mut budget =
        CodecBudget { batch_bytes_max: broker.memory.budget().frame(), bytes_left: CHEAP_CODEC_BYTES_MAX };
    let mut attempts = append_all(broker, context, &request, &mut budget);
    if first_error(&attempts).is_some() {
        Box::pin(retry(broker, context, &request, &mut attempts, budget)).await;
    } else if allows_pipelining(&attempts) {
        context.position.start_next();
    }
    drop(request);
    let deadline = Instant::now() + clamp::millis(timeout_ms);
    await_appends(&mut attempts).await;
    if acks == ACKS_NONE {
        let error = first_error(&attempts);
        // A later request on this connection must see the records.
        commit_all(&mut attempts, acks, deadline).await;
        return match error {
            Some(error) => HandlerResult::Close(format!("produce with acks=0 failed: {error}")),
            None => HandlerResult::NoResponse,
        };
    }
    commit_all(&mut attempts, acks, deadline).await;
    HandlerResult::Send(respond(broker, context, attempts))
}

/// The result of the append to one partition.
struct PartitionAttempt {
    index: i32,
    partition: Option<Arc<Partition>>,
    result: Result<(), Rejection>,
    /// The queued append, until it has completed.
    pending: Option<PendingAppend>,
    /// The position of the appended records. It is kept even if `result` later becomes an error because the wait for the commit
    /// fails.
    appended: Option<Appended>,
}

struct TopicAttempt {
    name: ByteString,
    id: TopicId,
    partitions: Vec<PartitionAttempt>,
}

fn append_all(
    broker: &Broker,
    context: &RequestContext,
    request: &ProduceRequest,
    budget: &mut CodecBudget,
) -> Vec<TopicAttempt> {
    let (rejection, none) = (request_error(request), Verifications::new());
    let append_topic = |topic: &TopicProduceData| {
        let target = Target::new(topic, request.acks, broker, context, &none);
        let partitions =
            topic.partition_data.iter().map(|data| target.append(data, rejection, budget)).collect();
        TopicAttempt { name: target.name, id: target.id, partitions }
    };
    request.topic_data.iter().map(append_topic).collect()
}

/// Tries the rejected batches again if earlier requests, a verification or a larger budget can change the result.
async fn retry(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: &ProduceRequest,
    attempts: &mut [TopicAttempt],
    mut budget: CodecBudget,
) {
    let had_to_wait = context.position.wait_until_first().await;
    let verifications = verification::verify_rejected(broker, context, request, attempts).await;
    if had_to_wait || !verifications.is_empty() {
        retry_rejected(broker, context, request, attempts, &verifications, &mut budget);
    }
    if budget.bytes_left > 0 {
        return;
    }
    budget.bytes_left = DECOMPRESSED_BYTES_MAX.min(LARGEST_BATCHES_MAX * budget.batch_bytes_max);
    let (account, rejection) = (broker.account(context), request_error(request));
    for (topic, attempts) in request.topic_data.iter().zip(attempts) {
        let target = Target::new(topic, request.acks, broker, context, &verifications);
        for (data, attempt) in topic.partition_data.iter().zip(&mut attempts.partitions) {
            if budget.bytes_left > 0
                && attempt.result.as_ref().is_err_and(|it| it.code == ErrorCode::MessageTooLarge)
            {
                *attempt = account.run_expensive(|| target.append(data, rejection, &mut budget)).await;
            }
        }
    }
}

fn retry_rejected(
    broker: &Broker,
    context: &RequestContext,
    request: &ProduceRequest,
    topic_attempt: &mut [TopicAttempt],
    verifications: &Verifications,
    budget: &mut CodecBudget,
) {
    let rejection = request_error(request);
    let may_change = |it: &Rejection| it.code != MUST_REFRESH;
    for (topic, topic_attempt) in request.topic_data.iter().zip(topic_attempt) {
        let target = Target::new(topic, request.acks, broker, context, verifications);
        let partitions = topic.partition_data.iter().zip(&mut topic_attempt.partitions);
        for (data, topic_attempt) in partitions.filter(|(_, it)| it.result.as_ref().is_err_and(may_change)) {
            *topic_attempt = target.append(data, rejection, budget);
        }
    }
}

/// Returns the error that applies to the whole request, if any.
fn request_error(request: &ProduceRequest) -> Option<ErrorCode> {
    let partitions = || request.topic_data.iter().flat_map(|topic| &topic.partition_data);
    let is_known = matches!(request.acks, ACKS_NONE | ACKS_LEADER | ACKS_ALL);
    let mut producers = partitions().filter_map(verification::transactional);
    let first = producers.next().map(|header| (header.producer_id, header.producer_epoch));
    let has_others = producers.any(|header| Some((header.producer_id, header.producer_epoch)) != first);
    partitions()
        .find_map(|data| first_batch_error(data, request.transactional_id.is_some()))
        .or(has_others.then_some(ErrorCode::InvalidProducerIdMapping))
        .or((!is_known).then_some(ErrorCode::InvalidRequiredAcks))
}

/// Returns the request-level error that the first batch of a partition causes, if any. Kafka looks for transactional batches
/// before all other checks, and fails the whole request if it finds data that is not a valid batch.
fn first_batch_error(data: &PartitionProduceData, has_id: bool) -> Option<ErrorCode> {
    match header(data)? {
        Ok(header) => (header.attributes.is_transactional() && !has_id).then_some(MISSING_TRANSACTIONAL_ID),
        Err(BatchError::Magic(0 | 1)) => None,
        Err(BatchError::Length(_) | BatchError::Magic(_)) => Some(ErrorCode::CorruptMessage),
        Err(_) => None,
    }
}

/// Parses the header of the first batch.
fn header(data: &PartitionProduceData) -> Option<Result<BatchHeader, BatchError>> {
    match &data.records {
        Some(Records::Bytes(records)) => Some(BatchHeader::parse(records)),
        _ => None,
    }
}

/// A topic that the request appends to.
struct Target<'a> {
    broker: &'a Broker,
    context: &'a RequestContext,
    id: TopicId,
    name: ByteString,
    terms: ProduceOptions,
    has_response: bool,
    verifications: &'a Verifications,
}

impl<'a> Target<'a> {
    fn new(
        topic: &TopicProduceData,
        acks: i16,
        broker: &'a Broker,
        context: &'a RequestContext,
        verifications: &'a Verifications,
    ) -> Self {
        let adds = context.version >= verification::ADDS_VERSION;
        let is_verified = || broker.live.current().boolean(&keys::TRANSACTION_PARTITION_VERIFICATION_ENABLE);
        let terms = ProduceOptions {
            acks_all: acks == ACKS_ALL,
            zstd_allowed: context.version >= ZSTD_VERSION,
            transaction: TransactionCheck {
                guard: None,
                is_unchecked: !adds && !is_verified(),
                begins_at_zero: adds,
            },
        };
        let (id, name) = (TopicId(topic.topic_id), topic.name.clone());
        Self { broker, context, id, name, terms, has_response: acks != ACKS_NONE, verifications }
    }

    fn append(
        &self,
        data: &PartitionProduceData,
        request_error: Option<ErrorCode>,
        budget: &mut CodecBudget,
    ) -> PartitionAttempt {
        let index = data.index;
        let reject = |rejection| PartitionAttempt {
            index,
            partition: None,
            result: Err(rejection),
            pending: None,
            appended: None,
        };
        // As in Kafka, these three request-level errors are reported even if the partition is unknown.
        let partition = match (request_error, self.find(PartitionIndex(index))) {
            (
                Some(
                    code @ (MISSING_TRANSACTIONAL_ID
                    | ErrorCode::InvalidProducerIdMapping
                    | ErrorCode::CorruptMessage),
                ),
                _,
            )
            | (_, Err(code)) => {
                return reject(Rejection::new(code, ""));
            }
            (_, Ok(partition)) => partition,
        };
        let records = match &data.records {
            Some(Records::Bytes(records)) => records.clone(),
            _ => Bytes::new(),
        };
        if let Some(code) = request_error {
            let form = check_produced_form(records, self.terms.zstd_allowed);
            return reject(form.err().unwrap_or(Rejection::new(code, "")));
        }
        if self.must_refresh(&partition, data, budget) {
            let message = "The topic has new partitions. Refresh the metadata and send the batch again.";
            return reject(Rejection::new(MUST_REFRESH, message));
        }
        if let Some(Ok(header)) = header(data)
            && header.has_producer_id()
            && let Err(error) =
                partition.admit_producer(header.producer_id, || self.broker.account(self.context))
        {
            return reject(Rejection::new(ErrorCode::PolicyViolation, error.to_string()));
        }
        let result =
            self.terms(&partition, data).and_then(|terms| partition.queue_produced(records, terms, budget));
        let (pending, result) = match result {
            Ok(pending) => (Some(pending), Ok(())),
            Err(rejection) => (None, Err(rejection)),
        };
        PartitionAttempt { index, partition: Some(partition), result, pending, appended: None }
    }

    fn must_refresh(
        &self,
        partition: &Partition,
        data: &PartitionProduceData,
        budget: &mut CodecBudget,
    ) -> bool {
        if !self.has_response {
            self.context.refreshes.keep_open();
            return false;
        }
        let Some(Records::Bytes(records)) = &data.records else { return false };
        self.context.refreshes.wrote(partition.topic_id(), records, &self.broker.producer_connections);
        let grown = self.broker.grown_topics.load().get(partition.topic()).cloned();
        let Some(change) = grown.or_else(|| self.broker.silence.load().as_ref()?.change_for(self.context))
        else {
            return false;
        };
        let (topic, index, is_first) =
            (partition.topic(), partition.index(), self.context.position.is_first());
        self.context.refreshes.rejects(
            &Arrival { topic, index, records, is_first, at: Instant::now(), now: now() },
            &change,
            budget,
        )
    }

    /// Returns the append options, including the verification guard if the batch needs one.
    fn terms(&self, partition: &Partition, data: &PartitionProduceData) -> Result<ProduceOptions, Rejection> {
        let mut terms = self.terms;
        let header = verification::transactional(data).filter(|_| !terms.transaction.is_unchecked);
        let reject = |code| partition.check_writable().err().unwrap_or(Rejection::new(code, ""));
        let guard = header
            .map_or(Ok(None), |header| verification::guard(partition, &header, self.context.version))
            .map_err(reject)?;
        if guard.is_some() {
            let verification_result =
                self.verifications.get(&(partition.topic().clone(), partition.index().0));
            let unverified = || Err(reject(ErrorCode::InvalidTxnState));
            terms.transaction.guard = Some(verification_result.cloned().unwrap_or_else(unverified)?);
        }
        Ok(terms)
    }

    fn find(&self, index: PartitionIndex) -> Result<Arc<Partition>, ErrorCode> {
        let partitions = &self.broker.partitions;
        let partition = if self.context.version >= 13 {
            partitions.by_id(self.id, index)?
        } else {
            partitions.by_name(&self.name, index)?
        };
        if topic_name::is_internal(partition.topic()) && self.context.client_id != ADMIN_CLIENT_ID {
            return Err(ErrorCode::InvalidTopicException);
        }
        Ok(partition)
    }
}

fn allows_pipelining(attempts: &[TopicAttempt]) -> bool {
    let mut partitions = attempts.iter().flat_map(|topic| &topic.partitions).flat_map(|it| &it.partition);
    partitions.all(|partition| partition.dir().io.backlog.allows_pipelining())
}

fn first_error(attempt: &[TopicAttempt]) -> Option<ErrorCode> {
    let mut partitions = attempt.iter().flat_map(|topic| &topic.partitions);
    partitions.find_map(|attempt| attempt.result.as_ref().err().map(|rejection| rejection.code))
}

fn respond(broker: &Broker, context: &RequestContext, attempt: Vec<TopicAttempt>) -> ProduceResponse {
    let mut leaders = Vec::new();
    let image = broker.image();
    let mut respond_partition = |topic: Option<&TopicImage>, attempt: PartitionAttempt| {
        let is_moved =
            matches!(&attempt.result, Err(rejection) if rejection.code == ErrorCode::NotLeaderOrFollower);
        let moved =
            topic.filter(|_| is_moved).and_then(|topic| topic.partition(PartitionIndex(attempt.index)));
        // After a hint at this broker, librdkafka would not repeat a Metadata request that went to a silent one.
        let leader =
            moved.filter(|moved| ![NodeId::NONE, broker.node_id].contains(&moved.leader)).map(|moved| {
                leaders.push(moved.leader);
                LeaderIdAndEpoch { leader_id: moved.leader.0, leader_epoch: moved.leader_epoch.0 }
            });
        PartitionProduceResponse { current_leader: leader.unwrap_or_default(), ..partition_response(attempt) }
    };
    let respond_topic = |topic: TopicAttempt| {
        let known =
            if topic.name.is_empty() { image.topic_by_id(topic.id) } else { image.topic(&topic.name) };
        let partitions = topic.partitions.into_iter().map(|attempt| respond_partition(known, attempt));
        TopicProduceResponse {
            partition_responses: partitions.collect(),
            name: topic.name,
            topic_id: topic.id.0,
        }
    };
    let responses = attempt.into_iter().map(respond_topic).collect();
    leaders.sort_unstable();
    leaders.dedup();
    let endpoint = |leader| {
        let leader = image.broker(leader)?;
        let endpoint = leader.endpoint(&context.listener.name)?;
        let (host, port) = (endpoint.host.clone(), i32::from(endpoint.port));
        Some(NodeEndpoint { node_id: leader.id.0, host, port, rack: leader.rack.clone() })
    };
    let node_endpoints = leaders.into_iter().filter_map(endpoint).collect();
    ProduceResponse { responses, node_endpoints, ..ProduceResponse::default() }
}

fn partition_response(attempt: PartitionAttempt) -> PartitionProduceResponse {
    match (attempt.result, attempt.appended) {
        (Ok(()), Some(appended)) => appended_response(attempt.index, appended),
        (Err(rejection), Some(appended)) => PartitionProduceResponse {
            error_code: rejection.code.code(),
            ..appended_response(attempt.index, appended)
        },
        (Ok(()), None) => unreachable!("every queued append was awaited"),
        (Err(rejection), None) => PartitionProduceResponse {
            index: attempt.index,
            error_code: rejection.code.code(),
            base_offset: -1,
            log_start_offset: attempt
                .partition
                .filter(|_| reports_log_start(rejection.code))
                .map_or(-1, |partition| partition.log_start_offset().0),
            record_errors: rejection.records.into_iter().map(record_error).collect(),
            error_message: Some(rejection.message)
                .filter(|message| !message.is_empty())
                .map(ByteString::from),
            ..PartitionProduceResponse::default()
        },
    }
}

fn appended_response(index: i32, appended: Appended) -> PartitionProduceResponse {
    PartitionProduceResponse {
        index,
        base_offset: appended.base_offset.0,
        log_append_time_ms: appended.log_append_time.0,
        log_start_offset: appended.log_start_offset.0,
        ..PartitionProduceResponse::default()
    }
}

/// Returns true if Kafka reports the log start offset with this error. Kafka does so only for errors from the validation of
/// records and sequence numbers.
fn reports_log_start(code: ErrorCode) -> bool {
    !matches!(
        code,
        ErrorCode::NotLeaderOrFollower
            | ErrorCode::MessageTooLarge
            | ErrorCode::RecordListTooLarge
            | ErrorCode::CorruptMessage
            | ErrorCode::KafkaStorageError
            | ErrorCode::UnsupportedCompressionType
    )
}

fn record_error((batch_index, message): (i32, String)) -> BatchIndexAndErrorMessage {
    BatchIndexAndErrorMessage { batch_index, batch_index_error_message: Some(message.into()) }
}

#[cfg(test)]
mod tests {
    use milena_protocol::{LeaderEpoch, Offset, Timestamp};

    use super::*;

    #[test]
    fn records_that_are_not_committed_in_time_are_reported_with_their_offset() {
        let appended = Appended {
            base_offset: Offset(7),
            last_offset: Offset(8),
            log_append_time: Timestamp(5),
            log_start_offset: Offset(2),
            leader_epoch: LeaderEpoch(0),
        };
        let response = |appended| {
            let result = Err(Rejection::new(ErrorCode::RequestTimedOut, ""));
            let response = partition_response(PartitionAttempt {
                pending: None,
                index: 1,
                partition: None,
                result,
                appended,
            });
            assert_eq!((response.index, response.error_code), (1, ErrorCode::RequestTimedOut.code()));
            (response.base_offset, response.log_append_time_ms, response.log_start_offset)
        };
        assert_eq!(response(Some(appended)), (7, 5, 2));
        assert_eq!(response(None), (-1, -1, -1));
    }
}
