//! Externally provided listener certificates, from a cert-manager issuer or from a Secret that the user manages. The pods mount
//! these Secrets directly, so renewing a certificate does not involve the operator.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Secret;
use kube::{Api, Client};
use serde_json::{Value, json};

use super::plan::{CA_CERTIFICATE, CERTIFICATE, KEY};
use crate::cluster::apply::ApplyError;
use crate::cluster::validate::ValidatedCluster;
use crate::crd::{IssuerRef, Listener};
use crate::names::ClusterKey;

/// The state of the externally provided certificate Secrets.
#[derive(Debug, Default)]
pub(crate) struct ProvidedCerts {
    /// The CA certificates from those Secrets, in PEM. Clients must trust these CAs.
    pub(crate) ca_certificates: String,
    /// Describes a missing Secret or file that prevents the pods from starting.
    pub(crate) missing: Option<String>,
}

/// Returns the name of a listener's certificate Secret, if the certificate is externally provided.
pub(crate) fn secret(key: &ClusterKey, listener: &Listener) -> Option<String> {
    let certificate = listener.certificate.as_ref().filter(|_| listener.tls)?;
    Some(certificate.secret_name.clone().unwrap_or_else(|| format!("{}-tls", key.listener(&listener.name))))
}

pub(crate) async fn observe(
    client: &Client,
    cluster: &ValidatedCluster,
) -> Result<ProvidedCerts, ApplyError> {
    let api: Api<Secret> = Api::namespaced(client.clone(), &cluster.key.namespace);
    let mut others = ProvidedCerts::default();
    for name in cluster.listeners.iter().filter_map(|listener| secret(&cluster.key, listener)) {
        let secret = api.get_opt(&name).await.map_err(|source| super::failed(&name, source))?;
        let data = secret.and_then(|secret| secret.data).unwrap_or_default();
        let lacks = |file: &&str| data.get(*file).is_none_or(|contents| contents.0.is_empty());
        if let Some(file) = [CERTIFICATE, KEY].into_iter().find(lacks) {
            others.missing.get_or_insert(format!("the Secret {name} has no {file} yet"));
        }
        if let Some(ca) = data.get(CA_CERTIFICATE).map(|contents| String::from_utf8_lossy(&contents.0)) {
            others.ca_certificates += ca.trim();
            others.ca_certificates.push('\n');
        }
    }
    Ok(others)
}

/// Builds the spec of a cert-manager Certificate.
pub(crate) fn request(secret: &str, issuer: &IssuerRef, names: &[String]) -> Value {
    let (addresses, hosts): (Vec<_>, Vec<_>) = names.iter().partition(|name| name.parse::<IpAddr>().is_ok());
    let mut request = json!({"spec": {
        "secretName": secret,
        "issuerRef": issuer,
        "privateKey": {"algorithm": "ECDSA", "size": 256, "rotationPolicy": "Always"},
        "usages": ["digital signature", "server auth"],
    }});
    for (field, names) in [("dnsNames", hosts), ("ipAddresses", addresses)] {
        crate::cluster::resources::set(&mut request["spec"], field, json!(names));
    }
    request
}
