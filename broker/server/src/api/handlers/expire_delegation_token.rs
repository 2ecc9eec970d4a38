//! ExpireDelegationToken (key 40, versions 1-2): makes a token expire earlier, or immediately if the period is negative.
//!
//! The errors are the same as for RenewDelegationToken. An expired token can still be removed.

use std::sync::Arc;

use milena_core::controller::ExpireToken;
use milena_protocol::ErrorCode;
use milena_protocol::messages::{ExpireDelegationTokenRequest, ExpireDelegationTokenResponse};

use super::renew_delegation_token::{NO_EXPIRY_TIMESTAMP, find};
use crate::api::forward::forward;
use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: ExpireDelegationTokenRequest,
) -> ExpireDelegationTokenResponse {
    let reject = |code: ErrorCode| ExpireDelegationTokenResponse {
        error_code: code.code(),
        expiry_timestamp_ms: NO_EXPIRY_TIMESTAMP,
        ..Default::default()
    };
    if !context.may_use_tokens() {
        return reject(ErrorCode::DelegationTokenRequestNotAllowed);
    }
    if let Some(response) = forward(broker, context, &request).await {
        return response;
    }
    let (token_id, period_ms) = match find(broker, request.hmac).await {
        Ok(id) => (id, request.expiry_time_period_ms),
        Err(code) => return reject(code),
    };
    let requester = context.principal.to_string().into();
    let expired = broker.quorum.submit(ExpireToken { token_id, requester, period_ms }).await;
    match expired.and_then(|expires_at| expires_at) {
        Ok(expiry_timestamp_ms) => {
            ExpireDelegationTokenResponse { expiry_timestamp_ms, ..Default::default() }
        }
        Err(rejection) => reject(rejection.code),
    }
}
