//! Decides what has happened to a log directory since its node last used it. [`Evidence::read`] changes no file, and
//! [`Evidence::verdict`] is the only table of the cases.
//!
//! The files cannot show that a consistent directory is old. The broker therefore also compares the stored broker epoch with its
//! last registration, and a log that may have lost writes gets the same protection as an old one.

use std::path::Path;
use std::time::{Duration, SystemTime};

use crate::dir::{CLEAN_SHUTDOWN, CleanShutdown, META_PROPERTIES, PartitionKey};
use crate::disk::Disk;
use crate::error::{Context as _, StorageError};
use crate::log::leftovers::{self, Leftover};
use crate::run_marker::{BrokerRun, COMMITTED_END, Changes, Doubt, RunMarker, RunState, file};

mod earlier;

/// A truncation keeps the modification time of a segment, but rounds it down to this unit.
pub(crate) const ROUNDING: Duration = Duration::from_millis(1);
/// Twice the interval at which a broker renews its markers.
pub(crate) const MARKER_AGE_MAX: Duration = Duration::from_secs(10);

/// The state of a directory at the start of its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub enum Verdict {
    /// It has no logs.
    #[display("new")]
    New,
    /// The last run has synced all its writes.
    #[display("clean")]
    Clean,
    /// The page cache has all writes of the last run.
    #[display("killed")]
    Killed,
    /// Apache Kafka ran last and did not shut down.
    #[display("unknown")]
    Unknown,
    /// The last writes may be missing. An atomic snapshot of a running node looks the same.
    #[display("lost writes")]
    LostWrites,
    /// It is a copy of a running node, or older than the node's last run.
    #[display("restored")]
    Restored,
}

/// All that a directory shows about its last run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Evidence {
    /// The run marker, if it is valid.
    pub marker: Option<RunMarker>,
    /// True if a run marker exists, even an invalid one.
    has_marker: bool,
    clean_shutdown: Option<CleanShutdown>,
    changes: Changes,
    has_logs: bool,
    /// True if another program has created the last segment of a log after the marker.
    has_replaced_segment: bool,
    /// True if the logs differ from those of the last run.
    has_other_logs: bool,
    /// True if Milena has written the metadata log. The caller sets this for a directory without that log.
    pub is_from_milena: bool,
    /// The last write of the marker.
    marked_at: Option<SystemTime>,
    /// False if the file system has no creation times.
    pub has_file_ids: bool,
    /// The caller sets this if another directory or the cluster knows a later run of the node.
    pub has_later_run: bool,
}

impl Evidence {
    /// The files that [`Evidence::replace`] changes.
    pub const FILES: [&str; 2] = [file::RUN, CLEAN_SHUTDOWN];

    /// Returns the evidence of a directory that the last run of its node has not used.
    pub fn of_missed_run() -> Self {
        Self { has_later_run: true, ..Self::default() }
    }

    /// Reads the evidence.
    ///
    /// # Errors
    /// Disk errors. An unreadable file does not count as missing, because the replicas would lose their right to lead.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Self, StorageError> {
        let line = file::read(disk, dir)?;
        let parsed = line.as_ref().and_then(|line| RunMarker::parse(disk, dir, line));
        let mut evidence = Self {
            marker: parsed.map(|it| it.0),
            has_marker: line.is_some(),
            clean_shutdown: CleanShutdown::read(disk, dir)?,
            changes: parsed.map(|it| it.1).unwrap_or_default(),
            has_file_ids: [&dir.join(META_PROPERTIES), dir].into_iter().any(|it| disk.file_id(it).is_some()),
            marked_at: disk.file_times(&dir.join(file::RUN)).map(|it| it.modified),
            is_from_milena: line.is_none() && disk.check_exists(&dir.join(COMMITTED_END)).is_ok(),
            ..Self::default()
        };
        if evidence.marker.is_none_or(|it| it.number == 0) {
            earlier::add(&mut evidence, disk, dir)?;
        }
        if evidence.marker.is_none_or(|it| it.state == RunState::Running) {
            evidence.add_last_segments(disk, dir)?;
        }
        // `cp copy/* data/` or the copy of one log leaves the hidden files of the last run in place.
        if let Some(marker) =
            evidence.marker.filter(|it| it.run.broker_epoch == evidence.last_registration().broker_epoch)
        {
            let is_closed = marker.state == RunState::Closed;
            let is_changed = evidence.is_copy() || is_closed && evidence.changes.properties;
            // An earlier version has not written its marker last.
            let marked_at = evidence.marked_at.filter(|_| !is_changed && marker.number > 0);
            evidence.has_other_logs = (is_changed && is_closed || marked_at.is_some())
                && leftovers::has_other_logs(disk, dir, marked_at, is_closed)?;
        }
        Ok(evidence)
    }

    /// A copy from the last seconds before a kill has the present marker. `rsync` and `tar` then create segments with an earlier
    /// modification time. The broker does that only for cleaned and seeded segments, which are not last or predate the marker.
    fn add_last_segments(&mut self, disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
        let name = if self.marker.is_some_and(|it| it.number > 0) { file::RUN } else { earlier::STAMP };
        let marked = disk.file_times(&dir.join(name)).and_then(|it| it.created);
        let entries = disk.list(dir).context("list", dir)?;
        for log in entries.iter().filter(|it| PartitionKey::from_dir_name(&it.name).is_some()) {
            let path = dir.join(&log.name);
            // Recovery handles a log that cannot be listed.
            let names = disk.list(&path).unwrap_or_default().into_iter().map(|it| it.name);
            let Some(last) = names.filter(|name| name.ends_with(".log")).max() else { continue };
            self.has_logs = true;
            let Some(marked) = marked else { break };
            let times = disk.file_times(&path.join(last));
            self.has_replaced_segment |=
                times.is_some_and(|it| it.created > Some(marked.max(it.modified + ROUNDING)));
        }
        Ok(())
    }

    /// Returns the verdict and its reason. The first row that applies decides.
    pub fn verdict(&self) -> (Verdict, &'static str) {
        use RunState::{Closed, Running, Stopped};
        use Verdict::{Clean, Killed, LostWrites, New, Restored, Unknown};
        let (marker, changes) = (self.marker.unwrap_or(RunMarker::NEW), self.changes);
        let (is_copy, is_closed) = (self.is_copy(), self.clean_shutdown.is_some());
        let is_declared = marker.doubt == Doubt::Restored && marker.run.broker_epoch < 0;
        // `cp -a` leaves the file of a later shutdown in place.
        let has_later_end = self.clean_shutdown.is_some_and(|it| it.broker_epoch > marker.run.broker_epoch);
        let (has_ended, is_unmarked) = (is_closed || marker.state == Stopped, !self.has_marker);
        // A power loss can lower the committed end too.
        let has_older_metadata = changes.metadata && (changes.properties || !changes.boot && !changes.mount);
        match self.marker.map(|it| it.state) {
            _ if self.has_later_run => (Restored, "the node has run since without this data"),
            _ if is_declared => (Restored, "it was found or declared to be restored, and has not rejoined"),
            Some(Running) if is_copy => (Restored, "it is a copy of a node that was running or killed"),
            _ if is_copy && has_later_end => (Restored, "it is a copy, with the files of a later shutdown"),
            _ if self.has_other_logs => (Restored, "its logs differ from those of its last run"),
            _ if has_older_metadata => (Restored, "its metadata log is older than its last run"),
            _ if has_ended && is_copy => (Clean, "it is a copy of a node that had shut down"),
            _ if has_ended => (Clean, "the node has shut down"),
            _ if is_unmarked && !self.has_logs => (New, "it has no logs"),
            _ if is_unmarked && self.is_from_milena => (Restored, "it was copied without its hidden files"),
            _ if is_unmarked => (Unknown, "it has no record of its last run"),
            Some(Closed) => (Unknown, "Apache Kafka has run since, and has not shut down"),
            None => (LostWrites, "the record of its last run is damaged, or the disk failed in that run"),
            _ if changes.boot => (LostWrites, "the node did not shut down before a reboot or a move"),
            _ if changes.mount => (LostWrites, "the node did not shut down before a remount"),
            _ if changes.properties => (LostWrites, "a tool has changed its files or owner after a kill"),
            _ => (Killed, "the node did not shut down, but the machine has kept its writes"),
        }
    }

    /// Returns true if the files are not those that the node wrote. The copy can be current.
    pub fn is_copy(&self) -> bool {
        self.changes.file_id || self.has_replaced_segment
    }

    /// Returns true if this directory was in use until about the time of the last write to `other`.
    pub fn is_as_new_as(&self, other: &Self) -> bool {
        self.marked_at.zip(other.marked_at).is_some_and(|(own, other)| own + MARKER_AGE_MAX >= other)
    }

    /// Returns the marker of a run that follows this evidence.
    pub fn next_marker(&self, number: u64) -> RunMarker {
        RunMarker {
            run: self.intact_run().unwrap_or(BrokerRun::NONE),
            doubt: self.doubt(),
            state: RunState::Running,
            number,
            has_old_gaps: self.has_old_gaps(),
            is_unchecked: self.is_copy() || self.marker.is_some_and(|it| it.is_unchecked),
            is_overwritten: self.is_overwritten(),
        }
    }

    /// See [`RunMarker::is_overwritten`].
    pub fn is_overwritten(&self) -> bool {
        self.has_other_logs && !self.is_copy() || self.marker.is_some_and(|it| it.is_overwritten)
    }

    /// See [`RunMarker::has_old_gaps`].
    pub fn has_old_gaps(&self) -> bool {
        let Some(marker) = self.marker else { return self.has_logs || self.has_marker };
        let has_kafka_run = marker.run.broker_epoch != self.last_registration().broker_epoch
            || self.verdict().0 == Verdict::Unknown;
        marker.has_old_gaps || marker.number == 0 || has_kafka_run && !self.is_copy()
    }

    /// Returns true if the logs need no recovery.
    pub fn has_closed_all_logs(&self) -> bool {
        self.clean_shutdown.is_some() && self.verdict().0 == Verdict::Clean
    }

    /// Returns true unless the metadata log has all records that its voter has acknowledged. No other node can prove that the copy
    /// of a stopped voter is current. A remount after a kill looks like the mount of a snapshot.
    pub fn may_be_old(&self) -> bool {
        let (verdict, is_remounted) = (self.verdict().0, self.changes.mount && !self.changes.boot);
        self.is_copy() || verdict == Verdict::Restored || verdict == Verdict::LostWrites && is_remounted
    }

    /// Returns the last completed registration that the directory knows.
    pub fn last_registration(&self) -> BrokerRun {
        let ended = self.clean_shutdown.map(|it| it.broker_epoch);
        ended.or(self.marker.map(|it| it.run.broker_epoch)).map_or(BrokerRun::NONE, BrokerRun::registered)
    }

    /// Returns the last run, if the directory has all its writes.
    pub fn intact_run(&self) -> Option<BrokerRun> {
        let completed = self.last_registration();
        // A registration is repeated only if it cannot have completed, because the broker would keep its epoch. A copy or a
        // snapshot could then be mistaken for the current directory.
        let is_pending = |run: &BrokerRun| {
            run.registers_as.is_some()
                && self.changes == Changes::default()
                && completed.broker_epoch <= run.broker_epoch
        };
        let run = self.marker.map(|it| it.run).filter(is_pending).unwrap_or(completed);
        (run != BrokerRun::NONE && matches!(self.verdict().0, Verdict::Clean | Verdict::Killed))
            .then_some(run)
    }

    /// Returns the doubt of the verdict, or a greater one that the last run has left.
    pub fn doubt(&self) -> Doubt {
        let left =
            self.marker.map_or(if self.has_marker { Doubt::LostWrites } else { Doubt::None }, |it| it.doubt);
        left.max(match self.verdict().0 {
            Verdict::New | Verdict::Clean | Verdict::Killed => Doubt::None,
            Verdict::Unknown => Doubt::Unconfirmed,
            Verdict::LostWrites => Doubt::LostWrites,
            Verdict::Restored => Doubt::Restored,
        })
    }

    /// Returns the first segment of each log that cannot be part of this copy.
    pub fn leftovers(&self, disk: &dyn Disk, dir: &Path) -> Result<Vec<Leftover>, StorageError> {
        let state = self.marker.map_or(RunState::Stopped, |it| it.state);
        if self.is_copy() { leftovers::find(disk, dir, state) } else { Ok(Vec::new()) }
    }

    /// Replaces the evidence with `marker`, durably. Call it before the logs change.
    ///
    /// # Errors
    /// Disk errors, except a lack of space. The next start then finds the same evidence, or `marker`.
    pub fn replace(&self, disk: &dyn Disk, dir: &Path, marker: RunMarker) -> Result<(), StorageError> {
        if self.is_copy() {
            // Recovery trusts the synced part of each log, but a tool does not sync its copy.
            disk.sync_all(dir).context("sync the disk of", dir)?;
        }
        match marker.write(disk, dir) {
            Err(error) if error.is_full() && self.verdict().0 == Verdict::Killed => {}
            Err(error) if error.is_full() => RunMarker::revoke(disk, dir)?,
            written => written?,
        }
        if self.marker.is_none_or(|it| it.number == 0) {
            earlier::remove(disk, dir)?;
        }
        self.clean_shutdown.map_or(Ok(()), |_| CleanShutdown::remove(disk, dir))
    }
}

#[cfg(test)]
mod tests;
