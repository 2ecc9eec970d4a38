//! Handles failed disk operations of a partition. There are two results:
//!
//! | result | cause | consequence |
//! |---|---|---|
//! | undone | a full disk or too many open files, and the log is unchanged | the request gets KAFKA_STORAGE_ERROR |
//! | closed | any other failure, or appends that keep failing for [`UNDONE_MS_MAX`] while another replica can take over | the replica serves no requests until `registry::offline` reopens it |
//!
//! The log decides which result applies. This module updates the log directory's health, fails the waiting requests and logs the
//! error. A read that meets damage leaves the log open, and `repair` takes over.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use milena_core::partition::Replica;
use milena_protocol::{ErrorCode, LeaderEpoch, Timestamp};
use milena_storage::{Log, StorageError};
use milena_sync::Mutex;

use super::{Failure, Partition};
use crate::runtime::clock::now;

/// How long appends may keep failing before the replica is closed so that other replicas take over.
const UNDONE_MS_MAX: i64 = 2_000;

/// A replica that stays open for this long has recovered. If it is closed sooner, the next attempt to reopen it is delayed
/// longer.
const RECOVERED_AFTER_MS: i64 = 60_000;

/// The reason why a replica was closed.
#[derive(Debug, Clone)]
pub(crate) struct CloseCause {
    pub(crate) message: String,
    pub(crate) is_damage: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Failures {
    close_cause: OnceLock<CloseCause>,
    /// The time since which every append has failed with [`Failure::Undone`], or 0 if appends are not failing.
    undone_since: AtomicI64,
    /// True if an error was logged since the last successful change. Further errors are then not logged.
    has_logged: AtomicBool,
    /// The number of consecutive failures before this log was opened, and the time at which it was opened.
    inherited: OnceLock<(u32, Timestamp)>,
    pub(crate) has_failing_repair: AtomicBool,
    /// True if the next recovery must truncate the log at its first damage.
    pub(crate) needs_whole_check: AtomicBool,
    /// The epoch in which this replica gives up its leadership, because it is damaged.
    pub(crate) resigns_in: Mutex<Option<LeaderEpoch>>,
}

impl Failures {
    /// Returns the reason why the replica is closed, or `None` if it is open.
    pub(crate) fn close_cause(&self) -> Option<&CloseCause> {
        self.close_cause.get()
    }

    /// Returns true if all appends have failed for at least [`UNDONE_MS_MAX`]. Such a replica is closed if another replica can
    /// take over.
    pub(crate) fn keeps_failing(&self) -> bool {
        let since = self.undone_since.load(Ordering::Relaxed);
        since != 0 && now().ms_since(Timestamp(since)) >= UNDONE_MS_MAX
    }

    /// Copies the number of consecutive failures from the offline replica that this partition replaces.
    pub(crate) fn inherit(&self, count: u32) {
        self.inherited.get_or_init(|| (count, now()));
    }

    /// Returns the number of consecutive failures before this log was opened, or 0 once it has been open for
    /// `RECOVERED_AFTER_MS`.
    pub(crate) fn recent(&self) -> u32 {
        let inherited = self.inherited.get();
        inherited
            .filter(|(_, since)| now().ms_since(*since) < RECOVERED_AFTER_MS)
            .map_or(0, |(count, _)| *count)
    }
}

impl Partition {
    pub(crate) fn failures(&self) -> &Failures {
        &self.failures
    }

    /// Runs a change of the log and handles its error.
    pub(super) fn change_log<T>(
        &self,
        change: impl FnOnce(&Log) -> Result<T, StorageError>,
    ) -> Result<T, Failure> {
        let log = self.log();
        let changed = change(&log);
        self.mark_changed();
        let changed = changed.map_err(|error| self.handle(&log, &error))?;
        if self.failures.has_logged.load(Ordering::Relaxed) {
            self.failures.has_logged.store(false, Ordering::Relaxed);
        }
        Ok(changed)
    }

    /// Runs a read of the log and handles its error.
    pub(crate) fn read_log<T>(
        &self,
        read: impl FnOnce(&Log) -> Result<T, StorageError>,
    ) -> Result<T, ErrorCode> {
        let log = self.log();
        read(&log).map_err(|error| match error {
            StorageError::OutOfRange { .. } => ErrorCode::OffsetOutOfRange,
            error => self.handle(&log, &error).into(),
        })
    }

    /// Handles an error of `log`.
    pub(crate) fn handle(&self, log: &Log, error: &StorageError) -> Failure {
        if !std::ptr::eq(log, &**self.log()) {
            // The replica has moved to another log directory in the meantime.
            return Failure::Undone;
        }
        let dir = self.dir();
        if !log.is_closed() && !log.is_retired() && log.report(error) {
            self.damage().forward_report();
            return Failure::Undone;
        }
        let is_directory_failure = !error.is_unreadable() && dir.health.report(error);
        if log.is_retired() {
            return Failure::Closed;
        }
        if log.is_closed() || !dir.is_online() {
            let is_damage = matches!(error, StorageError::Corrupt { .. });
            return self.close_after_failure(CloseCause { message: error.to_string(), is_damage });
        }
        if !is_directory_failure
            && !self.failures.has_logged.swap(true, Ordering::Relaxed)
            && dir.io.error_lines.allows()
        {
            tracing::error!(topic = %self.topic, partition = self.index.0, %error, "disk call failed; the log is unchanged");
        }
        Failure::Undone
    }

    /// Closes the replica if its appends keep failing and another replica can take over. A full directory is handled by the
    /// registry instead, which gives up the leaderships of all replicas in that directory at once.
    pub(super) fn close_if_appends_keep_failing(
        &self,
        state: &Replica,
        appended: Result<(), Failure>,
        now: Timestamp,
    ) -> Result<(), Failure> {
        let undone_since = &self.failures.undone_since;
        if appended != Err(Failure::Undone) || self.dir().health.is_full() {
            undone_since.store(0, Ordering::Relaxed);
            return appended;
        }
        let Err(since) = undone_since.compare_exchange(0, now.0, Ordering::Relaxed, Ordering::Relaxed) else {
            return appended;
        };
        let has_others = state.is_follower() || state.isr().len() > 1;
        if has_others && now.ms_since(Timestamp(since)) >= UNDONE_MS_MAX {
            return Err(self.close_for("appends keep failing"));
        }
        appended
    }

    /// Closes the replica for `reason`, without marking its log as damaged.
    pub(crate) fn close_for(&self, reason: &str) -> Failure {
        self.close_after_failure(CloseCause { message: reason.to_owned(), is_damage: false })
    }

    /// Like [`Partition::close_for`], for a step that is no failure.
    pub(crate) fn close_to_reopen(&self, reason: &str) {
        if self.failures.close_cause.set(CloseCause { message: reason.to_owned(), is_damage: false }).is_ok()
        {
            tracing::info!(topic = %self.topic, partition = self.index.0, reason, "reopening log");
            self.close_for(reason);
        }
    }

    fn close_after_failure(&self, cause: CloseCause) -> Failure {
        let (dir, error) = (self.dir(), cause.message.clone());
        if self.failures.close_cause.set(cause).is_ok() && dir.is_online() {
            tracing::error!(topic = %self.topic, partition = self.index.0, error, "closing log after a failure");
        }
        self.progress.send_modify(|progress| progress.has_failed = true);
        self.report_unreadable();
        dir.has_closed_logs.store(true, Ordering::Release);
        Failure::Closed
    }

    /// Fails the waiting requests and stops all work on the log, so that its directory can be opened again. Blocks.
    pub(crate) fn abandon(&self) {
        self.progress.send_modify(|progress| progress.has_failed = true);
        self.report_unreadable();
        self.retire(|_| ());
        self.log().abandon();
    }
}
