//! EndQuorumEpoch (key 54, versions 0-1, controller listener): the leader of the metadata quorum resigns and lists its preferred
//! successors.
//!
//! - The first successor starts an election immediately. The others wait for increasing delays.
//! - Version 1 adds directory ids and the leader's endpoints (KIP-853).
//!
//! Source: KIP-595.

use std::sync::Arc;

use milena_core::raft::{PeerRequest, PeerResponse};
use milena_protocol::ErrorCode;
use milena_protocol::messages::end_quorum_epoch::{EndQuorumEpochRequest, EndQuorumEpochResponse};

use crate::broker::Broker;
use crate::quorum::wire;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: EndQuorumEpochRequest,
) -> EndQuorumEpochResponse {
    let failed = |code: ErrorCode| EndQuorumEpochResponse { error_code: code.code(), ..Default::default() };
    if !broker.is_this_cluster(request.cluster_id.as_deref()) {
        return failed(ErrorCode::InconsistentClusterId);
    }
    let Some((leader, epoch, successors, endpoints)) = wire::from_end_request(request) else {
        return failed(ErrorCode::InvalidRequest);
    };
    let peer_request = PeerRequest::EndEpoch { leader, epoch, successors, endpoints };
    match broker.quorum.handle_peer_request(peer_request).await {
        Some(PeerResponse::Plain(response)) => {
            wire::end_response(&response, &broker.config.controller_listener_name())
        }
        _ => failed(ErrorCode::BrokerNotAvailable),
    }
}
