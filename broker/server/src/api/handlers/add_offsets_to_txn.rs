//! AddOffsetsToTxn (key 25, versions 0-4): adds a group's offsets to a transaction.
//!
//! The group's partition of `__consumer_offsets` is added to the transaction. Producers that use transaction version 2 do not
//! send this request, because TxnOffsetCommit adds the partition (KIP-890). Up to API version 1, PRODUCER_FENCED is returned as
//! INVALID_PRODUCER_EPOCH.

use std::sync::Arc;

use milena_core::transaction::{AddPartitions, Producer};
use milena_protocol::messages::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use milena_protocol::{ErrorCode, ProducerEpoch, ProducerId};

use crate::api::handlers::coordinator_topics;
use crate::broker::Broker;
use crate::coordinator::OFFSETS_TOPIC;
use crate::request::RequestContext;
use crate::transactions;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: AddOffsetsToTxnRequest,
) -> AddOffsetsToTxnResponse {
    let code = add(broker, context, request).await.err().unwrap_or_default();
    let code = if context.version < 2 { transactions::for_older_clients(code) } else { code };
    AddOffsetsToTxnResponse { error_code: code.code(), ..Default::default() }
}

async fn add(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: AddOffsetsToTxnRequest,
) -> Result<(), ErrorCode> {
    let partition =
        coordinator_topics::partition_for(broker, context, &request.group_id, &broker.coordinators).await?;
    let add = AddPartitions {
        id: request.transactional_id,
        producer: Producer {
            id: ProducerId(request.producer_id),
            epoch: ProducerEpoch(request.producer_epoch),
        },
        partitions: [(OFFSETS_TOPIC.into(), partition.0)].into(),
        version: 0,
    };
    transactions::add(broker, broker.account(context), add).await
}
