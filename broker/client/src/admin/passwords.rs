//! SCRAM credentials of users (KIP-554).

use std::collections::BTreeMap;

use milena_protocol::ErrorCode;
use milena_protocol::messages::alter_user_scram_credentials::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use milena_protocol::messages::describe_user_scram_credentials::UserName;
use milena_protocol::messages::{AlterUserScramCredentialsRequest, DescribeUserScramCredentialsRequest};

use super::{Admin, CHANGES_PER_REQUEST_MAX, PerItem, text};
use crate::security::scram::{Hash, SaltedPassword};
use crate::{ClientError, Refused};

/// A change to a user's password for one SCRAM mechanism.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PasswordChange {
    /// Sets the password.
    Set(SaltedPassword),
    /// Deletes the password for this mechanism.
    Delete(Hash),
}

impl Admin {
    /// Returns the SCRAM iteration count of each user, per mechanism. Users without credentials are omitted.
    pub async fn describe_passwords(
        &self,
        users: &[String],
    ) -> Result<BTreeMap<String, BTreeMap<Hash, u32>>, ClientError> {
        let mut passwords = BTreeMap::new();
        // If `users` is empty, no request is sent. This matters because Kafka interprets an empty list as all users.
        for users in users.chunks(CHANGES_PER_REQUEST_MAX) {
            let names = users.iter().map(|name| UserName { name: text(name) }).collect();
            let request = DescribeUserScramCredentialsRequest { users: Some(names) };
            let response = self.connection().await?.send(&request).await?;
            Refused::check(response.error_code, response.error_message.as_ref())?;
            for user in response.results {
                match Refused::check(user.error_code, user.error_message.as_ref()) {
                    Err(rejection) if rejection.code == ErrorCode::ResourceNotFound => continue,
                    result => result?,
                }
                let by_mechanism = user.credential_infos.iter().filter_map(|info| {
                    Some((Hash::from_repr(info.mechanism)?, u32::try_from(info.iterations).ok()?))
                });
                passwords.insert(user.user.to_string(), by_mechanism.collect());
            }
        }
        Ok(passwords)
    }

    /// Changes one password of each user.
    pub async fn alter_passwords(
        &self,
        changes: &BTreeMap<String, PasswordChange>,
    ) -> Result<PerItem<String, ()>, ClientError> {
        let changes: Vec<_> = changes.iter().collect();
        let mut results = BTreeMap::new();
        for changes in changes.chunks(CHANGES_PER_REQUEST_MAX) {
            let mut request = AlterUserScramCredentialsRequest::default();
            for (user, change) in changes {
                match change {
                    PasswordChange::Set(password) => request.upsertions.push(upsertion(user, password)),
                    PasswordChange::Delete(hash) => request
                        .deletions
                        .push(ScramCredentialDeletion { name: text(user), mechanism: *hash as i8 }),
                }
            }
            let response = self.connection().await?.send(&request).await?;
            results.extend(
                response.results.iter().map(|it| {
                    (it.user.to_string(), Refused::check(it.error_code, it.error_message.as_ref()))
                }),
            );
        }
        Ok(results)
    }
}

fn upsertion(user: &str, password: &SaltedPassword) -> ScramCredentialUpsertion {
    ScramCredentialUpsertion {
        name: text(user),
        mechanism: password.hash as i8,
        iterations: i32::try_from(password.iterations).unwrap_or(i32::MAX),
        salt: password.salt.clone().into(),
        salted_password: password.salted.clone().into(),
    }
}
