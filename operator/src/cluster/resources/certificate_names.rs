//! Computes the subject alternative names of node certificates. All nodes of a role share one certificate, so it must list every
//! name under which any of those nodes is reached. This module does no I/O.

use std::collections::BTreeSet;

use crate::cluster::plan::external_access::Addresses;
use crate::cluster::validate::Spec;
use crate::names::{Role, domain};

/// Maximum number of brokers that are listed by name in the certificate, because Java clients read at most 32 KiB of a
/// certificate. A larger cluster gets one wildcard name that covers all Services of the namespace.
const NAMED_MAX: i32 = 200;

pub(crate) fn for_pool(cluster: &Spec, role: Role, addresses: &Addresses) -> Vec<String> {
    let key = &cluster.key;
    let peers = key.service_host(&key.headless_service(role));
    let mut names = BTreeSet::from([format!("*.{peers}"), format!("*.{peers}.{}", domain())]);
    let quorum = cluster.quorum_nodes().filter(|(node_role, _)| *node_role == role);
    // In a cluster created by version 0.1.0 (`is_first`), the controller hosts are pod names, which the wildcards above already
    // cover.
    names.extend(
        quorum.filter(|_| !cluster.layout.is_first).map(|(role, id)| cluster.controller_host(role, id)),
    );
    if role == Role::Broker {
        names.extend(bootstrap_names(cluster));
        names.extend(broker_names(cluster));
        names.extend(addresses.hosts(None));
        names.extend(cluster.listeners.iter().flat_map(|listener| listener.alternative_names.clone()));
    }
    names.into_iter().collect()
}

/// Returns the names under which clients reach one listener.
pub(crate) fn for_listener(cluster: &Spec, name: &str, addresses: &Addresses) -> Vec<String> {
    let listener = cluster.listeners.iter().find(|listener| listener.name == name);
    let Some(listener) = listener else { return Vec::new() };
    let mut names: BTreeSet<_> = listener.alternative_names.iter().cloned().collect();
    names.extend(addresses.hosts(Some(name)));
    if !listener.is_external() {
        names.extend(bootstrap_names(cluster));
        names.extend(broker_names(cluster));
    }
    names.into_iter().collect()
}

fn bootstrap_names(cluster: &Spec) -> impl Iterator<Item = String> {
    cluster.bootstrap_services().flat_map(|service| {
        let host = cluster.key.service_host(&service);
        [format!("{service}.{}", cluster.key.namespace), format!("{host}.{}", domain()), host, service]
    })
}

fn broker_names(cluster: &Spec) -> Vec<String> {
    if cluster.brokers > NAMED_MAX {
        return vec![cluster.key.service_host("*")];
    }
    cluster.ids(Role::Broker).map(|id| cluster.key.service_host(&cluster.key.broker(id))).collect()
}
