//! Executes the planned user changes, with one request per kind of change for all users of a cluster.

use std::collections::BTreeMap;

use milena_client::admin::{AccessRule, PasswordChange};
use milena_client::{Admin, ClientError, Refused};
use milena_protocol::ErrorCode;

use super::plan::Plan;
use super::validate::principal;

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
    pub(super) async fn run(self, admin: &Admin) -> Result<Rejections, ClientError> {
        let mut rejections = Rejections::new();
        let with_principal = |(name, result): (String, _)| (principal(&name), result);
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
