//! Asks the coordinator of a transaction before its first batch is appended to a partition (KIP-890).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_core::transaction::{Producer, TopicPartition};
use milena_protocol::ErrorCode;
use milena_protocol::messages::produce::{PartitionProduceData, ProduceRequest};
use milena_protocol::records::{BatchHeader, Rejection};

use super::{TriedTopic, header};
use crate::broker::Broker;
use crate::replica::partition::Partition;
use crate::request::RequestContext;
use crate::transactions::{Asked, verify};

/// The first version that has partitions added to the transaction.
pub(super) const ADDS_VERSION: i16 = 12;
/// The first version that has TRANSACTION_ABORTABLE.
const ABORTABLE_VERSION: i16 = 11;

/// What to show the partition, or why the coordinator refuses.
pub(super) type Agreements = BTreeMap<TopicPartition, Result<u64, Rejection>>;

/// Asks about every refused partition whose batch would begin a transaction there.
pub(super) async fn seek(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: &ProduceRequest,
    tried: &[TriedTopic],
) -> Agreements {
    let Some(id) = &request.transactional_id else { return Agreements::new() };
    let (mut producer, mut guards) = (None, BTreeMap::new());
    for (topic, tried) in request.topic_data.iter().zip(tried) {
        let refused = topic.partition_data.iter().zip(&tried.partitions).filter(|(_, it)| it.result.is_err());
        for (data, tried) in refused {
            let (Some(partition), Some(header)) = (&tried.partition, transactional(data)) else { continue };
            let Ok(Some(guard)) = guard(partition, &header) else { continue };
            producer = Some(Producer { id: header.producer_id, epoch: header.producer_epoch });
            guards.insert((partition.topic.clone(), partition.index.0), guard);
        }
    }
    let Some(producer) = producer else { return Agreements::new() };
    let partitions: BTreeSet<_> = guards.keys().cloned().collect();
    let adds = context.version >= ADDS_VERSION;
    let codes = verify(broker, &Asked { id: id.clone(), producer, partitions, adds }).await;
    let agreement = |(partition, guard)| {
        let code = codes.get(&partition).copied().unwrap_or(ErrorCode::NetworkException);
        let agreement = if code.is_none() { Ok(guard) } else { Err(refusal(code, context.version)) };
        (partition, agreement)
    };
    guards.into_iter().map(agreement).collect()
}

/// What the batch has to show, if it is the first of a transaction.
pub(super) fn guard(partition: &Partition, header: &BatchHeader) -> Result<Option<u64>, ErrorCode> {
    partition.guard((header.producer_id, header.producer_epoch), header.base_sequence)
}

/// The header of a batch that belongs to a transaction.
pub(super) fn transactional(data: &PartitionProduceData) -> Option<BatchHeader> {
    header(data)?.ok().filter(|header| header.attributes.is_transactional() && header.has_producer_id())
}

/// What a producer hears, whose version may not retry the coordinator's own errors.
fn refusal(code: ErrorCode, version: i16) -> Rejection {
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
