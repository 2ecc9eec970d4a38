//! Reads whole chunks of a partition: as the source of a repair, and to find damaged ones while the log still has their records.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use milena_backup::source::{check_footer, decode_chunk, is_damage, read_object};
use milena_bucket::{Bucket, BucketError};
use milena_core::fetcher::Key;
use milena_core::remote::{Catalog, Chunk, Span, Timeline};
use milena_protocol::records::{RecordBatch, batches};
use milena_protocol::{Offset, Timestamp};
use milena_storage::pack::{ChunkFooter, PackError};
use tokio::time::Instant;

use super::RemoteStorage;
use super::catalogs::{Entry, cancelled};
use crate::replica::partition::{Copied, Partition};
use crate::runtime::task;

/// Limit for the damaged chunks that the leader of a partition remembers.
const DAMAGED_MAX: usize = 1_000;

/// The chunks that match the history of a replica.
pub(crate) struct StoredChunks {
    bucket: Arc<dyn Bucket>,
    key: Key,
    /// Those of the compacted copy are first.
    pub(super) chunks: Vec<StoredChunk>,
}

#[derive(Debug, Clone)]
pub(super) struct StoredChunk {
    pub(super) object: String,
    pub(super) chunk: Chunk,
    pub(super) offsets: Range<Offset>,
    pub(super) is_compacted: bool,
}

/// A chunk that could not be read.
pub(super) struct DamagedChunk {
    offsets: Range<Offset>,
    pub(super) since: Instant,
    /// True once the job has begun to upload its records again.
    pub(super) is_replaced: bool,
    pub(super) error: Option<Arc<BucketError>>,
}

impl Entry {
    /// Returns the start of the first damaged chunk that ends after `offset`.
    pub(super) fn first_damaged(&self, offset: Offset) -> Option<Offset> {
        self.damaged.lock().values().filter(|it| it.offsets.end > offset).map(|it| it.offsets.start).min()
    }
}

impl RemoteStorage {
    /// Reports a failed read of the remote part to the leader's job.
    pub(super) fn mark_damaged_at(&self, partition: &Arc<Partition>, offset: Offset) {
        if let (Some(span), Ok(timeline)) =
            (self.catalog(partition).and_then(|it| it.span_at(offset)), self.timeline())
        {
            self.mark_damaged(
                partition,
                timeline.chunk_key(partition.key(), &span.chunk),
                span.base..span.end,
            );
        }
    }

    fn mark_damaged(&self, partition: &Arc<Partition>, object: String, offsets: Range<Offset>) {
        let entry = self.catalogs.entry(partition);
        let mut damaged = entry.damaged.lock();
        if entry.is_leader && damaged.len() < DAMAGED_MAX {
            damaged.entry(object).or_insert(DamagedChunk {
                offsets,
                since: Instant::now(),
                is_replaced: false,
                error: None,
            });
            self.requests.add(partition.key());
        }
    }

    /// Lists the bucket.
    pub(crate) async fn stored_chunks(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
    ) -> Result<StoredChunks, BucketError> {
        if self.has_no_timeline() {
            return Ok(StoredChunks {
                bucket: self.bucket.clone(),
                key: partition.key(),
                chunks: Vec::new(),
            });
        }
        let (key, timeline, start) = (partition.key(), self.timeline()?, partition.local_start_offset());
        let entry = self.catalogs.entry(partition);
        let needed = entry
            .baseline()
            .and_then(|it| it.compacted_copy)
            .map(|it| it.compacted_copy)
            .filter(|it| it.end > start);
        // The caller may drop this future, but a listing must end.
        let (remote, listed, epoch) = (self.clone(), partition.clone(), entry.epoch);
        let listing = task::spawn(async move { remote.list_fully(&entry, &listed).await });
        let catalog = Catalog::new(listing.await.map_err(|_| cancelled())??, &partition.history());
        let copies = self.compacted_copies_if_any(key).await?;
        let (mut chunks, mut superseded) = (Vec::new(), start..start);
        if let Some(stored) = copies.valid(start, &partition.history()) {
            let prefix = timeline.compacted_copy_prefix(key, stored.compacted_copy.id);
            superseded.end = stored.compacted_copy.end;
            chunks.extend(copies.chunks.iter().map(|it| StoredChunk {
                object: format!("{prefix}{}", it.name()),
                chunk: *it,
                offsets: it.base..it.end,
                is_compacted: true,
            }));
        } else if let Some(copy) = needed {
            // The copy has lost an object. An empty chunk represents it, which counts as damaged.
            let chunk = Chunk {
                base: start,
                end: copy.end,
                epoch,
                max_timestamp: Timestamp::NONE,
                written: copy.id,
                upload: None,
                size_bytes: 0,
            };
            chunks.push(StoredChunk {
                object: timeline.compacted_copy_prefix(key, copy.id),
                chunk,
                offsets: start..copy.end,
                is_compacted: true,
            });
        }
        let spans = catalog.spans().iter().filter(|it| it.base < superseded.start || it.end > superseded.end);
        chunks.extend(spans.map(|it| StoredChunk::of(&timeline, key, it)));
        chunks.retain(|it| it.offsets.end > partition.log_start_offset());
        Ok(StoredChunks { bucket: self.bucket.clone(), key, chunks })
    }

    /// Reads all chunks with local records, or the one that `sample` selects from all. The leader's job replaces the damaged
    /// ones. Returns the bytes that were read.
    pub(crate) async fn check_chunks(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        sample: Option<usize>,
    ) -> Result<u64, BucketError> {
        // The chunks of a restore are listed before they are copied.
        if self.running_import().is_some() || partition.log_start_offset() == partition.log_end_offset() {
            return Ok(0);
        }
        let (stored, mut bytes) = (self.stored_chunks(partition).await?, 0);
        for (index, chunk) in stored.chunks.iter().enumerate() {
            if !sample.map_or(chunk.offsets.end > partition.local_start_offset(), |it| {
                it % stored.chunks.len() == index
            }) {
                continue;
            }
            bytes += chunk.chunk.size_bytes;
            self.check_chunk(partition, chunk).await?;
        }
        Ok(bytes)
    }

    /// Returns false if the chunk is damaged or missing. The leader's job replaces it.
    pub(super) async fn check_chunk(
        &self,
        partition: &Arc<Partition>,
        chunk: &StoredChunk,
    ) -> Result<bool, BucketError> {
        match chunk.check(&self.bucket, partition.key()).await {
            Err(error) if is_damage(&error) => {
                self.mark_damaged(partition, chunk.object.clone(), chunk.offsets.clone());
                Ok(false)
            }
            checked => checked.map(|()| true),
        }
    }
}

impl StoredChunks {
    /// Returns the batches of the chunk at the start of `offsets`.
    pub(crate) async fn copy(
        &self,
        is_compacted: bool,
        offsets: Range<Offset>,
    ) -> Result<Copied, BucketError> {
        let missing = |end: Offset| Copied {
            batches: None,
            end: end.min(offsets.end),
            is_intact: false,
            cleaned_to: None,
        };
        let chunk = match self
            .chunks
            .iter()
            .find(|it| it.is_compacted == is_compacted && it.offsets.end > offsets.start)
        {
            Some(chunk) if chunk.offsets.start <= offsets.start => chunk,
            later => return Ok(missing(later.map_or(offsets.end, |it| it.offsets.start))),
        };
        let needed = offsets.start..chunk.offsets.end.min(offsets.end);
        match chunk
            .read(&self.bucket, self.key, |bytes, key, chunk| intact_blocks(bytes, key, chunk, needed))
            .await
        {
            Err(error) if is_damage(&error) => Ok(missing(chunk.offsets.end)),
            read => read.map(|(batches, end)| Copied { batches, ..missing(end) }),
        }
    }
}

impl StoredChunk {
    pub(super) fn of(timeline: &Timeline, key: Key, span: &Span) -> Self {
        let object = timeline.chunk_key(key, &span.chunk);
        Self { object, chunk: span.chunk, offsets: span.base..span.end, is_compacted: false }
    }

    pub(super) async fn check(&self, bucket: &Arc<dyn Bucket>, key: Key) -> Result<(), BucketError> {
        self.read(bucket, key, |bytes, key, chunk| decode_chunk(&bytes, key, chunk).map(drop)).await
    }

    async fn read<T: Send + 'static>(
        &self,
        bucket: &Arc<dyn Bucket>,
        key: Key,
        decode: impl FnOnce(Bytes, Key, Chunk) -> Result<T, PackError> + Send + 'static,
    ) -> Result<T, BucketError> {
        let chunk = self.chunk;
        let bytes = read_object(bucket, &self.object, 0..chunk.size_bytes).await?;
        let decoded =
            task::spawn_blocking(move || decode(bytes, key, chunk)).await.map_err(|_| cancelled())?;
        decoded.map_err(|error| BucketError::Damaged(format!("{}: {error}", self.object)))
    }
}

/// Returns the batches of `offsets` before the first damaged block, and their end. If that block is first, returns only its end.
fn intact_blocks(
    mut bytes: Bytes,
    key: Key,
    chunk: Chunk,
    offsets: Range<Offset>,
) -> Result<(Option<Bytes>, Offset), PackError> {
    let footer = ChunkFooter::decode(&bytes, chunk.size_bytes)?;
    check_footer(&footer, key, chunk)?;
    let (mut found, mut next) = (Vec::<Bytes>::new(), offsets.start);
    for block in &footer.blocks {
        let contents = bytes.split_to(bytes.len().min(block.size_bytes as usize));
        if block.end <= next || next >= offsets.end {
            continue;
        }
        if block.verify(&contents).is_err() {
            return Ok(if found.is_empty() {
                (None, block.end.min(offsets.end))
            } else {
                (Some(found.concat().into()), next)
            });
        }
        let all = batches(contents)
            .collect::<Result<Vec<_>, _>>()
            .map_err(|_| PackError::Damaged("a batch is invalid"))?;
        found.extend(
            all.into_iter()
                .filter(|it| offsets.contains(&it.header().last_offset()))
                .map(RecordBatch::into_bytes),
        );
        next = block.end;
    }
    Ok((Some(found.concat().into()), offsets.end))
}
