//! `kafka-configs`: shows and changes the configuration of topics, brokers, groups and client metrics, the quotas of clients, and
//! the passwords of users.

use std::collections::BTreeSet;
use std::io::Write as _;

use bytestring::ByteString;
use milena_client::{Connection, Refused};
use milena_protocol::messages::describe_configs::{DescribeConfigsResource, DescribeConfigsResourceResult};
use milena_protocol::messages::incremental_alter_configs::{AlterConfigsResource, AlterableConfig};
use milena_protocol::messages::{
    DescribeConfigsRequest, IncrementalAlterConfigsRequest, ListConfigResourcesRequest,
};
use milena_protocol::{ErrorCode, NodeId};

use crate::Out;
use crate::connect::{self, Cluster};
use crate::failure::{Failure, set_incomplete};
use crate::options::{self, Options, Spec, Takes};

mod quotas;
mod users;

const ABOUT: &str =
    "Show and change the configuration of topics, brokers, groups and client metrics, quotas, and passwords.";
const SPECS: &[Spec] = &[
    options::CLUSTER[0],
    ("bootstrap-controller", Takes::Value, "connect to these controllers instead of brokers"),
    options::CLUSTER[1],
    ("alter", Takes::Nothing, "change the configuration"),
    ("describe", Takes::Nothing, "show the configuration"),
    ("all", Takes::Nothing, "show defaults and static values too"),
    (
        "entity-type",
        Takes::Values,
        "topics, brokers, broker-loggers, groups, client-metrics, users, clients or ips",
    ),
    ("entity-name", Takes::Values, "name of the entity"),
    ("entity-default", Takes::Nothing, "the default of all brokers, users, clients or ips"),
    ("add-config", Takes::Value, "values to set: k1=v1,k2=[v1,v2]"),
    ("add-config-file", Takes::Value, "properties file with values to set"),
    ("delete-config", Takes::Values, "keys to reset to their defaults: k1,k2"),
    ("topic", Takes::Value, "topic name"),
    ("broker", Takes::Value, "broker id"),
    ("broker-defaults", Takes::Nothing, "the defaults for all brokers"),
    ("broker-logger", Takes::Value, "broker id, for its log levels"),
    ("group", Takes::Value, "group id"),
    ("client-metrics", Takes::Value, "name of a client metrics subscription"),
    ("user", Takes::Value, "user name"),
    ("user-defaults", Takes::Nothing, "the defaults for all users"),
    ("client", Takes::Value, "client id"),
    ("client-defaults", Takes::Nothing, "the defaults for all client ids"),
    ("ip", Takes::Value, "IP address"),
    ("ip-defaults", Takes::Nothing, "the defaults for all IP addresses"),
];
const TYPES: [&str; 8] =
    ["topics", "clients", "users", "brokers", "broker-loggers", "ips", "client-metrics", "groups"];
/// The options that select an entity, each with its entity type.
const FLAGS: [(&str, &str); 12] = [
    ("topic", "topics"),
    ("client", "clients"),
    ("user", "users"),
    ("broker", "brokers"),
    ("broker-logger", "broker-loggers"),
    ("ip", "ips"),
    ("client-metrics", "client-metrics"),
    ("group", "groups"),
    ("client-defaults", "clients"),
    ("user-defaults", "users"),
    ("broker-defaults", "brokers"),
    ("ip-defaults", "ips"),
];
/// The names of config sources, indexed by their wire code.
const SOURCES: [&str; 9] = [
    "UNKNOWN",
    "DYNAMIC_TOPIC_CONFIG",
    "DYNAMIC_BROKER_CONFIG",
    "DYNAMIC_DEFAULT_BROKER_CONFIG",
    "STATIC_BROKER_CONFIG",
    "DEFAULT_CONFIG",
    "DYNAMIC_BROKER_LOGGER_CONFIG",
    "DYNAMIC_CLIENT_METRICS_CONFIG",
    "DYNAMIC_GROUP_CONFIG",
];

/// The entity whose configuration is shown or changed.
struct Entity {
    kind: &'static str,
    /// Empty for the default entity. `None` selects all entities of the type.
    name: Option<String>,
    /// True if a node id names a controller, because the tool connects to controllers.
    is_controller: bool,
}

impl Entity {
    /// Returns the resource type code on the wire.
    fn code(&self) -> i8 {
        match self.kind {
            "topics" => 2,
            "brokers" => 4,
            "broker-loggers" => 8,
            "client-metrics" => 16,
            _ => 32,
        }
    }

    /// Returns the config source of this entity's dynamic values. 0 means any source.
    fn source(&self, name: &str) -> i8 {
        match self.kind {
            "topics" => 1,
            "brokers" if name.is_empty() => 3,
            "brokers" => 2,
            "client-metrics" => 7,
            "groups" => 8,
            _ => 0,
        }
    }

    fn singular(&self) -> &str {
        &self.kind[..self.kind.len() - 1]
    }

    /// Returns whether this entity type has quotas instead of configs.
    fn has_quotas(&self) -> bool {
        ["users", "clients", "ips"].contains(&self.kind)
    }

    fn check(&self, action: &str) -> Result<(), Failure> {
        let Self { kind, name, .. } = self;
        let name = name.as_deref();
        if kind.starts_with("broker")
            && name.is_some_and(|name| !name.is_empty() && name.parse::<i32>().is_err())
        {
            let name = name.unwrap_or_default();
            return Err(Failure::Usage(format!(
                "The entity name for {kind} must be a valid integer broker id, but it is: {name}"
            )));
        }
        let has_default = *kind == "brokers" || self.has_quotas();
        match name {
            _ if action != "alter" => Ok(()),
            Some(name) if has_default || !name.is_empty() => Ok(()),
            _ => Err(Failure::Usage(format!("An entity name must be specified with --alter of {kind}"))),
        }
    }

    fn print_updated(&self, out: &mut Out) -> Result<(), Failure> {
        match self.name.as_deref().unwrap_or_default() {
            "" => writeln!(out, "Completed updating default config for {} in the cluster.", self.kind)?,
            name => writeln!(out, "Completed updating config for {} {name}.", self.singular())?,
        }
        Ok(())
    }
}

pub(crate) async fn run(arguments: Vec<String>, out: &mut Out) -> Result<(), Failure> {
    let options = Options::parse(arguments, ABOUT, SPECS)?;
    let action = match (options.has("alter"), options.has("describe")) {
        (true, false) => "alter",
        (false, true) => "describe",
        _ => {
            let message = "Command must include exactly one action: --describe, --alter";
            return Err(Failure::Usage(message.to_owned()));
        }
    };
    options.exclude("describe", &["add-config", "delete-config"])?;
    options.exclude("bootstrap-server", &["bootstrap-controller"])?;
    if !options.has("bootstrap-server") && !options.has("bootstrap-controller") {
        let message = "Either --bootstrap-server or --bootstrap-controller must be specified.";
        return Err(Failure::Usage(message.to_owned()));
    }
    let entities = entities(&options, action)?;
    let cluster = Cluster::from_server_or_controller(&options, "kafka-configs").await?;
    if action == "alter" {
        alter(&options, &cluster, &entities, out).await
    } else {
        describe(&options, &cluster, &entities, out).await
    }
}

/// Returns the entities that the options select: one entity, or a user together with a client id.
fn entities(options: &Options, action: &str) -> Result<Vec<Entity>, Failure> {
    let usage_error = |message: String| Err(Failure::Usage(message));
    let flags: Vec<_> = FLAGS.iter().filter(|(flag, _)| options.has(flag)).collect();
    let entity_types: Vec<&str> = options.values("entity-type").collect();
    let kinds: Vec<&str> = entity_types.iter().copied().chain(flags.iter().map(|(_, kind)| *kind)).collect();
    if !flags.is_empty() && ["entity-type", "entity-name", "entity-default"].iter().any(|it| options.has(it))
    {
        let message =
            "--entity-{type,name,default} should not be used in conjunction with specific entity flags";
        return usage_error(message.to_owned());
    }
    if let Some(unknown) = kinds.iter().find(|kind| !TYPES.contains(kind)) {
        return usage_error(format!(
            "Invalid entity type {unknown}, the entity type must be one of {}",
            TYPES.join(", ")
        ));
    }
    match *kinds {
        [] => return usage_error("At least one entity type must be specified".to_owned()),
        [_] | ["users", "clients"] | ["clients", "users"] => {}
        _ => {
            return usage_error(
                "Only 'users' and 'clients' entity types may be specified together".to_owned(),
            );
        }
    }
    let by_type = options.in_order(&["entity-name", "entity-default"]);
    let by_flag = flags.iter().map(|(flag, _)| options.value(flag));
    let mut names = by_type.chain(by_flag).map(|name| name.unwrap_or_default().to_owned());
    let known = |kind: &&str| TYPES.into_iter().find(|known| known == kind);
    let is_controller = options.has("bootstrap-controller");
    let entities: Vec<Entity> = kinds
        .iter()
        .filter_map(known)
        .map(|kind| Entity { kind, name: names.next(), is_controller })
        .collect();
    if names.next().is_some() {
        return usage_error("More entity names specified than entity types".to_owned());
    }
    entities.iter().try_for_each(|entity| entity.check(action))?;
    Ok(entities)
}

async fn alter(
    options: &Options,
    cluster: &Cluster,
    entities: &[Entity],
    out: &mut Out,
) -> Result<(), Failure> {
    let entity = &entities[0];
    options.exclude("add-config", &["add-config-file"])?;
    let added = match (options.value("add-config"), options.value("add-config-file")) {
        (Some(text), _) => additions(text)?,
        (None, Some(file)) => connect::read(file)?.into_iter().collect(),
        (None, None) => Vec::new(),
    };
    let keys =
        options.values("delete-config").flat_map(|keys| keys.split(',')).map(|key| key.trim().to_owned());
    let deleted: Vec<String> = keys.collect();
    if added.is_empty() && deleted.is_empty() {
        let message = "At least one of --add-config, --add-config-file, or --delete-config must be specified with --alter";
        return Err(Failure::Usage(message.to_owned()));
    }
    if entity.has_quotas() {
        return quotas::alter(cluster, entities, &added, &deleted, out).await;
    }
    let config = |name: &str, config_operation, value: &str| AlterableConfig {
        name: name.into(),
        config_operation,
        value: Some(value.into()),
    };
    let deletions = deleted.iter().map(|name| config(name, 1, ""));
    let additions = added.iter().map(|(name, value)| config(name, 0, value));
    let name = entity.name.clone().unwrap_or_default();
    let resource = AlterConfigsResource {
        resource_type: entity.code(),
        resource_name: name.as_str().into(),
        configs: deletions.chain(additions).collect(),
    };
    let request = IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false };
    // Only the active controller accepts a change of a node's configs, and that node need not run.
    let node = if entity.is_controller && entity.kind == "brokers" { "" } else { &name };
    if node != name {
        validate_on_controller(cluster, &name, request.clone()).await?;
    }
    let response = connection_for(cluster, entity, node).await?.send(&request).await?;
    for item in response.responses {
        check(item.error_code, item.error_message)?;
    }
    entity.print_updated(out)
}

/// Only the node itself can check the settings of its listeners. A broker or a stopped controller cannot be asked.
async fn validate_on_controller(
    cluster: &Cluster,
    name: &str,
    request: IncrementalAlterConfigsRequest,
) -> Result<(), Failure> {
    let Ok(node) = cluster.node(name.parse().ok().map(NodeId)).await else {
        eprintln!("Warning: Node {name} is not a running controller, so it has not checked this change.");
        return Ok(());
    };
    let results =
        node.send(&IncrementalAlterConfigsRequest { validate_only: true, ..request }).await?.responses;
    let mut checked = results.into_iter().filter(|it| it.error_code != ErrorCode::NotController.code());
    Ok(checked.try_for_each(|it| check(it.error_code, it.error_message))?)
}

fn check(code: i16, message: Option<ByteString>) -> Result<(), Refused> {
    match ErrorCode::from(code) {
        ErrorCode::None => Ok(()),
        code => Err(Refused { code, message: message.map(|message| message.to_string()) }),
    }
}

/// Parses `k1=v1,k2=[v1,v2]`. Commas inside brackets are part of the value.
fn additions(text: &str) -> Result<Vec<(String, String)>, Failure> {
    let mut depth = 0;
    let is_end = |letter: char| {
        depth += i32::from(letter == '[') - i32::from(letter == ']');
        letter == ',' && depth == 0
    };
    let pair = |entry: &str| {
        let (name, value) = entry.split_once('=')?;
        let is_name = name.trim().chars().all(|it| it.is_ascii_alphanumeric() || "$._-".contains(it));
        is_name.then(|| (name.trim().to_owned(), value.replace(['[', ']'], "").trim().to_owned()))
    };
    let message = "Invalid entity config: all configs to be added must be in the format \"key=val\" or \"key=[val1,val2]\" to \
                 group values which contain commas.";
    let pairs: Option<Vec<_>> = text.split(is_end).map(pair).collect();
    pairs.ok_or_else(|| Failure::Usage(message.to_owned()))
}

/// Returns the connection to use. A broker's configuration must be requested from that broker.
async fn connection_for(cluster: &Cluster, entity: &Entity, name: &str) -> Result<Connection, Failure> {
    let broker = name.parse().ok().filter(|_| entity.kind.starts_with("broker")).map(NodeId);
    Ok(cluster.retry(async || cluster.node(broker).await).await?)
}

async fn describe(
    options: &Options,
    cluster: &Cluster,
    entities: &[Entity],
    out: &mut Out,
) -> Result<(), Failure> {
    let entity = &entities[0];
    if entity.has_quotas() {
        return quotas::describe(cluster, entities, out).await;
    }
    let existing = existing(cluster, entity).await?;
    let is_all = options.has("all");
    let names = match &entity.name {
        Some(name) if !is_all && !name.is_empty() && !existing.contains(name) => {
            // A group or a client subscription needs no creation, so it only lacks configs.
            if entity.kind == "topics" || entity.kind.starts_with("broker") {
                set_incomplete();
            }
            let kind = entity.singular();
            return Ok(writeln!(out, "The {kind} '{name}' doesn't exist and doesn't have dynamic config.")?);
        }
        Some(name) => vec![name.clone()],
        None => {
            let default = (entity.kind == "brokers").then(String::new);
            existing.into_iter().chain(default).collect()
        }
    };
    for name in names {
        if name.is_empty() {
            writeln!(out, "Default configs for {} in the cluster are:", entity.kind)?;
        } else {
            let which = if is_all { "All" } else { "Dynamic" };
            writeln!(out, "{which} configs for {} {name} are:", entity.singular())?;
        }
        let source = if is_all { 0 } else { entity.source(&name) };
        for entry in entries(cluster, entity, &name).await? {
            if source == 0 || entry.config_source == source {
                print(&entry, out)?;
            }
        }
    }
    Ok(())
}

async fn existing(cluster: &Cluster, entity: &Entity) -> Result<BTreeSet<String>, Failure> {
    let mut names = BTreeSet::new();
    match entity.kind {
        "topics" => {
            names.extend(cluster.retry(async || cluster.admin.list_topics().await).await?.into_keys())
        }
        "brokers" | "broker-loggers" if entity.is_controller => {
            names
                .extend(cluster.describe(false).await?.brokers.iter().map(|node| node.broker_id.to_string()));
        }
        "brokers" | "broker-loggers" => {
            let described = cluster.retry(async || cluster.admin.describe_cluster().await).await?;
            names.extend(described.brokers.iter().map(|broker| broker.id.to_string()));
        }
        _ => {
            if entity.kind == "groups" {
                let groups = cluster.retry(async || cluster.admin.list_groups().await).await?;
                names.extend(groups.into_iter().map(|group| group.id));
            }
            let request = ListConfigResourcesRequest { resource_types: vec![entity.code()] };
            let response = cluster.admin.connection().await?.send(&request).await?;
            match ErrorCode::from(response.error_code) {
                // The named group may have configs, and the user may be allowed to describe them.
                ErrorCode::ClusterAuthorizationFailed | ErrorCode::UnsupportedVersion
                    if entity.kind == "groups" =>
                {
                    names.extend(entity.name.clone());
                }
                _ => check(response.error_code, None)?,
            }
            names.extend(response.config_resources.into_iter().map(|it| it.resource_name.to_string()));
        }
    }
    Ok(names)
}

async fn entries(
    cluster: &Cluster,
    entity: &Entity,
    name: &str,
) -> Result<Vec<DescribeConfigsResourceResult>, Failure> {
    let resource = DescribeConfigsResource {
        resource_type: entity.code(),
        resource_name: name.into(),
        configuration_keys: None,
    };
    let request = DescribeConfigsRequest {
        resources: vec![resource],
        include_synonyms: true,
        include_documentation: false,
    };
    let response = connection_for(cluster, entity, name).await?.send(&request).await?;
    let result = response.results.into_iter().next().unwrap_or_default();
    check(result.error_code, result.error_message)?;
    let mut entries = result.configs;
    entries.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(entries)
}

fn print(entry: &DescribeConfigsResourceResult, out: &mut Out) -> Result<(), Failure> {
    let text = |value: &Option<ByteString>| value.as_ref().map_or("null".to_owned(), ToString::to_string);
    let source =
        |code: i8| usize::try_from(code).ok().and_then(|code| SOURCES.get(code)).unwrap_or(&SOURCES[0]);
    let synonyms = entry.synonyms.iter();
    let synonyms = synonyms.map(|it| format!("{}:{}={}", source(it.source), it.name, text(&it.value)));
    let synonyms: Vec<String> = synonyms.collect();
    let (name, value) = (&entry.name, text(&entry.value));
    let (sensitive, synonyms) = (entry.is_sensitive, synonyms.join(", "));
    Ok(writeln!(out, "  {name}={value} sensitive={sensitive} synonyms={{{synonyms}}}")?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brackets_hold_commas_together() {
        let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let pairs = additions("a=1, cleanup.policy=[compact,delete],b = x=y").unwrap();
        assert_eq!(pairs, [pair("a", "1"), pair("cleanup.policy", "compact,delete"), pair("b", "x=y")]);
        assert!(additions("a").is_err() && additions("a b=1").is_err());
    }
}
