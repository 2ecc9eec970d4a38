//! Executes the planned user changes, with one request per kind of change for all users of a cluster.

use std::collections::{BTreeMap, BTreeSet};

use milena_client::admin::{AclBinding, PasswordChange};
use milena_client::{Admin, ClientError, Refused};
use milena_core::acl::host_matches;
use milena_core::metadata::features::{CIDR_ACL_LEVEL, METADATA_VERSION};
use milena_protocol::ErrorCode;

use super::plan::{ObservedUser, Plan};
use super::validate::principal;
use crate::crd::AclType;

/// The planned changes to the users of a cluster, grouped by kind.
#[derive(Debug, Default)]
pub(super) struct Batch {
    passwords: BTreeMap<String, PasswordChange>,
    /// The users that have no password in Kafka yet.
    without_password: BTreeSet<String>,
    create: Vec<AclBinding>,
    delete: Vec<AclBinding>,
    quotas: BTreeMap<String, BTreeMap<String, Option<f64>>>,
}

/// The first error that Kafka returned for each principal.
pub(super) type Rejections = BTreeMap<String, Refused>;

impl Batch {
    pub(super) fn add(
        &mut self,
        name: &str,
        plan: &Plan,
        observed: &ObservedUser,
        password: Option<PasswordChange>,
    ) {
        if observed.password.is_none() {
            self.without_password.insert(name.to_owned());
        }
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
            let results = admin.create_acls(&denials).await?;
            let rejected = denials.iter().zip(&results).filter(|(_, result)| result.is_err());
            self.withhold_access(rejected.map(|(acl, _)| acl));
            collect(&mut rejections, "created ACL", by_principal(&denials, results));
        }
        if !self.create.is_empty() {
            let results = admin.create_acls(&self.create).await?;
            collect(&mut rejections, "created ACL", by_principal(&self.create, results));
        }
        if !self.passwords.is_empty() {
            let results = admin.alter_passwords(&self.passwords).await?;
            collect(&mut rejections, "changed password", results.into_iter().map(with_principal));
        }
        if !self.delete.is_empty() {
            let results = admin.delete_acls(&self.delete).await?;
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
        self.keep_replaced(&ranges);
        let message = Some("a CIDR range in acls[].host needs metadata.version 4.4-IV1 or higher".to_owned());
        let results = vec![Err(Refused { code: ErrorCode::UnsupportedVersion, message }); ranges.len()];
        collect(rejections, "created ACL", by_principal(&ranges, results));
    }

    /// Keeps the allow ACLs that the `rejected` ranges replace, so that the clients in these ranges keep their access. The deny
    /// ACLs of the same principals stay too, because they may restrict the kept ACLs.
    fn keep_replaced(&mut self, rejected: &[AclBinding]) {
        let kept = self.delete.extract_if(.., |old| rejected.iter().any(|range| replaces(range, old)));
        let principals: BTreeSet<_> = kept.map(|acl| acl.principal).collect();
        self.delete.retain(|acl| !(is_denial(acl) && principals.contains(&acl.principal)));
    }

    /// Drops the changes that give more access to the principals of the `rejected` deny ACLs. An existing password can still
    /// change, because it may have leaked.
    fn withhold_access<'a>(&mut self, rejected: impl Iterator<Item = &'a AclBinding>) {
        let principals: BTreeSet<&str> = rejected.map(|acl| &*acl.principal).collect();
        self.create.retain(|acl| is_denial(acl) || !principals.contains(&*acl.principal));
        self.delete.retain(|acl| !(is_denial(acl) && principals.contains(&*acl.principal)));
        self.passwords.retain(|name, _| {
            !(self.without_password.contains(name) && principals.contains(&*principal(name)))
        });
    }
}

/// Requests the current level, which may have risen since the connection was opened.
async fn metadata_version(admin: &Admin) -> Result<i16, ClientError> {
    let response = admin.connection().await?.send(&milena_client::api_versions_request()).await?;
    Refused::check(response.error_code, None)?;
    let feature = response.finalized_features.iter().find(|it| *it.name == *METADATA_VERSION);
    Ok(feature.map_or(0, |it| it.max_version_level))
}

/// Returns true if the ACLs differ only in their hosts, and a client can match both.
fn replaces(range: &AclBinding, old: &AclBinding) -> bool {
    let hosts_overlap =
        &*old.host == "*" || old.host.parse().is_ok_and(|address| host_matches(&range.host, address));
    hosts_overlap && *range == AclBinding { host: range.host.clone(), ..old.clone() }
}

fn has_range(acl: &AclBinding) -> bool {
    acl.host.contains('/')
}

fn is_denial(acl: &AclBinding) -> bool {
    acl.permission == AclType::Deny as i8
}

fn by_principal(
    entries: &[AclBinding],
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
    use milena_client::security::scram::{Hash, SaltedPassword};

    use super::*;

    fn allow(principal: &str) -> AclBinding {
        AclBinding {
            principal: principal.into(),
            resource: 2,
            pattern: 3,
            name: "orders".into(),
            host: "*".into(),
            operation: 3,
            permission: AclType::Allow as i8,
        }
    }

    fn deny(principal: &str) -> AclBinding {
        AclBinding { permission: AclType::Deny as i8, ..allow(principal) }
    }

    fn range(acl: AclBinding) -> AclBinding {
        AclBinding { host: "10.0.0.0/8".into(), ..acl }
    }

    #[test]
    fn rejected_range_keeps_only_the_access_that_it_replaces() {
        let from = |host: &str| AclBinding { host: host.into(), ..allow("User:a") };
        let kept = [from("*"), from("10.0.0.1"), deny("User:a")];
        let deleted = [from("11.0.0.1"), AclBinding { operation: 4, ..from("*") }, allow("User:b")];
        let delete = [kept, deleted.clone()].concat();
        let mut batch = Batch { create: vec![range(allow("User:a"))], delete, ..Batch::default() };
        batch.reject_unsupported_ranges(CIDR_ACL_LEVEL - 1, &mut Rejections::new());
        assert_eq!(batch.delete, deleted);
    }

    #[test]
    fn user_with_a_rejected_deny_acl_gets_no_first_password() {
        let change = PasswordChange::Set(SaltedPassword::new(Hash::Sha512, "secret", 1));
        let mut batch = Batch::default();
        for (name, password) in [("new", None), ("old", Some(1)), ("other", None)] {
            let observed = ObservedUser { password, ..ObservedUser::default() };
            batch.add(name, &Plan::default(), &observed, Some(change.clone()));
        }
        batch.withhold_access([deny("User:new"), deny("User:old")].iter());
        assert_eq!(Vec::from_iter(batch.passwords.into_keys()), ["old", "other"]);
    }

    #[test]
    fn user_with_a_rejected_deny_acl_gains_no_access() {
        let address = AclBinding { host: "10.0.0.1".into(), ..deny("User:a") };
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
