//! `kafka-cluster`: shows the cluster id, lists endpoints and API versions, and unregisters nodes.

use std::io::Write as _;

use milena_client::{ClientError, Refused};
use milena_protocol::messages::UnregisterControllerRequest;
use milena_protocol::messages::describe_cluster::DescribeClusterBroker;
use milena_protocol::{ErrorCode, NodeId};

use crate::connect::Cluster;
use crate::failure::Failure;
use crate::options::{self, Options, Spec, Takes};
use crate::{Out, broker_api_versions};

const ABOUT: &str = "Show the cluster, or unregister a node.\n\
                     Commands: cluster-id, unregister, unregister-controller, list-endpoints, api-versions.";
const SPECS: &[Spec] = &[
    options::CLUSTER[0],
    ("bootstrap-controller", Takes::Value, "connect to these controllers instead of brokers"),
    options::CLUSTER[1],
    ("id", Takes::Value, "unregister, unregister-controller: the node id"),
    ("include-fenced-brokers", Takes::Nothing, "list-endpoints: also list fenced brokers"),
];

pub(crate) async fn run(arguments: Vec<String>, out: &mut Out) -> Result<(), Failure> {
    let short = |argument: String| match &*argument {
        "-b" => "--bootstrap-server".to_owned(),
        "-C" => "--bootstrap-controller".to_owned(),
        "-c" | "--config" => "--command-config".to_owned(),
        "-i" => "--id".to_owned(),
        _ => argument,
    };
    let options = Options::parse(arguments.into_iter().map(short).collect(), ABOUT, SPECS)?;
    let cluster = Cluster::from_server_or_controller(&options, "kafka-cluster").await?;
    match options.rest.first().map(String::as_str) {
        Some("cluster-id") => Ok(writeln!(out, "Cluster ID: {}", cluster.describe(false).await?.cluster_id)?),
        Some("unregister") => {
            options.required("id")?;
            let id = options.number("id")?.unwrap_or_default();
            cluster.admin.unregister_broker(NodeId(id)).await?;
            Ok(writeln!(out, "Broker {id} is no longer registered.")?)
        }
        Some("unregister-controller") => {
            options.required("id")?;
            let id = options.number("id")?.unwrap_or_default();
            match unregister_controller(&cluster, id).await {
                Ok(()) => writeln!(out, "Controller {id} is no longer registered.")?,
                Err(error) if is_unsupported(&error) => {
                    eprintln!("{error}");
                    write_error!(
                        out,
                        "The target cluster does not support the controller unregistration API."
                    )?;
                }
                Err(error) => return Err(error.into()),
            }
            Ok(())
        }
        Some("api-versions") => broker_api_versions::print(&cluster, out).await,
        Some("list-endpoints") => {
            let is_controllers = options.has("bootstrap-controller");
            let include_fenced = options.has("include-fenced-brokers");
            if include_fenced && is_controllers {
                let message =
                    "The option --include-fenced-brokers is only supported with --bootstrap-server option";
                return Err(Failure::Failed(message.to_owned()));
            }
            print(cluster.describe(include_fenced).await?.brokers, is_controllers, out)
        }
        _ => Err(Failure::Usage(ABOUT.to_owned())),
    }
}

pub(crate) async fn unregister_controller(cluster: &Cluster, controller_id: i32) -> Result<(), ClientError> {
    let request = UnregisterControllerRequest { controller_id };
    let done = cluster.retry(async || {
        let response = cluster.active_controller().await?.send(&request).await?;
        Refused::check(response.error_code, response.error_message.as_ref()).map_err(ClientError::from)
    });
    done.await
}

/// Returns whether the node lacks the API, or the cluster's feature levels do not allow the request.
pub(crate) fn is_unsupported(error: &ClientError) -> bool {
    match error {
        ClientError::Refused(rejection) => rejection.code == ErrorCode::UnsupportedVersion,
        other => matches!(other, ClientError::Version { .. }),
    }
}

fn print(nodes: Vec<DescribeClusterBroker>, is_controllers: bool, out: &mut Out) -> Result<(), Failure> {
    let host = nodes.iter().map(|node| node.host.chars().count()).max().unwrap_or(100);
    let rack = nodes.iter().filter_map(|node| Some(node.rack.as_ref()?.chars().count())).max().unwrap_or(10);
    let state = |state: &str| if is_controllers { String::new() } else { format!("{state:<10} ") };
    let titles = ("HOST", "PORT", "RACK");
    writeln!(
        out,
        "{:<10} {:<host$} {:<10} {:<rack$} {}{:<15}",
        "ID",
        titles.0,
        titles.1,
        titles.2,
        state("STATE"),
        "ENDPOINT_TYPE"
    )?;
    for node in nodes {
        let rack_name = node.rack.as_ref().map_or("null".to_owned(), ToString::to_string);
        let state_column = state(if node.is_fenced { "fenced" } else { "unfenced" });
        let kind = if is_controllers { "controller" } else { "broker" };
        let (id, address, port) = (node.broker_id, node.host.to_string(), node.port);
        writeln!(out, "{id:<10} {address:<host$} {port:<10} {rack_name:<rack$} {state_column}{kind:<15}")?;
    }
    Ok(())
}
