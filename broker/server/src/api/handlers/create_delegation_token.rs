//! CreateDelegationToken (key 38, versions 1-3): a login that a user lends for a while (KIP-48).
//!
//! - For the client itself, or from version 3 on for another user, which needs CREATE_TOKENS on that user (KIP-373).
//! - The answer holds the secret of the token. Records do not: it is the token's id, signed by `delegation.token.secret.key`.
//! - DELEGATION_TOKEN_REQUEST_NOT_ALLOWED where the client has not shown who it is, or logged in by a token;
//!   DELEGATION_TOKEN_AUTH_DISABLED without that key; INVALID_PRINCIPAL_TYPE for renewers and owners that are no users. Apache Kafka
//!   takes any type of owner, and lets tokens of all log in as users.

use std::sync::Arc;

use bytestring::ByteString;
use milena_core::controller::CreateToken;
use milena_core::principal::USER;
use milena_protocol::ErrorCode;
use milena_protocol::messages::{CreateDelegationTokenRequest, CreateDelegationTokenResponse};

use crate::api::authorize::tokens::{owner, refused};
use crate::api::forward::forward;
use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: CreateDelegationTokenRequest,
) -> CreateDelegationTokenResponse {
    let owner = owner(&request, &context.principal);
    let refused = |code| refused(&owner, &context.principal, code);
    if !context.may_have_tokens() {
        return refused(ErrorCode::DelegationTokenRequestNotAllowed);
    }
    let mut kinds = request.renewers.iter().map(|renewer| &renewer.principal_type);
    if owner.kind != USER || kinds.any(|kind| *kind != USER) {
        return refused(ErrorCode::InvalidPrincipalType);
    }
    if let Some(answer) = forward(broker, context, &request).await {
        return answer;
    }
    let Some(secrets) = broker.config.security.tokens() else {
        return refused(ErrorCode::DelegationTokenAuthDisabled);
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
            hmac: secrets.of(&token.token_id),
            token_id: token.token_id,
            ..refused(ErrorCode::None)
        },
        Err(refusal) => refused(refusal.code),
    }
}
