//! Reads the other copies of a log: replicas with ReadReplica, and the bucket.
//!
//! Fetch cannot do this. A follower serves it only to a client that may read the topic, and it does not say where damage ends.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use futures::future::join_all;
use milena_core::metadata::PartitionImage;
use milena_protocol::{ErrorCode, LeaderEpoch, Message, NodeId, Offset, PartitionIndex, Uuid};
use tokio::sync::OnceCell;
use tokio::time::timeout;

use super::Repairs;
use super::plan::{Source, Sources};
use crate::object_storage::stored::StoredChunks;
use crate::replica::partition::{Copied, Partition};

/// Limit for the leader epochs in a request.
const EPOCHS_MAX: usize = 1_000;
/// A replica that takes longer for a request without batches is left out of the attempt.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, PartialEq, Message)]
#[message(key = 20003, response = ReadReplicaResponse, versions = "0")]
pub(crate) struct ReadReplicaRequest {
    pub(crate) topic_id: Uuid,
    pub(crate) partition: PartitionIndex,
    pub(crate) start: Offset,
    pub(crate) end: Offset,
    pub(crate) epoch_ends: Vec<EpochEnd>,
}

#[derive(Debug, Clone, PartialEq, Message)]
pub(crate) struct EpochEnd {
    pub(crate) epoch: i32,
    pub(crate) end: Offset,
}

/// The fields of [`Copied`].
#[derive(Debug, Clone, PartialEq, Message)]
#[message(versions = "0")]
pub(crate) struct ReadReplicaResponse {
    pub(crate) error_code: i16,
    #[field(nullable, default = null)]
    pub(crate) batches: Option<Bytes>,
    pub(crate) end: Offset,
    pub(crate) is_intact: bool,
    pub(crate) is_cleaning: bool,
    pub(crate) cleaned_to: Offset,
}

/// The sources of one attempt.
pub(super) struct Copies<'a> {
    repairs: &'a Repairs,
    partition: &'a Arc<Partition>,
    assigned: Option<PartitionImage>,
    stored: OnceCell<StoredChunks>,
    probes: OnceCell<BTreeMap<NodeId, anyhow::Result<bool>>>,
}

impl<'a> Copies<'a> {
    pub(super) fn new(repairs: &'a Repairs, partition: &'a Arc<Partition>) -> Self {
        Self {
            repairs,
            partition,
            assigned: repairs.partitions.assignment(partition),
            stored: OnceCell::new(),
            probes: OnceCell::new(),
        }
    }

    /// Returns true if another in-sync replica knows of no damage.
    pub(super) async fn has_intact_follower(&self) -> bool {
        let probes = self.probes().await;
        self.assigned
            .iter()
            .flat_map(|it| it.isr.iter())
            .any(|node| matches!(probes.get(node), Some(Ok(true))))
    }

    /// Returns for each other replica whether it is intact, or why it does not respond.
    async fn probes(&self) -> &BTreeMap<NodeId, anyhow::Result<bool>> {
        let probe = |node| async move {
            let read = async {
                timeout(PROBE_TIMEOUT, self.read_replica(node, Offset(i64::MAX - 1)..Offset(i64::MAX)))
                    .await?
            };
            (node, read.await.map(|it| it.is_intact))
        };
        self.probes
            .get_or_init(|| async {
                join_all(self.replicas().into_iter().map(probe)).await.into_iter().collect()
            })
            .await
    }

    fn replicas(&self) -> Vec<NodeId> {
        let Some(assigned) = &self.assigned else { return Vec::new() };
        let mut nodes: Vec<_> = assigned
            .replicas
            .iter()
            .copied()
            .filter(|it| *it != self.repairs.quorum.identity().node_id)
            .collect();
        nodes.sort_by_key(|it| (*it != assigned.leader, !assigned.isr.contains(it)));
        nodes
    }

    async fn read_replica(
        &self,
        node: NodeId,
        Range { start, end }: Range<Offset>,
    ) -> anyhow::Result<Copied> {
        let (topic_id, partition) = self.partition.id();
        let epoch_ends = epoch_ends(self.partition, start)
            .into_iter()
            .map(|(epoch, end)| EpochEnd { epoch: epoch.0, end })
            .collect();
        let request = ReadReplicaRequest { topic_id: topic_id.0, partition, start, end, epoch_ends };
        let it = self.repairs.channel.send(node, &request).await?;
        ensure!(it.error_code == ErrorCode::None.code(), ErrorCode::from(it.error_code));
        ensure!(start < it.end && it.end <= end, "the response has other offsets");
        Ok(Copied {
            batches: it.batches,
            end: it.end,
            is_intact: it.is_intact,
            cleaned_to: (!it.is_cleaning).then_some(it.cleaned_to),
        })
    }
}

impl Sources for Copies<'_> {
    fn all(&self) -> Vec<Source> {
        let bucket = self.repairs.remote.iter().flat_map(|_| [Source::CompactedCopy, Source::Chunks]);
        self.replicas().into_iter().map(Source::Replica).chain(bucket).collect()
    }

    async fn read(&self, source: Source, offsets: Range<Offset>) -> anyhow::Result<Copied> {
        if let Source::Replica(node) = source {
            if let Some(Err(error)) = self.probes().await.get(&node) {
                anyhow::bail!("read the replica on broker {node}: {error}");
            }
            return self
                .read_replica(node, offsets)
                .await
                .with_context(|| format!("read the replica on broker {node}"));
        }
        let remote = self.repairs.remote.as_ref().context("the broker has no bucket")?;
        let stored = self
            .stored
            .get_or_try_init(|| remote.stored_chunks(self.partition))
            .await
            .context("list the bucket")?;
        stored.copy(source == Source::CompactedCopy, offsets).await.context("read the bucket")
    }

    fn is_in_sync(&self) -> bool {
        self.assigned.as_ref().is_some_and(|it| it.isr.contains(&self.repairs.quorum.identity().node_id))
    }
}

/// Returns the first leader epochs that end after `offset`, with their ends.
pub(crate) fn epoch_ends(partition: &Partition, offset: Offset) -> Vec<(LeaderEpoch, Offset)> {
    let log = partition.log();
    log.epochs()
        .iter()
        .map(|it| log.end_of_epoch(it.epoch))
        .filter(|(_, end)| *end > offset)
        .take(EPOCHS_MAX)
        .collect()
}
