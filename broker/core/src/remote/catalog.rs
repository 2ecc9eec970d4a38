//! Decides which listed chunks of a partition a replica may read, and which can be deleted.
//!
//! Only one leader writes in a leader epoch. So two logs with the same epoch have the same records in it, although one log can
//! end the epoch earlier. The key of a chunk is therefore enough to classify the chunk:
//!
//! - A chunk is *valid* if the replica's history has its epoch, and it has the size in its name.
//! - It is *clipped* if it extends beyond that epoch's end or the high watermark. The replica ignores the records beyond.
//! - It is *replaced* if a valid, unclipped chunk of the same epoch contains all its offsets. If two chunks have equal offsets,
//!   the one with the smaller name is replaced. All replicas thus choose the same one, and the other is not deleted too.

use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::ops::Range;

use milena_protocol::{LeaderEpoch, Offset, SegmentInfo, SegmentTime, Timestamp};

use super::Chunk;
use crate::retention::{self, Limits, LogState};

/// The leader epochs of a replica's committed records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct History {
    /// Each leader epoch with its first offset, in ascending order.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
    /// The high watermark.
    pub end: Offset,
}

/// The offsets that a replica reads from one chunk. A span is never empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    /// The chunk.
    pub chunk: Chunk,
    /// The first offset. It is above the chunk's base if the previous span already has the chunk's first offsets.
    pub base: Offset,
    /// The offset after the last one. It is below the chunk's end if the replica's history lacks the chunk's last records.
    pub end: Offset,
}

/// The listed chunks of one partition, checked against a replica's history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Catalog {
    chunks: Vec<Chunk>,
    spans: Vec<Span>,
    replaced: BTreeSet<Chunk>,
}

impl Catalog {
    /// Builds the catalog. `chunks` can be in any order and can have duplicates.
    pub fn new(mut chunks: Vec<Chunk>, history: &History) -> Self {
        chunks
            .sort_by_key(|chunk| (Chunk { size_bytes: 0, ..*chunk }, !chunk.is_complete(), chunk.size_bytes));
        // An object that was listed twice with different sizes must count once, or it would replace itself.
        chunks.dedup_by_key(|chunk| Chunk { size_bytes: 0, ..*chunk });
        let mut valid: Vec<Span> = chunks.iter().filter_map(|chunk| history.valid_part(*chunk)).collect();
        let replaced = replaced_chunks(&valid);
        valid.retain(|span| !replaced.contains(&span.chunk));
        let catalog = Self { chunks, spans: without_overlaps(valid), replaced };
        catalog.check_invariants(history);
        catalog
    }

    fn check_invariants(&self, history: &History) {
        debug_assert!(self.spans.is_sorted_by(|a, b| a.end <= b.base), "spans ascend and do not overlap");
        for Span { chunk, base, end } in &self.spans {
            debug_assert!(base < end, "a span is not empty");
            debug_assert!(chunk.base <= *base && *end <= chunk.end, "a span is within its chunk");
            debug_assert!(*end <= history.end, "a span has only committed records");
            debug_assert!(!self.replaced.contains(chunk), "a replaced chunk is not read");
        }
        let is_covered = |it: &Chunk| self.span_at(it.base).and(self.span_at(it.end + -1)).is_some();
        debug_assert!(
            self.replaced.iter().all(is_covered),
            "other chunks have the records of a replaced one"
        );
    }

    /// Returns all listed chunks in ascending order, including those that the replica must not read.
    pub fn chunks(&self) -> &[Chunk] {
        &self.chunks
    }

    /// Returns the spans in ascending order. They do not overlap, but there can be gaps between them.
    pub fn spans(&self) -> &[Span] {
        &self.spans
    }

    /// Returns the span that contains `offset`.
    pub fn span_at(&self, offset: Offset) -> Option<Span> {
        self.spans_from(offset).first().copied().filter(|span| span.base <= offset)
    }

    /// Returns the first offset at or after `from` that no span contains.
    pub fn covered_end(&self, from: Offset) -> Offset {
        let mut end = from;
        for span in self.spans_from(from) {
            if span.base > end {
                break;
            }
            end = span.end;
        }
        end
    }

    /// Returns the chunk after which a new replica starts to fetch. That is the first chunk that ends at or after `from`, or the
    /// last chunk if none does. Skips a chunk whose last batches are not in the history, because its producer state includes them.
    pub fn resume_point(&self, from: Offset) -> Option<Chunk> {
        let (before, after) = self.spans.split_at(self.spans.partition_point(|span| span.end < from));
        after.iter().chain(before.iter().rev()).find(|span| !span.is_clipped()).map(|span| span.chunk)
    }

    /// Returns a log start offset for a replica that has lost its own. The lost offset must be within `remote`.
    ///
    /// The result is the first offset in `remote` that a chunk contains, or `remote.end` if there is none. Invalid chunks count
    /// too, so the new log start causes no chunk in `remote` to be deleted. The catalog must come from a full listing.
    pub fn confirmed_start(&self, remote: Range<Offset>) -> Offset {
        let first = self.chunks.iter().find(|chunk| chunk.end > remote.start);
        first.map_or(remote.end, |chunk| chunk.base.max(remote.start).min(remote.end))
    }

    /// Applies retention to the remote part `remote`, and returns the new log start offset. Stops at a gap between spans.
    pub fn retained_start(
        &self,
        remote: Range<Offset>,
        local_bytes: u64,
        limits: Limits,
        now: Timestamp,
    ) -> Offset {
        let spans = self.spans_from(remote.start).iter().take_while(|span| span.base < remote.end);
        let chunks = spans.map(|span| {
            // If only a part of a chunk is used, the size of that part is unknown. Counting it as 0 never deletes too much.
            let is_whole = span.base == span.chunk.base && !span.is_clipped() && span.end <= remote.end;
            SegmentInfo {
                offsets: span.base..span.end.min(remote.end),
                size_bytes: if is_whole { span.chunk.size_bytes } else { 0 },
                time: SegmentTime::At(span.chunk.retention_timestamp()),
            }
        });
        let local = SegmentInfo {
            offsets: remote.end..Offset(i64::MAX),
            size_bytes: local_bytes,
            time: SegmentTime::Unknown,
        };
        let deletable_end = self.covered_end(remote.start).min(remote.end);
        let log = LogState { start: remote.start, deletable_end, ..LogState::default() };
        retention::decide(now, &Vec::from_iter(chunks.chain([local])), limits, log)
            .map_or(remote.start, |it| it.end)
    }

    /// Returns the chunks that can be deleted, in ascending order: the replaced ones, and those that end at or below `floor`.
    /// `floor` applies only to epochs up to `leader_epoch`, because a later leader can have written new records below `floor`.
    pub fn garbage(&self, floor: Option<Offset>, leader_epoch: LeaderEpoch) -> Vec<Chunk> {
        let is_expired =
            |chunk: &Chunk| chunk.epoch <= leader_epoch && floor.is_some_and(|floor| chunk.end <= floor);
        let mut needed = self.spans.iter().filter(|span| Some(span.end) > floor);
        debug_assert!(
            !needed.any(|span| is_expired(&span.chunk)),
            "a chunk that a replica needs does not expire"
        );
        self.chunks
            .iter()
            .copied()
            .filter(|chunk| is_expired(chunk) || self.replaced.contains(chunk))
            .collect()
    }

    /// Returns the spans that end above `offset`.
    fn spans_from(&self, offset: Offset) -> &[Span] {
        &self.spans[self.spans.partition_point(|span| span.end <= offset)..]
    }
}

impl History {
    /// Returns the part of `chunk` that is in this history, if any. That part ends no later than the chunk's epoch. The epoch's
    /// first offset is not checked, because retention and compaction make it differ between replicas.
    fn valid_part(&self, chunk: Chunk) -> Option<Span> {
        let index = self.epochs.binary_search_by_key(&chunk.epoch, |(epoch, _)| *epoch).ok()?;
        let epoch_end = self.epochs.get(index + 1).map_or(self.end, |(_, start)| *start);
        let end = chunk.end.min(epoch_end).min(self.end);
        (chunk.base < end && chunk.is_complete()).then_some(Span { chunk, base: chunk.base, end })
    }
}

impl Span {
    fn is_clipped(&self) -> bool {
        self.end < self.chunk.end
    }
}

fn replaced_chunks(valid: &[Span]) -> BTreeSet<Chunk> {
    let mut unclipped: Vec<&Chunk> =
        valid.iter().filter(|span| !span.is_clipped()).map(|span| &span.chunk).collect();
    // Sort so that each chunk comes after all chunks that replace it.
    unclipped.sort_by(|a, b| (a.base, b.end).cmp(&(b.base, a.end)).then_with(|| b.name().cmp(&a.name())));
    let mut ends: BTreeMap<LeaderEpoch, Offset> = BTreeMap::new();
    let mut replaced = BTreeSet::new();
    for chunk in unclipped {
        let end = ends.entry(chunk.epoch).or_insert(chunk.base);
        if chunk.end <= *end {
            replaced.insert(*chunk);
        } else {
            *end = chunk.end;
        }
    }
    replaced
}

/// Chooses spans that cover the offsets of `valid` without overlap. `valid` is sorted by base. Each step takes the span with the
/// highest end, and prefers an unclipped one.
fn without_overlaps(valid: Vec<Span>) -> Vec<Span> {
    let mut spans: Vec<Span> = Vec::with_capacity(valid.len());
    let mut valid = valid.into_iter().peekable();
    while let Some(next) = valid.peek() {
        let base = spans.last().map_or(next.base, |last| last.end.max(next.base));
        let begun = iter::from_fn(|| valid.next_if(|span| span.base <= base));
        let best = begun.filter(|span| span.end > base).max_by_key(|span| (span.end, !span.is_clipped()));
        spans.extend(best.map(|span| Span { base, ..span }));
    }
    spans
}
