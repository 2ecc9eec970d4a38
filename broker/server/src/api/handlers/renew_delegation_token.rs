//! RenewDelegationToken (key 39, versions 1-2): a token lives longer, up to its latest end.
//!
//! - The request has the secret of the token, not its id.
//! - Its owner and those whom it names may: DELEGATION_TOKEN_OWNER_MISMATCH for others, DELEGATION_TOKEN_EXPIRED once it is too late.

use std::sync::Arc;

use bytes::Bytes;
use bytestring::ByteString;
use milena_core::controller::{DeleteRules, RenewToken};
use milena_protocol::ErrorCode;
use milena_protocol::messages::{RenewDelegationTokenRequest, RenewDelegationTokenResponse};

use crate::api::forward::forward;
use crate::broker::Broker;
use crate::request::RequestContext;

/// When a token expires that was not changed.
pub(super) const NEVER: i64 = -1;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: RenewDelegationTokenRequest,
) -> RenewDelegationTokenResponse {
    let refused = |code: ErrorCode| RenewDelegationTokenResponse {
        error_code: code.code(),
        expiry_timestamp_ms: NEVER,
        ..Default::default()
    };
    if !context.may_have_tokens() {
        return refused(ErrorCode::DelegationTokenRequestNotAllowed);
    }
    if let Some(answer) = forward(broker, context, &request).await {
        return answer;
    }
    let (token_id, period_ms) = match find(broker, request.hmac).await {
        Ok(id) => (id, request.renew_period_ms),
        Err(code) => return refused(code),
    };
    let requester = context.principal.to_string().into();
    let renewed = broker.quorum.submit(RenewToken { token_id, requester, period_ms }).await;
    match renewed.and_then(|expires_at| expires_at) {
        Ok(expiry_timestamp_ms) => RenewDelegationTokenResponse { expiry_timestamp_ms, ..Default::default() },
        Err(refusal) => refused(refusal.code),
    }
}

/// The id of the token with this secret.
pub(super) async fn find(broker: &Broker, secret: Bytes) -> Result<ByteString, ErrorCode> {
    let secrets = broker.config.security.tokens().ok_or(ErrorCode::DelegationTokenAuthDisabled)?;
    let find = || secrets.find(secret.clone(), broker.quorum.committed());
    if let Some(id) = find().await {
        return Ok(id);
    }
    // A controller that has just become active may not have heard of the last commits. An answer that changes nothing comes after
    // them.
    let settled = broker.quorum.submit(DeleteRules { filters: Vec::new() }).await;
    settled.map_err(|refusal| refusal.code)?;
    find().await.ok_or(ErrorCode::DelegationTokenNotFound)
}
