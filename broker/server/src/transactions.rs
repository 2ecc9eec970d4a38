//! Transaction support outside the coordinator: writing markers to every partition, aborting after a timeout, and verifying a
//! transaction with its coordinator before a leader appends its first batch.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Weak};

use bytestring::ByteString;
use milena_core::machine::TypedRequest;
use milena_core::metadata::MetadataImage;
use milena_core::metadata::features::TRANSACTION_VERSION;
use milena_core::transaction::{AddPartitions, Effect, Producer, TimeOut, TopicPartition, Transactions};
use milena_protocol::{ErrorCode, PartitionIndex, ProducerId};
use tokio_util::sync::CancellationToken;

use crate::broker::Broker;
use crate::coordinator::OVER_BUDGET;
use crate::memory::Account;
use crate::runtime::task;

mod markers;
mod message;
mod verification;

pub(crate) use message::WriteTxnMarkersRequest;
pub(crate) use verification::{VerificationRequest, verify};

/// Returns the finalized level of `transaction.version`.
pub(crate) fn level(image: &MetadataImage) -> i16 {
    image.features().get(TRANSACTION_VERSION).copied().unwrap_or_default()
}

/// Sends a request to the coordinator of `id`, which must run on this broker.
pub(crate) async fn call_coordinator<Q: TypedRequest<Transactions>>(
    broker: &Broker,
    id: &str,
    request: Q,
) -> Result<Q::Response, ErrorCode> {
    if id.is_empty() {
        return Err(ErrorCode::InvalidRequest);
    }
    broker.transactions.call(id, request).await
}

/// Sends a request that returns the producer of a transactional id. If the producer's epochs are exhausted, repeats the request
/// with a new producer id.
pub(crate) async fn producer<
    Q: TypedRequest<Transactions, Response = Result<Option<Producer>, ErrorCode>>,
>(
    broker: &Broker,
    account: Account,
    id: &str,
    make_request: impl Fn(Option<ProducerId>) -> Q,
) -> Result<Producer, ErrorCode> {
    if let Some(producer) = call_coordinator(broker, id, make_request(None)).await.flatten()? {
        return Ok(producer);
    }
    let fresh = Some(fresh_id(broker).await?);
    broker
        .transactions
        .call_for(account, id, make_request(fresh))
        .await
        .flatten()?
        .ok_or(ErrorCode::UnknownServerError)
}

/// Adds partitions to a transaction.
pub(crate) async fn add(broker: &Broker, account: Account, request: AddPartitions) -> Result<(), ErrorCode> {
    if request.id.is_empty() {
        return Err(ErrorCode::InvalidRequest);
    }
    // The marker adds the producer to each partition, even without a batch. A leader has already charged its client.
    for (topic, index) in request.partitions.iter().filter(|_| !account.is_node()) {
        if let Ok(partition) = broker.partitions.by_name(topic, PartitionIndex(*index)) {
            partition.admit_producer(request.producer.id, || account.clone()).map_err(|_| OVER_BUDGET)?;
        }
    }
    broker.transactions.call_for(account, &request.id.clone(), request).await.flatten()
}

/// Allocates an unused producer id.
pub(crate) async fn fresh_id(broker: &Broker) -> Result<ProducerId, ErrorCode> {
    broker.partitions.next_producer_id(&broker.controller, broker.lifecycle.epoch()).await
}

/// Maps PRODUCER_FENCED to the error code that older clients support.
pub(crate) fn for_older_clients(code: ErrorCode) -> ErrorCode {
    if code == ErrorCode::ProducerFenced { ErrorCode::InvalidProducerEpoch } else { code }
}

/// Groups partitions by topic name.
pub(crate) fn by_topic<'a>(
    partitions: impl IntoIterator<Item = &'a TopicPartition>,
) -> BTreeMap<ByteString, Vec<i32>> {
    let mut topics: BTreeMap<ByteString, Vec<i32>> = BTreeMap::new();
    for (topic, partition) in partitions {
        topics.entry(topic.clone()).or_default().push(*partition);
    }
    topics
}

/// Returns the function that executes the effects of transaction coordinators. Each effect runs in a task that is cancelled when
/// its coordinator stops.
pub(crate) fn effect_executor(
    broker: Weak<Broker>,
) -> impl Fn(Effect, CancellationToken) + Send + Sync + 'static {
    move |effect, cancel| {
        let Some(broker) = broker.upgrade() else { return };
        task::spawn(async move {
            let work = pin!(async {
                match effect {
                    Effect::WriteMarkers(markers) => markers::write(&broker, markers).await,
                    // Boxed to keep this task small, because every transaction spawns one.
                    Effect::TimeOut(id, producer) => Box::pin(time_out(&broker, id, producer)).await,
                }
            });
            cancel.run_until_cancelled(work).await;
        });
    }
}

/// Aborts a transaction that has timed out. A failure is only logged, because the coordinator detects the timeout again.
async fn time_out(broker: &Arc<Broker>, id: ByteString, producer: Producer) {
    let aborted = async {
        let (fresh, level) = (fresh_id(broker).await?, level(&broker.image()));
        let request = TimeOut { id: id.clone(), producer, fresh, level };
        call_coordinator(broker, &id, request).await
    };
    match aborted.await {
        Ok(()) => tracing::info!(%id, producer_id = producer.id.0, "transaction aborted after its timeout"),
        Err(code) => tracing::warn!(%id, %code, "cannot abort a transaction after its timeout"),
    }
}
