//! Reads from a log: segment slices to send to a socket, their aborted transactions, and lookups by timestamp.
//!
//! A read gets its records and its aborted transactions from the same immutable list of segments, using their file handles.
//! It checks each batch that this process did not write recently, and ends before known damage.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_protocol::records::BatchHeader;
use milena_protocol::{LeaderEpoch, Offset, Records, Timestamp};

use super::Log;
use super::replay::{end_of, index_of};
use crate::aborted::AbortedTransaction;
use crate::disk::{check_may_block, page_cache};
use crate::error::{Context as _, StorageError};
use crate::segment::{Checker, Segment, SegmentEnd, batch_size};

/// A read that checks more bytes needs a thread that may block.
const NONBLOCKING_CHECK_BYTES_MAX: u32 = 256 << 10;

/// The limits of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadLimits {
    /// No batch at or after this offset is returned. It must be a batch boundary, such as the high watermark.
    pub end_offset: Offset,
    /// Maximum total size. Only complete batches are returned.
    pub bytes_max: usize,
    /// Whether to return the first batch even if it is larger than `bytes_max`, so that the reader always makes progress.
    pub at_least_one: bool,
}

/// The result of a timestamp lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimestampedOffset {
    /// The record's timestamp.
    pub timestamp: Timestamp,
    /// The record's offset.
    pub offset: Offset,
    /// Epoch of the leader that wrote it.
    pub leader_epoch: LeaderEpoch,
}

/// The byte range of a read within one segment.
struct Span<'a> {
    segment: &'a Segment,
    segment_end: SegmentEnd,
    from: u32,
    to: u32,
    /// For checked batches: their end offset, and whether any is transactional.
    checked: Option<(Offset, bool)>,
    /// True if compaction has emptied all its batches.
    is_emptied: bool,
    /// Unchecked batches, which were found in the page cache.
    records: Option<Records>,
}

impl Span<'_> {
    fn into_records(self) -> Result<Records, StorageError> {
        self.records.map_or_else(|| self.segment.slice(self.from, self.to), Ok)
    }
}

impl Log {
    /// Returns complete batches from one segment as a file slice, starting with the batch that contains `from`. The result is
    /// empty if `from` is the log end or no batch is within the limits.
    ///
    /// # Errors
    /// `OutOfRange` if `from` is below the local start or after the log end. Also disk errors and `Corrupt`.
    pub fn read(&self, from: Offset, limits: ReadLimits) -> Result<Records, StorageError> {
        let segments = self.segments.load_full();
        self.locate(&segments, from, limits, false)?.map_or(Ok(Records::EMPTY), Span::into_records)
    }

    /// Like [`Log::read`], but skips segments that have only empty batches, unless nothing follows them. librdkafka doubles its fetch
    /// size after each response without a record, and fails after about ten.
    ///
    /// # Errors
    /// The same as [`Log::read`].
    pub fn read_uncommitted(&self, from: Offset, limits: ReadLimits) -> Result<Records, StorageError> {
        let segments = self.segments.load_full();
        self.locate(&segments, from, limits, true)?.map_or(Ok(Records::EMPTY), Span::into_records)
    }

    /// Like [`Log::read_uncommitted`], and also returns the aborted transactions among the records, sorted by first offset.
    ///
    /// # Errors
    /// The same as [`Log::read`].
    pub fn read_committed(
        &self,
        from: Offset,
        limits: ReadLimits,
    ) -> Result<(Records, Vec<AbortedTransaction>), StorageError> {
        // The caller's last stable offset says nothing about the transactions below the start. A truncation can end
        // during the search, and a copy can begin during it.
        let is_pending = || from.0 < self.pending_start.load(Ordering::Acquire);
        let was_below_start = from < self.start_offset() || is_pending();
        let segments = self.segments.load_full();
        let span = self.locate(&segments, from, limits, true)?;
        if was_below_start || is_pending() || from < self.start_offset() {
            return Err(self.out_of_range(from));
        }
        let Some(span) = span else { return Ok((Records::EMPTY, Vec::new())) };
        let mut aborted = match span.checked {
            Some((to, true)) => self.aborted_in(&segments, from, to)?,
            None if self.has_aborted.load(Ordering::Acquire) => {
                let next = span.segment.walk(span.to, span.segment_end.position).next().transpose()?;
                self.aborted_in(
                    &segments,
                    from,
                    next.map_or(span.segment_end.offset, |(_, header)| header.base_offset),
                )?
            }
            _ => Vec::new(),
        };
        aborted.sort_unstable();
        Ok((span.into_records()?, aborted))
    }

    /// Returns the aborted transactions with records in `from..to`, in the order of their markers.
    ///
    /// # Errors
    /// Disk errors and `Corrupt`.
    pub fn aborted_transactions(
        &self,
        from: Offset,
        to: Offset,
    ) -> Result<Vec<AbortedTransaction>, StorageError> {
        self.aborted_in(&self.segments.load_full(), from, to)
    }

    pub(super) fn aborted_in(
        &self,
        segments: &[Arc<Segment>],
        from: Offset,
        to: Offset,
    ) -> Result<Vec<AbortedTransaction>, StorageError> {
        let collect = || {
            let mut found = Vec::new();
            for segment in &segments[index_of(segments, from)..] {
                segment.check_seal(end_of(segments, segment).offset)?;
                if !segment.aborted.collect(from, to, &mut found)? {
                    break;
                }
            }
            Ok(found)
        };
        let found = collect();
        if !matches!(found, Err(StorageError::Corrupt { .. })) {
            return found;
        }
        // A concurrent truncation can look like damage, so retry under the writer lock.
        check_may_block().context("lock", self.dir())?;
        let _writer = self.lock();
        collect()
    }

    fn locate<'a>(
        &self,
        segments: &'a [Arc<Segment>],
        from: Offset,
        limits: ReadLimits,
        skips_emptied: bool,
    ) -> Result<Option<Span<'a>>, StorageError> {
        self.check_open()?;
        let end = segments.last().map_or(Offset(0), |segment| segment.end().offset);
        let first_base = segments.first().map_or(Offset(0), |segment| segment.base_offset);
        if from < self.start_offset().max(first_base) || from > end {
            return Err(self.out_of_range(from));
        }
        if from >= limits.end_offset.min(end) || limits.bytes_max == 0 && !limits.at_least_one {
            return Ok(None);
        }
        let later = &segments[index_of(segments, from)..];
        if later[0].recent_from().is_some() && later[0].findings().is_none() {
            match page_cache::without_loading(|| unchecked_span(&later[0], from, limits)) {
                Some(Ok(Some(span))) if later[0].recent_from().is_some_and(|it| span.from >= it) => {
                    return Ok((span.to > span.from).then_some(span));
                }
                Some(Ok(_)) => {}
                // A closed index file says nothing about the cached batches. The checked read opens it.
                Some(Err(StorageError::Io { path, source, .. }))
                    if source.kind() == std::io::ErrorKind::WouldBlock && *path != *later[0].path => {}
                // The checked read finds the cause.
                Some(Err(_)) | None => later[0].forget_recent(),
            }
        }
        let mut skipped = None;
        for segment in later.iter().take_while(|it| it.base_offset < limits.end_offset) {
            match self.checked_span(segments, segment, from, limits)? {
                Some(span) if span.to == span.from => break,
                Some(span) if skips_emptied && span.is_emptied && span.to == span.segment_end.position => {
                    skipped = Some(span)
                }
                Some(span) => return Ok(Some(span)),
                None => {}
            }
        }
        Ok(skipped)
    }

    pub(super) fn checker(
        &self,
        segments: &[Arc<Segment>],
        segment: &Arc<Segment>,
        from: Offset,
    ) -> Result<Checker, StorageError> {
        let mut checker = Checker::near(segment, from, end_of(segments, segment), self.epochs())?;
        checker.current_epoch = self.opened_in;
        Ok(checker)
    }

    /// Returns `None` if the segment has no batch from `from` on.
    fn checked_span<'a>(
        &self,
        segments: &[Arc<Segment>],
        segment: &'a Arc<Segment>,
        from: Offset,
        limits: ReadLimits,
    ) -> Result<Option<Span<'a>>, StorageError> {
        let hole = segment
            .findings()
            .and_then(|it| it.holes.iter().find(|it| it.end.offset > from).map(|it| it.start));
        if hole.is_some_and(|it| it.offset <= from.max(segment.base_offset)) {
            return Err(StorageError::Damaged { path: segment.path.to_path_buf(), offset: from });
        }
        let mut batches = self.checker(segments, segment, from)?;
        let (mut span, mut is_transactional, mut last_gap) = (None::<Span<'a>>, false, None);
        let stop = hole.unwrap_or(batches.end).position;
        while span.is_none() || batches.at.position < stop && batches.at.offset < limits.end_offset {
            let SegmentEnd { position, offset } = batches.at;
            if hole == Some(SegmentEnd { position, ..batches.end }) {
                // Only padding follows.
                break;
            }
            let empty = Span {
                segment,
                segment_end: batches.end,
                from: position,
                to: position,
                checked: None,
                is_emptied: true,
                records: None,
            };
            let bytes = span.as_ref().map_or(0, |it| position - it.from);
            if let Some(header) = batches.valid_header_at(position)? {
                let total = bytes.saturating_add(batch_size(&header));
                if span.is_some() && total as usize > limits.bytes_max {
                    break;
                }
                if total > NONBLOCKING_CHECK_BYTES_MAX {
                    check_may_block().context("check", &segment.path)?;
                }
            }
            let Some((_, header)) = batches.next(from)? else { break };
            if header.last_offset() < from {
                continue;
            }
            if header.base_offset > offset.max(from) {
                last_gap = Some((position, header.base_offset));
            }
            let span = span.get_or_insert(empty);
            if header.base_offset >= limits.end_offset
                || bytes > 0 && header.last_offset() >= limits.end_offset
                || !limits.at_least_one
                    && (header.size_bytes() > limits.bytes_max || header.last_offset() >= limits.end_offset)
            {
                break;
            }
            span.is_emptied &= header.count == 0;
            is_transactional |= header.attributes.is_transactional();
            (span.to, span.checked) = (batches.at.position, Some((batches.at.offset, is_transactional)));
        }
        match last_gap {
            // A misplaced block can have valid batches.
            Some((position, offset)) if segment.position_before(offset, batches.end)? > position => {
                Err(segment.corrupt(position, "the offset index has batches in the gap before this one"))
            }
            _ => Ok(span),
        }
    }

    /// Returns the first record between the local start and `end_offset` whose timestamp is at least `timestamp`.
    ///
    /// # Errors
    /// Disk errors and `Corrupt`.
    pub fn offset_for_timestamp(
        &self,
        timestamp: Timestamp,
        end_offset: Offset,
    ) -> Result<Option<TimestampedOffset>, StorageError> {
        self.first_not_older(timestamp, self.start_offset(), end_offset)
    }

    /// Returns the size of the local batches that end after `offset`.
    ///
    /// # Errors
    /// Disk errors and `Corrupt`.
    pub fn bytes_from(&self, offset: Offset) -> Result<u64, StorageError> {
        self.check_open()?;
        let segments = self.segments.load_full();
        let Some((first, later)) = segments[index_of(&segments, offset)..].split_first() else {
            return Ok(0);
        };
        let end = first.end();
        let found = first.find(offset.max(first.base_offset), end)?;
        let later_bytes: u64 = later.iter().map(|segment| u64::from(segment.end().position)).sum();
        Ok(found.map_or(0, |(position, _)| u64::from(end.position - position)) + later_bytes)
    }

    /// Returns the modification time of the last segment that has batches. Compaction and truncation keep that time.
    pub fn last_modified(&self) -> Result<Option<Timestamp>, StorageError> {
        self.check_open()?;
        let segments = self.segments.load_full();
        segments.iter().rfind(|it| it.end().position > 0).map_or(Ok(None), |it| it.try_modified())
    }

    fn first_not_older(
        &self,
        timestamp: Timestamp,
        start: Offset,
        end_offset: Offset,
    ) -> Result<Option<TimestampedOffset>, StorageError> {
        self.check_open()?;
        let segments = self.segments.load_full();
        for segment in &segments[index_of(&segments, start)..] {
            segment.check_seal(end_of(&segments, segment).offset)?;
            segment.check_max_timestamp()?;
            if segment.end().offset <= start || segment.max_timestamp()? < timestamp {
                continue;
            }
            let before = segment.times.last_where(|entry| entry.timestamp < timestamp.0)?;
            let from = segment.check_time_entry(before.filter(|it| it.timestamp < timestamp.0))?.max(start);
            if let Some(found) = find_timestamp(self.checker(&segments, segment, from)?, timestamp, start)? {
                return Ok(Some(found).filter(|found| found.offset < end_offset));
            }
        }
        Ok(None)
    }

    /// Returns the first record with the log's largest timestamp. As in Apache Kafka, this can be a deleted record whose segment
    /// still exists.
    ///
    /// # Errors
    /// Disk errors and `Corrupt`.
    pub fn offset_of_max_timestamp(
        &self,
        end_offset: Offset,
    ) -> Result<Option<TimestampedOffset>, StorageError> {
        let mut max = Timestamp(-1);
        for segment in self.segments.load_full().iter() {
            max = max.max(segment.max_timestamp()?);
        }
        if max.0 >= 0 { self.first_not_older(max, Offset::ZERO, end_offset) } else { Ok(None) }
    }
}

fn unchecked_span(
    segment: &Segment,
    from: Offset,
    limits: ReadLimits,
) -> Result<Option<Span<'_>>, StorageError> {
    let segment_end = segment.end();
    let Some((position, header)) = segment.find(from, segment_end)? else { return Ok(None) };
    // If `from` is in a gap between offsets, the next batch can start at or after `limits.end_offset`.
    let is_beyond = header.base_offset >= limits.end_offset;
    let to = if is_beyond { position } else { end_of_read(segment, position, &header, segment_end, limits)? };
    let records = (to > position).then(|| segment.slice(position, to)).transpose()?;
    Ok(Some(Span { segment, segment_end, from: position, to, checked: None, is_emptied: false, records }))
}

/// Returns the position after the last batch of a read whose first batch is at `position`.
fn end_of_read(
    segment: &Segment,
    position: u32,
    header: &BatchHeader,
    end: SegmentEnd,
    limits: ReadLimits,
) -> Result<u32, StorageError> {
    let to = if limits.end_offset >= end.offset {
        end.position
    } else {
        segment.find(limits.end_offset, end)?.map_or(end.position, |(position, _)| position)
    };
    let limit = u64::from(position) + limits.bytes_max as u64;
    let to = match u32::try_from(limit) {
        Ok(limit) if limit < to => segment.last_boundary(position, limit, to)?,
        _ => to,
    };
    let first_end = position.saturating_add(batch_size(header));
    Ok(if limits.at_least_one && first_end <= end.position { to.max(first_end) } else { to })
}

fn find_timestamp(
    mut batches: Checker,
    timestamp: Timestamp,
    start: Offset,
) -> Result<Option<TimestampedOffset>, StorageError> {
    while let Some((position, header)) = batches.next(start)? {
        if header.max_timestamp < timestamp || header.last_offset() < start {
            continue;
        }
        let segment = &batches.segment;
        let batch = segment.read_batch(position, &header)?;
        let damage = |error| StorageError::corrupt(&segment.path, position.into(), error);
        for record in batch.records().map_err(damage)?.without_headers() {
            let record = record.map_err(damage)?;
            if record.timestamp >= timestamp && record.offset >= start {
                let leader_epoch = header.leader_epoch;
                let (timestamp, offset) = (record.timestamp, record.offset);
                return Ok(Some(TimestampedOffset { timestamp, offset, leader_epoch }));
            }
        }
    }
    Ok(None)
}
