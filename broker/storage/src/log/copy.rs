//! Checks a log that a tool has copied. The copy can lack files and their seals, so only the batches prove that it is complete.

use std::path::Path;

use milena_protocol::Offset;

use super::damage::has_all_records;
use super::listing::Listing;
use super::{Log, LogOpenOptions, OnGap, ReadLimits};
use crate::disk::Disk;
use crate::error::StorageError;
use crate::segment::{Indexer, Segment, SegmentEnd};

impl Log {
    /// Returns true if this copy was opened with a gap between two segments that counts as compaction, but can be a missing file.
    pub fn has_accepted_gap(&self) -> bool {
        self.has_accepted_gap
    }

    /// Returns the start of the first missing segments between two leader epochs, if those were read from the batches.
    ///
    /// # Errors
    /// Disk errors.
    pub fn unknown_epochs_from(&self) -> Result<Option<Offset>, StorageError> {
        let segments = self.segments.load_full();
        for (segment, next) in
            segments.iter().zip(segments.iter().skip(1)).filter(|_| self.has_rebuilt_epochs)
        {
            let end =
                read_end(segment, segment.end().position.into())?.map_or(next.base_offset, |it| it.offset);
            let later = match next.walk(0, next.end().position).next().transpose() {
                Err(error) if error.is_damage() => None,
                first => first?.map(|(_, header)| header.leader_epoch),
            };
            if end < next.base_offset && later.or(self.last_epoch()) != self.epoch_of(end + -1) {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    /// Returns true if the local log has no readable batch with `offset`.
    ///
    /// # Errors
    /// Disk errors other than damage.
    pub fn lacks(&self, offset: Offset) -> Result<bool, StorageError> {
        match self.read(offset, ReadLimits { end_offset: offset + 1, bytes_max: 1, at_least_one: true }) {
            Err(error) if error.is_damage() || matches!(error, StorageError::OutOfRange { .. }) => Ok(true),
            read => read.map(|it| it.is_empty()),
        }
    }

    /// Returns the start of the first batch or gap at or after `from` from which compaction has removed a record.
    ///
    /// # Errors
    /// Disk errors and `Corrupt`.
    pub fn first_compacted(&self, from: Offset) -> Result<Option<Offset>, StorageError> {
        let (mut first, mut next) = (None, from.max(self.first_base_offset()));
        self.headers_from(next, |header| {
            let is_partial = header.base_offset == next && !has_all_records(header);
            first = first.or((header.base_offset > next || is_partial).then_some(next));
            next = header.next_offset();
        })?;
        Ok(first)
    }
}

/// Returns true unless the log is known to have all its files.
pub(super) fn needs_check(
    disk: &dyn Disk,
    dir: &Path,
    listing: &Listing,
    options: &LogOpenOptions,
) -> Result<bool, StorageError> {
    let Some(first) = listing.segments.first().filter(|_| options.is_copy && !options.is_restored) else {
        return Ok(options.is_restored);
    };
    let size_bytes = listing.segments.iter().map(|it| it.log_bytes).sum();
    Ok(options.size_bytes.is_some_and(|it| it != size_bytes)
        || !Segment::listed(disk, dir, first)?.is_sealed()?)
}

/// Seals the inactive segments, so that each gap between them counts as damage. With [`OnGap::Truncate`], instead returns options
/// with which recovery ends the log at its first gap. Also returns true if it has accepted a gap.
pub(super) fn check(
    disk: &dyn Disk,
    dir: &Path,
    listing: &Listing,
    options: LogOpenOptions,
) -> Result<(LogOpenOptions, bool), StorageError> {
    let mut has_accepted_gap = false;
    for (listed, next) in listing.segments.iter().zip(listing.segments.iter().skip(1)) {
        let segment = Segment::listed(disk, dir, listed)?;
        let Ok(position) = listed.log_bytes.try_into() else { continue };
        let whole = SegmentEnd { position, offset: next.base_offset };
        let end = read_end(&segment, listed.log_bytes)?.map(|it| it.offset);
        if segment.is_sealed_at(whole)? {
            // An earlier start can have accepted and sealed this gap.
            has_accepted_gap |= end.is_some_and(|it| it != whole.offset);
            continue;
        }
        let end = end.unwrap_or(listed.base_offset);
        // The copy did not have the segments above its recovery point, so it was written over them.
        let is_durable = Some(whole.offset) <= options.recovery_point;
        let truncates = options.on_gap == OnGap::Truncate || options.on_gap == OnGap::Repair && !is_durable;
        if end != whole.offset && truncates {
            let recovery_point = options.recovery_point.min(Some(listed.base_offset));
            let options = LogOpenOptions {
                clean: false,
                recovery_point,
                may_have_gaps: false,
                cleaned_to: None,
                ..options
            };
            return Ok((options, false));
        }
        has_accepted_gap |= end != whole.offset && options.on_gap == OnGap::Accept;
        segment.set_end(whole);
        if !segment.is_sealed()? && is_durable {
            segment.seal_unverified(if options.on_gap == OnGap::Accept { whole.offset } else { end })?;
        }
    }
    Ok((options, has_accepted_gap))
}

/// Reads the last batches of a segment. Returns `None` if they are corrupt.
pub(super) fn read_end(segment: &Segment, log_bytes: u64) -> Result<Option<SegmentEnd>, StorageError> {
    let Ok(size) = log_bytes.try_into() else { return Ok(None) };
    match Indexer::at_end(segment, size) {
        Err(StorageError::Corrupt { .. }) => Ok(None),
        read => read.map(|(_, end)| Some(end)),
    }
}
