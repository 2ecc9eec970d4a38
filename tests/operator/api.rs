//! Helpers for the API server: looking up a resource by kind, and waiting for a condition.

use std::time::Duration;

use kube::api::ApiResource;
use kube::core::GroupVersionKind;

/// Timeout for a condition, generous enough for a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(180);
const POLL: Duration = Duration::from_millis(50);

/// Returns the API resource of a kind that the tests use.
pub(crate) fn resource(kind: &str) -> ApiResource {
    let (group, version, plural) = match kind {
        "KafkaCluster" => ("kafka.milena.dev", "v1alpha1", "kafkaclusters"),
        "KafkaTopic" => ("kafka.milena.dev", "v1alpha1", "kafkatopics"),
        "Certificate" => ("cert-manager.io", "v1", "certificates"),
        "HTTPRoute" => ("gateway.networking.k8s.io", "v1", "httproutes"),
        "TLSRoute" => ("gateway.networking.k8s.io", "v1", "tlsroutes"),
        "KafkaUser" => ("kafka.milena.dev", "v1alpha1", "kafkausers"),
        "KafkaMirror" => ("kafka.milena.dev", "v1alpha1", "kafkamirrors"),
        "CustomResourceDefinition" => ("apiextensions.k8s.io", "v1", "customresourcedefinitions"),
        "StorageClass" => ("storage.k8s.io", "v1", "storageclasses"),
        "Deployment" => ("apps", "v1", "deployments"),
        "StatefulSet" => ("apps", "v1", "statefulsets"),
        "Role" => ("rbac.authorization.k8s.io", "v1", "roles"),
        "RoleBinding" => ("rbac.authorization.k8s.io", "v1", "rolebindings"),
        "ClusterRole" => ("rbac.authorization.k8s.io", "v1", "clusterroles"),
        "ClusterRoleBinding" => ("rbac.authorization.k8s.io", "v1", "clusterrolebindings"),
        "PodDisruptionBudget" => ("policy", "v1", "poddisruptionbudgets"),
        "NetworkPolicy" => ("networking.k8s.io", "v1", "networkpolicies"),
        "Ingress" => ("networking.k8s.io", "v1", "ingresses"),
        "Lease" => ("coordination.k8s.io", "v1", "leases"),
        "Event" => ("events.k8s.io", "v1", "events"),
        "Node" => ("", "v1", "nodes"),
        "Namespace" => ("", "v1", "namespaces"),
        "Secret" => ("", "v1", "secrets"),
        "Service" => ("", "v1", "services"),
        "Pod" => ("", "v1", "pods"),
        "ResourceQuota" => ("", "v1", "resourcequotas"),
        "LimitRange" => ("", "v1", "limitranges"),
        "ConfigMap" => ("", "v1", "configmaps"),
        "ServiceAccount" => ("", "v1", "serviceaccounts"),
        "PersistentVolume" => ("", "v1", "persistentvolumes"),
        "PersistentVolumeClaim" => ("", "v1", "persistentvolumeclaims"),
        other => panic!("unknown kind {other}"),
    };
    ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk(group, version, kind), plural)
}

/// Polls `probe` until it returns a value.
///
/// # Panics
/// Panics on timeout, with `what` in the message.
pub(crate) async fn until<T, F: Future<Output = Option<T>>>(what: &str, probe: impl Fn() -> F) -> T {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = probe().await {
            return found;
        }
        assert!(tokio::time::Instant::now() < deadline, "{what}: not within {TIMEOUT:?}");
        tokio::time::sleep(POLL).await;
    }
}
