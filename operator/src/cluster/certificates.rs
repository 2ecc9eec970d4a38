//! Manages the certificates of a cluster: the Secrets that `plan` computes, and externally provided certificates.
//!
//! A generated key cannot be recreated. The Secrets are therefore read from the API server before any write, and each write is
//! conditional on the resource version that was read. A Secret that the cluster does not own is never modified.

mod metadata;
pub(crate) mod plan;
pub(crate) mod provided;
pub(crate) mod reconcile;
mod reports;
mod trust_store;

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Pod, Secret};
use k8s_openapi::jiff::Timestamp;
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Api, Client, ResourceExt};
use metadata::Owner;
use plan::{CA_CERTIFICATE, CERTIFICATE, CertificatePlan, DesiredCerts, Files, Secrets};
use serde_json::{Value, json};

use super::objects::{Kind, hash_of};
use super::observe::ObservedCluster;
use super::template::security::VOLUME;
use super::writes::ApplyError;
use crate::names::{ClusterKey, MANAGER};
use crate::operator::Operator;
use crate::report::error_message;

/// Pod annotation with a hash of the certificates that the pod should have.
const CERTIFICATES_HASH_ANNOTATION: &str = "kafka.milena.dev/certificates";

/// Creates or updates the certificate Secrets of a cluster.
async fn ensure_secrets(
    operator: &Operator,
    desired: &DesiredCerts<'_>,
    owner: &Owner<'_>,
    observed: &ObservedCluster,
) -> Result<CertificatePlan, ApplyError> {
    let now = Timestamp::now();
    let name = desired.key.ca_secret();
    let unusable = |source| ApplyError::AuthorityUnusable { name: name.clone(), source };
    let cached = cached(operator, desired);
    let mut certificate_plan = plan::plan(desired, &cached, None, now).map_err(unusable)?;
    let mut reports = None;
    if certificate_plan.waits_for.is_some() {
        let pods = observed.pods.values().map(|pod| &**pod).filter(|pod| has_certificates(pod));
        reports = Some(reports::fetch(pods, &desired.provided_listeners).await);
        certificate_plan = plan::plan(desired, &cached, reports.as_ref(), now).map_err(unusable)?;
    }
    if certificate_plan.secrets.iter().all(|(name, files)| cached.get(name) == Some(files)) {
        refresh_pods(&operator.client, desired.key, observed, &cached).await;
        if let Some(trusted) = cached.get(&desired.key.trust_secret()).and_then(|it| it.get(CA_CERTIFICATE)) {
            trust_store::ensure(operator, owner, trusted).await?;
        }
        return Ok(certificate_plan);
    }
    let api: Api<Secret> = Api::namespaced(operator.client.clone(), &desired.key.namespace);
    let present = read(&api, owner, certificate_plan.secrets.keys()).await?;
    let contents = present.iter().map(|(name, secret)| (name.clone(), files(secret))).collect();
    let certificate_plan = plan::plan(desired, &contents, reports.as_ref(), now).map_err(unusable)?;
    // Write the CA Secret first, because a certificate is useless without the CA that signed it.
    let mut order: Vec<_> = certificate_plan.secrets.iter().collect();
    order.sort_by_key(|(secret, _)| **secret != name);
    for (name, desired_files) in order.into_iter().filter(|(name, files)| contents.get(*name) != Some(files))
    {
        let data =
            desired_files.iter().map(|(name, text)| (name.clone(), ByteString(text.clone().into_bytes())));
        write(&api, owner, name, data.collect(), present.get(name)).await?;
    }
    Ok(certificate_plan)
}

fn cached(operator: &Operator, desired: &DesiredCerts<'_>) -> Secrets {
    let key = desired.key;
    let names = desired.pools.keys().map(|role| key.pods(*role));
    let names = names.chain([key.ca_secret(), key.trust_secret()]);
    let secret = |name: String| {
        let secret = operator.caches.certificates.get(&key.namespace, &name)?;
        Some((name, files(&secret)))
    };
    names.filter_map(secret).collect()
}

/// Returns the contents of a Secret as text files.
pub(crate) fn files(secret: &Secret) -> Files {
    let data = secret.data.iter().flatten();
    data.map(|(name, contents)| (name.clone(), String::from_utf8_lossy(&contents.0).into_owned())).collect()
}

/// Reads the existing Secrets from the API server. Fails if the cluster does not own one of them.
async fn read(
    api: &Api<Secret>,
    owner: &Owner<'_>,
    names: impl Iterator<Item = &String>,
) -> Result<BTreeMap<String, Secret>, ApplyError> {
    let mut present = BTreeMap::new();
    for name in names {
        let Some(secret) = api.get_opt(name).await.map_err(|source| failed(name, source))? else { continue };
        owner.check(&secret)?;
        present.insert(name.clone(), secret);
    }
    Ok(present)
}

fn failed(name: &str, source: kube::Error) -> ApplyError {
    ApplyError::ApplyFailed { kind: Kind::Secret, name: name.to_owned(), source: Box::new(source) }
}

async fn write(
    api: &Api<Secret>,
    owner: &Owner<'_>,
    name: &str,
    files: BTreeMap<String, ByteString>,
    present: Option<&Secret>,
) -> Result<(), ApplyError> {
    let written = match present {
        Some(present) => {
            let gone = present.data.iter().flatten().filter(|(name, _)| !files.contains_key(*name));
            let mut contents = json!(files);
            gone.for_each(|(name, _)| contents[name] = Value::Null);
            let version = json!({"resourceVersion": present.resource_version()});
            let patch = json!({"metadata": version, "data": contents});
            api.patch(name, &PatchParams::default(), &Patch::Merge(&patch)).await
        }
        None => {
            let kind = if files.contains_key(CERTIFICATE) { "kubernetes.io/tls" } else { "Opaque" };
            let secret = Secret { type_: Some(kind.to_owned()), data: Some(files), ..owner.new_secret(name) };
            let params = PostParams { field_manager: Some(MANAGER.to_owned()), ..PostParams::default() };
            let mut with_templates = secret.clone();
            owner.set_templates(&mut with_templates);
            // An admission policy can require the templates, but an invalid one must not prevent the creation. The next
            // update of the metadata reports it.
            match api.create(&params, &with_templates).await {
                Err(kube::Error::Api(status)) if status.code != 409 && with_templates != secret => {
                    api.create(&params, &secret).await
                }
                created => created,
            }
        }
    };
    written.map_err(|source| failed(name, source))?;
    tracing::info!(cluster = %owner.key, name, "wrote certificates");
    Ok(())
}

fn has_certificates(pod: &Pod) -> bool {
    let volumes = pod.spec.as_ref().and_then(|spec| spec.volumes.as_ref());
    volumes.into_iter().flatten().any(|volume| volume.name == VOLUME)
}

/// Annotates the pods so that kubelets refresh changed certificates immediately. A kubelet refreshes Secret volumes on every pod
/// change, and otherwise within a minute or two.
async fn refresh_pods(client: &Client, key: &ClusterKey, observed: &ObservedCluster, secrets: &Secrets) {
    let api: Api<Pod> = Api::namespaced(client.clone(), &key.namespace);
    for ((role, _), pod) in observed.pods.iter().filter(|(_, pod)| has_certificates(pod)) {
        let Some(files) = secrets.get(&key.pods(*role)) else { continue };
        let hash =
            [CERTIFICATE, CA_CERTIFICATE].map(|name| files.get(name).map(String::as_str).unwrap_or_default());
        let hash = hash_of(&hash.concat());
        if pod.annotations().get(CERTIFICATES_HASH_ANNOTATION) == Some(&hash) {
            continue;
        }
        let patch =
            json!({"metadata": {"uid": pod.uid(), "annotations": {CERTIFICATES_HASH_ANNOTATION: hash}}});
        let name = pod.name_any();
        if let Err(error) = api.patch(&name, &PatchParams::default(), &Patch::Merge(&patch)).await {
            tracing::warn!(cluster = %key, name, error = error_message(&error), "cannot annotate pod; its certificates will be refreshed later");
        }
    }
}
