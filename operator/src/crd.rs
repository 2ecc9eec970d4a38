//! The custom resources of the API group `kafka.milena.dev/v1alpha1`, and the generator of the YAML files in `crds/`.
//!
//! Constraints that the API server can check (immutable fields, partition counts that only grow, names) are CEL rules here. All
//! other checks are in the `validate` module of each kind, and their errors are reported as conditions.

mod cluster;
mod cluster_status;
mod console;
mod listener;
mod mirror;
mod object_storage;
mod schema;
mod security;
mod topic;
mod user;

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::{CustomResourceExt, ResourceExt};

pub(crate) use cluster::{
    Approval, AuditLog, Controllers, IpFamilyPolicy, KafkaCluster, KafkaClusterSpec, NetworkAccess,
    PodTemplate, Recovery, Storage, TopicNames,
};
pub(crate) use cluster_status::{ClusterStatus, Leaving, ListenerStatus, Moves, Plan, TopicDeletion};
pub(crate) use console::Console;
pub(crate) use listener::{Gateway, Listener, ListenerType, NodeAddressType};
pub(crate) use mirror::{KafkaMirror, MirrorState, MirrorStatus, MirrorTarget};
pub(crate) use object_storage::{ObjectStorage, ObjectStorageStatus};
pub(crate) use schema::ConfigValue;
pub(crate) use security::{
    AuthenticationType, CertificateStatus, ClusterCa, KeyAlgorithm, ListenerCertificate,
};
pub(crate) use topic::{DeletionPolicy, INTEGER_MAX, KafkaTopic, TopicGroup, TopicStatus};
pub(crate) use user::{
    Acl, AclOperation, AclPatternType, AclResource, AclResourceType, AclType, KafkaUser, ManagedEntries,
    Quotas, SecretKeyRef, UserAuthentication, UserAuthenticationType, UserStatus,
};

use crate::names::ClusterKey;

/// API group of the resources; also the prefix of our annotations, labels and finalizers.
pub(crate) const GROUP: &str = "kafka.milena.dev";
/// The operator does not reconcile a resource while this annotation is `true`.
pub(crate) const PAUSED: &str = "kafka.milena.dev/paused";
/// Annotation with the id of the approved plan of a cluster or a topic.
pub(crate) const APPROVED_PLAN: &str = "kafka.milena.dev/approved-plan";
/// The annotation of a KafkaCluster with the ids of the nodes that stay stopped in their pods, separated by commas.
pub(crate) const STOPPED_NODES: &str = "kafka.milena.dev/stopped-nodes";
/// Maximum size of one CRD as YAML. `kubectl apply` copies it into an annotation, and Kubernetes limits annotations to 256 KiB.
#[cfg(test)]
const CRD_BYTES_MAX: usize = 100_000;

impl KafkaCluster {
    pub(crate) fn key(&self) -> ClusterKey {
        ClusterKey::new(self.namespace().unwrap_or_default(), self.name_any())
    }

    /// Returns the larger of the desired and the current broker count. The current count matters because brokers that are being
    /// removed may still have replicas.
    pub(crate) fn brokers(&self) -> i32 {
        let existing = self.status.as_ref().map_or(0, |status| status.brokers);
        self.spec.brokers().max(existing)
    }

    /// Whether the spec enables the continuous backup.
    pub(crate) fn backs_up(&self) -> bool {
        self.spec.object_storage.as_ref().is_some_and(ObjectStorage::backs_up)
    }

    /// Whether the cluster is a single node.
    pub(crate) fn is_single(&self) -> bool {
        self.brokers() == 1 && self.spec.controllers.is_none()
    }
}

impl KafkaTopic {
    /// Name of the topic in Kafka.
    pub(crate) fn topic(&self) -> String {
        self.spec.topic_name.clone().unwrap_or_else(|| self.name_any())
    }

    /// Returns the cluster that this topic refers to.
    pub(crate) fn cluster(&self) -> ClusterKey {
        self.spec.cluster_ref.key(self.namespace())
    }
}

impl KafkaUser {
    /// Returns the cluster that this user refers to.
    pub(crate) fn cluster(&self) -> ClusterKey {
        self.spec.cluster_ref.key(self.namespace())
    }

    pub(crate) fn secret_name(&self) -> String {
        self.spec.secret_name.clone().unwrap_or_else(|| self.name_any())
    }

    /// Returns true if the Secret `name` is this user's own Secret, or is the source of this user's password. The caller must
    /// check that the namespaces match.
    pub(crate) fn uses_secret(&self, name: &str) -> bool {
        let password = self.spec.authentication.as_ref().and_then(|it| it.password.as_ref());
        self.secret_name() == name
            || password.is_some_and(|password| password.value_from.secret_key_ref.name == name)
    }
}

impl KafkaMirror {
    /// Returns the cluster that receives the copy.
    pub(crate) fn cluster(&self) -> ClusterKey {
        self.spec.cluster_ref.key(self.namespace())
    }

    /// Returns the state that the status has recorded.
    pub(crate) fn state(&self) -> MirrorState {
        self.status.as_ref().map(|status| status.state).unwrap_or_default()
    }

    pub(crate) fn is_terminating(&self) -> bool {
        self.metadata.deletion_timestamp.is_some()
    }
}

/// Returns the CRDs with their file names in `crds/`.
pub(crate) fn definitions() -> [(&'static str, CustomResourceDefinition); 4] {
    [
        ("kafkaclusters.yaml", KafkaCluster::crd()),
        ("kafkatopics.yaml", KafkaTopic::crd()),
        ("kafkausers.yaml", KafkaUser::crd()),
        ("kafkamirrors.yaml", KafkaMirror::crd()),
    ]
}

/// Renders a CRD as the contents of its file in `crds/`.
pub(crate) fn yaml(definition: &CustomResourceDefinition) -> anyhow::Result<String> {
    let mut value = serde_json::to_value(definition)?;
    schema::tidy(&mut value);
    // Flux calls a resource healthy if its status has no generation. The first generation is 1.
    value["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["status"]["default"] =
        serde_json::json!({"observedGeneration": 0});
    // A folded description repeats its deep indentation on each line.
    let options = serde_saphyr::ser_options! { prefer_block_scalars: false };
    Ok(format!("---\n{}", serde_saphyr::to_string_with_options(&value, options)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_under_crds_are_the_generated_ones() {
        for (name, definition) in definitions() {
            let path = format!("{}/../crds/{name}", env!("CARGO_MANIFEST_DIR"));
            let committed = std::fs::read_to_string(&path).unwrap_or_default();
            assert!(committed == yaml(&definition).unwrap(), "{name} is out of date: run `make crds`");
        }
    }

    #[test]
    fn every_definition_fits_into_an_annotation() {
        for (name, definition) in definitions() {
            let bytes = yaml(&definition).unwrap().len();
            assert!(bytes < CRD_BYTES_MAX, "{name} has {bytes} bytes");
        }
    }
}
