//! What transactions need beyond their coordinator: markers in every partition, time-outs, and the agreement of the coordinator
//! before a leader takes the first batch of a transaction.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytestring::ByteString;
use milena_core::machine::Question;
use milena_core::metadata::MetadataImage;
use milena_core::metadata::features::TRANSACTION_VERSION;
use milena_core::transaction::{AddPartitions, Effect, Producer, TimeOut, TopicPartition, Transactions};
use milena_protocol::{ErrorCode, ProducerId};
use tokio_util::sync::CancellationToken;

use crate::broker::Broker;
use crate::runtime::task;

mod markers;
mod verification;

pub(crate) use verification::{Asked, verify};

/// The finalized level of `transaction.version`.
pub(crate) fn level(image: &MetadataImage) -> i16 {
    image.features().get(TRANSACTION_VERSION).copied().unwrap_or_default()
}

/// Asks the coordinator of `id`, which must be here.
pub(crate) async fn ask<Q: Question<Transactions>>(
    broker: &Broker,
    id: &str,
    question: Q,
) -> Result<Q::Answer, ErrorCode> {
    if id.is_empty() {
        return Err(ErrorCode::InvalidRequest);
    }
    broker.transactions.call(id, question).await
}

/// Asks for the producer of an id, and again with a fresh one where the epochs have run out.
pub(crate) async fn producer<Q: Question<Transactions, Answer = Result<Option<Producer>, ErrorCode>>>(
    broker: &Broker,
    id: &str,
    question: impl Fn(Option<ProducerId>) -> Q,
) -> Result<Producer, ErrorCode> {
    if let Some(producer) = ask(broker, id, question(None)).await.flatten()? {
        return Ok(producer);
    }
    let fresh = Some(fresh_id(broker).await?);
    ask(broker, id, question(fresh)).await.flatten()?.ok_or(ErrorCode::UnknownServerError)
}

/// Takes partitions into a transaction.
pub(crate) async fn add(broker: &Broker, request: AddPartitions) -> Result<(), ErrorCode> {
    ask(broker, &request.id.clone(), request).await.flatten()
}

/// The id of a producer that nobody has.
pub(crate) async fn fresh_id(broker: &Broker) -> Result<ProducerId, ErrorCode> {
    broker.partitions.next_producer_id(&broker.controller, broker.lifecycle.epoch()).await
}

/// The error for clients that do not know PRODUCER_FENCED.
pub(crate) fn for_older_clients(code: ErrorCode) -> ErrorCode {
    if code == ErrorCode::ProducerFenced { ErrorCode::InvalidProducerEpoch } else { code }
}

/// Groups partitions by the names of their topics.
pub(crate) fn by_topic<'a>(
    partitions: impl IntoIterator<Item = &'a TopicPartition>,
) -> BTreeMap<ByteString, Vec<i32>> {
    let mut topics: BTreeMap<ByteString, Vec<i32>> = BTreeMap::new();
    for (topic, partition) in partitions {
        topics.entry(topic.clone()).or_default().push(*partition);
    }
    topics
}

/// Carries out the effects of coordinators, each in a task that ends with its coordinator.
pub(crate) fn carry_out(broker: Weak<Broker>) -> impl Fn(Effect, CancellationToken) + Send + Sync + 'static {
    move |effect, ended| {
        let Some(broker) = broker.upgrade() else { return };
        task::spawn(async move {
            let work = async {
                match effect {
                    Effect::WriteMarkers(markers) => markers::write(&broker, markers).await,
                    Effect::TimeOut(id, producer) => time_out(&broker, id, producer).await,
                }
            };
            ended.run_until_cancelled(work).await;
        });
    }
}

/// Aborts what takes too long. A failure is logged: the coordinator finds the transaction again.
async fn time_out(broker: &Arc<Broker>, id: ByteString, producer: Producer) {
    let asked = async {
        let (fresh, level) = (fresh_id(broker).await?, level(&broker.image()));
        let request = TimeOut { id: id.clone(), producer, fresh, level };
        ask(broker, &id, request).await
    };
    match asked.await {
        Ok(()) => tracing::info!(%id, producer_id = producer.id.0, "transaction aborted after its time-out"),
        Err(code) => tracing::warn!(%id, %code, "cannot abort a transaction after its time-out"),
    }
}
