//! Executes the planned user changes, with one request per kind of change for all users of a cluster.

use std::collections::BTreeMap;

use milena_client::admin::{AccessRule, PasswordChange};
use milena_client::{Admin, ClientError, Refused};
use milena_protocol::ErrorCode;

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
        let denials: Vec<_> = self.create.extract_if(.., |acl| is_denial(acl)).collect();
        if !denials.is_empty() {
            let results = admin.create_access_rules(&denials).await?;
            collect(&mut rejections, "created ACL", by_principal(&denials, results));
            self.withhold_access(|principal| rejections.contains_key(principal));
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

    /// Drops the changes that give more access to a principal whose deny ACL was rejected. For example, Kafka rejects a CIDR
    /// range if the cluster's `metadata.version` is too low.
    fn withhold_access(&mut self, lacks_denial: impl Fn(&str) -> bool) {
        self.create.retain(|acl| !lacks_denial(&acl.principal));
        self.delete.retain(|acl| !(is_denial(acl) && lacks_denial(&acl.principal)));
    }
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
        let mut batch = Batch {
            create: vec![allow("User:a"), allow("User:b")],
            delete: vec![allow("User:a"), deny("User:a"), deny("User:b")],
            ..Batch::default()
        };
        batch.withhold_access(|principal| principal == "User:a");
        assert_eq!(batch.create, [allow("User:b")]);
        assert_eq!(batch.delete, [allow("User:a"), deny("User:b")]);
    }
}
