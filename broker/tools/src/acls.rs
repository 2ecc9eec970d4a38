//! `kafka-acls`: lists, adds and removes ACLs.
//!
//! Apache Kafka's tool prints ACLs in no particular order. This tool sorts them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;

use bytestring::ByteString;
use heck::ToShoutySnakeCase as _;
use milena_client::{ClientError, Refused};
use milena_core::acl::text::{KINDS, OPERATIONS, PATTERNS, PERMISSIONS, name_for_code};
use milena_protocol::messages::create_acls::AclCreation;
use milena_protocol::messages::delete_acls::DeleteAclsFilter;
use milena_protocol::messages::{CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest};

use crate::connect::Cluster;
use crate::failure::Failure;
use crate::options::{self, Options, Spec, Takes};
use crate::{Out, java};

const ABOUT: &str = "Show and change access control lists.";
const SPECS: &[Spec] = &[
    options::CLUSTER[0],
    options::CLUSTER[1],
    ("bootstrap-controller", Takes::Value, "connect to these controllers instead: HOST:PORT,HOST:PORT"),
    ("list", Takes::Nothing, "list ACLs"),
    ("add", Takes::Nothing, "add ACLs"),
    ("remove", Takes::Nothing, "remove ACLs"),
    ("allow-principal", Takes::Values, "principal to allow: User:alice, or User:* for all"),
    ("deny-principal", Takes::Values, "principal to deny"),
    ("allow-host", Takes::Values, "client address or CIDR range to allow (default: all)"),
    ("deny-host", Takes::Values, "client address or CIDR range to deny (default: all)"),
    ("principal", Takes::Values, "with --list: show only the ACLs of this principal"),
    ("operation", Takes::Values, "operation: Read, Write, Create, Delete, Alter, Describe, All and others"),
    ("topic", Takes::Values, "topic that the ACLs apply to, * for all"),
    ("group", Takes::Values, "group that the ACLs apply to"),
    ("transactional-id", Takes::Values, "transactional id that the ACLs apply to"),
    ("delegation-token", Takes::Values, "delegation token that the ACLs apply to"),
    ("user-principal", Takes::Values, "user that the ACLs apply to"),
    ("cluster", Takes::Nothing, "the ACLs apply to the cluster"),
    ("resource-pattern-type", Takes::Value, "literal, prefixed, match or any"),
    ("producer", Takes::Nothing, "the ACLs that a producer needs"),
    ("consumer", Takes::Nothing, "the ACLs that a consumer needs"),
    ("idempotent", Takes::Nothing, "the ACLs that an idempotent producer needs"),
    ("force", Takes::Nothing, "do not ask for confirmation"),
];
/// The filter value that matches everything.
const ANY: i8 = 1;
pub(crate) const LITERAL: i8 = 3;
pub(crate) const PREFIXED: i8 = 4;
pub(crate) const TOPIC: i8 = 2;
pub(crate) const GROUP: i8 = 3;
pub(crate) const CLUSTER: i8 = 4;
pub(crate) const TRANSACTIONAL_ID: i8 = 5;
const TOKEN: i8 = 6;
const USER: i8 = 7;
const ALL: i8 = 2;
const READ: i8 = 3;
const WRITE: i8 = 4;
const CREATE: i8 = 5;
const DESCRIBE: i8 = 8;
const IDEMPOTENT_WRITE: i8 = 12;
pub(crate) const DENY: i8 = 2;
pub(crate) const ALLOW: i8 = 3;

/// The resource pattern that ACLs apply to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Resource {
    kind: i8,
    name: String,
    pattern: i8,
}

impl Resource {
    fn format_as(&self, class: &str) -> String {
        let (kind, pattern) = (java_name(&KINDS, self.kind), java_name(&PATTERNS, self.pattern));
        format!("{class}(resourceType={kind}, name={}, patternType={pattern})", self.name)
    }
}

/// An ACL entry: allows or denies an operation to a principal from a host.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    principal: String,
    host: String,
    operation: i8,
    permission: i8,
}

impl std::fmt::Display for Entry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { principal, host, operation, permission } = self;
        let (operation, permission) =
            (java_name(&OPERATIONS, *operation), java_name(&PERMISSIONS, *permission));
        write!(f, "(principal={principal}, host={host}, operation={operation}, permissionType={permission})")
    }
}

/// Returns the name of the Java constant for a code, such as `TRANSACTIONAL_ID`.
fn java_name(names: &[&'static str], code: i8) -> String {
    name_for_code(names, code).to_shouty_snake_case()
}

type Acls = BTreeMap<Resource, BTreeSet<Entry>>;

pub(crate) async fn run(arguments: Vec<String>, out: &mut Out) -> Result<(), Failure> {
    let options = Options::parse(arguments, ABOUT, SPECS)?;
    let action = options.one_of(&["list", "add", "remove"])?;
    check(&options)?;
    let cluster = Cluster::from_server_or_controller(&options, "kafka-acls").await?;
    let done = match action {
        "add" => add(&options, &cluster, out).await,
        "remove" => remove(&options, &cluster, out).await,
        _ => list(&options, &cluster, out).await,
    };
    match done {
        Err(Failure::Failed(reason)) => {
            writeln!(out, "Error while executing ACL command: {reason}")?;
            Err(Failure::Reported)
        }
        done => done,
    }
}

/// Validates the combination of options.
fn check(options: &Options) -> Result<(), Failure> {
    let usage_error = |message: &str| Err(Failure::Usage(message.to_owned()));
    options.exclude(
        "list",
        &["producer", "consumer", "allow-host", "allow-principal", "deny-host", "deny-principal"],
    )?;
    options.exclude("producer", &["operation", "deny-principal", "deny-host"])?;
    options.exclude("consumer", &["operation", "deny-principal", "deny-host"])?;
    let has = |name: &str| options.has(name);
    if has("principal") && !has("list") {
        return usage_error("The --principal option is only available if --list is set");
    }
    if has("producer") && !has("topic") {
        return usage_error("With --producer you must specify a --topic");
    }
    if has("idempotent") && !has("producer") {
        return usage_error("The --idempotent option is only available if --producer is set");
    }
    let is_more = !has("producer") && (has("cluster") || has("transactional-id"));
    if has("consumer") && (!has("topic") || !has("group") || is_more) {
        return usage_error(
            "With --consumer you must specify a --topic and a --group and no --cluster or --transactional-id option \
             should be specified.",
        );
    }
    Ok(())
}

fn pattern(options: &Options) -> Result<i8, Failure> {
    let Some(name) = options.value("resource-pattern-type") else { return Ok(LITERAL) };
    let known = PATTERNS.iter().position(|known| known.eq_ignore_ascii_case(name));
    let number = known.and_then(|at| i8::try_from(at + 1).ok());
    number.ok_or_else(|| Failure::Usage(format!("Unknown resource-pattern-type: {name}")))
}

fn resources(options: &Options) -> Result<BTreeSet<Resource>, Failure> {
    let pattern = pattern(options)?;
    let named = [
        ("topic", TOPIC),
        ("group", GROUP),
        ("transactional-id", TRANSACTIONAL_ID),
        ("delegation-token", TOKEN),
        ("user-principal", USER),
    ];
    let named = named.iter().flat_map(|(option, kind)| {
        options.values(option).map(|name| Resource { kind: *kind, name: name.trim().to_owned(), pattern })
    });
    let has_cluster = pattern == LITERAL && (options.has("cluster") || options.has("idempotent"));
    Ok(named.chain(has_cluster.then(cluster_resource)).collect())
}

fn cluster_resource() -> Resource {
    Resource { kind: CLUSTER, name: "kafka-cluster".to_owned(), pattern: LITERAL }
}

/// Returns an entry for each combination of `operations` and the principals and hosts on the command line.
fn entries(options: &Options, operations: &[i8]) -> Result<BTreeSet<Entry>, Failure> {
    let mut entries = BTreeSet::new();
    for (principal_option, host_option, permission) in
        [("allow-principal", "allow-host", ALLOW), ("deny-principal", "deny-host", DENY)]
    {
        let mut hosts: Vec<&str> = options.values(host_option).map(str::trim).collect();
        if hosts.is_empty() {
            hosts.push("*");
        }
        for principal in options.values(principal_option).map(str::trim) {
            if !principal.split_once(':').is_some_and(|(kind, name)| !kind.is_empty() && !name.is_empty()) {
                let message =
                    format!("expected a string in format principalType:principalName but got {principal}");
                return Err(Failure::Failed(message));
            }
            for (operation, host) in
                operations.iter().flat_map(|it| hosts.iter().map(move |host| (*it, *host)))
            {
                let (principal, host) = (principal.to_owned(), host.to_owned());
                entries.insert(Entry { principal, host, operation, permission });
            }
        }
    }
    Ok(entries)
}

fn operations(options: &Options) -> Result<Vec<i8>, Failure> {
    let number = |name: &str| {
        let normalized = name.trim().replace('_', "");
        let known = OPERATIONS.iter().position(|known| known.eq_ignore_ascii_case(&normalized));
        let number = known.filter(|at| *at > 0).and_then(|at| i8::try_from(at + 1).ok());
        number.ok_or_else(|| Failure::Usage(format!("{name} is not an operation")))
    };
    let named: Vec<i8> = options.values("operation").map(number).collect::<Result<_, _>>()?;
    Ok(if named.is_empty() { vec![ALL] } else { named })
}

/// Returns the ACLs to add or remove, by resource.
fn requested_acls(options: &Options) -> Result<Acls, Failure> {
    let resources = resources(options)?;
    if resources.is_empty() {
        let message = "You must provide at least one resource: --topic <topic> or --cluster or --group <group> or \
                       --delegation-token <Delegation Token ID>";
        return Err(Failure::Usage(message.to_owned()));
    }
    if !options.has("producer") && !options.has("consumer") {
        let entries = entries(options, &operations(options)?)?;
        return Ok(resources.into_iter().map(|resource| (resource, entries.clone())).collect());
    }
    let mut acls = Acls::new();
    let mut add = |resource: &Resource, operations: &[i8]| -> Result<(), Failure> {
        acls.entry(resource.clone()).or_default().extend(entries(options, operations)?);
        Ok(())
    };
    for resource in &resources {
        match resource.kind {
            TOPIC if options.has("producer") => add(resource, &[WRITE, DESCRIBE, CREATE])?,
            TRANSACTIONAL_ID if options.has("producer") => add(resource, &[WRITE, DESCRIBE])?,
            CLUSTER if options.has("idempotent") => add(resource, &[IDEMPOTENT_WRITE])?,
            _ => {}
        }
        match resource.kind {
            TOPIC if options.has("consumer") => add(resource, &[READ, DESCRIBE])?,
            GROUP if options.has("consumer") => add(resource, &[READ])?,
            _ => {}
        }
    }
    Ok(acls)
}

/// Formats an error as Java prints the corresponding exception.
fn exception(error: impl Into<ClientError>) -> Failure {
    Failure::Failed(java::cause(&error.into()))
}

/// Returns the existing ACLs of a resource, or all ACLs if `resource` is `None`.
async fn existing(cluster: &Cluster, resource: Option<&Resource>) -> Result<Acls, Failure> {
    let request = DescribeAclsRequest {
        resource_type_filter: resource.map_or(ANY, |it| it.kind),
        resource_name_filter: resource.map(|it| it.name.as_str().into()),
        pattern_type_filter: resource.map_or(ANY, |it| it.pattern),
        principal_filter: None,
        host_filter: None,
        operation: ANY,
        permission_type: ANY,
    };
    let response = cluster.retry(async || cluster.admin.connection().await?.send(&request).await).await;
    let response = response.map_err(exception)?;
    Refused::check(response.error_code, response.error_message.as_ref()).map_err(exception)?;
    let by_resource = response.resources.into_iter().map(|found| {
        let (kind, pattern) = (found.resource_type, found.pattern_type);
        let entries = found.acls.into_iter().map(|acl| Entry {
            principal: acl.principal.to_string(),
            host: acl.host.to_string(),
            operation: acl.operation,
            permission: acl.permission_type,
        });
        (Resource { kind, name: found.resource_name.to_string(), pattern }, entries.collect())
    });
    Ok(by_resource.collect())
}

async fn add(options: &Options, cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    let pattern = pattern(options)?;
    if pattern < LITERAL {
        let name = java_name(&PATTERNS, pattern);
        let message = format!("A '--resource-pattern-type' value of '{name}' is not valid when adding acls.");
        return Err(Failure::Usage(message));
    }
    for (resource, entries) in requested_acls(options)? {
        if entries.is_empty() {
            let message =
                "You must specify one of: --allow-principal, --deny-principal when trying to add ACLs.";
            return Err(Failure::Usage(message.to_owned()));
        }
        let known = existing(cluster, Some(&resource)).await?.remove(&resource).unwrap_or_default();
        let formatted = resource.format_as("ResourcePattern");
        for entry in entries.intersection(&known) {
            writeln!(out, "Acl (pattern={formatted}, entry={entry}) already exists.")?;
        }
        let new: Vec<&Entry> = entries.difference(&known).collect();
        if new.is_empty() {
            continue;
        }
        writeln!(out, "Adding ACLs for resource `{formatted}`: \n {}\n", lines(new.iter().copied()))?;
        let creation = |entry: &&Entry| AclCreation {
            resource_type: resource.kind,
            resource_name: resource.name.as_str().into(),
            resource_pattern_type: resource.pattern,
            principal: entry.principal.as_str().into(),
            host: entry.host.as_str().into(),
            operation: entry.operation,
            permission_type: entry.permission,
        };
        let request = CreateAclsRequest { creations: new.iter().map(creation).collect() };
        let response = cluster.admin.connection().await?.send(&request).await?;
        for result in response.results {
            Refused::check(result.error_code, result.error_message.as_ref()).map_err(exception)?;
        }
    }
    Ok(())
}

fn lines<'a>(entries: impl Iterator<Item = &'a Entry>) -> String {
    entries.map(|entry| format!("\t{entry}")).collect::<Vec<_>>().join("\n")
}

async fn remove(options: &Options, cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    for (resource, entries) in requested_acls(options)? {
        let formatted = resource.format_as("ResourcePattern");
        let question = match entries.is_empty() {
            true => {
                format!("Are you sure you want to delete all ACLs for resource filter `{formatted}`? (y/n)")
            }
            false => format!(
                "Are you sure you want to remove ACLs: \n {}\n from resource filter `{formatted}`? (y/n)",
                lines(entries.iter())
            ),
        };
        if !options.has("force") && !is_confirmed(&question, out)? {
            print_error!("No ACL of this filter was removed. Add --force to remove them without a question.");
            continue;
        }
        let filter = |entry: Option<&Entry>| DeleteAclsFilter {
            resource_type_filter: resource.kind,
            resource_name_filter: Some(resource.name.as_str().into()),
            pattern_type_filter: resource.pattern,
            principal_filter: entry.map(|entry| ByteString::from(entry.principal.as_str())),
            host_filter: entry.map(|entry| ByteString::from(entry.host.as_str())),
            operation: entry.map_or(ANY, |entry| entry.operation),
            permission_type: entry.map_or(ANY, |entry| entry.permission),
        };
        let filters = match entries.is_empty() {
            true => vec![filter(None)],
            false => entries.iter().map(|entry| filter(Some(entry))).collect(),
        };
        let response = cluster.admin.connection().await?.send(&DeleteAclsRequest { filters }).await?;
        for result in response.filter_results {
            Refused::check(result.error_code, result.error_message.as_ref()).map_err(exception)?;
            for acl in result.matching_acls {
                Refused::check(acl.error_code, acl.error_message.as_ref()).map_err(exception)?;
            }
        }
    }
    Ok(())
}

fn is_confirmed(question: &str, out: &mut Out) -> Result<bool, Failure> {
    writeln!(out, "{question}")?;
    out.flush()?;
    let mut input = String::new();
    std::io::stdin().read_line(&mut input)?;
    Ok(input.trim().eq_ignore_ascii_case("y"))
}

async fn list(options: &Options, cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    let mut acls = Acls::new();
    let resources = resources(options)?;
    if resources.is_empty() {
        acls = existing(cluster, None).await?;
    }
    for resource in &resources {
        for (resource, entries) in existing(cluster, Some(resource)).await? {
            acls.entry(resource).or_default().extend(entries);
        }
    }
    let principals: BTreeSet<&str> = options.values("principal").map(str::trim).collect();
    if principals.is_empty() {
        return print(&acls, |_| true, out);
    }
    for principal in principals {
        writeln!(out, "ACLs for principal `{principal}`")?;
        print(&acls, |entry| entry.principal == principal, out)?;
    }
    Ok(())
}

fn print(acls: &Acls, is_shown: impl Fn(&Entry) -> bool, out: &mut Out) -> Result<(), Failure> {
    for (resource, entries) in acls {
        let matching: Vec<&Entry> = entries.iter().filter(|entry| is_shown(entry)).collect();
        if !matching.is_empty() {
            let resource = resource.format_as("ResourcePattern");
            writeln!(out, "Current ACLs for resource `{resource}`:\n{}\n", lines(matching.into_iter()))?;
        }
    }
    Ok(())
}
