//! Tells the journal how far the bucket holds the log of a leader: a generation, if there is one, and the chunks after it.
//!
//! Chunks must not continue with records that were cleaned in the meantime. The cleaner may have removed a tombstone whose key is
//! in an earlier chunk, and a restore would return that key. Such a log has no coverage until it has a new generation.

use std::sync::Arc;

use milena_core::remote::Generation;
use milena_protocol::{Offset, Timestamp};

use super::Remote;
use super::catalogs::Entry;
use super::generation::StoredGeneration;
use crate::replica::partition::Partition;

/// The part of a log that a restore can read without journals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Coverage {
    /// At least the local start. It falls if a listing shows that a chunk is lost.
    pub(crate) end: Offset,
    pub(crate) generation: Option<Generation>,
    /// When this leader completed or found the generation, or 0.
    pub(crate) since: Timestamp,
}

/// The state from which a leader's chunks continue.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Baseline {
    pub(super) generation: Option<StoredGeneration>,
    pub(super) since: Timestamp,
    /// Records below this offset may have been cleaned before the log was opened or copied.
    pub(super) cleaned_end: Offset,
    /// Chunks cannot restore the records below this offset, even if they cover them.
    pub(super) required_end: Offset,
    /// The partition's number of cleanings when this state was set.
    pub(super) cleanings: u64,
}

impl Remote {
    /// Returns the coverage in the current leader epoch, without I/O. If there is none yet, the partition's job runs at once.
    pub(crate) fn coverage(&self, partition: &Arc<Partition>) -> Option<Coverage> {
        if !partition.is_backed_up() {
            return Some(Coverage { end: partition.high_watermark(), generation: None, since: Timestamp(0) });
        }
        let entry = self.catalogs.entry(partition);
        if !entry.is_leader {
            return None;
        }
        if partition.local_start_offset() == partition.log_end_offset() {
            entry.lock_baseline().get_or_insert_default();
        }
        let coverage = entry.coverage(partition).filter(|_| entry.is_for(partition));
        if coverage.is_none() {
            self.request_chunk(partition);
        }
        coverage
    }

    /// Runs the partition's job before the next task interval, so that it uploads the chunks that are due.
    pub(crate) fn request_chunk(&self, partition: &Arc<Partition>) {
        if partition.is_backed_up() {
            self.requests.add(partition.remote_key());
        }
    }
}

impl Entry {
    pub(super) fn baseline(&self) -> Option<Baseline> {
        *self.lock_baseline()
    }

    pub(super) fn coverage(&self, partition: &Partition) -> Option<Coverage> {
        let (baseline, catalog, state) = (self.baseline()?, self.catalog(partition), partition.tier_state());
        let covered_end = |from: Offset| catalog.as_ref().map_or(from, |catalog| catalog.covered_end(from));
        let start = state.remote.end;
        // A log with a remote part is restored from its chunks, once they hold all records of the generation.
        let unneeded_end = if state.remote.is_empty() { start } else { covered_end(start) };
        let generation = baseline.generation.map(|it| it.generation).filter(|it| it.end > unneeded_end);
        let end = covered_end(generation.map_or(start, |it| it.end));
        let needs_generation = state.allows_generations()
            && (start < baseline.required_end || end < self.cleaned_end(partition));
        (state.is_confirmed && !needs_generation).then_some(Coverage {
            end,
            generation,
            since: baseline.since,
        })
    }

    /// Returns the offset below which records may have been cleaned.
    pub(super) fn cleaned_end(&self, partition: &Partition) -> Offset {
        self.baseline().map_or(Offset::ZERO, |it| it.cleaned_end.max(partition.cleanings().end))
    }
}
