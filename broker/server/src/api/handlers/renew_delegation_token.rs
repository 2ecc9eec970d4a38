//! RenewDelegationToken (key 39, versions 1-2): extends the expiry time of a token, up to its maximum lifetime.
//!
//! - The request identifies the token by its secret, not by its id.
//! - Only the owner and the renewers may renew a token. Other users get DELEGATION_TOKEN_OWNER_MISMATCH. An expired token gets
//!   DELEGATION_TOKEN_EXPIRED.

use std::sync::Arc;

use bytes::Bytes;
use bytestring::ByteString;
use milena_core::controller::{Controller, DeleteAcls, Rejection, RenewToken};
use milena_core::machine::TypedRequest;
use milena_protocol::messages::{RenewDelegationTokenRequest, RenewDelegationTokenResponse};
use milena_protocol::{ErrorCode, Request};

use crate::api::forward::forward;
use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: RenewDelegationTokenRequest,
) -> RenewDelegationTokenResponse {
    let period_ms = request.renew_period_ms;
    let change = |token_id, requester| RenewToken { token_id, requester, period_ms };
    let respond = |error_code, expiry_timestamp_ms| RenewDelegationTokenResponse {
        error_code,
        expiry_timestamp_ms,
        throttle_time_ms: 0,
    };
    change_expiry(broker, context, (&request, &request.hmac), change, respond).await
}

/// Submits the `change` of the token with `secret`. `respond` takes an error code and the new expiry time, which is -1 after an error.
pub(super) async fn change_expiry<
    R: Request,
    Q: TypedRequest<Controller, Response = Result<i64, Rejection>>,
>(
    broker: &Broker,
    context: &RequestContext,
    (request, secret): (&R, &Bytes),
    change: impl FnOnce(ByteString, ByteString) -> Q,
    respond: impl Fn(i16, i64) -> R::Response,
) -> R::Response {
    if !context.may_use_tokens() {
        return respond(ErrorCode::DelegationTokenRequestNotAllowed.code(), -1);
    }
    if let Some(response) = forward(broker, context, request).await {
        return response;
    }
    let changed = match find(broker, secret).await {
        Ok(id) => broker.quorum.submit(change(id, context.principal.to_string().into())).await.flatten(),
        Err(code) => Err(code.into()),
    };
    changed.map_or_else(|rejection| respond(rejection.code.code(), -1), |expiry_ms| respond(0, expiry_ms))
}

/// Returns the id of the token with this secret.
async fn find(broker: &Broker, secret: &Bytes) -> Result<ByteString, ErrorCode> {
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
