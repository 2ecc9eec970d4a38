//! Vote (key 52, versions 0-2, controller listener): a candidate of the metadata quorum requests a replica's vote.
//!
//! - A replica grants one vote per epoch, and only to a candidate whose log is not behind its own. The vote is on disk before the
//!   response is sent.
//! - Version 1 adds the directory ids of both replicas (KIP-853). Version 2 adds the pre-vote, which changes no state (KIP-996).
//! - FENCED_LEADER_EPOCH for an older epoch. INVALID_VOTER_KEY if the request is addressed to another replica.
//!
//! `milena_core::raft` decides the vote. Source: KIP-595.

use std::sync::Arc;

use milena_core::raft::{PeerRequest, PeerResponse};
use milena_protocol::ErrorCode;
use milena_protocol::messages::vote::{VoteRequest, VoteResponse};

use crate::broker::Broker;
use crate::quorum::wire;
use crate::request::HandlerResult;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: VoteRequest,
) -> HandlerResult<VoteResponse> {
    let failed = |code: ErrorCode| VoteResponse { error_code: code.code(), ..VoteResponse::default() };
    if !broker.is_this_cluster(request.cluster_id.as_deref()) {
        return failed(ErrorCode::InconsistentClusterId).into();
    }
    let Some(requested) = wire::from_vote_request(request) else {
        return failed(ErrorCode::InvalidRequest).into();
    };
    match broker.quorum.handle_peer_request(PeerRequest::Vote(requested)).await {
        Some(PeerResponse::Vote(response, granted)) => {
            wire::vote_response(&response, granted, &broker.config.controller_listener_name()).into()
        }
        _ => failed(ErrorCode::BrokerNotAvailable).into(),
    }
}
