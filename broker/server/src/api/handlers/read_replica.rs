//! ReadReplica (key 20003, version 0): returns checked batches for the repair of another replica. Apache Kafka does not have this
//! API. `repair/sources.rs` has its messages and its caller.

use std::sync::Arc;

use milena_protocol::{ErrorCode, LeaderEpoch, Offset, TopicId};

use crate::broker::Broker;
use crate::repair::sources::{ReadReplicaRequest, ReadReplicaResponse};
use crate::replica::partition::Copied;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: ReadReplicaRequest,
) -> ReadReplicaResponse {
    match read(broker, request).await {
        Ok(Copied { batches, end, is_intact, cleaned_to }) => {
            let (is_cleaning, cleaned_to) = (cleaned_to.is_none(), cleaned_to.unwrap_or_default());
            ReadReplicaResponse { batches, end, is_intact, is_cleaning, cleaned_to, ..Default::default() }
        }
        Err(code) => ReadReplicaResponse { error_code: code.code(), ..Default::default() },
    }
}

async fn read(broker: &Broker, request: ReadReplicaRequest) -> Result<Copied, ErrorCode> {
    let ReadReplicaRequest { topic_id, partition, start, end, epoch_ends } = request;
    if !(Offset::ZERO..end).contains(&start) {
        return Err(ErrorCode::InvalidRequest);
    }
    let epoch_ends: Vec<_> = epoch_ends.iter().map(|it| (LeaderEpoch(it.epoch), it.end)).collect();
    let partition = broker.partitions.by_id(TopicId(topic_id), partition)?;
    partition.on_reader_thread(move |it| it.damage().copy_for_repair(start..end, &epoch_ends)).await
}
