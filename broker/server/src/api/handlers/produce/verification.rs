//! Transaction verification (KIP-890). Before a transaction first writes to a partition, the coordinator must confirm that the
//! partition is part of the transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_core::transaction::{Producer, TopicPartition};
use milena_protocol::ErrorCode;
use milena_protocol::messages::produce::{PartitionProduceData, ProduceRequest};
use milena_protocol::records::{BatchHeader, Rejection};

use super::{TopicAttempt, header};
use crate::broker::Broker;
use crate::replica::partition::Partition;
use crate::request::RequestContext;
use crate::transactions::{VerificationRequest, verify};

/// The first version in which Produce adds partitions to the transaction.
pub(super) const ADDS_VERSION: i16 = 12;
/// The first version that has TRANSACTION_ABORTABLE.
const ABORTABLE_VERSION: i16 = 11;

/// For each partition, the verification guard to pass to the append, or the coordinator's rejection.
pub(super) type Verifications = BTreeMap<TopicPartition, Result<u64, Rejection>>;

/// Finds the rejected batches that would start a transaction in their partition. Asks the coordinator to verify that these
/// partitions are part of the transaction.
pub(super) async fn verify_rejected(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: &ProduceRequest,
    topic_attempt: &[TopicAttempt],
) -> Verifications {
    let Some(id) = &request.transactional_id else { return Verifications::new() };
    let (mut producer, mut guards) = (None, BTreeMap::new());
    for (topic, topic_attempt) in request.topic_data.iter().zip(topic_attempt) {
        let rejected =
            topic.partition_data.iter().zip(&topic_attempt.partitions).filter(|(_, it)| it.result.is_err());
        for (data, topic_attempt) in rejected {
            let (Some(partition), Some(header)) = (&topic_attempt.partition, transactional(data)) else {
                continue;
            };
            let Ok(Some(guard)) = guard(partition, &header, context.version) else { continue };
            producer = Some(Producer { id: header.producer_id, epoch: header.producer_epoch });
            guards.insert((partition.topic().clone(), partition.index().0), guard);
        }
    }
    let Some(producer) = producer else { return Verifications::new() };
    let partitions: BTreeSet<_> = guards.keys().cloned().collect();
    let adds = context.version >= ADDS_VERSION;
    let codes = verify(broker, &VerificationRequest { id: id.clone(), producer, partitions, adds }).await;
    let verification_result = |(partition, guard)| {
        let code = codes.get(&partition).copied().unwrap_or(ErrorCode::NetworkException);
        let verification_result =
            if code.is_none() { Ok(guard) } else { Err(producer_error(code, context.version)) };
        (partition, verification_result)
    };
    guards.into_iter().map(verification_result).collect()
}

/// Returns the verification guard that the batch needs if it is the first batch of a transaction.
pub(super) fn guard(
    partition: &Partition,
    header: &BatchHeader,
    version: i16,
) -> Result<Option<u64>, ErrorCode> {
    partition.guard(
        (header.producer_id, header.producer_epoch),
        header.base_sequence,
        version >= ADDS_VERSION,
    )
}

/// Returns the header of the first batch if the batch is transactional.
pub(super) fn transactional(data: &PartitionProduceData) -> Option<BatchHeader> {
    header(data)?.ok().filter(|header| header.attributes.is_transactional() && header.has_producer_id())
}

/// Converts a coordinator error to an error for the Produce response. A producer that uses this `version` might not retry after
/// the original error.
fn producer_error(code: ErrorCode, version: i16) -> Rejection {
    let unverified = || {
        format!(
            "Unable to verify the partition has been added to the transaction. Underlying error: {}",
            code.name()
        )
    };
    match code {
        ErrorCode::ProducerFenced => Rejection::new(ErrorCode::InvalidProducerEpoch, ""),
        ErrorCode::TransactionAbortable if version < ABORTABLE_VERSION => {
            Rejection::new(ErrorCode::InvalidTxnState, "Partition was not added to the transaction")
        }
        ErrorCode::NetworkException
        | ErrorCode::CoordinatorLoadInProgress
        | ErrorCode::CoordinatorNotAvailable
        | ErrorCode::NotCoordinator => Rejection::new(ErrorCode::NotEnoughReplicas, unverified()),
        ErrorCode::ConcurrentTransactions if version < ADDS_VERSION => {
            Rejection::new(ErrorCode::NotEnoughReplicas, unverified())
        }
        code => Rejection::new(code, ""),
    }
}
