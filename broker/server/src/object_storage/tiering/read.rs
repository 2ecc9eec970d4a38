//! Serves the fetches whose offset is in the remote part of a log.
//!
//! A read never waits for the bucket. If the batches are cached, it returns them from one chunk. If not, it returns a
//! [`Loading`], and the caller can wait for that.
//!
//! A missing or damaged chunk causes a new listing. If the offset is still unreadable, the read fails with KAFKA_STORAGE_ERROR.
//! After other failures, reads return no records until the bucket works again. A read never skips a gap between chunks. During an
//! import, it returns a `Loading` until the missing chunk is rebuilt.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use milena_bucket::{BucketError, Reply};
use milena_core::clamp;
use milena_core::config::broker::tier;
use milena_core::fetcher::Key;
use milena_core::remote::{Catalog, Chunk, Span};
use milena_protocol::records::batches;
use milena_protocol::{ErrorCode, LeaderEpoch, Offset, Records, Segment};
use milena_storage::pack::ChunkFooter;
use milena_sync::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::config::LiveProperties;
use crate::memory::Budget;
use crate::metrics::ObjectStorageMetrics;
use crate::object_storage::RemoteStorage;
use crate::object_storage::tiering::cache::{Cache, ChunkReader, Miss, blocks_of, damaged, pending};
use crate::replica::partition::{Isolation, Partition, Read, ReadRequest};
use crate::replica::throttle::Throttle;

mod listings;

use listings::{Cause, Listing, Listings};

/// Maximum number of bytes that are loaded ahead of one reader.
const AHEAD_BYTES_MAX: usize = 16 << 20;
/// Maximum number of chunks that are loaded ahead of one reader.
const AHEAD_CHUNKS_MAX: usize = 16;

/// Resolves when another attempt to read is useful. Dropping it cancels nothing.
pub(crate) type Loading = BoxFuture<'static, ()>;

/// The state that all remote reads of a broker share.
pub(crate) struct Reader {
    cache: Arc<Cache>,
    throttle: Arc<Throttle>,
    listings: Mutex<Listings>,
}

impl Reader {
    pub(crate) fn new(live: &LiveProperties, metrics: Arc<ObjectStorageMetrics>) -> Self {
        let capacity_bytes = Budget::bucket_cache(&live.current());
        Self {
            cache: Arc::new(Cache::new(capacity_bytes, metrics)),
            throttle: Arc::new(Throttle::for_remote_reads(live)),
            listings: Mutex::default(),
        }
    }
}

/// The result of a read in the remote part of a log.
pub(crate) struct RemoteRead {
    pub(crate) read: Read,
    /// Set if `read` has no records because they are not cached yet.
    pub(crate) loading: Option<Loading>,
}

enum Step {
    Done(Read),
    /// The examined blocks have no batch for the request. The read continues at this later offset.
    Skip(Offset),
    /// The reader is a follower that must skip the remote records, and restart its log at the end of a chunk.
    Moved,
}

impl RemoteStorage {
    /// Adds cached remote records to `read`, which is the local log's result for `request`. Never waits for the bucket.
    pub(crate) async fn read(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        mut request: ReadRequest,
        mut read: Read,
    ) -> Result<RemoteRead, ErrorCode> {
        while read.is_remote && (request.bytes_max > 0 || request.at_least_one) {
            match self.read_span(partition, &request, &read) {
                Ok(Step::Done(read)) => return Ok(RemoteRead { read, loading: None }),
                Ok(Step::Moved) => return Err(ErrorCode::OffsetMovedToTieredStorage),
                Ok(Step::Skip(offset)) => request.offset = offset,
                Err(miss) => {
                    let loading = Some(self.handle_miss(partition, request.offset, miss)?);
                    return Ok(RemoteRead { read, loading });
                }
            }
            // The offset may have moved. Turn off the check for a diverged log, which is valid only for the original offset.
            request.last_fetched_epoch = LeaderEpoch::NONE;
            read = partition.read_async(&request).await?;
        }
        Ok(RemoteRead { read, loading: None })
    }

    /// Returns how long a consumer's fetch waits for records from the bucket, even if its own maximum wait is shorter.
    pub(crate) fn fetch_wait(&self) -> Duration {
        clamp::millis(self.live.current().int(&tier::REMOTE_FETCH_MAX_WAIT_MS))
    }

    /// Returns the footer of a chunk, after checking it against the chunk's key.
    pub(crate) fn footer(self: &Arc<Self>, key: Key, chunk: Chunk) -> Reply<Arc<ChunkFooter>> {
        let reader = self.open_chunk(key, chunk);
        Box::pin(async move {
            let reader = reader?;
            loop {
                match reader.footer() {
                    Ok(footer) => return Ok(footer),
                    Err(Miss::Pending(loading)) => loading.await,
                    Err(Miss::Failed { error, .. }) => return Err(error),
                }
            }
        })
    }

    /// Returns a reader for a chunk. All reads of tiered records use this function.
    pub(crate) fn open_chunk(&self, key: Key, chunk: Chunk) -> Result<ChunkReader, BucketError> {
        let (bucket, object_key) = (self.bucket.clone(), self.timeline()?.chunk_key(key, &chunk));
        let (cache, import) = (self.reader.cache.clone(), self.running_import().cloned());
        Ok(ChunkReader { cache, bucket, object_key, key, chunk, throttle: None, import })
    }

    /// Returns the partition's catalog, or starts its first listing in this leader epoch.
    pub(crate) fn require_catalog(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
    ) -> Result<Arc<Catalog>, Miss> {
        self.catalog(partition).ok_or_else(|| match self.listing_for(partition, None) {
            Listing::Pending(loading) => Miss::Pending(loading),
            Listing::Complete { .. } => pending(None),
        })
    }

    /// Handles a read of `offset` that found no data. Returns a future after which the reader tries again. Fails with
    /// KAFKA_STORAGE_ERROR if the chunk is still missing or damaged after a new listing.
    pub(crate) fn handle_miss(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        offset: Offset,
        miss: Miss,
    ) -> Result<Loading, ErrorCode> {
        let error = match miss {
            Miss::Pending(loading) => return Ok(loading),
            Miss::Failed { error: error @ (BucketError::NotFound | BucketError::Damaged(_)), .. } => error,
            Miss::Failed { retry_at, .. } => return Ok(sleep_until(retry_at).boxed()),
        };
        if let Some(loading) = self.request_rebuild(partition, offset) {
            return Ok(loading);
        }
        match self.listing_for(partition, Some(offset)) {
            Listing::Pending(loading) => Ok(loading),
            Listing::Complete { is_new } => {
                if is_new {
                    self.report_unreadable(partition, offset, &error);
                    self.mark_damaged_at(partition, offset);
                }
                Err(ErrorCode::KafkaStorageError)
            }
        }
    }

    pub(crate) fn report_unreadable(&self, partition: &Partition, offset: Offset, error: &BucketError) {
        let Key { topic_id, partition } = partition.key();
        tracing::error!(%error, %topic_id, %partition, %offset, "tiered records are missing or damaged");
        self.metrics.check_failed();
    }

    fn listing_for(self: &Arc<Self>, partition: &Arc<Partition>, offset: Option<Offset>) -> Listing {
        let cause = Cause { key: partition.key(), epoch: partition.progress().leader_epoch, offset };
        let mut listings = self.reader.listings.lock();
        listings.request(cause, Instant::now(), || self.refresh(partition))
    }

    fn open_throttled(&self, partition: &Partition, chunk: Chunk) -> Result<ChunkReader, BucketError> {
        let throttle = Some(self.reader.throttle.clone());
        Ok(ChunkReader { throttle, ..self.open_chunk(partition.key(), chunk)? })
    }

    fn read_span(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        request: &ReadRequest,
        read: &Read,
    ) -> Result<Step, Miss> {
        let (local_start, catalog) = (partition.local_start_offset(), self.require_catalog(partition)?);
        let readable_end = match request.isolation {
            Isolation::LogEnd
                if catalog.resume_point(local_start).is_some_and(|it| it.end > request.offset) =>
            {
                return Ok(Step::Moved);
            }
            Isolation::LogEnd => read.log_end,
            Isolation::Uncommitted => read.high_watermark,
            Isolation::Committed => read.last_stable_offset,
        };
        let span = require_span(&catalog, request.offset)?;
        let (reader, end) = (self.open_throttled(partition, span.chunk)?, span.end.min(readable_end));
        let footer = reader.footer()?;
        let blocks = reader.blocks(&footer, blocks_of(&footer, request.offset..end), request.bytes_max)?;
        let Some((records, next)) = select_batches(&blocks.contents, request, end)? else {
            // Skip only the offsets of the blocks that were examined.
            let unread = blocks_of(&footer, request.offset..end).nth(blocks.contents.len());
            let next =
                unread.and_then(|index| footer.blocks.get(index.checked_sub(1)?)).map_or(end, |it| it.end);
            return Ok(if next < readable_end { Step::Skip(next) } else { Step::Done(read.clone()) });
        };
        if records.is_empty() {
            return Ok(Step::Done(read.clone()));
        }
        if blocks.window_bytes > 0 {
            self.read_ahead(
                partition,
                &catalog,
                next..local_start,
                AHEAD_BYTES_MAX.min(2 * blocks.window_bytes),
            );
        }
        let aborted = match request.isolation {
            Isolation::Committed => footer.aborted_in(request.offset..next),
            Isolation::LogEnd | Isolation::Uncommitted => Vec::new(),
        };
        Ok(Step::Done(Read { records, aborted, ends_early: true, ..read.clone() }))
    }

    /// Starts to load the blocks that follow a read. Stops silently at the first failure. A later read handles that failure.
    fn read_ahead(
        &self,
        partition: &Partition,
        catalog: &Catalog,
        offsets: Range<Offset>,
        window_bytes: usize,
    ) -> Option<()> {
        let (mut offset, mut distance) = (offsets.start, 0);
        for _ in 0..AHEAD_CHUNKS_MAX {
            let span = catalog.span_at(offset).filter(|_| offset < offsets.end)?;
            let reader = self.open_throttled(partition, span.chunk).ok()?;
            distance = reader.read_ahead(offset..span.end.min(offsets.end), distance, window_bytes)?;
            offset = span.end;
        }
        Some(())
    }
}

/// Returns the span that contains a remote offset. If no chunk has the offset, the error is `Damaged`.
pub(crate) fn require_span(catalog: &Catalog, offset: Offset) -> Result<Span, BucketError> {
    catalog.span_at(offset).ok_or_else(|| damaged(format!("no chunk has offset {offset}")))
}

/// Returns the batches below `end` that fit into `request`, and the offset after them. The records are empty if the first batch
/// does not fit. The result is `None` if `blocks` have no batch between the requested offset and `end`.
fn select_batches(
    blocks: &[Bytes],
    request: &ReadRequest,
    end: Offset,
) -> Result<Option<(Records, Offset)>, BucketError> {
    let (mut segments, mut total, mut next, mut is_full) = (Vec::new(), 0, request.offset, false);
    for block in blocks {
        let (mut skipped, mut taken) = (0, 0);
        for batch in batches(block.clone()) {
            let header = *batch.map_err(damaged)?.header();
            if total == 0 && header.next_offset() <= request.offset {
                skipped += header.size_bytes();
                continue;
            }
            if header.base_offset.max(next) >= end {
                break;
            }
            is_full = total + header.size_bytes() > request.bytes_max && (total > 0 || !request.at_least_one);
            if is_full {
                break;
            }
            taken += header.size_bytes();
            total += header.size_bytes();
            next = header.next_offset();
        }
        if taken > 0 {
            segments.push(Segment::Bytes(block.slice(skipped..skipped + taken)));
        }
        if skipped + taken < block.len() {
            break;
        }
    }
    Ok((total > 0 || is_full).then_some((Records::Many(segments), next)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object_storage::tiering::cache::tests::batch;

    #[test]
    fn a_read_returns_whole_batches_within_its_limits() {
        let size = batch(0, &[1, 1], 0).len();
        let block = |bases: [i64; 2]| Bytes::from(bases.map(|base| batch(base, &[1, 1], 0)).concat());
        let blocks = [block([0, 2]), block([4, 10])];
        let bases = |offsets: Range<i64>, bytes_max, at_least_one| {
            let request = ReadRequest { at_least_one, ..ReadRequest::new(Offset(offsets.start), bytes_max) };
            select_batches(&blocks, &request, Offset(offsets.end)).unwrap().map(|(records, _)| {
                batches(records.into_bytes().unwrap())
                    .map(|it| it.unwrap().header().base_offset.0)
                    .collect::<Vec<_>>()
            })
        };
        assert_eq!(bases(3..12, usize::MAX, false), Some(vec![2, 4, 10]));
        assert_eq!(bases(0..4, usize::MAX, true), Some(vec![0, 2]));
        assert_eq!(bases(2..12, 2 * size, false), Some(vec![2, 4]));
        assert_eq!(bases(6..12, 1, true), Some(vec![10]));
        assert_eq!(bases(0..12, 1, false), Some(vec![]));
        assert_eq!(bases(6..10, usize::MAX, true), None);
    }
}
