//! `create.users`: users that are created in a new cluster, as `name:password`, separated by commas or newlines. They can
//! authenticate with both SCRAM mechanisms.

use anyhow::ensure;
use milena_client::security::scram::Hash;
use milena_protocol::messages::metadata_records::UserScramCredentialRecord;

/// A user of a new cluster.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("InitialUser({name})")] // Omits the password.
pub(crate) struct InitialUser {
    pub(crate) name: String,
    pub(crate) password: String,
}

impl InitialUser {
    /// Derives the SCRAM credentials from the password. This takes several milliseconds.
    pub(crate) fn credentials(&self) -> [UserScramCredentialRecord; 2] {
        [Hash::Sha256, Hash::Sha512].map(|hash| {
            let credential = hash.new_credential(&self.password);
            UserScramCredentialRecord {
                name: self.name.as_str().into(),
                mechanism: hash as i8,
                salt: credential.salt.into(),
                stored_key: credential.stored_key.into(),
                server_key: credential.server_key.into(),
                iterations: i32::try_from(credential.iterations).unwrap_or(i32::MAX),
            }
        })
    }
}

pub(super) fn parse(text: &str) -> anyhow::Result<Vec<InitialUser>> {
    let entries = text.split([',', '\n']).map(str::trim).filter(|entry| !entry.is_empty());
    entries
        .enumerate()
        .map(|(index, entry)| {
            let (name, password) = entry.split_once(':').unwrap_or_default();
            ensure!(
                !name.is_empty() && !password.is_empty(),
                "create.users: entry {} is not name:password",
                index + 1
            );
            Ok(InitialUser { name: name.to_owned(), password: password.to_owned() })
        })
        .collect()
}
