//! The run markers ([`BrokerRun`]) of all log directories. A run is the lifetime of one broker process. The next startup
//! registers with the previous broker epoch only if all directories name the same run. Registering with that epoch keeps the
//! broker's replicas electable.

use std::sync::atomic::Ordering;

use milena_storage::{BrokerRun, Disk, StorageError, StoredIn};

use super::{LogDir, LogDirs};

/// A placeholder broker epoch that matches no registration.
const NO_EPOCH: i64 = -1;

#[derive(Debug, Default)]
pub(super) struct Markers {
    /// The latest marker contents of this process, as passed to `mark_run`.
    run: Option<BrokerRun>,
    /// True if the marker was written to `.milena_run` in every online directory.
    is_written: bool,
    /// True if an online directory still has the valid marker of the previous run.
    has_previous: bool,
    /// True if the marker of a failed directory could not be removed. The other directories then store [`NO_EPOCH`], so that the
    /// next startup finds markers that do not match.
    has_unrevoked: bool,
}

impl LogDirs {
    /// Writes the run marker to every online directory, unless a marker with a newer broker epoch was already written.
    /// Returns false if a registration must wait, because it would invalidate a marker that cannot be updated.
    pub(crate) fn mark_run(&self, disk: &dyn Disk, run: BrokerRun) -> bool {
        let mut markers = self.markers.lock();
        if markers.run.is_none_or(|last| last.broker_epoch <= run.broker_epoch) {
            let is_new = markers.run.replace(run) != Some(run);
            for error in self.write_markers(disk, &mut markers).iter().filter(|_| is_new) {
                let effect = match markers.has_previous {
                    true => "the broker does not register, unless it is the only one",
                    false => "a kill may be treated as a power loss",
                };
                tracing::warn!(%error, "cannot write .milena_run; until a retry succeeds, {effect}");
            }
        }
        !markers.has_previous
    }

    /// Retries a failed write of the markers.
    pub(crate) fn retry_mark(&self, disk: &dyn Disk) {
        let mut markers = self.markers.lock();
        if !markers.is_written {
            self.write_markers(disk, &mut markers);
        }
    }

    /// Records that every log of `dir` was recovered from a power loss.
    pub(crate) fn clear_power_loss(&self, disk: &dyn Disk, dir: &LogDir) {
        dir.has_power_loss.store(false, Ordering::Relaxed);
        self.write_markers(disk, &mut self.markers.lock());
    }

    /// Writes the run marker to every online directory.
    fn write_markers(&self, disk: &dyn Disk, markers: &mut Markers) -> Vec<StorageError> {
        let Some(mut run) = markers.run else { return Vec::new() };
        if markers.has_unrevoked {
            run = BrokerRun { broker_epoch: NO_EPOCH, registers_as: None };
        }
        let mut errors = Vec::new();
        (markers.is_written, markers.has_previous) = (true, false);
        for dir in self.online() {
            let stored = run.write_as(disk, &dir.path, dir.has_power_loss());
            markers.is_written &= matches!(stored, Ok(StoredIn::Contents));
            let kept = stored.as_ref().err().and_then(|error| keep_or_revoke(disk, dir, run, error));
            markers.has_previous |= run.broker_epoch != NO_EPOCH && kept.is_some_and(|kept| kept != run);
            errors.extend(stored.err());
        }
        errors
    }

    /// Makes the next start assume that this run ended with a power loss, because writes to the failed directories may have been
    /// lost.
    pub(crate) fn unmark_failed(&self, disk: &dyn Disk) {
        // Without the lock, a concurrent write could recreate the marker.
        let mut markers = self.markers.lock();
        for dir in self.all.iter().filter(|dir| dir.was_online && !dir.is_online()) {
            if let Err(error) = BrokerRun::revoke(disk, &dir.path) {
                tracing::warn!(%error, "cannot remove the run marker from a failed directory; invalidating the other markers");
                markers.has_unrevoked = true;
            }
        }
        if markers.has_unrevoked {
            self.write_markers(disk, &mut markers);
        }
    }

    /// Returns the run to record in `dir` at a shutdown. `broker_epoch` is [`NO_EPOCH`] if this process is not registered.
    pub(crate) fn ending_run(&self, dir: &LogDir, broker_epoch: i64) -> Option<BrokerRun> {
        let markers = self.markers.lock();
        match broker_epoch {
            _ if markers.has_unrevoked => Some(BrokerRun { broker_epoch: NO_EPOCH, registers_as: None }),
            NO_EPOCH => markers.run.or_else(|| dir.last_intact_run()),
            _ => Some(BrokerRun { broker_epoch, registers_as: None }),
        }
    }

    /// Records in the run marker of `dir` that `run` has ended. The caller must have synced the data in `dir`.
    pub(crate) fn mark_stopped(
        &self,
        disk: &dyn Disk,
        dir: &LogDir,
        run: BrokerRun,
    ) -> Result<(), StorageError> {
        let _markers = self.markers.lock();
        run.write_stopped(disk, &dir.path, dir.has_power_loss())
    }

    /// Returns the previous run if all directories kept its writes. This is the case after a clean shutdown, and after a kill if
    /// the machine has not restarted since. Returns `None` after a machine crash.
    ///
    /// The markers can differ if the process was killed while it was registering. The controller may or may not have completed
    /// that registration, and the process may have updated the marker in only some directories.
    pub(crate) fn last_run(&self) -> Option<BrokerRun> {
        let runs = self.all.iter().map(|dir| dir.last_intact_run()).collect::<Option<Vec<BrokerRun>>>()?;
        let newest = *runs.iter().max_by_key(|run| (run.broker_epoch, run.registers_as.is_some()))?;
        let precedes_newest = |run: &BrokerRun| match run.registers_as {
            // `NO_EPOCH` means that this directory or another directory may have lost writes of the newest run.
            _ if run.broker_epoch == NO_EPOCH => false,
            // This marker has a pending registration, and a newer epoch in another directory shows that the registration
            // completed. Do not repeat the registration: the controller would keep the old incarnation's state, such as a
            // controlled shutdown.
            Some(_) => run.broker_epoch < newest.broker_epoch,
            None => run.broker_epoch == newest.broker_epoch,
        };
        runs.iter().all(|run| *run == newest || precedes_newest(run)).then_some(newest)
    }
}

/// Revokes the marker after a write of `run` failed with `error`, because the next startup must not register as an earlier run.
/// Keeps and returns a marker that has the same broker epoch: the controller assumes a power loss if it has assigned a newer one.
fn keep_or_revoke(disk: &dyn Disk, dir: &LogDir, run: BrokerRun, error: &StorageError) -> Option<BrokerRun> {
    if error.is_transient()
        && let Ok(Some(stored)) = BrokerRun::read(disk, &dir.path)
        && [run, BrokerRun { registers_as: None, ..run }].contains(&stored)
    {
        return Some(stored);
    }
    // The next retry repeats a revocation that lacked a file descriptor.
    if let Err(error) = BrokerRun::revoke(disk, &dir.path)
        && !error.is_out_of_files()
    {
        dir.health.fail(&error.to_string());
    }
    None
}
