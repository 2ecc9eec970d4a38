//! UpdateRaftVoter (key 82, version 0, controller listener): a voter reports its endpoints and its supported `kraft.version`
//! levels to the leader (KIP-853).
//!
//! - Changes are recorded in the metadata log. For static voters, the leader keeps the data in memory and writes it to the log
//!   when `kraft.version` is upgraded.

use std::sync::Arc;

use milena_core::raft::{PeerRequest, PeerResponse, ReplicaKey, Voter};
use milena_protocol::messages::update_raft_voter::{UpdateRaftVoterRequest, UpdateRaftVoterResponse};
use milena_protocol::{ErrorCode, LeaderEpoch, NodeId};

use crate::broker::Broker;
use crate::quorum::wire;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: UpdateRaftVoterRequest,
) -> UpdateRaftVoterResponse {
    let failed = |code: ErrorCode| UpdateRaftVoterResponse { error_code: code.code(), ..Default::default() };
    if !broker.is_this_cluster(request.cluster_id.as_deref()) {
        return failed(ErrorCode::InconsistentClusterId);
    }
    let levels = request.kraft_version_feature;
    let voter = Voter {
        key: ReplicaKey { id: NodeId(request.voter_id), directory_id: request.voter_directory_id },
        endpoints: wire::from_update(&request.listeners),
        kraft_versions: levels.min_supported_version..=levels.max_supported_version,
    };
    let peer_request = PeerRequest::UpdateVoter { voter, epoch: LeaderEpoch(request.current_leader_epoch) };
    match broker.quorum.handle_peer_request(peer_request).await {
        Some(PeerResponse::Plain(response)) => {
            wire::update_response(&response, &broker.config.controller_listener_name())
        }
        _ => failed(ErrorCode::BrokerNotAvailable),
    }
}
