//! Externally provided listener certificates, from a cert-manager issuer or from a Secret that the user manages. The pods mount
//! these Secrets directly, so renewing a certificate does not involve the operator. This module also reads the
//! user's own cluster CA. It modifies none of these Secrets.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::Timestamp;
use kube::{Api, Client};
use serde_json::{Value, json};

use super::plan::{CA_CERTIFICATE, CA_KEY, CERTIFICATE, KEY, file};
use crate::ca::{Ca, CaError};
use crate::cluster::objects::Kind;
use crate::cluster::observe::ObservedCluster;
use crate::cluster::plan::nodes::RunningSpec;
use crate::cluster::template::pod_template;
use crate::cluster::template::security::{VOLUME, provided_secret};
use crate::cluster::writes::ApplyError;
use crate::names::Role;

/// The state of the externally provided certificate Secrets.
#[derive(Debug, Default)]
pub(crate) struct ProvidedCerts {
    /// The CA certificates from those Secrets, in PEM. Clients must trust these CAs.
    pub(crate) ca_certificates: String,
    /// Describes a missing Secret or file that prevents the pods from starting.
    pub(crate) missing: Option<String>,
    /// Describes a cert-manager Certificate that is not ready, or whose renewal failed.
    pub(crate) not_ready: Option<String>,
    /// The CA from `clusterCa.secretName`, or in `ca_error` the reason why it cannot be used.
    pub(crate) ca: Option<Ca>,
    pub(crate) ca_error: Option<String>,
}

/// Returns true if all broker pods mount exactly the Secrets of the spec.
pub(super) fn are_mounted(cluster: &RunningSpec, observed: &ObservedCluster) -> bool {
    let secrets = |pod: Value| {
        let volumes = pod["spec"]["volumes"].as_array().into_iter().flatten();
        let ours = volumes.filter(|it| it["name"].as_str().is_some_and(|name| name.starts_with(VOLUME)));
        BTreeSet::from_iter(
            ours.filter_map(|it| Some((it["name"].to_string(), it["secret"].get("secretName")?.to_string()))),
        )
    };
    let desired = secrets(pod_template(cluster, Role::Broker, ""));
    observed.pods.iter().all(|((role, _), pod)| *role != Role::Broker || secrets(json!(**pod)) == desired)
}

/// Reads the provided Secrets. `node_names` are the names that the cluster CA must be able to sign.
pub(crate) async fn observe(
    client: &Client,
    cluster: &RunningSpec,
    observed: &ObservedCluster,
    node_names: &[String],
) -> Result<ProvidedCerts, ApplyError> {
    let api: Api<Secret> = Api::namespaced(client.clone(), &cluster.key.namespace);
    let mut others = ProvidedCerts::default();
    for name in cluster.listeners.iter().filter_map(|listener| provided_secret(&cluster.key, listener)) {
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
    for listener in &cluster.listeners {
        let Some(trusted) = listener.trusted_certificate() else { continue };
        let (name, file) = (&trusted.secret_name, &trusted.certificate);
        let secret = api.get_opt(name).await.map_err(|source| super::failed(name, source))?;
        if !secret.and_then(|secret| secret.data).is_some_and(|data| data.contains_key(file)) {
            others.missing.get_or_insert(format!("the Secret {name} has no {file} yet"));
        }
    }
    let mut listeners = cluster.listeners.iter();
    others.not_ready = listeners.find_map(|it| not_ready(observed, &cluster.key.listener(&it.name)));
    if let (Some(missing), Some(not_ready)) = (&mut others.missing, &others.not_ready) {
        *missing = format!("{missing}; {not_ready}");
    }
    if let Some(name) = &cluster.ca.secret_name {
        let secret = api.get_opt(name).await.map_err(|source| super::failed(name, source))?;
        match secret.map(|secret| import_ca(&secret, node_names)) {
            Some(Ok(ca)) => others.ca = Some(ca),
            Some(Err(error)) => others.ca_error = Some(format!("Secret {name}: {error}")),
            None => {
                others.ca_error = Some(format!("the Secret {name} in clusterCa.secretName does not exist"))
            }
        }
    }
    Ok(others)
}

fn import_ca(secret: &Secret, node_names: &[String]) -> Result<Ca, CaError> {
    let files = super::files(secret);
    let join = |names: [&str; 2]| names.map(|name| file(&files, name)).join("\n");
    Ca::import(&join([CERTIFICATE, CA_CERTIFICATE]), &join([CA_KEY, KEY]), node_names, Timestamp::now())
}

/// Describes the problem of the Certificate `name`. After a failed renewal `Issuing` is false, while `Ready` stays true until
/// the certificate expires.
fn not_ready(observed: &ObservedCluster, name: &str) -> Option<String> {
    let certificate = observed.objects.get(&(Kind::Certificate, name.to_owned()))?;
    let conditions = certificate["status"]["conditions"].as_array()?;
    ["Issuing", "Ready"].into_iter().find_map(|kind| {
        let condition = conditions.iter().find(|it| it["type"] == kind && it["status"] == "False")?;
        let message = condition["message"].as_str().unwrap_or_default();
        Some(format!("the Certificate {name} has {kind}=False: {message}"))
    })
}
