//! Executes the planned user changes, with one request per kind of change for all users of a cluster.

use std::collections::{BTreeMap, BTreeSet};

use milena_client::admin::{AccessRule, PasswordChange};
use milena_client::{Admin, ClientError, Refused};
use milena_core::metadata::features::{CIDR_ACL_LEVEL, METADATA_VERSION};
use milena_protocol::ErrorCode;
use milena_protocol::messages::ApiVersionsRequest;

use super::plan::Plan;
use super::validate::principal;
use crate::crd::AclType;

/// The planned changes to the users of a cluster, grouped by kind.
#[derive(Debug, Default)]
pub(super) struct Batch {
    passwords: BTreeMap<String, PasswordChange>,
    create: Vec<AccessRule>,
    delete: Vec<AccessRule>,
    quotas: BTreeMap<String, BTreeMap<String, Option<f64>>>,
}

/// The first error that Kafka returned for each principal.
pub(super) type Rejections = BTreeMap<String, Refused>;

impl Batch {
    pub(super) fn add(&mut self, name: &str, plan: &Plan, password: Option<PasswordChange>) {
        self.passwords.extend(password.map(|change| (name.to_owned(), change)));
        self.create.extend(plan.create.iter().cloned());
        self.delete.extend(plan.delete.iter().cloned());
        if !plan.quotas.is_empty() {
            self.quotas.insert(name.to_owned(), plan.quotas.clone());
        }
    }

    /// Sends the requests. New ACLs are created before old ones are deleted. Otherwise an operation that both the old and the new
    /// ACLs allow would be denied between the two requests.
    pub(super) async fn run(mut self, admin: &Admin) -> Result<Rejections, ClientError> {
        let mut rejections = Rejections::new();
        let with_principal = |(name, result): (String, _)| (principal(&name), result);
        if self.create.iter().any(has_range) {
            self.reject_unsupported_ranges(metadata_version(admin).await?, &mut rejections);
        }
        let denials: Vec<_> = self.create.extract_if(.., |acl| is_denial(acl)).collect();
        if !denials.is_empty() {
            let results = admin.create_access_rules(&denials).await?;
            let rejected = denials.iter().zip(&results).filter(|(_, result)| result.is_err());
            self.withhold_access(rejected.map(|(acl, _)| acl));
            collect(&mut rejections, "created ACL", by_principal(&denials, results));
        }
        if !self.create.is_empty() {
            let results = admin.create_access_rules(&self.create).await?;
            collect(&mut rejections, "created ACL", by_principal(&self.create, results));
        }
        if !self.passwords.is_empty() {
            let results = admin.alter_passwords(&self.passwords).await?;
            collect(&mut rejections, "changed password", results.into_iter().map(with_principal));
        }
        if !self.delete.is_empty() {
            let results = admin.delete_access_rules(&self.delete).await?;
            collect(&mut rejections, "deleted ACL", by_principal(&self.delete, results));
        }
        if !self.quotas.is_empty() {
            let results = admin.alter_user_quotas(&self.quotas).await?;
            collect(&mut rejections, "changed quotas", results.into_iter().map(with_principal));
        }
        Ok(rejections)
    }

    /// Rejects the CIDR ranges if `metadata_version` is too low. Older brokers accept a range, but it matches no client.
    fn reject_unsupported_ranges(&mut self, metadata_version: i16, rejections: &mut Rejections) {
        if metadata_version >= CIDR_ACL_LEVEL {
            return;
        }
        let ranges: Vec<_> = self.create.extract_if(.., |acl| has_range(acl)).collect();
        self.withhold_access(ranges.iter().filter(|acl| is_denial(acl)));
        let message = Some("a CIDR range in acls[].host needs metadata.version 4.4-IV1 or higher".to_owned());
        let results = vec![Err(Refused { code: ErrorCode::UnsupportedVersion, message }); ranges.len()];
        collect(rejections, "created ACL", by_principal(&ranges, results));
    }

    /// Drops the ACL changes that give more access to the principals of the `rejected` deny ACLs.
    fn withhold_access<'a>(&mut self, rejected: impl Iterator<Item = &'a AccessRule>) {
        let principals: BTreeSet<&str> = rejected.map(|acl| &*acl.principal).collect();
        self.create.retain(|acl| is_denial(acl) || !principals.contains(&*acl.principal));
        self.delete.retain(|acl| !(is_denial(acl) && principals.contains(&*acl.principal)));
    }
}

/// Requests the current level, which may have risen since the connection was opened.
async fn metadata_version(admin: &Admin) -> Result<i16, ClientError> {
    let request = ApiVersionsRequest {
        client_software_name: "milena".into(),
        client_software_version: env!("CARGO_PKG_VERSION").into(),
    };
    let response = admin.connection().await?.send(&request).await?;
    Refused::check(response.error_code, None)?;
    let feature = response.finalized_features.iter().find(|it| *it.name == *METADATA_VERSION);
    Ok(feature.map_or(0, |it| it.max_version_level))
}

fn has_range(acl: &AccessRule) -> bool {
    acl.host.contains('/')
}

fn is_denial(acl: &AccessRule) -> bool {
    acl.permission == AclType::Deny as i8
}

fn by_principal(
    entries: &[AccessRule],
    results: Vec<Result<(), Refused>>,
) -> impl Iterator<Item = (String, Result<(), Refused>)> {
    entries.iter().map(|entry| entry.principal.to_string()).zip(results)
}

/// Logs the results, and keeps the first rejection for each principal.
fn collect(
    rejections: &mut Rejections,
    change: &str,
    results: impl Iterator<Item = (String, Result<(), Refused>)>,
) {
    for (principal, result) in results {
        match result {
            // The item to delete is already gone.
            Err(kafka_error) if kafka_error.code == ErrorCode::ResourceNotFound => {}
            Err(kafka_error) => {
                tracing::warn!(principal, error = %kafka_error, "Kafka rejected a user change");
                rejections.entry(principal).or_insert(kafka_error);
            }
            Ok(()) => tracing::info!(principal, "{change}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_with_a_rejected_deny_acl_gains_no_access() {
        let allow = |principal: &str| AccessRule {
            principal: principal.into(),
            resource: 2,
            pattern: 3,
            name: "orders".into(),
            host: "*".into(),
            operation: 3,
            permission: AclType::Allow as i8,
        };
        let deny = |principal: &str| AccessRule { permission: AclType::Deny as i8, ..allow(principal) };
        let range = |acl: AccessRule| AccessRule { host: "10.0.0.0/8".into(), ..acl };
        let address = AccessRule { host: "10.0.0.1".into(), ..deny("User:a") };
        let mut batch = Batch {
            create: vec![
                allow("User:a"),
                range(deny("User:a")),
                address.clone(),
                allow("User:b"),
                range(allow("User:b")),
            ],
            delete: vec![allow("User:a"), deny("User:a"), deny("User:b")],
            ..Batch::default()
        };
        let mut rejections = Rejections::new();
        batch.reject_unsupported_ranges(CIDR_ACL_LEVEL, &mut rejections);
        assert_eq!((batch.create.len(), batch.delete.len(), rejections.len()), (5, 3, 0));
        batch.reject_unsupported_ranges(CIDR_ACL_LEVEL - 1, &mut rejections);
        assert_eq!(Vec::from_iter(rejections.into_keys()), ["User:a", "User:b"]);
        assert_eq!(batch.create, [address, allow("User:b")]);
        assert_eq!(batch.delete, [allow("User:a"), deny("User:b")]);
    }
}
