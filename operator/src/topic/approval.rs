//! Holds back a spec that would delete records that the topic keeps for ever, or all copies of them but one. This module does no I/O.
//!
//! The spec is applied when an annotation has the plan id. The id covers one generation of one resource, so an annotation that
//! remains does not approve a later edit.

use std::collections::{BTreeMap, BTreeSet};

use kube::ResourceExt;
use milena_client::admin::ConfigChange;

use super::plan::{Action, ObservedTopic};
use super::validate::Rejection;
use crate::cluster::resources::hash_of;
use crate::crd::{APPROVED_PLAN, KafkaTopic, Plan};

pub(super) const CLEANUP_POLICY: &str = "cleanup.policy";
pub(super) const RETENTION_MS: &str = "retention.ms";

/// Rejects `actions` if they need an approval that `resource` does not have.
pub(super) fn check(
    resource: &KafkaTopic,
    observed: &ObservedTopic,
    actions: &[Action],
) -> Result<(), Rejection> {
    let steps = Vec::from_iter(actions.iter().filter_map(|action| match action {
        Action::Configure(changes) => config_step(observed, changes),
        Action::Move(moves) if moves.values().any(|replicas| replicas.len() == 1) => {
            Some("delete all replicas but one".to_owned())
        }
        _ => None,
    }));
    if steps.is_empty() {
        return Ok(());
    }
    let generation = resource.metadata.generation.unwrap_or_default();
    let id = hash_of(&format!("{}/{generation}", resource.uid().unwrap_or_default()));
    if resource.annotations().get(APPROVED_PLAN) == Some(&id) {
        return Ok(());
    }
    Err(Rejection::ApprovalPending(Plan { id, steps }))
}

fn config_step(observed: &ObservedTopic, changes: &BTreeMap<String, ConfigChange>) -> Option<String> {
    // The default of a key that is reset is not known, so it counts as one that deletes records.
    let new = |key| match changes.get(key)? {
        ConfigChange::Set(value) => Some(value.trim()),
        _ => Some("the default"),
    };
    let old = policies(&observed.cleanup_policy);
    let policy = new(CLEANUP_POLICY).unwrap_or(&observed.cleanup_policy);
    if policies(policy) == BTreeSet::from(["compact"]) {
        return None;
    }
    if old.contains("compact") && policies(policy) != old {
        return Some(format!("change {CLEANUP_POLICY} from {} to {policy}", observed.cleanup_policy));
    }
    let retention = new(RETENTION_MS).filter(|it| observed.has_unlimited_retention && *it != "-1")?;
    Some(format!("change {RETENTION_MS} from unlimited to {retention}"))
}

fn policies(value: &str) -> BTreeSet<&str> {
    value.split(',').map(str::trim).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_that_delete_records_which_were_kept_need_approval() {
        for (policy, has_unlimited_retention, key, value, expected) in [
            ("compact", false, CLEANUP_POLICY, Some("delete"), true),
            ("compact", false, CLEANUP_POLICY, Some("compact, delete"), true),
            ("compact", false, CLEANUP_POLICY, None, true),
            ("compact", false, CLEANUP_POLICY, Some("compact"), false),
            ("compact,delete", false, CLEANUP_POLICY, Some("delete, compact"), false),
            ("compact,delete", false, CLEANUP_POLICY, Some("compact"), false),
            ("delete", false, CLEANUP_POLICY, Some("compact"), false),
            ("delete", true, RETENTION_MS, None, true),
            ("delete", true, RETENTION_MS, Some("1"), true),
            ("delete", true, RETENTION_MS, Some("-1"), false),
            ("delete", false, RETENTION_MS, Some("1"), false),
            ("compact", true, RETENTION_MS, Some("1"), false),
        ] {
            let observed = ObservedTopic {
                cleanup_policy: policy.to_owned(),
                has_unlimited_retention,
                ..Default::default()
            };
            let change = value.map_or(ConfigChange::Delete, |it| ConfigChange::Set(it.to_owned()));
            let step = config_step(&observed, &[(key.to_owned(), change)].into());
            assert_eq!(step.is_some(), expected, "{policy}: {key}={value:?}");
        }
    }
}
