//! ReportLogEnds (key 20009, version 0, controller listener): where a broker's logs of partitions without a leader end. Apache
//! Kafka does not have this API.

use std::sync::Arc;

use milena_core::controller::{ReportLogEndsRequest, ReportLogEndsResponse};

use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: ReportLogEndsRequest,
) -> ReportLogEndsResponse {
    let result = broker.quorum.submit_for_peer(request).await.flatten();
    ReportLogEndsResponse { error_code: result.err().map_or(0, |it| it.code.code()) }
}
