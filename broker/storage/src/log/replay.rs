//! Replays the batches after a producer snapshot: to restore the producer state, and to repair the aborted index.
//!
//! A replay reads the segments directly, so it also sees the batches below the log start offset. Unlike Apache Kafka, it applies
//! them, because a producer may retry a batch that has since been deleted.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_protocol::Offset;
use milena_protocol::records::BatchHeader;

use super::{Log, Writer};
use crate::aborted::AbortedTransaction;
use crate::error::StorageError;
use crate::producers::{ProducerEntry, ProducerState};
use crate::segment::{Checker, Segment, SegmentEnd};
use crate::transactions::{EndedTransactions, OpenTransactions, ends_transaction};

type OnAbort<'a> = dyn FnMut(&Segment, AbortedTransaction) -> Result<(), StorageError> + 'a;

/// The producer state of a log at a batch boundary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProducersAt {
    /// The state includes the batches below this offset.
    pub offset: Offset,
    /// The producers, with their open transactions.
    pub entries: Vec<ProducerEntry>,
}

impl Log {
    /// Restores the producer state into `producers`, which must be empty. Call this after the log was opened or truncated.
    /// Returns the offset at which the replay began.
    ///
    /// # Errors
    /// Disk errors and `Corrupt`. The log is then closed, because the producer state is incomplete.
    pub fn replay(&self, producers: &mut dyn ProducerState) -> Result<Offset, StorageError> {
        let mut writer = self.lock_to_change()?;
        self.or_close(|| self.replay_into(&mut writer, producers))
    }

    pub(super) fn replay_into(
        &self,
        writer: &mut Writer,
        producers: &mut dyn ProducerState,
    ) -> Result<Offset, StorageError> {
        let end = self.end_offset();
        let (from, open) = self.replay_range(end..end, producers, &mut |_, _| Ok(()))?;
        debug_assert!((self.first_base_offset()..=end).contains(&from), "a replay starts in the segments");
        writer.transactions = Some(open);
        Ok(from)
    }

    /// Returns the producer state at `offset`, which must be a batch boundary. `scratch` must be empty. Appends wait only while
    /// the snapshot is read.
    ///
    /// `seed` is an earlier result, with no truncation since. The replay begins there if that is later than the snapshot. At
    /// equal offsets it uses the snapshot, which has no expired producers.
    ///
    /// # Errors
    /// `OutOfRange` if `offset` is outside the segments, or if they were truncated or deleted during the call. Also disk errors
    /// and `Corrupt`. The log stays open.
    pub fn producers_at(
        &self,
        offset: Offset,
        seed: Option<&ProducersAt>,
        scratch: &mut dyn ProducerState,
    ) -> Result<ProducersAt, StorageError> {
        let writer = self.lock_to_change()?;
        let (first, truncations) = (self.first_base_offset(), self.truncations.load(Ordering::Acquire));
        if !(first..=self.end_offset()).contains(&offset) {
            return Err(self.out_of_range(offset));
        }
        let snapshot = self.read_snapshot(offset)?;
        drop(writer);
        let seed_min = snapshot.as_ref().map_or(first, |(at, _)| *at + 1);
        let seed = seed.filter(|seed| (seed_min..=offset).contains(&seed.offset));
        let (from, entries) =
            seed.map(|seed| (seed.offset, seed.entries.clone())).or(snapshot).unwrap_or((first, Vec::new()));
        let replayed = self.replay_after(entries, from..offset, true, scratch, &mut |_, _| Ok(()));
        if self.first_base_offset() > from || self.truncations.load(Ordering::Acquire) != truncations {
            return Err(self.out_of_range(from));
        }
        replayed.map(|_| ProducersAt { offset, entries: scratch.snapshot().unwrap_or_default() })
    }

    /// Returns the base offsets of the segments whose producer snapshots were not synced, in order. After opening the log, pass
    /// each offset to [`Log::repair_snapshot`].
    pub fn unsynced_base_offsets(&self) -> Vec<Offset> {
        let segments = self.segments.load();
        segments[index_of(&segments, self.recovery_point()) + 1..].iter().map(|it| it.base_offset).collect()
    }

    /// Rewrites the producer snapshot at `base_offset`, the start of a segment, if a power loss destroyed that snapshot. Once the
    /// earlier segments are deleted, only this snapshot has the state of their producers. `scratch` must be empty.
    ///
    /// # Errors
    /// Disk errors and `Corrupt`. The log stays open, without that snapshot.
    pub fn repair_snapshot(
        &self,
        base_offset: Offset,
        scratch: &mut dyn ProducerState,
    ) -> Result<(), StorageError> {
        let _writer = self.lock_to_change()?;
        let (from, _) = self.replay_range(base_offset..base_offset, scratch, &mut |_, _| Ok(()))?;
        if from == base_offset {
            return Ok(());
        }
        self.write_snapshot_at(base_offset, scratch)
    }

    /// Checks that a rebuild of the aborted index from `from` on can read everything that it needs. Changes nothing.
    pub(super) fn check_markers(&self, from: Offset) -> Result<(), StorageError> {
        let (from, entries) = self.read_snapshot(from)?.unwrap_or_default();
        self.replay_after(entries, from..self.end_offset(), true, &mut (), &mut |_, _| Ok(())).map(drop)
    }

    /// Corrects the aborted index so that it matches the transaction markers at or after offset `from`. Correct entries are not
    /// written again.
    pub(super) fn repair_aborted_index(&self, from: Offset) -> Result<(), StorageError> {
        let segments = self.segments.load_full();
        let segments = &segments[index_of(&segments, from)..];
        let mut verified = BTreeMap::new();
        if let Some(first) = segments.first() {
            verified.insert(first.base_offset, first.aborted.count_below_after_crash(from)?);
        }
        self.replay_range(from..self.end_offset(), &mut (), &mut |segment, aborted| {
            if aborted.last_offset >= from {
                let count = verified.entry(segment.base_offset).or_default();
                if !segment.aborted.has_at(*count, aborted)? {
                    segment.aborted.truncate(*count)?;
                    segment.aborted.append_or_buffer(&*self.disk, aborted)?;
                    self.has_aborted.store(true, Ordering::Release);
                }
                *count += 1;
            }
            Ok(())
        })?;
        for segment in segments {
            segment.aborted.truncate(verified.get(&segment.base_offset).copied().unwrap_or(0))?;
            if segment.base_offset >= from {
                segment.reseal_aborted(segment.aborted.len())?;
            }
        }
        self.names_changed.fetch_add(1, Ordering::AcqRel);
        let first = &segments[0];
        match (first.base_offset < from).then(|| first.check_seal(end_of(segments, first).offset)) {
            Some(Err(StorageError::Corrupt { .. })) => {
                match (!self.has_other_replicas).then(|| self.check_markers(first.base_offset)) {
                    // The rebuild would trust a damaged header. Reads of the index fail until the segment is repaired.
                    Some(Err(error)) if self.report(&error) => return Ok(()),
                    checked => checked.unwrap_or(Ok(()))?,
                }
                self.repair_aborted_index(first.base_offset)?;
                // The next recovery trusts the entries below `from`. On a full disk, the seal makes it repeat the rebuild.
                first.aborted.sync().or_else(|error| if error.is_full() { Ok(()) } else { Err(error) })?;
                self.sync_names()?;
                if first.end().offset <= self.recovery_point() {
                    first.renew_seal(next_base(segments, first))?;
                }
                Ok(())
            }
            checked => checked.unwrap_or(Ok(())),
        }
    }

    /// Replays the batches up to `offsets.end`. The replay begins at the newest snapshot at or below `offsets.start`. Without
    /// such a snapshot, it begins at the first batch. Returns the offset at which it began, and the transactions that are still
    /// open.
    fn replay_range(
        &self,
        offsets: Range<Offset>,
        producers: &mut dyn ProducerState,
        on_abort: &mut OnAbort<'_>,
    ) -> Result<(Offset, OpenTransactions), StorageError> {
        let (from, entries) =
            self.read_snapshot(offsets.start)?.unwrap_or((self.first_base_offset(), Vec::new()));
        // The only replica must open with a damaged batch, because only an open log can be repaired.
        Ok((
            from,
            self.replay_after(entries, from..offsets.end, self.has_other_replicas, producers, on_abort)?,
        ))
    }

    /// Returns the transactions that are open at `offset`, the base of a segment.
    pub(super) fn open_transactions_at(&self, offset: Offset) -> Result<OpenTransactions, StorageError> {
        let snapshot = self.lock_to_change().and_then(|_writer| self.read_snapshot(offset))?;
        let (from, entries) = snapshot.unwrap_or_default();
        self.replay_after(entries, from..offset, true, &mut (), &mut |_, _| Ok(()))
    }

    /// Restores `entries`, the state at `offsets.start`, and applies the batches in `offsets`.
    fn replay_after(
        &self,
        entries: Vec<ProducerEntry>,
        offsets: Range<Offset>,
        checks_crc: bool,
        producers: &mut dyn ProducerState,
        on_abort: &mut OnAbort<'_>,
    ) -> Result<OpenTransactions, StorageError> {
        let mut open = OpenTransactions::from_snapshot(&entries);
        producers.restore(entries);
        let segments = self.segments.load_full();
        for segment in segments[index_of(&segments, offsets.start)..]
            .iter()
            .take_while(|it| it.base_offset.max(offsets.start) < offsets.end)
        {
            // The producer state does not depend on leader epochs, so they are not checked.
            let mut batches =
                Checker::near(segment, offsets.start, end_of(&segments, segment), Arc::default())?;
            while batches.at.offset < offsets.end {
                batches.checks_crc =
                    checks_crc && segment.recent_from().is_none_or(|it| it > batches.at.position);
                let Some((position, header)) = batches.next(offsets.start)? else { break };
                if offsets.contains(&header.last_offset()) {
                    let marker = segment.marker_at(position, &header)?;
                    producers.apply(&header, marker);
                    open.apply(&header, marker).map_or(Ok(()), |aborted| on_abort(segment, aborted))?;
                }
            }
        }
        Ok(open)
    }

    /// Returns the first offset and the marker's offset of each transaction whose marker is at or after `from`. If there is such
    /// a marker, this reads all batch headers since the last snapshot before it.
    ///
    /// # Errors
    /// Disk errors and `Corrupt`.
    pub fn transactions_ended_from(&self, from: Offset) -> Result<Vec<(Offset, Offset)>, StorageError> {
        let _writer = self.lock_to_change()?;
        let mut first_marker = None;
        self.headers_from(from, |header| {
            first_marker = first_marker.or(ends_transaction(header).then_some(header.base_offset));
        })?;
        let Some(from) = first_marker else { return Ok(Vec::new()) };
        let mut ended = EndedTransactions::new(from);
        self.replay_range(from..self.end_offset(), &mut ended, &mut |_, _| Ok(()))?;
        Ok(ended.found)
    }

    /// Returns the base offset of the oldest segment from which the rest of the log has at most `bytes_max` bytes.
    pub fn start_of_last_segments(&self, bytes_max: u64) -> Option<Offset> {
        let (segments, mut bytes) = (self.segments.load_full(), 0);
        let last = segments.iter().rev().take_while(|segment| {
            bytes += u64::from(segment.end().position);
            bytes <= bytes_max
        });
        last.last().map(|segment| segment.base_offset)
    }

    /// Calls `visit` with the header of each batch that ends after `from`, in order.
    ///
    /// # Errors
    /// Disk errors and `Corrupt`.
    pub fn headers_from(
        &self,
        from: Offset,
        mut visit: impl FnMut(&BatchHeader),
    ) -> Result<(), StorageError> {
        let segments = self.segments.load_full();
        for segment in &segments[index_of(&segments, from)..] {
            let end = segment.end();
            let Some((position, _)) = segment.find(from.max(segment.base_offset), end)? else { continue };
            for found in segment.walk(position, end.position).with_large_reads() {
                visit(&found?.1);
            }
        }
        Ok(())
    }
}

/// Returns the index of the segment that contains `offset`, or 0 if `offset` is before the first segment.
pub(super) fn index_of(segments: &[Arc<Segment>], offset: Offset) -> usize {
    segments.partition_point(|segment| segment.base_offset <= offset).saturating_sub(1)
}

/// Returns the base offset of the segment after `segment`.
pub(super) fn next_base(segments: &[Arc<Segment>], segment: &Segment) -> Option<Offset> {
    segments
        .get(segments.partition_point(|it| it.base_offset <= segment.base_offset))
        .map(|it| it.base_offset)
}

/// Returns the end of `segment`, including any gap before the next one.
pub(super) fn end_of(segments: &[Arc<Segment>], segment: &Segment) -> SegmentEnd {
    let end = segment.end();
    SegmentEnd { offset: next_base(segments, segment).unwrap_or(end.offset), ..end }
}
