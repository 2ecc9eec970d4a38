//! CheckLogs (key 20002, version 0): begins a check of this broker's logs, accepts a loss, and describes the damage. Apache Kafka
//! does not have this API.

use std::sync::Arc;

use milena_core::check_logs::{CheckLogsRequest, CheckLogsResponse};
use milena_protocol::ErrorCode;

use crate::broker::Broker;
use crate::request::RequestContext;
use crate::runtime::task;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: CheckLogsRequest,
) -> CheckLogsResponse {
    let (repairs, broker_epoch) = (broker.repairs.clone(), broker.lifecycle.epoch());
    let response = task::spawn_blocking(move || {
        request.accepted_losses.iter().for_each(|loss| repairs.accept(loss));
        if request.begins_check {
            repairs.begin_check(request.topic.as_deref());
        }
        CheckLogsResponse { broker_epoch, ..repairs.status(request.topic.as_deref()) }
    });
    response.await.unwrap_or_else(|_| CheckLogsResponse {
        error_code: ErrorCode::UnknownServerError.code(),
        ..Default::default()
    })
}
