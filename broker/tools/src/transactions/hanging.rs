//! Finds hanging transactions: they are open in a partition but unknown to every coordinator, so they never end.

use std::collections::{BTreeMap, BTreeSet};

use milena_client::{ClientError, Refused};
use milena_protocol::messages::describe_producers::ProducerState;
use milena_protocol::messages::{DescribeTransactionsRequest, ListTransactionsRequest};
use milena_protocol::{ErrorCode, NodeId, Timestamp};

use super::{coordinator, failed, list_transactions, producers};
use crate::connect::Cluster;
use crate::failure::Failure;
use crate::options::Options;
use crate::{Out, java, table};

/// The brokers' default maximum transaction timeout, in minutes.
const TIMEOUT_MINUTES: i64 = 15;
const MINUTE_MS: i64 = 60_000;

/// A partition and a producer with an open transaction in it.
type OpenTransaction = ((String, i32), ProducerState);

pub(super) async fn find(options: &Options, cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    let wrong = |message: &str| Err(Failure::Failed(message.to_owned()));
    let (topic, partition) = (options.value("topic"), options.number("partition")?);
    let broker = options.number("broker-id")?.map(NodeId);
    if topic.is_none() && broker.is_none() {
        return wrong(
            "The `find-hanging` command requires either --topic or --broker-id to limit the scope of the search",
        );
    }
    if partition.is_some() && topic.is_none() {
        return wrong("The --partition argument requires --topic to be provided");
    }
    let minutes = options.number("max-transaction-timeout")?.unwrap_or(TIMEOUT_MINUTES);
    let search = Search { topic, partition, broker, timeout_ms: minutes.saturating_mul(MINUTE_MS) };
    let found = async {
        let open = search.open(cluster).await?;
        without_coordinator(cluster, open).await
    };
    let found = found.await.map_err(|error| failed("Failed to find hanging transactions", &error))?;
    let row = |((topic, partition), producer): OpenTransaction| {
        let minutes = java::now().ms_since(Timestamp(producer.last_timestamp)) / MINUTE_MS;
        [
            topic,
            partition.to_string(),
            producer.producer_id.to_string(),
            producer.producer_epoch.to_string(),
            producer.coordinator_epoch.to_string(),
            producer.current_txn_start_offset.to_string(),
            producer.last_timestamp.to_string(),
            minutes.to_string(),
        ]
    };
    let titles = [
        "Topic",
        "Partition",
        "ProducerId",
        "ProducerEpoch",
        "CoordinatorEpoch",
        "StartOffset",
        "LastTimestamp",
        "Duration(min)",
    ];
    table::print(titles, found.into_iter().map(row), out)
}

/// The partitions to search, and the time without a write after which an open transaction can count as hanging.
struct Search<'a> {
    topic: Option<&'a str>,
    partition: Option<i32>,
    broker: Option<NodeId>,
    timeout_ms: i64,
}

impl Search<'_> {
    /// Returns the open transactions whose last write is older than the timeout.
    async fn open(&self, cluster: &Cluster) -> Result<Vec<OpenTransaction>, ClientError> {
        let topics = match self.topic {
            Some(topic) => cluster.admin.describe_topics(&[topic.to_owned()]).await?,
            None => cluster.admin.list_topics().await?,
        };
        let mut open = Vec::new();
        for topic in topics.into_values() {
            let topic = topic?;
            let mut replicas: BTreeMap<NodeId, Vec<i32>> = BTreeMap::new();
            for partition in topic.partitions {
                let target = match self.broker {
                    Some(broker) => Some(broker).filter(|broker| partition.replicas.contains(broker)),
                    None => partition.leader,
                };
                let is_selected = self.partition.is_none_or(|requested| requested == partition.index.0);
                if let Some(node) = target.filter(|_| is_selected) {
                    replicas.entry(node).or_default().push(partition.index.0);
                }
            }
            for (node, partitions) in replicas {
                for partition in producers(cluster, node, &topic.name, partitions).await? {
                    let late =
                        partition.active_producers.into_iter().filter(|producer| self.is_late(producer));
                    open.extend(
                        late.map(|producer| ((topic.name.clone(), partition.partition_index), producer)),
                    );
                }
            }
        }
        Ok(open)
    }

    fn is_late(&self, producer: &ProducerState) -> bool {
        let age_ms = java::now().ms_since(Timestamp(producer.last_timestamp));
        producer.current_txn_start_offset >= 0 && age_ms > self.timeout_ms
    }
}

/// Returns the open transactions that their coordinator does not know.
async fn without_coordinator(
    cluster: &Cluster,
    open: Vec<OpenTransaction>,
) -> Result<Vec<OpenTransaction>, ClientError> {
    let producers: BTreeSet<i64> = open.iter().map(|(_, producer)| producer.producer_id).collect();
    if producers.is_empty() {
        return Ok(open);
    }
    let request = ListTransactionsRequest {
        producer_id_filters: producers.into_iter().collect(),
        duration_filter: -1,
        ..ListTransactionsRequest::default()
    };
    let mut known = BTreeSet::new();
    for (id, _, producer, _) in list_transactions(cluster, &request).await? {
        let (_, connection) = coordinator(cluster, &id).await?;
        let request = DescribeTransactionsRequest { transactional_ids: vec![id.into()] };
        let states = connection.send(&request).await?.transaction_states;
        // An id that has expired since the listing has no transaction.
        for state in states.iter().filter(|it| it.error_code != ErrorCode::TransactionalIdNotFound.code()) {
            Refused::check(state.error_code, None)?;
        }
        for topic in states.into_iter().flat_map(|state| state.topics) {
            let partitions = topic.partitions.into_iter();
            known.extend(partitions.map(|partition| (producer, topic.topic.to_string(), partition)));
        }
    }
    let is_known = |((topic, partition), producer): &OpenTransaction| {
        known.contains(&(producer.producer_id, topic.clone(), *partition))
    };
    Ok(open.into_iter().filter(|open| !is_known(open)).collect())
}
