//! Chooses the offset at which a follower continues after OFFSET_MOVED_TO_TIERED_STORAGE (KIP-405, KIP-1023).
//!
//! A chunk is valid if it matches the leader's history. The follower is too far behind to know that history, so it reads the
//! epochs from the footer of the leader's last chunk. Even if another broker wrote that chunk, its epochs match the leader's log,
//! because two logs that have the same epoch at one offset are equal below it.

use std::sync::Arc;

use milena_bucket::BucketError;
use milena_core::config::broker::tier::FOLLOWER_FETCH_LAST_TIERED_OFFSET_ENABLE;
use milena_core::remote::{Catalog, History};
use milena_protocol::{LeaderEpoch, Offset};
use milena_storage::log::{ProducersAt, Resume};

use crate::object_storage::RemoteStorage;
use crate::replica::partition::{Partition, TierState};

/// Limit for a follower's attempts to resume at the leader's local start, in one leader epoch. Later attempts resume after the
/// last chunk. Without this limit, the follower would never catch up if the leader offloads more during each attempt.
const RESUMES_AT_LOCAL_START_MAX: u32 = 2;

/// The leader's responses to ListOffsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LeaderTier {
    pub(crate) log_start: Offset,
    pub(crate) local_start: Offset,
    /// The last offset in the leader's chunks.
    pub(crate) last_tiered: Offset,
    /// The epoch of `last_tiered`.
    pub(crate) last_epoch: LeaderEpoch,
}

impl RemoteStorage {
    /// Returns true if an empty replica skips all records in the bucket, also those that the leader still has on its disk.
    pub(crate) fn starts_at_last_tiered(&self) -> bool {
        self.live.current().boolean(&FOLLOWER_FETCH_LAST_TIERED_OFFSET_ENABLE)
    }

    /// Estimates the bytes on the disk of `partition` that a new replica would skip.
    pub(crate) fn skipped_bytes(&self, partition: &Partition) -> u64 {
        let skips = TierState::of(partition).offloads && self.starts_at_last_tiered();
        let Some(end) = skips.then(|| Some(self.catalog(partition)?.spans().last()?.end)).flatten() else {
            return 0;
        };
        let start = partition.local_start_offset();
        let share = (end.0 - start.0) as f64 / (partition.log_end_offset().0 - start.0).max(1) as f64;
        (partition.size_bytes() as f64 * share.clamp(0.0, 1.0)) as u64
    }

    /// Chooses a chunk, and returns the state that the follower needs to restart its log at the chunk's end. After the restart,
    /// the follower has no earlier record on disk. So this fails if a record that it discards or skips is in no chunk.
    pub(crate) async fn find_resume(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        leader: LeaderTier,
    ) -> Result<Resume, BucketError> {
        let resumes = self.catalogs.entry(partition).begin_lookup(partition.log_end_offset());
        let (catalog, log_start) = self.catalog_of_leader(partition, leader).await?;
        let is_empty = partition.log_start_offset() == partition.log_end_offset();
        let prefers_last = resumes >= RESUMES_AT_LOCAL_START_MAX
            || (is_empty && self.starts_at_last_tiered() && TierState::of(partition).offloads);
        let takes_last = prefers_last && {
            let listed = self.compacted_copies_if_any(partition.key()).await?;
            listed.superseded(&catalog, leader.local_start).is_empty()
        };
        let from = if takes_last { leader.last_tiered + 1 } else { leader.local_start.max(log_start) };
        let chunk = catalog.resume_point(from).ok_or(BucketError::NotFound)?;
        let footer = self.footer(partition.key(), chunk).await?;
        let log_start = log_start.max(footer.info.log_start);
        if log_start > chunk.end {
            return Err(BucketError::NotFound);
        }
        let discarded = partition.local_start_offset()..partition.log_end_offset();
        let skipped = leader.local_start..chunk.end;
        for offsets in [discarded, skipped] {
            let end = catalog.covered_end(offsets.start.max(log_start));
            if end < offsets.end {
                return Err(self.failed_check(format!("no chunk has offset {end}")));
            }
        }
        let producers = ProducersAt { offset: chunk.end, entries: footer.info.producers.clone() };
        Ok(Resume { log_start, epochs: footer.info.epochs.clone(), producers })
    }

    /// Lists the chunks again, and returns their catalog for the leader's history. Also returns the leader's log start offset.
    async fn catalog_of_leader(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        leader: LeaderTier,
    ) -> Result<(Catalog, Offset), BucketError> {
        let chunks = self.refresh(partition).await?.chunks().to_vec();
        let last = *chunks
            .iter()
            .filter(|chunk| {
                chunk.epoch == leader.last_epoch && (chunk.base..chunk.end).contains(&leader.last_tiered)
            })
            .max_by_key(|chunk| chunk.end)
            .ok_or(BucketError::NotFound)?;
        let footer = self.footer(partition.key(), last).await?;
        let epochs = footer.info.epochs.iter().map(|start| (start.epoch, start.start_offset)).collect();
        let history = History { epochs, end: leader.last_tiered + 1 };
        Ok((Catalog::new(chunks, &history), leader.log_start.max(footer.info.log_start)))
    }
}
