//! The partition's side of tiered storage (KIP-405, KIP-950), called by `remote`. A partition never calls the bucket.
//!
//! The *remote part* of a log reaches from the log start offset to the local start offset. Only chunks hold its records. Both
//! offsets change under the directory lock, which also excludes truncations and the end of a move.

use std::ops::Range;

use milena_core::remote::{History, Limits};
use milena_protocol::{ErrorCode, LeaderEpoch, Offset};
use milena_storage::Log;

use super::retention::{retention_of, total_retention};
use super::{Failure, Partition};
use crate::runtime::clock::now;

/// The remote part of a log, and the topic keys that apply to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TierState {
    pub(crate) remote: Range<Offset>,
    /// False if the stored log start offset was lost, and no listing has confirmed the current one.
    pub(crate) is_confirmed: bool,
    /// `remote.storage.enable`.
    pub(crate) is_tiered: bool,
    /// True if the topic is tiered or restored.
    pub(crate) keeps_remote: bool,
    /// True if the topic's keys allow local retention, and the uploads for it.
    pub(crate) copies: bool,
    /// The total retention.
    pub(crate) limits: Limits,
}

impl TierState {
    /// A compacted copy copies the whole log, so all records must be on the disk and stay there.
    pub(crate) fn allows_compacted_copies(&self) -> bool {
        self.remote.is_empty() && !self.copies
    }
}

impl Partition {
    /// Returns the first offset that can be read from the disk.
    pub(crate) fn local_start_offset(&self) -> Offset {
        self.log().local_start_offset()
    }

    pub(crate) fn tier_state(&self) -> TierState {
        let (config, log) = (self.config.load(), self.log());
        let total = total_retention(&config, now());
        TierState {
            remote: remote_part(&log),
            is_confirmed: log.is_start_confirmed(),
            is_tiered: config.remote_storage_enable,
            keeps_remote: config.keeps_remote(),
            copies: config.remote_storage_enable
                && !config.remote_log_copy_disable
                && !config.cleanup_compact,
            limits: Limits {
                age_ms_max: total.age_ms_max.filter(|_| config.cleanup_delete),
                bytes_max: total.bytes_max.filter(|_| config.cleanup_delete),
            },
        }
    }

    /// Returns the leader epochs and the high watermark, which decide how far a chunk is valid.
    pub(crate) fn history(&self) -> History {
        // In this order, a concurrent append or truncation does not make the last epoch look longer than it is.
        let high_watermark = self.high_watermark();
        let epochs = self.log().epochs().iter().map(|it| (it.epoch, it.start_offset)).collect();
        History { epochs, end: high_watermark.min(self.log_end_offset()) }
    }

    /// Returns the lowest log start offset of all assigned replicas, if this replica leads and all followers have reported one.
    pub(crate) fn collection_floor(&self) -> Option<Offset> {
        let (state, log) = (self.lock(), self.log());
        let floor =
            state.follower_logs().map(|(_, offsets)| *offsets.start()).fold(log.start_offset(), Ord::min);
        (state.is_leader() && log.is_start_confirmed() && floor >= Offset::ZERO).then_some(floor)
    }

    /// Returns the end of the segments that local retention releases, and first rolls the active segment if it is one of them.
    /// Discards the remote part of a topic that is no longer tiered. Blocks.
    pub(crate) fn plan_offload(&self) -> Result<Option<Offset>, ErrorCode> {
        let planned = self.with_dir_lock(|| -> Result<Option<Offset>, ErrorCode> {
            self.discard_remote_unless_tiered()?;
            if !self.may_offload() {
                return Ok(None);
            }
            let (config, now, stable) = (self.config.load(), now(), self.progress().last_stable_offset);
            let retention = retention_of(config.local_retention_ms, config.local_retention_bytes);
            // A mirror needs its last batch on disk, to compare it with the source.
            let rolled =
                if self.is_read_only() { Ok(()) } else { self.roll_if_expired(now, retention, stable) };
            let end = self.read_log(|log| log.expired_end(now, retention, stable))?;
            // On a full disk, the roll may succeed only after the older segments are deleted.
            if end > self.local_start_offset() {
                return Ok(Some(end));
            }
            rolled?;
            Ok(None)
        });
        Ok(planned?.flatten())
    }

    /// Deletes the segments below `end` and the last stable offset, and returns their number. A listing in `epoch` must have
    /// shown chunks from the local start offset to `end`. Blocks.
    pub(crate) fn offload(&self, end: Offset, epoch: LeaderEpoch) -> Result<usize, ErrorCode> {
        self.change_in_epoch(epoch, || {
            let (kept_from, flushed) = self.prepare_deletion(|| self.flush_if_old());
            // The topic's keys can change during a long flush.
            if !self.may_offload() {
                return Ok(0);
            }
            let end = end.min(kept_from).min(self.progress().last_stable_offset);
            let deleted = self.change_log(|log| log.offload(end));
            Ok(flushed.and(deleted)?)
        })
    }

    /// Raises the log start offset of the leader, because the chunks below `start` exceed the total retention. Blocks.
    pub(crate) fn expire(&self, start: Offset, epoch: LeaderEpoch) -> Result<(), ErrorCode> {
        self.change_in_epoch(epoch, || {
            self.check_leader(epoch)?;
            self.raise_start(start)
        })
    }

    /// See [`Log::confirm_start`]. Blocks.
    pub(crate) fn confirm_start(&self, start: Offset, epoch: LeaderEpoch) -> Result<bool, ErrorCode> {
        self.change_in_epoch(epoch, || Ok(self.change_log(|log| log.confirm_start(start))?))
    }

    /// Returns the size of the local batches from `offset` on. Blocks.
    pub(crate) fn bytes_from(&self, offset: Offset) -> Result<u64, ErrorCode> {
        self.read_log(|log| log.bytes_from(offset))
    }

    /// The caller holds the directory lock.
    pub(super) fn discard_remote_unless_tiered(&self) -> Result<(), Failure> {
        let TierState { remote, keeps_remote, .. } = self.tier_state();
        if keeps_remote || remote.is_empty() {
            return Ok(());
        }
        let discarded = self.change_log(|log| log.advance_start(remote.end));
        self.publish(&self.lock());
        discarded?;
        tracing::info!(
            topic = %self.topic, partition = self.index.0, from = remote.start.0, to = remote.end.0,
            "topic is no longer tiered; raised the log start offset to the first local record"
        );
        Ok(())
    }

    fn may_offload(&self) -> bool {
        let state = self.tier_state();
        state.copies && state.is_confirmed
    }

    /// Runs `change` under the directory lock if the leader epoch is still `epoch`. Publishes its effect even if it fails.
    pub(super) fn change_in_epoch<T>(
        &self,
        epoch: LeaderEpoch,
        change: impl FnOnce() -> Result<T, ErrorCode>,
    ) -> Result<T, ErrorCode> {
        let changed = self.with_dir_lock(|| {
            if self.progress().leader_epoch != epoch {
                return Err(ErrorCode::FencedLeaderEpoch);
            }
            let changed = change();
            self.publish(&self.lock());
            changed
        });
        changed?.ok_or(ErrorCode::NotLeaderOrFollower)
    }
}

pub(super) fn remote_part(log: &Log) -> Range<Offset> {
    // The log start rises before the first segment does, and falls after it. The higher of these two reads therefore never
    // makes deleted records look remote.
    let start_before = log.start_offset();
    let local_start = log.local_start_offset();
    let start = log.start_offset().max(start_before);
    start..local_start.max(start)
}
