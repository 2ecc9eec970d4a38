//! Moves the bounds of a log's remote part (KIP-405, KIP-950). `object_storage` calls this; a partition never calls the bucket.
//!
//! The remote part reaches from the log start offset to the local start. Both offsets change only under the directory lock, so a
//! truncation or the end of a move between log directories cannot run at the same time.

use std::ops::Range;

use milena_core::remote::Catalog;
use milena_core::retention::{Limits, LogState};
use milena_protocol::{ErrorCode, LeaderEpoch, Offset};
use milena_storage::Log;

use super::retention::Retention;
use super::{Failure, Partition};

/// The remote part of a log, and the topic configuration that applies to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TierState {
    pub(crate) remote: Range<Offset>,
    /// False if the stored log start offset was lost, and no listing has confirmed the current one.
    pub(crate) is_confirmed: bool,
    /// `remote.storage.enable`.
    pub(crate) is_tiered: bool,
    /// True if the log may have a remote part, because the topic is tiered or restored.
    pub(crate) keeps_remote: bool,
    /// True if the topic's configuration allows uploading chunks for tiering, and offloading their segments.
    pub(crate) copies: bool,
    /// True if `copies`, and local retention is shorter than the total. Otherwise the user relies on the records on disk.
    pub(crate) offloads: bool,
    /// `retention.ms` and `retention.bytes`, which apply to the local and remote records together.
    pub(crate) limits: Limits,
}

impl TierState {
    pub(crate) fn of(partition: &Partition) -> Self {
        let (config, log) = (partition.config(), partition.log());
        let copies =
            config.remote_storage_enable && !config.remote_log_copy_disable && !config.cleanup_compact;
        let bounds = |it: Limits| (it.age_ms_max, it.bytes_max);
        Self {
            remote: remote_part(&log),
            is_confirmed: log.is_start_confirmed(),
            is_tiered: config.remote_storage_enable,
            keeps_remote: config.keeps_remote(),
            copies,
            offloads: copies
                && config.cleanup_delete
                && bounds(Limits::local(&config)) != bounds(Limits::total(&config)),
            limits: Limits::total(&config),
        }
    }

    /// Returns true if all records are on the disk and stay there. A compacted copy requires that, because it has the whole log.
    pub(crate) fn allows_compacted_copies(&self) -> bool {
        self.remote.is_empty() && !self.copies
    }
}

/// Moves the bounds of the remote part.
pub(crate) struct RemotePart<'a>(pub(crate) &'a Partition);

impl RemotePart<'_> {
    /// Returns the end of the segments that exceed the local retention. If the active segment does too, rolls it first. Also
    /// discards the remote part of a topic that is no longer tiered. Blocks.
    pub(crate) fn plan_offload(&self) -> Result<Option<Offset>, ErrorCode> {
        let planned = self.0.with_dir_lock(|| -> Result<Option<Offset>, ErrorCode> {
            self.discard_unless_tiered()?;
            if !self.may_offload() {
                return Ok(None);
            }
            let (limits, deletable_end) =
                (Limits::local(&self.0.config.load()), self.0.progress().last_stable_offset);
            let state = LogState { start: self.0.log().start_offset(), deletable_end, ..LogState::default() };
            // Do not roll a mirrored log. It needs its last batch on disk, to compare it with the mirror's source.
            let rolled =
                if self.0.is_read_only() { Ok(()) } else { Retention(self.0).roll_if_expired(limits, state) };
            let inactive =
                LogState { deletable_end: deletable_end.min(self.0.log().active_base_offset()), ..state };
            // Ignore a failed roll here, because on a full disk it may succeed only after these segments are deleted.
            if let Some(expiry) =
                Retention(self.0).expiry(limits, inactive)?.filter(|it| it.end > self.0.local_start_offset())
            {
                return Ok(Some(expiry.end));
            }
            rolled?;
            Ok(None)
        });
        Ok(planned?.flatten())
    }

    /// Deletes the segments below both `end` and the last stable offset, and returns their number. A listing in `epoch` must have
    /// shown chunks for all offsets from the local start to `end`. Blocks.
    pub(crate) fn offload(&self, end: Offset, epoch: LeaderEpoch) -> Result<usize, ErrorCode> {
        self.0.change_in_epoch(epoch, || {
            let (kept_from, flushed) = self.0.prepare_deletion(|| self.0.flush_if_old());
            // Check again, because the topic's configuration can change during a long flush.
            if !self.may_offload() {
                return Ok(0);
            }
            let end = end.min(kept_from).min(self.0.progress().last_stable_offset);
            let deleted = self.0.change_log(|log| log.offload(end));
            Ok(flushed.and(deleted)?)
        })
    }

    /// Raises the leader's log start offset to `start`, because the chunks below it exceed `retention.*`. Blocks.
    pub(crate) fn expire(&self, start: Offset, epoch: LeaderEpoch) -> Result<(), ErrorCode> {
        self.0.change_in_epoch(epoch, || {
            self.0.check_leader(epoch)?;
            self.0.raise_start(start)
        })
    }

    /// Stores the largest timestamp of the remote part, so that retention by time needs no listing after a restart. Blocks.
    pub(crate) fn store_timestamp(&self, catalog: &Catalog, epoch: LeaderEpoch) -> Result<(), ErrorCode> {
        let remote = remote_part(&self.0.log());
        let spans = catalog.spans().iter().filter(|it| it.base < remote.end);
        let largest = spans.map(|it| it.chunk.retention_timestamp()).max();
        let Some(largest) = largest.filter(|_| catalog.covered_end(remote.start) >= remote.end) else {
            return Ok(());
        };
        self.0.change_in_epoch(epoch, || {
            Ok(self.0.change_log(|log| log.set_remote_timestamp(remote.end, largest))?)
        })
    }

    /// See [`Log::confirm_start`]. Blocks.
    pub(crate) fn confirm_start(&self, start: Offset, epoch: LeaderEpoch) -> Result<bool, ErrorCode> {
        self.0.change_in_epoch(epoch, || Ok(self.0.change_log(|log| log.confirm_start(start))?))
    }

    /// Discards the remote part if the topic is neither tiered nor restored. The caller holds the directory lock.
    ///
    /// Only the leader does this, and the followers copy its log start. Replicas read the configuration at different times, so
    /// they would otherwise disagree if tiering is soon turned on again.
    pub(super) fn discard_unless_tiered(&self) -> Result<(), Failure> {
        debug_assert!(self.0.is_retired.is_locked(), "the caller holds the directory lock");
        let TierState { remote, keeps_remote, .. } = TierState::of(self.0);
        if keeps_remote || remote.is_empty() || !self.0.progress().is_leader {
            return Ok(());
        }
        let discarded = self.0.change_log(|log| log.advance_start(remote.end));
        self.0.publish(&self.0.lock());
        discarded?;
        tracing::info!(
            topic = %self.0.topic, partition = self.0.index.0, from = remote.start.0, to = remote.end.0,
            "topic is no longer tiered; raised the log start offset to the first local record"
        );
        Ok(())
    }

    fn may_offload(&self) -> bool {
        let state = TierState::of(self.0);
        state.copies && state.is_confirmed
    }
}

pub(super) fn remote_part(log: &Log) -> Range<Offset> {
    // Read the log start twice, and use the higher value, so that deleted records never look remote. This works because the log
    // start rises before the first segment's base offset does, and falls after it.
    let start_before = log.start_offset();
    let local_start = log.local_start_offset();
    let start = log.start_offset().max(start_before);
    start..local_start.max(start)
}
