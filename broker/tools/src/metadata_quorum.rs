//! `kafka-metadata-quorum`: shows the leader and replication lag of the metadata quorum, and adds or removes voters.

use std::io::Write as _;
use std::path::Path;

use milena_client::admin::NewVoter;
use milena_client::{ClientError, Refused};
use milena_protocol::ids::{base64, from_base64};
use milena_protocol::messages::DescribeQuorumRequest;
use milena_protocol::messages::describe_quorum::{
    DescribeQuorumResponse, Node, ReplicaState, RequestPartitionData, RequestTopicData, ResponsePartitionData,
};
use milena_protocol::{ErrorCode, NodeId, Uuid};

use crate::cluster::{is_unsupported, unregister_controller};
use crate::connect::{self, Cluster, Properties};
use crate::failure::Failure;
use crate::options::{self, Options, Spec, Takes};
use crate::{Out, java, table};

const ABOUT: &str =
    "Show and change the metadata quorum.\nCommands: describe, add-controller, remove-controller.";
const SPECS: &[Spec] = &[
    options::CLUSTER[0],
    ("bootstrap-controller", Takes::Value, "controllers to connect to instead of brokers"),
    ("command-config", Takes::Value, "client properties file; add-controller: the new controller's file"),
    ("status", Takes::Nothing, "describe: print a summary"),
    ("replication", Takes::Nothing, "describe: print one line per node"),
    ("human-readable", Takes::Nothing, "describe --replication: print times relative to now"),
    ("controller-id", Takes::Value, "remove-controller: node id of the controller"),
    ("controller-directory-id", Takes::Value, "remove-controller: directory id of the controller"),
    ("unregister", Takes::Nothing, "remove-controller: also unregister the controller"),
    ("dry-run", Takes::Nothing, "print the change without making it"),
];

pub(crate) async fn run(arguments: Vec<String>, out: &mut Out) -> Result<(), Failure> {
    let short = |argument: String| match &*argument {
        "-i" => "--controller-id".to_owned(),
        "-d" => "--controller-directory-id".to_owned(),
        _ => argument,
    };
    let options = Options::parse(arguments.into_iter().map(short).collect(), ABOUT, SPECS)?;
    let cluster = Cluster::from_server_or_controller(&options, "kafka-metadata-quorum").await?;
    let properties = connect::properties(&options)?;
    let failed = |message: &str| Err(Failure::Failed(message.to_owned()));
    match options.rest.first().map(String::as_str) {
        Some("describe") => match (options.has("status"), options.has("replication")) {
            (true, true) => {
                failed("Only one of --status or --replication should be specified with describe sub-command")
            }
            (false, false) => {
                failed("One of --status or --replication must be specified with describe sub-command")
            }
            (true, _) if options.has("human-readable") => {
                failed("The option --human-readable is only supported along with --replication")
            }
            (true, _) => describe_status(&cluster, out).await,
            (_, true) => describe_replication(&cluster, options.has("human-readable"), out).await,
        },
        Some("add-controller") if !options.has("command-config") => failed(
            "You must supply the configuration file of the controller you are adding when using add-controller.",
        ),
        Some("add-controller") => add_controller(&cluster, &properties, options.has("dry-run"), out).await,
        Some("remove-controller") => remove_controller(&cluster, &options, out).await,
        _ => Err(Failure::Usage(ABOUT.to_owned())),
    }
}

async fn quorum(cluster: &Cluster) -> Result<(ResponsePartitionData, Vec<Node>), Failure> {
    let partitions = vec![RequestPartitionData { partition_index: 0 }];
    let topic = RequestTopicData { topic_name: "__cluster_metadata".into(), partitions };
    let request = DescribeQuorumRequest { topics: vec![topic] };
    let response = cluster.retry(async || {
        let response: DescribeQuorumResponse = cluster.admin.connection().await?.send(&request).await?;
        match ErrorCode::from(response.error_code) {
            ErrorCode::None => Ok(response),
            code => {
                Err(Refused { code, message: response.error_message.map(|text| text.to_string()) }.into())
            }
        }
    });
    let response = response.await?;
    let partition = response.topics.into_iter().flat_map(|topic| topic.partitions).next().unwrap_or_default();
    match ErrorCode::from(partition.error_code) {
        ErrorCode::None => Ok((partition, response.nodes)),
        code => Err(Refused { code, message: None }.into()),
    }
}

fn leader(partition: &ResponsePartitionData) -> Result<&ReplicaState, Failure> {
    let leader = partition.current_voters.iter().find(|voter| voter.replica_id == partition.leader_id);
    leader.ok_or_else(|| Failure::Failed("the metadata quorum has no leader".to_owned()))
}

async fn describe_status(cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    let cluster_id = cluster.describe(false).await?.cluster_id;
    let (partition, nodes) = quorum(cluster).await?;
    let leader = leader(&partition)?;
    let last = partition.current_voters.iter().min_by_key(|voter| voter.log_end_offset).unwrap_or(leader);
    let lag_ms = match (leader.last_caught_up_timestamp, last.last_caught_up_timestamp) {
        _ if last.replica_id == leader.replica_id => 0,
        (leader, last) if leader >= 0 && last >= 0 => leader - last,
        _ => -1,
    };
    let nodes = |replicas: &[ReplicaState]| {
        let texts: Vec<String> = replicas.iter().map(|replica| node(replica, &nodes)).collect();
        format!("[{}]", texts.join(", "))
    };
    Ok(writeln!(
        out,
        "ClusterId:              {cluster_id}\nLeaderId:               {}\nLeaderEpoch:            {}\n\
         HighWatermark:          {}\nMaxFollowerLag:         {}\nMaxFollowerLagTimeMs:   {lag_ms}\n\
         CurrentVoters:          {}\nCurrentObservers:       {}",
        partition.leader_id,
        partition.leader_epoch,
        partition.high_watermark,
        leader.log_end_offset - last.log_end_offset,
        nodes(&partition.current_voters),
        nodes(&partition.observers)
    )?)
}

fn node(replica: &ReplicaState, nodes: &[Node]) -> String {
    let mut text = format!("{{\"id\": {}", replica.replica_id);
    if !replica.replica_directory_id.is_nil() {
        text += &format!(", \"directoryId\": \"{}\"", base64(replica.replica_directory_id));
    }
    let listeners =
        nodes.iter().filter(|node| node.node_id == replica.replica_id).flat_map(|node| &node.listeners);
    let endpoints =
        listeners.map(|it| format!("\"{}://{}\"", it.name, milena_client::address(&it.host, it.port)));
    let endpoints: Vec<String> = endpoints.collect();
    if !endpoints.is_empty() {
        text += &format!(", \"endpoints\": [{}]", endpoints.join(", "));
    }
    text + "}"
}

async fn describe_replication(cluster: &Cluster, is_human: bool, out: &mut Out) -> Result<(), Failure> {
    let (partition, _) = quorum(cluster).await?;
    let leader = leader(&partition)?;
    let now = java::now().0;
    let time = |time: i64| match time {
        -1 => "-1".to_owned(),
        time if is_human => format!("{} ms ago", (now - time).max(0)),
        time => time.to_string(),
    };
    let row = |replica: &ReplicaState, status: &str| {
        [
            replica.replica_id.to_string(),
            base64(replica.replica_directory_id),
            replica.log_end_offset.to_string(),
            (leader.log_end_offset - replica.log_end_offset).to_string(),
            time(replica.last_fetch_timestamp),
            time(replica.last_caught_up_timestamp),
            status.to_owned(),
        ]
    };
    let titles = [
        "NodeId",
        "DirectoryId",
        "LogEndOffset",
        "Lag",
        "LastFetchTimestamp",
        "LastCaughtUpTimestamp",
        "Status",
    ];
    let followers = partition.current_voters.iter().filter(|voter| voter.replica_id != leader.replica_id);
    let mut rows = vec![row(leader, "Leader")];
    rows.extend(followers.map(|voter| row(voter, "Follower")));
    rows.extend(partition.observers.iter().map(|observer| row(observer, "Observer")));
    table::print(titles, rows, out)
}

async fn add_controller(
    cluster: &Cluster,
    properties: &Properties,
    is_dry: bool,
    out: &mut Out,
) -> Result<(), Failure> {
    let missing = |key: &str| {
        let hint = "Is this a valid controller configuration file?";
        Failure::Failed(format!("{key} not found in configuration file. {hint}"))
    };
    let property = |key: &str| properties.get(key).map(String::as_str).ok_or_else(|| missing(key));
    let id: i32 = property("node.id")?.trim().parse().map_err(|_| missing("node.id"))?;
    let directories = property("metadata.log.dir").or(property("log.dirs")).or(property("log.dir"))?;
    let directory = directories.split(',').next().unwrap_or_default().trim();
    let id_of_directory = directory_id(Path::new(directory))?;
    let names = property("controller.listener.names")?;
    let name = names.split(',').next().unwrap_or_default().trim().to_uppercase();
    let listeners = ["advertised.listeners", "listeners"].into_iter().filter_map(|key| properties.get(key));
    let mut entries = listeners.flat_map(|listeners| listeners.split(',')).filter_map(|entry| {
        let (listener, address) = entry.trim().split_once("://")?;
        let (host, port) = address.rsplit_once(':')?;
        (listener.to_uppercase() == name)
            .then_some((host.trim_matches(['[', ']']), port.parse::<u16>().ok()?))
    });
    let unknown = || format!("Cannot find information about controller listener name: {name}");
    let (host, port) = entries.next().ok_or_else(|| Failure::Failed(unknown()))?;
    let host = if host.is_empty() { "localhost" } else { host }.to_owned();
    let address = milena_client::address(&host, port);
    let voter = NewVoter { id: NodeId(id), directory: id_of_directory, listener: name.clone(), host, port };
    if !is_dry {
        let cluster_id = cluster.describe(false).await?.cluster_id;
        cluster.admin.add_raft_voter(&cluster_id, &voter).await?;
    }
    let done = if is_dry { "DRY RUN of adding" } else { "Added" };
    let directory = base64(id_of_directory);
    Ok(writeln!(
        out,
        "{done} controller {id} with directory id {directory} and endpoints: {name}://{address}"
    )?)
}

fn directory_id(directory: &Path) -> Result<Uuid, Failure> {
    let path = directory.join("meta.properties");
    let properties = connect::read(&path.to_string_lossy())?;
    let id = properties.get("directory.id").and_then(|id| from_base64(id.trim()));
    id.ok_or_else(|| Failure::Failed(format!("No directory id found in {}", directory.display())))
}

async fn remove_controller(cluster: &Cluster, options: &Options, out: &mut Out) -> Result<(), Failure> {
    options.required("controller-id")?;
    let id: i32 = options.number("controller-id")?.unwrap_or_default();
    if id < 0 {
        return Err(Failure::Failed(format!("Invalid negative --controller-id: {id}")));
    }
    let text = options.required("controller-directory-id")?;
    let unreadable = || Failure::Failed(format!("Failed to parse --controller-directory-id: {text}"));
    let directory = from_base64(text).ok_or_else(unreadable)?;
    let (is_dry, unregisters) = (options.has("dry-run"), options.has("unregister"));
    let with_remedy = |step: &str, error: ClientError| {
        let remedy = format!("run `kafka-cluster.sh unregister-controller --id {id}`");
        Failure::Failed(format!(
            "Failed to {step} {id}: {}. To unregister the controller from the cluster, {remedy}.",
            Failure::from(error).message()
        ))
    };
    if !is_dry {
        let cluster_id = cluster.describe(false).await?.cluster_id;
        if let Err(error) = cluster.admin.remove_raft_voter(&cluster_id, (NodeId(id), directory)).await {
            let is_missing =
                matches!(&error, ClientError::Refused(it) if it.code == ErrorCode::VoterNotFound);
            let has_remedy = unregisters && (is_missing || is_unsupported(&error));
            return Err(if has_remedy { with_remedy("remove KRaft voter", error) } else { error.into() });
        }
    }
    let done = if is_dry { "DRY RUN of removing" } else { "Removed" };
    writeln!(out, "{done} KRaft controller {id} with directory id {text}")?;
    if unregisters {
        if !is_dry {
            unregister_controller(cluster, id)
                .await
                .map_err(|error| with_remedy("unregister controller", error))?;
        }
        let done = if is_dry { "DRY RUN of unregistering" } else { "Unregistered" };
        writeln!(out, "{done} KRaft controller {id}")?;
    }
    Ok(())
}
