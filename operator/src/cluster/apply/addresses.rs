//! Makes brokers pick up changed external addresses without delay.

use k8s_openapi::api::core::v1::Pod;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use serde_json::json;

use crate::cluster::objects::Kind;
use crate::cluster::observe::ObservedCluster;
use crate::cluster::plan::external_access::Addresses;
use crate::cluster::plan::nodes::RunningSpec;
use crate::cluster::template::config::ADDRESSES;
use crate::names::Role;
use crate::report::error_message;

/// Pod annotation with the external addresses that the broker should advertise.
const ADDRESSES_ANNOTATION: &str = "kafka.milena.dev/addresses";

/// Annotates the pods so that kubelets refresh a changed address file immediately. A kubelet refreshes ConfigMap volumes on every
/// pod change, and otherwise within a minute or two.
pub(crate) async fn refresh_pods(
    client: &Client,
    cluster: &RunningSpec,
    observed: &ObservedCluster,
    addresses: &Addresses,
) {
    let config_map = observed.objects.get(&(Kind::ConfigMap, cluster.key.brokers()));
    let file = config_map.and_then(|map| map["data"][ADDRESSES].as_str());
    // Wait until the operator's cache has the new file. Before that, kubelets may still get the old one.
    if addresses.is_empty() || file != Some(&addresses.file()) {
        return;
    }
    let api: Api<Pod> = Api::namespaced(client.clone(), &cluster.key.namespace);
    for id in cluster.ids(Role::Broker) {
        let Some(pod) = observed.pods.get(&(Role::Broker, id)) else { continue };
        let advertised = addresses.for_broker(id);
        if advertised.is_empty() || pod.annotations().get(ADDRESSES_ANNOTATION) == Some(&advertised) {
            continue;
        }
        let patch =
            json!({"metadata": {"uid": pod.uid(), "annotations": {ADDRESSES_ANNOTATION: advertised}}});
        let name = pod.name_any();
        if let Err(error) = api.patch(&name, &PatchParams::default(), &Patch::Merge(&patch)).await {
            tracing::warn!(cluster = %cluster.key, name, error = error_message(&error), "cannot annotate pod; its addresses will be refreshed later");
        }
    }
}
