//! `milena topic`.

use std::collections::BTreeMap;

use clap::Subcommand;
use milena_client::ClientError;
use milena_client::admin::{ConfigChange, ConfigResource, NewTopic, OffsetSpec, TopicDescription};
use serde_json::{Value, json};

use super::confirm::{ConfirmArgs, report};
use super::table::{Format, Table};
use crate::Out;
use crate::connect::{Cluster, pairs};
use crate::failure::Failure;

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// List topics
    List {
        /// Include internal topics
        #[arg(long)]
        internal: bool,
    },
    /// Show partitions: leaders, replicas, offsets
    Describe { topics: Vec<String> },
    /// Create a topic
    Create {
        topic: String,
        /// Number of partitions [default: the brokers' setting]
        #[arg(long)]
        partitions: Option<i32>,
        /// Replication factor [default: the brokers' setting]
        #[arg(long)]
        replicas: Option<i16>,
        /// A configuration, such as retention.ms=3600000
        #[arg(short, long, value_name = "KEY=VALUE")]
        config: Vec<String>,
    },
    /// Add partitions. New records with an existing key may then go to another partition
    AddPartitions {
        topic: String,
        /// Number of partitions after the change
        #[arg(long)]
        total: i32,
    },
    /// Show the configuration, or change it
    Config {
        topic: String,
        /// KEY=VALUE sets a key, KEY= resets it to its default
        #[arg(value_parser = assignment)]
        changes: Vec<String>,
    },
    /// Delete topics and their records
    Delete {
        #[arg(required = true)]
        topics: Vec<String>,
        #[command(flatten)]
        consent: ConfirmArgs,
    },
}

/// Rejects a key without `=`, which looks like a query. Resetting a key such as `retention.ms` can delete records.
fn assignment(text: &str) -> Result<String, &'static str> {
    text.contains('=')
        .then(|| text.to_owned())
        .ok_or("use KEY=VALUE to set a key, KEY= to reset it, or no key to show all")
}

pub(super) async fn run(
    cluster: &Cluster,
    command: Command,
    format: Format,
    out: &mut Out,
) -> Result<(), Failure> {
    match command {
        Command::List { internal } => list(cluster, internal, format, out).await,
        Command::Describe { topics } => describe(cluster, topics, format, out).await,
        Command::Create { topic, partitions, replicas, config } => {
            let configs = pairs(config.iter().map(String::as_str)).collect();
            let new = [NewTopic { name: topic, partitions, replication_factor: replicas, configs }];
            let created = cluster.retry(async || cluster.admin.create_topics(&new, false).await).await?;
            report("Created topic", created)
        }
        Command::AddPartitions { topic, total } => {
            let counts = BTreeMap::from([(topic, total)]);
            let results = cluster.retry(async || cluster.admin.create_partitions(&counts).await).await?;
            report(&format!("There are now {total} partitions in topic"), results)
        }
        Command::Config { topic, changes } if changes.is_empty() => {
            configuration(cluster, topic, format, out).await
        }
        Command::Config { topic, changes } => {
            let change = |(key, value): (String, String)| {
                (key, if value.is_empty() { ConfigChange::Delete } else { ConfigChange::Set(value) })
            };
            let changes = pairs(changes.iter().map(String::as_str)).map(change).collect();
            let changes = [(ConfigResource::topic(topic), changes)];
            let results = cluster
                .retry(async || cluster.admin.incremental_alter_configs(&changes, false).await)
                .await?;
            let results = results.into_iter().map(|(resource, result)| (resource.name, result));
            report("Changed the configuration of topic", results)
        }
        Command::Delete { topics, consent } => {
            if !consent.confirm(&format!("delete {} with all records", topics.join(", ")))? {
                return Ok(());
            }
            let deleted = cluster.retry(async || cluster.admin.delete_topics(&topics).await).await?;
            report("Deleted topic", deleted)
        }
    }
}

async fn all(cluster: &Cluster) -> Result<Vec<TopicDescription>, Failure> {
    let topics = cluster.retry(async || cluster.admin.list_topics().await).await?;
    Ok(topics.into_values().collect::<Result<_, _>>()?)
}

async fn list(cluster: &Cluster, internal: bool, format: Format, out: &mut Out) -> Result<(), Failure> {
    let mut table = Table::new(["topic", "partitions", "replicas"]);
    for topic in all(cluster).await?.into_iter().filter(|topic| internal || !topic.internal) {
        let replicas = topic.partitions.first().map_or(0, |partition| partition.replicas.len());
        table.row([topic.name.into(), topic.partitions.len().into(), replicas.into()]);
    }
    table.print(format, out)
}

async fn describe(
    cluster: &Cluster,
    names: Vec<String>,
    format: Format,
    out: &mut Out,
) -> Result<(), Failure> {
    let mut topics = all(cluster).await?;
    if let Some(missing) = names.iter().find(|name| !topics.iter().any(|topic| topic.name == **name)) {
        return Err(Failure::Failed(format!("topic {missing} does not exist")));
    }
    topics.retain(|topic| if names.is_empty() { !topic.internal } else { names.contains(&topic.name) });
    let partitions = topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|partition| (topic.name.clone(), partition.index)));
    let starts = cluster.known_offsets(partitions, OffsetSpec::Earliest).await?;
    let ends = cluster.known_offsets(starts.keys().cloned(), OffsetSpec::Latest).await?;
    let mut table = Table::new(["topic", "partition", "leader", "replicas", "in_sync", "start", "end"]);
    for topic in &topics {
        for partition in &topic.partitions {
            let key = (topic.name.clone(), partition.index);
            let ids = |nodes: &[milena_protocol::NodeId]| {
                json!(nodes.iter().map(|node| node.0).collect::<Vec<_>>())
            };
            table.row([
                topic.name.clone().into(),
                partition.index.0.into(),
                partition.leader.map_or(Value::Null, |leader| leader.0.into()),
                ids(&partition.replicas),
                ids(&partition.isr),
                starts.get(&key).copied().into(),
                ends.get(&key).copied().into(),
            ]);
        }
    }
    table.print(format, out)
}

async fn configuration(
    cluster: &Cluster,
    topic: String,
    format: Format,
    out: &mut Out,
) -> Result<(), Failure> {
    let resource = [ConfigResource::topic(topic)];
    let described = cluster.retry(async || cluster.admin.describe_configs(&resource).await).await?;
    let mut table = Table::new(["key", "value", "source"]);
    for entries in described.into_values() {
        for (key, entry) in entries.map_err(ClientError::from)? {
            let source = format!("{:?}", entry.source).to_lowercase();
            table.row([key.into(), entry.value.into(), source.into()]);
        }
    }
    table.print(format, out)
}
