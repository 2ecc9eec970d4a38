//! The certificates of a cluster: the Secrets that `plan` decides on, and what clients and nodes get from elsewhere.
//!
//! What was made cannot be made a second time: before anything is written, the Secrets are read from the API server, and each write
//! holds for the version that was read. A Secret that is not the cluster's own is never touched.

pub(crate) mod names;
pub(crate) mod plan;
pub(crate) mod provided;
pub(crate) mod reconcile;
mod reports;

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Pod, Secret};
use k8s_openapi::jiff::Timestamp;
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};

use super::apply::{self, ApplyError};
use super::observe::ObservedCluster;
use super::resources::{self, Kind, hash_of};
use crate::names::{ClusterKey, MANAGER, Role};
use crate::operator::Operator;
use crate::report::told;
use plan::{AUTHORITY, CERTIFICATE, Files, Planned, Secrets, Wanted};

/// On a pod: the certificates that it has been shown.
const SHOWN_ANNOTATION: &str = "kafka.milena.dev/certificates";
/// The volume of a pod with the certificate of its role.
pub(crate) const VOLUME: &str = "certificates";

/// Has the Secrets of a cluster with the UID `uid` be what they shall be.
pub(super) async fn tend(
    operator: &Operator,
    wanted: &Wanted<'_>,
    (uid, observed): (&str, &ObservedCluster),
) -> Result<Planned, ApplyError> {
    let now = Timestamp::now();
    let name = wanted.key.authority_secret();
    let unusable = |source| ApplyError::AuthorityUnusable { name: name.clone(), source };
    let cached = cached(operator, wanted);
    let mut planned = plan::plan(wanted, &cached, None, now).map_err(unusable)?;
    let mut reports = None;
    if planned.waits_for.is_some() {
        let pods = observed.pods.values().map(|pod| &**pod).filter(|pod| has_certificates(pod));
        reports = Some(reports::ask(pods, &wanted.other_listeners).await);
        planned = plan::plan(wanted, &cached, reports.as_ref(), now).map_err(unusable)?;
    }
    if planned.secrets.iter().all(|(name, files)| cached.get(name) == Some(files)) {
        show(&operator.client, wanted.key, observed, &cached).await;
        return Ok(planned);
    }
    let api: Api<Secret> = Api::namespaced(operator.client.clone(), &wanted.key.namespace);
    let present = read(&api, (wanted.key, uid), planned.secrets.keys()).await?;
    let contents = present.iter().map(|(name, secret)| (name.clone(), files(secret))).collect();
    let planned = plan::plan(wanted, &contents, reports.as_ref(), now).map_err(unusable)?;
    // A certificate is worth nothing without the authority that signed it.
    let mut order: Vec<_> = planned.secrets.iter().collect();
    order.sort_by_key(|(secret, _)| **secret != name);
    for (name, wanted_files) in order.into_iter().filter(|(name, files)| contents.get(*name) != Some(files)) {
        write(&api, (wanted.key, uid), (name, wanted_files), present.get(name)).await?;
    }
    Ok(planned)
}

fn cached(operator: &Operator, wanted: &Wanted<'_>) -> Secrets {
    let key = wanted.key;
    let names = wanted.pools.keys().map(|role| key.pods(*role));
    let names = names.chain([key.authority_secret(), key.trust_secret()]);
    let secret = |name: String| {
        let secret = operator.caches.certificates.get(&key.namespace, &name)?;
        Some((name, files(&secret)))
    };
    names.filter_map(secret).collect()
}

/// The contents of a Secret.
pub(crate) fn files(secret: &Secret) -> Files {
    let data = secret.data.iter().flatten();
    data.map(|(name, contents)| (name.clone(), String::from_utf8_lossy(&contents.0).into_owned())).collect()
}

/// Reads the Secrets that there are, and stops before one that is somebody else's.
async fn read(
    api: &Api<Secret>,
    (key, uid): (&ClusterKey, &str),
    names: impl Iterator<Item = &String>,
) -> Result<BTreeMap<String, Secret>, ApplyError> {
    let mut present = BTreeMap::new();
    for name in names {
        let Some(secret) = api.get_opt(name).await.map_err(|source| failed(name, source))? else { continue };
        apply::check_secret((key, uid), name, secret.owner_references())?;
        present.insert(name.clone(), secret);
    }
    Ok(present)
}

fn failed(name: &str, source: kube::Error) -> ApplyError {
    ApplyError::ApplyFailed { kind: Kind::Secret, name: name.to_owned(), source: Box::new(source) }
}

async fn write(
    api: &Api<Secret>,
    (key, uid): (&ClusterKey, &str),
    (name, files): (&String, &Files),
    present: Option<&Secret>,
) -> Result<(), ApplyError> {
    let data = |files: &Files| -> BTreeMap<String, ByteString> {
        files
            .iter()
            .map(|(name, contents)| (name.clone(), ByteString(contents.clone().into_bytes())))
            .collect()
    };
    let written = match present {
        Some(present) => {
            let gone = present.data.iter().flatten().filter(|(name, _)| !files.contains_key(*name));
            let mut contents = json!(data(files));
            gone.for_each(|(name, _)| contents[name] = Value::Null);
            let version = json!({"resourceVersion": present.resource_version()});
            let patch = json!({"metadata": version, "data": contents});
            api.patch(name, &PatchParams::default(), &Patch::Merge(&patch)).await
        }
        None => {
            let role = if *name == key.pods(Role::Controller) { Role::Controller } else { Role::Broker };
            let kind = if files.contains_key(CERTIFICATE) { "kubernetes.io/tls" } else { "Opaque" };
            let metadata = resources::metadata((key, uid), role, name);
            let secret = json!({"metadata": metadata, "type": kind, "data": data(files)});
            let secret = serde_json::from_value(secret).unwrap_or_default();
            let params = PostParams { field_manager: Some(MANAGER.to_owned()), ..PostParams::default() };
            api.create(&params, &secret).await
        }
    };
    written.map_err(|source| failed(name, source))?;
    tracing::info!(cluster = %key, name, "wrote certificates");
    Ok(())
}

fn has_certificates(pod: &Pod) -> bool {
    let volumes = pod.spec.as_ref().and_then(|spec| spec.volumes.as_ref());
    volumes.into_iter().flatten().any(|volume| volume.name == VOLUME)
}

/// Has the kubelets look at changed certificates at once: they do with every change of a pod, else within a minute or two.
async fn show(client: &Client, key: &ClusterKey, observed: &ObservedCluster, secrets: &Secrets) {
    let api: Api<Pod> = Api::namespaced(client.clone(), &key.namespace);
    for ((role, _), pod) in observed.pods.iter().filter(|(_, pod)| has_certificates(pod)) {
        let Some(files) = secrets.get(&key.pods(*role)) else { continue };
        let shown =
            [CERTIFICATE, AUTHORITY].map(|name| files.get(name).map(String::as_str).unwrap_or_default());
        let shown = hash_of(&shown.concat());
        if pod.annotations().get(SHOWN_ANNOTATION) == Some(&shown) {
            continue;
        }
        let patch = json!({"metadata": {"uid": pod.uid(), "annotations": {SHOWN_ANNOTATION: shown}}});
        let name = pod.name_any();
        if let Err(error) = api.patch(&name, &PatchParams::default(), &Patch::Merge(&patch)).await {
            tracing::warn!(cluster = %key, name, error = told(&error), "its certificates come later");
        }
    }
}
