//! Replays the batches after a producer snapshot: to restore the producer state, and to repair the aborted index.
//!
//! A replay reads the segments directly, so it also sees the batches below the log start offset. Unlike Apache Kafka, it applies
//! them, because a producer may retry a batch that has since been deleted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_protocol::Offset;
use milena_protocol::records::BatchHeader;

use super::{Log, Writer};
use crate::aborted::AbortedTransaction;
use crate::error::StorageError;
use crate::producers::ProducerState;
use crate::segment::Segment;
use crate::transactions::{Marker, OpenTransactions, ends_transaction};

type OnAbort<'a> = dyn FnMut(&Segment, AbortedTransaction) -> Result<(), StorageError> + 'a;

impl Log {
    /// Restores `producers`, which is empty, after the log was opened or truncated. Returns the offset at which the
    /// replay began.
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
        let (from, open) = self.replay_from(self.end_offset(), producers, &mut |_, _| Ok(()))?;
        writer.transactions = Some(open);
        Ok(from)
    }

    /// Checks that a rebuild of the whole aborted index can read everything that it needs. Changes nothing.
    pub(super) fn check_markers(&self) -> Result<(), StorageError> {
        self.replay_from(self.first_base_offset(), &mut (), &mut |_, _| Ok(())).map(drop)
    }

    /// Makes the aborted index agree with the markers from `from` on. Correct entries are not written again.
    pub(super) fn repair_aborted_index(&self, from: Offset) -> Result<(), StorageError> {
        let segments = self.segments.load_full();
        let segments = &segments[index_of(&segments, from)..];
        let mut verified = BTreeMap::new();
        if let Some(first) = segments.first() {
            verified.insert(first.base_offset, first.aborted.count_below_after_crash(from)?);
        }
        self.replay_from(from, &mut (), &mut |segment, aborted| {
            if aborted.last_offset >= from {
                let count = verified.entry(segment.base_offset).or_default();
                if !segment.aborted.has_at(*count, aborted)? {
                    segment.aborted.truncate(*count)?;
                    segment.aborted.append(&*self.disk, aborted)?;
                    self.has_aborted.store(true, Ordering::Release);
                }
                *count += 1;
            }
            Ok(())
        })?;
        for segment in segments {
            segment.aborted.truncate(verified.get(&segment.base_offset).copied().unwrap_or(0))?;
        }
        self.names_changed.fetch_add(1, Ordering::AcqRel);
        Ok(())
    }

    /// Replays from the newest snapshot at or below `limit`, or from the first batch, to the log end. Returns the
    /// offset at which it began.
    fn replay_from(
        &self,
        limit: Offset,
        producers: &mut dyn ProducerState,
        on_abort: &mut OnAbort<'_>,
    ) -> Result<(Offset, OpenTransactions), StorageError> {
        let (from, entries) = self.read_snapshot(limit)?.unwrap_or((self.first_base_offset(), Vec::new()));
        let mut open = OpenTransactions::from_snapshot(&entries);
        producers.restore(entries);
        self.each_header(from, |segment, position, header| {
            let batch =
                ends_transaction(header).then(|| segment.read_checked_batch(position, header)).transpose()?;
            let marker = batch.as_ref().and_then(Marker::from_batch);
            producers.apply(header, marker);
            open.apply(header, marker).map_or(Ok(()), |aborted| on_abort(segment, aborted))
        })?;
        Ok((from, open))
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
        self.each_header(from, |_, _, header| {
            visit(header);
            Ok(())
        })
    }

    fn each_header(
        &self,
        from: Offset,
        mut visit: impl FnMut(&Segment, u32, &BatchHeader) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let segments = self.segments.load_full();
        for segment in &segments[index_of(&segments, from)..] {
            let end = segment.end();
            let Some((position, _)) = segment.find(from.max(segment.base_offset), end)? else { continue };
            for found in segment.walk(position, end.position).with_large_reads() {
                let (position, header) = found?;
                visit(segment, position, &header)?;
            }
        }
        Ok(())
    }
}

/// Returns the index of the segment that contains `offset`, or 0 if `offset` is before the first segment.
pub(super) fn index_of(segments: &[Arc<Segment>], offset: Offset) -> usize {
    segments.partition_point(|segment| segment.base_offset <= offset).saturating_sub(1)
}
