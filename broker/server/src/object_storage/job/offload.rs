//! Deletes the local segments whose records are in the bucket.
//!
//! A segment can be the last good copy of a damaged chunk, so a replica reads its chunks first. A follower leaves that to the leader:
//! it reads only those whose segments the leader keeps longer, or may never have had.

use std::sync::Arc;
use std::time::Duration;

use milena_core::remote::{Catalog, Chunk};
use milena_protocol::Offset;
use milena_protocol::messages::list_offsets::{EARLIEST_LOCAL, ListOffsetsRequest};
use tokio::time::{Instant, timeout};

use super::{Job, Outcome};
use crate::object_storage::TaskError;
use crate::object_storage::stored::StoredChunk;
use crate::replica::partition::{Partition, RemotePart, TierState};

/// Limit for the chunks that one step reads, so that a backlog does not delay the uploads.
const CHECKS_MAX: usize = 8;
/// The task intervals for which a follower waits for its leader.
const WAIT_INTERVALS: u32 = 2;

/// The progress of the reads.
#[derive(Default)]
pub(super) struct Checks {
    /// A replica has read the chunks below this offset.
    end: Offset,
    /// The leader's local start at the first request. A new replica skips the records in the bucket without reading them.
    leader_start: Option<Offset>,
    /// The end of the segments that wait for the leader, and the start of that wait.
    waiting: Option<(Offset, Instant)>,
}

impl Job {
    pub(super) async fn offload(&mut self, partition: &Arc<Partition>) -> Result<Outcome, TaskError> {
        let state = TierState::of(partition);
        if !state.copies && state.remote.is_empty() {
            return Ok(Outcome::Done);
        }
        let Some(due_end) = self.blocking(partition, |it| RemotePart(it).plan_offload()).await? else {
            return Ok(Outcome::Done);
        };
        let awaits_upload =
            self.entry.is_leader && self.uploaded_end(partition) == partition.local_start_offset();
        if awaits_upload || !self.has_timeline() || !self.tail_listings.is_due() {
            return Ok(Outcome::Done);
        }
        let (chunks, epoch) = (self.remote.list_tail(&self.entry, partition).await?, self.entry.epoch);
        let compacted_copies = Arc::new(self.remote.compacted_copies_if_any(partition.key()).await?);
        let (listed, cached) = (compacted_copies.clone(), self.entry.catalog(partition));
        let due_end =
            self.entry.first_damaged(partition.local_start_offset()).map_or(due_end, |it| it.min(due_end));
        let (due_end, is_checking) = self.checked_end(partition, &chunks, due_end).await?;
        // Build the catalog inside the blocking call, so that it uses the newest history. A follower may have truncated its log
        // since the listing. Its records could then differ from the chunks, and must not be offloaded.
        let offload = move |partition: &Partition| {
            let (catalog, start) =
                (Catalog::new(chunks, &partition.history()), partition.local_start_offset());
            let limit =
                listed.superseded(&catalog, start).first().map_or(due_end, |span| span.base.max(start));
            let deleted =
                RemotePart(partition).offload(due_end.min(limit).min(catalog.covered_end(start)), epoch)?;
            cached.map_or(Ok(()), |it| RemotePart(partition).store_timestamp(&it, epoch)).map(|()| deleted)
        };
        let deleted = self.blocking(partition, offload).await?;
        let renewed = self.renew_superseded(partition, &compacted_copies).await?;
        let outcome = if is_checking { Outcome::More } else { renewed };
        if deleted > 0 || outcome == Outcome::More {
            self.tail_listings.reset(Duration::ZERO);
        } else {
            self.tail_listings.advance();
        }
        Ok(outcome)
    }

    /// Returns the part of `due_end` whose chunks are intact, and true if the next step can read more.
    async fn checked_end(
        &mut self,
        partition: &Arc<Partition>,
        chunks: &[Chunk],
        due_end: Offset,
    ) -> Result<(Offset, bool), TaskError> {
        // The chunks of a restore are listed before they are copied, and its source keeps them.
        let imported_end = self.remote.imported_cut(partition.key(), |cut| cut.end).await?;
        let (catalog, start) =
            (Catalog::new(chunks.to_vec(), &partition.history()), partition.local_start_offset());
        let mut end = due_end.min(catalog.covered_end(start));
        self.checks.end = self.checks.end.max(start).max(imported_end.unwrap_or_default());
        if self.checks.end < end
            && let Some(offloaded) = self.leader_local_start(partition).await
            && *self.checks.leader_start.get_or_insert(offloaded) <= self.checks.end
        {
            self.checks.end = self.checks.end.max(offloaded);
            self.checks.waiting.take_if(|(awaited, _)| *awaited <= self.checks.end);
            let (awaited, since) = *self.checks.waiting.get_or_insert((end, Instant::now()));
            let is_overdue = since.elapsed() >= self.remote.intervals(WAIT_INTERVALS);
            end = end.min(if is_overdue { awaited } else { self.checks.end });
        }
        for _ in 0..CHECKS_MAX {
            let Some(span) = catalog.span_at(self.checks.end).filter(|_| self.checks.end < end) else {
                return Ok((due_end.min(self.checks.end), false));
            };
            let _permit = self.resources.uploads.acquire().await;
            let chunk = StoredChunk::of(&self.remote.timeline()?, partition.key(), &span);
            if !self.remote.check_chunk(partition, &chunk).await? {
                let (partition, object) = (partition.name(), chunk.object);
                tracing::warn!(%partition, object, "a chunk is damaged; keeping its segment; if the leader does not replace the chunk, make this replica the leader");
                return Ok((due_end.min(self.checks.end), false));
            }
            self.checks.end = span.end;
        }
        Ok((due_end.min(self.checks.end), true))
    }

    /// Returns `None` on the leader, or if it does not respond.
    async fn leader_local_start(&self, partition: &Partition) -> Option<Offset> {
        let (channel, quorum) = (self.remote.brokers.get()?, self.remote.quorum.get()?);
        let leader =
            quorum.committed().partition_by_id(partition.id()).filter(|_| !self.entry.is_leader)?.leader;
        let queried = [(partition.topic(), partition.index(), self.entry.epoch)];
        let request = ListOffsetsRequest::of_replica(quorum.identity().node_id, queried, EARLIEST_LOCAL);
        let response = timeout(self.remote.interval, channel.send(leader, &request)).await.ok()?.ok()?;
        let found = response.topics.first()?.partitions.first()?;
        (found.error_code == 0).then_some(Offset(found.offset))
    }
}
