//! BeginQuorumEpoch (key 53, versions 0-1, controller listener): a new leader of the metadata quorum notifies the voters.
//!
//! - The receiver becomes a follower of the leader. If the receiver has a later epoch, it responds with FENCED_LEADER_EPOCH.
//! - Version 1 adds the leader's endpoints and the expected identity of the receiver (KIP-853).
//!
//! Source: KIP-595.

use std::sync::Arc;

use milena_core::raft::{PeerRequest, PeerResponse};
use milena_protocol::ErrorCode;
use milena_protocol::messages::begin_quorum_epoch::{BeginQuorumEpochRequest, BeginQuorumEpochResponse};

use crate::broker::Broker;
use crate::quorum::wire;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: BeginQuorumEpochRequest,
) -> BeginQuorumEpochResponse {
    let failed = |code: ErrorCode| BeginQuorumEpochResponse { error_code: code.code(), ..Default::default() };
    if !broker.is_this_cluster(request.cluster_id.as_deref()) {
        return failed(ErrorCode::InconsistentClusterId);
    }
    let Some((leader, epoch, voter, endpoints)) = wire::from_begin_request(request) else {
        return failed(ErrorCode::InvalidRequest);
    };
    let peer_request = PeerRequest::BeginEpoch { leader, epoch, voter, endpoints };
    match broker.quorum.handle_peer_request(peer_request).await {
        Some(PeerResponse::Plain(response)) => {
            wire::begin_response(&response, &broker.config.controller_listener_name())
        }
        _ => failed(ErrorCode::BrokerNotAvailable),
    }
}
