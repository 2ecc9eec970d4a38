//! The names in the certificate that the nodes of a role share: all by which anybody reaches one of them. Pure.

use std::collections::BTreeSet;

use crate::cluster::plan::external_access::Addresses;
use crate::cluster::validate::ValidatedCluster;
use crate::names::Role;

/// Brokers that have their names in the certificate; of more, one name stands for all Services of the namespace. Clients in Java
/// read no more than 32 KiB of a certificate.
const NAMED_MAX: i32 = 200;
/// The domain of most Kubernetes clusters.
const DOMAIN: &str = "cluster.local";

pub(crate) fn of_pool(cluster: &ValidatedCluster, role: Role, addresses: &Addresses) -> Vec<String> {
    let key = &cluster.key;
    let peers = key.service_host(&key.headless_service(role));
    let mut names = BTreeSet::from([format!("*.{peers}"), format!("*.{peers}.{DOMAIN}")]);
    let quorum = cluster.quorum_nodes().filter(|(of, _)| *of == role);
    // Names of pods are covered already.
    names.extend(
        quorum.filter(|_| !cluster.layout.is_first).map(|(role, id)| cluster.controller_host(role, id)),
    );
    if role == Role::Broker {
        names.extend(of_bootstrap(cluster));
        names.extend(of_brokers(cluster));
        names.extend(addresses.hosts(None));
        names.extend(cluster.listeners.iter().flat_map(|listener| listener.alternative_names.clone()));
    }
    names.into_iter().collect()
}

/// Those by which clients reach one listener.
pub(crate) fn of_listener(cluster: &ValidatedCluster, name: &str, addresses: &Addresses) -> Vec<String> {
    let listener = cluster.listeners.iter().find(|listener| listener.name == name);
    let Some(listener) = listener else { return Vec::new() };
    let mut names: BTreeSet<_> = listener.alternative_names.iter().cloned().collect();
    if listener.is_outer() {
        names.extend(addresses.hosts(Some(name)));
    } else {
        names.extend(of_bootstrap(cluster));
        names.extend(of_brokers(cluster));
    }
    names.into_iter().collect()
}

fn of_bootstrap(cluster: &ValidatedCluster) -> [String; 4] {
    let (service, namespace) = (cluster.key.bootstrap_service(), &cluster.key.namespace);
    let host = cluster.key.service_host(&service);
    [format!("{service}.{namespace}"), format!("{host}.{DOMAIN}"), host, service]
}

fn of_brokers(cluster: &ValidatedCluster) -> Vec<String> {
    if cluster.brokers > NAMED_MAX {
        return vec![cluster.key.service_host("*")];
    }
    cluster.ids(Role::Broker).map(|id| cluster.key.service_host(&cluster.key.broker(id))).collect()
}
