//! The read cache: verified footers and blocks of chunks, and the GETs that load them.
//!
//! No function here waits. A cache miss starts a GET in its own task, so the GET outlives the fetch request, and all readers
//! share it. A failure is cached until its backoff ends.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use milena_backup::source::check_footer;
use milena_bucket::{Bucket, BucketError, copy_parts, range_of_parts};
use milena_core::fetcher::Key;
use milena_core::remote::Chunk;
use milena_protocol::Offset;
use milena_storage::pack::{self, BLOCK_BYTES, ChunkFooter};
use milena_sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::metrics::ObjectStorageMetrics;
use crate::object_storage::restore::import::Import;
use crate::object_storage::tiering::Loading;
use crate::replica::throttle::Throttle;
use crate::runtime::task;

mod table;

use table::{Content, Id, Load, Table};

/// The first GET for a footer reads this many bytes from the end of the object.
const TAIL_BYTES: usize = 64 << 10;
/// Maximum size of a GET of several blocks. Stores limit the rate of a connection, so the read-ahead must hold several GETs.
const GET_BYTES_MAX: usize = 4 << 20;
/// The pause before another attempt, if the throttle or a limit of the cache has prevented a request.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The reason why data is not available now.
pub(crate) enum Miss {
    Pending(Loading),
    Failed { error: BucketError, retry_at: Instant },
}

impl From<BucketError> for Miss {
    fn from(error: BucketError) -> Self {
        Self::Failed { error, retry_at: Instant::now() + RETRY_PAUSE }
    }
}

pub(crate) struct Cache {
    table: Mutex<Table>,
    get_bytes_max: usize,
    metrics: Arc<ObjectStorageMetrics>,
}

impl Cache {
    pub(crate) fn new(capacity_bytes: usize, metrics: Arc<ObjectStorageMetrics>) -> Self {
        Self {
            table: Mutex::new(Table::new(capacity_bytes)),
            get_bytes_max: GET_BYTES_MAX.min(capacity_bytes / 4),
            metrics,
        }
    }

    fn report_size(&self, table: &Table) {
        self.metrics.cache_bytes.store(table.bytes() as u64, Ordering::Relaxed);
    }
}

/// Consecutive verified blocks.
#[derive(Default)]
pub(crate) struct Blocks {
    pub(crate) contents: Vec<Bytes>,
    /// Sets the size of the next read-ahead. It is the largest `Load::window_bytes` among the blocks that are read for the first
    /// time. If there are none, it is 0, and no read-ahead starts.
    pub(crate) window_bytes: usize,
}

/// Reads one chunk through the cache.
#[derive(Clone)]
pub(crate) struct ChunkReader {
    pub(crate) cache: Arc<Cache>,
    pub(crate) bucket: Arc<dyn Bucket>,
    pub(crate) object_key: String,
    pub(crate) key: Key,
    pub(crate) chunk: Chunk,
    pub(crate) throttle: Option<Arc<Throttle>>,
    /// Set during an import, when the chunk may exist only in the source.
    pub(crate) import: Option<Arc<Import>>,
}

impl ChunkReader {
    pub(crate) fn footer(&self) -> Result<Arc<ChunkFooter>, Miss> {
        self.find_footer(false)
    }

    /// Returns the first block of `indexes`, plus about `bytes_max` of the following blocks if they are cached. If the first
    /// block is not cached, starts a GET.
    pub(crate) fn blocks(
        &self,
        footer: &Arc<ChunkFooter>,
        indexes: Range<usize>,
        bytes_max: usize,
    ) -> Result<Blocks, Miss> {
        let (mut table, now) = (self.cache.table.lock(), Instant::now());
        // Do not count the first block against `bytes_max`, because the reader may skip most of it.
        let wanted =
            bytes_max.saturating_add(footer.blocks.get(indexes.start).map_or(0, |it| it.size_bytes as usize));
        let (mut blocks, mut total) = (Blocks::default(), 0);
        for index in indexes.clone() {
            let id = self.id(Some(index));
            match table.peek(id, now) {
                Some(Content::Block(bytes)) if total < wanted => {
                    total += bytes.len();
                    blocks.contents.push(bytes);
                    blocks.window_bytes = blocks.window_bytes.max(table.touch(id, now));
                }
                _ if index > indexes.start => break,
                Some(content) => return Err(miss(content)),
                None => {
                    let parts = self.missing_blocks(&table, footer, indexes, wanted);
                    let window_bytes = wanted.clamp(BLOCK_BYTES, GET_BYTES_MAX);
                    let load = Load { parts, footer: Some(footer.clone()), window_bytes, is_ahead: false };
                    return Err(pending(self.start(&mut table, load, Some(footer.clone()))));
                }
            }
        }
        Ok(blocks)
    }

    /// Starts to load the blocks of `offsets`, up to `window_bytes` ahead of the reader. `distance` is how many bytes
    /// `offsets.start` is ahead of the reader. Returns the distance of `offsets.end`, so that the caller can continue in the next
    /// chunk. Returns `None` if the read-ahead stops in this chunk.
    pub(crate) fn read_ahead(
        &self,
        offsets: Range<Offset>,
        mut distance: usize,
        window_bytes: usize,
    ) -> Option<usize> {
        let footer = self.find_footer(true).ok()?;
        let (indexes, get_bytes) = (blocks_of(&footer, offsets), GET_BYTES_MAX.min(window_bytes / 2));
        let mut table = self.cache.table.lock();
        for index in indexes.clone() {
            // Wait until the window has room for a whole GET of `get_bytes`. Without this, each fetch would cause one small GET.
            if distance + get_bytes > window_bytes {
                return None;
            }
            let parts = self.missing_blocks(&table, &footer, index..indexes.end, get_bytes);
            if !parts.is_empty() {
                let load = Load { parts, footer: None, window_bytes, is_ahead: true };
                drop(self.start(&mut table, load, Some(footer.clone()))?);
            }
            distance += footer.blocks.get(index)?.size_bytes as usize;
        }
        Some(distance)
    }

    fn id(&self, block: Option<usize>) -> Id {
        Id { key: self.key, chunk: self.chunk, block }
    }

    fn find_footer(&self, is_ahead: bool) -> Result<Arc<ChunkFooter>, Miss> {
        if self.chunk.size_bytes == 0 {
            return Err(damaged("the object is empty").into());
        }
        let (mut table, id, now) = (self.cache.table.lock(), self.id(None), Instant::now());
        let bytes = match table.peek(id, now) {
            Some(Content::Footer(footer)) => {
                table.touch(id, now);
                return Ok(footer);
            }
            Some(Content::FooterSize(bytes)) => {
                table.touch(id, now);
                bytes
            }
            Some(content) => return Err(miss(content)),
            None => self.chunk.size_bytes.min(TAIL_BYTES as u64) as usize,
        };
        let load = Load { parts: vec![(id, bytes)], footer: None, window_bytes: 0, is_ahead };
        Err(pending(self.start(&mut table, load, None)))
    }

    /// Chooses the blocks for one GET, from the start of `indexes`. Stops at a cached block or at the size limit. The size limit
    /// does not apply to the first block.
    fn missing_blocks(
        &self,
        table: &Table,
        footer: &ChunkFooter,
        indexes: Range<usize>,
        bytes_max: usize,
    ) -> Vec<(Id, usize)> {
        let (mut parts, mut total, now) = (Vec::new(), 0, Instant::now());
        for (index, block) in footer.blocks.iter().enumerate().take(indexes.end).skip(indexes.start) {
            let (id, bytes) = (self.id(Some(index)), block.size_bytes as usize);
            total += bytes;
            if table.peek(id, now).is_some()
                || !parts.is_empty() && total > bytes_max.min(self.cache.get_bytes_max)
            {
                break;
            }
            parts.push((id, bytes));
        }
        parts
    }

    /// Starts a GET, and returns a future that resolves when it ends. Returns `None` if a limit prevents the GET. `footer` is
    /// `None` if the GET is for the footer itself.
    fn start(&self, table: &mut Table, load: Load, footer: Option<Arc<ChunkFooter>>) -> Option<Loading> {
        if self.throttle.as_ref().is_some_and(|throttle| throttle.is_exceeded()) {
            return None;
        }
        let admitted = table.admit(&load, Instant::now());
        self.cache.report_size(table);
        let (done, reader, parts) = (admitted?, self.clone(), load.parts);
        let bytes: usize = parts.iter().map(|(_, bytes)| bytes).sum();
        if let Some(throttle) = &self.throttle {
            throttle.record(bytes);
        }
        let loading = done.clone().cancelled_owned().boxed();
        task::spawn(async move {
            let results = match footer {
                Some(footer) => reader.load_blocks(&footer, &parts).await,
                None => vec![(reader.id(None), reader.load_footer(bytes).await)],
            };
            reader.finish(results);
            done.cancel();
        });
        Some(loading)
    }

    fn finish(&self, results: Vec<(Id, Result<Content, BucketError>)>) {
        let mut table = self.cache.table.lock();
        let new_error = table.finish(results, Instant::now());
        self.cache.report_size(&table);
        drop(table);
        if let Some(error) = new_error {
            tracing::warn!(%error, object = %self.object_key, "cannot read a chunk");
        }
    }

    async fn get(&self, range: Range<u64>) -> Result<Bytes, BucketError> {
        match &self.import {
            Some(import) => import.get(self.key, self.chunk, range).await,
            None => self.bucket.get(&self.object_key, Some(range)).await,
        }
    }

    async fn load_footer(&self, bytes: usize) -> Result<Content, BucketError> {
        let size = self.chunk.size_bytes;
        let tail = self.get(size.saturating_sub(bytes as u64)..size).await?;
        let needed = pack::footer_bytes(&tail).map_err(damaged)?;
        if needed > bytes && needed as u64 <= size {
            return Ok(Content::FooterSize(needed));
        }
        let footer = ChunkFooter::decode(&tail, size).map_err(damaged)?;
        check_footer(&footer, self.key, self.chunk).map_err(damaged)?;
        Ok(Content::Footer(Arc::new(footer)))
    }

    async fn load_blocks(
        &self,
        footer: &ChunkFooter,
        parts: &[(Id, usize)],
    ) -> Vec<(Id, Result<Content, BucketError>)> {
        let first = parts.first().and_then(|(id, _)| id.block).unwrap_or(0);
        let start = footer.blocks.get(first).map_or(0, |block| block.position);
        let sizes: Vec<usize> = parts.iter().map(|(_, bytes)| *bytes).collect();
        let contents = match self.import {
            Some(_) => self.get(range_of_parts(start, &sizes)).await.map(|body| copy_parts(body, &sizes)),
            None => self.bucket.get_parts(&self.object_key, start, sizes).await,
        };
        let (mut contents, mut results) = (contents.map(Vec::into_iter), Vec::new());
        for (&(id, _), block) in parts.iter().zip(footer.blocks.iter().skip(first)) {
            let content = contents.as_mut().map_err(|error| error.clone()).and_then(|rest| {
                let content = rest.next().unwrap_or_default();
                block.verify(&content).map_err(damaged)?;
                Ok(Content::Block(content))
            });
            results.push((id, content));
        }
        results
    }
}

/// Returns the indexes of the blocks that can have records in `offsets`.
pub(crate) fn blocks_of(footer: &ChunkFooter, offsets: Range<Offset>) -> Range<usize> {
    let count = footer.blocks.len();
    footer.block_at(offsets.start).unwrap_or(count)
        ..footer.block_at(offsets.end + -1).map_or(count, |last| last + 1)
}

pub(crate) fn damaged(reason: impl ToString) -> BucketError {
    BucketError::Damaged(reason.to_string())
}

/// Returns a miss that makes the reader wait for `loading`, or for a short pause if no GET could start.
pub(crate) fn pending(loading: Option<Loading>) -> Miss {
    Miss::Pending(loading.unwrap_or_else(|| sleep(RETRY_PAUSE).boxed()))
}

fn miss(content: Content) -> Miss {
    match content {
        Content::Loading { done, .. } => Miss::Pending(done.cancelled_owned().boxed()),
        Content::Failed { error, retry_at } => Miss::Failed { error, retry_at },
        Content::FooterSize(_) | Content::Footer(_) | Content::Block(_) => pending(None),
    }
}

#[cfg(test)]
pub(crate) mod tests;
