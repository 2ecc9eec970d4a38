//! Adjusts a change to the state of the bucket that the nodes report. This module does no I/O.

use serde_json::json;

use super::roll::{PodView, Roll, rolling};
use crate::cluster::objects::hash_of;
use crate::cluster::observe::ObservedCluster;
use crate::cluster::observe::object_storage::BackupReport;
use crate::cluster::validate::ValidatedCluster;

/// The reason of a rolling restart that has stopped because of an error.
pub(crate) const ROLL_STOPPED: &str = "RollStopped";
/// The annotation with the result of [`ignored_restore`].
pub(crate) const IGNORED_RESTORE_ANNOTATION: &str = "kafka.milena.dev/ignored-restore";
/// The broker keys that select a backup.
pub(crate) const RESTORE_KEYS: [&str; 3] = ["restore.from", "restore.timeline", "restore.time"];

/// Keeps the nodes that can use the bucket running while a restarted node of their role cannot.
pub(crate) fn postpone_roll(
    roll: Roll,
    cluster: &ValidatedCluster,
    observed: &ObservedCluster,
    pods: &[PodView],
) -> Roll {
    let (Roll::Stop { pods: next }, Some(storage)) = (&roll, &cluster.object_storage) else { return roll };
    let report = |pod: &PodView| observed.backups.get(&(pod.role, pod.id.0));
    // Only the active controller begins a timeline, and it restarts last. The restarted nodes wait for it with an error.
    let works = |it: &BackupReport| {
        it.error.is_none() && it.timeline.is_some() && it.timeline != storage.abandon_timeline
    };
    let has_working = |role| {
        pods.iter().any(|it| it.role == role && it.outdated && it.ready && report(it).is_some_and(works))
    };
    if !pods.iter().any(|pod| pod.ready && next.contains(&pod.name)) {
        return roll;
    }
    for pod in pods.iter().filter(|pod| !pod.outdated && pod.ready && has_working(pod.role)) {
        match report(pod) {
            Some(BackupReport { error: Some(error), .. }) => {
                let message = format!(
                    "{} has an error that the nodes with the previous spec lack: {}",
                    pod.name, error.message
                );
                return Roll::Waiting { reason: ROLL_STOPPED, message };
            }
            Some(report) if report.timeline_open => {}
            _ => return rolling(format!("{} has not opened the bucket yet", pod.name)),
        }
    }
    roll
}

/// Returns a hash of the [`RESTORE_KEYS`] if a node has ever reported that these values came too late. The nodes must not keep
/// them, because the next loss of all volumes would then restore an old state.
pub(crate) fn ignored_restore(cluster: &ValidatedCluster, observed: &ObservedCluster) -> Option<String> {
    let values = RESTORE_KEYS.map(|key| cluster.config.get(key));
    // The record can still be that of a deleted cluster with the same name.
    let hash = hash_of(&json!([cluster.uid, values]).to_string());
    let is_ignored = observed.backups.values().any(|it| it.ignores_restore)
        || observed.record(&cluster.key, IGNORED_RESTORE_ANNOTATION).as_ref() == Some(&hash);
    (is_ignored && values.iter().any(Option::is_some)).then_some(hash)
}
