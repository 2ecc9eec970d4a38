//! After the cluster has replaced its timeline, each leader copies the chunks of its remote part from a predecessor.
//!
//! The predecessor can also have chunks from after a rollback's copy, whose epochs the cluster now uses again. So only the epochs that
//! begin below the local start count. That bound holds only until the log is offloaded further, so the step runs once for each
//! partition, and no replica lists its chunks before.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::try_join_all;
use milena_bucket::BucketError;
use milena_core::fetcher::Key;
use milena_core::metadata::MetadataImage;
use milena_core::metadata::history::MetadataHistory;
use milena_core::remote::{Catalog, Chunk, Timeline};

use super::RemoteStorage;
use super::catalogs::Entry;
use crate::quorum::QuorumHandle;
use crate::replica::partition::{Partition, TierState};

/// Limit for the predecessors that are listed.
const PREDECESSORS_MAX: usize = 8;
/// Limit for the concurrent copies of one partition.
const COPIES_MAX: usize = 8;

impl RemoteStorage {
    pub(super) fn has_predecessors(&self) -> bool {
        self.quorum.get().is_some_and(|quorum| !Timeline::predecessors(&quorum.committed()).is_empty())
    }

    /// Succeeds once the partition needs no predecessor. On a follower, fails until the leader has copied the chunks.
    pub(super) async fn continue_predecessors(
        &self,
        entry: &Entry,
        partition: &Partition,
    ) -> Result<(), BucketError> {
        let (own, key) = (self.timeline()?, partition.key());
        let image = self.quorum.get().map(QuorumHandle::committed).unwrap_or_default();
        if !self.has_predecessors() || self.has_object(&own.continued_key(key)).await? {
            return Ok(());
        }
        if !entry.is_leader {
            return Err(BucketError::Rejected(
                "the leader has not copied the chunks to the new timeline yet".to_owned(),
            ));
        }
        let (remote, mut history) = (TierState::of(partition).remote, partition.history());
        let later = history.epochs.iter().map(|(_, start)| *start).filter(|start| *start >= remote.end);
        history.end = later.fold(history.end.max(remote.end), Ord::min);
        history.epochs.retain(|(_, start)| *start < remote.end);
        let sources =
            if remote.is_empty() { BTreeMap::new() } else { self.usable_chunks(&own, key, &image).await? };
        // The chunks of another history only fill gaps. It can have replaced chunks from before the copy.
        let metadata = MetadataHistory::of(&image);
        let is_other =
            |chunk: &Chunk| chunk.position_in(&sources[chunk]).is_some_and(|it| !metadata.contains(it));
        let (mut others, same): (Vec<_>, Vec<_>) = sources.keys().copied().partition(is_other);
        let same = Catalog::new(same, &history);
        others.retain(|it| same.covered_end(it.base.max(remote.start)) < it.end.min(remote.end));
        let mut spans = Catalog::new([same.chunks(), &others].concat(), &history).spans().to_vec();
        spans.retain(|span| span.end > remote.start && sources[&span.chunk] != own);
        for group in spans.chunks(COPIES_MAX) {
            let copy =
                |chunk| self.bucket.copy(&sources[chunk].chunk_key(key, chunk), &own.chunk_key(key, chunk));
            let copies: Vec<_> = group.iter().map(|span| copy(&span.chunk)).collect();
            try_join_all(copies).await?;
        }
        self.verify_start(&own).await?;
        self.bucket.put(&own.continued_key(key), vec![Bytes::new()]).await
    }

    /// Returns each chunk with its newest timeline. Once the partition may have been offloaded in a timeline, an older one counts
    /// only if its witnesses show that the cluster was not rolled back.
    async fn usable_chunks(
        &self,
        own: &Timeline,
        key: Key,
        image: &MetadataImage,
    ) -> Result<BTreeMap<Chunk, Timeline>, BucketError> {
        let mut listings = Vec::new();
        for timeline in
            [own.clone()].into_iter().chain(Timeline::predecessors(image).into_iter().take(PREDECESSORS_MAX))
        {
            let chunks = self.list_stored_chunks(&timeline, key, None).await?.into_iter();
            listings.push((chunks.filter(Chunk::is_complete).collect::<BTreeSet<_>>(), timeline));
        }
        let (history, mut usable, mut is_offloaded) = (MetadataHistory::of(image), BTreeMap::new(), false);
        for (index, (chunks, timeline)) in listings.iter().enumerate() {
            if is_offloaded {
                let witnesses = self.stored_witnesses(timeline).await?;
                if witnesses.is_empty() || !witnesses.iter().all(|it| history.contains(*it)) {
                    continue;
                }
            }
            chunks.iter().for_each(|chunk| _ = usable.entry(*chunk).or_insert_with(|| timeline.clone()));
            let is_copied = |chunk| listings[index + 1..].iter().any(|(older, _)| older.contains(chunk));
            is_offloaded = is_offloaded
                || !chunks.iter().all(is_copied)
                || self.has_object(&timeline.continued_key(key)).await?
                || !self.has_object(&timeline.start_key()).await?;
        }
        Ok(usable)
    }

    pub(super) async fn has_object(&self, key: &str) -> Result<bool, BucketError> {
        match self.bucket.get(key, None).await {
            Err(BucketError::NotFound) => Ok(false),
            result => result.map(|_| true),
        }
    }
}
