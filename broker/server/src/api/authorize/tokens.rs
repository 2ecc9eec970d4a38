//! Authorization of delegation token requests. A client needs no permission for its own tokens.

use bytestring::ByteString;
use milena_core::acl::{Kind, Operation};
use milena_core::principal::Principal;
use milena_protocol::ErrorCode;
use milena_protocol::messages::*;

use super::{Access, Guard, GuardOutcome};

/// Returns the owner of the requested token.
pub(crate) fn owner(request: &CreateDelegationTokenRequest, requester: &Principal) -> Principal {
    match &request.owner_principal_name {
        Some(name) if !name.is_empty() => {
            let kind = request.owner_principal_type.clone().unwrap_or_default();
            Principal { kind, name: name.clone(), by_token: false }
        }
        _ => requester.clone(),
    }
}

/// Returns the response for a token that was not created.
pub(crate) fn error_response(
    owner: &Principal,
    requester: &Principal,
    code: ErrorCode,
) -> CreateDelegationTokenResponse {
    CreateDelegationTokenResponse {
        error_code: code.code(),
        principal_type: owner.kind.clone(),
        principal_name: owner.name.clone(),
        token_requester_principal_type: requester.kind.clone(),
        token_requester_principal_name: requester.name.clone(),
        issue_timestamp_ms: -1,
        expiry_timestamp_ms: -1,
        max_timestamp_ms: -1,
        ..Default::default()
    }
}

impl Guard for CreateDelegationTokenRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<CreateDelegationTokenResponse> {
        let requester = &access.context.principal;
        let owner = owner(self, requester);
        let is_allowed = || access.authorize(Operation::CreateTokens, Kind::User, &owner.to_string().into());
        // A connection that may not use tokens passes this guard, because the handler rejects it with another error.
        if !access.context.may_use_tokens() || owner.is_same_user(requester) || is_allowed() {
            return GuardOutcome::Proceed(None);
        }
        GuardOutcome::Rejected(error_response(
            &owner,
            requester,
            ErrorCode::DelegationTokenAuthorizationFailed,
        ))
    }
}

impl Guard for DescribeDelegationTokenRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<DescribeDelegationTokenResponse> {
        let access = access.clone();
        GuardOutcome::then(move |response: &mut DescribeDelegationTokenResponse| {
            response.tokens.retain(|token| {
                let is_own = |kind: &ByteString, name: &ByteString| {
                    (kind, name) == (&access.context.principal.kind, &access.context.principal.name)
                };
                let owner = format!("{}:{}", token.principal_type, token.principal_name).into();
                is_own(&token.principal_type, &token.principal_name)
                    || is_own(&token.token_requester_principal_type, &token.token_requester_principal_name)
                    || token.renewers.iter().any(|it| is_own(&it.principal_type, &it.principal_name))
                    || access.is_allowed(Operation::Describe, Kind::DelegationToken, &token.token_id)
                    || access.is_allowed(Operation::DescribeTokens, Kind::User, &owner)
            });
        })
    }
}
