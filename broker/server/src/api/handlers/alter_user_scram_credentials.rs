//! AlterUserScramCredentials (key 51, version 0): passwords of users, as far as a server keeps them (KIP-554).
//!
//! - The client hashes the password; the records hold two keys, from which it cannot be computed.
//! - Each user by itself: DUPLICATE_RESOURCE for one that is named twice, even for two mechanisms, UNACCEPTABLE_CREDENTIAL for
//!   an empty name or other than 4,096 to 16,384 iterations, RESOURCE_NOT_FOUND for a removal of what is not there.

use std::sync::Arc;

use milena_client::security::scram::Hash;
use milena_core::controller::{AlterUserScramCredentials, CredentialRemoval};
use milena_protocol::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, AlterUserScramCredentialsResult,
    ScramCredentialUpsertion,
};
use milena_protocol::messages::metadata_records::UserScramCredentialRecord;

use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let users = request.deletions.iter().map(|it| it.name.clone());
    let users: Vec<_> = users.chain(request.upsertions.iter().map(|it| it.name.clone())).collect();
    let removals =
        request.deletions.into_iter().map(|it| CredentialRemoval { user: it.name, mechanism: it.mechanism });
    let change = AlterUserScramCredentials {
        removals: removals.collect(),
        credentials: request.upsertions.into_iter().map(record).collect(),
    };
    let result = |user, outcome: Result<(), milena_core::controller::Refusal>| match outcome {
        Ok(()) => AlterUserScramCredentialsResult { user, ..Default::default() },
        Err(refusal) => AlterUserScramCredentialsResult {
            user,
            error_code: refusal.code.code(),
            error_message: Some(refusal.text()),
        },
    };
    let results = match broker.quorum.submit(change).await {
        Ok(results) => results.into_iter().map(|(user, outcome)| result(user, outcome)).collect(),
        Err(refusal) => users.into_iter().map(|user| result(user, Err(refusal.clone()))).collect(),
    };
    AlterUserScramCredentialsResponse { throttle_time_ms: 0, results }
}

/// An unknown mechanism has no keys, and is refused for that.
fn record(upsertion: ScramCredentialUpsertion) -> UserScramCredentialRecord {
    let hash = Hash::from_code(upsertion.mechanism);
    let (stored_key, server_key) = hash.map(|hash| hash.keys(&upsertion.salted_password)).unwrap_or_default();
    UserScramCredentialRecord {
        name: upsertion.name,
        mechanism: upsertion.mechanism,
        salt: upsertion.salt,
        stored_key: stored_key.into(),
        server_key: server_key.into(),
        iterations: upsertion.iterations,
    }
}
