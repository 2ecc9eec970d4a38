//! After the cluster has replaced its timeline, each leader copies the chunks of its remote part from a predecessor.
//!
//! The predecessor can also have chunks from after a rollback's copy, whose epochs the cluster now uses again. So only the epochs that
//! begin below the local start count. That bound holds only until the log is offloaded further, so the step runs once for each
//! partition, and no replica lists its chunks before.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::future::try_join_all;
use milena_bucket::BucketError;
use milena_core::fetcher::Key;
use milena_core::remote::{Catalog, Chunk, Timeline};

use super::RemoteStorage;
use super::catalogs::Entry;
use crate::replica::partition::{Partition, TierState};

/// Limit for the predecessors that are listed.
const PREDECESSORS_MAX: usize = 8;
/// Limit for the concurrent copies of one partition.
const COPIES_MAX: usize = 8;

impl RemoteStorage {
    /// Succeeds once the partition needs no predecessor. On a follower, fails until the leader has copied the chunks.
    pub(super) async fn continue_predecessors(
        &self,
        entry: &Entry,
        partition: &Partition,
    ) -> Result<(), BucketError> {
        let (own, key) = (self.timeline()?, partition.key());
        let predecessors =
            self.quorum.get().map(|it| Timeline::predecessors(&it.committed())).unwrap_or_default();
        if predecessors.is_empty() || self.has_object(&own.continued_key(key)).await? {
            return Ok(());
        }
        if !entry.is_leader {
            return Err(BucketError::Unreachable(
                "the leader has not copied the chunks to the new timeline yet".to_owned(),
            ));
        }
        let (remote, mut history) = (TierState::of(partition).remote, partition.history());
        let later = history.epochs.iter().map(|(_, start)| *start).filter(|start| *start >= remote.end);
        history.end = later.fold(history.end.max(remote.end), Ord::min);
        history.epochs.retain(|(_, start)| *start < remote.end);
        let mut listings = Vec::new();
        for timeline in [&own]
            .into_iter()
            .chain(predecessors.iter().take(PREDECESSORS_MAX))
            .filter(|_| !remote.is_empty())
        {
            listings
                .push((timeline, BTreeSet::from_iter(self.list_stored_chunks(timeline, key, None).await?)));
        }
        if let Some((source, chunks)) = self.newest_complete(key, &listings).await? {
            let mut spans = Catalog::new(chunks.iter().copied().collect(), &history).spans().to_vec();
            spans.retain(|span| span.end > remote.start && !listings[0].1.contains(&span.chunk));
            for group in spans.chunks(COPIES_MAX) {
                let copy =
                    |chunk| self.bucket.copy(&source.chunk_key(key, chunk), &own.chunk_key(key, chunk));
                let copies: Vec<_> = group.iter().map(|span| copy(&span.chunk)).collect();
                try_join_all(copies).await?;
            }
        }
        self.verify_start(&own).await?;
        self.bucket.put(&own.continued_key(key), vec![Bytes::new()]).await
    }

    /// Returns the newest timeline in which the partition may have been offloaded. The chunks of older ones are not safe to use.
    async fn newest_complete<'a>(
        &self,
        key: Key,
        listings: &'a [Listing<'a>],
    ) -> Result<Option<&'a Listing<'a>>, BucketError> {
        for (index, listing @ (timeline, chunks)) in listings.iter().enumerate() {
            let is_copied = |chunk| listings[index + 1..].iter().any(|(_, older)| older.contains(chunk));
            if !chunks.iter().all(is_copied)
                || self.has_object(&timeline.continued_key(key)).await?
                || !self.has_object(&timeline.start_key()).await?
            {
                return Ok(Some(listing));
            }
        }
        Ok(None)
    }

    pub(super) async fn has_object(&self, key: &str) -> Result<bool, BucketError> {
        match self.bucket.get(key, None).await {
            Err(BucketError::NotFound) => Ok(false),
            result => result.map(|_| true),
        }
    }
}

type Listing<'a> = (&'a Timeline, BTreeSet<Chunk>);
