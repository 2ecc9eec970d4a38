//! The kinds, manifests and annotations of the Kubernetes objects of a cluster.

pub(crate) mod pod;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{
    ConfigMap, PersistentVolume, PersistentVolumeClaim, Pod, Secret, Service, ServiceAccount,
};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::{ApiResource, GroupVersionKind};
use serde_json::{Map, Value, json};

use crate::crd::GROUP;
use crate::names::{ClusterKey, Role};

/// Annotation that holds a hash of the object's manifest. The operator compares only the fields that a manifest contains, so
/// without the hash it would not notice that a field was removed from the manifest.
pub(crate) const APPLIED_ANNOTATION: &str = "kafka.milena.dev/applied";

/// The kind that owns every object.
pub(crate) const CLUSTER_KIND: &str = "KafkaCluster";

/// Name of the broker container. Users may add other containers to the pod.
pub(crate) const CONTAINER: &str = "broker";

/// Pod annotation with a hash of the configuration, so that a configuration change creates a new revision.
pub(crate) const CONFIG_ANNOTATION: &str = "kafka.milena.dev/config";

/// Annotation of a stopped StatefulSet with its number of nodes.
pub(crate) const STOPPED_ANNOTATION: &str = "kafka.milena.dev/stopped-replicas";

/// Label with the cluster's name. The usual labels would make Services and the brokers' anti-affinity rules select the pod.
pub(crate) const REPLACEMENT_LABEL: &str = "kafka.milena.dev/replacement-for";

/// Role and node id.
pub(crate) type Node = (Role, i32);

/// The kinds of objects that a cluster consists of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    ServiceAccount,
    ConfigMap,
    Service,
    NetworkPolicy,
    PodDisruptionBudget,
    StatefulSet,
    /// Written only by [`super::certificates`].
    Secret,
    /// A cert-manager resource.
    Certificate,
    /// A Gateway API resource.
    TLSRoute,
    /// A Gateway API resource.
    HTTPRoute,
    Pod,
    PersistentVolumeClaim,
    PersistentVolume,
}

impl Kind {
    pub(crate) fn resource(self) -> ApiResource {
        match self {
            Self::ServiceAccount => ApiResource::erase::<ServiceAccount>(&()),
            Self::ConfigMap => ApiResource::erase::<ConfigMap>(&()),
            Self::Service => ApiResource::erase::<Service>(&()),
            Self::NetworkPolicy => ApiResource::erase::<NetworkPolicy>(&()),
            Self::PodDisruptionBudget => ApiResource::erase::<PodDisruptionBudget>(&()),
            Self::StatefulSet => ApiResource::erase::<StatefulSet>(&()),
            Self::Secret => ApiResource::erase::<Secret>(&()),
            Self::Pod => ApiResource::erase::<Pod>(&()),
            Self::PersistentVolumeClaim => ApiResource::erase::<PersistentVolumeClaim>(&()),
            Self::PersistentVolume => ApiResource::erase::<PersistentVolume>(&()),
            Self::Certificate => {
                ApiResource::from_gvk(&GroupVersionKind::gvk("cert-manager.io", "v1", "Certificate"))
            }
            Self::HTTPRoute => {
                ApiResource::from_gvk(&GroupVersionKind::gvk("gateway.networking.k8s.io", "v1", "HTTPRoute"))
            }
            Self::TLSRoute => {
                ApiResource::from_gvk(&GroupVersionKind::gvk("gateway.networking.k8s.io", "v1", "TLSRoute"))
            }
        }
    }
}

/// The desired state of one object. It contains only the fields that the operator manages.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Manifest {
    pub(crate) kind: Kind,
    pub(crate) name: String,
    pub(crate) body: Value,
}

/// Adds the fields that all objects have: type, name, labels, owner (a cluster and its UID), and the hash of the manifest.
pub(crate) fn manifest(
    key: &ClusterKey,
    uid: &str,
    kind: Kind,
    role: Role,
    name: String,
    mut body: Value,
) -> Manifest {
    let resource = kind.resource();
    body["apiVersion"] = json!(resource.api_version);
    body["kind"] = json!(resource.kind);
    let annotations = body["metadata"]["annotations"].take();
    body["metadata"] = metadata(key, uid, role, &name);
    if annotations.is_object() {
        body["metadata"]["annotations"] = annotations;
    }
    let hash = hash_of(&body.to_string());
    body["metadata"]["annotations"][APPLIED_ANNOTATION] = json!(hash);
    Manifest { kind, name, body }
}

/// Builds the name, labels and owner reference of an object.
pub(crate) fn metadata(key: &ClusterKey, uid: &str, role: Role, name: &str) -> Value {
    json!({
        "name": name,
        "namespace": key.namespace,
        "labels": key.labels(role),
        "ownerReferences": [{
            "apiVersion": format!("{GROUP}/v1alpha1"),
            "kind": CLUSTER_KIND,
            "name": key.name,
            "uid": uid,
            "controller": true,
            "blockOwnerDeletion": true,
        }],
    })
}

/// Returns the FNV-1a hash of `text`. The algorithm must never change, because new hashes would restart every broker. It is not
/// cryptographic: a collision would only cause one missed update.
pub(crate) fn hash_of(text: &str) -> String {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    format!("{:016x}", text.bytes().fold(0xcbf2_9ce4_8422_2325, step))
}

/// Sets a field unless `value` is empty. The API server does not store empty fields, so a manifest with an empty field would
/// always differ from the stored object.
pub(crate) fn set(object: &mut Value, field: &str, value: Value) {
    let is_empty = match &value {
        Value::Null => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields == &Map::new(),
        _ => false,
    };
    if !is_empty {
        object[field] = value;
    }
}
