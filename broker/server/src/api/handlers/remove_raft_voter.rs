//! RemoveRaftVoter (key 81, version 0): demotes a voter of the metadata quorum to an observer (KIP-853).
//!
//! - The response is sent when the new voter set is committed. If the leader was removed, it resigns at that point.
//! - VOTER_NOT_FOUND if the replica is not a voter. The last voter cannot be removed.

use std::sync::Arc;

use milena_core::raft::{PeerRequest, ReplicaKey};
use milena_protocol::NodeId;
use milena_protocol::messages::remove_raft_voter::{RemoveRaftVoterRequest, RemoveRaftVoterResponse};

use super::add_raft_voter::change_voters;
use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: RemoveRaftVoterRequest,
) -> RemoveRaftVoterResponse {
    let key = ReplicaKey { id: NodeId(request.voter_id), directory_id: request.voter_directory_id };
    let peer_request = PeerRequest::RemoveVoter(key);
    let (error_code, error_message) =
        change_voters(broker, request.cluster_id.as_deref(), peer_request).await;
    RemoveRaftVoterResponse { error_code, error_message, ..Default::default() }
}
