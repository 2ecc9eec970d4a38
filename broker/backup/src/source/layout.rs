//! Finds the objects that contain a range of restored offsets. Reads only listings and the footers of journals.
//!
//! The oldest records of a restored log come from the ancestors or the compacted copy. Chunks follow, then journals, and last the
//! markers that the plan adds. A journal has many partitions, so one call reads its footer once and uses it for all of them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use futures::future::try_join;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use milena_bucket::BucketError;
use milena_core::fetcher::Key;
use milena_core::remote::{Catalog, Chunk, Entry, History, JournalName, PartitionCut};
use milena_protocol::messages::control_records::EndTxnMarker;
use milena_protocol::records::{BatchBuilder, ControlRecordType, RecordBatch};
use milena_protocol::{Message as _, NodeId, Offset, ProducerId, Timestamp};
use milena_storage::AbortedTransaction;

use super::{
    Extent, GETS_MAX, LISTS_MAX, Level, Source, bucket_error, concurrently, is_damage, list_chunks, missing,
};
use crate::Backup;

/// The objects that contain a range of a partition's offsets, in offset order and without a gap.
#[derive(Default)]
pub struct Layout {
    pub(super) parts: Vec<Part>,
    /// The offsets of the commit markers that become abort markers.
    pub(super) reverted: BTreeSet<Offset>,
    /// The aborted transactions from the journals and the plan. The footers of the chunks can list more.
    pub aborted: Vec<AbortedTransaction>,
}

pub(super) struct Part {
    pub(super) offsets: Range<Offset>,
    /// 0 for the source, and higher for its ancestors.
    pub(super) depth: usize,
    pub(super) backup: Arc<Backup>,
    pub(super) data: Data,
}

pub(super) enum Data {
    /// `cut_end` is the partition's end offset at the point. Aborts in the footer are ignored if their marker is at or above it.
    /// Those transactions were still open at the point, so the plan decides their outcome.
    Chunk {
        prefix: Arc<str>,
        key: Key,
        chunk: Chunk,
        cut_end: Offset,
    },
    Journal {
        name: JournalName,
        position: u64,
        size_bytes: u32,
        crc: u32,
    },
    Markers(Vec<RecordBatch>),
}

/// The part of a requested offset range that is read from one timeline: the source, or one of its ancestors.
struct Share<'a> {
    /// The index of the range in the `extents` of [`Source::locate`].
    index: usize,
    key: Key,
    cut: &'a PartitionCut,
    offsets: Range<Offset>,
}

/// The progress of finding one partition's batches in journals. The search goes backwards from the partition's end. So if several
/// journals have an offset, the newest one is used.
struct Tail {
    /// The offsets for which no journal has been found yet.
    uncovered: Range<Offset>,
    found: Layout,
}

struct Search<'a> {
    level: &'a Level,
    backup: Arc<Backup>,
    depth: usize,
    shares: Vec<Share<'a>>,
}

impl Source {
    /// Finds the objects for each of `extents`. A missing or damaged object fails only the extents that need it.
    pub async fn locate(&self, extents: &[Extent]) -> Result<Vec<Result<Layout, BucketError>>, BucketError> {
        let mut layouts: Vec<Layout> = extents.iter().map(|_| Layout::default()).collect();
        let (mut remaining, mut damage) = (extents.to_vec(), None);
        for (depth, level) in self.levels.iter().enumerate() {
            let shares = self.take_shares(depth, &mut remaining);
            let search = Search { level, backup: Arc::new(level.backup.clone()), depth, shares };
            let chunks = concurrently(LISTS_MAX, search.shares.iter().map(|share| search.chunks(share)));
            let chunks = chunks.try_collect::<Vec<_>>().boxed();
            let (chunks, tails) = try_join(chunks, search.journals(&mut damage)).await?;
            for ((share, chunks), tail) in search.shares.iter().zip(chunks).zip(tails) {
                let layout = &mut layouts[share.index];
                layout.parts.extend(chunks.into_iter().chain(tail.found.parts));
                layout.aborted.extend(tail.found.aborted);
                search.add_markers(share, layout);
            }
        }
        Ok(layouts
            .into_iter()
            .zip(extents)
            .map(|(layout, extent)| layout.checked(extent, damage.as_ref()))
            .collect())
    }

    /// Splits each range in `remaining`, and returns the part that the timeline at `depth` stores. The rest stays in
    /// `remaining`, and is read from the ancestors.
    fn take_shares(&self, depth: usize, remaining: &mut [Extent]) -> Vec<Share<'_>> {
        let mut shares = Vec::new();
        for (index, Extent { key, offsets }) in remaining.iter_mut().enumerate() {
            let cut = self.levels[depth].plan.point.partitions.get(key);
            let Some(cut) = cut.filter(|_| offsets.start < offsets.end) else { continue };
            let ancestor_end =
                self.levels.get(depth + 1).filter(|_| cut.compacted_copy.is_none()).and_then(|ancestor| {
                    // An unclean election may have overwritten the ancestor's last offsets. So stop where a later epoch begins.
                    let later = cut.epochs.iter().find(|(epoch, _)| *epoch > ancestor.plan.epoch);
                    Some(ancestor.remote_cut(*key)?.restored_end().min(later.map_or(cut.end, |it| it.1)))
                });
            let start = ancestor_end.unwrap_or(offsets.start).clamp(offsets.start, offsets.end);
            shares.push(Share { index, key: *key, cut, offsets: start..offsets.end });
            offsets.end = start;
        }
        shares
    }
}

impl Search<'_> {
    fn part(&self, offsets: Range<Offset>, data: Data) -> Part {
        Part { offsets, depth: self.depth, backup: self.backup.clone(), data }
    }

    async fn chunks(&self, share: &Share<'_>) -> Result<Vec<Part>, BucketError> {
        let Share { key, cut, .. } = *share;
        let offsets = share.offsets.start..share.offsets.end.min(cut.chunked);
        if offsets.is_empty() {
            return Ok(Vec::new());
        }
        let Backup { bucket, timeline } = &*self.backup;
        let mut parts = Vec::new();
        let mut add = |prefix: &Arc<str>, chunk: Chunk, used: Range<Offset>| {
            let used = overlap(&used, &offsets);
            if !used.is_empty() {
                parts.push(
                    self.part(used, Data::Chunk { prefix: prefix.clone(), key, chunk, cut_end: cut.end }),
                );
            }
        };
        if let Some(compacted_copy) = cut.compacted_copy {
            let prefix: Arc<str> = timeline.compacted_copy_prefix(key, compacted_copy.id).into();
            let mut chunks = list_chunks(bucket, &prefix).await?;
            chunks.sort_unstable();
            let mut end = offsets.start;
            for chunk in chunks {
                add(&prefix, chunk, chunk.base.max(end)..chunk.end.min(compacted_copy.end));
                end = end.max(chunk.end);
            }
        }
        let prefix: Arc<str> = timeline.partition_prefix(key).into();
        let chunks = list_chunks(bucket, &prefix).await?;
        for span in Catalog::new(chunks, &History { epochs: cut.epochs.clone(), end: cut.chunked }).spans() {
            add(
                &prefix,
                span.chunk,
                cut.compacted_copy.map_or(span.base, |it| it.end.max(span.base))..span.end,
            );
        }
        Ok(parts)
    }

    /// Finds the batches of each of `shares` in the journals. Skips a damaged journal, and stores its error in `damage`. That can
    /// leave a gap in the offsets.
    async fn journals(&self, damage: &mut Option<BucketError>) -> Result<Vec<Tail>, BucketError> {
        let mut tails = Vec::new();
        let mut by_key: BTreeMap<Key, Vec<usize>> = BTreeMap::new();
        let mut runs: BTreeMap<(NodeId, u64), (Timestamp, Timestamp)> = BTreeMap::new();
        for Share { key, cut, offsets, .. } in &self.shares {
            // Search up to the partition's end, because a transaction's abort marker can come after the requested offsets.
            let uncovered = offsets.start.max(cut.chunked)..cut.end;
            if !overlap(&uncovered, offsets).is_empty() && cut.journaled_from.0 >= 0 {
                let (from, until) = (cut.journaled_from, cut.journal.time);
                let times = runs.entry((cut.journal.node, cut.journal.run)).or_insert((from, until));
                *times = (times.0.min(from), times.1.max(until));
                by_key.entry(*key).or_default().push(tails.len());
            }
            tails.push(Tail { uncovered, found: Layout::default() });
        }
        let mut listings =
            concurrently(LISTS_MAX, runs.into_iter().map(|(run, times)| self.list_run(run, times)));
        let mut names: Vec<(JournalName, u64)> = Vec::new();
        while let Some(listed) = listings.next().await {
            names.extend(listed?);
        }
        names.sort_unstable_by_key(|(name, _)| Reverse(name.sequence));
        let mut footers =
            concurrently(GETS_MAX, names.into_iter().map(|(name, size)| self.entries(name, size, &by_key)));
        while let Some(footer) = footers.next().await {
            match footer {
                Ok((name, entries)) => {
                    for entry in &entries {
                        for &index in by_key.get(&entry.key).into_iter().flatten() {
                            self.extend_tail(&mut tails[index], &self.shares[index], name, entry);
                        }
                    }
                }
                Err(error) if is_damage(&error) => *damage = Some(error),
                Err(error) => return Err(error),
            }
        }
        Ok(tails)
    }

    async fn list_run(
        &self,
        (node, run): (NodeId, u64),
        (from, until): (Timestamp, Timestamp),
    ) -> Result<Vec<(JournalName, u64)>, BucketError> {
        let listed = self.backup.journals(node, from..=until).await.map_err(bucket_error)?;
        Ok(listed.into_iter().filter(|(name, _)| name.run == run).collect())
    }

    async fn entries(
        &self,
        name: JournalName,
        size_bytes: u64,
        wanted: &BTreeMap<Key, Vec<usize>>,
    ) -> Result<(JournalName, Vec<Entry>), BucketError> {
        let mut entries = self.backup.journal(name, size_bytes).await.map_err(bucket_error)?.entries;
        entries.retain(|entry| wanted.contains_key(&entry.key));
        entries.shrink_to_fit();
        Ok((name, entries))
    }

    fn extend_tail(&self, tail: &mut Tail, share: &Share<'_>, name: JournalName, entry: &Entry) {
        let (last, covered) = (share.cut.journal, overlap(&(entry.base..entry.end), &tail.uncovered));
        let is_in_cut = (name.node, name.run) == (last.node, last.run)
            && name.sequence <= last.sequence
            && name.time >= share.cut.journaled_from;
        if !is_in_cut || covered.is_empty() || covered.end < tail.uncovered.end {
            return;
        }
        tail.uncovered.end = covered.start;
        let aborts = entry.ended.iter().filter(|it| !it.is_commit && covered.contains(&it.marker));
        tail.found.aborted.extend(aborts.filter_map(|it| abort(it.producer, it.first, it.marker)));
        let (Entry { position, size_bytes, crc, .. }, used) = (entry, overlap(&covered, &share.offsets));
        if !used.is_empty() {
            let data = Data::Journal { name, position: *position, size_bytes: *size_bytes, crc: *crc };
            tail.found.parts.push(self.part(used, data));
        }
    }

    fn add_markers(&self, share: &Share<'_>, layout: &mut Layout) {
        let (cut, plan) = (share.cut, &self.level.plan);
        layout
            .reverted
            .extend(cut.reverted.iter().map(|it| it.marker).filter(|marker| *marker < share.offsets.end));
        layout.aborted.extend(cut.reverted.iter().filter_map(|it| abort(it.producer, it.first, it.marker)));
        // -1 is below every coordinator epoch, so the partition still accepts later markers from any coordinator.
        let value = EndTxnMarker { coordinator_epoch: -1 }.to_versioned_bytes(0);
        let mut markers = Vec::new();
        for (&(open, is_commit), count) in cut.added.iter().zip(0_i64..) {
            let offset = cut.end + count;
            let kind = if is_commit { ControlRecordType::Commit } else { ControlRecordType::Abort };
            let marker = BatchBuilder::control(kind, plan.point.time, &value)
                .base_offset(offset)
                .leader_epoch(plan.epoch);
            markers.push(marker.producer(open.producer, open.epoch, -1).transactional().build());
            layout.aborted.extend(abort(open.producer, open.first, offset).filter(|_| !is_commit));
        }
        let used = overlap(&(cut.end..cut.restored_end()), &share.offsets);
        if !used.is_empty() {
            layout.parts.push(self.part(used, Data::Markers(markers)));
        }
    }
}

impl Layout {
    /// Returns an upper bound of the size of the batches.
    pub fn size_bytes(&self) -> u64 {
        let sizes = self.parts.iter().map(|part| match &part.data {
            Data::Chunk { chunk, .. } => chunk.size_bytes,
            Data::Journal { size_bytes, .. } => u64::from(*size_bytes),
            Data::Markers(markers) => markers.iter().map(|marker| marker.size_bytes() as u64).sum(),
        });
        sizes.fold(0, u64::saturating_add)
    }

    fn checked(mut self, extent: &Extent, damage: Option<&BucketError>) -> Result<Self, BucketError> {
        self.parts.sort_by_key(|part| part.offsets.start);
        let mut end = extent.offsets.start;
        for part in &self.parts {
            if part.offsets.start != end {
                break;
            }
            end = part.offsets.end;
        }
        if end >= extent.offsets.end {
            return Ok(self);
        }
        Err(match (missing(extent.key, end), damage) {
            (BucketError::Damaged(gap), Some(damage)) => BucketError::Damaged(format!("{gap}; {damage}")),
            (gap, _) => gap,
        })
    }
}

/// Builds an `AbortedTransaction` for a chunk's footer. Returns `None` if the transaction has no records. Readers of chunks
/// ignore `last_stable_offset`, so it is 0.
pub(super) fn abort(producer_id: ProducerId, first: Offset, marker: Offset) -> Option<AbortedTransaction> {
    let last_stable_offset = Offset::ZERO;
    (first < marker).then_some(AbortedTransaction {
        first_offset: first,
        producer_id,
        last_offset: marker,
        last_stable_offset,
    })
}

fn overlap(a: &Range<Offset>, b: &Range<Offset>) -> Range<Offset> {
    a.start.max(b.start)..a.end.min(b.end)
}
