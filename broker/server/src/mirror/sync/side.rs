//! Reads offsets and records from the leaders of either cluster, as a consumer does.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::join_all;
use milena_client::Refused;
use milena_core::mirror::promotion::SourceEnds;
use milena_core::mirror::sync::SourceTopics;
use milena_core::mirror::verify::OffsetRange;
use milena_protocol::messages::fetch::{FetchPartition, FetchTopic};
use milena_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsTopic};
use milena_protocol::messages::{FetchRequest, ListOffsetsRequest};
use milena_protocol::{NodeId, Offset, PartitionIndex, Records, Request};

use super::source::{Source, TIMEOUT_MAX_MS};
use crate::mirror::MirrorError;
use crate::rpc::broker_channel::BrokerChannel;

/// The last version of Fetch that needs no topic ids.
const FETCH_BY_NAME_VERSION: i16 = 12;
/// The time that a leader gets to read records from a bucket.
const FETCH_WAIT_MS: i32 = 500;

#[derive(Clone, Copy)]
pub(super) enum Side<'a> {
    Here(&'a BrokerChannel),
    Source(&'a Source),
}

impl Side<'_> {
    /// `version_max` applies only to the source.
    async fn send<R: Request>(
        self,
        node: NodeId,
        version_max: i16,
        request: &R,
    ) -> Result<R::Response, MirrorError> {
        Ok(match self {
            Self::Here(channel) => channel.send(node, request).await?,
            Self::Source(source) => {
                let connection = source.brokers.get(&node).ok_or(MirrorError::NoLeader)?.clone()?;
                connection.send_up_to(version_max, request).await?
            }
        })
    }

    /// Lists an offset of each partition, with one request per leader.
    pub(super) async fn offsets(self, topics: &SourceTopics, timestamp: i64) -> SourceEnds {
        let requests = offset_requests(topics, timestamp);
        let sent: Vec<_> =
            requests.iter().map(|(leader, request)| self.send(*leader, i16::MAX, request)).collect();
        let responses = join_all(sent).await;
        let mut ends = SourceEnds::new();
        for (request, response) in requests.values().zip(responses) {
            let mut found = BTreeMap::new();
            for topic in response.iter().flat_map(|it| &it.topics) {
                found.extend(topic.partitions.iter().map(|it| ((&topic.name, it.partition_index), it)));
            }
            for topic in &request.topics {
                for index in topic.partitions.iter().map(|it| it.partition_index) {
                    let end = match (&response, found.get(&(&topic.name, index))) {
                        (Err(error), _) => Err(error.clone().into()),
                        (_, Some(it)) => Refused::check(it.error_code, None)
                            .map(|()| Offset(it.offset))
                            .map_err(Into::into),
                        (_, None) => continue,
                    };
                    ends.insert((topic.name.clone(), PartitionIndex(index)), end);
                }
            }
        }
        ends
    }

    /// Returns the batches from the start of `range`.
    pub(super) async fn fetch(
        self,
        topics: &SourceTopics,
        range: &OffsetRange,
        max_bytes: i32,
    ) -> Result<Bytes, MirrorError> {
        let topic = topics.get(&range.topic).ok_or(MirrorError::NoLeader)?;
        let leader = *topic.leaders.get(&range.index).ok_or(MirrorError::NoLeader)?;
        let (partition, fetch_offset) = (range.index.0, range.start.0);
        let partitions = vec![FetchPartition {
            partition,
            fetch_offset,
            partition_max_bytes: max_bytes,
            ..Default::default()
        }];
        let topics = vec![FetchTopic { topic: range.topic.clone(), topic_id: topic.id.0, partitions }];
        let request = FetchRequest {
            max_wait_ms: FETCH_WAIT_MS,
            min_bytes: 1,
            max_bytes,
            topics,
            ..Default::default()
        };
        let response = self.send(leader, FETCH_BY_NAME_VERSION, &request).await?;
        Refused::check(response.error_code, None)?;
        let data = response.responses.into_iter().flat_map(|it| it.partitions).next().unwrap_or_default();
        Refused::check(data.error_code, None)?;
        Ok(if let Some(Records::Bytes(bytes)) = data.records { bytes } else { Bytes::new() })
    }
}

fn offset_requests(topics: &SourceTopics, timestamp: i64) -> BTreeMap<NodeId, ListOffsetsRequest> {
    let empty =
        || ListOffsetsRequest { replica_id: -1, timeout_ms: TIMEOUT_MAX_MS.into(), ..Default::default() };
    let mut requests: BTreeMap<NodeId, ListOffsetsRequest> = BTreeMap::new();
    for (name, topic) in topics {
        for (index, leader) in &topic.leaders {
            let partition =
                ListOffsetsPartition { partition_index: index.0, timestamp, ..Default::default() };
            let listed = &mut requests.entry(*leader).or_insert_with(empty).topics;
            match listed.last_mut() {
                Some(last) if last.name == *name => last.partitions.push(partition),
                _ => listed.push(ListOffsetsTopic { name: name.clone(), partitions: vec![partition] }),
            }
        }
    }
    requests
}
