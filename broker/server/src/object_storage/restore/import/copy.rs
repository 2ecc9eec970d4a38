//! Finds the restored offsets that the new timeline lacks, and stores them.
//!
//! The import stores no progress. It derives the missing offsets from listings, so any node can continue after a restart.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::future::try_join;
use milena_backup::Backup;
use milena_backup::source::{
    Extent, LISTS_MAX, PARTITIONS_MAX, concurrently, is_damage, list_chunks, read_object, retried,
};
use milena_bucket::BucketError;
use milena_core::fetcher::Key;
use milena_core::remote::{Catalog, Chunk};
use milena_protocol::{NodeId, Offset};

use super::{Importer, merge};

/// Limit for the chunks that are copied concurrently. A copy from another URL keeps the whole chunk in memory.
const COPIES_MAX: usize = 8;

/// The state of one partition's import.
#[derive(Default)]
pub(super) struct Status<'a> {
    /// The chunks with restored offsets. Each is in the new timeline, or is inherited from the source.
    pub(super) chunks: Vec<Chunk>,
    /// The restored offsets that are in none of `chunks`. The import must build new chunks for them.
    pub(super) gaps: Vec<Extent>,
    /// The inherited chunks that are not copied to the new timeline yet.
    uncopied: Vec<(Key, Chunk, &'a Backup)>,
}

impl Importer {
    /// Lists a partition's chunks to find what the import still has to do. Ignores the offsets below `start`.
    pub(super) async fn status(&self, key: Key, start: Offset) -> Result<Status<'_>, BucketError> {
        let cut = self.source.remote_cut(key).filter(|cut| start.max(cut.log_start) < cut.restored_end());
        let Some(cut) = cut else { return Ok(Status::default()) };
        let prefix = self.own.timeline.partition_prefix(key);
        let (own, inherited) =
            try_join(list_chunks(&self.own.bucket, &prefix), self.source.inherited(key)).await?;
        let stored: BTreeSet<Chunk> = own.iter().copied().collect();
        let all = merge(own, inherited.iter().map(|it| it.0).collect());
        let catalog = Catalog::new(all, &cut.history(self.source.plan().epoch));
        let start = start.max(cut.log_start);
        let used: BTreeSet<Chunk> =
            catalog.spans().iter().filter(|span| span.end > start).map(|span| span.chunk).collect();
        let uncopied =
            inherited.into_iter().filter(|(chunk, _)| used.contains(chunk) && !stored.contains(chunk));
        let uncopied = uncopied.map(|(chunk, backup)| (key, chunk, backup)).collect();
        Ok(Status {
            chunks: used.into_iter().collect(),
            gaps: gaps(&catalog, key, start..cut.restored_end()),
            uncopied,
        })
    }

    /// Returns a key that sorts partitions in the order in which the source's journals store their batches.
    pub(super) fn journal_order(&self, key: Key) -> (Option<NodeId>, Key) {
        (self.source.remote_cut(key).map(|cut| cut.journal.node), key)
    }

    /// Imports each partition from its offset in `starts`. Returns true if nothing was missing. Returns false if it had to store
    /// objects, and the caller must then call again to verify them. A damaged object fails the call, but only after the other
    /// partitions are imported.
    pub(super) async fn store_missing(&self, mut starts: Vec<(Key, Offset)>) -> Result<bool, BucketError> {
        starts.sort_by_cached_key(|(key, _)| self.journal_order(*key));
        let (mut is_complete, mut damage) = (true, None);
        for group in starts.chunks(PARTITIONS_MAX) {
            let Status { mut gaps, mut uncopied, .. } = Status::default();
            let mut statuses =
                concurrently(LISTS_MAX, group.iter().map(|&(key, start)| self.status(key, start)));
            while let Some(status) = statuses.next().await.transpose()? {
                gaps.extend(status.gaps);
                uncopied.extend(status.uncopied);
            }
            is_complete &= gaps.is_empty() && uncopied.is_empty();
            self.rebuild(&gaps, |_, result| damage = result.err().or(damage.take())).await?;
            for group in uncopied.chunks(PARTITIONS_MAX) {
                let mut copies = concurrently(
                    COPIES_MAX,
                    group.iter().map(|&(key, chunk, from)| self.copy(key, chunk, from)),
                );
                while let Some(result) = copies.next().await {
                    match result {
                        Err(error) if is_damage(&error) => damage = Some(error),
                        result => result?,
                    }
                }
            }
        }
        damage.map_or(Ok(is_complete), Err)
    }

    /// Copies an inherited chunk to the new timeline. It is not an error if the chunk no longer exists, because the source's
    /// leader deletes replaced chunks until it sees the pin. The import's next listing then finds the replacement, or reports the
    /// missing offsets.
    pub(super) async fn copy(&self, key: Key, chunk: Chunk, holder: &Backup) -> Result<(), BucketError> {
        let copied = self.copy_object(key, chunk, holder).await;
        let prefix = holder.timeline.partition_prefix(key);
        if copied.as_ref().is_err_and(is_damage)
            && !list_chunks(&holder.bucket, &prefix).await?.contains(&chunk)
        {
            return Ok(());
        }
        copied
    }

    async fn copy_object(&self, key: Key, chunk: Chunk, holder: &Backup) -> Result<(), BucketError> {
        let (from, to) = (holder.timeline.chunk_key(key, &chunk), self.own.timeline.chunk_key(key, &chunk));
        if Arc::ptr_eq(&holder.bucket, &self.own.bucket) {
            return retried(|| self.own.bucket.copy(&from, &to)).await;
        }
        let object = read_object(&holder.bucket, &from, 0..chunk.size_bytes).await?;
        retried(|| self.own.bucket.put(&to, vec![object.clone()])).await
    }
}

fn gaps(catalog: &Catalog, key: Key, offsets: Range<Offset>) -> Vec<Extent> {
    let (mut gaps, mut start) = (Vec::new(), offsets.start);
    for (base, end) in
        catalog.spans().iter().map(|span| (span.base, span.end)).chain([(offsets.end, offsets.end)])
    {
        if start < base {
            gaps.push(Extent { key, offsets: start..base });
        }
        start = start.max(end);
    }
    gaps
}
