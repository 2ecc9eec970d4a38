//! Lists the offsets of partitions, and deletes records before an offset.

use std::collections::BTreeMap;

use milena_protocol::messages::delete_records::{DeleteRecordsPartition, DeleteRecordsTopic};
use milena_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsTopic};
use milena_protocol::messages::{DeleteRecordsRequest, ListOffsetsRequest};
use milena_protocol::{ErrorCode, NodeId, Offset, PartitionIndex, Timestamp};

use super::{Admin, PerItem, TopicPartition, change_timeout_ms, text};
use crate::{ClientError, Refused};

/// Selects the offset to look up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OffsetSpec {
    /// The log start offset.
    Earliest,
    /// The offset that the next record will get.
    Latest,
    /// The offset of the record with the largest timestamp.
    MaxTimestamp,
    /// The first offset on the leader's local disks.
    EarliestLocal,
    /// The last offset in remote storage.
    LatestTiered,
    /// The first offset that is not in remote storage yet.
    EarliestPendingUpload,
    /// The first offset with this timestamp or a later one.
    At(Timestamp),
}

impl OffsetSpec {
    fn timestamp(self) -> i64 {
        match self {
            Self::Latest => -1,
            Self::Earliest => -2,
            Self::MaxTimestamp => -3,
            Self::EarliestLocal => -4,
            Self::LatestTiered => -5,
            Self::EarliestPendingUpload => -6,
            Self::At(timestamp) => timestamp.0,
        }
    }
}

/// The result of an offset lookup. The offset is -1 if no record matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FoundOffset {
    /// The offset.
    pub offset: Offset,
    /// The timestamp of the record, if the lookup was by timestamp.
    pub timestamp: Timestamp,
}

impl Admin {
    /// Requests the offsets from each partition's leader. With `read_committed`, the latest offset is the last stable offset.
    pub async fn list_offsets(
        &self,
        specs: &BTreeMap<TopicPartition, OffsetSpec>,
        read_committed: bool,
    ) -> Result<PerItem<TopicPartition, FoundOffset>, ClientError> {
        let (by_leader, mut found) = self.by_leader(specs).await?;
        for (leader, partitions) in by_leader {
            let specs = partitions.into_iter().map(|(key, spec)| (key.clone(), *spec)).collect();
            found.extend(self.list_offsets_at(leader, &specs, read_committed).await?);
        }
        Ok(found)
    }

    /// Like [`Admin::list_offsets`], for partitions whose leader is known. Does not request the metadata of their topics.
    pub async fn list_offsets_at(
        &self,
        leader: NodeId,
        specs: &BTreeMap<TopicPartition, OffsetSpec>,
        read_committed: bool,
    ) -> Result<PerItem<TopicPartition, FoundOffset>, ClientError> {
        let mut topics: BTreeMap<&str, Vec<ListOffsetsPartition>> = BTreeMap::new();
        for ((topic, partition), spec) in specs {
            topics.entry(topic).or_default().push(ListOffsetsPartition {
                partition_index: partition.0,
                timestamp: spec.timestamp(),
                ..ListOffsetsPartition::default()
            });
        }
        let topics =
            topics.into_iter().map(|(name, partitions)| ListOffsetsTopic { name: text(name), partitions });
        let request = ListOffsetsRequest {
            replica_id: -1,
            isolation_level: i8::from(read_committed),
            topics: topics.collect(),
            timeout_ms: change_timeout_ms(),
        };
        let response = self.broker(leader).await?.send(&request).await?;
        let found = response.topics.into_iter().flat_map(|topic| {
            topic.partitions.into_iter().map(move |partition| {
                let key = (topic.name.to_string(), PartitionIndex(partition.partition_index));
                let offset = FoundOffset {
                    offset: Offset(partition.offset),
                    timestamp: Timestamp(partition.timestamp),
                };
                (key, Refused::check(partition.error_code, None).map(|()| offset))
            })
        });
        Ok(found.collect())
    }

    /// Deletes the records before each offset (-1 deletes all records). Returns the new log start offsets.
    pub async fn delete_records(
        &self,
        before: &BTreeMap<TopicPartition, Offset>,
    ) -> Result<PerItem<TopicPartition, Offset>, ClientError> {
        let (by_leader, mut deleted) = self.by_leader(before).await?;
        for (leader, partitions) in by_leader {
            let mut topics: BTreeMap<&str, Vec<DeleteRecordsPartition>> = BTreeMap::new();
            for ((topic, partition), offset) in partitions {
                let partition = DeleteRecordsPartition { partition_index: partition.0, offset: offset.0 };
                topics.entry(topic).or_default().push(partition);
            }
            let topics = topics
                .into_iter()
                .map(|(name, partitions)| DeleteRecordsTopic { name: text(name), partitions });
            let request = DeleteRecordsRequest { topics: topics.collect(), timeout_ms: change_timeout_ms() };
            let response = self.broker(leader).await?.send(&request).await?;
            deleted.extend(response.topics.into_iter().flat_map(|topic| {
                topic.partitions.into_iter().map(move |partition| {
                    let key = (topic.name.to_string(), PartitionIndex(partition.partition_index));
                    let result = Refused::check(partition.error_code, None);
                    (key, result.map(|()| Offset(partition.low_watermark)))
                })
            }));
        }
        Ok(deleted)
    }

    /// Groups items by partition leader. Also returns an error for each partition that has no leader.
    async fn by_leader<'a, T, R>(
        &self,
        items: &'a BTreeMap<TopicPartition, T>,
    ) -> Result<(ByLeader<'a, T>, PerItem<TopicPartition, R>), ClientError> {
        let mut names: Vec<String> = items.keys().map(|(topic, _)| topic.clone()).collect();
        names.dedup();
        let topics = self.describe_topics(&names).await?;
        let leader = |(topic, index): &TopicPartition| {
            let unknown = || Refused { code: ErrorCode::UnknownTopicOrPartition, message: None };
            let topic = topics.get(topic).ok_or_else(unknown)?.as_ref().map_err(Clone::clone)?;
            let position = topic.partitions.binary_search_by_key(index, |partition| partition.index);
            let leader = topic.partitions[position.map_err(|_| unknown())?].leader;
            leader.ok_or(Refused { code: ErrorCode::LeaderNotAvailable, message: None })
        };
        let (mut grouped, mut errors) = (ByLeader::new(), BTreeMap::new());
        for (partition, item) in items {
            match leader(partition) {
                Ok(leader) => grouped.entry(leader).or_default().push((partition, item)),
                Err(rejection) => drop(errors.insert(partition.clone(), Err(rejection))),
            }
        }
        Ok((grouped, errors))
    }
}

/// Partitions and their request arguments, grouped by leader.
type ByLeader<'a, T> = BTreeMap<NodeId, Vec<(&'a TopicPartition, &'a T)>>;
