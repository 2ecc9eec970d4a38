//! AddRaftVoter (key 80, versions 0-1): promotes an observer of the metadata quorum to a voter (KIP-853).
//!
//! - The leader asks the node which `kraft.version` levels it supports. The node is added only if its log has caught up with the
//!   leader's log. The error is REQUEST_TIMED_OUT if the node lags behind, and DUPLICATE_VOTER if it is already a voter.
//! - The response is sent when the new voter set is committed. Version 1 can request a response as soon as the set is appended.
//! - UNSUPPORTED_VERSION if the voters are configured statically.

use std::sync::Arc;

use bytestring::ByteString;
use milena_core::raft::{PeerRequest, PeerResponse, ReplicaKey, Voter};
use milena_protocol::messages::add_raft_voter::{AddRaftVoterRequest, AddRaftVoterResponse};
use milena_protocol::{ErrorCode, NodeId};

use crate::broker::Broker;
use crate::quorum::wire;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: AddRaftVoterRequest,
) -> AddRaftVoterResponse {
    let voter = Voter {
        key: ReplicaKey { id: NodeId(request.voter_id), directory_id: request.voter_directory_id },
        endpoints: wire::from_add(&request.listeners),
        kraft_versions: 0..=0,
    };
    let peer_request = PeerRequest::AddVoter {
        voter,
        ack_when_committed: request.ack_when_committed,
        timeout_ms: i64::from(request.timeout_ms),
    };
    let (error_code, error_message) =
        change_voters(broker, request.cluster_id.as_deref(), peer_request).await;
    AddRaftVoterResponse { error_code, error_message, ..Default::default() }
}

/// Requests a change of the voter set from the quorum leader. Returns the error code and the error message.
pub(super) async fn change_voters(
    broker: &Broker,
    cluster_id: Option<&str>,
    change: PeerRequest,
) -> (i16, Option<ByteString>) {
    if !broker.is_this_cluster(cluster_id) {
        return (
            ErrorCode::InconsistentClusterId.code(),
            Some(broker.cluster_id_mismatch_message(cluster_id).into()),
        );
    }
    match broker.quorum.handle_peer_request(change).await {
        Some(PeerResponse::Membership { error, message }) => (error.code(), message.map(Into::into)),
        _ => (ErrorCode::BrokerNotAvailable.code(), None),
    }
}
