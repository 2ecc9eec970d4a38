//! Replaces inactive segments with batches that the caller supplies, in one swap. All indexes are derived from those batches.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use milena_protocol::messages::control_records::EndTxnMarker;
use milena_protocol::records::{
    self, BatchBuilder, BatchHeader, DeleteHorizon, Filtered, Record, RecordBatch,
};
use milena_protocol::{LeaderEpoch, Message as _, Offset, ProducerEpoch, Timestamp};

use super::{CleanedSegment, SegmentGroup, lost_markers};
use crate::error::StorageError;
use crate::log::append::SEGMENT_OFFSETS_MAX;
use crate::log::replay::{end_of, index_of};
use crate::log::{Log, ProducersAt};
use crate::segment::Segment;
use crate::segment::scan::take_checked;
use crate::transactions::{Marker, OpenTransactions, is_transactional};

/// The new segments. Each old base offset remains one, so that recovery can complete the swap. It must end with
/// [`Rewrite::swap`] or [`Rewrite::discard`], and the log must not be compacted until then.
#[derive(Debug)]
pub struct Rewrite {
    group: SegmentGroup,
    /// The deleted batches below this offset are left out.
    start: Offset,
    finished: Vec<Segment>,
    current: Option<CleanedSegment>,
    /// The end of the last batch.
    next: Offset,
    /// `None` until a batch needs them.
    open: Option<OpenTransactions>,
}

impl Log {
    /// Begins to rewrite the segments of `offsets`, which must begin at a base offset or at the log start.
    ///
    /// # Errors
    /// `OutOfRange` unless a segment begins at the end of `offsets`, and `LowSpace`.
    pub fn rewrite(&self, offsets: Range<Offset>) -> Result<Rewrite, StorageError> {
        let _writer = self.lock_to_change()?;
        let (all, truncations) = (self.segments.load(), self.truncations.load(Ordering::Acquire));
        let (first, last) = (index_of(&all, offsets.start), index_of(&all, offsets.end));
        let next = all[first].base_offset;
        if first >= last
            || all[last].base_offset != offsets.end
            || offsets.start != next.max(self.start_offset())
        {
            return Err(self.out_of_range(offsets.start));
        }
        let group = SegmentGroup { segments: all[first..last].to_vec(), end: offsets.end, truncations };
        // The index of a damaged segment may be unreadable.
        let deleted = all[first].position_before(offsets.start, all[first].end()).unwrap_or(0);
        self.check_space(group.size_bytes().saturating_sub(deleted.into()), 0)?;
        let open = (offsets.start > next).then(OpenTransactions::default);
        Ok(Rewrite { group, start: offsets.start, finished: Vec::new(), current: None, next, open })
    }
}

impl Rewrite {
    /// Returns the offset of the first new batch, if deleted batches before it are left out.
    pub fn omitted_end(&self) -> Option<Offset> {
        Some(self.start).filter(|start| *start > self.group.base_offset())
    }

    /// Stores the producer state at [`Rewrite::omitted_end`], which the new segments cannot restore. Call it just before the swap.
    ///
    /// # Errors
    /// Disk errors.
    pub fn keep_producers(&self, log: &Log, state: &ProducersAt) -> Result<(), StorageError> {
        let _writer = log.lock_to_change()?;
        // After a truncation, the swap discards this rewrite.
        if log.truncations.load(Ordering::Acquire) != self.group.truncations
            || log.has_snapshot_at(state.offset)
        {
            return Ok(());
        }
        log.close_unless_transient(|| log.store_snapshot(state.offset, &state.entries, true))
    }

    /// Checks and writes the next batches.
    ///
    /// # Errors
    /// Disk errors, `LowSpace`, and `Corrupt` for invalid batches.
    pub fn append(&mut self, log: &Log, mut batches: Bytes) -> Result<(), StorageError> {
        let invalid = |reason: &dyn std::fmt::Display| {
            StorageError::corrupt(&log.dir, 0, format!("invalid copy: {reason}"))
        };
        while !batches.is_empty() {
            let bytes = batches.clone();
            let (header, batch) = take_checked(&mut batches).map_err(|error| invalid(&error))?;
            if header.base_offset < self.next
                || !(header.base_offset..self.old_end(header.base_offset)).contains(&header.last_offset())
            {
                return Err(invalid(&format_args!("unexpected batch at offset {}", header.base_offset)));
            }
            // The log start can be inside a batch.
            self.start = self.start.min(header.base_offset);
            if self.current.is_none() && self.next < self.start {
                // A truncation before the first batch must not end far below the log start.
                let empty = BatchBuilder::new(self.start + -1).leader_epoch(LeaderEpoch::NONE).build();
                self.output_for(log, empty.header())?.push(empty.header(), empty.bytes())?;
            }
            if self.open.is_none() && is_transactional(&header) {
                self.open = Some(log.open_transactions_at(self.start)?);
            }
            let aborted = self
                .open
                .as_mut()
                .and_then(|it| it.apply(&header, batch.as_ref().and_then(Marker::from_batch)));
            let output = self.output_for(log, &header)?;
            output.push(&header, &bytes[..header.size_bytes()])?;
            aborted.map_or(Ok(()), |aborted| output.push_aborted(log, aborted))?;
            self.next = header.next_offset();
        }
        self.current.as_mut().map_or(Ok(()), |it| it.write(log))
    }

    /// Like [`Rewrite::append`], without the values that compaction has removed from the intact parts of this log. A replica that
    /// was down while a tombstone expired still has such a value.
    ///
    /// # Errors
    /// The same as [`Rewrite::append`].
    pub fn append_compacted(
        &mut self,
        log: &Log,
        batches: Bytes,
        delete_horizon: Timestamp,
    ) -> Result<(), StorageError> {
        let invalid = |error| StorageError::corrupt(&log.dir, 0, error);
        let (mut retained, mut local) = (Vec::new(), LocalBatches::default());
        for batch in records::batches(batches) {
            let batch = batch.and_then(|it| it.check_crc().map(|()| it)).map_err(invalid)?;
            let header = *batch.header();
            let kept: BTreeSet<_> = match local.at(log, header.last_offset()) {
                Ok(Some(own)) if own.header().crc != header.crc => own
                    .records()
                    .and_then(|it| it.without_headers().map(|it| Ok(it?.offset)).collect())
                    .map_err(invalid)?,
                Ok(None) => BTreeSet::new(),
                Ok(Some(_)) | Err(StorageError::Damaged { .. }) => {
                    retained.push(batch.into_bytes());
                    continue;
                }
                Err(error) => return Err(error),
            };
            let keeps = |it: &Record| {
                header.attributes.is_control() || it.value.is_none() || kept.contains(&it.offset)
            };
            let horizon = DeleteHorizon { at: delete_horizon, always: false };
            retained.push(
                match batch.filter_ignoring_headers(horizon, keeps).map_err(invalid)? {
                    Filtered::Same => batch,
                    Filtered::Changed(changed) => changed,
                    Filtered::Empty => batch.emptied(),
                }
                .into_bytes(),
            );
        }
        self.append(log, retained.concat().into())
    }

    /// Replaces lost offsets with empty batches, which keep the epochs and the end, and with the markers that were among them.
    ///
    /// # Errors
    /// The same as [`Rewrite::append`].
    pub fn skip(&mut self, log: &Log, lost: Range<Offset>) -> Result<(), StorageError> {
        let epochs = log.epochs();
        let empty = epochs
            .iter()
            .map(|it| it.start_offset)
            .chain([lost.end + -1])
            .map(|it| (it, BatchBuilder::default()));
        let open = match self.open.take() {
            Some(open) => open,
            None => log.open_transactions_at(self.start)?,
        };
        let segment = &self.group.segments[index_of(&self.group.segments, lost.start)];
        let markers = lost_markers::find(log, segment, &lost, self.open.insert(open))?;
        let value = EndTxnMarker { coordinator_epoch: -1 }.to_versioned_bytes(0);
        let markers = markers.into_iter().map(|(offset, (producer, kind))| {
            let marker = BatchBuilder::control(kind, Timestamp::NONE, &value);
            (offset, marker.producer(producer, ProducerEpoch(0), -1).transactional())
        });
        let batches: BTreeMap<_, _> = empty.chain(markers).filter(|(at, _)| lost.contains(at)).collect();
        batches.into_iter().try_for_each(|(offset, batch)| {
            let batch =
                batch.base_offset(offset).leader_epoch(log.epoch_of(offset).unwrap_or(LeaderEpoch::NONE));
            self.append(log, batch.build().into_bytes())
        })
    }

    /// Makes the new segments durable.
    ///
    /// # Errors
    /// Disk errors and `LowSpace`.
    pub fn finish(&mut self, log: &Log) -> Result<(), StorageError> {
        self.roll_up_to(log, self.group.end + -1)?;
        self.finish_current(log, self.group.end)
    }

    /// Like [`Log::swap`]. `may_lack_markers` is true if the new batches can lack transaction markers of the old ones.
    ///
    /// # Errors
    /// The same as [`Log::swap`].
    pub fn swap(self, log: &Log, may_lack_markers: bool) -> Result<bool, StorageError> {
        assert!(self.current.is_none() && !self.finished.is_empty(), "the rewrite is finished");
        log.replace(&self.group, self.finished, if may_lack_markers { self.group.end } else { self.start })
    }

    /// Like [`Log::discard`].
    ///
    /// # Errors
    /// The same as [`Log::discard`].
    pub fn discard(self, log: &Log) -> Result<(), StorageError> {
        self.finished
            .into_iter()
            .chain(self.current.map(|it| it.segment))
            .try_for_each(|it| log.discard_at(it.base_offset))
    }

    /// Returns the end of the old segment that has `offset`.
    fn old_end(&self, offset: Offset) -> Offset {
        self.group
            .segments
            .get(index_of(&self.group.segments, offset) + 1)
            .map_or(self.group.end, |it| it.base_offset)
    }

    fn output_for(&mut self, log: &Log, header: &BatchHeader) -> Result<&mut CleanedSegment, StorageError> {
        self.roll_up_to(log, header.base_offset)?;
        // An old segment includes the offsets of any missing segments after it.
        let is_full = |it: &CleanedSegment| {
            it.is_full(header.size_bytes())
                || header.next_offset() - it.segment.base_offset > SEGMENT_OFFSETS_MAX
        };
        if self.current.as_ref().is_some_and(is_full) {
            self.roll(log, header.base_offset)?;
        }
        Ok(self.current.as_mut().expect("a segment was begun"))
    }

    /// Begins a segment for each old one up to that of `offset`.
    fn roll_up_to(&mut self, log: &Log, offset: Offset) -> Result<(), StorageError> {
        loop {
            match self.current.as_ref().map_or(self.group.base_offset(), |it| it.group.end) {
                base_offset if base_offset <= offset => self.roll(log, base_offset)?,
                _ => return Ok(()),
            }
        }
    }

    fn roll(&mut self, log: &Log, base_offset: Offset) -> Result<(), StorageError> {
        self.finish_current(log, base_offset)?;
        let segments = vec![self.group.segments[index_of(&self.group.segments, base_offset)].clone()];
        let group = SegmentGroup { segments, end: self.old_end(base_offset), ..self.group };
        self.current = Some(log.begin_cleaned_at(&group, base_offset)?);
        Ok(())
    }

    fn finish_current(&mut self, log: &Log, end: Offset) -> Result<(), StorageError> {
        if let Some(current) = &mut self.current {
            current.group.end = end;
            current.finish(log, current.group.segments[0].modified())?;
        }
        self.finished.extend(self.current.take().map(|it| it.segment));
        Ok(())
    }
}

/// Reads a log in order, for a comparison.
#[derive(Default)]
struct LocalBatches(VecDeque<RecordBatch>);

impl LocalBatches {
    /// Returns the batch that ends with `offset`, if the log has it.
    fn at(&mut self, log: &Log, offset: Offset) -> Result<Option<&RecordBatch>, StorageError> {
        while self.0.pop_front_if(|it| it.header().last_offset() < offset).is_some() {}
        if self.0.is_empty() {
            // The limit keeps a gap from leading into a hole of the next segment.
            let segments = log.segments.load_full();
            let bytes = log.copy(
                offset..end_of(&segments, &segments[index_of(&segments, offset)]).offset,
                super::STEP_BYTES,
            )?;
            self.0 = records::batches(bytes)
                .collect::<Result<_, _>>()
                .map_err(|it| StorageError::corrupt(&log.dir, 0, it))?;
        }
        Ok(self.0.front().filter(|it| it.header().last_offset() == offset))
    }
}
