//! Reads the objects of a cluster that the caches lack, directly from the API server.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim, Pod};
use kube::api::{DynamicObject, ListParams};
use kube::{Api, Client, ResourceExt};
use serde_json::json;

use super::{ObservedCluster, node_of};
use crate::cluster::objects::Kind;
use crate::cluster::validate::Spec;
use crate::crd::Listener;
use crate::names::{CLUSTER_LABEL, ClusterKey, MANAGED_BY_LABEL, MANAGER, Role};

const FORBIDDEN: u16 = 403;
const NOT_FOUND: u16 = 404;

impl ObservedCluster {
    /// Reads the PVCs directly from the API server, because the cache may not yet have PVCs that were created together with the
    /// KafkaCluster. A new cluster takes settings from existing PVCs, and those settings cannot be corrected later.
    pub(crate) async fn read_pvcs(&mut self, client: &Client, key: &ClusterKey) -> Result<(), kube::Error> {
        let api: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &key.namespace);
        let ours = ListParams::default().labels(&format!("{MANAGED_BY_LABEL}={MANAGER}"));
        let pvcs = api.list(&ours).await?.items.into_iter();
        self.pvcs = pvcs.filter_map(|pvc| Some((node_of(key, &pvc)?, Arc::new(pvc)))).collect();
        Ok(())
    }

    /// Reads the pods again if their StatefulSet is missing. The cache may not show yet that they are orphaned, and the next
    /// StatefulSet could then get too few replicas.
    pub(crate) async fn read_orphaned_pods(
        &mut self,
        client: &Client,
        key: &ClusterKey,
    ) -> Result<(), kube::Error> {
        if self.pods.keys().all(|(role, _)| self.stateful_sets.contains_key(role)) {
            return Ok(());
        }
        let ours = ListParams::default().labels(&format!("{CLUSTER_LABEL}={}", key.name));
        for pod in Api::<Pod>::namespaced(client.clone(), &key.namespace).list(&ours).await? {
            if let Some(cached) = self.pods.values_mut().find(|it| it.metadata.name == pod.metadata.name) {
                *cached = Arc::new(pod);
            }
        }
        Ok(())
    }

    /// Reads the cert-manager Certificates and the Gateway routes. They are not cached, because their CRDs may not be installed.
    /// If `may_have_unused` is false, only the kinds that `cluster` needs are read.
    pub(crate) async fn read_optional_kinds(
        &mut self,
        client: &Client,
        cluster: &Spec,
        may_have_unused: bool,
    ) -> Result<(), kube::Error> {
        let has_issuer =
            |listener: &Listener| listener.certificate.as_ref().is_some_and(|it| it.issuer_ref.is_some());
        let kinds = [
            (Kind::Certificate, cluster.listeners.iter().any(has_issuer)),
            (Kind::TLSRoute, cluster.listeners.iter().any(|listener| listener.gateway.is_some())),
            (Kind::HTTPRoute, cluster.console.as_ref().is_some_and(|it| it.route.is_some())),
        ];
        let ours = ListParams::default().labels(&format!("{CLUSTER_LABEL}={}", cluster.key.name));
        for (kind, _) in kinds.into_iter().filter(|(_, is_needed)| *is_needed || may_have_unused) {
            let api: Api<DynamicObject> =
                Api::namespaced_with(client.clone(), &cluster.key.namespace, &kind.resource());
            let found = match api.list(&ours).await {
                // The CRD or the permission is missing. If the cluster needs this kind, the apply step reports that error.
                Err(kube::Error::Api(status)) if [FORBIDDEN, NOT_FOUND].contains(&status.code) => continue,
                found => found?.items,
            };
            self.objects.extend(found.into_iter().map(|object| ((kind, object.name_any()), json!(object))));
        }
        Ok(())
    }

    /// Reads the addresses of the brokers' Kubernetes nodes, if a listener needs them.
    pub(crate) async fn read_node_addresses(&mut self, client: &Client, cluster: &Spec) {
        if cluster.listeners.iter().all(|it| it.service.preferred_node_port_address_type.is_none()) {
            return;
        }
        let api = Api::<Node>::all(client.clone());
        for ((role, id), pod) in &self.pods {
            let name = pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref());
            let Some(name) = name.filter(|_| *role == Role::Broker) else { continue };
            let addresses =
                api.get(name).await.map(|node| node.status.and_then(|it| it.addresses).unwrap_or_default());
            self.node_addresses.insert(*id, addresses);
        }
    }
}
