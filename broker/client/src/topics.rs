//! A cache of partition leaders, for producers and consumers.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use milena_protocol::{NodeId, PartitionIndex};
use milena_sync::Mutex;
use tokio::time::Instant;

use crate::{Admin, ClientError};

/// Cached metadata is refreshed after this time, because the topic may have new partitions.
const AGE_MAX: Duration = Duration::from_secs(300);

/// The leader of each partition of a topic, by index. `None` means that the partition has no leader.
pub(crate) type Leaders = Arc<Vec<Option<NodeId>>>;

#[derive(Debug)]
pub(crate) struct LeaderCache {
    admin: Arc<Admin>,
    entries: Mutex<HashMap<String, (Instant, Leaders)>>,
}

impl LeaderCache {
    pub(crate) fn new(admin: Arc<Admin>) -> Self {
        Self { admin, entries: Mutex::default() }
    }

    /// Returns the leaders of `topic`. Creates the topic if the broker has auto-creation enabled.
    pub(crate) async fn leaders(&self, topic: &str) -> Result<Leaders, ClientError> {
        let cached = self.entries.lock().get(topic).filter(|(since, _)| since.elapsed() < AGE_MAX).cloned();
        if let Some((_, leaders)) = cached {
            return Ok(leaders);
        }
        let leaders = Arc::new(self.admin.leaders(topic).await?);
        self.entries.lock().insert(topic.to_owned(), (Instant::now(), leaders.clone()));
        Ok(leaders)
    }

    /// Returns the leader of one partition, if it has one.
    pub(crate) async fn leader(
        &self,
        topic: &str,
        partition: PartitionIndex,
    ) -> Result<Option<NodeId>, ClientError> {
        let leaders = self.leaders(topic).await?;
        let index = usize::try_from(partition.0).ok();
        Ok(index.and_then(|index| leaders.get(index).copied()).flatten())
    }

    /// Drops the cached leaders of `topic`, so that the next lookup fetches them again.
    pub(crate) fn invalidate(&self, topic: &str) {
        self.entries.lock().remove(topic);
    }
}
