//! Recovers the segments of a log: finds the segments, determines the log end, and repairs the end after a crash.
//!
//! After a clean shutdown no batches are read. The recovery point is taken as the log end if the log size is the same as at
//! shutdown and a producer snapshot exists at that offset. The first append verifies the end of the last segment.
//!
//! After a crash the log is read from the last index entry before the recovery point. Each batch must be whole, have a
//! correct CRC and follow the one before. The log is truncated at the first damage, and the removed bytes move to side files
//! ([`super::side_files`]). The indexes beyond the recovery point are rebuilt, and missing epochs are added.

use std::path::Path;
use std::sync::Arc;

use milena_protocol::records::{BATCH_HEADER_BYTES, BatchHeader};
use milena_protocol::{LeaderEpoch, Offset};

use super::append::OFFSET_MAX;
use super::epochs::{self, RecoveredEpochs};
use super::listing::Listing;
use super::loss::{LOSS_MARKER, create_marker, ends_with_partial_write};
use super::open::REBUILD_MARKER;
use super::side_files::SideFiles;
use super::{LogConfig, LogOpenOptions, Repair};
use crate::disk::Disk;
use crate::error::StorageError;
use crate::segment::scan::{BatchCheck, find_whole_batch};
use crate::segment::{Indexer, ListedSegment, Segment, SegmentEnd, segment_path};
use crate::transactions::ends_transaction;

pub(super) struct Recovery<'a> {
    disk: &'a dyn Disk,
    dir: &'a Path,
    config: LogConfig,
    options: LogOpenOptions,
    /// The end of a clean shutdown, if the size of the log has changed since. Invalid bytes after it are no loss.
    pub(super) padding_from: Option<Offset>,
    pub(super) epochs: RecoveredEpochs,
    pub(super) segments: Vec<Arc<Segment>>,
    pub(super) repair: Option<Repair>,
    pub(super) has_lost_batches: bool,
    pub(super) scanned_bytes: u64,
    pub(super) has_scanned_marker: bool,
    pub(super) lacks_aborts: bool,
    /// The indexer of the last segment, if that segment was read.
    pub(super) indexer: Option<Indexer>,
}

impl<'a> Recovery<'a> {
    pub(super) fn new(
        disk: &'a dyn Disk,
        dir: &'a Path,
        config: LogConfig,
        options: LogOpenOptions,
        epochs: RecoveredEpochs,
    ) -> Self {
        let (segments, repair, indexer) = (Vec::new(), None, None);
        Self {
            disk,
            dir,
            config,
            options,
            padding_from: None,
            epochs,
            segments,
            repair,
            has_lost_batches: false,
            scanned_bytes: 0,
            has_scanned_marker: false,
            lacks_aborts: false,
            indexer,
        }
    }

    pub(super) fn load(&mut self, listing: &Listing) -> Result<(), StorageError> {
        for (index, listed) in listing.segments.iter().enumerate() {
            let later = &listing.segments[index + 1..];
            let next = later.first().map(|next| next.base_offset);
            let segment = Arc::new(Segment::listed(self.disk, self.dir, listed)?);
            if listed.base_offset >= OFFSET_MAX {
                return Err(StorageError::corrupt(&segment.path, 0, "base offset is out of range"));
            }
            self.segments.push(segment.clone());
            if !self.must_check(listed, next) && self.accept_unchecked(&segment, listed, next, listing)? {
                continue;
            }
            let (from, damage) = self.check(&segment, next)?;
            let mut damage = damage.or_else(|| self.damage_before(next, segment.end().offset));
            if let Some(next) = next
                && !self.options.one_unsynced_batch
                && segment.is_sealed()?
            {
                damage = self.check_sealed(&segment, listed, next, damage)?;
            }
            if let Some(reason) = damage {
                // Apache Kafka and earlier versions can preallocate a segment.
                let is_preallocated = listed.log_bytes == u64::from(self.config.segment_bytes);
                self.truncate(&segment, later, reason, is_preallocated)?;
            }
            // A file that was put in the place of a missing segment has only that segment's empty indexes.
            if self.has_scanned_marker
                && next.is_some()
                && self.is_durable(next)
                && !segment.aborted.has_file()
                && !segment.is_sealed()?
            {
                create_marker(self.disk, self.dir, REBUILD_MARKER)?;
                self.lacks_aborts = true;
            }
            self.store_indexes(&segment, from, next)?;
            if next.is_none() || self.repair.is_some() {
                segment.unseal_if_shorter()?;
            }
            if self.repair.is_some() {
                return Ok(());
            }
        }
        if self.segments.is_empty() {
            let base_offset =
                self.options.start_offset.filter(|start| (Offset::ZERO..OFFSET_MAX).contains(start));
            let segment = Segment::create(self.disk, self.dir, base_offset.unwrap_or(Offset::ZERO), None)?;
            self.segments.push(Arc::new(segment));
            self.indexer = Some(Indexer::default());
        }
        Ok(())
    }

    /// Returns the damage at which the log must be truncated. A durable segment is left to a repair instead.
    fn check_sealed(
        &self,
        segment: &Segment,
        listed: &ListedSegment,
        next: Offset,
        damage: Option<String>,
    ) -> Result<Option<String>, StorageError> {
        let damage = match segment.check_end(next) {
            Err(StorageError::Corrupt { reason, .. }) => damage.or(Some(reason)),
            checked => checked.map(|()| damage)?,
        };
        if damage.is_none() || !self.is_durable(Some(next)) {
            return Ok(damage);
        }
        segment.set_end(SegmentEnd { position: size_of(segment, listed.log_bytes)?, offset: next });
        segment.health.lock().is_suspect = true;
        Ok(None)
    }

    /// Returns the local start offset and the log end offset.
    pub(super) fn range(&self) -> (Offset, Offset) {
        let end = self.segments.last().map_or(Offset(0), |segment| segment.end().offset);
        let first = self.segments.first().map_or(Offset(0), |segment| segment.base_offset);
        (self.options.start_offset.unwrap_or(first).max(first).min(end), end)
    }

    /// Returns the epoch of the last batch, unless it is unreadable or impossible.
    pub(super) fn read_last_epoch(&self) -> Result<Option<LeaderEpoch>, StorageError> {
        let Some(segment) = self.segments.iter().rfind(|it| it.end().position > 0) else { return Ok(None) };
        let end = segment.end();
        let last = segment
            .position_before(end.offset, end)
            .and_then(|from| segment.headers(from).try_fold(None, |_, found| Ok(Some(found?.leader_epoch))));
        match last {
            Err(error) if error.is_damage() => Ok(None),
            last => Ok(last?.filter(|it| self.options.leader_epoch_max.is_none_or(|max| *it <= max))),
        }
    }

    /// Reads the epochs of the batches that precede the first known epoch.
    pub(super) fn collect_epochs(&mut self) -> Result<(), StorageError> {
        let known = std::mem::take(&mut self.epochs.starts);
        let mut result = self.read_epochs_before(known.first());
        // A read error can be transient, and the unread batches would count for the epoch before them.
        if result.as_ref().is_err_and(StorageError::is_unreadable) {
            self.epochs.starts.clear();
            result = self.read_epochs_before(known.first());
        }
        result.or_else(|error| if error.is_damage() && !known.is_empty() { Ok(()) } else { Err(error) })?;
        self.epochs.starts.retain(|it| known.first().is_none_or(|first| it.epoch <= first.epoch));
        known.iter().for_each(|it| epochs::add(&mut self.epochs.starts, it.epoch, it.start_offset));
        Ok(())
    }

    fn read_epochs_before(&mut self, known: Option<&epochs::EpochStart>) -> Result<(), StorageError> {
        for found in self.segments.iter().flat_map(|it| it.headers(0)) {
            let header = found?;
            if known.is_some_and(|first| first.start_offset <= header.base_offset) {
                break;
            }
            self.epochs.add(header.leader_epoch, header.base_offset);
            self.scanned_bytes += header.size_bytes() as u64;
        }
        Ok(())
    }

    /// Returns whether the segment that precedes base offset `next` was completely synced.
    fn is_durable(&self, next: Option<Offset>) -> bool {
        self.options.clean
            || next.is_some_and(|next| next <= self.options.recovery_point.unwrap_or(Offset(0)))
    }

    fn must_check(&self, listed: &ListedSegment, next: Option<Offset>) -> bool {
        // An inactive segment always has a time index entry, so an empty time index means that the index was lost.
        let lacks_index =
            listed.index_bytes.is_none() || listed.time_index_bytes.is_none_or(|bytes| bytes == 0);
        !self.is_durable(next) || listed.log_bytes > 0 && lacks_index && next.is_some()
    }

    /// Sets the end of a segment without scanning the segment. The end offset comes from the next segment's base offset or from
    /// the last shutdown. Returns false if the segment must be checked.
    fn accept_unchecked(
        &mut self,
        segment: &Segment,
        listed: &ListedSegment,
        next: Option<Offset>,
        listing: &Listing,
    ) -> Result<bool, StorageError> {
        let position = size_of(segment, listed.log_bytes)?;
        segment.set_checkpointed(position);
        let size_bytes = || listing.segments.iter().map(|it| it.log_bytes).sum();
        let is_confirmed = |end: &Offset| {
            (1..=i64::from(u32::MAX)).contains(&end.0.saturating_sub(segment.base_offset.0))
                && position > 0
                // A truncation can leave only the empty batch of a rewrite, which has no timestamp.
                && listed.time_index_bytes.is_some_and(|it| it > 0 || position as usize == BATCH_HEADER_BYTES)
                && listing.snapshots.contains(end)
                && self.options.size_bytes == Some(size_bytes())
        };
        if let Some(offset) = next.or_else(|| self.options.recovery_point.filter(is_confirmed)) {
            segment.defer_max_timestamp();
            segment.set_end(SegmentEnd { position, offset });
            self.indexer = None;
            return Ok(true);
        }
        let may_be_padded = position > 0 && self.options.size_bytes.is_some_and(|it| it < size_bytes());
        if may_be_padded
            || position > 0 && listed.time_index_bytes.is_none()
            || position == 0 && segment.times.len() > 0
        {
            return Ok(false);
        }
        let stored_end =
            self.options.recovery_point.filter(|_| position > 0 && self.options.size_bytes.is_some());
        match Indexer::at_end(segment, position) {
            Ok((indexer, end))
                if is_in_range(segment, end.offset) && stored_end.is_none_or(|it| end.offset <= it) =>
            {
                segment.set_end(end);
                if position > 0 || self.options.recovery_point > Some(end.offset) {
                    segment.unseal_if_shorter()?;
                }
                self.indexer = Some(indexer);
                Ok(true)
            }
            Ok(_) | Err(StorageError::Corrupt { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Scans the part of the segment that may not be durable, and indexes it up to the first damage. Returns the position at
    /// which the scan began, and a description of any damage.
    fn check(
        &mut self,
        segment: &Segment,
        next: Option<Offset>,
    ) -> Result<(u32, Option<String>), StorageError> {
        let size = size_of(segment, segment.file_size()?)?;
        let (mut from, mut indexer) = self.last_indexed_batch(segment, size)?.unwrap_or_default();
        let mut damage = self.scan(segment, from, next, &mut indexer)?;
        if from > 0 && segment.end().position == from {
            // The scan started at an index entry, and its first batch is damaged. The end offset must then come from the earlier
            // batches, so scan the segment from its start.
            clear_indexes(segment)?;
            (from, indexer) = (0, Indexer::default());
            damage = self.scan(segment, from, next, &mut indexer)?;
        }
        debug_assert!(
            segment.end().position > 0 || segment.end().offset == segment.base_offset,
            "an empty segment has no offsets"
        );
        self.scanned_bytes += u64::from(segment.end().position - from);
        if next.is_some() || damage.is_some() {
            indexer.index_time(segment);
        }
        self.indexer = Some(indexer);
        Ok((from, damage))
    }

    /// Writes the rebuilt index entries to disk, so that recovery's memory use does not grow with the log size.
    fn store_indexes(&self, segment: &Segment, from: u32, next: Option<Offset>) -> Result<(), StorageError> {
        let is_rebuilt = from == 0 && segment.offsets.len() > 0;
        if self.is_durable(next) || is_rebuilt && Some(segment.base_offset) < self.options.recovery_point {
            // Sync the indexes, because the next recovery trusts the entries below the recovery point.
            return match segment.offsets.sync().and_then(|()| segment.times.sync()) {
                // The file of the time index stays empty, so the next recovery rebuilds both indexes again.
                Err(error) if error.is_full() && from == 0 => {
                    segment.times.postpone_sync().and(segment.offsets.postpone_sync())
                }
                synced => synced,
            };
        }
        if next.is_none() {
            return Ok(());
        }
        match segment.offsets.write().and_then(|()| segment.times.write()) {
            // On a full disk the entries stay buffered, and the next flush writes them.
            Err(error) if error.is_full() => Ok(()),
            written => written,
        }
    }

    /// Indexes the batches from position `from` on and sets the end of the segment. Returns the damage that ends the scan.
    fn scan(
        &mut self,
        segment: &Segment,
        from: u32,
        next: Option<Offset>,
        indexer: &mut Indexer,
    ) -> Result<Option<String>, StorageError> {
        segment.set_checkpointed(from);
        segment.set_max_timestamp(milena_protocol::Timestamp::NONE);
        let mut end = SegmentEnd { position: from, offset: segment.base_offset };
        segment.set_end(end);
        let mut batches = BatchCheck::new(segment, from);
        for checked in &mut batches {
            let header = checked?;
            let next_position = end.position + crate::segment::batch_size(&header);
            let is_indexed = from > 0 && end.position == from;
            if !is_indexed && !self.follows(segment, end, &header, next)? {
                return Ok(Some(format!(
                    "batch with base offset {} has invalid offsets; the log before it ends at offset {}",
                    header.base_offset, end.offset
                )));
            }
            indexer.add(segment, end.position, &header, self.config.index_interval_bytes);
            self.epochs.add(header.leader_epoch, header.base_offset);
            self.has_scanned_marker |= ends_transaction(&header);
            end = SegmentEnd { position: next_position, offset: header.next_offset() };
            segment.set_end(end);
        }
        Ok(batches.damage().map(ToString::to_string))
    }

    /// Returns whether the batch with `header` has valid offsets, given that the previous batch ends at `end`. The CRC does not
    /// cover the base offset. A base offset therefore counts as damaged if the batch starts after `end` and also overlaps the
    /// next batch or segment.
    fn follows(
        &self,
        segment: &Segment,
        SegmentEnd { position, offset: end }: SegmentEnd,
        header: &BatchHeader,
        next_segment: Option<Offset>,
    ) -> Result<bool, StorageError> {
        if header.base_offset < end
            || header.last_offset_delta < 0
            || !is_in_range(segment, header.next_offset())
        {
            return Ok(false);
        }
        // After the end of a clean shutdown, a gap shows that the file is padded with batches of another log.
        if header.base_offset == end || self.options.one_unsynced_batch || self.padding_from == Some(end) {
            return Ok(header.base_offset == end);
        }
        // A stored offset is the log start or the end of a batch. If it is in the gap, the last batch ended there.
        let unshifted_end = end + (header.next_offset() - header.base_offset);
        let stored = self.options.recovery_point.max(self.options.high_watermark);
        let is_shifted =
            |it: Offset| it == unshifted_end || (unshifted_end..header.base_offset).contains(&it);
        let next = header_at(segment, position + crate::segment::batch_size(header), u32::MAX)?
            .map(|it| it.base_offset)
            .or(next_segment);
        Ok(match next {
            Some(next) => !(end + 1..header.next_offset()).contains(&next),
            None => stored <= self.options.start_offset || !stored.is_some_and(is_shifted),
        })
    }

    /// Compares the end offset `end` of a scanned segment with the base offset `next` of the following segment. Returns a
    /// description if the gap or overlap between them indicates damage.
    fn damage_before(&self, next: Option<Offset>, end: Offset) -> Option<String> {
        let is_cleaned = Some(end) < self.options.cleaned_to;
        // A crash cannot remove data from a durable segment.
        let may_have_lost = !self.is_durable(next) || self.options.one_unsynced_batch;
        let follows = |next: Offset| end == next || end < next && (self.options.may_have_gaps || is_cleaned);
        let next = next.filter(|next| may_have_lost && !follows(*next))?;
        Some(format!("segment ends at offset {end}, and the next one begins at {next}"))
    }

    /// Finds the last offset index entry below the recovery point, and removes all later index entries. Returns the position of
    /// the entry's batch, and the indexer at that position. If the entry does not match its batch, clears the offset and time
    /// indexes and returns `None`.
    fn last_indexed_batch(
        &self,
        segment: &Segment,
        size: u32,
    ) -> Result<Option<(u32, Indexer)>, StorageError> {
        let durable =
            self.options.recovery_point.map_or(0, |point| point.0.saturating_sub(segment.base_offset.0));
        let entry = segment.offsets.truncate_to_valid(|entry| i64::from(entry.relative_offset) < durable)?;
        let time = segment.times.truncate_to_valid(|entry| i64::from(entry.relative_offset) < durable)?;
        if let (Some(entry), Some(_)) = (entry, time)
            && let Some(header) = header_at(segment, entry.position, size)?
            && header.last_offset() == segment.base_offset + i64::from(entry.relative_offset)
            && header_at(segment, 0, size)?.is_some()
        {
            return Ok(Some((entry.position, Indexer::at_last_entry(segment, size)?)));
        }
        clear_indexes(segment).map(|()| None)
    }

    /// Truncates the log after the checked part of `segment`. Later segments are removed first, so that a crash leaves no gap.
    fn truncate(
        &mut self,
        segment: &Segment,
        later: &[ListedSegment],
        reason: String,
        is_preallocated: bool,
    ) -> Result<(), StorageError> {
        let position = u64::from(segment.end().position);
        self.reject_damage_of_synced_batches(segment, later, &reason)?;
        let bytes = segment.file_size()? - position + later.iter().map(|it| it.log_bytes).sum::<u64>();
        // A batch that continues the offsets shows that the stored end is outdated.
        let end = segment.end();
        let is_padding = self.padding_from == Some(end.offset)
            && header_at(segment, end.position, u32::MAX)?.is_none_or(|it| it.base_offset != end.offset);
        if self.options.has_kept_writes
            && !is_padding
            && !(later.is_empty() && ends_with_partial_write(segment, is_preallocated)?)
        {
            create_marker(self.disk, self.dir, LOSS_MARKER)?;
            self.has_lost_batches = true;
        }
        let mut side_files = SideFiles::new(self.disk, self.dir, self.options.now);
        later
            .iter()
            .rev()
            .try_for_each(|listed| side_files.take_segment(listed.base_offset, listed.log_bytes))?;
        // A power loss can remove any unsynced batch, so the other replicas do not depend on those after a gap.
        let LogOpenOptions { has_other_replicas, has_kept_writes, clean, recovery_point, .. } = self.options;
        let is_unsynced = !has_kept_writes && !clean && Some(segment.end().offset) >= recovery_point;
        side_files.copy_tail(segment, segment.end().position, !(has_other_replicas && is_unsynced))?;
        let side_files = side_files.finish()?;
        segment.truncate_to_end()?;
        // Sync the truncation. Otherwise another crash could undo it, and removed batches could reappear after new ones.
        segment.sync()?;
        self.repair = Some(Repair { path: segment.path.to_path_buf(), position, bytes, reason, side_files });
        Ok(())
    }

    /// Fails if the damage is in a batch that was already synced. A valid batch after the damage proves the sync. From
    /// [`LogOpenOptions::unsynced_from`] on, only data in a later segment proves it.
    ///
    /// Does nothing unless [`LogOpenOptions::one_unsynced_batch`] is set.
    fn reject_damage_of_synced_batches(
        &self,
        segment: &Segment,
        later: &[ListedSegment],
        reason: &str,
    ) -> Result<(), StorageError> {
        if !self.options.one_unsynced_batch {
            return Ok(());
        }
        let SegmentEnd { position, offset } = segment.end();
        if self.options.unsynced_from.is_none_or(|from| offset < from)
            && let Some(found) = find_whole_batch(segment, position.into())?
        {
            let reason = format!("{reason}; a whole batch follows at byte {found}");
            return Err(StorageError::corrupt(&segment.path, position.into(), reason));
        }
        let Some(next) = later.iter().find(|listed| listed.log_bytes > 0) else { return Ok(()) };
        let reason = "the end of the previous segment is damaged or missing";
        Err(StorageError::corrupt(&segment_path(self.dir, next.base_offset, "log"), 0, reason))
    }
}

fn size_of(segment: &Segment, bytes: u64) -> Result<u32, StorageError> {
    u32::try_from(bytes).map_err(|_| StorageError::corrupt(&segment.path, bytes, "segment is too large"))
}

/// Whether a segment can end at `offset`.
fn is_in_range(segment: &Segment, offset: Offset) -> bool {
    (segment.base_offset..=segment.base_offset + i64::from(u32::MAX)).contains(&offset)
}

fn header_at(segment: &Segment, position: u32, size: u32) -> Result<Option<BatchHeader>, StorageError> {
    match segment.walk(position, size).next().transpose() {
        Ok(found) => Ok(found.map(|(_, header)| header)),
        Err(StorageError::Corrupt { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

fn clear_indexes(segment: &Segment) -> Result<(), StorageError> {
    segment.offsets.truncate(|_| false)?;
    segment.times.truncate(|_| false)
}
