//! AlterUserScramCredentials (KIP-554). Each user in a request succeeds or fails independently.
//!
//! Unlike in Kafka, removing a user's last credential also removes its delegation tokens, which would otherwise keep its access.
//!
//! Source: `ScramControlManager` of Apache Kafka.

use std::collections::{BTreeMap, BTreeSet};

use bytestring::ByteString;
use milena_protocol::ErrorCode;
use milena_protocol::messages::metadata_records::{
    MetadataRecord, RemoveUserScramCredentialRecord, UserScramCredentialRecord,
};

use super::request::{AlterUserScramCredentials, CredentialRemoval};
use super::{Controller, ControllerReply, Decision, Rejection};

/// The allowed range of SCRAM iteration counts.
const ITERATIONS: std::ops::RangeInclusive<i32> = 4096..=16_384;
/// Kafka's codes for SCRAM-SHA-256 and SCRAM-SHA-512.
const MECHANISMS: std::ops::RangeInclusive<i8> = 1..=2;

impl Controller {
    pub(super) fn alter_credentials(&self, change: AlterUserScramCredentials) -> Decision {
        let mut outcomes: BTreeMap<ByteString, Result<MetadataRecord, Rejection>> = BTreeMap::new();
        let removals = change.removals.into_iter().map(|removal| {
            let outcome = self.check_removal(&removal);
            let CredentialRemoval { user, mechanism } = removal;
            let record = RemoveUserScramCredentialRecord { name: user.clone(), mechanism };
            (user, outcome.map(|()| record.into()))
        });
        let credentials = change.credentials.into_iter().map(|credential| {
            let outcome = check_credential(&credential);
            (credential.name.clone(), outcome.map(|()| credential.into()))
        });
        for (user, outcome) in removals.chain(credentials) {
            let twice = || {
                let reason = "A user credential cannot be altered twice in the same request";
                Err(Rejection::new(ErrorCode::DuplicateResource, reason))
            };
            let outcome = match outcomes.remove(&user) {
                None => outcome,
                // Report the first error for the user.
                Some(Err(rejection)) => Err(rejection),
                Some(Ok(_)) => twice(),
            };
            outcomes.insert(user, outcome);
        }
        let accepted = || outcomes.values().filter_map(|outcome| outcome.as_ref().ok());
        let deleted: BTreeSet<&str> = accepted().filter_map(|record| self.deleted_user(record)).collect();
        // The tokens come first, so that no prefix of the records has a token of a deleted user.
        let mut records = self.remove_tokens_of(&deleted);
        records.extend(accepted().cloned());
        let results = outcomes.into_iter().map(|(user, outcome)| (user, outcome.map(drop)));
        (records, ControllerReply::CredentialsAltered(results.collect()))
    }

    /// Returns the user whose last credential `record` removes.
    fn deleted_user<'a>(&self, record: &'a MetadataRecord) -> Option<&'a str> {
        let MetadataRecord::RemoveUserScramCredentialRecord(removal) = record else { return None };
        let mut others = MECHANISMS.filter(|mechanism| *mechanism != removal.mechanism);
        others
            .all(|mechanism| self.image.credential(&removal.name, mechanism).is_none())
            .then_some(&*removal.name)
    }

    fn check_removal(&self, removal: &CredentialRemoval) -> Result<(), Rejection> {
        check_user(&removal.user, removal.mechanism)?;
        match self.image.credential(&removal.user, removal.mechanism) {
            Some(_) => Ok(()),
            None => {
                let reason = "Attempt to delete a user credential that does not exist";
                Err(Rejection::new(ErrorCode::ResourceNotFound, reason))
            }
        }
    }
}

fn check_user(user: &str, mechanism: i8) -> Result<(), Rejection> {
    if user.is_empty() {
        return Err(Rejection::new(ErrorCode::UnacceptableCredential, "Username must not be empty"));
    }
    if !MECHANISMS.contains(&mechanism) {
        return Err(Rejection::new(ErrorCode::UnsupportedSaslMechanism, "Unknown SCRAM mechanism"));
    }
    Ok(())
}

fn check_credential(credential: &UserScramCredentialRecord) -> Result<(), Rejection> {
    check_user(&credential.name, credential.mechanism)?;
    let reject = |reason| Err(Rejection::new(ErrorCode::UnacceptableCredential, reason));
    match credential.iterations {
        few if few < *ITERATIONS.start() => reject("Too few iterations"),
        many if many > *ITERATIONS.end() => reject("Too many iterations"),
        _ => Ok(()),
    }
}
