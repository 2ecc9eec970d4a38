//! DescribeHistory (key 20001, version 0, on all listeners): returns this node's metadata history and the end of its metadata
//! log. Apache Kafka does not have this API. `quorum/history.rs` has its messages and its caller.

use std::sync::Arc;

use crate::broker::Broker;
use crate::quorum::history::{DescribeHistoryRequest, DescribeHistoryResponse};
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    _request: DescribeHistoryRequest,
) -> DescribeHistoryResponse {
    broker.quorum.history().describe(broker.node_id.0)
}
