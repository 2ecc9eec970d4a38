//! Builds the cert-manager Certificates of listeners.

use std::net::IpAddr;

use serde_json::{Value, json};

use super::certificate_names;
use crate::cluster::objects::set;
use crate::cluster::plan::external_access::Addresses;
use crate::cluster::template::security::provided_secret;
use crate::cluster::validate::Spec;
use crate::crd::{KeyAlgorithm, Listener, ListenerCertificate};

/// Builds the cert-manager Certificates, each with its name.
pub(super) fn certificates(cluster: &Spec, addresses: &Addresses) -> Vec<(String, Value)> {
    let build = |listener: &Listener| {
        let certificate = listener.certificate.as_ref().filter(|it| it.issuer_ref.is_some())?;
        let secret = provided_secret(&cluster.key, listener)?;
        let names = certificate_names::for_listener(cluster, &listener.name, addresses);
        // The names are empty until the load balancers have their addresses.
        let request = request(&secret, certificate, &names);
        (!names.is_empty()).then(|| (cluster.key.listener(&listener.name), request))
    };
    cluster.listeners.iter().filter_map(build).collect()
}

/// Builds the spec of a cert-manager Certificate.
fn request(secret: &str, certificate: &ListenerCertificate, names: &[String]) -> Value {
    let (addresses, hosts): (Vec<_>, Vec<_>) = names.iter().partition(|name| name.parse::<IpAddr>().is_ok());
    let key = certificate.private_key.unwrap_or_default();
    let (size, usages) = match key.algorithm {
        KeyAlgorithm::Ecdsa => (256, json!(["digital signature", "server auth"])),
        KeyAlgorithm::Rsa => (2048, json!(["digital signature", "key encipherment", "server auth"])),
    };
    let mut request = json!({"spec": {
        "secretName": secret,
        "issuerRef": certificate.issuer_ref,
        "privateKey": {"algorithm": key.algorithm, "size": key.size.unwrap_or(size), "rotationPolicy": "Always"},
        "usages": usages,
    }});
    set(&mut request["spec"], "commonName", json!(certificate.common_name));
    set(&mut request["spec"], "subject", json!(certificate.subject));
    for (field, names) in [("dnsNames", hosts), ("ipAddresses", addresses)] {
        set(&mut request["spec"], field, json!(names));
    }
    request
}
