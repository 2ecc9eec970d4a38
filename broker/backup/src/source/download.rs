//! Downloads and verifies the restored batches of many partitions, from the objects that `layout` has found.
//!
//! Each chunk needs one GET. Batches that are close together in a journal share one GET. The GETs run concurrently, but each
//! partition's batches are returned in offset order.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::fmt::Display;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, FuturesOrdered};
use futures::{FutureExt as _, StreamExt as _};
use milena_bucket::{Bucket, BucketError};
use milena_core::fetcher::Key;
use milena_core::remote::Chunk;
use milena_protocol::records::{BatchBuilder, ControlRecordType, RecordBatch, batches};
use milena_protocol::{NodeId, Offset};
use milena_storage::AbortedTransaction;
use milena_storage::pack::{self, ChunkFooter, PackError};

use super::layout::{Data, Layout, Part, abort};
use super::{GETS_MAX, is_damage, list_chunks, retried};

/// No further GET starts while the running GETs have at least this total size.
const IN_FLIGHT_BYTES_MAX: u64 = 64 << 20;
/// Limit for the size of a GET that reads the batches of several partitions from one journal.
const SHARED_BYTES_MAX: u64 = 4 << 20;
/// Two ranges of a journal share a GET only if at most this many unneeded bytes lie between them.
const UNUSED_BYTES_MAX: u64 = 256 << 10;
/// A larger GET is rejected as damage. Only a single batch of about this size could make a valid object so large.
const GET_BYTES_MAX: u64 = 1 << 30;

/// The restored batches of one partition from one chunk or journal, or the markers that the plan adds.
pub struct Piece {
    /// The batches, in offset order.
    pub batches: Vec<RecordBatch>,
    /// The offset after this piece. If compaction has removed the last records, the last batch ends below it.
    pub end: Offset,
    /// The aborted transactions from the chunk's footer. Empty unless the piece comes from a chunk.
    pub aborted: Vec<AbortedTransaction>,
}

/// The index of a layout, and one of its pieces.
type Item = (usize, Result<Piece, BucketError>);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Chunks,
    Journal { sequence: u64, node: NodeId, run: u64 },
    Markers,
}

struct Get {
    bucket: Arc<dyn Bucket>,
    object: String,
    /// The bytes to read. Empty for the markers that the plan adds, which need no request.
    range: Range<u64>,
    parts: Vec<(usize, Part)>,
}

struct Download {
    queued: VecDeque<Get>,
    running: FuturesOrdered<BoxFuture<'static, (Get, Result<Bytes, BucketError>)>>,
    running_bytes: u64,
    /// For each layout, the offsets of the commit markers that become abort markers.
    reverted: Vec<BTreeSet<Offset>>,
}

/// Yields the pieces of all layouts, each with its layout's index. After an error, ignore the remaining pieces of that layout.
pub fn download(layouts: Vec<Layout>) -> BoxStream<'static, Item> {
    let (mut parts, mut reverted) = (Vec::new(), Vec::new());
    for (index, layout) in layouts.into_iter().enumerate() {
        parts.extend(layout.parts.into_iter().map(|part| (index, part)));
        reverted.push(layout.reverted);
    }
    let download =
        Download { queued: plan_gets(parts), running: FuturesOrdered::new(), running_bytes: 0, reverted };
    stream::unfold(download, Download::advance).flat_map(stream::iter).boxed()
}

fn plan_gets(mut parts: Vec<(usize, Part)>) -> VecDeque<Get> {
    // The sort is stable, so the chunks of a layout keep their order.
    parts.sort_by_key(|(_, part)| (Reverse(part.depth), part.stage(), part.range().start));
    let (mut gets, mut previous) = (VecDeque::<Get>::new(), None);
    for (index, part) in parts {
        let (range, place) = (part.range(), (part.depth, part.stage()));
        let is_same_journal =
            previous.replace(place) == Some(place) && matches!(part.data, Data::Journal { .. });
        if let Some(get) = gets.back_mut()
            && is_same_journal
            && range.start.saturating_sub(get.range.end) <= UNUSED_BYTES_MAX
            && range.end - get.range.start <= SHARED_BYTES_MAX
        {
            get.range.end = get.range.end.max(range.end);
            get.parts.push((index, part));
        } else {
            let (bucket, object) = (part.backup.bucket.clone(), part.object());
            gets.push_back(Get { bucket, object, range, parts: vec![(index, part)] });
        }
    }
    gets
}

impl Download {
    async fn advance(mut self) -> Option<(Vec<Item>, Self)> {
        while self.running.len() < GETS_MAX
            && self.running_bytes < IN_FLIGHT_BYTES_MAX
            && let Some(get) = self.queued.pop_front()
        {
            self.running_bytes += get.size_bytes();
            self.running.push_back(get.send().boxed());
        }
        let (mut get, mut body) = self.running.next().await?;
        self.running_bytes -= get.size_bytes();
        if body.as_ref().is_err_and(is_damage) {
            body = get.read_replacement().await.transpose().unwrap_or(body);
        }
        let mut items = Vec::new();
        for (index, part) in get.parts {
            let piece = body.clone().and_then(|body| {
                let range = part.range();
                let bytes = body
                    .slice((range.start - get.range.start) as usize..(range.end - get.range.start) as usize);
                part.decode(bytes, &self.reverted[index]).map_err(|error| damaged(&get.object, error))
            });
            items.push((index, piece));
        }
        Some((items, self))
    }
}

impl Get {
    fn size_bytes(&self) -> u64 {
        GET_BYTES_MAX.min(self.range.end - self.range.start)
    }

    async fn send(self) -> (Self, Result<Bytes, BucketError>) {
        let body = read_object(&self.bucket, &self.object, self.range.clone()).await;
        (self, body)
    }

    /// If this GET's chunk has been replaced and deleted, reads the new chunk instead. Otherwise returns `None`. This can happen
    /// while the source cluster still runs: its leaders delete replaced chunks until they see the restore's pin.
    async fn read_replacement(&mut self) -> Result<Option<Bytes>, BucketError> {
        let Some((_, part)) = self.parts.first_mut() else { return Ok(None) };
        let Data::Chunk { prefix, chunk, .. } = &mut part.data else { return Ok(None) };
        let listed = list_chunks(&self.bucket, prefix).await?;
        let Some(found) = replacement(&listed, *chunk) else { return Ok(None) };
        *chunk = found;
        (self.object, self.range) = (part.object(), part.range());
        read_object(&self.bucket, &self.object, self.range.clone()).await.map(Some)
    }
}

impl Part {
    fn stage(&self) -> Stage {
        match &self.data {
            Data::Chunk { .. } => Stage::Chunks,
            Data::Journal { name, .. } => {
                Stage::Journal { sequence: name.sequence, node: name.node, run: name.run }
            }
            Data::Markers(_) => Stage::Markers,
        }
    }

    fn object(&self) -> String {
        match &self.data {
            Data::Chunk { prefix, chunk, .. } => format!("{prefix}{}", chunk.name()),
            Data::Journal { name, .. } => self.backup.timeline.journal_key(*name),
            Data::Markers(_) => "the plan".to_owned(),
        }
    }

    fn range(&self) -> Range<u64> {
        match self.data {
            Data::Chunk { chunk, .. } => 0..chunk.size_bytes,
            Data::Journal { position, size_bytes, .. } => {
                position..position.saturating_add(size_bytes.into())
            }
            Data::Markers(_) => 0..0,
        }
    }

    fn decode(self, bytes: Bytes, reverted: &BTreeSet<Offset>) -> Result<Piece, PackError> {
        let mut piece = Piece { batches: Vec::new(), end: self.offsets.end, aborted: Vec::new() };
        let stored = match self.data {
            Data::Chunk { key, chunk, cut_end, .. } => {
                let (footer, batches) = decode_chunk(&bytes, key, chunk)?;
                let aborts = footer.info.aborted.iter().filter(|it| it.last_offset < cut_end);
                piece
                    .aborted
                    .extend(aborts.filter_map(|it| abort(it.producer_id, it.first_offset, it.last_offset)));
                batches
            }
            Data::Journal { crc, .. } if pack::checksum(&bytes) == crc => parse(bytes)?,
            Data::Journal { .. } => {
                return Err(PackError::Damaged("the batches of a partition have the wrong CRC"));
            }
            Data::Markers(markers) => markers,
        };
        let mut end = Offset::ZERO;
        for batch in stored {
            let (base, next) = (batch.header().base_offset, batch.header().next_offset());
            if base < end || next <= base {
                return Err(PackError::Damaged("the offsets of the batches do not ascend"));
            }
            end = next;
            // Two objects can contain the same batch. To return it only once, use the part whose range has its last offset.
            if self.offsets.start < next && next <= self.offsets.end {
                let batch = if reverted.contains(&base) { as_abort(&batch) } else { Some(batch) };
                piece
                    .batches
                    .push(batch.ok_or(PackError::Damaged("a commit marker of the plan is missing"))?);
            }
        }
        Ok(piece)
    }
}

/// Checks the whole object of a chunk, and returns its footer and its batches.
pub fn decode_chunk(
    bytes: &Bytes,
    key: Key,
    chunk: Chunk,
) -> Result<(ChunkFooter, Vec<RecordBatch>), PackError> {
    let footer = ChunkFooter::decode(bytes, chunk.size_bytes)?;
    check_footer(&footer, key, chunk)?;
    let mut rest = bytes.clone();
    for block in &footer.blocks {
        block.verify(&rest.split_to(rest.len().min(block.size_bytes as usize)))?;
    }
    Ok((footer, parse(bytes.slice(..bytes.len() - rest.len()))?))
}

fn replacement(listed: &[Chunk], old: Chunk) -> Option<Chunk> {
    let containing =
        listed.iter().copied().filter(|it| it.epoch == old.epoch && it.base <= old.base && old.end <= it.end);
    containing.max_by_key(|it| (it.end, Reverse(it.base), it.written)).filter(|_| !listed.contains(&old))
}

fn parse(bytes: Bytes) -> Result<Vec<RecordBatch>, PackError> {
    let valid = batches(bytes).map(|batch| batch.ok().filter(|batch| batch.check_crc().is_ok()));
    valid.collect::<Option<_>>().ok_or(PackError::Damaged("a batch has the wrong format, length or CRC"))
}

fn as_abort(marker: &RecordBatch) -> Option<RecordBatch> {
    let header = marker.header();
    let record = marker.records().ok().filter(|_| header.attributes.is_control())?.next()?.ok()?;
    let builder = BatchBuilder::control(ControlRecordType::Abort, record.timestamp, record.value.as_deref()?)
        .base_offset(header.base_offset)
        .leader_epoch(header.leader_epoch)
        .producer(header.producer_id, header.producer_epoch, header.base_sequence);
    Some(builder.transactional().build())
}

/// Checks that a chunk's footer has the same partition, offsets, timestamp and leader epoch as the chunk's key.
pub fn check_footer(footer: &ChunkFooter, key: Key, chunk: Chunk) -> Result<(), PackError> {
    let info = &footer.info;
    let stored = Key { topic_id: info.topic_id, partition: info.partition };
    if (stored, info.base, info.end, footer.max_timestamp())
        != (key, chunk.base, chunk.end, chunk.max_timestamp)
        || info.epochs.last().is_some_and(|last| last.epoch != chunk.epoch)
    {
        return Err(PackError::Damaged("the footer does not match the object's key"));
    }
    Ok(())
}

/// Reads exactly `range` of an object. Reports a missing object as [`BucketError::Damaged`].
pub async fn read_object(
    bucket: &Arc<dyn Bucket>,
    object: &str,
    range: Range<u64>,
) -> Result<Bytes, BucketError> {
    let size_bytes = range.end - range.start;
    if size_bytes == 0 {
        return Ok(Bytes::new());
    }
    if size_bytes > GET_BYTES_MAX {
        return Err(damaged(object, "the object is too large"));
    }
    match retried(|| bucket.get(object, Some(range.clone()))).await {
        Ok(body) if body.len() as u64 != size_bytes => {
            Err(damaged(object, "the response has the wrong size"))
        }
        Err(BucketError::NotFound) => Err(damaged(object, BucketError::NotFound)),
        result => result,
    }
}

fn damaged(object: &str, reason: impl Display) -> BucketError {
    BucketError::Damaged(format!("{object}: {reason}"))
}
