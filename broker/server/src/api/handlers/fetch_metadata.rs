//! Fetch (key 1) on the controller listener: serves the metadata log to the other voters and to observers.
//!
//! - Only the leader serves it. Other nodes respond with NOT_LEADER_OR_FOLLOWER and the leader's address.
//! - The response contains the flushed batches after the replica's log end, committed or not. If there are none, the request
//!   waits for new batches, at most `max_wait_ms`. From version 18, the wait also ends when the leader's high watermark exceeds
//!   the high watermark in the request (KIP-1166).
//! - A replica whose log diverges gets the divergence offset (KIP-595). A replica whose log ends before the leader's log starts
//!   gets the id of the snapshot to fetch (KIP-630).
//! - The fetch offset shows how much of the log the replica has on disk. The leader uses it to advance the high watermark.

use std::sync::Arc;

use milena_core::raft::{FetchContent, PeerRequest, PeerResponse};
use milena_protocol::messages::fetch::{FetchRequest, FetchResponse};
use milena_protocol::{ErrorCode, Offset};

use crate::broker::Broker;
use crate::quorum::wire;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: FetchRequest,
) -> FetchResponse {
    let failed = |code: ErrorCode| FetchResponse { error_code: code.code(), ..FetchResponse::default() };
    if !broker.is_this_cluster(request.cluster_id.as_deref()) {
        return failed(ErrorCode::InconsistentClusterId);
    }
    let Some(requested) = wire::from_fetch_request(request, context.version) else {
        return failed(ErrorCode::InvalidRequest);
    };
    let listener = broker.config.controller_listener_name();
    match broker.quorum.handle_peer_request(PeerRequest::Fetch(requested)).await {
        Some(PeerResponse::Fetch { status: response, high_watermark, content }) => {
            wire::fetch_response(&response, high_watermark, content, Offset::NONE, &listener)
        }
        Some(PeerResponse::Plain(response)) => {
            let empty = FetchContent::Records(bytes::Bytes::new());
            wire::fetch_response(&response, Offset::NONE, empty, Offset::NONE, &listener)
        }
        _ => failed(ErrorCode::BrokerNotAvailable),
    }
}
