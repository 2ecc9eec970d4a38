//! Offset lookups for the tools that print the partitions that respond, and report the others.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_client::admin::{FoundOffset, OffsetSpec, PerItem, TopicPartition};
use milena_client::{ClientError, Refused};
use tokio::time::{Instant, sleep};

use super::Cluster;
use crate::java;

/// How long a lookup waits for a new partition or leader. It is short, so that an offline partition hardly delays the others.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(100);

impl Cluster {
    /// Looks up an offset in each partition.
    pub(crate) async fn list_offsets(
        &self,
        partitions: impl IntoIterator<Item = TopicPartition>,
        spec: OffsetSpec,
    ) -> Result<PerItem<TopicPartition, FoundOffset>, ClientError> {
        let specs: BTreeMap<_, _> = partitions.into_iter().map(|partition| (partition, spec)).collect();
        let end = Instant::now() + LEADER_TIMEOUT;
        let may_pass =
            |result: &Result<FoundOffset, Refused>| result.as_ref().is_err_and(|it| it.code.retriable());
        loop {
            let found = self.retry(async || self.admin.list_offsets(&specs, false).await).await?;
            if Instant::now() >= end || !found.values().any(may_pass) {
                return Ok(found);
            }
            sleep(PAUSE).await;
        }
    }

    /// Like [`Cluster::list_offsets`], but prints an error for each failed partition, and leaves it out.
    pub(crate) async fn known_offsets(
        &self,
        partitions: impl IntoIterator<Item = TopicPartition>,
        spec: OffsetSpec,
    ) -> Result<BTreeMap<TopicPartition, i64>, ClientError> {
        let mut known = BTreeMap::new();
        for ((topic, index), found) in self.list_offsets(partitions, spec).await? {
            match found {
                Ok(found) => {
                    known.insert((topic, index), found.offset.0);
                }
                Err(rejection) => {
                    print_error!("cannot read an offset of {topic}-{index}: {}", java::message(&rejection));
                }
            }
        }
        Ok(known)
    }
}
