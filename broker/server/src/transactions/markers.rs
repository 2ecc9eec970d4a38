//! Writes the markers of decided transactions.
//!
//! The decision stands, so the tries end only with the coordinator that made or loaded it: pauses grow to [`PAUSE_MAX`].
//! What one leader has written is not sent again. Partitions that the metadata has not had for [`MISSING_FOR`] were deleted,
//! with their part of the transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use milena_core::metadata::MetadataImage;
use milena_core::transaction::{Marked, Markers, Producer, TopicPartition};
use milena_protocol::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use milena_protocol::{ErrorCode, NodeId, PartitionIndex};
use tokio::time::{Instant, sleep};

use super::by_topic;
use crate::broker::Broker;

const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long the metadata of this broker may be behind.
const MISSING_FOR: Duration = Duration::from_secs(5);

/// Another broker coordinates the id.
struct Fenced;

/// Writes the markers everywhere, then completes the transaction.
pub(super) async fn write(broker: &Arc<Broker>, mut markers: Markers) {
    let (began, mut pause) = (Instant::now(), PAUSE_MIN);
    loop {
        let Ok(left) = attempt(broker, &markers, began.elapsed() >= MISSING_FOR).await else {
            tracing::info!(id = %markers.id, "another coordinator ends the transaction");
            return;
        };
        markers.partitions = left;
        if markers.partitions.is_empty() && complete(broker, &markers).await {
            return;
        }
        sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// Whether the coordinator has taken it in. It may refuse while its disk is full, and stay the coordinator.
async fn complete(broker: &Broker, markers: &Markers) -> bool {
    let producer = Producer { id: markers.producer_id, epoch: markers.epoch };
    let marked = Marked(markers.id.clone(), producer);
    match broker.transactions.call(&markers.id, marked).await {
        Ok(()) => true,
        Err(code) => {
            tracing::debug!(id = %markers.id, %code, "cannot complete a transaction yet");
            false
        }
    }
}

/// Asks every leader at once. Yields the partitions that lack their marker.
async fn attempt(
    broker: &Arc<Broker>,
    markers: &Markers,
    forgets_missing: bool,
) -> Result<BTreeSet<TopicPartition>, Fenced> {
    let (leaders, mut left) = by_leader(&broker.image(), &markers.partitions, forgets_missing);
    let asked = leaders.into_iter().map(|(leader, partitions)| async move {
        let answer = broker.marker_channel.send(leader, &request(markers, &partitions)).await;
        (leader, partitions, answer)
    });
    for (leader, partitions, answer) in futures::future::join_all(asked).await {
        let answered = match answer {
            Ok(answer) => errors(answer),
            Err(error) => {
                tracing::debug!(%leader, %error, "a leader did not take the markers of a transaction");
                BTreeMap::new()
            }
        };
        for partition in partitions {
            match answered.get(&partition).copied().unwrap_or(ErrorCode::NetworkException) {
                // Each transaction has its own epoch, so the marker came before, and the next transaction after it.
                ErrorCode::None | ErrorCode::InvalidProducerEpoch => {}
                ErrorCode::TransactionCoordinatorFenced => return Err(Fenced),
                code => {
                    tracing::debug!(%leader, %code, topic = %partition.0, partition = partition.1, "no marker yet");
                    left.insert(partition);
                }
            }
        }
    }
    Ok(left)
}

type Partitions = BTreeSet<TopicPartition>;

/// Partitions by their leaders, and those that have none.
fn by_leader(
    image: &MetadataImage,
    partitions: &Partitions,
    forgets_missing: bool,
) -> (BTreeMap<NodeId, Partitions>, Partitions) {
    let (mut leaders, mut left): (BTreeMap<NodeId, Partitions>, _) = (BTreeMap::new(), Partitions::new());
    for partition in partitions {
        let index = PartitionIndex(partition.1);
        let is_missing = image.partition(&partition.0, index).is_none();
        match image.leader(&partition.0, index) {
            Some(leader) => drop(leaders.entry(leader).or_default().insert(partition.clone())),
            None if is_missing && forgets_missing => {}
            None => drop(left.insert(partition.clone())),
        }
    }
    (leaders, left)
}

fn request(markers: &Markers, partitions: &Partitions) -> WriteTxnMarkersRequest {
    let topics = by_topic(partitions);
    let topic = |(name, partition_indexes)| WritableTxnMarkerTopic { name, partition_indexes };
    WriteTxnMarkersRequest {
        markers: vec![WritableTxnMarker {
            producer_id: markers.producer_id.0,
            producer_epoch: markers.epoch.0,
            transaction_result: markers.is_commit,
            topics: topics.into_iter().map(topic).collect(),
            coordinator_epoch: markers.coordinator_epoch,
            transaction_version: i8::try_from(markers.version).unwrap_or_default(),
        }],
    }
}

fn errors(answer: WriteTxnMarkersResponse) -> BTreeMap<TopicPartition, ErrorCode> {
    let topics = answer.markers.into_iter().flat_map(|marker| marker.topics);
    let partitions = topics.flat_map(|topic| {
        let name = topic.name;
        let named = move |partition: milena_protocol::messages::write_txn_markers::WritableTxnMarkerPartitionResult| {
            ((name.clone(), partition.partition_index), ErrorCode::from(partition.error_code))
        };
        topic.partitions.into_iter().map(named)
    });
    partitions.collect()
}
