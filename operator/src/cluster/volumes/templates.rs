//! The PVC templates of the StatefulSets. Kubernetes does not allow changing them.

use std::collections::BTreeMap;

use kube::ResourceExt;
use serde_json::{Value, json};

use super::pvc::{class_of, requested_size};
use super::size;
use crate::cluster::approve::ApprovedSpec;
use crate::cluster::objects::set;
use crate::cluster::observe::{self, ObservedCluster};
use crate::cluster::validate::Spec;
use crate::cluster::validate::layout::CONTROLLER_PORT_ANNOTATION;
use crate::names::{CLUSTER_ID_ANNOTATION, INITIAL_CONTROLLERS_ANNOTATION, Role, volume_name};

/// The values in a role's PVC template. They are immutable for the lifetime of the StatefulSet, even if the spec changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PvcTemplate {
    /// `None` for a new template.
    pub(crate) cluster_id: Option<String>,
    pub(crate) size: String,
    /// The storage class, or `None` for the default class.
    pub(crate) class: Option<String>,
    /// The number of controllers that the metadata quorum started with. If the nodes of this role joined the quorum later, this
    /// is the desired number of voters instead.
    pub(crate) initial_controllers: i32,
}

/// Returns the PVC template of each role: the existing one, or else the one from the spec.
pub(crate) fn choose(cluster: &Spec, observed: &ObservedCluster) -> BTreeMap<Role, PvcTemplate> {
    let template = |role| match observed.claim_templates(role).next() {
        Some(pvc) => PvcTemplate {
            cluster_id: pvc.annotations().get(CLUSTER_ID_ANNOTATION).cloned(),
            size: requested_size(pvc).unwrap_or_default().to_owned(),
            class: pvc.spec.as_ref().and_then(|spec| spec.storage_class_name.clone()),
            initial_controllers: observe::initial_controllers(pvc.annotations()).unwrap_or(1),
        },
        None => PvcTemplate {
            cluster_id: None,
            size: size::desired(cluster, role).to_owned(),
            class: cluster.storage_of(role).storage_class_name.clone(),
            initial_controllers: match role == cluster.voting_role() {
                true => observed.initial_controllers(cluster),
                false => 1,
            },
        },
    };
    cluster.roles().map(|role| (role, template(role))).collect()
}

/// Returns true if the cluster's own StatefulSet would create PVCs of another class or size than the spec has.
pub(crate) fn has_old_template(cluster: &ApprovedSpec, observed: &ObservedCluster, role: Role) -> bool {
    let mut owners = observed.stateful_sets.get(&role).into_iter().flat_map(|set| set.owner_references());
    let storage = cluster.storage_of(role);
    owners.any(|owner| owner.uid == cluster.uid)
        && observed.claim_templates(role).any(|template| {
            class_of(template) != storage.storage_class_name.as_deref()
                || !size::is_requested(cluster, role, template)
        })
}

/// Builds a PVC template. Its annotations record the cluster id and the initial quorum size. A recreated cluster reads both
/// values when it adopts the PVC.
pub(crate) fn pvc_template(
    cluster: &Spec,
    role: Role,
    template: &PvcTemplate,
    cluster_id: &str,
    volume: i32,
) -> Value {
    let mut spec = json!({
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": template.size}},
    });
    set(&mut spec, "storageClassName", json!(template.class));
    let mut annotations =
        json!({CLUSTER_ID_ANNOTATION: template.cluster_id.as_deref().unwrap_or(cluster_id)});
    if template.initial_controllers > 1 {
        annotations[INITIAL_CONTROLLERS_ANNOTATION] = json!(template.initial_controllers.to_string());
    }
    let is_first = cluster.layout.is_first;
    if !is_first {
        annotations[CONTROLLER_PORT_ANNOTATION] = json!(cluster.layout.controller_port.to_string());
    }
    let labels = if is_first { cluster.key.labels(role) } else { cluster.key.pvc_labels(role) };
    json!({
        "metadata": {
            "name": volume_name(volume),
            "labels": labels,
            "annotations": annotations,
        },
        "spec": spec,
    })
}
