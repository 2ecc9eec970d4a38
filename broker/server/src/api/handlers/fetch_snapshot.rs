//! FetchSnapshot (key 59, versions 0-1, controller listener): returns a chunk of a metadata snapshot.
//!
//! - Only the leader serves it. A deleted snapshot gets SNAPSHOT_NOT_FOUND, and a position past its end gets
//!   POSITION_OUT_OF_RANGE. The bootstrap snapshot, which only lists the initial voters, is never fetched.
//! - The chunk size is limited by `max_bytes` and `controller.quorum.fetch.snapshot.max.bytes`. A chunk can start and end at any
//!   byte.
//!
//! Source: KIP-630.

use std::sync::Arc;

use milena_core::clamp;
use milena_core::raft::{PeerRequest, PeerResponse};
use milena_protocol::ErrorCode;
use milena_protocol::messages::fetch_snapshot::{FetchSnapshotRequest, FetchSnapshotResponse};

use crate::broker::Broker;
use crate::quorum::wire;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: FetchSnapshotRequest,
) -> FetchSnapshotResponse {
    let failed = |code: ErrorCode| FetchSnapshotResponse { error_code: code.code(), ..Default::default() };
    if !broker.is_this_cluster(request.cluster_id.as_deref()) {
        return failed(ErrorCode::InconsistentClusterId);
    }
    let bytes_max = clamp::count(request.max_bytes);
    let ((replica, epoch), id, position) = match wire::from_snapshot_request(request) {
        Ok(peer_request) => peer_request,
        Err(code) => return failed(code),
    };
    let peer_request = PeerRequest::FetchSnapshot { replica, epoch, id, position };
    match broker.quorum.handle_peer_request(peer_request).await {
        Some(PeerResponse::Snapshot(response, mut chunk)) => {
            if let Some(chunk) = &mut chunk {
                chunk.bytes.truncate(bytes_max);
            }
            wire::snapshot_response(&response, chunk, &broker.config.controller_listener_name())
        }
        _ => failed(ErrorCode::BrokerNotAvailable),
    }
}
