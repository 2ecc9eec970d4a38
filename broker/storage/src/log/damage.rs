//! The damage of an open log. It is kept in memory only: after a restart, the next read or inspection finds it again.
//!
//! | state of a segment | begins with | ends with |
//! |---|---|---|
//! | suspect | [`Log::report`] of a failed read | an [`Inspection`](super::Inspection) |
//! | damaged | an inspection | a [`Rewrite`](super::Rewrite), its deletion, or an inspection that finds nothing |

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use milena_protocol::Offset;
use milena_protocol::records::BatchHeader;

use super::replay::{end_of, index_of};
use super::{Log, ReadLimits};
use crate::error::{Context as _, StorageError};
use crate::segment::scan::{parse_header, take_checked};
use crate::segment::{EXTENSIONS, Segment, parse_base_offset};

/// A segment that must be rewritten.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DamagedSegment {
    /// All its offsets from the log start on.
    pub offsets: Range<Offset>,
    /// The parts that another copy must supply, in order.
    pub holes: Vec<Hole>,
    /// The first problem, with the name of its file.
    pub reason: String,
}

/// Offsets that cannot be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hole {
    /// Never empty.
    pub offsets: Range<Offset>,
    /// The size that their batches had, if it is known.
    pub size_bytes: Option<u64>,
}

impl Log {
    /// Marks the segment that `error` names as suspect. Returns false if the error is not about damage to a segment.
    pub fn report(&self, error: &StorageError) -> bool {
        let (StorageError::Io { path, .. } | StorageError::Corrupt { path, .. }) = error else {
            return error.is_damage();
        };
        let name = path.strip_prefix(&self.dir).ok().and_then(|it| it.to_str()).filter(|_| error.is_damage());
        let Some(base_offset) = EXTENSIONS.iter().find_map(|it| parse_base_offset(name?, it)) else {
            return false;
        };
        let segments = self.segments.load();
        if let Some(segment) =
            segments.get(index_of(&segments, base_offset)).filter(|it| it.base_offset == base_offset)
        {
            self.suspect(segment);
        }
        true
    }

    fn suspect(&self, segment: &Segment) {
        segment.forget_recent();
        segment.health.lock().is_suspect = true;
        self.has_report.store(true, Ordering::Release);
    }

    /// Reports each segment that ends before its seal says. Reads no batches.
    pub(super) fn report_incomplete(&self) -> Result<(), StorageError> {
        let segments = self.segments.load_full();
        segments.iter().try_for_each(|it| match it.check_end(end_of(&segments, it).offset) {
            Err(error) if self.report(&error) => Ok(()),
            checked => checked,
        })
    }

    /// Makes reads check also the bytes that this process has written recently.
    pub fn forget_recent(&self) {
        self.segments.load().iter().for_each(|it| it.forget_recent());
    }

    /// Returns whether a segment became suspect or damaged since the last call.
    pub fn take_report(&self) -> bool {
        self.has_report.load(Ordering::Relaxed) && self.has_report.swap(false, Ordering::AcqRel)
    }

    /// Returns the base offsets of the suspect segments. `includes_damaged` adds or excludes all that are known to be damaged.
    pub fn suspects(&self, includes_damaged: bool) -> Vec<Offset> {
        let is_selected = |it: &Segment| {
            if it.findings().is_some() { includes_damaged } else { it.health.lock().is_suspect }
        };
        self.segments.load().iter().filter(|it| is_selected(it)).map(|it| it.base_offset).collect()
    }

    /// Returns the damaged segments, in order.
    pub fn damage(&self) -> Vec<DamagedSegment> {
        let (segments, start) = (self.segments.load(), self.start_offset());
        let damaged = segments.iter().filter_map(|segment| {
            let (findings, end) = (segment.findings()?, end_of(&segments, segment));
            let holes = findings.holes.iter().map(|it| Hole {
                offsets: it.start.offset.max(start)..it.end.offset,
                size_bytes: (it.start.offset >= start
                    && (it.end.position < end.position || findings.has_exact_size))
                    .then_some((it.end.position - it.start.position).into()),
            });
            let holes = holes.filter(|it| !it.offsets.is_empty()).collect();
            Some(DamagedSegment {
                offsets: segment.base_offset.max(start).min(end.offset)..end.offset,
                holes,
                reason: findings.reason.clone(),
            })
        });
        damaged.collect()
    }

    /// Returns true if each offset from `offset` to the log end has a readable batch header and a record, and no marker
    /// there can abort earlier records. The aborted index lacks the records that were removed before this replica got the log.
    ///
    /// # Errors
    /// Disk errors other than damage.
    pub fn is_complete_from(&self, offset: Offset) -> Result<bool, StorageError> {
        let (segments, mut next) = (self.segments.load_full(), offset);
        let mut has_ended = BTreeSet::new();
        let mut scan = || {
            for segment in &segments[index_of(&segments, offset)..] {
                let mut batches = self.checker(&segments, segment, offset)?;
                while let Some((position, header)) = batches.next(Offset(i64::MAX))? {
                    if header.next_offset() > next
                        && (header.base_offset != next
                            || !has_all_records(&header)
                            || segment
                                .marker_at(position, &header)?
                                .is_some_and(|it| has_ended.insert(header.producer_id) && it.is_abort))
                    {
                        return Ok(false);
                    }
                    next = next.max(header.next_offset());
                }
                if next < batches.end.offset {
                    return Ok(false);
                }
            }
            Ok(true)
        };
        scan().or_else(|error| if self.report(&error) { Ok(false) } else { Err(error) })
    }

    /// Returns checked batches from the start of `offsets`, for a repair. They are empty if the range has none.
    ///
    /// # Errors
    /// The same as [`Log::read`].
    pub fn copy(&self, offsets: Range<Offset>, bytes_max: usize) -> Result<Bytes, StorageError> {
        let segments = self.segments.load_full();
        segments[index_of(&segments, offsets.start)].forget_recent();
        let limits = ReadLimits { end_offset: offsets.end, bytes_max, at_least_one: true };
        let bytes = self.read(offsets.start, limits)?.into_bytes().context("read", &self.dir)?;
        if self.end_offset() < offsets.end { Err(self.out_of_range(offsets.end)) } else { Ok(bytes) }
    }
}

/// Returns the offset at which a copy of `offsets` continues after `batches`, or `None` if they are damaged or not in that range.
pub fn copied_end(mut batches: Bytes, offsets: &Range<Offset>) -> Option<Offset> {
    let mut end = offsets.end;
    while !batches.is_empty() {
        end = take_checked(&mut batches).ok()?.0.next_offset();
    }
    (offsets.start < end && end <= offsets.end).then_some(end)
}

/// Returns the parts of `offsets` that are in no batch with all its records.
pub fn gaps(mut batches: &[u8], offsets: Range<Offset>) -> Vec<Range<Offset>> {
    let (mut gaps, mut next) = (Vec::new(), offsets.start);
    while let Ok(header) = parse_header(batches) {
        if has_all_records(&header) {
            gaps.push(std::mem::replace(&mut next, header.next_offset())..header.base_offset);
        }
        batches = batches.get(header.size_bytes()..).unwrap_or_default();
    }
    gaps.into_iter().chain(Some(next..offsets.end)).filter(|it| !it.is_empty()).collect()
}

pub(super) fn has_all_records(header: &BatchHeader) -> bool {
    i64::from(header.count) == i64::from(header.last_offset_delta) + 1
}
