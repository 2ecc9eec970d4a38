//! The listed chunks of one partition, as one replica may use them.
//!
//! A leader epoch has one writer, so two copies of it agree up to the shorter end. A chunk is therefore *valid* if the replica's
//! history has its epoch. It is *clipped* at the end of that epoch and at the high watermark. A chunk is *replaced* if a valid,
//! unclipped chunk of the same epoch contains its range. Of two equal ranges, the smaller name is replaced. This order does not
//! depend on the replica, so two leaders never delete both chunks.

use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::ops::Range;

use milena_protocol::{LeaderEpoch, Offset, Timestamp};

use super::Chunk;

/// The committed part of a replica's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct History {
    /// Each leader epoch with its first offset, in ascending order.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
    /// The high watermark.
    pub end: Offset,
}

/// The part of a chunk that a replica uses. It is never empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    /// The chunk.
    pub chunk: Chunk,
    /// The first offset. It is above the chunk's base if the previous span overlaps the chunk.
    pub base: Offset,
    /// The offset after the last one. It is below the chunk's end if the chunk is clipped.
    pub end: Offset,
}

/// The total retention of a partition. `None` is unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// `retention.ms`.
    pub age_ms_max: Option<i64>,
    /// `retention.bytes`.
    pub bytes_max: Option<u64>,
}

/// A listing of one partition, compared with a replica's history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Catalog {
    chunks: Vec<Chunk>,
    spans: Vec<Span>,
    replaced: BTreeSet<Chunk>,
}

impl Catalog {
    /// Builds the catalog. `chunks` can be in any order and can have duplicates.
    pub fn new(mut chunks: Vec<Chunk>, history: &History) -> Self {
        chunks.sort();
        // One object that appears with two sizes must not replace itself.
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

    /// Returns all chunks in ascending order, including those that are not valid.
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

    /// Returns the chunk at whose end a new replica can continue: the first that ends at or after `from`, otherwise the last.
    /// Skips clipped chunks, because their producer state includes batches that the history lacks.
    pub fn resume_point(&self, from: Offset) -> Option<Chunk> {
        let (before, after) = self.spans.split_at(self.spans.partition_point(|span| span.end < from));
        after.iter().chain(before.iter().rev()).find(|span| !span.is_clipped()).map(|span| span.chunk)
    }

    /// Returns the log start for a replica that knows only that it is in `remote`. The result skips no chunk of any epoch, so it
    /// cannot cause a deletion. Needs a full listing.
    pub fn confirmed_start(&self, remote: Range<Offset>) -> Offset {
        let first = self.chunks.iter().find(|chunk| chunk.end > remote.start);
        first.map_or(remote.end, |chunk| chunk.base.max(remote.start).min(remote.end))
    }

    /// Returns the log start after retention. `remote` is `log start..local start`, and the result is at most its end. Expiry
    /// stops at a gap. As in Apache Kafka, a chunk expires by size only if the rest of the log still reaches the limit.
    pub fn retained_start(
        &self,
        remote: Range<Offset>,
        local_bytes: u64,
        limits: Limits,
        now: Timestamp,
    ) -> Offset {
        let spans = self.spans_from(remote.start).iter().take_while(|span| span.base < remote.end);
        // The size of a part of a chunk is unknown. Counting it as 0 can only keep more records.
        let size = |span: &Span| {
            let is_whole = span.base == span.chunk.base && !span.is_clipped() && span.end <= remote.end;
            if is_whole { u128::from(span.chunk.size_bytes) } else { 0 }
        };
        let mut rest_bytes = u128::from(local_bytes) + spans.clone().map(size).sum::<u128>();
        let mut start = remote.start;
        for span in spans {
            rest_bytes -= size(span);
            let Chunk { max_timestamp, written, .. } = span.chunk;
            let age_ms = now.ms_since(if max_timestamp.0 < 0 { written } else { max_timestamp });
            let is_expired = limits.age_ms_max.is_some_and(|max| age_ms > max)
                || limits.bytes_max.is_some_and(|max| rest_bytes >= u128::from(max));
            if span.base > start || !is_expired {
                break;
            }
            start = span.end.min(remote.end);
        }
        debug_assert!(remote.is_empty() || start >= remote.start, "retention does not lower the log start");
        debug_assert!(remote.is_empty() || start <= remote.end, "remote retention keeps the local records");
        start
    }

    /// Returns the replaced and the expired chunks in ascending order. `floor` is the lowest log start of all assigned replicas,
    /// if it is known. A chunk above `leader_epoch` never expires, because a later leader can have used its offsets again.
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
    /// The base is not compared with the epoch's start: retention and compaction make that start differ between replicas.
    fn valid_part(&self, chunk: Chunk) -> Option<Span> {
        let index = self.epochs.binary_search_by_key(&chunk.epoch, |(epoch, _)| *epoch).ok()?;
        let epoch_end = self.epochs.get(index + 1).map_or(self.end, |(_, start)| *start);
        let end = chunk.end.min(epoch_end).min(self.end);
        (chunk.base < end).then_some(Span { chunk, base: chunk.base, end })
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
    // In this order, a chunk comes after all chunks that replace it.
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

/// Covers the offsets of `valid`, which is sorted by base. Each step takes the span that reaches furthest, and an unclipped one
/// in a tie.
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
