//! Reads all files of a segment, and records which offsets are damaged. It takes no lock while it reads.
//!
//! Bytes with a valid CRC can be in the wrong place. Next to a hole, a batch therefore counts as intact only if consecutive offsets
//! connect it to an index entry or to an end of the segment.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_protocol::Offset;
use milena_protocol::records::{BATCH_HEADER_BYTES, BatchHeader};

use super::Log;
use super::replay::{end_of, index_of, next_base};
use crate::error::{Context as _, StorageError};
use crate::index::{OffsetEntry, TimeEntry};
use crate::segment::scan::parse_header;
use crate::segment::{Checker, Findings, SegmentEnd, batch_size};

/// The bytes of one step, and between two of [`Findings::boundaries`].
const STEP_BYTES: u32 = 1 << 20;
/// The search for the end of a hole goes back by this many bytes at a time, so it stops at a larger batch.
const SEARCH_BYTES_MAX: u32 = 2 << 20;
/// The search skips this much after a failed read.
const SECTOR_BYTES: u32 = 512;
/// With more holes, the last one includes the rest of the segment.
const HOLES_MAX: usize = 10_000;
/// A batch in the message format 0 has at least this size.
const BATCH_BYTES_MIN: usize = 26;

/// The progress in one segment.
#[derive(Debug)]
pub struct Inspection {
    batches: Checker,
    truncations: u64,
    is_active: bool,
    /// The index entries after the current position.
    offsets: VecDeque<OffsetEntry>,
    times: VecDeque<TimeEntry>,
    max_timestamp: i64,
    indexed_timestamp: i64,
    /// The end of the last batch that would count as intact before a hole.
    connected: SegmentEnd,
    findings: Findings,
}

impl Log {
    /// Begins to inspect the segment with `offset`, or the first one. `is_uncached` bypasses the page cache for its batches.
    ///
    /// # Errors
    /// Disk errors other than damage.
    pub fn inspect(&self, offset: Offset, is_uncached: bool) -> Result<Inspection, StorageError> {
        let (segments, truncations) = {
            let _writer = self.lock_to_change()?;
            (self.segments.load_full(), self.truncations.load(Ordering::Acquire))
        };
        let segment = &segments[index_of(&segments, offset)];
        // The page cache can hide damage that an earlier inspection found on the disk.
        let reason = segment.findings().filter(|_| !is_uncached).map(|it| it.reason.clone());
        let mut findings = Findings { reason: reason.unwrap_or_default(), ..Findings::default() };
        let count_max = || segment.end().position as usize / BATCH_BYTES_MIN + 1;
        let offsets = findings.note(segment.offsets.entries(count_max()))?.unwrap_or_default().into();
        // An append adds its entry to the time index after that to the offset index.
        drop(self.lock());
        let times = findings.note(segment.times.entries(count_max()))?.unwrap_or_default().into();
        // The lock waits for an append whose index entries were just read.
        let end = self.lock_to_change().map(|_writer| end_of(&segments, segment))?;
        let mut batches = Checker::new(segment, end, self.epochs());
        (batches.is_uncached, batches.current_epoch) = (is_uncached, self.opened_in);
        let (connected, is_active) = (batches.at, next_base(&segments, segment).is_none());
        Ok(Inspection {
            batches,
            truncations,
            is_active,
            offsets,
            times,
            max_timestamp: -1,
            indexed_timestamp: -1,
            connected,
            findings,
        })
    }
}

impl Findings {
    /// Returns `None` for damage, and keeps the first reason.
    fn note<T>(&mut self, result: Result<T, StorageError>) -> Result<Option<T>, StorageError> {
        match result {
            Err(error) if error.is_damage() => {
                if self.reason.is_empty() {
                    self.reason = error.to_string();
                }
                Ok(None)
            }
            result => result.map(Some),
        }
    }
}

impl Inspection {
    /// Returns the offset after the segment.
    pub fn end_offset(&self) -> Offset {
        self.batches.end.offset
    }

    /// Reads the next batches. Returns their size, and true once the result is in [`Log::damage`].
    ///
    /// # Errors
    /// Disk errors other than damage, and `Interrupted` if the log was truncated.
    pub fn step(&mut self, log: &Log) -> Result<(u32, bool), StorageError> {
        let segments = log.segments.load_full();
        if !Arc::ptr_eq(
            &segments[index_of(&segments, self.batches.segment.base_offset)],
            &self.batches.segment,
        ) {
            // The segment was deleted or replaced, and its space is free only after this inspection.
            return Ok((0, true));
        }
        let from = self.batches.at.position;
        while self.batches.at.position.saturating_sub(from) < STEP_BYTES {
            let next = self.batches.next(Offset::ZERO);
            match self.findings.note(next)? {
                Some(Some((position, header))) => self.compare_indexes(position, &header),
                Some(None) => return self.finish(log).map(|()| (self.batches.at.position - from, true)),
                None => self.skip_hole()?,
            }
        }
        self.findings.boundaries.push(self.connected);
        Ok((self.batches.at.position - from, false))
    }

    /// Kafka writes one entry for several batches of a follower, with the position of the first and the offset of the last.
    fn compare_indexes(&mut self, position: u32, header: &BatchHeader) {
        let (relative, end) = (header.last_offset() - self.batches.segment.base_offset, self.batches.at);
        if self.connected == (SegmentEnd { position, offset: header.base_offset }) {
            self.connected = end;
        }
        let mut is_indexed = false;
        while let Some(entry) = self.offsets.pop_front_if(|it| it.position < end.position) {
            let possible = relative..self.end_offset() - self.batches.segment.base_offset;
            if entry.position != position || !possible.contains(&entry.relative_offset.into()) {
                self.note_index("index");
            } else if i64::from(entry.relative_offset) == relative {
                (self.connected, is_indexed) = (end, position > 0);
            }
        }
        self.max_timestamp = self.max_timestamp.max(header.max_timestamp.0);
        while let Some(entry) = self.times.pop_front_if(|it| i64::from(it.relative_offset) <= relative) {
            self.indexed_timestamp = entry.timestamp;
            if entry.timestamp != self.max_timestamp {
                self.note_index("timeindex");
            }
        }
        // Appends continue from the last entries of both indexes.
        if is_indexed && self.is_active && self.indexed_timestamp != self.max_timestamp {
            self.note_index("timeindex");
        }
    }

    fn note_index(&mut self, extension: &str) {
        if self.findings.reason.is_empty() {
            self.findings.reason = format!(
                "{} does not match its segment",
                self.batches.segment.path.with_extension(extension).display()
            );
        }
    }

    fn skip_hole(&mut self) -> Result<(), StorageError> {
        let (failed, mut end) = (self.batches.at.position, self.batches.end);
        let sealed_end = SegmentEnd { position: failed, offset: end.offset };
        if self.findings.note(self.batches.segment.is_sealed_at(sealed_end))? == Some(true) {
            // The file is padded.
            self.connected = sealed_end;
        } else if self.findings.holes.len() < HOLES_MAX {
            end = self.next_indexed(failed)?;
            while let Some(start) = Some(self.extend_back(failed, end)?).filter(|it| *it != end) {
                end = start;
            }
        }
        let start =
            self.findings.holes.pop_if(|it| it.end == self.connected).map_or(self.connected, |it| it.start);
        self.findings.holes.push(start..end);
        self.findings.boundaries.extend([self.connected, end]);
        (self.batches.at, self.connected) = (end, end);
        Ok(())
    }

    /// Returns the start of the first batch after `failed` that matches its index entry, or the end of the segment.
    fn next_indexed(&mut self, failed: u32) -> Result<SegmentEnd, StorageError> {
        let offsets = self.connected.offset..self.batches.end.offset;
        while let Some(OffsetEntry { relative_offset, position }) = self.offsets.front().copied() {
            if position > failed
                && let Some(header) = self.batches.valid_header_at(position)?
                && offsets.contains(&header.base_offset)
                && header.last_offset() == self.batches.segment.base_offset + i64::from(relative_offset)
            {
                return Ok(SegmentEnd { position, offset: header.base_offset });
            }
            self.offsets.pop_front();
        }
        Ok(self.batches.end)
    }

    /// Returns the start of the consecutive batches between `failed` and `end` that end exactly there.
    fn extend_back(&mut self, failed: u32, mut end: SegmentEnd) -> Result<SegmentEnd, StorageError> {
        let (mut position, mut starts) =
            (failed.saturating_add(1).max(end.position.saturating_sub(SEARCH_BYTES_MAX)), BTreeMap::new());
        while position < end.position {
            let bytes = self.findings.note(self.batches.fill(position, BATCH_HEADER_BYTES as u32))?;
            if let Some(Ok(header)) = bytes.map(parse_header)
                && (self.connected.offset..end.offset).contains(&header.base_offset)
            {
                let batch_end = (position.saturating_add(batch_size(&header)), header.next_offset());
                starts.entry(batch_end).or_insert(SegmentEnd { position, offset: header.base_offset });
            }
            position = position.saturating_add(if bytes.is_some() {
                1
            } else {
                SECTOR_BYTES - position % SECTOR_BYTES
            });
        }
        while let Some(start) = starts.remove(&(end.position, end.offset)) {
            end = start;
        }
        Ok(end)
    }

    fn finish(&mut self, log: &Log) -> Result<(), StorageError> {
        let (segment, end) = (self.batches.segment.clone(), self.batches.end);
        if !self.offsets.is_empty() {
            self.note_index("index");
        }
        if !self.times.is_empty() || !self.is_active && self.indexed_timestamp != self.max_timestamp {
            self.note_index("timeindex");
        }
        self.findings.has_exact_size =
            self.findings.note(segment.check_end(end.offset).and_then(|()| segment.sealed_size()))?
                >= Some(end.position);
        self.findings.note(segment.check_seal(end.offset))?;
        let (mut first, len) = (0, segment.aborted.len());
        while first < len
            && let Some(entries) = self.findings.note(segment.aborted.read_valid(first, len))?
        {
            first += entries.len() as u64;
        }
        for path in segment.paths() {
            self.findings.note(log.disk.check_exists(&path).context("find", &path))?;
        }
        let _writer = log.lock_to_change()?;
        if log.truncations.load(Ordering::Acquire) != self.truncations || log.is_retired() {
            return Err(StorageError::Interrupted { path: segment.path.to_path_buf() });
        }
        if self.findings.note(segment.file_size())? > Some(segment.end().position.into()) {
            self.findings
                .note::<()>(Err(segment.corrupt(end.position, "other bytes follow the last batch")))?;
        }
        self.findings.note(segment.aborted.check_size())?;
        if end.offset >= log.active_base_offset() {
            log.repair_epochs_file()?;
        }
        let findings = Some(std::mem::take(&mut self.findings)).filter(|it| !it.reason.is_empty());
        if findings.is_none() && !self.is_active && end.offset <= log.recovery_point() {
            segment.renew_seal(Some(end.offset))?;
            log.store_first_base(log.first_base_offset())?;
        }
        let mut health = segment.health.lock();
        (health.findings, health.is_suspect) = (findings.map(Arc::new), false);
        log.has_report.fetch_or(health.findings.is_some(), Ordering::AcqRel);
        Ok(())
    }
}
