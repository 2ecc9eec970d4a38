//! The steps of a job that only a backup needs: find a leader's baseline, upload compacted copies and raise the retention limit.
//!
//! All chunks of a compacted copy must come from one state of the log, so the job blocks the cleaner during the upload. After a
//! failure, it unblocks the cleaner. It later continues the same copy if the cleaner has not run, and otherwise begins a new one.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use milena_backup::source::read_object;
use milena_core::remote::{Catalog, Chunk, CompactedCopy};
use milena_protocol::{ErrorCode, Offset, Timestamp};

use super::{Job, Outcome};
use crate::object_storage::TaskError;
use crate::object_storage::backup::compacted_copies::{CompactedCopies, StoredCopy};
use crate::object_storage::backup::coverage::{Baseline, has_all_records, is_backed_up, is_or_was_compacted};
use crate::object_storage::chunk::ChunkKind;
use crate::replica::partition::{CleanerGuard, Partition, TierState};
use crate::runtime::clock::now;

/// Once the cleaner has run, a new compacted copy is due if the current copy and the chunks after it are together this many times
/// as large as the log, or if one of them is `AGE_MS_MAX` old.
const SIZE_FACTOR_MAX: u64 = 2;
const AGE_MS_MAX: i64 = 24 * 60 * 60 * 1_000;
/// Limit for the superseded chunks that one call stores again under new keys.
const RENEWALS_MAX: usize = 16;

/// A compacted copy that is still being uploaded.
#[derive(Debug, Clone, Copy)]
pub(super) struct Draft {
    stored: StoredCopy,
    /// The base of the next chunk.
    next: Offset,
    /// The number of times that the cleaner had started on the log when this copy began.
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
        if is_listed || is_or_was_compacted(partition) {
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
        let key = format!("{prefix}{}", built.chunk.name());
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

    /// On a leader, stores some superseded chunks again with a `written` time after the compacted copy's, so that the copy no
    /// longer supersedes them. It downloads them instead of rebuilding them from the log, because earlier points need the records
    /// that the cleaner has removed.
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

    /// Raises the retention limit to the end of the records that a new listing shows in the bucket.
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

    /// Requests a new compacted copy if the current one has lost an object, or a former leader completed one with a higher id.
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

/// Returns true if chunks of two leader epochs contain the same offset at or above `from`, and the catalog uses the earlier
/// epoch. An unclean election has then discarded one of the two chunks. The catalog may have chosen the wrong one, because a
/// replica that fetched a compacted log can lack the later epoch in its history.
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
    if is_leader || !is_or_was_compacted(partition) {
        return end;
    }
    // A follower's history lacks the epochs whose records were all compacted before it fetched them. Its catalog ignores the
    // chunks of those epochs, so `end` would stop at that gap forever. Use the end of the last valid chunk instead, which is safe
    // because leaders upload in offset order. If this replica becomes the leader, the gap makes it upload a compacted copy.
    catalog.spans().last().map_or(end, |last| last.end.max(end))
}
