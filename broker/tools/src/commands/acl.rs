//! `milena acl`.

use std::collections::BTreeSet;

use clap::Subcommand;
use heck::ToKebabCase as _;
use milena_client::Refused;
use milena_client::admin::AclBinding;
use milena_core::acl::text::{KINDS, OPERATIONS, PATTERNS, PERMISSIONS, name_for_code};

use super::confirm::ConfirmArgs;
use super::table::{Format, Table};
use crate::Out;
use crate::acls::{ALLOW, CLUSTER, DENY, GROUP, LITERAL, PREFIXED, TOPIC, TRANSACTIONAL_ID};
use crate::connect::Cluster;
use crate::failure::Failure;

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// List all ACLs, or those of one user
    List { user: Option<String> },
    /// Create an ACL for each combination of operation and resource
    Create(Selection),
    /// Delete the ACLs that `create` makes with the same options
    Delete {
        #[command(flatten)]
        selection: Selection,
        #[command(flatten)]
        consent: ConfirmArgs,
    },
}

#[derive(Debug, clap::Args)]
pub(super) struct Selection {
    /// A user name, * for all users, or a principal such as User:alice
    user: String,
    /// Operations, separated by commas
    #[arg(long, required = true, value_enum, value_delimiter = ',', ignore_case = true)]
    operation: Vec<Operation>,
    #[command(flatten)]
    resources: Resources,
    /// Match all resources whose names begin with the given names
    #[arg(long, conflicts_with = "cluster")]
    prefix: bool,
    /// Deny the operations instead of allowing them
    #[arg(long)]
    deny: bool,
    /// IP address or CIDR range of the client
    #[arg(long, default_value = "*")]
    host: String,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = true)]
struct Resources {
    /// A topic, or * for all
    #[arg(long)]
    topic: Vec<String>,
    /// A group, or * for all
    #[arg(long)]
    group: Vec<String>,
    /// A transactional id, or * for all
    #[arg(long)]
    transactional_id: Vec<String>,
    /// The cluster itself
    #[arg(long)]
    cluster: bool,
}

/// The discriminants are Kafka's codes.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Operation {
    All = 2,
    Read,
    Write,
    Create,
    Delete,
    Alter,
    Describe,
    ClusterAction,
    DescribeConfigs,
    AlterConfigs,
    IdempotentWrite,
}

impl Selection {
    fn acls(&self) -> BTreeSet<AclBinding> {
        let Resources { topic, group, transactional_id, cluster } = &self.resources;
        let cluster = Vec::from_iter(cluster.then(|| "kafka-cluster".to_owned()));
        let mut acls = BTreeSet::new();
        for (resource, names) in
            [(TOPIC, topic), (GROUP, group), (TRANSACTIONAL_ID, transactional_id), (CLUSTER, &cluster)]
        {
            for name in names {
                acls.extend(self.operation.iter().map(|operation| AclBinding {
                    principal: principal(&self.user).into(),
                    resource,
                    pattern: if self.prefix { PREFIXED } else { LITERAL },
                    name: name.as_str().into(),
                    host: self.host.as_str().into(),
                    operation: *operation as i8,
                    permission: if self.deny { DENY } else { ALLOW },
                }));
            }
        }
        acls
    }
}

pub(super) async fn run(
    cluster: &Cluster,
    command: Command,
    format: Format,
    out: &mut Out,
) -> Result<(), Failure> {
    match command {
        Command::List { user } => {
            let principal = user.as_deref().map(principal);
            let mut table =
                Table::new(["principal", "permission", "operation", "resource", "name", "pattern", "host"]);
            for acl in existing(cluster).await? {
                if principal.as_deref().is_none_or(|principal| *principal == *acl.principal) {
                    table.row(columns(&acl).map(Into::into));
                }
            }
            table.print(format, out)
        }
        Command::Create(selection) => {
            let acls = Vec::from_iter(selection.acls());
            if selection.prefix && acls.iter().any(|acl| acl.name.ends_with('*')) {
                return Err(Failure::Usage(
                    "* is not a wildcard with --prefix: remove one of them".to_owned(),
                ));
            }
            let results = cluster.retry(async || cluster.admin.create_acls(&acls).await).await?;
            report("Created ACL", &acls, results)
        }
        Command::Delete { selection, consent } => {
            let acls = Vec::from_iter(existing(cluster).await?.intersection(&selection.acls()).cloned());
            if acls.is_empty() {
                return Err(Failure::Failed(
                    "no ACL matches these options exactly; see: milena acl list".to_owned(),
                ));
            }
            let names: Vec<String> = acls.iter().map(summary).collect();
            if !consent.confirm(&format!("delete the ACLs {}", names.join(", ")))? {
                return Ok(());
            }
            let results = cluster.retry(async || cluster.admin.delete_acls(&acls).await).await?;
            report("Deleted ACL", &acls, results)
        }
    }
}

async fn existing(cluster: &Cluster) -> Result<BTreeSet<AclBinding>, Failure> {
    Ok(cluster.retry(async || cluster.admin.describe_acls().await).await?)
}

fn report(action: &str, acls: &[AclBinding], results: Vec<Result<(), Refused>>) -> Result<(), Failure> {
    super::confirm::report(action, acls.iter().map(summary).zip(results))
}

fn principal(user: &str) -> String {
    if user.contains(':') { user.to_owned() } else { format!("User:{user}") }
}

fn columns(acl: &AclBinding) -> [String; 7] {
    let name = |names, code| name_for_code(names, code).to_kebab_case();
    [
        acl.principal.to_string(),
        name(&PERMISSIONS[..], acl.permission),
        name(&OPERATIONS, acl.operation),
        name(&KINDS, acl.resource),
        acl.name.to_string(),
        name(&PATTERNS, acl.pattern),
        acl.host.to_string(),
    ]
}

fn summary(acl: &AclBinding) -> String {
    let [principal, permission, operation, resource, name, _, host] = columns(acl);
    let prefix = if acl.pattern == PREFIXED { " prefix" } else { "" };
    let host = if host == "*" { String::new() } else { format!(" from {host}") };
    format!("\"{permission} {principal} {operation} on {resource}{prefix} {name}{host}\"")
}
