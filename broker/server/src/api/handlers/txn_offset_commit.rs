//! TxnOffsetCommit (key 28, versions 0-6): stores a group's offsets as part of a transaction.
//!
//! - The offsets take effect when the transaction commits. Until then, OffsetFetch with `require_stable` returns
//!   UNSTABLE_OFFSET_COMMIT.
//! - The producer must have added the group to its transaction. API versions from 5 use transaction version 2 and add the
//!   group implicitly (KIP-890).
//! - From version 3, members send their generation, as in OffsetCommit (KIP-447).
//! - Unknown topics and partitions get UNKNOWN_TOPIC_OR_PARTITION. The other offsets are still stored.
//! - Version 6 identifies topics by id, and an unknown id gets UNKNOWN_TOPIC_ID. It also returns GROUP_ID_NOT_FOUND and
//!   STALE_MEMBER_EPOCH where earlier versions return ILLEGAL_GENERATION (KIP-1319).
//!
//! Up to version 1, COORDINATOR_LOAD_IN_PROGRESS is returned as COORDINATOR_NOT_AVAILABLE, because clients of those versions do
//! not handle COORDINATOR_LOAD_IN_PROGRESS.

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

use super::offset_commit::CommitResults;
use crate::broker::Broker;
use crate::coordinator::{Coordinators, OFFSETS_TOPIC};
use crate::request::RequestContext;
use crate::transactions::{VerificationRequest, verify};

/// The first version that adds the group to the transaction implicitly.
const ADDS_VERSION: i16 = 5;
/// The first version with topic ids and with the error codes of member epochs.
const TOPIC_ID_VERSION: i16 = 6;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    mut request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let topics = std::mem::take(&mut request.topics).into_iter().map(to_offset_commit_topic).collect();
    let (known, mut results) =
        CommitResults::begin(&broker.image(), context.version >= TOPIC_ID_VERSION, topics);
    if !known.is_empty() {
        let committed = commit(broker, context, request, known.clone()).await;
        results.add_committed(&known, committed);
    }
    let topics = results.topics.into_iter().map(|topic| respond(context, topic)).collect();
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
            generation: request.generation_id_or_member_epoch,
        },
        retention_time_ms: -1,
        knows_member_epochs: context.version >= TOPIC_ID_VERSION,
        topics,
        transaction: Some(TransactionPart {
            producer: ProducerId(request.producer_id),
            epoch: ProducerEpoch(request.producer_epoch),
            guard,
        }),
    };
    broker
        .coordinators
        .call_for(broker.account(context), &commit.caller.group.clone(), commit)
        .await
        .flatten()
}

/// Verifies that the partition is in the transaction. Returns the verification guard for the append.
async fn guard(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: &TxnOffsetCommitRequest,
    partition: PartitionIndex,
) -> Result<u64, ErrorCode> {
    let hosted =
        broker.partitions.by_name(OFFSETS_TOPIC, partition).map_err(|_| ErrorCode::NotCoordinator)?;
    let producer =
        Producer { id: ProducerId(request.producer_id), epoch: ProducerEpoch(request.producer_epoch) };
    let adds = context.version >= ADDS_VERSION;
    hosted.admit_producer(producer.id, || broker.account(context)).map_err(|_| ErrorCode::PolicyViolation)?;
    // No verification is needed if the transaction is already open in this partition.
    let guard = match hosted.guard((producer.id, producer.epoch), -1, adds) {
        Ok(Some(guard)) => guard,
        Ok(None) => return Ok(0),
        Err(ErrorCode::NotLeaderOrFollower) => return Err(ErrorCode::NotCoordinator),
        Err(code) => return Err(code),
    };
    if !adds && !broker.live.current().boolean(&keys::TRANSACTION_PARTITION_VERIFICATION_ENABLE) {
        return Ok(guard);
    }
    let offsets_partition = (OFFSETS_TOPIC.into(), partition.0);
    let verification = VerificationRequest {
        id: request.transactional_id.clone(),
        producer,
        partitions: [offsets_partition].into(),
        adds,
    };
    let code = verify(broker, &verification).await.into_values().next().unwrap_or_default();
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

fn to_offset_commit_topic(topic: TxnOffsetCommitRequestTopic) -> OffsetCommitRequestTopic {
    let partitions = topic.partitions.into_iter().map(|partition| OffsetCommitRequestPartition {
        partition_index: partition.partition_index,
        committed_offset: partition.committed_offset,
        committed_leader_epoch: partition.committed_leader_epoch,
        committed_metadata: partition.committed_metadata,
    });
    OffsetCommitRequestTopic { name: topic.name, topic_id: topic.topic_id, partitions: partitions.collect() }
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
    TxnOffsetCommitResponseTopic {
        name: topic.name,
        topic_id: topic.topic_id,
        partitions: partitions.collect(),
    }
}
