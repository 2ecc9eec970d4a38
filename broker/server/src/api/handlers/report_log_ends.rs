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
    match broker.quorum.submit_for_peer(request).await.flatten() {
        Ok(kept) => ReportLogEndsResponse { kept, ..Default::default() },
        Err(it) => ReportLogEndsResponse {
            error_code: it.code.code(),
            error_message: it.message.map(Into::into),
            kept: Vec::new(),
        },
    }
}
