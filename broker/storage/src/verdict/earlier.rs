//! Migrates the files in which versions up to 0.3.0 stored their evidence.

use std::path::Path;

use super::Evidence;
use crate::checked_line;
use crate::dir::read_optional;
use crate::disk::{Disk, remove_if_exists};
use crate::error::StorageError;
use crate::run_marker::{RunMarker, RunState};

/// Has its own file id, and `open` while the node runs.
pub(super) const STAMP: &str = ".milena_stamp";
/// Shows a shutdown that could not close all logs.
const PARTIAL_SHUTDOWN: &str = ".milena_partial_shutdown";
const REVOKED_MARKER: &str = ".milena_run.revoked";
const UNUSED: [&str; 3] = [".milena_run.closed", ".milena_home", ".milena_timeline"];

pub(super) fn add(evidence: &mut Evidence, disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
    let read = |name| read_optional(disk, &dir.join(name));
    let stamp = read(STAMP)?.unwrap_or_default();
    let stamp =
        stamp.get(..checked_line::BYTES).and_then(checked_line::decode).and_then(|it| it.split_once(' '));
    let (is_running, is_partial) = (stamp.map(|it| it.1 == "open"), read(PARTIAL_SHUTDOWN)?.is_some());
    evidence.changes.file_id |=
        stamp.is_some_and(|it| Some(it.0) != disk.file_id(&dir.join(STAMP)).as_deref());
    evidence.changes.properties |=
        disk.file_times(&dir.join(STAMP)).is_some_and(|it| it.changed != it.modified);
    evidence.has_marker |= read(REVOKED_MARKER)?.is_some();
    if !evidence.has_marker && is_running.is_some() {
        // A node that is only a controller had no run marker.
        let state = if is_running == Some(true) { RunState::Running } else { RunState::Stopped };
        (evidence.marker, evidence.has_marker) = (Some(RunMarker { state, ..RunMarker::NEW }), true);
    }
    if let Some(marker) = &mut evidence.marker
        && is_running != Some(true)
    {
        marker.state = match evidence.clean_shutdown {
            Some(_) => RunState::Closed,
            None if is_partial => RunState::Stopped,
            None => marker.state,
        };
    }
    Ok(())
}

pub(super) fn remove(disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
    let mut names = [STAMP, PARTIAL_SHUTDOWN, REVOKED_MARKER].into_iter().chain(UNUSED);
    names.try_for_each(|name| remove_if_exists(disk, &dir.join(name)))
}
