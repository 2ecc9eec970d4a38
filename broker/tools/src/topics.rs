//! `kafka-topics`: creates, alters, lists, describes and deletes topics.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;

use bytestring::ByteString;
use milena_client::admin::{ConfigEntries, ConfigResource, ConfigSource, Reassignment, TopicDescription};
use milena_client::{ClientError, Refused};
use milena_protocol::ids::{base64, from_base64};
use milena_protocol::messages::create_partitions::{CreatePartitionsAssignment, CreatePartitionsTopic};
use milena_protocol::messages::create_topics::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use milena_protocol::messages::describe_topic_partitions::{RequestCursor, TopicRequest};
use milena_protocol::messages::{
    CreatePartitionsRequest, CreateTopicsRequest, DescribeTopicPartitionsRequest,
};
use milena_protocol::{ErrorCode, NodeId, PartitionIndex};

use crate::Out;
use crate::connect::Cluster;
use crate::failure::Failure;
use crate::java::{self, TopicPattern};
use crate::options::{self, Options, Spec, Takes};

const ABOUT: &str = "Create, delete, describe, or change a topic.";
const SPECS: &[Spec] = &[
    options::CLUSTER[0],
    options::CLUSTER[1],
    ("list", Takes::Nothing, "list the topics"),
    ("create", Takes::Nothing, "create a topic"),
    ("alter", Takes::Nothing, "add partitions to a topic"),
    ("describe", Takes::Nothing, "describe topics and their partitions"),
    ("delete", Takes::Nothing, "delete topics"),
    ("topic", Takes::Value, "the topic; a regular expression, except with --create"),
    ("topic-id", Takes::Value, "the id of a topic to describe"),
    ("config", Takes::Values, "a config of the new topic, as name=value"),
    ("delete-config", Takes::Values, "has no effect: use kafka-configs"),
    ("partitions", Takes::Value, "number of partitions"),
    ("replication-factor", Takes::Value, "replicas of each partition"),
    ("replica-assignment", Takes::Value, "brokers of each partition: 1:2,2:3"),
    ("under-replicated-partitions", Takes::Nothing, "describe only partitions with too few replicas in sync"),
    ("unavailable-partitions", Takes::Nothing, "describe only partitions without a leader"),
    ("under-min-isr-partitions", Takes::Nothing, "describe only partitions below min.insync.replicas"),
    ("at-min-isr-partitions", Takes::Nothing, "describe only partitions at min.insync.replicas"),
    ("topics-with-overrides", Takes::Nothing, "describe only topics with config overrides"),
    ("if-exists", Takes::Nothing, "do not fail if the topic does not exist"),
    ("if-not-exists", Takes::Nothing, "do not fail if the topic already exists"),
    ("exclude-internal", Takes::Nothing, "exclude internal topics"),
    ("partition-size-limit-per-response", Takes::Value, "maximum number of partitions per response"),
];
const ACTIONS: [&str; 5] = ["list", "describe", "create", "alter", "delete"];
/// Options that select partitions.
const REPORTS: [&str; 4] = [
    "under-replicated-partitions",
    "unavailable-partitions",
    "under-min-isr-partitions",
    "at-min-isr-partitions",
];
const TIMEOUT_MS: i32 = 60_000;

pub(crate) async fn run(arguments: Vec<String>, out: &mut Out) -> Result<(), Failure> {
    let options = Options::parse(arguments, ABOUT, SPECS)?;
    let action = options.one_of(&ACTIONS)?;
    let cluster = Cluster::from_options(&options, "kafka-topics")?;
    check(&options, action)?;
    let done = match action {
        "create" => create(&options, &cluster, out).await,
        "alter" => alter(&options, &cluster).await,
        "list" => list(&options, &cluster, out).await,
        "describe" => describe(&options, &cluster, out).await,
        _ => delete(&options, &cluster).await,
    };
    match done {
        Err(Failure::Failed(message)) => {
            writeln!(out, "Error while executing topic command : {message}")?;
            Err(Failure::Reported)
        }
        done => done,
    }
}

fn check(options: &Options, action: &str) -> Result<(), Failure> {
    if !["list", "describe"].contains(&action) {
        options.required("topic")?;
    }
    if action == "alter" {
        options.exclude("config", &["alter"])?;
        options.required("partitions")?;
    }
    let allowed: [(&str, &[&str]); 8] = [
        ("config", &["create"]),
        ("partitions", &["create", "alter"]),
        ("replication-factor", &["create"]),
        ("replica-assignment", &["create", "alter"]),
        ("topics-with-overrides", &["describe"]),
        ("if-exists", &["alter", "delete", "describe"]),
        ("if-not-exists", &["create"]),
        ("exclude-internal", &["list", "describe"]),
    ];
    for (option, actions) in allowed.into_iter().chain(REPORTS.map(|report| (report, &["describe"][..]))) {
        if !actions.contains(&action) {
            options.exclude(option, &[action])?;
        }
    }
    if action == "create" {
        options.exclude("replica-assignment", &["partitions", "replication-factor"])?;
    }
    REPORTS.iter().try_for_each(|report| options.exclude(report, &["topics-with-overrides"]))
}

async fn create(options: &Options, cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    let name = options.required("topic")?;
    let assignment = assignment(options)?;
    let configs = options.values("config").map(config).collect::<Result<_, _>>()?;
    if name.contains(['.', '_']) {
        writeln!(
            out,
            "WARNING: Due to limitations in metric names, topics with a period ('.') or underscore ('_') could collide. To \
             avoid issues it is best to use either, but not both."
        )?;
    }
    let replicas: Option<i32> = options.number("replication-factor")?;
    let partitions: Option<i32> = options.number("partitions")?;
    if replicas.is_some_and(|replicas| !(1..=i32::from(i16::MAX)).contains(&replicas)) {
        let message = format!("The replication factor must be between 1 and {} inclusive", i16::MAX);
        return Err(Failure::Failed(message));
    }
    if partitions.is_some_and(|partitions| partitions < 1) {
        return Err(Failure::Failed("The partitions must be greater than 0".to_owned()));
    }
    let topic = CreatableTopic {
        name: name.into(),
        num_partitions: partitions.unwrap_or(-1),
        replication_factor: replicas.and_then(|replicas| i16::try_from(replicas).ok()).unwrap_or(-1),
        assignments: (0..)
            .zip(assignment)
            .map(|(partition_index, broker_ids)| CreatableReplicaAssignment { partition_index, broker_ids })
            .collect(),
        configs,
    };
    let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: TIMEOUT_MS, validate_only: false };
    let created = cluster
        .retry(async || {
            let response = cluster.admin.connection().await?.send(&request).await?;
            let result = response.topics.into_iter().next().unwrap_or_default();
            check_error_code(result.error_code, result.error_message)
        })
        .await;
    match created {
        Err(ClientError::Refused(rejection))
            if rejection.code == ErrorCode::TopicAlreadyExists && options.has("if-not-exists") =>
        {
            Ok(())
        }
        created => {
            created?;
            Ok(writeln!(out, "Created topic {name}.")?)
        }
    }
}

fn check_error_code(code: i16, message: Option<ByteString>) -> Result<(), ClientError> {
    match ErrorCode::from(code) {
        ErrorCode::None => Ok(()),
        code => Err(Refused { code, message: message.map(|message| message.to_string()) }.into()),
    }
}

fn config(entry: &str) -> Result<CreatableTopicConfig, Failure> {
    let wrong = "requirement failed: Invalid topic config: all configs to be added must be in the format \"key=val\".";
    let pair = entry.split_once('=').filter(|(_, value)| !value.trim().is_empty() && !value.contains('='));
    let (name, value) = pair.ok_or_else(|| Failure::Failed(wrong.to_owned()))?;
    Ok(CreatableTopicConfig { name: name.trim().into(), value: Some(value.trim().into()) })
}

/// Parses `--replica-assignment` into the brokers of each partition. Returns an empty list if the option is absent.
fn assignment(options: &Options) -> Result<Vec<Vec<i32>>, Failure> {
    let Some(text) = options.value("replica-assignment").filter(|text| !text.is_empty()) else {
        return Ok(Vec::new());
    };
    let mut partitions: Vec<Vec<i32>> = Vec::new();
    for partition in text.split(',') {
        let ids = partition.split(':').map(|id| id.trim().parse()).collect::<Result<Vec<i32>, _>>();
        let ids = ids.map_err(|_| Failure::Failed(format!("For input string: \"{partition}\"")))?;
        let mut unique = BTreeSet::new();
        if let Some(twice) = ids.iter().find(|id| !unique.insert(**id)) {
            let message = format!("Partition replica lists may not contain duplicate entries: {twice}");
            return Err(Failure::Failed(message));
        }
        if partitions.first().is_some_and(|first| first.len() != ids.len()) {
            let index = partitions.len();
            return Err(Failure::Failed(format!(
                "Partition {index} has different replication factor: {ids:?}"
            )));
        }
        partitions.push(ids);
    }
    Ok(partitions)
}

/// Returns the topics that `--topic` selects.
async fn selected(options: &Options, cluster: &Cluster) -> Result<Vec<TopicDescription>, Failure> {
    let pattern = options.value("topic").map(TopicPattern::new).transpose()?;
    let topics = cluster.retry(async || cluster.admin.list_topics().await).await?;
    let is_selected = |name: &str| {
        pattern.as_ref().is_none_or(|pattern| pattern.matches(name))
            && !(options.has("exclude-internal") && java::is_internal(name))
    };
    let selected = topics.into_iter().filter(|(name, _)| is_selected(name));
    selected.map(|(_, topic)| topic.map_err(Failure::from)).collect()
}

fn check_existence(options: &Options, topics: &[TopicDescription]) -> Result<(), Failure> {
    match options.value("topic").filter(|topic| !topic.is_empty()) {
        Some(topic) if topics.is_empty() && !options.has("if-exists") => {
            Err(Failure::Failed(format!("Topic '{topic}' does not exist as expected")))
        }
        _ => Ok(()),
    }
}

async fn list(options: &Options, cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    let names: Vec<String> = selected(options, cluster).await?.into_iter().map(|topic| topic.name).collect();
    Ok(writeln!(out, "{}", names.join("\n"))?)
}

async fn alter(options: &Options, cluster: &Cluster) -> Result<(), Failure> {
    let topics = selected(options, cluster).await?;
    check_existence(options, &topics)?;
    let count = options.number("partitions")?.unwrap_or_default();
    let assignment = assignment(options)?;
    let topics = topics.iter().map(|topic| {
        let added = assignment.iter().skip(topic.partitions.len()).cloned();
        let added: Vec<_> = added.map(|broker_ids| CreatePartitionsAssignment { broker_ids }).collect();
        let assignments = (!assignment.is_empty()).then_some(added);
        CreatePartitionsTopic { name: topic.name.as_str().into(), count, assignments }
    });
    let topics: Vec<_> = topics.collect();
    if topics.is_empty() {
        return Ok(());
    }
    let request = CreatePartitionsRequest { topics, timeout_ms: TIMEOUT_MS, validate_only: false };
    let response = cluster.admin.connection().await?.send(&request).await?;
    for result in response.results {
        check_error_code(result.error_code, result.error_message)?;
    }
    Ok(())
}

async fn delete(options: &Options, cluster: &Cluster) -> Result<(), Failure> {
    let topics = selected(options, cluster).await?;
    check_existence(options, &topics)?;
    let names: Vec<String> = topics.into_iter().map(|topic| topic.name).collect();
    for result in cluster.admin.delete_topics(&names).await?.into_values() {
        result?;
    }
    Ok(())
}

/// The eligible leader replicas (ELR) and the last known ELR of each partition. These replicas may lead although they are not in
/// sync (KIP-966).
type Eligible = BTreeMap<(String, i32), (Vec<i32>, Vec<i32>)>;

async fn describe(options: &Options, cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    let id = options.value("topic-id").filter(|id| from_base64(id).is_none_or(|id| !id.is_nil()));
    let topics = match id {
        None => {
            let topics = selected(options, cluster).await?;
            check_existence(options, &topics)?;
            topics
        }
        Some(id) => {
            let topics = cluster.retry(async || cluster.admin.list_topics().await).await?;
            let found = topics.into_values().filter_map(Result::ok).filter(|topic| base64(topic.id.0) == id);
            let found: Vec<_> = found.collect();
            if found.is_empty() && !options.has("if-exists") {
                return Err(Failure::Failed(format!("TopicId '{id}' does not exist as expected")));
            }
            found
        }
    };
    if topics.is_empty() {
        return Ok(());
    }
    let resources: Vec<_> = topics.iter().map(|topic| ConfigResource::topic(&topic.name)).collect();
    let mut configs = cluster.admin.describe_configs(&resources).await?;
    let moving = cluster.admin.list_reassignments().await?;
    let brokers = cluster.admin.describe_cluster().await?.brokers;
    let live: BTreeSet<NodeId> = brokers.iter().filter(|broker| !broker.fenced).map(|it| it.id).collect();
    let eligible = eligible(options, cluster, &topics).await?;
    for topic in &topics {
        let missing = || Failure::Failed(format!("The broker returned no configs for topic {}", topic.name));
        let configs = configs.remove(&ConfigResource::topic(&topic.name)).ok_or_else(missing)??;
        let view =
            View { options, topic, configs, moving: &moving, live: &live, eligible: eligible.as_ref() };
        view.print(out)?;
    }
    Ok(())
}

/// Fetches the eligible leader replicas. Returns `None` if the brokers do not support DescribeTopicPartitions.
async fn eligible(
    options: &Options,
    cluster: &Cluster,
    topics: &[TopicDescription],
) -> Result<Option<Eligible>, Failure> {
    let names = topics.iter().map(|topic| TopicRequest { name: topic.name.as_str().into() });
    let mut request = DescribeTopicPartitionsRequest {
        topics: names.collect(),
        response_partition_limit: options.number("partition-size-limit-per-response")?.unwrap_or(2000),
        cursor: None,
    };
    let connection = cluster.admin.connection().await?;
    let mut eligible = Eligible::new();
    loop {
        let response = match connection.send(&request).await {
            Err(ClientError::Version { .. }) => return Ok(None),
            response => response?,
        };
        for topic in response.topics {
            let name = topic.name.unwrap_or_default().to_string();
            eligible.extend(topic.partitions.into_iter().map(|partition| {
                let lists = (partition.eligible_leader_replicas, partition.last_known_elr);
                let lists = (lists.0.unwrap_or_default(), lists.1.unwrap_or_default());
                ((name.clone(), partition.partition_index), lists)
            }));
        }
        let Some(next) = response.next_cursor else { return Ok(Some(eligible)) };
        request.topics.retain(|topic| topic.name >= next.topic_name);
        request.cursor =
            Some(RequestCursor { topic_name: next.topic_name, partition_index: next.partition_index });
    }
}

/// A topic with the data that `--describe` prints.
struct View<'a> {
    options: &'a Options,
    topic: &'a TopicDescription,
    configs: ConfigEntries,
    moving: &'a BTreeMap<(String, PartitionIndex), Reassignment>,
    live: &'a BTreeSet<NodeId>,
    eligible: Option<&'a Eligible>,
}

impl View<'_> {
    fn print(&self, out: &mut Out) -> Result<(), Failure> {
        let is_report = REPORTS.iter().any(|report| self.options.has(report));
        let own = self.configs.iter().filter(|(_, entry)| entry.source != ConfigSource::Default);
        let own: Vec<String> =
            own.map(|(name, entry)| format!("{name}={}", entry.value.as_deref().unwrap_or("null"))).collect();
        let only_overrides = self.options.has("topics-with-overrides");
        if !(is_report || only_overrides && own.is_empty()) {
            let factor = self.topic.partitions.first().map_or(0, |partition| self.factor(partition));
            writeln!(
                out,
                "Topic: {}\tTopicId: {}\tPartitionCount: {}\tReplicationFactor: {factor}\tConfigs: {}",
                self.topic.name,
                base64(self.topic.id.0),
                self.topic.partitions.len(),
                own.join(",")
            )?;
        }
        for partition in self.topic.partitions.iter().filter(|_| !only_overrides) {
            if !is_report || self.is_reported(partition) {
                self.print_partition(partition, out)?;
            }
        }
        Ok(())
    }

    fn reassignment(&self, partition: &Partition) -> Option<&Reassignment> {
        self.moving.get(&(self.topic.name.clone(), partition.index))
    }

    /// Returns the replication factor, excluding replicas that a reassignment is adding.
    fn factor(&self, partition: &Partition) -> usize {
        let adding = self.reassignment(partition).map_or(0, |moving| moving.adding.len());
        partition.replicas.len().saturating_sub(adding)
    }

    fn is_reported(&self, partition: &Partition) -> bool {
        let minimum =
            self.configs.get("min.insync.replicas").and_then(|entry| entry.value.as_deref()?.parse().ok());
        let minimum: usize = minimum.unwrap_or(1);
        let has = |report: &str| self.options.has(report);
        let in_sync = partition.isr.len();
        has("under-replicated-partitions") && self.factor(partition) > in_sync
            || has("unavailable-partitions")
                && partition.leader.is_none_or(|leader| !self.live.contains(&leader))
            || has("under-min-isr-partitions") && (partition.leader.is_none() || in_sync < minimum)
            || has("at-min-isr-partitions") && in_sync == minimum
    }

    fn print_partition(&self, partition: &Partition, out: &mut Out) -> Result<(), Failure> {
        write!(
            out,
            "\tTopic: {}\tPartition: {}\tLeader: {}\tReplicas: {}\tIsr: {}",
            self.topic.name,
            partition.index,
            partition.leader.map_or("none".to_owned(), |leader| leader.to_string()),
            joined(partition.replicas.iter()),
            joined(partition.isr.iter())
        )?;
        if let Some(moving) = self.reassignment(partition) {
            let (adding, removing) = (joined(moving.adding.iter()), joined(moving.removing.iter()));
            write!(out, "\tAdding Replicas: {adding}\tRemoving Replicas: {removing}")?;
        }
        let elr_lists = |eligible: &Eligible| {
            let lists =
                eligible.get(&(self.topic.name.clone(), partition.index.0)).cloned().unwrap_or_default();
            (joined(lists.0.iter()), joined(lists.1.iter()))
        };
        let unknown = || ("N/A".to_owned(), "N/A".to_owned());
        let (eligible, last) = self.eligible.map_or_else(unknown, elr_lists);
        Ok(writeln!(out, "\tElr: {eligible}\tLastKnownElr: {last}")?)
    }
}

type Partition = milena_client::admin::PartitionDescription;

fn joined<T: ToString>(items: impl Iterator<Item = T>) -> String {
    items.map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}
