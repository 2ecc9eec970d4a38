//! The leader of a partition deletes the chunks and compacted copies that no replica and no restorable point needs.
//!
//! An object stays if the leader needs it now, or if the point at the horizon needs it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_bucket::{BucketError, Object};
use milena_core::fetcher::Key;
use milena_core::remote::{CHUNKS_MAX, Catalog, Chunk, CompactedCopy};
use milena_protocol::{LeaderEpoch, Offset, Timestamp};
use tokio::time::Instant;

use super::{DELETES_MAX, Protected};
use crate::object_storage::catalogs::Entry;
use crate::object_storage::job::Outcome;
use crate::object_storage::{RemoteStorage, TaskError};
use crate::replica::partition::{Partition, TierState};

/// An unneeded chunk is deleted after this many task intervals, so that reads that have already chosen it can finish.
const GARBAGE_INTERVALS: u32 = 10;
/// A call visits all chunks of the partition. To keep the total time linear, it may delete one for this many that it visits.
const VISITS_PER_DELETION: usize = 32;
/// Limit for the objects of compacted copies that one call deletes, because the partition's uploads wait for that call.
const COMPACTED_COPY_OBJECTS_MAX: usize = 256;

/// Deletes the unneeded chunks and compacted copies of one partition. It lasts for one leader epoch.
#[derive(Default)]
pub(crate) struct ChunkDeleter {
    garbage_since: BTreeMap<Chunk, Instant>,
    /// The limits at the last complete cleanup of compacted copies. No new listing is needed until they change.
    collected: Option<CompactedCopyLimits>,
    /// True once `run` has listed again for its first deletion. That listing cannot happen during an import.
    has_listed: bool,
}

/// The leader's current state, as far as it decides which objects are needed.
#[derive(Debug, Clone, Copy)]
pub(super) struct LeaderState {
    pub(super) key: Key,
    pub(super) epoch: LeaderEpoch,
    pub(super) log_start: Offset,
    pub(super) floor: Option<Offset>,
    pub(super) compacted_copy: Option<CompactedCopy>,
    /// True if every replica has all records on its disk, and will not offload any.
    pub(super) is_local: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Limits {
    /// Chunks can be deleted if they end at or below this offset, and their leader epoch is at most `epoch`.
    pub(super) end: Option<Offset>,
    /// Chunks can also be deleted if this compacted copy supersedes them, and their leader epoch is at most `epoch`.
    pub(super) superseding: Option<CompactedCopy>,
    pub(super) epoch: LeaderEpoch,
    pub(super) compacted_copies: CompactedCopyLimits,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct CompactedCopyLimits {
    /// All compacted copies with a lower id can be deleted.
    oldest: Option<Timestamp>,
    /// The id of the leader's current copy. Incomplete copies with a lower id can be deleted: even if a former leader completed
    /// one, a restore would not use it.
    current: Option<Timestamp>,
    /// `(end, id)`. An object can be deleted if `object.end <= end` and its copy's id is at most `id`.
    expired: Option<(Offset, Timestamp)>,
}

/// An object of a compacted copy: one of its chunks, or the `end-<offset>` object that marks it as complete.
pub(super) struct CopyObject {
    pub(super) id: Timestamp,
    end: Offset,
    is_last: bool,
}

impl ChunkDeleter {
    /// Deletes some unneeded objects, if the replica still leads in the epoch of `entry`.
    pub(in crate::object_storage) async fn run(
        &mut self,
        remote: &RemoteStorage,
        entry: &Entry,
        partition: &Partition,
    ) -> Result<Outcome, TaskError> {
        let protected = remote.protected.load_full();
        let (key, mut planned) = (partition.key(), self.plan(remote, entry, partition));
        if !self.has_listed && planned.as_ref().is_some_and(|(due, _)| !due.is_empty()) {
            // List again before the first deletion. After an import, the cache can have chunks that exist only in the source.
            // Such a chunk could seem to replace a chunk of this timeline, which would then be deleted by mistake.
            remote.replace_cache(entry, partition).await?;
            self.has_listed = true;
            planned = self.plan(remote, entry, partition);
        }
        let Some((due, limits)) = planned else { return Ok(Outcome::Done) };
        if due.is_empty() {
            self.collect_compacted_copies(remote, key, limits.compacted_copies).await?;
            return Ok(Outcome::Done);
        }
        let timeline = remote.timeline()?;
        let (mut deleted, mut result) = (0, Ok(()));
        // A restore can pin the timeline during a long call.
        let is_current = || entry.is_for(partition) && Arc::ptr_eq(&remote.protected.load(), &protected);
        for group in due.chunks(DELETES_MAX).take_while(|_| is_current()) {
            let keys: Vec<_> = group.iter().map(|chunk| timeline.chunk_key(key, chunk)).collect();
            result = remote.delete_objects(&keys).await;
            if result.is_err() {
                break;
            }
            deleted += group.len();
        }
        entry.remove(&due[..deleted]);
        Ok(result.map(|()| Outcome::More)?)
    }

    /// Returns the chunks to delete now and the limits that selected them, or `None` if nothing may be deleted.
    fn plan(
        &mut self,
        remote: &RemoteStorage,
        entry: &Entry,
        partition: &Partition,
    ) -> Option<(Vec<Chunk>, Limits)> {
        let state = TierState::of(partition);
        if !entry.is_leader || !state.is_confirmed {
            return None;
        }
        let leader = LeaderState {
            key: partition.key(),
            epoch: entry.epoch,
            log_start: state.remote.start,
            floor: partition.lowest_start_offset(),
            compacted_copy: entry.coverage(partition).and_then(|coverage| coverage.compacted_copy),
            // A tiered topic never counts as local, even with `remote.log.copy.disable`. A follower may have offloaded records
            // before that option was set.
            is_local: state.allows_compacted_copies() && !state.is_tiered,
        };
        // Check the leader epoch last, to prove that all values above were read in that epoch.
        let catalog = entry.catalog(partition).filter(|_| entry.is_for(partition))?;
        let limits = leader.limits(&remote.protection())?;
        let mut due = self.due_garbage(remote, limits.garbage(&catalog));
        due.truncate(DELETES_MAX.max(catalog.chunks().len() / VISITS_PER_DELETION));
        Some((due, limits))
    }

    /// Returns the chunks that have been unneeded for [`GARBAGE_INTERVALS`] without interruption.
    fn due_garbage(&mut self, remote: &RemoteStorage, garbage: Vec<Chunk>) -> Vec<Chunk> {
        let (known, now) = (std::mem::take(&mut self.garbage_since), Instant::now());
        let with_time = |chunk: Chunk| (chunk, known.get(&chunk).copied().unwrap_or(now));
        self.garbage_since = garbage.into_iter().map(with_time).collect();
        let delay = remote.intervals(GARBAGE_INTERVALS);
        let due = self.garbage_since.iter().filter(|(_, since)| now - **since >= delay);
        due.map(|(chunk, _)| *chunk).collect()
    }

    pub(super) async fn collect_compacted_copies(
        &mut self,
        remote: &RemoteStorage,
        key: Key,
        limits: CompactedCopyLimits,
    ) -> Result<(), BucketError> {
        if self.collected == Some(limits)
            || !remote.topics_with_compacted_copies.load().contains(&key.topic_id)
        {
            return Ok(());
        }
        let prefix = remote.timeline()?.partition_compacted_copies_prefix(key);
        let objects = remote.bucket.list(&prefix, None, CHUNKS_MAX + 1).await?;
        if objects.len() > CHUNKS_MAX {
            return Err(remote.failed_check(format!("{prefix} has more than {CHUNKS_MAX} objects")));
        }
        let names = limits.garbage(&objects);
        let keys: Vec<_> =
            names.iter().take(COMPACTED_COPY_OBJECTS_MAX).map(|name| format!("{prefix}{name}")).collect();
        remote.delete_objects(&keys).await?;
        self.collected = (keys.len() == names.len()).then_some(limits);
        Ok(())
    }
}

impl LeaderState {
    /// Returns the limits up to which objects can be deleted, or `None` if nothing may be deleted.
    pub(super) fn limits(&self, protected: &Protected) -> Option<Limits> {
        let current = self.compacted_copy.map(|compacted_copy| compacted_copy.id);
        let compacted_copies = CompactedCopyLimits { current, ..CompactedCopyLimits::default() };
        let replaced_only = Limits { end: None, superseding: None, epoch: self.epoch, compacted_copies };
        let point = match protected {
            Protected::AllObjects => return None,
            Protected::AllPoints => return Some(replaced_only),
            Protected::Nothing => return Some(Limits { end: self.floor, ..replaced_only }),
            Protected::PointsFrom(point) => point,
        };
        let Some(cut) = point.partitions.get(&self.key) else { return Some(replaced_only) };
        // Use the lower of the current floor and the floor at the horizon. If either is `None`, no chunk expires.
        let floor = self.floor.min(cut.floor);
        let superseding = self
            .compacted_copy
            .zip(cut.compacted_copy)
            .map(|(a, b)| CompactedCopy { id: a.id.min(b.id), end: a.end.min(b.end) });
        // Superseded chunks may be deleted only if the log has had no remote part since the horizon. `is_local` shows that only
        // for the present. If the log start has risen, an earlier remote part may have expired, and some points still need its
        // chunks.
        let was_local = self.is_local && self.log_start <= cut.log_start;
        let uses_compacted_copy = self.compacted_copy.or(cut.compacted_copy).is_some();
        Some(Limits {
            end: floor,
            superseding: superseding.filter(|_| was_local),
            epoch: self.epoch.min(cut.epoch),
            compacted_copies: CompactedCopyLimits {
                oldest: current.min(cut.compacted_copy.map(|it| it.id)),
                current,
                expired: floor.filter(|_| !uses_compacted_copy).map(|floor| (floor, point.time)),
            },
        })
    }
}

impl Limits {
    /// Returns the chunks that can be deleted. The result can have duplicates.
    pub(super) fn garbage(&self, catalog: &Catalog) -> Vec<Chunk> {
        let is_superseded = |chunk: &Chunk| {
            chunk.epoch <= self.epoch
                && self.superseding.is_some_and(|it| chunk.end <= it.end && chunk.written <= it.id)
        };
        catalog
            .chunks()
            .iter()
            .copied()
            .filter(is_superseded)
            .chain(catalog.garbage(self.end, self.epoch))
            .collect()
    }
}

impl CompactedCopyLimits {
    /// Returns the names of the objects that can be deleted. `objects` must be a complete listing of the partition's copies.
    fn garbage<'a>(&self, objects: &'a [Object]) -> Vec<&'a str> {
        let parsed = objects
            .iter()
            .filter_map(|object| Some((CopyObject::parse(&object.name)?, object.name.as_str())));
        let complete: BTreeSet<_> =
            parsed.clone().filter(|(it, _)| it.is_last).map(|(it, _)| it.id).collect();
        let is_garbage = |object: &CopyObject| {
            Some(object.id) < self.oldest
                || (Some(object.id) < self.current && !complete.contains(&object.id))
                || self.expired.is_some_and(|(end, id)| object.end <= end && object.id <= id)
        };
        parsed.filter(|(object, _)| is_garbage(object)).map(|(_, name)| name).collect()
    }
}

impl CopyObject {
    /// Parses `<id>/<chunk>` or `<id>/end-<offset>`.
    pub(super) fn parse(name: &str) -> Option<Self> {
        let (id, name) = name.split_once('/')?;
        let (end, is_last) = match name.strip_prefix("end-") {
            Some(end) => (Offset(end.parse().ok()?), true),
            None => (Chunk::parse(name, 0)?.end, false),
        };
        Some(Self { id: Timestamp(id.parse().ok()?), end, is_last })
    }
}
