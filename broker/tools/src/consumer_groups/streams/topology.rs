//! `--describe --topology`: prints the topology description that the members sent, like `Topology.describe()` of Kafka Streams.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;

use bytestring::ByteString;
use milena_client::{ClientError, Refused};
use milena_protocol::messages::streams_group_describe::{
    DescribedGroup, StreamsGroupDescribeRequest, TopologyDescription, TopologyDescriptionNode,
};

use super::STREAMS;
use crate::Out;
use crate::connect::Cluster;
use crate::consumer_groups::java_failure;
use crate::failure::Failure;
use crate::options::Options;

const STATUS_NOT_STORED: i8 = 1;
const STATUS_ERROR: i8 = 2;
const STATUS_AVAILABLE: i8 = 3;
const NODE_SOURCE: i8 = 1;
const NODE_PROCESSOR: i8 = 2;
const NODE_SINK: i8 = 3;

pub(super) async fn run(options: &Options, cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    let mut result = Ok(());
    for id in STREAMS.selected_groups(options, cluster).await? {
        let group = cluster.retry(async || describe(cluster, &id).await).await.map_err(java_failure)?;
        let name = format!("streams group '{id}'");
        let problem = match (group.topology_description_status, group.topology_description) {
            (STATUS_AVAILABLE, Some(topology)) => {
                print(topology, out)?;
                continue;
            }
            (STATUS_NOT_STORED, _) => format!("No topology description is stored for {name}."),
            (STATUS_ERROR, _) => format!(
                "The broker failed to fetch the topology description for {name}. \
                 See the broker logs for details."
            ),
            _ => format!("The coordinator of {name} does not support topology descriptions."),
        };
        writeln!(out, "\nError: {problem}")?;
        result = Err(Failure::Reported);
    }
    result
}

async fn describe(cluster: &Cluster, id: &str) -> Result<DescribedGroup, ClientError> {
    let request = StreamsGroupDescribeRequest {
        group_ids: vec![id.into()],
        include_authorized_operations: false,
        include_topology_description: true,
    };
    let coordinator = cluster.admin.coordinator(id).await?;
    let group =
        cluster.admin.broker(coordinator.id).await?.send(&request).await?.groups.pop().unwrap_or_default();
    Refused::check(group.error_code, group.error_message.as_ref())?;
    Ok(group)
}

fn print(topology: TopologyDescription, out: &mut Out) -> Result<(), Failure> {
    writeln!(out, "Topologies:")?;
    for subtopology in &topology.subtopologies {
        writeln!(out, "   Sub-topology: {}", subtopology.subtopology_id)?;
        print_nodes(&subtopology.nodes, out)?;
    }
    for (id, store) in (topology.subtopologies.len()..).zip(topology.global_stores) {
        writeln!(out, "   Sub-topology: {id} for global store (will not generate tasks)")?;
        print_nodes(&[store.source, store.processor], out)?;
    }
    Ok(writeln!(out)?)
}

fn print_nodes(nodes: &[TopologyDescriptionNode], out: &mut Out) -> Result<(), Failure> {
    let mut predecessors: BTreeMap<&str, Vec<ByteString>> = BTreeMap::new();
    for node in nodes {
        for successor in &node.successors {
            predecessors.entry(successor.as_ref()).or_default().push(node.name.clone());
        }
    }
    let edges = |names: &[ByteString]| if names.is_empty() { "none".to_owned() } else { sorted(names) };
    for node in nodes {
        let name: &str = &node.name;
        let title = match node.node_type {
            NODE_SOURCE => format!("Source: {name} (topics: [{}])", sorted(&node.source_topics)),
            NODE_PROCESSOR => format!("Processor: {name} (stores: [{}])", sorted(&node.stores)),
            NODE_SINK => format!("Sink: {name} (topic: {})", node.sink_topic.as_deref().unwrap_or("null")),
            other => return Err(Failure::Failed(format!("Unknown topology node type: {other}"))),
        };
        writeln!(out, "    {title}")?;
        if node.node_type != NODE_SINK {
            writeln!(out, "      --> {}", edges(&node.successors))?;
        }
        if node.node_type != NODE_SOURCE {
            let names = predecessors.get(name).map(Vec::as_slice).unwrap_or_default();
            writeln!(out, "      <-- {}", edges(names))?;
        }
    }
    Ok(writeln!(out)?)
}

fn sorted(names: &[ByteString]) -> String {
    let distinct: BTreeSet<&str> = names.iter().map(|name| &**name).collect();
    Vec::from_iter(distinct).join(", ")
}
