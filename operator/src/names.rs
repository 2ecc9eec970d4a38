//! Names, labels, ports and DNS names of a cluster's objects.
//!
//! None of these may change for a running cluster, because selectors, PVCs and client configurations depend on them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::OnceLock;

/// The field manager for server-side apply, and the reporting controller of Events.
pub(crate) const MANAGER: &str = "milena-operator";
/// Label with the cluster's name, set on every object of a cluster.
pub(crate) const CLUSTER_LABEL: &str = "kafka.milena.dev/cluster";
pub(crate) const MANAGED_BY_LABEL: &str = "app.kubernetes.io/managed-by";
pub(crate) const COMPONENT_LABEL: &str = "app.kubernetes.io/component";
/// Argo CD treats an object with this label as part of the application that the label's value names.
pub(crate) const INSTANCE_LABEL: &str = "app.kubernetes.io/instance";
/// PVC annotation with the Kafka cluster id of the volume.
pub(crate) const CLUSTER_ID_ANNOTATION: &str = "kafka.milena.dev/cluster-id";

/// Port of the inter-broker listener, which the operator also uses.
pub(crate) const REPLICATION_PORT: i32 = 9091;
/// Port for metrics and probes.
pub(crate) const HTTP_PORT: i32 = 9644;
/// Port of the console. It is not 8080, because sidecars often use that port.
pub(crate) const CONSOLE_PORT: i32 = 9645;

/// PVC annotation with the number of controllers that the metadata quorum started with. Absent if the quorum started with one
/// controller.
pub(crate) const INITIAL_CONTROLLERS_ANNOTATION: &str = "kafka.milena.dev/initial-controllers";
/// The zone label of a node. Since Kubernetes 1.35, pods have it too.
pub(crate) const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
/// The pod label in which the StatefulSet controller stores the pod's name.
pub(crate) const POD_NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";
/// The pod label in which the StatefulSet controller stores the revision.
pub(crate) const REVISION_LABEL: &str = "controller-revision-hash";
/// Node id of the first dedicated controller. Broker ids start at 0.
pub(crate) const FIRST_CONTROLLER_ID: i32 = 1000;

/// The pod volume with the credentials of mirrors.
pub(crate) const MIRRORS_VOLUME: &str = "milena-mirrors";

static DOMAIN: OnceLock<String> = OnceLock::new();

/// Takes the DNS domain of the Kubernetes cluster from the operator's own `resolv.conf`.
pub(crate) fn set_domain(resolver_config: &str) {
    if let Some(domain) = domain_in(resolver_config) {
        DOMAIN.get_or_init(|| domain.to_owned());
    }
}

/// The kubelet lists `NAMESPACE.svc.DOMAIN` and `svc.DOMAIN`, and then the domains of its node.
fn domain_in(resolver_config: &str) -> Option<&str> {
    let searched = resolver_config.lines().find_map(|line| line.strip_prefix("search"))?;
    let domain = searched.split_whitespace().skip(1).find_map(|name| name.strip_prefix("svc."))?;
    Some(domain.trim_end_matches('.'))
}

/// Returns the DNS domain of the Kubernetes cluster.
pub(crate) fn domain() -> &'static str {
    DOMAIN.get().map_or("cluster.local", String::as_str)
}

/// The role of the pods of a StatefulSet. Without dedicated controllers, brokers also act as controllers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Role {
    Broker,
    Controller,
}

impl Role {
    pub(crate) const ALL: [Self; 2] = [Self::Broker, Self::Controller];

    /// Returns the role of the node `id`.
    pub(crate) fn from_node_id(id: i32) -> Self {
        if id < FIRST_CONTROLLER_ID { Self::Broker } else { Self::Controller }
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Broker => "broker",
            Self::Controller => "controller",
        }
    }

    /// Returns the node id of the first pod. A pod's ordinal is its node id.
    pub(crate) fn first_id(self) -> i32 {
        match self {
            Self::Broker => 0,
            Self::Controller => FIRST_CONTROLLER_ID,
        }
    }
}

/// The namespace and name of a cluster. It is the key of the work queues.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("{namespace}/{name}")]
pub(crate) struct ClusterKey {
    pub(crate) namespace: String,
    pub(crate) name: String,
}

/// Returns the name of a pod volume and of its PVC template. `volume` starts at 0.
pub(crate) fn volume_name(volume: i32) -> String {
    if volume == 0 { "data".to_owned() } else { format!("data-{volume}") }
}

impl ClusterKey {
    pub(crate) fn new(namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self { namespace: namespace.into(), name: name.into() }
    }

    /// Returns the name of a role's StatefulSet, ConfigMap, NetworkPolicy and PodDisruptionBudget.
    pub(crate) fn pods(&self, role: Role) -> String {
        format!("{}-{}", self.name, role.as_str())
    }

    /// Returns the name of the objects that all brokers share, including the ServiceAccount of all pods of the cluster.
    pub(crate) fn brokers(&self) -> String {
        self.pods(Role::Broker)
    }

    /// Returns the name of a role's headless Service, which resolves both ready and unready pods.
    pub(crate) fn headless_service(&self, role: Role) -> String {
        format!("{}s", self.pods(role))
    }

    /// Returns the name of the bootstrap Service.
    pub(crate) fn bootstrap_service(&self) -> String {
        format!("{}-bootstrap", self.name)
    }

    /// Returns the name of the console's Service and route.
    pub(crate) fn console(&self) -> String {
        format!("{}-console", self.name)
    }

    /// Returns the name of a node's pod. `id` may be a reference to an environment variable.
    pub(crate) fn pod(&self, role: Role, id: impl fmt::Display) -> String {
        format!("{}-{id}", self.pods(role))
    }

    /// Returns the name of a broker's pod and of its client Service.
    pub(crate) fn broker(&self, id: impl fmt::Display) -> String {
        self.pod(Role::Broker, id)
    }

    /// Returns the name of the Service for a node's controller listener.
    pub(crate) fn quorum_service(&self, role: Role, id: impl fmt::Display) -> String {
        format!("{}-quorum", self.pod(role, id))
    }

    /// Returns the name of the external Service for one listener of a broker.
    pub(crate) fn external_service(&self, id: impl fmt::Display, listener: &str) -> String {
        format!("{}-{listener}", self.broker(id))
    }

    /// Returns the name of the external Service for one listener of all brokers.
    pub(crate) fn external_bootstrap_service(&self, listener: &str) -> String {
        format!("{}-{listener}", self.bootstrap_service())
    }

    /// Returns the PVC name of one volume of a node.
    pub(crate) fn pvc(&self, volume: i32, role: Role, id: impl fmt::Display) -> String {
        format!("{}-{}", volume_name(volume), self.pod(role, id))
    }

    /// Returns the name of a listener's objects that all brokers share.
    pub(crate) fn listener(&self, listener: &str) -> String {
        format!("{}-{listener}", self.name)
    }

    /// Returns the name of the Secret with the signing CA (`ca.crt` and `ca.key`). Only the operator reads it.
    pub(crate) fn ca_secret(&self) -> String {
        format!("{}-ca", self.name)
    }

    /// Returns the name of the Secret whose `ca.crt` clients use to verify the brokers.
    pub(crate) fn trust_secret(&self) -> String {
        format!("{}-ca-cert", self.name)
    }

    /// Returns the name of the Secret with the credentials of the cluster's mirrors, which the brokers mount.
    pub(crate) fn mirrors_secret(&self) -> String {
        format!("{}-mirrors", self.brokers())
    }

    /// Returns the DNS name of a pod. Because of DNS caching, it resolves to the old address for a while after a restart.
    pub(crate) fn pod_host(&self, role: Role, id: impl fmt::Display) -> String {
        format!("{}.{}.{}.svc", self.pod(role, id), self.headless_service(role), self.namespace)
    }

    /// Returns the DNS name of a Service, valid from any namespace.
    pub(crate) fn service_host(&self, service: &str) -> String {
        format!("{service}.{}.svc", self.namespace)
    }

    /// Returns the labels that select the pods of a role.
    pub(crate) fn selector(&self, role: Role) -> BTreeMap<String, String> {
        [(CLUSTER_LABEL, self.name.as_str()), (COMPONENT_LABEL, role.as_str())]
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into()
    }

    /// Returns the labels of a cluster's objects. Objects that belong to no role get the brokers' labels.
    pub(crate) fn labels(&self, role: Role) -> BTreeMap<String, String> {
        let mut labels = self.selector(role);
        labels.insert("app.kubernetes.io/name".to_owned(), "milena".to_owned());
        labels.insert(INSTANCE_LABEL.to_owned(), self.name.clone());
        labels.insert(MANAGED_BY_LABEL.to_owned(), MANAGER.to_owned());
        labels
    }

    /// Returns the labels of a PVC. They omit [`INSTANCE_LABEL`], because Argo CD would delete a PVC with that label once the
    /// PVC's cluster is deleted.
    pub(crate) fn pvc_labels(&self, role: Role) -> BTreeMap<String, String> {
        let mut labels = self.labels(role);
        labels.remove(INSTANCE_LABEL);
        labels
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn domain_is_the_one_that_the_kubelet_lists() {
        for (searched, expected) in [
            ("a.svc.k8s.example svc.k8s.example k8s.example", Some("k8s.example")),
            ("svc.svc.k8s.example. svc.k8s.example. k8s.example. svc.corp.example", Some("k8s.example")),
            ("svc.corp.example", None),
        ] {
            assert_eq!(domain_in(&format!("nameserver 10.0.0.10\nsearch {searched}\n")), expected);
        }
    }
}
