//! Removes the keys of a restore from the configuration once they can no longer apply.

use serde_json::json;

use crate::cluster::approve::ApprovedSpec;
use crate::cluster::objects::hash_of;
use crate::cluster::observe::ObservedCluster;

/// The annotation with the result of [`ignored_restore`].
pub(crate) const IGNORED_RESTORE_ANNOTATION: &str = "kafka.milena.dev/ignored-restore";
/// The broker keys that select a backup.
pub(crate) const RESTORE_KEYS: [&str; 3] = ["restore.from", "restore.timeline", "restore.time"];

/// Returns a hash of the [`RESTORE_KEYS`] if a node has ever reported that these values came too late. The nodes must not keep
/// them, because the next loss of all volumes would then restore an old state.
pub(crate) fn ignored_restore(cluster: &ApprovedSpec, observed: &ObservedCluster) -> Option<String> {
    let values = RESTORE_KEYS.map(|key| cluster.config.get(key));
    // The record can still be that of a deleted cluster with the same name.
    let hash = hash_of(&json!([cluster.uid, values]).to_string());
    let is_ignored = observed.backups.values().any(|it| it.ignores_restore)
        || observed.record(&cluster.key, IGNORED_RESTORE_ANNOTATION).as_ref() == Some(&hash);
    (is_ignored && values.iter().any(Option::is_some)).then_some(hash)
}
