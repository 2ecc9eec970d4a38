//! Computes the labels, annotations and owner of a user's Secret. This module does no I/O.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Resource;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::crd::KafkaUser;
use crate::names::{CLUSTER_LABEL, COMPONENT_LABEL, MANAGED_BY_LABEL, MANAGER};

/// Annotations that list the keys which came from the template, so that they can be removed with it.
const TEMPLATE_LABELS: &str = "kafka.milena.dev/template-labels";
const TEMPLATE_ANNOTATIONS: &str = "kafka.milena.dev/template-annotations";

type Pairs = BTreeMap<String, String>;

/// Returns the labels that mark a Secret as generated for a user of this cluster.
pub(super) fn own_labels(user: &KafkaUser) -> Pairs {
    let labels = [(CLUSTER_LABEL, user.spec.cluster_ref.name.as_str()), (COMPONENT_LABEL, "user")];
    labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
}

/// Appends a hash of the template to the Secret's resource version, so that the result changes with either of them.
pub(super) fn version(user: &KafkaUser, resource_version: Option<String>) -> String {
    let version = resource_version.unwrap_or_default();
    let Some(template) = &user.spec.template else { return version };
    format!("{version}+{}", Uuid::new_v5(&Uuid::NAMESPACE_OID, json!(template).to_string().as_bytes()))
}

/// Returns the metadata of a new Secret.
pub(super) fn metadata(user: &KafkaUser) -> ObjectMeta {
    let template = user.spec.template.clone().and_then(|it| it.secret?.metadata).unwrap_or_default();
    let (mut labels, mut annotations) = (template.labels, template.annotations);
    // With this label, the operator would treat the Secret as an object of the cluster.
    labels.retain(|key, value| (key.as_str(), value.as_str()) != (MANAGED_BY_LABEL, MANAGER));
    let keys = |pairs: &Pairs| pairs.keys().map(String::as_str).collect::<Vec<_>>().join(",");
    let lists = [(TEMPLATE_LABELS, keys(&labels)), (TEMPLATE_ANNOTATIONS, keys(&annotations))];
    for (list, keys) in lists.into_iter().filter(|(_, keys)| !keys.is_empty()) {
        annotations.insert(list.to_owned(), keys);
    }
    labels.extend(own_labels(user));
    ObjectMeta {
        name: Some(user.secret_name()),
        labels: Some(labels),
        annotations: Some(annotations),
        owner_references: user.controller_owner_ref(&()).map(|owner| vec![owner]),
        ..ObjectMeta::default()
    }
}

/// Returns a merge patch for the metadata of an existing Secret, or null if the metadata is up to date.
pub(super) fn changes(user: &KafkaUser, secret: &ObjectMeta) -> Value {
    let desired = metadata(user);
    let mut patch = Value::Null;
    for (field, list, present, desired) in [
        ("labels", TEMPLATE_LABELS, &secret.labels, desired.labels),
        ("annotations", TEMPLATE_ANNOTATIONS, &secret.annotations, desired.annotations),
    ] {
        let (present, desired) = (present.clone().unwrap_or_default(), desired.unwrap_or_default());
        let listed = secret.annotations.as_ref().and_then(|all| all.get(list)).map_or("", String::as_str);
        let earlier = listed.split(',').chain([TEMPLATE_LABELS, TEMPLATE_ANNOTATIONS]);
        for key in earlier.chain(desired.keys().map(String::as_str)) {
            if present.get(key) != desired.get(key) {
                patch[field][key] = json!(desired.get(key));
            }
        }
    }
    if secret.owner_references.as_ref().is_none_or(Vec::is_empty) {
        patch["ownerReferences"] = json!(desired.owner_references);
    }
    patch
}
