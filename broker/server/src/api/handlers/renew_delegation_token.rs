//! RenewDelegationToken (key 39, versions 1-2): extends the expiry time of a token, up to its maximum lifetime.
//!
//! - The request identifies the token by its secret, not by its id.
//! - Only the owner and the renewers may renew a token. Other users get DELEGATION_TOKEN_OWNER_MISMATCH. An expired token gets
//!   DELEGATION_TOKEN_EXPIRED.

use std::sync::Arc;

use bytes::Bytes;
use bytestring::ByteString;
use milena_core::controller::{DeleteAcls, RenewToken};
use milena_protocol::ErrorCode;
use milena_protocol::messages::{RenewDelegationTokenRequest, RenewDelegationTokenResponse};

use crate::api::forward::forward;
use crate::broker::Broker;
use crate::request::RequestContext;

/// The expiry timestamp in an error response.
pub(super) const NO_EXPIRY_TIMESTAMP: i64 = -1;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: RenewDelegationTokenRequest,
) -> RenewDelegationTokenResponse {
    let reject = |code: ErrorCode| RenewDelegationTokenResponse {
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
        Ok(id) => (id, request.renew_period_ms),
        Err(code) => return reject(code),
    };
    let requester = context.principal.to_string().into();
    let renewed = broker.quorum.submit(RenewToken { token_id, requester, period_ms }).await;
    match renewed.and_then(|expires_at| expires_at) {
        Ok(expiry_timestamp_ms) => RenewDelegationTokenResponse { expiry_timestamp_ms, ..Default::default() },
        Err(rejection) => reject(rejection.code),
    }
}

/// Returns the id of the token with this secret.
pub(super) async fn find(broker: &Broker, secret: Bytes) -> Result<ByteString, ErrorCode> {
    let secrets = broker.config.security.tokens().ok_or(ErrorCode::DelegationTokenAuthDisabled)?;
    let find = || secrets.find(secret.clone(), broker.quorum.committed());
    if let Some(id) = find().await {
        return Ok(id);
    }
    // A controller that has just become active may not have applied the latest commits. To wait for them, submit an empty change,
    // whose result arrives only after those commits. Then search for the token again.
    let settled = broker.quorum.submit(DeleteAcls { filters: Vec::new() }).await;
    settled.map_err(|rejection| rejection.code)?;
    find().await.ok_or(ErrorCode::DelegationTokenNotFound)
}
