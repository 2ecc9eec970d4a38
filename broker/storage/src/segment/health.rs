//! The known state of the files of a segment: the bytes that this process wrote recently, and the damaged ones.
//!
//! Only recent bytes are read without a check. A cache miss ends that for the whole segment, because read-ahead then fills the page
//! cache with bytes from the disk.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Segment, SegmentEnd};

/// Bytes are recent for up to eight of these periods.
const PERIOD: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Health {
    recent: Option<Recent>,
    /// True until the files of an earlier process were compared with their seal.
    pub(super) needs_seal_check: bool,
    /// True while the file of an earlier process may be larger than its seal says.
    pub(super) needs_size_check: bool,
    /// True while only the time index of an earlier process confirms the largest timestamp.
    pub(super) needs_time_check: bool,
    /// True from a failed read until an inspection ends.
    pub(crate) is_suspect: bool,
    pub(crate) findings: Option<Arc<Findings>>,
}

#[derive(Debug)]
struct Recent {
    from: u32,
    /// The end of the segment at `since`.
    next_from: u32,
    since: Instant,
}

/// The result of inspecting a damaged segment.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// The first problem.
    pub(crate) reason: String,
    /// The parts that cannot be read, in order. Empty if only an index or a file name is affected.
    pub(crate) holes: Vec<Range<SegmentEnd>>,
    /// False if the file may have been cut before the log was opened, or if the next segment is missing.
    pub(crate) has_exact_size: bool,
    /// Some batch boundaries in order, including both ends of each hole. They replace the offset index.
    pub(crate) boundaries: Vec<SegmentEnd>,
}

impl Health {
    pub(super) fn on_truncate(&mut self) {
        self.recent = None;
        self.is_suspect |= self.findings.take().is_some();
    }
}

impl Segment {
    pub(crate) fn findings(&self) -> Option<Arc<Findings>> {
        self.health.lock().findings.clone()
    }

    /// Records an append at `position`.
    pub(crate) fn mark_recent(&self, position: u32) {
        self.health.lock().recent.get_or_insert_with(|| Recent {
            from: position,
            next_from: position,
            since: Instant::now(),
        });
    }

    pub(crate) fn forget_recent(&self) {
        self.health.lock().recent = None;
    }

    /// Returns the position of the first recent byte.
    pub(crate) fn recent_from(&self) -> Option<u32> {
        let mut health = self.health.lock();
        let age = health.recent.as_ref()?.since.elapsed();
        health.recent.take_if(|_| age > 4 * PERIOD);
        let recent = health.recent.as_mut()?;
        if age > PERIOD {
            *recent =
                Recent { from: recent.next_from, next_from: self.end().position, since: Instant::now() };
        }
        Some(recent.from)
    }
}
