//! DescribeUserScramCredentials (key 50, version 0): lists the users that have SCRAM credentials, with their mechanisms
//! (KIP-554).
//!
//! - The response contains the mechanism and the iteration count, but nothing derived from the password.
//! - A null or empty user list selects all users. RESOURCE_NOT_FOUND and DUPLICATE_RESOURCE are reported per user.

use std::collections::BTreeMap;
use std::sync::Arc;

use milena_protocol::ErrorCode;
use milena_protocol::messages::describe_user_scram_credentials::{
    CredentialInfo, DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult,
};

use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let image = broker.image_at(&context.listener);
    let mut known: BTreeMap<_, Vec<CredentialInfo>> = BTreeMap::new();
    for credential in image.credentials() {
        let info = CredentialInfo { mechanism: credential.mechanism, iterations: credential.iterations };
        known.entry(credential.name.clone()).or_default().push(info);
    }
    let mut requested: BTreeMap<_, usize> = BTreeMap::new();
    for user in request.users.into_iter().flatten() {
        *requested.entry(user.name).or_default() += 1;
    }
    if requested.is_empty() {
        requested = known.keys().map(|user| (user.clone(), 1)).collect();
    }
    let results = requested.into_iter().map(|(user, times)| {
        let reject = |code: ErrorCode, message: String| DescribeUserScramCredentialsResult {
            user: user.clone(),
            error_code: code.code(),
            error_message: Some(message.into()),
            ..Default::default()
        };
        match known.remove(&user) {
            _ if times > 1 => {
                let reason = "Cannot describe SCRAM credentials for the same user twice in a single request";
                reject(ErrorCode::DuplicateResource, format!("{reason}: {user}"))
            }
            Some(credential_infos) => {
                DescribeUserScramCredentialsResult { user, credential_infos, ..Default::default() }
            }
            None => {
                let reason = "Attempt to describe a user credential that does not exist";
                reject(ErrorCode::ResourceNotFound, format!("{reason}: {user}"))
            }
        }
    });
    DescribeUserScramCredentialsResponse { results: results.collect(), ..Default::default() }
}
