//! Gives each broker the zone of its Kubernetes node as its rack. This module does no I/O.
//!
//! Since Kubernetes 1.35, a pod has the zone label from its start, and the broker reads it from a variable. Before that, the operator
//! adds the label too late for the variable. The broker then reads a file in its ConfigMap, without a restart.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use milena_core::config::file;

use crate::cluster::objects::Kind;
use crate::cluster::observe::ObservedCluster;
use crate::cluster::observe::kafka::ClusterView;
use crate::cluster::template::config::RACKS;
use crate::cluster::validate::Spec;
use crate::names::{Role, ZONE_LABEL};

pub(crate) fn zone_of(pod: &Pod) -> Option<&str> {
    pod.labels().get(ZONE_LABEL).map(String::as_str).filter(|it| !it.is_empty())
}

/// Returns the file that the ConfigMap has now.
pub(crate) fn stored<'a>(cluster: &Spec, observed: &'a ObservedCluster) -> Option<&'a str> {
    observed.objects.get(&(Kind::ConfigMap, cluster.key.brokers()))?["data"][RACKS].as_str()
}

/// Returns the new file. A broker keeps its line while its pod has no zone, so that the next pod starts with a rack.
pub(super) fn file(cluster: &Spec, observed: &ObservedCluster) -> String {
    let before = file::entries(stored(cluster, observed).unwrap_or_default().as_bytes()).unwrap_or_default();
    let line = |id: i32| {
        let zone = observed.pods.get(&(Role::Broker, id)).and_then(|pod| zone_of(pod));
        Some(file::line(&id.to_string(), zone.or(before.get(&id.to_string()).map(String::as_str))?))
    };
    cluster.ids(Role::Broker).filter_map(line).collect()
}

/// Returns the unfenced brokers whose rack is not the zone of their pod.
pub(crate) fn outdated<'a>(
    observed: &'a ObservedCluster,
    view: &'a ClusterView,
) -> impl Iterator<Item = (i32, &'a Pod)> {
    view.brokers.iter().filter(|(_, it)| !it.fenced).filter_map(|(id, broker)| {
        let pod = observed.pods.get(&(Role::Broker, id.0))?;
        (broker.rack.as_deref() != Some(zone_of(pod)?)).then_some((id.0, &**pod))
    })
}
