//! Makes brokers pick up changed external addresses, racks and stopped nodes without delay.

use k8s_openapi::api::core::v1::Pod;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use serde_json::json;

use crate::cluster::objects::Kind;
use crate::cluster::plan::{ClusterPlan, PlanInputs, racks};
use crate::cluster::template::config::{ADDRESSES, STOPPED_NODES};
use crate::crd;
use crate::names::Role;
use crate::report::error_message;

/// Pod annotations with the external addresses and the rack that the broker should advertise.
const ADDRESSES_ANNOTATION: &str = "kafka.milena.dev/addresses";
const RACK_ANNOTATION: &str = "kafka.milena.dev/rack";

/// Annotates the pods so that kubelets refresh a changed file immediately. A kubelet refreshes ConfigMap volumes on every
/// pod change, and otherwise within a minute or two.
pub(crate) async fn refresh_pods(
    client: &Client,
    &PlanInputs { observed, view, .. }: &PlanInputs<'_>,
    plan: &ClusterPlan,
) {
    let (cluster, addresses, mut changes) = (&plan.running, &plan.addresses, Vec::new());
    let config_map = observed.objects.get(&(Kind::ConfigMap, cluster.key.brokers()));
    // Wait until the operator's cache has the new file. Before that, kubelets may still get the old one.
    if config_map.and_then(|map| map["data"][ADDRESSES].as_str()) == Some(&addresses.file()) {
        let pods =
            cluster.ids(Role::Broker).filter_map(|id| Some((id, observed.pods.get(&(Role::Broker, id))?)));
        changes.extend(pods.map(|(id, pod)| (&**pod, ADDRESSES_ANNOTATION, addresses.for_broker(id))));
    }
    if let Some(view) = view.filter(|_| racks::stored(cluster, observed) == Some(&plan.racks)) {
        let zone = |pod| racks::zone_of(pod).unwrap_or_default().to_owned();
        changes.extend(racks::outdated(observed, view).map(|(_, pod)| (pod, RACK_ANNOTATION, zone(pod))));
    }
    for ((role, _), pod) in &observed.pods {
        let map = observed.objects.get(&(Kind::ConfigMap, cluster.key.pods(*role)));
        let stored = map.and_then(|map| map["data"][STOPPED_NODES].as_str());
        let value = stored.or(pod.annotations().contains_key(crd::STOPPED_NODES).then_some("none"));
        changes.extend(value.map(|it| (&**pod, crd::STOPPED_NODES, it.to_owned())));
    }
    changes.retain(|(pod, annotation, value)| {
        !value.is_empty() && pod.annotations().get(*annotation) != Some(value)
    });
    let api: Api<Pod> = Api::namespaced(client.clone(), &cluster.key.namespace);
    for (pod, annotation, value) in changes {
        let patch = json!({"metadata": {"uid": pod.uid(), "annotations": {annotation: value}}});
        let name = pod.name_any();
        if let Err(error) = api.patch(&name, &PatchParams::default(), &Patch::Merge(&patch)).await {
            tracing::warn!(cluster = %cluster.key, name, error = error_message(&error), "cannot annotate pod; its files will be refreshed later");
        }
    }
}
