//! Counts the events of a run by type. A run that misses some event types proves too little.

use std::collections::BTreeMap;

use milena_sync::Mutex;

/// An event that can occur during a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Event {
    /// The broker acknowledged a batch of our writers or a record of the external producers.
    Acknowledged,
    /// A compacted topic rejected a record without a key.
    Rejected,
    Start,
    CleanShutdown,
    Kill,
    KilledWhileStarting,
    KilledWhileStopping,
    /// A kill left the files of an unfinished compaction.
    KilledWhileCompacting,
    /// The process ended while files were pending deletion.
    LeftPendingDeletes,
    Rolled,
    Compacted,
    /// Segments deleted by retention.
    DeletedByRetention,
    RecordsDeleted,
    TopicRecreated,
    PartitionAdded,
    OffsetCommitted,
    Reconfigured,
    /// The test simulated a power loss with a partial batch or a missing index.
    Damaged,
    /// Recovery truncated a partial batch.
    PartialWriteTruncated,
    /// The broker set aside the log of a topic whose deletion was interrupted.
    SetAside,
    MetadataSnapshot,
    FileDumped,
}

/// Events that must occur in every run, however short.
const REQUIRED: [Event; 12] = [
    Event::Acknowledged,
    Event::Rejected,
    Event::CleanShutdown,
    Event::Kill,
    Event::Rolled,
    Event::Compacted,
    Event::DeletedByRetention,
    Event::RecordsDeleted,
    Event::TopicRecreated,
    Event::PartitionAdded,
    Event::OffsetCommitted,
    Event::MetadataSnapshot,
];

/// Additional events that must occur in a long run.
const REQUIRED_IN_LONG_RUN: [Event; 8] = [
    Event::KilledWhileStarting,
    Event::KilledWhileStopping,
    Event::KilledWhileCompacting,
    Event::LeftPendingDeletes,
    Event::Reconfigured,
    Event::Damaged,
    Event::PartialWriteTruncated,
    Event::FileDumped,
];

/// The number of occurrences of each event.
#[derive(Debug, Default)]
pub(crate) struct Events(Mutex<BTreeMap<Event, usize>>);

impl Events {
    pub(crate) fn count(&self, event: Event) {
        self.add(event, 1);
    }

    pub(crate) fn add(&self, event: Event, number: usize) {
        *self.0.lock().entry(event).or_default() += number;
    }

    pub(crate) fn occurrences(&self, event: Event) -> usize {
        self.0.lock().get(&event).copied().unwrap_or(0)
    }

    /// Returns the required events that have not occurred yet.
    pub(crate) fn missing(&self, is_long: bool) -> Vec<Event> {
        let more = REQUIRED_IN_LONG_RUN.into_iter().filter(|_| is_long);
        REQUIRED.into_iter().chain(more).filter(|event| self.occurrences(*event) == 0).collect()
    }

    pub(crate) fn print(&self) {
        for (event, number) in &*self.0.lock() {
            eprintln!("{number:>9}  {event:?}");
        }
    }
}
