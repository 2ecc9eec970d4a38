//! `kafka-broker-api-versions`: lists the API versions of each broker. The tool fails without retrying, because scripts run it in
//! a loop and check its exit code to wait for a broker.

use std::io::Write as _;
use std::time::Duration;

use milena_protocol::Request as _;
use milena_protocol::catalogue::Kind;
use milena_protocol::messages::api_versions::ApiVersion;
use milena_protocol::messages::describe_cluster::DescribeClusterBroker;
use milena_protocol::messages::{CATALOGUE, DescribeMirrorsRequest};

use crate::Out;
use crate::connect::Cluster;
use crate::failure::Failure;
use crate::options::{self, Options};

/// Requests that only brokers and controllers send to each other.
const BETWEEN_NODES: [i16; 12] = [52, 53, 54, 56, 58, 59, 62, 63, 67, 70, 73, 82];

pub(crate) async fn run(arguments: Vec<String>, out: &mut Out) -> Result<(), Failure> {
    let options =
        Options::parse(arguments, "Show the API versions that each broker supports.", &options::CLUSTER)?;
    let cluster =
        Cluster::from_options(&options, "kafka-broker-api-versions")?.with_retry_timeout(Duration::ZERO);
    print(&cluster, out).await
}

/// Prints the API versions of each unfenced broker, or of each controller if the client connects to controllers.
pub(crate) async fn print(cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    let mut nodes = cluster.describe(false).await?.brokers;
    nodes.sort_by_key(|node| node.broker_id);
    for node in &nodes {
        let rack = node.rack.as_ref().map_or("null".to_owned(), ToString::to_string);
        write!(out, "{}:{} (id: {} rack: {rack} isFenced: false) -> ", node.host, node.port, node.broker_id)?;
        match versions(cluster, node).await {
            Ok(lines) => writeln!(out, "(\n\t{}\n)", lines.join(",\n\t"))?,
            // Health checks run this tool in a container, where a mapped port is not reachable.
            Err(failure) => writeln!(out, "ERROR: {}", failure.message())?,
        }
    }
    Ok(())
}

async fn versions(cluster: &Cluster, node: &DescribeClusterBroker) -> Result<Vec<String>, Failure> {
    let connection = cluster.connect(node).await?;
    let mut apis = connection.send(&milena_client::api_versions_request()).await?.api_keys;
    // Brokers do not advertise their extensions to Kafka's tool, and the output must be the same.
    apis.retain(|api| api.api_key < DescribeMirrorsRequest::KEY);
    let mut lines: Vec<(i16, String)> = apis.iter().map(|api| (api.api_key, line(api))).collect();
    for entry in CATALOGUE {
        if let Kind::Request(key) = entry.kind
            && !BETWEEN_NODES.contains(&key)
            && apis.iter().all(|api| api.api_key != key)
        {
            lines.push((key, format!("{}({key}): UNSUPPORTED", entry.name.trim_end_matches("Request"))));
        }
    }
    lines.sort();
    Ok(lines.into_iter().map(|(_, line)| line).collect())
}

fn line(api: &ApiVersion) -> String {
    let (key, min, max) = (api.api_key, api.min_version, api.max_version);
    let versions = if min == max { min.to_string() } else { format!("{min} to {max}") };
    let Some(entry) = CATALOGUE.iter().find(|entry| entry.kind == Kind::Request(key)) else {
        return format!("UNKNOWN({key}): {versions}");
    };
    let (oldest, newest) = (*entry.versions.start(), *entry.versions.end());
    let usable = match () {
        () if newest < min => "unusable: node too new".to_owned(),
        () if max < oldest => "unusable: node too old".to_owned(),
        () => format!("usable: {}", newest.min(max)),
    };
    format!("{}({key}): {versions} [{usable}]", entry.name.trim_end_matches("Request"))
}
