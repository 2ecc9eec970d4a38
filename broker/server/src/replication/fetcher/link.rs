//! Connections from fetchers to leaders, and the requests sent over them.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use milena_client::{ClientError, Connection, Dialer, Options, address};
use milena_core::clamp;
use milena_core::config::broker::server;
use milena_core::fetcher::Key;
use milena_protocol::messages::fetch::{FetchRequest, FetchResponse};
use milena_protocol::messages::list_offsets::{
    EARLIEST, EARLIEST_LOCAL, LATEST, LATEST_TIERED, ListOffsetsPartitionResponse, ListOffsetsRequest,
    ListOffsetsResponse, ListOffsetsTopicResponse,
};
use milena_protocol::{ErrorCode, LeaderEpoch, Message as _, NodeId, Offset, PartitionIndex, Request as _};

use crate::config::{Config, dialer};
use crate::membership::lifecycle::Lifecycle;
use crate::object_storage::tiering::LeaderTier;
use crate::quorum::QuorumHandle;
use crate::replication::leader_liveness::LeaderLiveness;
use crate::runtime::net;

/// The result of [`Link::tiers`] for a partition without records in the bucket.
pub(super) const NOTHING_TIERED: ErrorCode = ErrorCode::OffsetOutOfRange;
/// The first Fetch version that identifies topics by id (KIP-516). Every broker of a KRaft cluster supports it.
const FETCH_VERSION_MIN: i16 = 13;
/// Timeout for name resolution, connecting and the ApiVersions exchange together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The error for a partition that is missing from the leader's ListOffsets response.
const MISSING_IN_RESPONSE: ErrorCode = ErrorCode::UnknownServerError;

/// Opens connections to leaders.
pub(super) struct Links {
    node_id: NodeId,
    dialer: Dialer,
    quorum: QuorumHandle,
    lifecycle: Arc<Lifecycle>,
    leader_liveness: Arc<LeaderLiveness>,
    /// The name of the inter-broker listener.
    listener: String,
}

/// An open connection to a leader.
pub(super) struct Link {
    connection: Connection,
    node_id: NodeId,
}

/// A partition whose log start and end offsets are requested.
pub(super) type OffsetsQuery = (Key, ByteString, LeaderEpoch);
/// A partition with the leader's log start and end offsets.
pub(super) type Ends = (Key, LeaderEpoch, Result<Range<Offset>, ErrorCode>);
/// The results of a ListOffsets request, by topic name and partition.
type Listed<T> = HashMap<(ByteString, PartitionIndex), Result<T, ErrorCode>>;

impl Links {
    pub(super) fn new(
        config: &Config,
        quorum: QuorumHandle,
        lifecycle: Arc<Lifecycle>,
        liveness: Arc<LeaderLiveness>,
    ) -> Self {
        let (node_id, properties) = (config.node_id, &config.properties);
        let timeout_ms = properties.int(&server::REPLICA_SOCKET_TIMEOUT_MS);
        let options = Options {
            client_id: format!("broker-{node_id}-fetcher").into(),
            connect_timeout: CONNECT_TIMEOUT,
            request_timeout: clamp::millis(timeout_ms),
            in_flight_max: 2,
            response_bytes_max: dialer::FETCH_RESPONSE_BYTES_MAX,
            receive_buffer_bytes: net::replica_receive_buffer_bytes(properties),
            ..Options::default()
        };
        let listener = config.inter_broker_listener();
        let dialer = dialer::dialer(config, &listener, options);
        Self { node_id, dialer, quorum, lifecycle, leader_liveness: liveness, listener }
    }

    /// Returns this broker's epoch.
    pub(super) fn broker_epoch(&self) -> i64 {
        self.lifecycle.epoch()
    }

    /// Records that fetching from `leader` failed with `error`.
    pub(super) fn lost(&self, leader: NodeId, error: &ClientError) {
        if matches!(error, ClientError::Closed { .. } | ClientError::Dial { .. }) {
            self.leader_liveness.lost(leader);
        }
    }

    /// Connects to `leader` at its address in the current metadata image.
    pub(super) async fn connect(&self, leader: NodeId) -> Result<Link, ClientError> {
        // The image that started the fetcher may not be fully applied yet.
        let image = self.quorum.committed();
        let endpoint = image.broker(leader).and_then(|broker| broker.endpoint(&self.listener));
        let Some(endpoint) = endpoint else {
            let reason = format!("the broker has no listener {} in the metadata", self.listener);
            return Err(ClientError::Dial { address: format!("broker {leader}"), reason });
        };
        let address = address(&endpoint.host, endpoint.port);
        let connection = self.dialer.dial(&address).await?;
        self.quorum.history().check(&connection).await?;
        self.leader_liveness.found(leader);
        Ok(Link { connection, node_id: self.node_id })
    }
}

impl Link {
    /// Sends a Fetch.
    pub(super) async fn fetch(&self, request: &FetchRequest) -> Result<FetchResponse, ClientError> {
        let versions = FETCH_VERSION_MIN..=*FetchRequest::VERSIONS.end();
        let version = self.connection.versions().highest(FetchRequest::KEY, versions);
        let address = || self.connection.address().to_owned();
        let version =
            version.ok_or_else(|| ClientError::Version { address: address(), api: FetchRequest::NAME })?;
        self.connection.send_at(version, request).await
    }

    /// Requests the log start and end offsets of partitions.
    pub(super) async fn ends(&self, requested: Vec<OffsetsQuery>) -> Result<Vec<Ends>, ClientError> {
        let latest = offsets(self.connection.send(&self.list_offsets(&requested, LATEST)).await?);
        let earliest = offsets(self.connection.send(&self.list_offsets(&requested, EARLIEST)).await?);
        let ends = |query: OffsetsQuery| {
            (query.0, query.2, range(result_of(&earliest, &query), result_of(&latest, &query)))
        };
        Ok(requested.into_iter().map(ends).collect())
    }

    /// Requests the offsets that describe the tiered records of partitions. The results are in the order of `requested`.
    pub(super) async fn tiers(
        &self,
        requested: &[OffsetsQuery],
    ) -> Result<Vec<Result<LeaderTier, ErrorCode>>, ClientError> {
        let earliest = offsets(self.connection.send(&self.list_offsets(requested, EARLIEST)).await?);
        let local = offsets(self.connection.send(&self.list_offsets(requested, EARLIEST_LOCAL)).await?);
        let tiered = self.connection.send(&self.list_offsets(requested, LATEST_TIERED)).await?;
        let tiered = listed(tiered, |it| (Offset(it.offset), LeaderEpoch(it.leader_epoch)));
        let tier = |query: &OffsetsQuery| {
            let (log_start, local_start) = (result_of(&earliest, query)?, result_of(&local, query)?);
            let (last_tiered, last_epoch) = result_of(&tiered, query)?;
            if log_start.min(local_start).min(last_tiered) < Offset::ZERO {
                return Err(NOTHING_TIERED);
            }
            Ok(LeaderTier { log_start, local_start, last_tiered, last_epoch })
        };
        Ok(requested.iter().map(tier).collect())
    }

    fn list_offsets(&self, requested: &[OffsetsQuery], timestamp: i64) -> ListOffsetsRequest {
        let partitions = requested.iter().map(|(key, topic, epoch)| (topic, key.partition, *epoch));
        ListOffsetsRequest::of_replica(self.node_id, partitions, timestamp)
    }
}

fn result_of<T: Copy>(listed: &Listed<T>, (key, topic, _): &OffsetsQuery) -> Result<T, ErrorCode> {
    listed.get(&(topic.clone(), key.partition)).copied().unwrap_or(Err(MISSING_IN_RESPONSE))
}

fn offsets(response: ListOffsetsResponse) -> Listed<Offset> {
    listed(response, |it| Offset(it.offset))
}

fn listed<T>(response: ListOffsetsResponse, value: fn(&ListOffsetsPartitionResponse) -> T) -> Listed<T> {
    let topic_entries = |topic: ListOffsetsTopicResponse| {
        let entry = move |partition: ListOffsetsPartitionResponse| {
            let code = ErrorCode::from(partition.error_code);
            let result = if code == ErrorCode::None { Ok(value(&partition)) } else { Err(code) };
            ((topic.name.clone(), PartitionIndex(partition.partition_index)), result)
        };
        topic.partitions.into_iter().map(entry)
    };
    response.topics.into_iter().flat_map(topic_entries).collect()
}

fn range(
    start: Result<Offset, ErrorCode>,
    end: Result<Offset, ErrorCode>,
) -> Result<Range<Offset>, ErrorCode> {
    Ok(start?..end?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_are_matched_by_name_in_any_order() {
        let partition = |partition_index, offset, error_code: ErrorCode| ListOffsetsPartitionResponse {
            partition_index,
            offset,
            error_code: error_code.code(),
            ..Default::default()
        };
        let topic =
            |name: &'static str, partitions| ListOffsetsTopicResponse { name: name.into(), partitions };
        let topics = vec![
            topic("b", vec![partition(1, 7, ErrorCode::None), partition(0, 5, ErrorCode::None)]),
            topic("a", vec![partition(0, -1, ErrorCode::NotLeaderOrFollower)]),
        ];
        let by_partition = offsets(ListOffsetsResponse { topics, ..Default::default() });
        let offset_of =
            |name: &'static str, index| by_partition.get(&(name.into(), PartitionIndex(index))).copied();
        assert_eq!((offset_of("b", 0), offset_of("b", 1)), (Some(Ok(Offset(5))), Some(Ok(Offset(7)))));
        assert_eq!(offset_of("a", 0), Some(Err(ErrorCode::NotLeaderOrFollower)));
        assert_eq!(offset_of("a", 1), None);
    }
}
