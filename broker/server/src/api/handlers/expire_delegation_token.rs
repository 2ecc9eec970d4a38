//! ExpireDelegationToken (key 40, versions 1-2): makes a token expire earlier, or immediately if the period is negative.
//!
//! The errors are the same as for RenewDelegationToken. An expired token can still be removed.

use std::sync::Arc;

use milena_core::controller::ExpireToken;
use milena_protocol::messages::{ExpireDelegationTokenRequest, ExpireDelegationTokenResponse};

use super::renew_delegation_token::change_expiry;
use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: ExpireDelegationTokenRequest,
) -> ExpireDelegationTokenResponse {
    let period_ms = request.expiry_time_period_ms;
    let change = |token_id, requester| ExpireToken { token_id, requester, period_ms };
    let respond = |error_code, expiry_timestamp_ms| ExpireDelegationTokenResponse {
        error_code,
        expiry_timestamp_ms,
        throttle_time_ms: 0,
    };
    change_expiry(broker, context, (&request, &request.hmac), change, respond).await
}
