//! The run markers ([`BrokerRun`]) of all log directories. A run is the lifetime of one broker process. The next startup
//! registers with the previous broker epoch only if all directories name the same run. Registering with that epoch keeps the
//! broker's replicas electable.

use std::sync::atomic::Ordering;

use milena_core::metadata::BrokerImage;
use milena_storage::{BrokerRun, Disk, Doubt, Evidence, RunMarker, RunState, StorageError};

use super::{LogDir, LogDirs};

const NO_EPOCH: i64 = BrokerRun::NONE.broker_epoch;

#[derive(Debug, Default)]
pub(super) struct Markers {
    /// The latest marker contents of this process, as passed to `mark_run`.
    run: Option<BrokerRun>,
    /// True if an online directory still has the valid marker of the previous run.
    has_previous: bool,
    /// True if the marker of a failed directory could not be removed. The other directories then store [`NO_EPOCH`], so that the
    /// next startup finds markers that do not match.
    has_unrevoked: bool,
}

impl LogDir {
    /// Logs the verdict, and replaces its evidence with the marker of this run.
    pub(super) fn begin_run(
        &self,
        disk: &dyn Disk,
        number: u64,
        has_replicas: bool,
    ) -> Result<(), StorageError> {
        let (evidence, path) = (&self.evidence, self.path.display());
        let ((verdict, reason), detects_copies) = (evidence.verdict(), evidence.has_file_ids);
        tracing::info!(%path, verdict = verdict.to_string(), reason, detects_copies, "examined a log directory");
        let mut marker = evidence.next_marker(number);
        if !has_replicas {
            (marker.doubt, marker.is_unchecked) = (Doubt::None, false);
        }
        (*self.doubt.lock(), *self.marker.lock()) = (marker.doubt, Some(marker));
        self.is_unchecked.store(marker.is_unchecked, Ordering::Relaxed);
        evidence.replace(disk, &self.path, marker)
    }

    /// Writes the marker, unless the run has ended or is revoked. Before the end of a run, the caller must sync the data.
    pub(crate) fn mark(&self, disk: &dyn Disk, run: BrokerRun, state: RunState) -> Result<(), StorageError> {
        let mut current = self.marker.lock();
        let Some(marker) = current.as_mut().filter(|it| it.state == RunState::Running) else {
            return Ok(());
        };
        *marker = self.with_doubts(RunMarker { run, state, ..*marker });
        marker.write(disk, &self.path)
    }

    /// Gives the marker a new file, so that a start detects a copy from before this call. Also stores a lowered doubt, and
    /// repeats a failed write.
    pub(crate) fn renew_marker(&self, disk: &dyn Disk) {
        let current = self.marker.lock();
        if let Some(marker) = current.filter(|it| it.state == RunState::Running && self.health.check_write().is_ok())
            && let Err(error) = self.with_doubts(marker).renew(disk, &self.path)
            // The next call repeats the write.
            && !error.is_transient()
            && !self.health.report(&error)
            && self.io.error_lines.allows()
        {
            tracing::warn!(%error, "cannot renew the run marker; retrying");
        }
    }

    fn with_doubts(&self, marker: RunMarker) -> RunMarker {
        let doubt = self.doubt();
        let is_overwritten = marker.is_overwritten && doubt > Doubt::None;
        RunMarker { doubt, is_unchecked: self.is_unchecked(), is_overwritten, ..marker }
    }

    pub(crate) fn is_unchecked(&self) -> bool {
        self.is_unchecked.load(Ordering::Relaxed)
    }

    pub(crate) fn lower_doubt(&self, to: Doubt) {
        let mut doubt = self.doubt.lock();
        *doubt = to.min(*doubt);
    }
}

impl LogDirs {
    /// Counts each directory as restored that has missed `registered`, the last registration of this broker.
    pub(crate) fn compare_runs(&self, registered: Option<&BrokerImage>) {
        for dir in self.online() {
            let Some(run) = dir.evidence.intact_run() else { continue };
            let doubt = match registered {
                Some(it) if it.epoch == run.broker_epoch || Some(it.incarnation_id) == run.registers_as => {
                    continue;
                }
                Some(it) if it.epoch > run.broker_epoch && run.broker_epoch != NO_EPOCH => {
                    let (verdict, reason) = Evidence::of_missed_run().verdict();
                    let (path, verdict, stored_epoch) =
                        (dir.path.display(), verdict.to_string(), run.broker_epoch);
                    tracing::warn!(%path, verdict, reason, stored_epoch, broker_epoch = it.epoch, "log directory is old");
                    Doubt::Restored
                }
                _ if run.broker_epoch == NO_EPOCH => continue,
                _ => Doubt::Unconfirmed,
            };
            let mut known = dir.doubt.lock();
            *known = doubt.max(*known);
        }
    }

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
                tracing::warn!(%error, "cannot write the run marker; until a retry succeeds, {effect}");
            }
        }
        !markers.has_previous
    }

    /// Records that every log of `dir` was recovered from a power loss, or checked after a copy.
    pub(crate) fn clear_power_loss(&self, disk: &dyn Disk, dir: &LogDir) {
        dir.lower_doubt(Doubt::Unconfirmed);
        dir.is_unchecked.store(false, Ordering::Relaxed);
        self.write_markers(disk, &mut self.markers.lock());
    }

    /// Writes the run marker to every online directory.
    fn write_markers(&self, disk: &dyn Disk, markers: &mut Markers) -> Vec<StorageError> {
        let Some(mut run) = markers.run else { return Vec::new() };
        if markers.has_unrevoked {
            run = BrokerRun::NONE;
        }
        let mut errors = Vec::new();
        markers.has_previous = false;
        for dir in self.online() {
            let Err(error) = dir.mark(disk, run, RunState::Running) else { continue };
            let kept = keep_or_revoke(disk, dir, run, &error);
            markers.has_previous |= run.broker_epoch != NO_EPOCH && kept.is_some_and(|kept| kept != run);
            errors.push(error);
        }
        errors
    }

    /// Makes the next start assume that this run ended with a power loss, because writes to the failed directories may have been
    /// lost.
    pub(crate) fn unmark_failed(&self, disk: &dyn Disk) {
        // Without the lock, a concurrent write could recreate the marker.
        let mut markers = self.markers.lock();
        for dir in self.all.iter().filter(|dir| dir.was_online && !dir.is_online()) {
            let mut marker = dir.marker.lock();
            *marker = None;
            if let Err(error) = RunMarker::revoke(disk, &dir.path) {
                tracing::warn!(%error, "cannot remove the run marker from a failed directory; invalidating the other markers");
                markers.has_unrevoked = true;
            }
        }
        if markers.has_unrevoked {
            self.write_markers(disk, &mut markers);
        }
    }

    /// Returns the run to record in `dir` at a shutdown. `broker_epoch` is [`NO_EPOCH`] if this process is not registered.
    pub(crate) fn ending_run(&self, dir: &LogDir, broker_epoch: i64) -> BrokerRun {
        let markers = self.markers.lock();
        match broker_epoch {
            _ if markers.has_unrevoked => BrokerRun::NONE,
            NO_EPOCH => markers.run.or_else(|| dir.evidence.intact_run()).unwrap_or(BrokerRun::NONE),
            _ => BrokerRun::registered(broker_epoch),
        }
    }

    /// Returns the previous run if all directories kept its writes. This is the case after a clean shutdown, and after a kill if
    /// the machine has not restarted since. Returns `None` after a machine crash.
    ///
    /// The markers can differ if the process was killed while it was registering. The controller may or may not have completed
    /// that registration, and the process may have updated the marker in only some directories.
    pub(crate) fn last_run(&self) -> Option<BrokerRun> {
        let runs =
            self.all.iter().map(|dir| dir.evidence.intact_run()).collect::<Option<Vec<BrokerRun>>>()?;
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
        && let Ok(Some(stored)) = Evidence::read(disk, &dir.path).map(|it| it.intact_run())
        && [run, BrokerRun { registers_as: None, ..run }].contains(&stored)
    {
        return Some(stored);
    }
    // Without a file descriptor, the next renewal replaces the marker.
    if let Err(error) = RunMarker::revoke(disk, &dir.path)
        && !error.is_out_of_files()
    {
        dir.health.fail(&error.to_string());
    }
    None
}
