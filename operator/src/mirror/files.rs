//! Passes the credentials of mirrors to the brokers as files, so that they do not reach the metadata log.
//!
//! The files are the keys of one Secret per cluster. The brokers mount it once it exists, so other clusters need no restart. Each
//! version of a mirror's settings has its own file. The previous file stays until the brokers have checked the new one.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt};
use milena_core::config::file;
use milena_core::config::mirror::cluster::{BOOTSTRAP_SERVERS, SOURCE_CONFIG};
use milena_core::mirror::keys;
use serde_json::json;
use uuid::Uuid;

use super::apply::ApplyError;
use super::validate::{Settings, ValidatedMirror};
use crate::cluster::objects::metadata;
use crate::conditions::Health;
use crate::crd::{KafkaMirror, MirrorState};
use crate::names::{ClusterKey, MANAGER, MIRRORS_VOLUME, Role};
use crate::operator::Operator;
use crate::report::error_message;

/// Pod annotation with the version of the Secret. A kubelet refreshes Secret volumes on every change of the pod.
const VERSION_ANNOTATION: &str = "kafka.milena.dev/mirror-files";

/// The `source.config` of each mirror that has one, by the name of the mirror.
pub(super) type InUse = BTreeMap<String, String>;

/// The client properties of one mirror.
pub(super) struct ConfigFile {
    /// The name of the mirror, a dot and an id. It is public, so it is not derived from a credential.
    name: String,
    text: String,
}

/// Returns the settings to store in the cluster. If the `client` keys have a secret, they are replaced by the returned file.
pub(super) fn split(
    mirror: &str,
    desired: &ValidatedMirror,
    mut client: Settings,
) -> (Settings, Option<ConfigFile>) {
    let mut settings = desired.settings.clone();
    if !client.keys().any(|key| keys::is_secret(key)) {
        settings.extend(client);
        return (settings, None);
    }
    let servers = settings.get(BOOTSTRAP_SERVERS.name).cloned().unwrap_or_default();
    client.insert(BOOTSTRAP_SERVERS.name.to_owned(), servers);
    let name = format!("{mirror}.{}", Uuid::new_v5(&Uuid::NAMESPACE_OID, desired.version.as_bytes()));
    settings.insert(SOURCE_CONFIG.name.to_owned(), name.clone());
    let text = client.iter().map(|(key, value)| file::line(key, value)).collect();
    (settings, Some(ConfigFile { name, text }))
}

/// Returns true if the brokers need the volume. It is never removed, because that would restart them again.
pub(crate) fn has_files(operator: &Operator, key: &ClusterKey) -> bool {
    let set = operator.caches.stateful_sets.get(&key.namespace, &key.brokers());
    let volumes = set.as_ref().and_then(|set| set.spec.as_ref()?.template.spec.as_ref()?.volumes.as_ref());
    volumes.into_iter().flatten().any(|volume| volume.name == MIRRORS_VOLUME)
        || cached(operator, key).is_some()
}

/// Returns a text for the version of a mirror's settings. It changes if the Secret is lost, so that the file is written again.
/// It is empty without the Secret, so that an upgrade of the operator changes no running mirror.
pub(super) fn version_suffix(operator: &Operator, mirror: &KafkaMirror) -> String {
    let secret = cached(operator, &mirror.cluster()).filter(|_| mirror.spec.source.secret_name.is_some());
    secret.and_then(|it| it.uid()).map(|uid| format!("/{uid}")).unwrap_or_default()
}

/// Returns true if the Secret has a file whose resource is deleted or has failed over.
pub(super) fn has_orphans(operator: &Operator, key: &ClusterKey) -> bool {
    let Some(secret) = cached(operator, key) else { return false };
    secret.data.iter().flatten().any(|(file, _)| is_orphan(operator, key, file))
}

fn is_orphan(operator: &Operator, key: &ClusterKey, file: &str) -> bool {
    let mirror = operator.caches.mirrors.get(&key.namespace, owner(file));
    mirror.is_none_or(|it| it.cluster() != *key || it.state() == MirrorState::FailedOver)
}

fn owner(file: &str) -> &str {
    file.split_once('.').map_or(file, |(mirror, _)| mirror)
}

fn cached(operator: &Operator, key: &ClusterKey) -> Option<Arc<Secret>> {
    let secret = operator.caches.certificates.get(&key.namespace, &key.mirrors_secret());
    secret.filter(|it| belongs_to_brokers(key, it.labels()))
}

/// The Secret of a KafkaUser has another component.
fn belongs_to_brokers(key: &ClusterKey, labels: &BTreeMap<String, String>) -> bool {
    key.selector(Role::Broker).iter().all(|(label, value)| labels.get(label) == Some(value))
}

/// Adds the file `new`. Removes the orphans and the other files of `mirror`, unless they are `in_use`.
pub(super) async fn store(
    operator: &Operator,
    key: &ClusterKey,
    mirror: Option<&str>,
    new: Option<&ConfigFile>,
    in_use: &InUse,
) -> Result<(), ApplyError> {
    let name = key.mirrors_secret();
    let failed = |error: kube::Error| {
        ApplyError::Blocked(Health::failing(
            "SecretFailed",
            format!("update Secret {name}: {}", error_message(&error)),
        ))
    };
    let api: Api<Secret> = Api::namespaced(operator.client.clone(), &key.namespace);
    let stored = api.get_opt(&name).await.map_err(failed)?;
    if stored.as_ref().is_some_and(|it| !belongs_to_brokers(key, it.labels())) {
        if new.is_none() {
            return Ok(());
        }
        let message =
            format!("Secret {name} has another owner, but the credentials of mirrors need its name");
        return Err(ApplyError::Blocked(Health::failing("SecretFailed", message)));
    }
    let version = stored.as_ref().and_then(|it| it.resource_version());
    let before: BTreeMap<String, ByteString> = stored.and_then(|it| it.data).unwrap_or_default();
    let mut data = before.clone();
    data.retain(|file, _| {
        in_use.values().any(|it| it == file)
            || (mirror != Some(owner(file)) && !is_orphan(operator, key, file))
    });
    data.extend(new.map(|it| (it.name.clone(), ByteString(it.text.clone().into_bytes()))));
    if data == before {
        return Ok(());
    }
    let cluster = operator.caches.clusters.get(&key.namespace, &key.name);
    let uid = cluster.and_then(|it| it.uid()).unwrap_or_default();
    let mut body = json!({"apiVersion": "v1", "kind": "Secret", "data": data});
    body["metadata"] = metadata(key, &uid, Role::Broker, &name);
    if let Some(version) = version {
        body["metadata"]["resourceVersion"] = json!(version);
    }
    let (params, patch) = (PatchParams::apply(MANAGER).force(), Patch::Apply(body));
    let written = api.patch(&name, &params, &patch).await.map_err(failed)?;
    refresh_pods(operator, key, written.resource_version().unwrap_or_default()).await;
    Ok(())
}

/// Without the annotation, the files reach a pod within a minute or two.
async fn refresh_pods(operator: &Operator, key: &ClusterKey, version: String) {
    let api: Api<Pod> = Api::namespaced(operator.client.clone(), &key.namespace);
    let patch = Patch::Merge(json!({"metadata": {"annotations": {VERSION_ANNOTATION: version}}}));
    let params = PatchParams::default();
    let pods = operator.caches.pods.filter(|pod| {
        pod.metadata.namespace.as_ref() == Some(&key.namespace) && belongs_to_brokers(key, pod.labels())
    });
    for pod in pods {
        let name = pod.name_any();
        if let Err(error) = api.patch(&name, &params, &patch).await {
            tracing::warn!(cluster = %key, name, error = error_message(&error), "cannot annotate pod; its mirror files will be refreshed later");
        }
    }
}
