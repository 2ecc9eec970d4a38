//! `milena migrate check`: collects the facts for the rules. After the first responses, a failed request is a finding, and the
//! other checks continue.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use milena_broker::{CheckedNode, Config};
use milena_client::{ClientError, Options, Refused};
use milena_core::acl::AclText;
use milena_core::config::effective::Source;
use milena_core::config::topic::MIN_INSYNC_REPLICAS;
use milena_core::metadata::ResourceType;
use milena_core::migrate::{Code, KafkaRelease, Levels, QuorumProgress, Report, Target};
use milena_protocol::ErrorCode;
use milena_protocol::messages::describe_configs::DescribeConfigsResult;
use milena_protocol::messages::metadata::{MetadataResponse, MetadataResponseBroker, MetadataResponseTopic};
use tokio::time::{Instant, sleep};

use super::{first_batches, group_limits, local_starts, requests};
use crate::connect::Cluster;
use crate::failure::Failure;

const CONCURRENT_BROKERS_MAX: usize = 4;
const TOPICS_PER_REQUEST_MAX: usize = 500;
/// The time in which each node must reach the end of the metadata log.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn run(
    cluster: &Cluster,
    target: Target,
    release: Option<KafkaRelease>,
    file: Option<&Path>,
    overrides: &[String],
) -> Result<Report, Failure> {
    let first_responses = cluster.retry(async || {
        let connection = cluster.admin.connection().await?;
        Ok((
            requests::metadata(&connection).await?,
            requests::levels(&connection).await?,
            requests::has_quorum(&connection),
        ))
    });
    let (metadata, levels, has_quorum) = first_responses.await?;
    let mut report = Report::for_release(target, release);
    report.check_levels(&levels, has_quorum);
    if target == Target::Kafka {
        report.check_release(&levels, release);
    }
    report.add_point_of_no_return(&levels);
    let local = check_file(file, overrides, metadata.cluster_id.as_deref(), &mut report)?;
    let check = Check { cluster, target, release, metadata, levels };
    if let Some(node) = &local
        && let Err(error) = check.compare(node, &mut report).await
    {
        let remedy =
            format!("The node must run, and allow DESCRIBE_CONFIGS on the cluster: {}", error.message());
        report.add(Code::NotCompared, format!("node {}", node.id), remedy);
    }
    let local_node = local.map(|node| node.id.0);
    let brokers = stream::iter(&check.metadata.brokers).map(|broker| check.broker(broker));
    let brokers = brokers.buffer_unordered(CONCURRENT_BROKERS_MAX).collect::<Vec<_>>();
    // These share a connection, which a quorum without a leader would block.
    let shared = async { [check.topics().await, check.acls().await, check.quorum(local_node).await] };
    let (brokers, shared) = tokio::join!(brokers, shared);
    brokers.into_iter().chain(shared).for_each(|part| report.merge(part));
    Ok(report)
}

/// Returns the node that `file` configures.
fn check_file(
    file: Option<&Path>,
    overrides: &[String],
    cluster_id: Option<&str>,
    report: &mut Report,
) -> Result<Option<CheckedNode>, Failure> {
    let Some(file) = file else {
        report.add(
            Code::NotChecked,
            "files of the nodes",
            "No configuration was compared. Run the check on each node with --config server.properties.",
        );
        return Ok(None);
    };
    let environment =
        std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let node = Config::check_migration(
        file,
        overrides,
        environment,
        cluster_id,
        milena_broker::command_line(),
        report,
    );
    let node = node.map_err(|error| Failure::Failed(format!("{error:#}")))?;
    if node.is_none() {
        report.add(Code::NotCompared, file.display().to_string(), "Set a valid node.id in the file.");
    }
    Ok(node)
}

struct Check<'a> {
    cluster: &'a Cluster,
    target: Target,
    release: Option<KafkaRelease>,
    metadata: MetadataResponse,
    levels: Levels,
}

impl Check<'_> {
    fn new_report(&self) -> Report {
        Report::for_release(self.target, self.release)
    }

    async fn compare(&self, node: &CheckedNode, report: &mut Report) -> Result<(), Failure> {
        let broker = self.metadata.brokers.iter().find(|it| it.node_id == node.id.0);
        let connection = match broker {
            Some(broker) => requests::connect(&self.cluster.admin, broker).await?,
            None => node
                .connect_to_controller(Options::default())
                .await
                .map_err(|error| Failure::Failed(format!("{error:#}")))?
                .ok_or_else(|| {
                    Failure::Failed("it is not an unfenced broker, or its file is invalid".to_owned())
                })?,
        };
        let configs = requests::broker_configs(&connection, &node.id.to_string()).await?;
        if broker.is_none() {
            report.check_broker_configs(node.id.0, &configs);
        }
        report.compare(node.id.0, &node.next, &configs, requests::implementation(&connection));
        Ok(())
    }

    async fn broker(&self, broker: &MetadataResponseBroker) -> Report {
        let (mut report, id) = (self.new_report(), broker.node_id);
        let connection = requests::connect(&self.cluster.admin, broker).await;
        let Some(connection) = report.observed(format!("broker {id}"), connection) else { return report };
        if let Some(levels) =
            report.observed(format!("features of broker {id}"), requests::levels(&connection).await)
        {
            report.check_levels(&levels, requests::has_quorum(&connection));
        }
        let configs = requests::broker_configs(&connection, &id.to_string()).await;
        if let Some(configs) = report.observed(format!("configuration of broker {id}"), configs) {
            report.check_broker_configs(id, &configs);
        }
        // Without the permission for this request, ListGroups also omits groups, and returns no error.
        let hidden = requests::hidden_topics(&connection, &self.metadata).await;
        for name in report.observed("topics and groups that ACLs hide", hidden).unwrap_or_default() {
            report.add(
                Code::NotChecked,
                format!("topic {name}"),
                "Allow DESCRIBE, DESCRIBE_CONFIGS and READ on this topic.",
            );
        }
        if self.target == Target::Milena {
            let groups = self.cluster.retry(|| requests::groups(&connection)).await;
            let groups = report.observed(format!("groups of broker {id}"), groups).unwrap_or_default();
            for group in &groups {
                report.check_group(&group.group_id, &group.group_type, &self.levels);
            }
            let result = group_limits::check(&connection, &groups, &self.metadata, &mut report).await;
            report.observed(format!("limits of the groups of broker {id}"), result);
            let result = first_batches::check(&connection, id, &self.metadata, &mut report).await;
            report.observed(format!("records of broker {id}"), result);
        } else {
            let result = local_starts::check(&connection, id, &self.metadata, &mut report).await;
            report.observed(format!("offsets of broker {id}"), result);
        }
        report
    }

    /// Checks the topics and the cluster-wide configuration.
    async fn topics(&self) -> Report {
        let (mut report, cluster) = (self.new_report(), self.cluster);
        let configs = cluster
            .retry(async || requests::broker_configs(&cluster.admin.connection().await?, "").await)
            .await;
        if let Some(configs) = report.observed("cluster-wide configuration", configs) {
            report.check_configs("all brokers (dynamic)", &configs, Source::DynamicDefaultBroker);
        }
        for topics in self.metadata.topics.chunks(TOPICS_PER_REQUEST_MAX) {
            let request = requests::configs_request(
                ResourceType::Topic,
                topics.iter().filter_map(|it| it.name.as_deref()),
            );
            let response =
                cluster.retry(async || cluster.admin.connection().await?.send(&request).await).await;
            for topic in topics {
                let described = response.as_ref().map_err(ClientError::clone).and_then(|response| {
                    let result =
                        response.results.iter().find(|it| Some(&it.resource_name) == topic.name.as_ref());
                    result.ok_or_else(requests::omitted)
                });
                check_topic(topic, described, &mut report);
            }
        }
        report
    }

    async fn acls(&self) -> Report {
        let (mut report, cluster) = (self.new_report(), self.cluster);
        let acls = match cluster.retry(|| cluster.admin.describe_acls()).await {
            Err(ClientError::Refused(it)) if it.code == ErrorCode::SecurityDisabled => return report,
            acls => report.observed("hosts of ACLs", acls).unwrap_or_default(),
        };
        for acl in &acls {
            let text = AclText {
                permission: acl.permission,
                principal: &acl.principal,
                host: &acl.host,
                operation: acl.operation,
                kind: acl.resource,
                pattern: acl.pattern,
                name: &acl.name,
            };
            report.check_acl(text, &self.levels);
        }
        report
    }

    async fn quorum(&self, local_node: Option<i32>) -> Report {
        let mut report = self.new_report();
        let brokers: BTreeSet<i32> = self.metadata.brokers.iter().map(|broker| broker.node_id).collect();
        match self.quorum_progress(&brokers).await {
            Ok(progress) => {
                report.check_quorum(&progress, &brokers);
                for id in progress.voters().difference(&brokers).filter(|id| Some(**id) != local_node) {
                    let remedy = "Run the check on that node with --config.";
                    report.add(Code::NotChecked, format!("configuration of controller {id}"), remedy);
                }
            }
            Err(error) if error.may_pass() => {
                let remedy = format!("Start all controllers. No active controller responds: {error}");
                report.add(Code::QuorumLag, "metadata quorum", remedy);
            }
            failed => drop(report.observed("metadata quorum", failed)),
        }
        report
    }

    async fn quorum_progress(&self, brokers: &BTreeSet<i32>) -> Result<QuorumProgress, ClientError> {
        let (mut progress, mut deadline, cluster) = (QuorumProgress::default(), None, self.cluster);
        loop {
            progress.observe(
                cluster.retry(async || requests::quorum(&cluster.admin.connection().await?).await).await?,
            );
            let now = Instant::now();
            if progress.lagging(brokers).is_empty() || now >= *deadline.get_or_insert(now + CATCH_UP_TIMEOUT)
            {
                return Ok(progress);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn check_topic(
    topic: &MetadataResponseTopic,
    described: Result<&DescribeConfigsResult, ClientError>,
    report: &mut Report,
) {
    let owner = format!("topic {}", topic.name.as_deref().unwrap_or_default());
    report.observed(&owner, Refused::check(topic.error_code, None));
    let configs = described.and_then(|result| {
        Refused::check(result.error_code, None)?;
        Ok(result.configs.as_slice())
    });
    let configs = report.observed(format!("configuration of {owner}"), configs).unwrap_or_default();
    report.check_configs(&owner, configs, Source::Topic);
    let min_isr = configs.iter().find(|config| *config.name == *MIN_INSYNC_REPLICAS.name);
    report
        .check_replicas(topic, min_isr.and_then(|config| config.value.as_deref()?.parse().ok()).unwrap_or(1));
}
