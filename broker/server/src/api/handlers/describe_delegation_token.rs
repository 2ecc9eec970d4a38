//! DescribeDelegationToken (key 41, versions 1-3): returns the tokens of the given users or of all users, with their secrets.
//!
//! - A token is visible to its owner, its renewers and its requester. Other clients need DESCRIBE on the token or DESCRIBE_TOKENS
//!   on its owner. Tokens that the client may not see are omitted.
//! - An empty list of owners matches no tokens. `null` matches all tokens.

use std::sync::Arc;

use bytestring::ByteString;
use milena_core::principal::Principal;
use milena_protocol::ErrorCode;
use milena_protocol::messages::describe_delegation_token::{
    DescribeDelegationTokenRequest, DescribeDelegationTokenResponse, DescribedDelegationToken,
    DescribedDelegationTokenRenewer,
};
use milena_protocol::messages::metadata_records::DelegationTokenRecord;

use crate::broker::Broker;
use crate::request::RequestContext;
use crate::security::TokenSecrets;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: DescribeDelegationTokenRequest,
) -> DescribeDelegationTokenResponse {
    let reject =
        |code: ErrorCode| DescribeDelegationTokenResponse { error_code: code.code(), ..Default::default() };
    if !context.may_use_tokens() {
        return reject(ErrorCode::DelegationTokenRequestNotAllowed);
    }
    let Some(secrets) = broker.config.security.tokens() else {
        return reject(ErrorCode::DelegationTokenAuthDisabled);
    };
    let owners = request.owners.map(|owners| {
        let text = |kind: &ByteString, name: &ByteString| ByteString::from(format!("{kind}:{name}"));
        owners.iter().map(|owner| text(&owner.principal_type, &owner.principal_name)).collect::<Vec<_>>()
    });
    let is_requested = |token: &&DelegationTokenRecord| {
        owners.as_ref().is_none_or(|owners| owners.iter().any(|owner| involves_user(token, owner)))
    };
    let image = broker.image_at(&context.listener);
    let tokens = image.tokens().filter(is_requested).map(|token| describe_token(token, secrets));
    DescribeDelegationTokenResponse { tokens: tokens.collect(), ..Default::default() }
}

/// Returns true if `user` is the owner, the requester or a renewer of the token.
fn involves_user(token: &DelegationTokenRecord, user: &ByteString) -> bool {
    token.owner == *user || token.requester == *user || token.renewers.contains(user)
}

fn describe_token(token: &DelegationTokenRecord, secrets: &TokenSecrets) -> DescribedDelegationToken {
    let parsed = |text: &str| Principal::parse(text).unwrap_or_else(|| Principal::user(text));
    let (owner, requester) = (parsed(&token.owner), parsed(&token.requester));
    let renewers = token.renewers.iter().map(|renewer| parsed(renewer)).map(|renewer| {
        DescribedDelegationTokenRenewer { principal_type: renewer.kind, principal_name: renewer.name }
    });
    DescribedDelegationToken {
        principal_type: owner.kind,
        principal_name: owner.name,
        token_requester_principal_type: requester.kind,
        token_requester_principal_name: requester.name,
        issue_timestamp: token.issue_timestamp,
        expiry_timestamp: token.expiration_timestamp,
        max_timestamp: token.max_timestamp,
        token_id: token.token_id.clone(),
        hmac: secrets.secret_for(&token.token_id),
        renewers: renewers.collect(),
    }
}
