//! ReportLoad (key 20005, version 0, controller listener): a broker's sizes, free space and traffic. Apache Kafka does not have
//! this API.

use std::sync::Arc;

use milena_core::balance::messages::{ReportLoadRequest, ReportLoadResponse};

use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: ReportLoadRequest,
) -> ReportLoadResponse {
    match broker.balance.on_report(request).await {
        Ok(is_busy) => ReportLoadResponse { error_code: 0, is_busy },
        Err(rejection) => ReportLoadResponse { error_code: rejection.code.code(), is_busy: false },
    }
}
