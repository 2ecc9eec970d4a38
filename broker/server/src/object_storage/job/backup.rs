//! The steps of a job that only a backup needs: find a leader's baseline, upload compacted copies and raise the retention limit.
//!
//! The job blocks the cleaner while it uploads a compacted copy, because all chunks must come from one state of the log. A
//! failure unblocks the cleaner. If the cleaner then runs, the retry begins a new copy. If not, it continues the same copy.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use milena_backup::source::read_object;
use milena_core::remote::{Catalog, Chunk, CompactedCopy};
use milena_protocol::{ErrorCode, Offset, Timestamp};

use super::{Job, Outcome};
use crate::object_storage::TaskError;
use crate::object_storage::backup::compacted_copies::{CompactedCopies, StoredCopy};
use crate::object_storage::backup::coverage::{Baseline, has_all_records, is_backed_up};
use crate::object_storage::chunk::ChunkKind;
use crate::replica::partition::{CleanerGuard, Partition, TierState};
use crate::runtime::clock::now;

/// Limits for the current compacted copy and the chunks after it. If the cleaner has run, reaching either makes a new copy due:
///
/// - `SIZE_FACTOR_MAX`: their total size, divided by the size of the log.
/// - `AGE_MS_MAX`: the age of the oldest of them.
const SIZE_FACTOR_MAX: u64 = 2;
const AGE_MS_MAX: i64 = 24 * 60 * 60 * 1_000;
/// Limit for the chunks that one call of [`Job::renew_superseded`] uploads.
const RENEWALS_MAX: usize = 16;

/// A compacted copy that is still being uploaded.
#[derive(Debug, Clone, Copy)]
pub(super) struct Draft {
    stored: StoredCopy,
    /// The base of the next chunk.
    next: Offset,
    /// The log's count of cleaner runs when this copy began.
    cleanings: u64,
}

impl Job {
    /// Finds the leader's baseline from listings of the bucket, once in each leader epoch.
    pub(super) async fn cover(&self, partition: &Arc<Partition>) -> Result<(), TaskError> {
        if !is_backed_up(partition)
            || self.entry.baseline().is_some()
            || !partition.progress().is_caught_up_leader()
        {
            return Ok(());
        }
        let Some(catalog) = self.leader_catalog(partition) else { return Ok(()) };
        let listed = self.remote.load_compacted_copies(partition.key()).await?;
        let (start, stable) = (partition.local_start_offset(), partition.progress().last_stable_offset);
        let compacted_copy = listed.valid(start, &partition.history());
        let since = if compacted_copy.is_some() { now() } else { Timestamp(0) };
        let cleanings = partition.retention_limit().cleanings().count;
        let mut baseline = Baseline { compacted_copy, since, cleanings, ..Baseline::default() };
        let is_listed = listed.newest.is_some_and(|it| it.end > start);
        if is_listed || partition.cleaner().is_or_was_enabled() {
            let from = compacted_copy.map_or(start, |it| it.compacted_copy.end);
            let end = catalog.covered_end(from);
            let scan = move |partition: &Partition| has_all_records(partition, end..stable);
            let can_continue = is_listed == compacted_copy.is_some()
                && !has_competing_epochs(&catalog, from)
                && (end >= stable || self.blocking(partition, scan).await?);
            baseline.cleaned_end = end;
            baseline.required_end = if can_continue { Offset::ZERO } else { stable };
        }
        self.entry.lock_baseline().get_or_insert(baseline);
        Ok(())
    }

    /// Uploads one object of a compacted copy, if one is due.
    pub(super) async fn copy_compacted(&mut self, partition: &Arc<Partition>) -> Result<Outcome, TaskError> {
        // Take the guard out of `self`, so that each early return unblocks the cleaner.
        let guard = self.cleaner_guard.take();
        if !TierState::of(partition).allows_compacted_copies() {
            self.draft = None;
            return Ok(Outcome::Done);
        }
        if self.draft.is_none() && !self.is_compacted_copy_due(partition) {
            return Ok(Outcome::Done);
        }
        let Some(guard) = guard.or_else(|| CleanerGuard::try_new(partition.clone())) else {
            return Ok(Outcome::Done);
        };
        let cleanings = partition.retention_limit().cleanings().count;
        let mut draft = match self.draft {
            Some(draft) if draft.cleanings == cleanings => draft,
            _ => self.begin_compacted_copy(partition, cleanings).await?,
        };
        draft.next = draft.next.max(partition.local_start_offset());
        self.draft = Some(draft);
        if draft.next < draft.stored.compacted_copy.end {
            self.draft = Some(self.extend_compacted_copy(partition, draft).await?);
            self.cleaner_guard = Some(guard);
        } else {
            self.complete_compacted_copy(partition, draft).await?;
            self.draft = None;
        }
        Ok(Outcome::More)
    }

    fn is_compacted_copy_due(&self, partition: &Partition) -> bool {
        let Some(baseline) = self.entry.baseline().filter(|_| partition.progress().is_caught_up_leader())
        else {
            return false;
        };
        let Some(catalog) = self.leader_catalog(partition) else { return false };
        let (start, stable) = (partition.local_start_offset(), partition.progress().last_stable_offset);
        let current = baseline.compacted_copy.filter(|it| it.compacted_copy.end > start);
        let from = current.map_or(start, |it| it.compacted_copy.end);
        let cleanings = partition.retention_limit().cleanings();
        if stable <= start || stable < from.max(cleanings.end) {
            return false;
        }
        if self.entry.coverage(partition).is_none() {
            return true;
        }
        if cleanings.count == baseline.cleanings && partition.cleaner().cleaned_to().min(stable) <= from {
            return false;
        }
        let chunks = catalog.spans().iter().filter(|span| span.end > from).map(|span| span.chunk);
        let objects = chunks
            .map(|chunk| (chunk.written, chunk.size_bytes))
            .chain(current.map(|it| (it.compacted_copy.id, it.size_bytes)));
        let stored_bytes = objects.clone().map(|(_, size_bytes)| size_bytes).fold(0, u64::saturating_add);
        let oldest = objects.map(|(written, _)| written).min();
        stored_bytes / SIZE_FACTOR_MAX >= partition.size_bytes()
            || oldest.is_some_and(|oldest| now().ms_since(oldest) >= AGE_MS_MAX)
    }

    async fn begin_compacted_copy(&self, partition: &Partition, cleanings: u64) -> Result<Draft, TaskError> {
        let id = self.remote.load_compacted_copies(partition.key()).await?.next_id(now(), self.entry.epoch);
        let compacted_copy = CompactedCopy { id, end: partition.progress().last_stable_offset };
        Ok(Draft { stored: StoredCopy { compacted_copy, size_bytes: 0 }, next: Offset::ZERO, cleanings })
    }

    async fn extend_compacted_copy(
        &self,
        partition: &Arc<Partition>,
        mut draft: Draft,
    ) -> Result<Draft, TaskError> {
        let Some(_permit) = self.resources.reserve_upload().await else { return Ok(draft) };
        let compacted_copy = draft.stored.compacted_copy;
        let built = match self.build(partition, draft.next, ChunkKind::Of(compacted_copy)).await? {
            Some(built) => built,
            None if partition.local_start_offset() > draft.next => return Ok(draft),
            // The log has moved to another log directory.
            None => return Err(ErrorCode::ReplicaNotAvailable.into()),
        };
        let prefix = self.remote.timeline()?.compacted_copy_prefix(partition.key(), compacted_copy.id);
        let key = format!("{prefix}{}", self.remote.name_chunk(built.chunk).await?.name());
        self.put(&key, built.parts).await?;
        draft.next = built.chunk.end;
        draft.stored.size_bytes += built.chunk.size_bytes;
        Ok(draft)
    }

    async fn complete_compacted_copy(&self, partition: &Partition, draft: Draft) -> Result<(), TaskError> {
        let Draft { stored, cleanings, .. } = draft;
        partition.check_leader(self.entry.epoch)?;
        let timeline = self.remote.timeline()?;
        let CompactedCopy { id, end } = stored.compacted_copy;
        let key = format!("{}end-{end}", timeline.compacted_copy_prefix(partition.key(), id));
        self.put(&key, vec![Bytes::new()]).await?;
        self.remote.verify_start(&timeline).await?;
        let baseline = Baseline {
            compacted_copy: Some(stored),
            since: now(),
            cleaned_end: end,
            required_end: Offset::ZERO,
            cleanings,
        };
        self.entry.replace_baseline(baseline, partition);
        Ok(())
    }

    /// On a leader, uploads some superseded chunks again, so that replicas can offload their records. The new key has a `written`
    /// time later than the compacted copy, so the copy does not supersede the new chunk.
    ///
    /// The bytes are downloaded from the old chunk. The local log may have been compacted, and earlier points need all records.
    pub(super) async fn renew_superseded(
        &self,
        partition: &Partition,
        listed: &CompactedCopies,
    ) -> Result<Outcome, TaskError> {
        let mut outcome = Outcome::Done;
        let Some((compacted_copy, catalog)) = listed.newest.zip(self.leader_catalog(partition)) else {
            return Ok(outcome);
        };
        let (timeline, key) = (self.remote.timeline()?, partition.key());
        for span in listed.superseded(&catalog, partition.local_start_offset()).into_iter().take(RENEWALS_MAX)
        {
            let renewed = Chunk { written: compacted_copy.id.plus_ms(1), ..span.chunk };
            let (from, to) = (timeline.chunk_key(key, &span.chunk), timeline.chunk_key(key, &renewed));
            if catalog.chunks().binary_search(&renewed).is_ok() {
                return Err(self.failed_check(format!("{to} does not replace {from}")));
            }
            let Some(_permit) = self.resources.reserve_upload().await else { break };
            // Do not use `Bucket::copy`, because a listing can show its result before it is complete.
            let object = read_object(&self.remote.bucket, &from, 0..renewed.size_bytes).await?;
            self.put(&to, vec![object]).await?;
            self.entry.add(partition, &[renewed]);
            outcome = Outcome::More;
        }
        Ok(outcome)
    }

    /// Lists the partition's chunks and compacted copies, and raises the retention limit to the end of their records.
    pub(super) async fn raise_limit(&mut self, partition: &Arc<Partition>) -> Result<(), TaskError> {
        if partition.retention_limit().take_overrun() {
            self.remote.metrics.check_failed();
        }
        let Some(limit) = partition.retention_limit().reached() else { return Ok(()) };
        let (epoch, is_leader) = (self.entry.epoch, self.entry.is_leader);
        let awaits_upload = is_leader && self.entry.coverage(partition).is_none_or(|it| it.end <= limit);
        if awaits_upload || !self.has_timeline() || !self.limit_listings.is_due() {
            return Ok(());
        }
        let chunks = self.remote.list_tail(&self.entry, partition).await?;
        let listed = self.remote.load_compacted_copies(partition.key()).await?;
        self.check_compacted_copy(partition, &listed);
        let raise = move |partition: &Partition| -> Result<bool, ErrorCode> {
            let end = || listed_end(partition, chunks, &listed, is_leader);
            let has_risen = partition.retention_limit().raise(epoch, end)?;
            if has_risen {
                partition.clean()?;
            }
            Ok(has_risen)
        };
        if self.blocking(partition, raise).await? {
            self.limit_listings.reset(Duration::ZERO);
        } else {
            self.limit_listings.advance();
        }
        Ok(())
    }

    /// Requests a new compacted copy if a restore could not rely on the current one. That happens if the copy has lost an object,
    /// or if a former leader has completed a copy with a higher id.
    fn check_compacted_copy(&self, partition: &Partition, listed: &CompactedCopies) {
        let Some(current) = self.entry.coverage(partition).and_then(|it| it.compacted_copy) else { return };
        let valid = listed.valid(partition.local_start_offset(), &partition.history());
        if valid.is_none_or(|it| it.compacted_copy.end < current.end)
            && let Some(baseline) = self.entry.lock_baseline().as_mut()
        {
            baseline.required_end = current.end;
        }
    }
}

/// Returns true if the catalog prefers a chunk to an overlapping chunk of a later epoch. Ignores offsets below `from`.
///
/// Such an overlap comes from an unclean election, and only one of the two chunks is valid. The catalog may have chosen wrongly:
/// if this replica fetched an already compacted log, the later epoch can be missing from its history.
fn has_competing_epochs(catalog: &Catalog, from: Offset) -> bool {
    let mut chunks = catalog.chunks().iter().filter(|chunk| chunk.end > from);
    chunks
        .any(|chunk| catalog.span_at(chunk.base.max(from)).is_some_and(|span| span.chunk.epoch < chunk.epoch))
}

fn listed_end(
    partition: &Partition,
    chunks: Vec<Chunk>,
    listed: &CompactedCopies,
    is_leader: bool,
) -> Offset {
    let (start, history) = (partition.local_start_offset(), partition.history());
    let catalog = Catalog::new(chunks, &history);
    let end = catalog.covered_end(listed.valid(start, &history).map_or(start, |it| it.compacted_copy.end));
    if is_leader || !partition.cleaner().is_or_was_enabled() {
        return end;
    }
    // If compaction removed all records of an epoch before a follower fetched them, the follower's history lacks that epoch. Its
    // catalog then ignores the epoch's chunks, and `end` would stop at this gap forever. So skip gaps, and use the end of the
    // last valid chunk. That is safe because leaders upload in offset order. If this follower becomes the leader, it sees the gap
    // and uploads a new compacted copy.
    catalog.spans().last().map_or(end, |last| last.end.max(end))
}
