//! CreateDelegationToken (key 38, versions 1-3): creates a temporary credential that authenticates as its owner (KIP-48).
//!
//! - By default, the client owns the token. From version 3, the client can name another user as the owner. The client then needs
//!   the CREATE_TOKENS permission on that user (KIP-373).
//! - The response contains the token's secret, but the metadata records do not. The secret is the token id, signed with
//!   `delegation.token.secret.key`.
//! - DELEGATION_TOKEN_REQUEST_NOT_ALLOWED if the client is not authenticated, has used a token to authenticate, or was deleted.
//! - DELEGATION_TOKEN_AUTH_DISABLED if the secret key is not set.
//! - INVALID_PRINCIPAL_TYPE if the owner or a renewer is not a user. Apache Kafka accepts any owner type, and authenticates all
//!   tokens as users.

use std::sync::Arc;

use bytestring::ByteString;
use milena_core::controller::CreateToken;
use milena_core::principal::USER;
use milena_protocol::ErrorCode;
use milena_protocol::messages::{CreateDelegationTokenRequest, CreateDelegationTokenResponse};

use crate::api::authorize::tokens::{error_response, owner};
use crate::api::forward::forward;
use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: CreateDelegationTokenRequest,
) -> CreateDelegationTokenResponse {
    let owner = owner(&request, &context.principal);
    let reject = |code| error_response(&owner, &context.principal, code);
    // The session of a deleted user lasts a few more seconds, but its token would last for days.
    let sasl = broker.config.security.sasl(&context.listener.name);
    let image = broker.security_image(&context.listener);
    if !context.may_use_tokens()
        || sasl.is_some_and(|it| context.session.check_credential(&it, &image).is_some())
    {
        return reject(ErrorCode::DelegationTokenRequestNotAllowed);
    }
    let mut kinds = request.renewers.iter().map(|renewer| &renewer.principal_type);
    if owner.kind != USER || kinds.any(|kind| *kind != USER) {
        return reject(ErrorCode::InvalidPrincipalType);
    }
    if let Some(response) = forward(broker, context, &request).await {
        return response;
    }
    let Some(secrets) = broker.config.security.tokens() else {
        return reject(ErrorCode::DelegationTokenAuthDisabled);
    };
    let text = |kind: &ByteString, name: &ByteString| ByteString::from(format!("{kind}:{name}"));
    let renewers = request.renewers.iter().map(|it| text(&it.principal_type, &it.principal_name));
    let created = broker.quorum.submit(CreateToken {
        owner: owner.to_string().into(),
        requester: context.principal.to_string().into(),
        renewers: renewers.collect(),
        lifetime_ms: request.max_lifetime_ms,
    });
    match created.await.and_then(|token| token) {
        Ok(token) => CreateDelegationTokenResponse {
            issue_timestamp_ms: token.issue_timestamp,
            expiry_timestamp_ms: token.expiration_timestamp,
            max_timestamp_ms: token.max_timestamp,
            hmac: secrets.secret_for(&token.token_id),
            token_id: token.token_id,
            ..reject(ErrorCode::None)
        },
        Err(rejection) => reject(rejection.code),
    }
}
