//! WriteTxnMarkers (key 27, versions 1-2): end transactions in partitions that this broker leads.
//!
//! - Transaction coordinators and `kafka-transactions --abort` send it. A partition's result is ready when its marker is
//!   committed.
//! - In `__consumer_offsets`, the group coordinator writes the marker, so that the transaction's offsets take effect at the same
//!   time as the marker.
//! - An older coordinator epoch gets TRANSACTION_COORDINATOR_FENCED, and an older producer epoch gets INVALID_PRODUCER_EPOCH.
//! - A mirrored partition has no local records before its promotion. It reports success and writes no marker.
//! - With backups, a tagged field that Kafka does not have sets the marker's timestamp to the time of the decision.
//!
//! API version 2 adds the transaction version. From transaction version 2, each transaction has a new producer epoch (KIP-890).

use std::sync::Arc;

use bytestring::ByteString;
use futures::{StreamExt as _, stream};
use milena_core::clamp;
use milena_core::config::broker::server;
use milena_core::group::EndTransaction;
use milena_core::partition::AppendOrigin;
use milena_protocol::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerPartitionResult, WritableTxnMarkerResult,
    WritableTxnMarkerTopicResult, WriteTxnMarkersResponse,
};
use milena_protocol::{ErrorCode, PartitionIndex, ProducerEpoch, ProducerId, Timestamp};
use tokio::time::timeout;

use crate::broker::Broker;
use crate::coordinator::{OFFSETS_TOPIC, end_batch};
use crate::request::RequestContext;
use crate::runtime::clock::now;
use crate::transactions::WriteTxnMarkersRequest;

/// Maximum number of partitions that wait concurrently for their markers to be committed.
const CONCURRENCY_MAX: usize = 1024;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: WriteTxnMarkersRequest,
) -> WriteTxnMarkersResponse {
    let decided = (request.decided_ms >= 0).then_some(Timestamp(request.decided_ms));
    let mut markers = Vec::with_capacity(request.markers.len());
    for marker in request.markers {
        markers.push(write(broker, marker, decided).await);
    }
    WriteTxnMarkersResponse { markers }
}

async fn write(
    broker: &Arc<Broker>,
    marker: WritableTxnMarker,
    decided: Option<Timestamp>,
) -> WritableTxnMarkerResult {
    let ended = EndTransaction {
        producer: ProducerId(marker.producer_id),
        epoch: ProducerEpoch(marker.producer_epoch),
        is_commit: marker.transaction_result,
        coordinator_epoch: marker.coordinator_epoch,
        version: i16::from(marker.transaction_version),
        decided,
    };
    let partitions = marker.topics.into_iter().flat_map(|topic| {
        let name = topic.name;
        topic.partition_indexes.into_iter().map(move |index| (name.clone(), index))
    });
    let written = stream::iter(partitions).map(|(topic, index)| async move {
        let code = end(broker, &topic, PartitionIndex(index), ended).await.err().unwrap_or_default();
        (topic, WritableTxnMarkerPartitionResult { partition_index: index, error_code: code.code() })
    });
    let results: Vec<(ByteString, _)> = written.buffered(CONCURRENCY_MAX).collect().await;
    let mut topics: Vec<WritableTxnMarkerTopicResult> = Vec::new();
    for (name, result) in results {
        match topics.last_mut().filter(|last| last.name == name) {
            Some(last) => last.partitions.push(result),
            None => topics.push(WritableTxnMarkerTopicResult { name, partitions: vec![result] }),
        }
    }
    WritableTxnMarkerResult { producer_id: ended.producer.0, topics }
}

async fn end(
    broker: &Arc<Broker>,
    topic: &str,
    index: PartitionIndex,
    ended: EndTransaction,
) -> Result<(), ErrorCode> {
    let partition = broker.partitions.by_name(topic, index)?;
    if topic == OFFSETS_TOPIC {
        let written = broker.coordinators.call_at(index, ended).await;
        return written.map_err(|code| match code {
            // Convert to a retriable partition error, so that the sender tries again.
            ErrorCode::CoordinatorNotAvailable
            | ErrorCode::CoordinatorLoadInProgress
            | ErrorCode::NotCoordinator => ErrorCode::NotLeaderOrFollower,
            code => code,
        });
    }
    let (batch, origin) = end_batch(&ended, now());
    let AppendOrigin::Marker(marker) = origin else { return Err(ErrorCode::UnknownServerError) };
    let appended = partition.enqueue(move |partition| partition.append_marker(&batch, marker)).wait().await?;
    if appended == Err(ErrorCode::PolicyViolation) {
        return Ok(());
    }
    let appended = appended?;
    let timeout_ms = broker.config.properties.int(&server::REQUEST_TIMEOUT_MS);
    let request_timeout = clamp::millis(timeout_ms);
    timeout(request_timeout, partition.committed(&appended)).await.unwrap_or(Err(ErrorCode::RequestTimedOut))
}
