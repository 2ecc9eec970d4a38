//! Writes the commit or abort markers of transactions whose outcome is decided.
//!
//! The decision is final, so the writes are retried until the coordinator stops, with pauses that grow to [`PAUSE_MAX`]. A marker
//! that a leader has written is not sent again. A partition that is missing from the metadata after [`METADATA_LAG_MAX`] is
//! treated as deleted. Its part of the transaction was deleted too, so it needs no marker.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use milena_core::metadata::MetadataImage;
use milena_core::transaction::{Marked, Markers, Producer, TopicPartition};
use milena_protocol::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersResponse,
};
use milena_protocol::{ErrorCode, NodeId, PartitionIndex};
use tokio::time::{Instant, sleep};

use super::{WriteTxnMarkersRequest, by_topic};
use crate::broker::Broker;
use crate::runtime::backoff::Backoff;
use crate::runtime::clock::now;

const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Maximum expected lag of this broker's metadata.
const METADATA_LAG_MAX: Duration = Duration::from_secs(5);
/// The decisions of an id are at least 1 ms apart. If they are this far ahead of the clock, each transaction waits for 1 ms.
const DECISION_AHEAD_MS_MAX: i64 = 100;

/// Another broker is now the coordinator of the transactional id.
struct Fenced;

/// Writes the markers to all partitions, then completes the transaction.
pub(super) async fn write(broker: &Arc<Broker>, mut markers: Markers) {
    if markers.decided.is_some_and(|time| time.ms_since(now()) > DECISION_AHEAD_MS_MAX) {
        sleep(Duration::from_millis(1)).await;
    }
    let (started_at, mut backoff) = (Instant::now(), Backoff::new(PAUSE_MIN, PAUSE_MAX));
    loop {
        let Ok(left) = attempt(broker, &markers, started_at.elapsed() >= METADATA_LAG_MAX).await else {
            tracing::info!(id = %markers.id, "coordinator was fenced; the new coordinator completes the transaction");
            return;
        };
        markers.partitions = left;
        if markers.partitions.is_empty() && complete(broker, &markers).await {
            return;
        }
        sleep(backoff.advance()).await;
    }
}

/// Reports the written markers to the coordinator and returns true on success. The caller must retry after a failure, because a
/// coordinator with a full disk may reject the report and still remain the coordinator.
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

/// Sends the markers to all leaders concurrently. Returns the partitions that still lack their marker.
async fn attempt(
    broker: &Arc<Broker>,
    markers: &Markers,
    skips_missing: bool,
) -> Result<BTreeSet<TopicPartition>, Fenced> {
    let (leaders, mut left) = by_leader(&broker.image(), &markers.partitions, skips_missing);
    let pending = leaders.into_iter().map(|(leader, partitions)| async move {
        let response = broker.marker_channel.send(leader, &request(markers, &partitions)).await;
        (leader, partitions, response)
    });
    for (leader, partitions, response) in futures::future::join_all(pending).await {
        let codes_by_partition = match response {
            Ok(response) => errors(response),
            Err(error) => {
                tracing::debug!(%leader, %error, "cannot send transaction markers to a leader");
                BTreeMap::new()
            }
        };
        for partition in partitions {
            match codes_by_partition.get(&partition).copied().unwrap_or(ErrorCode::NetworkException) {
                // Each transaction has its own epoch, so INVALID_PRODUCER_EPOCH means that the marker was already written and the
                // next transaction has started.
                ErrorCode::None | ErrorCode::InvalidProducerEpoch => {}
                ErrorCode::TransactionCoordinatorFenced => return Err(Fenced),
                code => {
                    tracing::debug!(%leader, %code, topic = %partition.0, partition = partition.1, "transaction marker not written; retrying");
                    left.insert(partition);
                }
            }
        }
    }
    Ok(left)
}

type Partitions = BTreeSet<TopicPartition>;

/// Groups partitions by leader. Also returns the partitions that have no leader.
fn by_leader(
    image: &MetadataImage,
    partitions: &Partitions,
    skips_missing: bool,
) -> (BTreeMap<NodeId, Partitions>, Partitions) {
    let (mut leaders, mut left): (BTreeMap<NodeId, Partitions>, _) = (BTreeMap::new(), Partitions::new());
    for partition in partitions {
        let index = PartitionIndex(partition.1);
        let is_missing = image.partition(&partition.0, index).is_none();
        match image.leader(&partition.0, index) {
            Some(leader) => drop(leaders.entry(leader).or_default().insert(partition.clone())),
            None if is_missing && skips_missing => {}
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
            // Only a damaged record has a version that does not fit. Version 0 still ends its transaction.
            transaction_version: i8::try_from(markers.version).unwrap_or_default(),
        }],
        decided_ms: markers.decided.map_or(-1, |time| time.0),
    }
}

fn errors(response: WriteTxnMarkersResponse) -> BTreeMap<TopicPartition, ErrorCode> {
    let topics = response.markers.into_iter().flat_map(|marker| marker.topics);
    let partitions = topics.flat_map(|topic| {
        let name = topic.name;
        let entry = move |partition: milena_protocol::messages::write_txn_markers::WritableTxnMarkerPartitionResult| {
            ((name.clone(), partition.partition_index), ErrorCode::from(partition.error_code))
        };
        topic.partitions.into_iter().map(entry)
    });
    partitions.collect()
}
