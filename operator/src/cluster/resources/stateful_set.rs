//! Builds the StatefulSets: one for the brokers, and one for the dedicated controllers if there are any.
//!
//! Pods start in parallel. With an ordered start, the first pod would wait for a quorum that cannot form without the later pods.
//! Only the operator replaces pods (`OnDelete`), because the operator checks when a broker may stop. The selector and the PVC
//! templates are immutable, so they contain nothing that changes between operator versions.

use serde_json::{Value, json};

use super::BuildContext;
use crate::cluster::objects::STOPPED_ANNOTATION;
use crate::cluster::plan::nodes::RunningSpec;
use crate::cluster::template::pod_template;
use crate::cluster::validate::layout::CONTROLLER_PORT_ANNOTATION;
use crate::cluster::volumes::templates::pvc_template;
use crate::names::Role;

pub(super) fn stateful_set(cluster: &RunningSpec, role: Role, context: &BuildContext<'_>) -> Value {
    let when_deleted = if cluster.delete_claims { "Delete" } else { "Retain" };
    let mut set = json!({"spec": {
        "replicas": cluster.replicas(role),
        "serviceName": cluster.key.headless_service(role),
        "podManagementPolicy": "Parallel",
        "updateStrategy": {"type": "OnDelete"},
        "persistentVolumeClaimRetentionPolicy": {"whenDeleted": when_deleted, "whenScaled": "Retain"},
        "selector": {"matchLabels": cluster.key.selector(role)},
        "template": pod_template(cluster, role, context.cluster_id),
    }});
    let storage = cluster.storage_of(role);
    if storage.ephemeral {
        let port = cluster.layout.controller_port.to_string();
        set["metadata"] = json!({"annotations": {CONTROLLER_PORT_ANNOTATION: port}});
    } else {
        let pvcs = (0..storage.volumes)
            .map(|volume| pvc_template(cluster, role, &context.templates[&role], context.cluster_id, volume));
        set["spec"]["volumeClaimTemplates"] = pvcs.collect();
    }
    if cluster.is_stopped {
        set["spec"]["replicas"] = json!(0);
        set["metadata"]["annotations"][STOPPED_ANNOTATION] = json!(cluster.replicas(role).to_string());
    }
    if role.first_id() > 0 {
        set["spec"]["ordinals"] = json!({"start": role.first_id()});
    }
    set
}
