//! Derives the state of a broker's partitions from the loaded journals of one run.

use std::collections::BTreeMap;
use std::sync::Arc;

use milena_protocol::{Offset, Timestamp};

use super::{Claim, EndedTransaction, Entry, Journal, JournalName, OpenTransaction, PartitionCut};
use crate::fetcher::Key;

/// The loaded journals of one run, by sequence number.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Run(pub(super) BTreeMap<u64, Arc<Journal>>);

impl Run {
    /// Returns the last journal of each tick, in order.
    pub(super) fn heads(&self) -> impl DoubleEndedIterator<Item = &Journal> {
        self.0.values().map(|it| &**it).filter(|it| !it.is_partial)
    }

    /// Returns the last journal of the first tick at or after `time`. Returns `None` if the run began after `time`.
    pub(super) fn head_at(&self, time: Timestamp) -> Option<&Journal> {
        let began_later = self.0.get(&0).is_some_and(|first| first.name.time > time);
        self.heads().find(|it| it.name.time >= time).filter(|_| !began_later)
    }

    /// Returns the chain that ends with `head`. It extends back to the start of the run, or until both conditions hold:
    ///
    /// - It has a full tick that was taken earlier than the time `before`.
    /// - It has every journal that was still being uploaded when `head` was built. This proves that none of them was lost.
    ///
    /// If a needed journal is not loaded, the error names the journal that follows it.
    pub(super) fn chain<'a>(
        &'a self,
        head: &'a Journal,
        before: Timestamp,
    ) -> Result<Chain<'a>, JournalName> {
        let (mut journals, mut first, mut has_full) = (vec![head], head, false);
        let (known_from, needs_from) = loop {
            has_full |= first.is_full && first.taken < before;
            let Some(sequence) = first.name.sequence.checked_sub(1) else {
                break (Timestamp(0), first.name.time);
            };
            // The previous journal is needed too, because only its `is_partial` shows whether `first` begins a tick.
            let previous: &Journal = self.0.get(&sequence).ok_or(first.name)?;
            if has_full && !previous.is_partial && sequence <= head.stored_below {
                break (first.taken, previous.name.time);
            }
            first = previous;
            journals.push(first);
        };
        journals.reverse();
        Ok(Chain { head, journals, known_from, needs_from })
    }
}

/// Consecutive, complete ticks of one run, including a full tick. The run's earlier journals are known to have been uploaded.
#[derive(Debug)]
pub(super) struct Chain<'a> {
    /// The last journal.
    pub(super) head: &'a Journal,
    pub(super) journals: Vec<&'a Journal>,
    /// The chain lists every transaction marker and commit after this time. Earlier ones can be in older journals.
    known_from: Timestamp,
    /// The time of the oldest journal that [`Run::chain`] read. That can be the journal just before the chain.
    pub(super) needs_from: Timestamp,
}

impl<'a> Chain<'a> {
    /// Groups the entries of the chain's journals by partition.
    pub(super) fn tracks(&self) -> BTreeMap<Key, Track<'a>> {
        let mut tracks: BTreeMap<Key, Track<'a>> = BTreeMap::new();
        for tick in self.journals.split_inclusive(|it| !it.is_partial) {
            if tick.iter().any(|it| it.is_full) {
                tracks.values_mut().for_each(|track| track.claim = Claim::Released);
            }
            for &journal in tick {
                for entry in &journal.entries {
                    let (head, known_from, claim) = (self.head, self.known_from, entry.claim);
                    let empty = Track { head, entry, claim, known_from, entries: Vec::new() };
                    let track = tracks.entry(entry.key).or_insert(empty);
                    (track.entry, track.claim) = (entry, claim);
                    track.entries.push((journal, entry));
                }
            }
        }
        tracks
    }
}

/// The entries of one partition in consecutive journals of a run.
#[derive(Debug)]
pub(super) struct Track<'a> {
    /// The last journal of the chain.
    pub(super) head: &'a Journal,
    /// The last entry.
    pub(super) entry: &'a Entry,
    /// The claim of the last entry, or `Released` if a later full tick omits the partition.
    pub(super) claim: Claim,
    known_from: Timestamp,
    entries: Vec<(&'a Journal, &'a Entry)>,
}

impl Track<'_> {
    /// Drops the entries after the last `Covered` claim. Returns `None` if there is no such claim. Also returns `None` if the log
    /// has records, but the remaining entries list no leader epochs.
    pub(super) fn last_covered(mut self) -> Option<Self> {
        let index = self.entries.iter().rposition(|(_, entry)| entry.claim == Claim::Covered)?;
        self.entries.truncate(index + 1);
        (self.entry, self.claim) = (self.entries[index].1, Claim::Covered);
        let has_epochs = self.entries.iter().any(|(_, entry)| !entry.epochs.is_empty());
        (has_epochs || self.entry.log_start >= self.entry.end).then_some(self)
    }

    /// Returns the time after which [`Self::markers`] has every transaction marker.
    pub(super) fn known_from(&self) -> Timestamp {
        self.known_from.max(self.entry.since)
    }

    /// Returns the transaction markers in offset order, each with the `taken` time of its journal.
    pub(super) fn markers(&self) -> Vec<(EndedTransaction, Timestamp)> {
        let mut markers: Vec<(EndedTransaction, Timestamp)> = Vec::new();
        for (journal, entry) in &self.entries {
            // A broker can lose the leadership, truncate its log, and lead again. It then stores other batches at the same
            // offsets. So this entry overrides all earlier markers at or above its base.
            if entry.claim == Claim::Covered || entry.base < entry.end {
                markers.truncate(markers.partition_point(|(it, _)| it.marker < entry.base));
            }
            markers.extend(entry.ended.iter().map(|it| (*it, journal.taken)));
        }
        markers
    }

    /// Returns whether a journal from `time` or earlier lists the transaction as open.
    pub(super) fn was_open(&self, open: &OpenTransaction, time: Timestamp) -> bool {
        self.entries.iter().any(|(journal, entry)| journal.taken <= time && entry.open.contains(open))
    }

    /// Returns the partition's cut as the last entry describes it, with no changed or added marker.
    pub(super) fn unchanged(&self) -> PartitionCut {
        let entry = self.entry;
        let epochs = self.entries.iter().map(|(_, it)| &it.epochs).rfind(|epochs| !epochs.is_empty());
        PartitionCut {
            epoch: entry.epoch,
            log_start: entry.log_start.min(entry.end),
            floor: entry.floor,
            end: entry.end,
            epochs: epochs.into_iter().flatten().copied().filter(|(_, start)| *start < entry.end).collect(),
            compacted_copy: entry.compacted_copy,
            chunked: entry.chunked.min(entry.end),
            journal: self.entries.last().map_or(self.head.name, |(journal, _)| journal.name),
            journaled_from: entry.journaled_from,
            is_downloaded: entry.is_compacted || entry.compacted_copy.is_some(),
            reverted: Vec::new(),
            added: Vec::new(),
        }
    }

    /// Returns a cut that restores the partition as an empty log at offset 0.
    pub(super) fn emptied(&self) -> PartitionCut {
        PartitionCut {
            log_start: Offset::ZERO,
            floor: None,
            end: Offset::ZERO,
            epochs: Vec::new(),
            compacted_copy: None,
            chunked: Offset::ZERO,
            journaled_from: Timestamp::NONE,
            ..self.unchanged()
        }
    }
}
