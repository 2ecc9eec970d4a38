//! Builds chunks of the new timeline for the restored offsets that no inherited chunk covers.
//!
//! The key and the bytes of such a chunk depend only on the plan and the offsets. Several nodes can therefore rebuild a
//! partition at the same time, and a late PUT changes nothing.

use std::collections::BTreeSet;
use std::mem::take;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use milena_backup::Backup;
use milena_backup::source::{Extent, Layout, Piece, download, is_damage, missing, retried};
use milena_bucket::BucketError;
use milena_core::fetcher::Key;
use milena_core::remote::{CHUNK_BYTES, Chunk};
use milena_protocol::{LeaderEpoch, Offset};
use milena_storage::pack::{ChunkFooter, ChunkInfo};
use milena_storage::{AbortedTransaction, EpochStart};

use super::Importer;
use crate::object_storage::tiering::cache::damaged;
use crate::runtime::task;

/// Memory limit for the chunks that one rebuild is filling. The same limit applies separately to the chunks being uploaded.
const BUFFER_BYTES_MAX: usize = 64 << 20;
/// Limit for the concurrent PUTs of one rebuild.
const PUTS_MAX: usize = 32;

/// Groups the downloaded batches of one offset range into chunks.
struct Builder {
    /// The index of this builder's range in the `extents` of [`Importer::rebuild`].
    index: usize,
    /// The offsets that are not in a finished chunk yet. Empty after the last chunk or an error.
    remaining: Extent,
    log_start: Offset,
    /// The leader epochs of the restored log. Never empty.
    epochs: Vec<(LeaderEpoch, Offset)>,
    aborted: BTreeSet<AbortedTransaction>,
    batches: Vec<u8>,
    batches_end: Offset,
    /// The expected size of a chunk.
    chunk_bytes: usize,
}

/// A chunk without its footer.
struct Draft {
    info: ChunkInfo,
    epoch: LeaderEpoch,
    batches: Bytes,
}

impl Importer {
    /// Builds and uploads chunks for the offset ranges `extents`. Calls `report` for each stored chunk, with the index of its
    /// range. If a range needs a damaged object, `report` gets the error, and the other ranges continue. Sort `extents` by
    /// [`Self::journal_order`] to save GETs.
    pub(super) async fn rebuild(
        &self,
        extents: &[Extent],
        mut report: impl FnMut(usize, Result<Chunk, BucketError>),
    ) -> Result<(), BucketError> {
        let mut queued = Vec::new();
        for (index, layout) in self.source.locate(extents).await?.into_iter().enumerate() {
            match layout.and_then(|layout| self.builder(index, &extents[index], layout)) {
                Ok(builder) => queued.push(builder),
                Err(error) => report(index, Err(error)),
            }
        }
        while !queued.is_empty() {
            let mut stored = self.start_group(&mut queued);
            while let Some((index, result)) = stored.next().await {
                match result {
                    Err(error) if !is_damage(&error) => return Err(error),
                    result => report(index, result),
                }
            }
        }
        Ok(())
    }

    fn builder(
        &self,
        index: usize,
        extent: &Extent,
        mut layout: Layout,
    ) -> Result<(Builder, Layout), BucketError> {
        let unknown = || missing(extent.key, extent.offsets.start);
        let cut = self.source.remote_cut(extent.key).ok_or_else(unknown)?;
        let epochs = cut.history(self.source.plan().epoch).epochs;
        if epochs.is_empty() {
            return Err(unknown());
        }
        let builder = Builder {
            index,
            remaining: extent.clone(),
            log_start: cut.log_start,
            epochs,
            aborted: take(&mut layout.aborted).into_iter().collect(),
            batches: Vec::new(),
            batches_end: extent.offsets.start,
            chunk_bytes: layout.size_bytes().clamp(1, CHUNK_BYTES as u64) as usize,
        };
        Ok((builder, layout))
    }

    /// Starts to rebuild the first offset ranges of `queued`, as many as fit into [`BUFFER_BYTES_MAX`] together.
    fn start_group(
        &self,
        queued: &mut Vec<(Builder, Layout)>,
    ) -> BoxStream<'static, (usize, Result<Chunk, BucketError>)> {
        let (mut count, mut total, mut largest) = (0, 0, 1);
        while let Some((builder, _)) = queued.get(count)
            && total + builder.chunk_bytes <= BUFFER_BYTES_MAX
        {
            (count, total, largest) =
                (count + 1, total + builder.chunk_bytes, builder.chunk_bytes.max(largest));
        }
        let (mut builders, layouts): (Vec<Builder>, Vec<Layout>) = queued.drain(..count).unzip();
        let own = self.own.clone();
        let puts = download(layouts).flat_map(move |(position, piece)| {
            let (index, own) = (builders[position].index, own.clone());
            stream::iter(builders[position].push(piece)).map(move |draft| {
                let own = own.clone();
                async move { (index, store(own, draft).await) }
            })
        });
        puts.buffer_unordered(PUTS_MAX.min(BUFFER_BYTES_MAX / largest)).boxed()
    }
}

impl Builder {
    /// Adds downloaded batches, and returns the chunks that are now complete.
    fn push(&mut self, piece: Result<Piece, BucketError>) -> Vec<Result<Draft, BucketError>> {
        let piece = match piece {
            _ if self.remaining.offsets.is_empty() => return Vec::new(),
            Ok(piece) => piece,
            Err(error) => {
                self.remaining.offsets.start = self.remaining.offsets.end;
                return vec![Err(error)];
            }
        };
        self.aborted.extend(piece.aborted);
        let mut drafts = Vec::new();
        for batch in piece.batches {
            self.finish_up_to(batch.header().base_offset, &mut drafts);
            if !self.batches.is_empty() && self.batches.len() + batch.size_bytes() > CHUNK_BYTES {
                drafts.push(self.finish(self.batches_end));
            }
            if self.batches.is_empty() {
                self.batches.reserve_exact(self.chunk_bytes);
            }
            self.batches.extend_from_slice(batch.bytes());
            self.batches_end = batch.header().next_offset();
        }
        self.finish_up_to(piece.end, &mut drafts);
        drafts.into_iter().map(Ok).collect()
    }

    /// Finishes a chunk at each boundary up to `offset`. A boundary is the end of a leader epoch or of the rebuilt range.
    fn finish_up_to(&mut self, offset: Offset, drafts: &mut Vec<Draft>) {
        while !self.remaining.offsets.is_empty() {
            let extent_end = self.remaining.offsets.end;
            let end =
                self.epochs.get(self.epoch_index() + 1).map_or(extent_end, |next| next.1.min(extent_end));
            if end > offset {
                return;
            }
            drafts.push(self.finish(end));
        }
    }

    /// Returns the index of the current chunk's epoch. Offsets below the start of the first epoch count as part of that epoch.
    fn epoch_index(&self) -> usize {
        self.epochs.iter().rposition(|(_, start)| *start <= self.remaining.offsets.start).unwrap_or(0)
    }

    fn finish(&mut self, end: Offset) -> Draft {
        let (index, base) = (self.epoch_index(), self.remaining.offsets.start);
        let epochs = self.epochs[..=index]
            .iter()
            .map(|&(epoch, start)| EpochStart { epoch, start_offset: start.min(base) });
        self.aborted.retain(|it| it.last_offset >= base);
        let info = ChunkInfo {
            topic_id: self.remaining.key.topic_id,
            partition: self.remaining.key.partition,
            base,
            end,
            log_start: self.log_start,
            epochs: epochs.collect(),
            producers: Vec::new(),
            aborted: self.aborted.iter().copied().filter(|it| it.first_offset < end).collect(),
        };
        self.remaining.offsets.start = end;
        let mut batches = take(&mut self.batches);
        batches.shrink_to_fit();
        Draft { info, epoch: self.epochs[index].0, batches: batches.into() }
    }
}

async fn store(own: Backup, draft: Result<Draft, BucketError>) -> Result<Chunk, BucketError> {
    let Draft { info, epoch, batches } = draft?;
    let (key, base, end) = (Key { topic_id: info.topic_id, partition: info.partition }, info.base, info.end);
    let indexed = batches.clone();
    let built = task::spawn_blocking(move || ChunkFooter::build(info, &indexed)).await;
    let footer = built.map_err(|error| BucketError::Unreachable(error.to_string()))?.map_err(damaged)?;
    let tail = footer.encode().map_err(damaged)?;
    let (max_timestamp, size_bytes) = (footer.max_timestamp(), (batches.len() + tail.len()) as u64);
    let chunk =
        Chunk { base, end, epoch, max_timestamp, written: own.timeline.started(), upload: None, size_bytes };
    let (object, parts) = (own.timeline.chunk_key(key, &chunk), vec![batches, tail]);
    retried(|| own.bucket.put(&object, parts.clone())).await?;
    Ok(chunk)
}
