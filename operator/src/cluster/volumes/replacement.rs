//! Builds the PVCs that request a node's volumes of a new storage class, and the pod that makes them bind.
//!
//! A storage class with `WaitForFirstConsumer` binds a volume only for a pod, and where that pod is scheduled. The pod therefore
//! has the placement rules of the node's own pod. It does not mount the volumes, and exits immediately.

use k8s_openapi::api::core::v1::Pod;
use kube::{Resource, ResourceExt};
use serde_json::{Value, json};

use super::pvc::{Pvc, class_of, differs, in_use, is_unused, phase};
use super::size;
use crate::cluster::approve::ApprovedSpec;
use crate::cluster::objects::pod::host_of;
use crate::cluster::objects::{
    APPLIED_ANNOTATION, Kind, Manifest, Node, REPLACEMENT_LABEL, hash_of, manifest, set,
};
use crate::cluster::observe::ObservedCluster;
use crate::cluster::template::pod_template;
use crate::names::{MANAGED_BY_LABEL, MANAGER, POD_NAME_LABEL, Role, ZONE_LABEL};

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

/// The new volumes of the node that moves to another storage class next.
#[derive(Debug)]
pub(crate) struct Replacement {
    pub(crate) node: Node,
    pub(crate) volumes: Vec<ReplacedVolume>,
    pub(crate) pod: Manifest,
}

#[derive(Debug)]
pub(crate) struct ReplacedVolume {
    pub(crate) old: Pvc,
    pub(crate) manifest: Manifest,
    /// The new PVC, once it has a volume that the node can use.
    pub(crate) bound: Option<Pvc>,
}

impl Replacement {
    pub(super) fn new(cluster: &ApprovedSpec, observed: &ObservedCluster) -> Option<Self> {
        let is_old = |node: Node, pvc: &Pvc| {
            pvc.metadata.deletion_timestamp.is_none()
                && !is_unused(observed, node, pvc)
                && differs(cluster, node.0, class_of(pvc))
        };
        let (node, _) = in_use(cluster, observed).find(|(node, pvc)| is_old(*node, pvc))?;
        let volume = |old: &Pvc| {
            let manifest = build_pvc(cluster, node.0, &old.name_any());
            let new = observed.replacement_pvcs.iter().find(|pvc| is_built_from(&***pvc, &manifest));
            // The phase becomes Lost when the operator reserves the volume for the node's own PVC.
            let bound = new.filter(|pvc| matches!(phase(pvc), Some("Bound" | "Lost"))).cloned();
            ReplacedVolume { old: old.clone(), manifest, bound }
        };
        let mut volumes: Vec<_> =
            observed.pvcs_of(node).filter(|pvc| is_old(node, pvc)).map(volume).collect();
        let current = observed.pods.get(&node).map(|pod| &**pod);
        let pod = build_pod(cluster, node, current, volumes.iter().map(|it| &it.manifest));
        // A class with `Immediate` binding can bind a volume where the node's pod cannot run.
        let is_scheduled =
            observed.replacement_pods.iter().any(|it| is_built_from(&**it, &pod) && host_of(it).is_some());
        for volume in volumes.iter_mut().filter(|_| !is_scheduled) {
            volume.bound.take_if(|pvc| phase(pvc) == Some("Bound"));
        }
        Some(Self { node, volumes, pod })
    }

    /// Returns the name of a new PVC that has no usable volume yet.
    pub(crate) fn unbound(&self) -> Option<&str> {
        self.volumes.iter().find(|it| it.bound.is_none()).map(|it| it.manifest.name.as_str())
    }
}

/// Returns true if `object` was created from `manifest` and is not being deleted.
pub(crate) fn is_built_from(object: &impl Resource, manifest: &Manifest) -> bool {
    let hash = manifest.body["metadata"]["annotations"][APPLIED_ANNOTATION].as_str();
    object.name_any() == manifest.name
        && object.meta().deletion_timestamp.is_none()
        && object.annotations().get(APPLIED_ANNOTATION).map(String::as_str) == hash
}

/// Builds the replacement of the PVC `old`.
fn build_pvc(cluster: &ApprovedSpec, role: Role, old: &str) -> Manifest {
    let storage = cluster.storage_of(role);
    let spec = json!({
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": size::desired(cluster, role)}},
        "storageClassName": storage.storage_class_name,
    });
    build(cluster, Kind::PersistentVolumeClaim, old, &spec)
}

/// Builds the pod that uses `pvcs`. `current` is the node's pod.
fn build_pod<'a>(
    cluster: &ApprovedSpec,
    (role, id): Node,
    current: Option<&Pod>,
    pvcs: impl Iterator<Item = &'a Manifest>,
) -> Manifest {
    let name = cluster.key.pod(role, id);
    let mut spec = pod_template(cluster, role, "")["spec"].take();
    let broker = spec["containers"][0].take();
    let resources = json!({"cpu": "100m", "memory": "128Mi"});
    spec["containers"] = json!([{
        "name": "bind",
        "image": broker["image"],
        "imagePullPolicy": broker["imagePullPolicy"],
        "command": broker["command"],
        "args": ["--version"],
        "securityContext": broker["securityContext"],
        "resources": {"requests": resources, "limits": resources},
    }]);
    let volume = |(index, pvc): (usize, &Manifest)| json!({"name": format!("data-{index}"), "persistentVolumeClaim": {"claimName": pvc.name}});
    spec["volumes"] = pvcs.enumerate().map(volume).collect();
    spec["restartPolicy"] = json!("Never");
    spec["terminationGracePeriodSeconds"] = json!(0);
    ignore_pod(&mut spec, &name);
    // The zone is the broker's rack, on which the placement of its replicas depends.
    if let Some(zone) = current.and_then(|pod| pod.labels().get(ZONE_LABEL)) {
        spec["nodeSelector"][ZONE_LABEL] = json!(zone);
    }
    if let Some(host) = current.and_then(|pod| pod.spec.as_ref()?.node_name.as_ref()) {
        let field = json!({"key": "metadata.name", "operator": "In", "values": [host]});
        push(
            &mut spec["affinity"]["nodeAffinity"],
            PREFERRED,
            json!({"weight": 100, "preference": {"matchFields": [field]}}),
        );
    }
    build(cluster, Kind::Pod, &name, &spec)
}

/// Excludes the pod `name` from the anti-affinity and spread rules, because the new volumes are for that pod.
fn ignore_pod(spec: &mut Value, name: &str) {
    let other_pods = json!({"key": POD_NAME_LABEL, "operator": "NotIn", "values": [name]});
    for (rules, selector) in [
        (format!("/affinity/podAntiAffinity/{REQUIRED}"), "/labelSelector"),
        (format!("/affinity/podAntiAffinity/{PREFERRED}"), "/podAffinityTerm/labelSelector"),
        ("/topologySpreadConstraints".to_owned(), "/labelSelector"),
    ] {
        let rules = spec.pointer_mut(&rules).and_then(Value::as_array_mut).into_iter().flatten();
        for selector in rules.filter_map(|rule| rule.pointer_mut(selector)) {
            push(selector, "matchExpressions", other_pods.clone());
        }
    }
}

fn push(object: &mut Value, field: &str, item: Value) {
    let items = object[field].as_array().into_iter().flatten().cloned().chain([item]).collect();
    set(object, field, items);
}

fn build(cluster: &ApprovedSpec, kind: Kind, replaced: &str, spec: &Value) -> Manifest {
    let name = format!("{replaced}-next");
    let mut manifest = manifest(&cluster.key, &cluster.uid, kind, Role::Broker, name, json!({"spec": spec}));
    let metadata = &mut manifest.body["metadata"];
    metadata["labels"] = json!({MANAGED_BY_LABEL: MANAGER, REPLACEMENT_LABEL: cluster.key.name});
    // The hash omits the owner, so that a restored cluster keeps a volume that has already bound.
    metadata["annotations"][APPLIED_ANNOTATION] = json!(hash_of(&spec.to_string()));
    manifest
}
