//! Lists the topics in the bucket. The active controller also deletes the chunks of deleted topics.
//!
//! A topic that is missing from an old image may be a new one. So the controller commits a record after the listing, and checks
//! an image that has this record. Topic ids are never reused. An object whose key is not that of a chunk is never deleted.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::try_join_all;
use milena_core::controller::RecordTimeline;
use milena_core::fetcher::Key;
use milena_core::metadata::MetadataImage;
use milena_core::remote::{Chunk, Timeline};
use milena_protocol::ids::from_base64;
use milena_protocol::{ErrorCode, PartitionIndex, TopicId};

use super::{Remote, TaskError};
use crate::bucket::{BucketError, Object};
use crate::quorum::QuorumHandle;

/// Limit for the concurrent DELETE requests of one job or pass.
pub(super) const DELETES_MAX: usize = 8;
/// Limit for the objects in one listing of a deleted topic.
const OBJECTS_MAX: usize = 10_000;
/// The time between two passes, in task intervals.
const PASS_INTERVALS: u32 = 10;

impl Remote {
    /// Runs until the future is dropped.
    pub(super) async fn watch_topics(&self, quorum: &QuorumHandle) {
        loop {
            if let Err(error) = self.collect_topics(quorum).await {
                tracing::warn!(%error, "cannot list or delete topics in object storage; retrying");
            }
            tokio::time::sleep(self.intervals(PASS_INTERVALS)).await;
        }
    }

    async fn collect_topics(&self, quorum: &QuorumHandle) -> Result<(), TaskError> {
        let timeline = self.timeline()?;
        let names = self.bucket.list_prefixes(&timeline.chunks_prefix()).await?;
        self.verify_start(&timeline).await?;
        let topics: BTreeSet<_> = names.iter().filter_map(|name| from_base64(name)).map(TopicId).collect();
        self.stored_topics.store(Arc::new(topics.clone()));
        if !quorum.leader().borrow().is_local {
            return Ok(());
        }
        for topic in topics {
            if quorum.committed().topic_by_id(topic).is_some() {
                continue;
            }
            let keys = self.list_topic(&timeline, topic).await?;
            if !keys.is_empty() && newer_image(quorum, &timeline).await?.topic_by_id(topic).is_none() {
                self.delete_topic(&timeline, topic, keys).await?;
            }
        }
        Ok(())
    }

    /// Deletes `keys`, and then the topic's other chunks.
    pub(super) async fn delete_topic(
        &self,
        timeline: &Timeline,
        topic: TopicId,
        mut keys: Vec<String>,
    ) -> Result<(), BucketError> {
        while !keys.is_empty() {
            for group in keys.chunks(DELETES_MAX) {
                let deletes: Vec<_> = group.iter().map(|key| self.bucket.delete(key)).collect();
                try_join_all(deletes).await?;
            }
            let remaining = self.list_topic(timeline, topic).await?;
            if remaining == keys {
                return Err(self.failed_check(format!("deleted chunks of topic {topic} are still listed")));
            }
            keys = remaining;
        }
        tracing::info!(topic_id = %topic, "deleted the chunks of a deleted topic");
        Ok(())
    }

    /// Returns the sorted keys of up to [`OBJECTS_MAX`] chunks.
    async fn list_topic(&self, timeline: &Timeline, topic_id: TopicId) -> Result<Vec<String>, BucketError> {
        let prefix = timeline.topic_prefix(topic_id);
        let objects = self.bucket.list(&prefix, None, OBJECTS_MAX).await?;
        let chunk_key = |object: &Object| {
            let (index, name) = object.name.split_once('/')?;
            let key = Key { topic_id, partition: PartitionIndex(index.parse().ok()?) };
            let key = timeline.chunk_key(key, &Chunk::parse(name, object.size_bytes)?);
            (key.strip_prefix(&prefix) == Some(object.name.as_str())).then_some(key)
        };
        let mut keys: Vec<_> = objects.iter().filter_map(chunk_key).collect();
        keys.sort_unstable();
        Ok(keys)
    }
}

/// Returns an image with all records that were committed before this call.
async fn newer_image(quorum: &QuorumHandle, timeline: &Timeline) -> Result<Arc<MetadataImage>, ErrorCode> {
    let request = RecordTimeline { proposed: timeline.clone() };
    quorum.submit_for_image(request).await.map_err(|rejection| rejection.code)
}
