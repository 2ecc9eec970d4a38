//! Checks whether the changes to a running cluster are approved.
//!
//! With `approval: Manual`, or before new defaults delete records, the operator waits until an annotation contains the plan id.
//! The id is derived from the desired state, so an approval covers all steps towards that state and nothing else. Repairs do not
//! wait for approval: objects are restored, pods that are not running are replaced, and a voter that lost its metadata log is
//! added again.

use std::collections::BTreeMap;

use kube::ResourceExt;
use milena_core::metadata::releases;
use serde_json::{Value, json};

use crate::cluster::objects::hash_of;
use crate::cluster::template::pod_template;
use crate::cluster::validate::Spec;
use crate::crd::{APPROVED_PLAN, Approval, KafkaCluster};
use crate::names::Role;

/// Returns a message if the plan is waiting for approval, or `None` if it may start.
pub(crate) fn pending_approval(cluster: &Spec, resource: &KafkaCluster) -> Option<String> {
    let id = id(cluster);
    let approved = resource.annotations().get(APPROVED_PLAN).and_then(|it| it.split('-').next());
    let waits = resource.spec.approval == Approval::Manual && approved != Some(&id);
    waits.then(|| format!("waiting for the annotation {APPROVED_PLAN}: {id}"))
}

/// Returns the id of a plan that deletes records, unless it is approved. This id covers one generation of the resource, so an
/// annotation that remains does not approve the same edit again.
pub(crate) fn unapproved_destructive_id(cluster: &Spec, resource: &KafkaCluster) -> Option<String> {
    let id = format!("{}-{}", id(cluster), resource.metadata.generation.unwrap_or_default());
    (resource.annotations().get(APPROVED_PLAN) != Some(&id)).then_some(id)
}

/// Returns the plan id: a hash of everything that needs approval.
pub(crate) fn id(cluster: &Spec) -> String {
    let templates: Vec<_> = pod_templates(cluster).into_values().collect();
    hash_of(&json!([settings(cluster).map(|(_, value)| value), templates]).to_string())
}

/// Returns the pod templates that the roles have once the cluster matches its spec, without the cluster id.
pub(crate) fn pod_templates(cluster: &Spec) -> BTreeMap<Role, Value> {
    cluster.roles().map(|role| (role, pod_template(cluster, role, ""))).collect()
}

/// Returns the fields that need approval even if they restart no pod.
fn settings(cluster: &Spec) -> [(&'static str, Value); 12] {
    let controllers = cluster.controllers.as_ref();
    [
        ("brokers", json!(cluster.brokers)),
        ("controllers.replicas", json!(cluster.replicas(Role::Controller))),
        ("storage.storageClassName", json!(cluster.storage.storage_class_name)),
        ("controllers.storage.storageClassName", json!(controllers.map(|it| &it.storage.storage_class_name))),
        ("rebalance", json!(cluster.rebalance)),
        ("listeners", json!(cluster.listeners)),
        ("authorization", json!(cluster.super_users)),
        ("console", json!(cluster.console)),
        ("networkPolicy", json!(cluster.network_policy)),
        ("stopped", json!(cluster.is_stopped.then_some(true))),
        ("metadataVersion", json!(cluster.metadata_version.and_then(releases::name))),
        ("bootstrapAliases", json!(Some(&cluster.bootstrap_aliases).filter(|it| !it.is_empty()))),
    ]
}

/// Describes how the [`settings`] of two specs differ.
pub(crate) fn changes(old: &Spec, new: &Spec) -> Vec<String> {
    let changed = settings(old).into_iter().zip(settings(new)).filter(|(old, new)| old != new);
    let describe = |(_, (field, value))| match value {
        Value::Array(_) | Value::Object(_) | Value::Null => format!("change {field}"),
        value => format!("change {field} to {value}"),
    };
    changed.map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::validate::layout::Layout;
    use crate::cluster::validate::validate;

    fn resource(spec: &str) -> KafkaCluster {
        let spec = format!("{{storage: {{size: 1Gi}}, {spec}}}");
        KafkaCluster::new("demo", serde_saphyr::from_str(&spec).unwrap())
    }

    fn pending_approval_for(resource: &KafkaCluster) -> Option<String> {
        let cluster = validate(resource, "uid", "image", Layout::for_new_cluster(&[])).unwrap();
        pending_approval(&cluster, resource)
    }

    #[test]
    fn an_approval_holds_for_one_plan() {
        assert_eq!(pending_approval_for(&resource("brokers: 3")), None);
        let mut manual = resource("brokers: 3, approval: Manual");
        let message = pending_approval_for(&manual).expect("the plan needs approval");
        let id = message.rsplit(' ').next().unwrap().to_owned();
        manual.metadata.annotations = Some([(APPROVED_PLAN.to_owned(), id)].into());
        assert_eq!(pending_approval_for(&manual), None);
        manual.spec.brokers = Some(5);
        assert!(pending_approval_for(&manual).is_some());
    }
}
