//! TxnOffsetCommit (key 28, versions 0-5): store how far a group has read, as a part of a transaction.
//!
//! - The offsets count once the transaction is committed; until then OffsetFetch with `require_stable` is
//!   UNSTABLE_OFFSET_COMMIT.
//! - The producer must have added the group to its transaction. Version 5 is version 2 of the protocol and adds it (KIP-890).
//! - From version 3 on members name their generation, as in OffsetCommit (KIP-447).
//! - Topics and partitions that do not exist are UNKNOWN_TOPIC_OR_PARTITION; the others are stored all the same.
//!
//! Up to version 1 COORDINATOR_LOAD_IN_PROGRESS is COORDINATOR_NOT_AVAILABLE, as its clients know no better.

use std::sync::Arc;

use milena_core::config::broker::coordinators as keys;
use milena_core::group::{Caller, CommitOffsets, TopicCommit, TopicErrors, TransactionPart};
use milena_core::transaction::Producer;
use milena_protocol::messages::offset_commit::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetCommitResponseTopic,
};
use milena_protocol::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestTopic, TxnOffsetCommitResponse,
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use milena_protocol::{ErrorCode, PartitionIndex, ProducerEpoch, ProducerId};

use super::offset_commit::Answer;
use crate::broker::Broker;
use crate::coordinator::{Coordinators, OFFSETS_TOPIC};
use crate::request::RequestContext;
use crate::transactions::{Asked, verify};

/// The first version that adds the group by itself.
const ADDS_VERSION: i16 = 5;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    mut request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let topics = std::mem::take(&mut request.topics).into_iter().map(plain).collect();
    let (known, mut answer) = Answer::begin(&broker.image(), false, topics);
    if !known.is_empty() {
        let committed = commit(broker, context, request, known.clone()).await;
        answer.take(&known, committed);
    }
    let topics = answer.topics.into_iter().map(|topic| respond(context, topic)).collect();
    TxnOffsetCommitResponse { topics, ..Default::default() }
}

async fn commit(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: TxnOffsetCommitRequest,
    topics: Vec<TopicCommit>,
) -> Result<Vec<TopicErrors>, ErrorCode> {
    let group = request.group_id.clone();
    let partition = Coordinators::<milena_core::group::Coordinator>::partition_of(&broker.image(), &group);
    let partition = partition.ok_or(ErrorCode::NotCoordinator)?;
    let guard = guard(broker, context, &request, partition).await?;
    let commit = CommitOffsets {
        caller: Caller {
            group,
            member: request.member_id,
            instance: request.group_instance_id,
            generation: request.generation_id,
        },
        retention_time_ms: -1,
        knows_member_epochs: false,
        topics,
        transaction: Some(TransactionPart {
            producer: ProducerId(request.producer_id),
            epoch: ProducerEpoch(request.producer_epoch),
            guard,
        }),
    };
    broker.coordinators.call_at(partition, commit).await.flatten()
}

/// What shows the log that the partition is in the transaction.
async fn guard(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: &TxnOffsetCommitRequest,
    partition: PartitionIndex,
) -> Result<u64, ErrorCode> {
    let hosted = broker.partitions.of(OFFSETS_TOPIC, partition).map_err(|_| ErrorCode::NotCoordinator)?;
    let producer =
        Producer { id: ProducerId(request.producer_id), epoch: ProducerEpoch(request.producer_epoch) };
    // Nothing has to be shown while the transaction is open here.
    let guard = match hosted.guard((producer.id, producer.epoch), -1) {
        Ok(Some(guard)) => guard,
        Ok(None) => return Ok(0),
        Err(ErrorCode::NotLeaderOrFollower) => return Err(ErrorCode::NotCoordinator),
        Err(code) => return Err(code),
    };
    let adds = context.version >= ADDS_VERSION;
    if !adds && !broker.live.current().boolean(&keys::TRANSACTION_PARTITION_VERIFICATION_ENABLE) {
        return Ok(guard);
    }
    let named = (OFFSETS_TOPIC.into(), partition.0);
    let asked = Asked { id: request.transactional_id.clone(), producer, partitions: [named].into(), adds };
    let code = verify(broker, &asked).await.into_values().next().unwrap_or_default();
    match code {
        ErrorCode::None => Ok(guard),
        ErrorCode::ProducerFenced => Err(ErrorCode::InvalidProducerEpoch),
        ErrorCode::TransactionAbortable if context.version < 4 => Err(ErrorCode::InvalidTxnState),
        ErrorCode::NetworkException
        | ErrorCode::CoordinatorNotAvailable
        | ErrorCode::CoordinatorLoadInProgress
        | ErrorCode::NotCoordinator => Err(ErrorCode::CoordinatorLoadInProgress),
        ErrorCode::ConcurrentTransactions if !adds => Err(ErrorCode::CoordinatorLoadInProgress),
        code => Err(code),
    }
}

fn plain(topic: TxnOffsetCommitRequestTopic) -> OffsetCommitRequestTopic {
    let partitions = topic.partitions.into_iter().map(|partition| OffsetCommitRequestPartition {
        partition_index: partition.partition_index,
        committed_offset: partition.committed_offset,
        committed_leader_epoch: partition.committed_leader_epoch,
        committed_metadata: partition.committed_metadata,
    });
    OffsetCommitRequestTopic { name: topic.name, partitions: partitions.collect(), ..Default::default() }
}

fn respond(context: &RequestContext, topic: OffsetCommitResponseTopic) -> TxnOffsetCommitResponseTopic {
    let code = |code: i16| match ErrorCode::from(code) {
        ErrorCode::CoordinatorLoadInProgress if context.version < 2 => {
            ErrorCode::CoordinatorNotAvailable.code()
        }
        _ => code,
    };
    let partitions = topic.partitions.into_iter().map(|partition| TxnOffsetCommitResponsePartition {
        partition_index: partition.partition_index,
        error_code: code(partition.error_code),
    });
    TxnOffsetCommitResponseTopic { name: topic.name, partitions: partitions.collect() }
}
