//! `kafka-transactions`: shows transactional ids and the producers of a partition, and finds and aborts hanging transactions.

use milena_client::{ClientError, Connection, Refused};
use milena_protocol::messages::describe_producers::{PartitionResponse, ProducerState, TopicRequest};
use milena_protocol::messages::find_coordinator::FindCoordinatorRequest;
use milena_protocol::messages::write_txn_markers::{WritableTxnMarker, WritableTxnMarkerTopic};
use milena_protocol::messages::{
    DescribeProducersRequest, DescribeTransactionsRequest, InitProducerIdRequest, ListTransactionsRequest,
    WriteTxnMarkersRequest,
};
use milena_protocol::{ErrorCode, NodeId, Timestamp};

use crate::connect::Cluster;
use crate::failure::Failure;
use crate::options::{self, Options, Spec, Takes};
use crate::{Out, java, table};

mod hanging;

const ABOUT: &str = "Show and abort transactions.\nCommands: list, describe, describe-producers, abort, find-hanging, forceTerminateTransaction.";
const SPECS: &[Spec] = &[
    options::CLUSTER[0],
    options::CLUSTER[1],
    (
        "duration-filter",
        Takes::Value,
        "list: only transactions that are open for longer than this, in milliseconds",
    ),
    ("transactional-id-pattern", Takes::Value, "list: a regular expression for the whole id"),
    ("transactional-id", Takes::Value, "describe: the id"),
    ("transactionalId", Takes::Value, "forceTerminateTransaction: the id"),
    ("topic", Takes::Value, "the topic"),
    ("partition", Takes::Value, "the partition of the topic"),
    ("broker-id", Takes::Value, "describe-producers, find-hanging: query this replica instead of the leader"),
    ("max-transaction-timeout", Takes::Value, "find-hanging: maximum transaction duration in minutes [15]"),
    ("start-offset", Takes::Value, "abort: the start offset of the transaction"),
    ("producer-id", Takes::Value, "abort: the producer id, instead of --start-offset"),
    ("producer-epoch", Takes::Value, "abort: the producer epoch"),
    ("coordinator-epoch", Takes::Value, "abort: the epoch of the last coordinator"),
];
/// Transaction timeout in the InitProducerId request of `forceTerminateTransaction`. That request only fences the previous
/// producer.
const FENCING_TIMEOUT_MS: i32 = 30_000;

pub(crate) async fn run(arguments: Vec<String>, out: &mut Out) -> Result<(), Failure> {
    let options = Options::parse(arguments, ABOUT, SPECS)?;
    let cluster = Cluster::from_options(&options, "kafka-transactions")?;
    match options.rest.first().map(String::as_str) {
        Some("list") => list(&options, &cluster, out).await,
        Some("describe") => describe(options.required("transactional-id")?, &cluster, out).await,
        Some("describe-producers") => describe_producers(&options, &cluster, out).await,
        Some("abort") => abort(&options, &cluster).await,
        Some("find-hanging") => hanging::find(&options, &cluster, out).await,
        Some("forceTerminateTransaction") => terminate(options.required("transactionalId")?, &cluster).await,
        _ => Err(Failure::Usage(ABOUT.to_owned())),
    }
}

/// Builds the failure of a command, with the same wording as Kafka's tool.
fn failed(action: &str, error: &ClientError) -> Failure {
    let cause = match error {
        ClientError::Refused(rejection) => java::message(rejection),
        error => error.to_string(),
    };
    Failure::Failed(format!("{action}: {cause}. Enable debug logging for additional detail."))
}

/// A transactional id with its coordinator, producer id and state.
type TransactionListing = (String, NodeId, i64, String);

/// Lists the transactions of all brokers that match the request's filters.
async fn list_transactions(
    cluster: &Cluster,
    request: &ListTransactionsRequest,
) -> Result<Vec<TransactionListing>, ClientError> {
    let mut listed = Vec::new();
    for broker in cluster.admin.describe_cluster().await?.brokers {
        let response = cluster.retry(async || {
            let response = cluster.admin.broker(broker.id).await?.send(request).await?;
            Refused::check(response.error_code, None)?;
            Ok(response)
        });
        let states = response.await?.transaction_states.into_iter().map(|state| {
            let (id, name) = (state.transactional_id.to_string(), state.transaction_state.to_string());
            (id, broker.id, state.producer_id, name)
        });
        listed.extend(states);
    }
    Ok(listed)
}

async fn list(options: &Options, cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    let request = ListTransactionsRequest {
        duration_filter: options.number("duration-filter")?.unwrap_or(-1),
        transactional_id_pattern: options.value("transactional-id-pattern").map(Into::into),
        ..ListTransactionsRequest::default()
    };
    let listed = list_transactions(cluster, &request)
        .await
        .map_err(|error| failed("Failed to list transactions", &error))?;
    let rows = listed
        .into_iter()
        .map(|(id, broker, producer, state)| [id, broker.to_string(), producer.to_string(), state]);
    table::print(["TransactionalId", "Coordinator", "ProducerId", "TransactionState"], rows, out)
}

/// Returns the node id of a transactional id's coordinator and a connection to it.
async fn coordinator(cluster: &Cluster, id: &str) -> Result<(NodeId, Connection), ClientError> {
    let request = FindCoordinatorRequest { key: id.into(), key_type: 1, coordinator_keys: vec![id.into()] };
    let found = cluster.retry(async || {
        let response = cluster.admin.connection().await?.send(&request).await?;
        let (code, node) = match response.coordinators.first() {
            Some(found) => (found.error_code, found.node_id),
            None => (response.error_code, response.node_id),
        };
        Refused::check(code, None)?;
        Ok(NodeId(node))
    });
    let node = found.await?;
    Ok((node, cluster.admin.broker(node).await?))
}

async fn describe(id: &str, cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    let request = DescribeTransactionsRequest { transactional_ids: vec![id.into()] };
    let described = cluster.retry(async || {
        let (node, connection) = coordinator(cluster, id).await?;
        let state =
            connection.send(&request).await?.transaction_states.into_iter().next().unwrap_or_default();
        Refused::check(state.error_code, None)?;
        Ok((node, state))
    });
    let action = format!("Failed to describe transaction state of transactional-id `{id}`");
    let (node, state) = described.await.map_err(|error| failed(&action, &error))?;
    let started = Some(state.transaction_start_time_ms).filter(|time| *time >= 0);
    let or_none = |time: Option<i64>| time.map_or("None".to_owned(), |time| time.to_string());
    let partitions = state
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|partition| format!("{}-{partition}", topic.topic)));
    let row = [
        node.to_string(),
        id.to_owned(),
        state.producer_id.to_string(),
        state.producer_epoch.to_string(),
        state.transaction_state.to_string(),
        state.transaction_timeout_ms.to_string(),
        or_none(started),
        or_none(started.map(|time| java::now().ms_since(Timestamp(time)))),
        partitions.collect::<Vec<_>>().join(","),
    ];
    let titles = [
        "CoordinatorId",
        "TransactionalId",
        "ProducerId",
        "ProducerEpoch",
        "TransactionState",
        "TransactionTimeoutMs",
        "CurrentTransactionStartTimeMs",
        "TransactionDurationMs",
        "TopicPartitions",
    ];
    table::print(titles, [row], out)
}

/// Returns the required options `--topic` and `--partition`.
fn partition(options: &Options) -> Result<(String, i32), Failure> {
    let topic = options.required("topic")?.to_owned();
    options.required("partition")?;
    Ok((topic, options.number("partition")?.unwrap_or_default()))
}

/// Returns the leader of a partition.
async fn leader(cluster: &Cluster, topic: &str, partition: i32) -> Result<NodeId, ClientError> {
    let absent = |code| ClientError::from(Refused { code, message: None });
    cluster
        .retry(async || {
            let mut topics = cluster.admin.describe_topics(&[topic.to_owned()]).await?;
            let found = topics
                .remove(topic)
                .unwrap_or(Err(Refused { code: ErrorCode::UnknownTopicOrPartition, message: None }))?;
            let found = found.partitions.iter().find(|found| found.index.0 == partition);
            found
                .ok_or_else(|| absent(ErrorCode::UnknownTopicOrPartition))?
                .leader
                .ok_or_else(|| absent(ErrorCode::LeaderNotAvailable))
        })
        .await
}

/// Returns the active producers of some partitions of one topic, as one broker reports them.
async fn producers(
    cluster: &Cluster,
    node: NodeId,
    topic: &str,
    partitions: Vec<i32>,
) -> Result<Vec<PartitionResponse>, ClientError> {
    let topic = TopicRequest { name: topic.into(), partition_indexes: partitions };
    let request = DescribeProducersRequest { topics: vec![topic] };
    let response = cluster.admin.broker(node).await?.send(&request).await?;
    let partitions: Vec<_> = response.topics.into_iter().flat_map(|topic| topic.partitions).collect();
    for partition in &partitions {
        Refused::check(partition.error_code, partition.error_message.as_ref())?;
    }
    Ok(partitions)
}

async fn describe_producers(options: &Options, cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    let partition = partition(options)?;
    let broker: Option<i32> = options.number("broker-id")?;
    let described = async {
        let node = match broker {
            Some(broker) => NodeId(broker),
            None => leader(cluster, &partition.0, partition.1).await?,
        };
        producers(cluster, node, &partition.0, vec![partition.1]).await
    };
    let target = broker.map_or("leader".to_owned(), |broker| format!("broker {broker}"));
    let action =
        format!("Failed to describe producers for partition {}-{} on {target}", partition.0, partition.1);
    let described = described.await.map_err(|error| failed(&action, &error))?;
    let row = |producer: ProducerState| {
        let start = producer.current_txn_start_offset;
        [
            producer.producer_id.to_string(),
            producer.producer_epoch.to_string(),
            producer.coordinator_epoch.to_string(),
            producer.last_sequence.to_string(),
            producer.last_timestamp.to_string(),
            if start < 0 { "None".to_owned() } else { start.to_string() },
        ]
    };
    let titles = [
        "ProducerId",
        "ProducerEpoch",
        "LatestCoordinatorEpoch",
        "LastSequence",
        "LastTimestamp",
        "CurrentTransactionStartOffset",
    ];
    table::print(titles, described.into_iter().flat_map(|partition| partition.active_producers).map(row), out)
}

async fn abort(options: &Options, cluster: &Cluster) -> Result<(), Failure> {
    let partition = partition(options)?;
    let name = format!("{}-{}", partition.0, partition.1);
    let action = format!("Failed to validate producer state for partition {name}");
    let leader = leader(cluster, &partition.0, partition.1).await.map_err(|error| failed(&action, &error))?;
    let (producer_id, epoch, coordinator_epoch) = match options.number::<i64>("start-offset")? {
        Some(start) => {
            let producers = producers(cluster, leader, &partition.0, vec![partition.1]);
            let producers = producers.await.map_err(|error| failed(&action, &error))?;
            let mut active = producers.into_iter().flat_map(|partition| partition.active_producers);
            let found = active.find(|producer| producer.current_txn_start_offset == start);
            let missing = || {
                format!("Could not find any open transactions starting at offset {start} on partition {name}")
            };
            let found = found.ok_or_else(|| Failure::Failed(missing()))?;
            let epoch = i16::try_from(found.producer_epoch).map_err(|_| {
                Failure::Failed(format!("{action}: invalid producer epoch {}", found.producer_epoch))
            })?;
            (found.producer_id, epoch, found.coordinator_epoch)
        }
        None => {
            let missing = "The transaction to abort must be identified either with --start-offset (for brokers on 3.0 or above) or with \
                           --producer-id, --producer-epoch, and --coordinator-epoch (for older brokers)";
            let producer =
                options.number("producer-id")?.ok_or_else(|| Failure::Failed(missing.to_owned()))?;
            let required = |name| Failure::Failed(format!("Missing required argument --{name}"));
            let epoch = options.number("producer-epoch")?.ok_or_else(|| required("producer-epoch"))?;
            let coordinator =
                options.number("coordinator-epoch")?.ok_or_else(|| required("coordinator-epoch"))?;
            (producer, epoch, coordinator)
        }
    };
    let topic = WritableTxnMarkerTopic { name: (&*partition.0).into(), partition_indexes: vec![partition.1] };
    let marker = WritableTxnMarker {
        producer_id,
        producer_epoch: epoch,
        transaction_result: false,
        topics: vec![topic],
        coordinator_epoch: coordinator_epoch.max(0),
        transaction_version: 0,
    };
    let aborted = async {
        let request = WriteTxnMarkersRequest { markers: vec![marker] };
        let response = cluster.admin.broker(leader).await?.send(&request).await?;
        let topics = response.markers.into_iter().flat_map(|marker| marker.topics);
        let mut partitions = topics.flat_map(|topic| topic.partitions);
        partitions
            .try_for_each(|partition| Refused::check(partition.error_code, None).map_err(ClientError::from))
    };
    let action = format!("Failed to abort the transaction of producer {producer_id} on partition {name}");
    aborted.await.map_err(|error| failed(&action, &error))
}

/// Takes over the transactional id, which aborts the open transaction of its previous producer.
async fn terminate(id: &str, cluster: &Cluster) -> Result<(), Failure> {
    let request = InitProducerIdRequest {
        transactional_id: Some(id.into()),
        transaction_timeout_ms: FENCING_TIMEOUT_MS,
        ..InitProducerIdRequest::default()
    };
    let fenced = cluster.retry(async || {
        let (_, connection) = coordinator(cluster, id).await?;
        Refused::check(connection.send(&request).await?.error_code, None).map_err(ClientError::from)
    });
    let action = format!("Failed to force terminate transactionalId `{id}`");
    fenced.await.map_err(|error| failed(&action, &error))
}
