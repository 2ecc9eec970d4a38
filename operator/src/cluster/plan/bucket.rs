//! Adjusts a change to the state of the bucket that the nodes report. This module does no I/O.

use kube::ResourceExt;
use milena_core::config::file;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::roll::{PodView, Roll, rolling};
use crate::cluster::observe::ObservedCluster;
use crate::cluster::observe::object_storage::BackupReport;
use crate::cluster::resources::config::stored_properties;
use crate::cluster::resources::{CONFIG_ANNOTATION, Kind, hash_of};
use crate::cluster::validate::ValidatedCluster;
use crate::names::ClusterKey;

/// The reason of a rolling restart that has stopped because of an error.
pub(crate) const ROLL_STOPPED: &str = "RollStopped";
/// The annotation with the result of [`ignored_restore`].
pub(crate) const IGNORED_RESTORE_ANNOTATION: &str = "kafka.milena.dev/ignored-restore";
/// The broker keys that select a backup.
pub(crate) const RESTORE_KEYS: [&str; 3] = ["restore.from", "restore.timeline", "restore.time"];

/// The annotation with the [`OpenedTimeline`]. The PVCs have it too, for a cluster that is created on them again.
pub(crate) const TIMELINE_ANNOTATION: &str = "kafka.milena.dev/timeline";

/// The timeline that a broker has opened last. A URL at which no broker has found it does not count.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct OpenedTimeline {
    pub(crate) url: String,
    pub(crate) timeline: String,
}

impl OpenedTimeline {
    pub(crate) fn find(key: &ClusterKey, observed: &ObservedCluster) -> Option<Self> {
        let mut pvcs = observed.pvcs.values().filter(|it| it.metadata.deletion_timestamp.is_none());
        let on_pvcs =
            || pvcs.find_map(|it| serde_json::from_str(it.annotations().get(TIMELINE_ANNOTATION)?).ok());
        Self::reported(key, observed).or_else(|| observed.record(key, TIMELINE_ANNOTATION)).or_else(on_pvcs)
    }

    /// The URL of a broker is known only if its pod has the configuration in the ConfigMap.
    fn reported(key: &ClusterKey, observed: &ObservedCluster) -> Option<Self> {
        let properties = stored_properties(observed.objects.get(&(Kind::ConfigMap, key.brokers()))?)?;
        let hash = hash_of(properties);
        let pods =
            observed.pods.iter().filter(|(_, pod)| pod.annotations().get(CONFIG_ANNOTATION) == Some(&hash));
        let report = pods.filter_map(|(node, _)| observed.backups.get(node)).find(|it| it.is_open())?;
        let url = file::entries(properties.as_bytes()).ok()?.remove("object.storage.url")?;
        Some(Self { url, timeline: report.timeline.clone()? })
    }

    /// Returns the value of [`TIMELINE_ANNOTATION`].
    pub(crate) fn record(cluster: &ValidatedCluster, observed: &ObservedCluster) -> Option<String> {
        cluster.object_storage.as_ref()?;
        Self::find(&cluster.key, observed).map(|it| json!(it).to_string())
    }
}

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
            Some(report) if report.timeline_open != Some(false) => {}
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
