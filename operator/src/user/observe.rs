//! Reads the state of a cluster's users from Kafka, with one request per kind for all users together.

use std::collections::{BTreeMap, BTreeSet};

use milena_client::admin::{AclBinding, Quotas};
use milena_client::security::scram::Hash;
use milena_client::{Admin, ClientError};
use milena_protocol::ErrorCode;

use super::ManagedUser;
use super::plan::ObservedUser;
use super::validate::principal;

/// The SCRAM credentials, ACLs and quotas in a cluster.
#[derive(Debug, Default)]
pub(super) struct Observed {
    passwords: BTreeMap<String, BTreeMap<Hash, u32>>,
    /// The ACLs by principal. `None` if authorization is off.
    acls: Option<BTreeMap<String, BTreeSet<AclBinding>>>,
    /// `None` if the brokers do not support quotas.
    quotas: Option<BTreeMap<String, Quotas>>,
}

impl Observed {
    pub(super) fn user(&self, name: &str) -> ObservedUser {
        let password = self.passwords.get(name).and_then(|hashes| hashes.get(&Hash::Sha512));
        ObservedUser {
            password: password.copied(),
            acls: self.acls.as_ref().map(|all| all.get(&principal(name)).cloned().unwrap_or_default()),
            quotas: self.quotas.as_ref().map(|all| all.get(name).cloned().unwrap_or_default()),
        }
    }
}

/// Describes only the kinds of state that the users need or have written.
pub(super) async fn observe(admin: &Admin, managed_users: &[ManagedUser]) -> Result<Observed, ClientError> {
    let with_password = managed_users.iter().filter(|managed_user| managed_user.has_password());
    let with_password: Vec<_> = with_password.map(|managed_user| managed_user.name.clone()).collect();
    let entries = match managed_users.iter().any(ManagedUser::has_acls) {
        true => none_if_unsupported(admin.describe_acls().await)?.map(by_principal),
        false => Some(BTreeMap::new()),
    };
    let quotas = match managed_users.iter().any(ManagedUser::has_quotas) {
        true => none_if_unsupported(admin.describe_user_quotas().await)?,
        false => Some(BTreeMap::new()),
    };
    Ok(Observed { passwords: admin.describe_passwords(&with_password).await?, acls: entries, quotas })
}

/// Returns `None` if the cluster does not support the request or has the feature disabled.
fn none_if_unsupported<T>(response: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match response {
        Err(ClientError::Version { .. }) => Ok(None),
        Err(ClientError::Refused(kafka_error)) if kafka_error.code == ErrorCode::SecurityDisabled => Ok(None),
        response => response.map(Some),
    }
}

fn by_principal(entries: BTreeSet<AclBinding>) -> BTreeMap<String, BTreeSet<AclBinding>> {
    let mut by_principal: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for entry in entries {
        by_principal.entry(entry.principal.to_string()).or_default().insert(entry);
    }
    by_principal
}
