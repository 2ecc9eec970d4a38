//! Lists the topics in the bucket. The active controller also deletes the chunks and compacted copies of deleted topics.
//!
//! A topic that is missing from the metadata image is not always deleted: the topic may be new and the image outdated. So after
//! the listing, the controller commits a record to get a current image. It deletes only if that image lacks the topic too. Topic
//! ids are never reused.
//!
//! With a backup, the topic must also have been deleted before the horizon. Two checks prove that. Its objects are older than the
//! horizon, so it was created earlier. The point at the horizon lacks it, so it was gone by then.

use std::collections::BTreeSet;
use std::sync::Arc;

use milena_bucket::{BucketError, Object};
use milena_core::controller::RecordTimeline;
use milena_core::fetcher::Key;
use milena_core::metadata::MetadataImage;
use milena_core::remote::{Chunk, Timeline};
use milena_protocol::ids::from_base64;
use milena_protocol::{ErrorCode, PartitionIndex, Timestamp, TopicId};

use super::chunks::CopyObject;
use super::{GarbageCollector, OBJECTS_MAX, Protected};
use crate::object_storage::TaskError;
use crate::quorum::QuorumHandle;

impl GarbageCollector<'_> {
    pub(super) async fn collect_topics(
        &self,
        timeline: &Timeline,
        quorum: &QuorumHandle,
    ) -> Result<(), TaskError> {
        let with_chunks = self.list_topic_ids(&timeline.chunks_prefix()).await?;
        let with_compacted_copies = self.list_topic_ids(&timeline.compacted_copies_prefix()).await?;
        self.remote.verify_start(timeline).await?;
        let topics: Vec<_> = with_chunks.union(&with_compacted_copies).copied().collect();
        self.remote.stored_topics.store(Arc::new(with_chunks));
        self.remote.topics_with_compacted_copies.store(Arc::new(with_compacted_copies));
        if !quorum.leader().borrow().is_local {
            return Ok(());
        }
        for topic in topics {
            if quorum.committed().topic_by_id(topic).is_some() {
                continue;
            }
            let keys = self.list_unprotected(timeline, topic).await?;
            if !keys.is_empty() && newer_image(quorum, timeline).await?.topic_by_id(topic).is_none() {
                self.delete_topic(timeline, topic, keys).await?;
            }
        }
        Ok(())
    }

    async fn list_topic_ids(&self, prefix: &str) -> Result<BTreeSet<TopicId>, BucketError> {
        let names = self.remote.bucket.list_prefixes(prefix).await?;
        Ok(names.iter().filter_map(|name| from_base64(name)).map(TopicId).collect())
    }

    /// Deletes `keys`, and then the topic's other objects.
    pub(crate) async fn delete_topic(
        &self,
        timeline: &Timeline,
        topic: TopicId,
        mut keys: Vec<String>,
    ) -> Result<(), BucketError> {
        while !keys.is_empty() {
            self.remote.delete_objects(&keys).await?;
            let remaining = self.list_unprotected(timeline, topic).await?;
            if remaining == keys {
                return Err(self
                    .remote
                    .failed_check(format!("deleted chunks of topic {topic} are still listed")));
            }
            keys = remaining;
        }
        tracing::info!(topic_id = %topic, "deleted the chunks of a deleted topic");
        Ok(())
    }

    /// Lists some objects of a deleted topic, and returns their sorted keys. Returns no keys if a restore may need the topic.
    pub(super) async fn list_unprotected(
        &self,
        timeline: &Timeline,
        topic_id: TopicId,
    ) -> Result<Vec<String>, BucketError> {
        let first = Key { topic_id, partition: PartitionIndex(0) };
        let written_max = match self.remote.protection() {
            Protected::Nothing => Timestamp(i64::MAX),
            Protected::PointsFrom(point) if !point.partitions.contains_key(&first) => {
                point.time.plus_ms(-point.margin_ms)
            }
            _ => return Ok(Vec::new()),
        };
        let (chunks, compacted_copies) =
            (timeline.topic_prefix(topic_id), format!("{}{topic_id}/", timeline.compacted_copies_prefix()));
        let mut objects = self.list_written(&chunks, chunk_written).await?;
        objects.extend(self.list_written(&compacted_copies, compacted_copy_written).await?);
        if objects.iter().any(|(_, written)| *written > written_max) {
            return Ok(Vec::new());
        }
        objects.sort_unstable();
        Ok(objects.into_iter().map(|(key, _)| key).collect())
    }

    /// Lists the keys of the form `<prefix><partition>/<name>`. Returns each key with its time, which is `written(name)`.
    async fn list_written(
        &self,
        prefix: &str,
        written: fn(&str) -> Option<Timestamp>,
    ) -> Result<Vec<(String, Timestamp)>, BucketError> {
        let objects = self.remote.bucket.list(prefix, None, OBJECTS_MAX).await?;
        let parse = |object: &Object| {
            let (partition, name) = object.name.split_once('/')?;
            let is_index = partition.parse::<u32>().is_ok_and(|index| index.to_string() == partition);
            written(name).filter(|_| is_index).map(|time| (format!("{prefix}{}", object.name), time))
        };
        Ok(objects.iter().filter_map(parse).collect())
    }
}

fn chunk_written(name: &str) -> Option<Timestamp> {
    Chunk::parse(name, 0).map(|chunk| chunk.written)
}

fn compacted_copy_written(name: &str) -> Option<Timestamp> {
    CopyObject::parse(name).map(|object| object.id)
}

/// Returns an image with all records that were committed before this call.
async fn newer_image(quorum: &QuorumHandle, timeline: &Timeline) -> Result<Arc<MetadataImage>, ErrorCode> {
    let request = RecordTimeline { proposed: timeline.clone() };
    quorum.submit_for_image(request).await.map_err(|rejection| rejection.code)
}
