//! AlterUserScramCredentials (key 51, version 0): sets or deletes the SCRAM credentials of users (KIP-554).
//!
//! - The client hashes the password. The metadata records hold two keys, from which the password cannot be computed.
//! - Each user is handled independently. A user that is listed twice gets DUPLICATE_RESOURCE, even for two different mechanisms.
//! - An empty name, or an iteration count outside 4,096 to 16,384, gets UNACCEPTABLE_CREDENTIAL. Deleting a credential that does
//!   not exist gets RESOURCE_NOT_FOUND.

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
    let result = |user, outcome: Result<(), milena_core::controller::Rejection>| match outcome {
        Ok(()) => AlterUserScramCredentialsResult { user, ..Default::default() },
        Err(rejection) => AlterUserScramCredentialsResult {
            user,
            error_code: rejection.code.code(),
            error_message: Some(rejection.text()),
        },
    };
    let results = match broker.quorum.submit(change).await {
        Ok(results) => results.into_iter().map(|(user, outcome)| result(user, outcome)).collect(),
        Err(rejection) => users.into_iter().map(|user| result(user, Err(rejection.clone()))).collect(),
    };
    AlterUserScramCredentialsResponse { throttle_time_ms: 0, results }
}

/// Builds the metadata record of a credential. An unknown mechanism produces empty keys, and the controller rejects the record.
fn record(upsertion: ScramCredentialUpsertion) -> UserScramCredentialRecord {
    let hash = Hash::from_repr(upsertion.mechanism);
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
