//! ShareAcknowledge (key 79, versions 1-2): accept, release or reject records without fetching more (KIP-932).
//!
//! - The acknowledgements of a partition are applied atomically, and are stored before the response is sent.
//! - The request needs an open session. Session epoch -1 closes the session and releases the records that the member has not
//!   acknowledged.
//! - Version 2 can renew the acquisition locks of records (KIP-1222).

use std::sync::Arc;

use milena_core::controller::Rejection;
use milena_core::group::ModernType;
use milena_core::share::{Acknowledgement, CLOSING_EPOCH, OPENING_EPOCH, SessionKey};
use milena_protocol::messages::share_acknowledge::{
    AcknowledgementBatch, LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareAcknowledgeRequest as Request,
    ShareAcknowledgeResponse as Response, ShareAcknowledgeTopicResponse,
};
use milena_protocol::messages::share_fetch as fetch;
use milena_protocol::{ErrorCode, PartitionIndex, TopicId};

use crate::api::authorize::Access;
use crate::api::handlers::modern_groups::{check_enabled, rejected};
use crate::api::handlers::share_fetch::{Acknowledgements, acknowledge, respond};
use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(broker: &Arc<Broker>, context: &RequestContext, request: Request) -> Response {
    share_acknowledge(broker, context, request)
        .await
        .unwrap_or_else(|rejection| rejected!(Response, rejection))
}

async fn share_acknowledge(
    broker: &Broker,
    context: &RequestContext,
    request: Request,
) -> Result<Response, Rejection> {
    check_enabled(broker, ModernType::Share)?;
    let session = SessionKey::new(request.group_id.as_deref(), request.member_id.as_deref())?;
    if request.share_session_epoch == OPENING_EPOCH {
        return Err(ErrorCode::InvalidShareSessionEpoch.into());
    }
    broker.shares.advance(context, &session, request.share_session_epoch)?;
    let mut acknowledgements = Acknowledgements::new();
    for topic in request.topics {
        for partition in topic.partitions {
            let batches = partition.acknowledgement_batches.into_iter().map(acknowledgement);
            acknowledgements
                .entry((TopicId(topic.topic_id), PartitionIndex(partition.partition_index)))
                .or_default()
                .extend(batches);
        }
    }
    let access = Access::for_request(broker, context, "ShareAcknowledge");
    let results =
        acknowledge(broker, access.as_ref(), &session, acknowledgements, request.is_renew_ack).await;
    if request.share_session_epoch == CLOSING_EPOCH {
        broker.shares.close(&session);
    }
    let response = respond(broker, context, results);
    let endpoint =
        |fetch::NodeEndpoint { node_id, host, port, rack }| NodeEndpoint { node_id, host, port, rack };
    Ok(Response {
        acquisition_lock_timeout_ms: broker.shares.settings(&session.group).lock_ms,
        responses: response.responses.into_iter().map(topic).collect(),
        node_endpoints: response.node_endpoints.into_iter().map(endpoint).collect(),
        ..Response::default()
    })
}

fn acknowledgement(batch: AcknowledgementBatch) -> Acknowledgement {
    let AcknowledgementBatch { first_offset, last_offset, acknowledge_types } = batch;
    Acknowledgement { first_offset, last_offset, acknowledge_types }
}

fn topic(topic: fetch::ShareFetchableTopicResponse) -> ShareAcknowledgeTopicResponse {
    let partitions = topic.partitions.into_iter().map(|data| {
        let fetch::LeaderIdAndEpoch { leader_id, leader_epoch } = data.current_leader;
        PartitionData {
            partition_index: data.partition_index,
            error_code: data.acknowledge_error_code,
            error_message: None,
            current_leader: LeaderIdAndEpoch { leader_id, leader_epoch },
        }
    });
    ShareAcknowledgeTopicResponse { topic_id: topic.topic_id, partitions: partitions.collect() }
}
