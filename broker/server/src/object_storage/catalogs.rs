//! Lists the chunks of each partition, and caches them for one leader epoch.
//!
//! The cache has the chunks of the newest full listing. Chunks that this broker uploads or lists later are added. The cache can
//! be stale, so a replica lists again before it deletes local segments. A listing never returns a partial result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::Shared;
use milena_bucket::{BucketError, Reply};
use milena_core::fetcher::Key;
use milena_core::remote::{CHUNKS_MAX, Catalog, Chunk, History, Timeline};
use milena_protocol::{LeaderEpoch, Offset};
use milena_sync::{Mutex, MutexGuard};
use tokio::sync::Semaphore;

use super::stored::DamagedChunk;
use super::{Backoff, RemoteStorage};
use crate::object_storage::backup::coverage::Baseline;
use crate::replica::partition::Partition;
use crate::runtime::task;

/// Limit for concurrent listings.
const LISTS_MAX: usize = 32;
/// A listing fails above this number of objects.
const OBJECTS_MAX: usize = 2 * CHUNKS_MAX;
/// The shortest and the longest pause between two calls of `run_refresh` for one partition.
const REFRESH_DELAY_MIN: Duration = Duration::from_secs(1);
const REFRESH_DELAY_MAX: Duration = Duration::from_secs(30);

/// The cached chunks of this broker's replicas, with at most one entry for each replica.
pub(super) struct Catalogs {
    entries: Mutex<BTreeMap<Key, Arc<Entry>>>,
    lists: Semaphore,
}

/// The cached chunks of one replica. A change of its leader epoch or role replaces the entry.
pub(super) struct Entry {
    partition: Weak<Partition>,
    pub(super) epoch: LeaderEpoch,
    pub(super) is_leader: bool,
    state: Mutex<State>,
    refreshes: Mutex<Refreshes>,
    /// `None` unless the replica is a leader with a backup.
    baseline: Mutex<Option<Baseline>>,
    /// Journals keep using this baseline briefly after a new compacted copy. Lock it before you lock any other field.
    previous_baseline: Mutex<Option<Baseline>>,
    /// By object key.
    pub(super) damaged: Mutex<BTreeMap<String, DamagedChunk>>,
    /// Alive while the remote part has a gap.
    pub(super) gap_error: Mutex<Weak<BucketError>>,
}

#[derive(Default)]
struct State {
    cached: Option<Cached>,
    /// The number of full listings that have begun. It is also the id of the newest one.
    begun: u64,
    ended: u64,
    /// The id of the full listing from which `cached` was built.
    cached_id: u64,
    /// The chunks that were added while a full listing was running. That listing may miss them.
    added: Vec<Chunk>,
}

struct Cached {
    catalog: Arc<Catalog>,
    history: History,
    /// The highest end offset of the chunks. Once the high watermark is past it, a further rise does not change the catalog.
    chunks_end: Offset,
}

/// The listings that reads of this partition have requested. At most one is running, and at most one is waiting.
struct Refreshes {
    newest: Option<Shared<Reply<()>>>,
    /// True until `newest` sends its request. Until then, further reads can wait for the same listing.
    is_waiting: bool,
    backoff: Backoff,
    /// The follower's log end offset at the last call of [`Entry::begin_lookup`].
    lookup_end: Option<Offset>,
    /// How often `lookup_end` has risen.
    resumes: u32,
}

impl RemoteStorage {
    /// Returns the cached catalog, or `None` if there has been no full listing in this leader epoch.
    pub(crate) fn catalog(&self, partition: &Partition) -> Option<Arc<Catalog>> {
        let entry = self.catalogs.entries.lock().get(&partition.key()).cloned();
        entry.filter(|entry| entry.is_for(partition))?.catalog(partition)
    }

    /// Returns one damaged object of each partition that this broker leads, and the error if it cannot be replaced.
    pub(crate) fn damaged_chunks(&self) -> Vec<(Arc<Partition>, String, Option<Arc<BucketError>>)> {
        let entries = self.catalogs.entries.lock();
        let damaged = entries.values().filter_map(|entry| {
            let chunk = entry
                .damaged
                .lock()
                .iter()
                .min_by_key(|it| it.1.error.is_some())
                .map(|it| (it.0.clone(), it.1.error.clone()));
            let (object, error) =
                chunk.or_else(|| Some(("a chunk".to_owned(), Some(entry.gap_error.lock().upgrade()?))))?;
            Some((entry.partition.upgrade().filter(|it| entry.is_leader && entry.is_for(it))?, object, error))
        });
        damaged.collect()
    }

    /// Lists all chunks, and returns the resulting catalog. It never reuses a listing that has already begun. Dropping the future
    /// does not cancel the listing.
    pub(crate) fn refresh(self: &Arc<Self>, partition: &Arc<Partition>) -> Reply<Arc<Catalog>> {
        let (entry, partition) = (self.catalogs.entry(partition), partition.clone());
        let listed = self.share_refresh(&entry, &partition);
        Box::pin(async move {
            listed.await?;
            entry.catalog(&partition).ok_or_else(cancelled)
        })
    }

    fn share_refresh(self: &Arc<Self>, entry: &Arc<Entry>, partition: &Arc<Partition>) -> Shared<Reply<()>> {
        let mut refreshes = entry.refreshes.lock();
        let previous = match refreshes.newest.clone() {
            Some(waiting) if refreshes.is_waiting => return waiting,
            previous => previous,
        };
        refreshes.is_waiting = true;
        refreshes.backoff.reset_if_unused();
        let (remote, entry, partition) = (self.clone(), entry.clone(), partition.clone());
        let spawned = task::spawn(async move {
            if let Some(previous) = previous {
                // The callers that requested the previous listing handle its error.
                previous.await.ok();
            }
            remote.run_refresh(&entry, &partition).await
        });
        let listed = spawned.map(|joined| joined.unwrap_or_else(|_| Err(cancelled())));
        refreshes.newest.insert(listed.boxed().shared()).clone()
    }

    async fn run_refresh(&self, entry: &Entry, partition: &Partition) -> Result<(), BucketError> {
        let delay = entry.refreshes.lock().backoff.remaining();
        tokio::time::sleep(delay).await;
        entry.refreshes.lock().is_waiting = false;
        let listed = self.list_fully(entry, partition).await;
        entry.refreshes.lock().backoff.advance();
        listed.map(drop).inspect_err(|error| {
            tracing::warn!(topic = %partition.topic(), partition = partition.index().0, %error, "cannot list chunks");
        })
    }

    /// Lists all chunks of the partition and caches them. The caller must not drop the future, except at shutdown.
    pub(super) async fn list_fully(
        &self,
        entry: &Entry,
        partition: &Partition,
    ) -> Result<Vec<Chunk>, BucketError> {
        self.continue_predecessors(entry, partition).await?;
        let id = entry.begin_listing();
        let listed = self.list_chunks(partition.key(), None).await;
        entry.end_listing(partition, id, listed.as_deref().ok());
        listed
    }

    /// Like [`Self::list_fully`], but also forgets the chunks in `State::added`, which a listing would otherwise keep.
    pub(super) async fn replace_cache(
        &self,
        entry: &Entry,
        partition: &Partition,
    ) -> Result<(), BucketError> {
        entry.state.lock().added.clear();
        self.list_fully(entry, partition).await.map(drop)
    }

    /// Lists, caches and returns the *tail*: the chunks from the local start on. Falls back to a full listing in these cases:
    ///
    /// - No cached chunk begins at or below the local start.
    /// - The tail has a gap, or ends earlier than the cache says.
    /// - On a leader, the tail lacks a cached chunk.
    pub(super) async fn list_tail(
        &self,
        entry: &Entry,
        partition: &Partition,
    ) -> Result<Vec<Chunk>, BucketError> {
        let start = partition.local_start_offset();
        if let Some(cached) = entry.catalog(partition)
            && let Some(span) = cached.spans().iter().rfind(|span| span.base <= start).copied()
        {
            let after = format!("{:020}", span.chunk.base.0);
            let chunks = self.list_chunks(partition.key(), Some(&after)).await?;
            let tail = Catalog::new(chunks.clone(), &partition.history());
            let end = tail.covered_end(start);
            // A leader's cache must not keep a deleted chunk. That chunk could seem to replace a new one. The leader would then
            // delete the new chunk, and no chunk would have those records.
            let is_deleted =
                |chunk: &Chunk| chunk.base >= span.chunk.base && tail.chunks().binary_search(chunk).is_err();
            let is_stale = entry.is_leader && cached.chunks().iter().any(is_deleted);
            if !is_stale
                && end >= cached.covered_end(start)
                && tail.spans().last().is_some_and(|last| last.end <= end)
            {
                entry.add(partition, &chunks);
                return Ok(chunks);
            }
        }
        self.list_fully(entry, partition).await
    }

    async fn list_chunks(&self, key: Key, after: Option<&str>) -> Result<Vec<Chunk>, BucketError> {
        let _permit = self.catalogs.lists.acquire().await;
        self.with_inherited(key, self.list_own_chunks(key, after)).await
    }

    async fn list_own_chunks(&self, key: Key, after: Option<&str>) -> Result<Vec<Chunk>, BucketError> {
        let timeline = self.timeline()?;
        let chunks = self.list_stored_chunks(&timeline, key, after).await?;
        // Check the `start` object, because an unmounted `file://` directory can still be listed and written without an error.
        self.verify_start(&timeline).await?;
        self.check_uploaders(&timeline, &chunks).await?;
        Ok(chunks)
    }

    pub(super) async fn list_stored_chunks(
        &self,
        timeline: &Timeline,
        key: Key,
        after: Option<&str>,
    ) -> Result<Vec<Chunk>, BucketError> {
        let prefix = timeline.partition_prefix(key);
        let objects = self.bucket.list(&prefix, after, OBJECTS_MAX + 1).await?;
        if objects.len() > OBJECTS_MAX {
            return Err(self.failed_check(format!("{prefix} has more than {OBJECTS_MAX} objects")));
        }
        Ok(objects.iter().filter_map(|object| Chunk::parse(&object.name, object.size_bytes)).collect())
    }
}

impl Catalogs {
    pub(super) fn new() -> Self {
        Self { entries: Mutex::default(), lists: Semaphore::new(LISTS_MAX) }
    }

    /// Returns the cache entry for the replica's current leader epoch and role, and creates it if necessary.
    pub(super) fn entry(&self, partition: &Arc<Partition>) -> Arc<Entry> {
        let mut entries = self.entries.lock();
        let entry = entries.entry(partition.key()).or_insert_with(|| Entry::new(partition));
        if !entry.is_for(partition) {
            *entry = Entry::new(partition);
        }
        entry.clone()
    }

    /// Drops the entries of the partitions for which `is_needed` returns false.
    pub(super) fn retain(&self, is_needed: impl Fn(&Key) -> bool) {
        self.entries.lock().retain(|key, _| is_needed(key));
    }
}

impl Entry {
    fn new(partition: &Arc<Partition>) -> Arc<Self> {
        let progress = partition.progress();
        let backoff = Backoff::new(REFRESH_DELAY_MIN, REFRESH_DELAY_MAX);
        Arc::new(Self {
            partition: Arc::downgrade(partition),
            epoch: progress.leader_epoch,
            is_leader: progress.is_leader,
            state: Mutex::default(),
            baseline: Mutex::default(),
            previous_baseline: Mutex::default(),
            damaged: Mutex::default(),
            gap_error: Mutex::default(),
            refreshes: Mutex::new(Refreshes {
                newest: None,
                is_waiting: false,
                backoff,
                lookup_end: None,
                resumes: 0,
            }),
        })
    }

    pub(super) fn lock_baseline(&self) -> MutexGuard<'_, Option<Baseline>> {
        self.baseline.lock()
    }

    pub(super) fn lock_previous_baseline(&self) -> MutexGuard<'_, Option<Baseline>> {
        self.previous_baseline.lock()
    }

    /// Records that a follower is about to choose where to restart its log (see `tiering/resume.rs`). Returns how many calls in
    /// this leader epoch had a higher `log_end` than the previous call.
    ///
    /// A higher `log_end` also cancels the delay of the next listing. During a delay, the leader would offload more records.
    pub(super) fn begin_lookup(&self, log_end: Offset) -> u32 {
        let mut refreshes = self.refreshes.lock();
        if refreshes.lookup_end.replace(log_end).is_some_and(|previous| previous < log_end) {
            refreshes.resumes = refreshes.resumes.saturating_add(1);
            refreshes.backoff.reset(Duration::ZERO);
        }
        refreshes.resumes
    }

    /// Returns false once the replica has been reopened, or its leader epoch or role has changed.
    pub(super) fn is_for(&self, partition: &Partition) -> bool {
        let progress = partition.progress();
        std::ptr::eq(self.partition.as_ptr(), partition)
            && (progress.leader_epoch, progress.is_leader) == (self.epoch, self.is_leader)
    }

    /// Returns the catalog for the replica's current history, or `None` before the first full listing.
    pub(super) fn catalog(&self, partition: &Partition) -> Option<Arc<Catalog>> {
        let history = partition.history();
        let mut state = self.state.lock();
        let cached = state.cached.as_mut()?;
        if !cached.is_valid_for(&history) {
            *cached = Cached::new(cached.catalog.chunks().to_vec(), history);
        }
        Some(cached.catalog.clone())
    }

    /// Adds chunks to the cache. They must exist in the bucket.
    pub(super) fn add(&self, partition: &Partition, added: &[Chunk]) {
        let log_start = partition.log_start_offset();
        let mut state = self.state.lock();
        if state.ended < state.begun {
            state.added.extend_from_slice(added);
        }
        if let Some(cached) = &mut state.cached {
            let mut chunks = [cached.catalog.chunks(), added].concat();
            // A follower drops the chunks below its log start from the cache. A leader keeps them, because it must delete them.
            chunks.retain(|chunk| self.is_leader || chunk.end > log_start);
            *cached = Cached::new(chunks, cached.history.clone());
        }
    }

    /// Removes chunks from the cache after they were deleted from the bucket.
    pub(super) fn remove(&self, deleted: &[Chunk]) {
        let deleted: BTreeSet<_> = deleted.iter().collect();
        if let Some(cached) = &mut self.state.lock().cached {
            let mut chunks = cached.catalog.chunks().to_vec();
            chunks.retain(|chunk| !deleted.contains(chunk));
            *cached = Cached::new(chunks, cached.history.clone());
        }
    }

    /// Records the start of a full listing, and returns its id for [`Self::end_listing`].
    pub(super) fn begin_listing(&self) -> u64 {
        let mut state = self.state.lock();
        state.begun += 1;
        state.begun
    }

    /// Caches a full listing, unless it has failed or a newer one is cached.
    pub(super) fn end_listing(&self, partition: &Partition, id: u64, listed: Option<&[Chunk]>) {
        let history = partition.history();
        let mut state = self.state.lock();
        if let Some(listed) = listed
            && id > state.cached_id
        {
            let chunks = [listed, state.added.as_slice()].concat();
            state.cached = Some(Cached::new(chunks, history));
            state.cached_id = id;
        }
        state.ended += 1;
        if state.ended == state.begun {
            state.added = Vec::new();
        }
    }
}

impl Cached {
    fn new(chunks: Vec<Chunk>, history: History) -> Self {
        let chunks_end = chunks.iter().map(|chunk| chunk.end).max().unwrap_or_default();
        Self { catalog: Arc::new(Catalog::new(chunks, &history)), history, chunks_end }
    }

    fn is_valid_for(&self, history: &History) -> bool {
        self.history.epochs == history.epochs
            && self.history.end.min(self.chunks_end) == history.end.min(self.chunks_end)
    }
}

pub(super) fn cancelled() -> BucketError {
    BucketError::Unreachable("the listing was cancelled".to_owned())
}

#[cfg(test)]
mod tests {
    use milena_storage::MemDisk;

    use super::*;
    use crate::replica::partition::tests::mk_partition;

    #[tokio::test]
    async fn only_progress_of_a_follower_ends_the_delay_of_its_listing() {
        let entry = Entry::new(&mk_partition(&MemDisk::new(), |_| {}));
        for (log_end, resumes, is_due) in [(5, 0, false), (5, 0, false), (8, 1, true), (8, 1, false)] {
            entry.refreshes.lock().backoff.reset(Duration::MAX);
            assert_eq!(entry.begin_lookup(Offset(log_end)), resumes);
            assert_eq!(entry.refreshes.lock().backoff.is_due(), is_due);
        }
    }
}
