//! The owner references, labels and annotations of a cluster's certificate Secrets.
//!
//! The Secrets of the CA live as long as the data. Unless all data is deleted with the cluster, these Secrets have neither an
//! owner reference nor the label by which Argo CD prunes. A Secret without a controller belongs to the cluster if it has the
//! cluster's labels, which a restore keeps.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Secret;
use kube::api::{ObjectMeta, Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};

use crate::cluster::objects;
use crate::cluster::writes::{ApplyError, check_secret};
use crate::crd::{ClusterCa, KafkaCluster};
use crate::names::{ClusterKey, INSTANCE_LABEL, Role};
use crate::operator::{Operator, is_alive};

/// Annotations that list the keys that came from the spec, so that a key can be removed when the spec no longer has it.
const LABEL_KEYS: &str = "kafka.milena.dev/template-labels";
const ANNOTATION_KEYS: &str = "kafka.milena.dev/template-annotations";

/// Labels or annotations.
type Entries = BTreeMap<String, String>;

/// The cluster that the Secrets belong to.
pub(super) struct Owner<'a> {
    pub(super) key: &'a ClusterKey,
    pub(super) uid: &'a str,
    pub(super) ca: &'a ClusterCa,
    pub(super) deletes_ca: bool,
}

impl Owner<'_> {
    /// Checks that `secret` belongs to this cluster.
    pub(super) fn check(&self, secret: &Secret) -> Result<(), ApplyError> {
        let (name, owners) = (secret.name_any(), secret.owner_references());
        let labels = self.key.pvc_labels(self.role(&name));
        let is_labelled = labels.iter().all(|(label, value)| secret.labels().get(label) == Some(value));
        if is_labelled && owners.iter().all(|owner| owner.controller != Some(true)) {
            return Ok(());
        }
        check_secret(self.key, self.uid, &name, owners)
    }

    /// Returns true if the cache has a Secret of this cluster with this name.
    pub(super) fn has_secret(&self, operator: &Operator, name: &str) -> bool {
        let secret = operator.caches.certificates.get(&self.key.namespace, name);
        secret.is_some_and(|secret| self.check(&secret).is_ok())
    }

    /// Returns a Secret that has only its name and ownership.
    pub(super) fn new_secret(&self, name: &str) -> Secret {
        let metadata = ObjectMeta { name: Some(name.to_owned()), ..ObjectMeta::default() };
        let mut secret = Secret { metadata, ..Secret::default() };
        self.set_ownership(&mut secret);
        secret
    }

    /// Updates the metadata of all existing Secrets, and returns the first error.
    pub(super) async fn update_secrets(&self, operator: &Operator) -> Result<(), ApplyError> {
        let key = self.key;
        let mut result = Ok(());
        let names = [key.ca_secret(), key.trust_secret(), key.pods(Role::Broker), key.pods(Role::Controller)];
        for name in names.into_iter().chain(self.ca.trust_store_secret_name.clone()) {
            let secret = operator.caches.certificates.get(&key.namespace, &name);
            let Some(secret) = secret.filter(|secret| self.check(secret).is_ok()) else { continue };
            match self.update(&operator.client, &secret).await {
                // The cache is out of date. Its next event starts another reconcile.
                Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => {}
                updated => result = result.and(updated.map_err(|source| super::failed(&name, source))),
            }
        }
        result
    }

    async fn update(&self, client: &Client, present: &Secret) -> Result<(), kube::Error> {
        let mut desired = present.clone();
        self.set_ownership(&mut desired);
        // Templates get a separate write, so that an invalid label cannot prevent a change of ownership.
        if patch(present, &desired).is_none() {
            self.set_templates(&mut desired);
        }
        let Some(patch) = patch(present, &desired) else { return Ok(()) };
        if desired.owner_references().len() > present.owner_references().len()
            && !is_alive::<KafkaCluster>(client, self.key, self.uid).await?
        {
            return Ok(());
        }
        let api: Api<Secret> = Api::namespaced(client.clone(), &self.key.namespace);
        let name = present.name_any();
        api.patch(&name, &PatchParams::default(), &Patch::Merge(&patch)).await?;
        tracing::info!(cluster = %self.key, name, "updated Secret metadata");
        Ok(())
    }

    fn role(&self, name: &str) -> Role {
        if name == self.key.pods(Role::Controller) { Role::Controller } else { Role::Broker }
    }

    fn set_ownership(&self, secret: &mut Secret) {
        let name = secret.name_any();
        let role = self.role(&name);
        secret.labels_mut().extend(self.key.labels(role));
        if !self.deletes_ca && name != self.key.pods(role) {
            secret.labels_mut().remove(INSTANCE_LABEL);
            secret.owner_references_mut().retain(|owner| owner.uid != self.uid);
        } else if secret.owner_references().iter().all(|owner| owner.uid != self.uid) {
            let owned = objects::metadata(self.key, self.uid, role, &name);
            let owned: ObjectMeta = serde_json::from_value(owned).unwrap_or_default();
            secret.owner_references_mut().extend(owned.owner_references.unwrap_or_default());
        }
    }

    pub(super) fn set_templates(&self, secret: &mut Secret) {
        let is_public = secret.name_any() == self.key.trust_secret()
            || secret.metadata.name == self.ca.trust_store_secret_name;
        let (mut labels, mut annotations) = (Entries::new(), Entries::new());
        for template in
            self.ca.secret_template.iter().chain(self.ca.ca_cert_template.iter().filter(|_| is_public))
        {
            labels.extend(template.labels.clone());
            annotations.extend(template.annotations.clone());
        }
        let reserved = self.key.labels(Role::Broker);
        labels.retain(|label, _| !reserved.contains_key(label));
        annotations.retain(|name, _| name != LABEL_KEYS && name != ANNOTATION_KEYS);
        replace_entries(secret, Secret::labels_mut, LABEL_KEYS, labels);
        replace_entries(secret, Secret::annotations_mut, ANNOTATION_KEYS, annotations);
    }
}

/// Replaces the entries of `field` whose keys are listed in the annotation `list`, and updates that annotation.
fn replace_entries(
    secret: &mut Secret,
    field: fn(&mut Secret) -> &mut Entries,
    list: &str,
    desired: Entries,
) {
    let previous = secret.annotations_mut().remove(list).unwrap_or_default();
    for key in previous.split(',') {
        field(secret).remove(key);
    }
    if !desired.is_empty() {
        let keys: Vec<_> = desired.keys().map(String::as_str).collect();
        secret.annotations_mut().insert(list.to_owned(), keys.join(","));
    }
    field(secret).extend(desired);
}

/// Returns a merge patch for this version of `present`, or `None` if it already has the metadata of `desired`.
fn patch(present: &Secret, desired: &Secret) -> Option<Value> {
    let is_same = present.labels() == desired.labels()
        && present.annotations() == desired.annotations()
        && present.owner_references() == desired.owner_references();
    if is_same {
        return None;
    }
    Some(json!({"metadata": {
        "resourceVersion": present.resource_version(),
        "ownerReferences": desired.owner_references(),
        "labels": entries_patch(present.labels(), desired.labels()),
        "annotations": entries_patch(present.annotations(), desired.annotations()),
    }}))
}

/// Returns the desired entries, and null for each entry to remove.
fn entries_patch(present: &Entries, desired: &Entries) -> BTreeMap<String, Option<String>> {
    present.keys().chain(desired.keys()).map(|key| (key.clone(), desired.get(key).cloned())).collect()
}
