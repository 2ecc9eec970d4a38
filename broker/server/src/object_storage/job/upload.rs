//! The steps of a leader's job that upload chunks, and measure the bytes that are not uploaded yet.
//!
//! With a backup, every partition is uploaded, even if it cannot fill a chunk. A restore then needs only recent journals.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use milena_bucket::BucketError;
use milena_core::remote::CHUNKS_MAX;
use milena_protocol::{ErrorCode, Offset};
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, sleep};

use super::{Job, Outcome, Resources};
use crate::object_storage::TaskError;
use crate::object_storage::backup::coverage::is_backed_up;
use crate::object_storage::chunk::{BuiltChunk, ChunkKind, build_chunk};
use crate::replica::partition::{Partition, TierState};

/// Limit for the attempts of one PUT. The job then frees the chunk's memory, and builds the chunk again later.
const PUT_ATTEMPTS_MAX: usize = 3;
/// If uploads exceed their byte rate, a job waits this long and is then queued again.
const THROTTLE_DELAY: Duration = Duration::from_millis(100);
/// With a backup, records that do not fill a chunk are uploaded after this time. It is shorter in the simulation, whose runs last
/// less than a minute.
const UNCHUNKED_AGE_MAX: Duration =
    Duration::from_secs(if cfg!(feature = "simulation") { 3 } else { 5 * 60 });
/// A chunk below this size is merged into the next `ChunkKind::Short` chunk, which then replaces it.
const REPLACED_BYTES_MAX: u64 = 1 << 20;

impl Resources {
    /// Reserves the memory for one chunk. While uploads exceed their byte rate, returns `None` after a delay.
    pub(super) async fn reserve_upload(&self) -> Option<SemaphorePermit<'_>> {
        let permit = self.uploads.acquire().await.ok().filter(|_| !self.throttle.is_exceeded());
        if permit.is_none() {
            sleep(THROTTLE_DELAY).await;
        }
        permit
    }
}

impl Job {
    pub(super) async fn measure(&mut self, partition: &Arc<Partition>) -> Result<(), TaskError> {
        let from = (self.entry.is_leader && is_uploaded(partition)).then(|| self.uploaded_end(partition));
        let bytes = if let Some(from) = from.filter(|from| *from < partition.log_end_offset()) {
            self.blocking(partition, move |partition| partition.bytes_from(from)).await?
        } else {
            0
        };
        self.set_pending_bytes(bytes);
        Ok(())
    }

    pub(super) fn set_pending_bytes(&mut self, bytes: u64) {
        // If the value has fallen, `change` wraps around. `fetch_add` wraps too, so the sum is still correct.
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.pending_bytes, bytes));
        self.remote.metrics.pending_bytes.fetch_add(change, Ordering::Relaxed);
    }

    pub(super) async fn upload(&mut self, partition: &Arc<Partition>) -> Result<Outcome, TaskError> {
        if !partition.progress().is_leader || !is_uploaded(partition) {
            return Ok(Outcome::Done);
        }
        if self.must_list {
            // A failed PUT may have stored its chunk anyway, so list now. The chunk could also appear after this listing.
            // Resetting the backoff makes the next full listing come soon.
            self.full_listings.reset(Duration::ZERO);
            self.list(partition).await?;
        }
        let Some(catalog) = self.leader_catalog(partition) else { return Ok(Outcome::Done) };
        if catalog.chunks().len() >= CHUNKS_MAX {
            return Err(
                self.failed_check(format!("the partition has reached the limit of {CHUNKS_MAX} chunks"))
            );
        }
        let lacks_coverage = !TierState::of(partition).copies && self.entry.coverage(partition).is_none();
        let (from, stable) = (self.uploaded_end(partition), partition.progress().last_stable_offset);
        if lacks_coverage || from >= stable {
            return Ok(Outcome::Done);
        }
        self.unchunked.take_if(|(end, _)| *end <= from);
        let (_, due) = *self.unchunked.get_or_insert_with(|| (stable, Instant::now() + UNCHUNKED_AGE_MAX));
        // The chunk cannot grow while too few replicas are in sync, and full followers may need it to free their last segment.
        let is_blocked = partition.in_sync().is_under_min && stable < partition.log_end_offset();
        let is_overdue = is_blocked || is_backed_up(partition) && Instant::now() >= due;
        let resources = self.resources.clone();
        let Some(_permit) = resources.reserve_upload().await else { return Ok(Outcome::More) };
        self.upload_chunk(partition, if is_overdue { ChunkKind::Short } else { ChunkKind::Full }).await
    }

    pub(in crate::object_storage) async fn upload_chunk(
        &mut self,
        partition: &Arc<Partition>,
        kind: ChunkKind,
    ) -> Result<Outcome, TaskError> {
        let from = self.uploaded_end(partition);
        let BuiltChunk { chunk, parts, producers } = match self.build_next(partition, from, kind).await {
            // Discard the chunk, because the cleaner may have changed its records during the read.
            Ok(Some(built))
                if built.chunk.base < self.entry.cleaned_end(partition)
                    && TierState::of(partition).allows_compacted_copies() =>
            {
                return Ok(Outcome::Done);
            }
            Ok(Some(built)) => built,
            // Retention or DeleteRecords has removed the records.
            _ if partition.local_start_offset() > from => return Ok(Outcome::More),
            Ok(None) => return Ok(Outcome::Done),
            Err(code) => return Err(code.into()),
        };
        let chunk = self.remote.name_chunk(chunk).await?;
        let key = self.remote.timeline()?.chunk_key(partition.key(), &chunk);
        let result = self.put(&key, parts).await;
        self.must_list = result.is_err();
        result?;
        self.entry.add(partition, &[chunk]);
        self.seed = Some(Arc::new(producers));
        Ok(Outcome::More)
    }

    /// Builds the chunk that contains `from`. If the bucket has a later chunk, the new chunk only fills the gap up to it.
    ///
    /// If there is no later chunk, a `Short` chunk tries to include the previous chunk, and so to replace it. The previous chunk
    /// must be small, and from the same segment and epoch. The cleaner must not have compacted its offsets: the new chunk would
    /// lack the removed records, and earlier points need them.
    async fn build_next(
        &self,
        partition: &Arc<Partition>,
        from: Offset,
        kind: ChunkKind,
    ) -> Result<Option<BuiltChunk>, ErrorCode> {
        let catalog = self.entry.catalog(partition);
        let next = catalog.as_ref().and_then(|catalog| {
            catalog.spans().get(catalog.spans().partition_point(|span| span.base <= from)).copied()
        });
        if let Some(next) = next {
            return self.build(partition, from, ChunkKind::Until(next.base)).await;
        }
        let previous = catalog.and_then(|catalog| catalog.span_at(from + -1));
        if let Some(previous) = previous.map(|span| span.chunk)
            && kind == ChunkKind::Short
            && previous.size_bytes < REPLACED_BYTES_MAX
            && previous.base >= partition.local_start_offset().max(self.entry.cleaned_end(partition))
            && let Some(longer) = self.build(partition, previous.base, kind).await?
            && longer.chunk.end > from
        {
            return Ok(Some(longer));
        }
        self.build(partition, from, kind).await
    }

    pub(super) async fn build(
        &self,
        partition: &Arc<Partition>,
        from: Offset,
        kind: ChunkKind,
    ) -> Result<Option<BuiltChunk>, ErrorCode> {
        let (epoch, seed) = (self.entry.epoch, self.seed.clone());
        self.blocking(partition, move |partition| build_chunk(partition, from, epoch, kind, seed.as_deref()))
            .await
    }

    pub(super) async fn put(&self, key: &str, parts: Vec<Bytes>) -> Result<(), BucketError> {
        self.remote.ensure_witness().await?;
        self.resources.throttle.record(parts.iter().map(Bytes::len).sum());
        let mut backoff = self.remote.retry_backoff();
        for _ in 1..PUT_ATTEMPTS_MAX {
            match self.remote.bucket.put(key, parts.clone()).await {
                Err(BucketError::Unreachable(_)) => sleep(backoff.advance()).await,
                result => return result,
            }
        }
        self.remote.bucket.put(key, parts).await
    }

    /// Returns the first local offset that is not uploaded. Records in the compacted copy count as uploaded only if the log is
    /// not being tiered. Tiering needs ordinary chunks, because remote reads never use a compacted copy.
    pub(super) fn uploaded_end(&self, partition: &Partition) -> Offset {
        let (catalog, state) = (self.entry.catalog(partition), TierState::of(partition));
        let stored = self.entry.baseline().and_then(|it| it.compacted_copy).filter(|_| !state.copies);
        let start = stored.map_or(state.remote.end, |it| it.compacted_copy.end.max(state.remote.end));
        catalog.map_or(start, |catalog| catalog.covered_end(start))
    }
}

fn is_uploaded(partition: &Partition) -> bool {
    is_backed_up(partition) || TierState::of(partition).copies
}
