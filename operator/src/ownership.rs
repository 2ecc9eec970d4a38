//! Stores which resource owns each topic and user, in ConfigMaps in the namespace of the cluster.
//!
//! A restore keeps these ConfigMaps, and a tenant cannot write them. They are deleted with the cluster only if its volumes are
//! and it has no backup. Each entry is JSON. The topic and user reconcilers have separate ConfigMaps, so each has one writer.
//!
//! Reads use the cache. A write names the resource version that was read, and is complete when the cache shows it. The next
//! reconcile therefore sees every entry that this one has acted on.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Api, Resource, ResourceExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use thiserror::Error;
use uuid::Uuid;

use crate::conditions::Health;
use crate::crd::KafkaCluster;
use crate::deletion::deletes_all_data;
use crate::names::{ClusterKey, MANAGED_BY_LABEL, MANAGER};
use crate::operator::{Operator, is_alive};
use crate::report::error_message;

/// Label with the cluster's name. The usual cluster label would trigger a reconcile of the cluster after each write.
const OWNERSHIP_LABEL: &str = "kafka.milena.dev/ownership";
/// Number of ConfigMaps per cluster and kind. Each holds 1 MiB. This number is part of the stored format.
const SHARDS: usize = 16;
const KEY_BYTES_MAX: usize = 253;
const CACHE_TIMEOUT: Duration = Duration::from_secs(10);
const CACHE_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The status codes for a request or a ConfigMap that is too large.
const TOO_LARGE: [u16; 2] = [413, 422];

/// New entries by name. `None` removes an entry.
type Changes = BTreeMap<String, Option<String>>;

#[derive(Debug, Error)]
enum WriteError {
    #[error("{}", error_message(.0))]
    Request(Box<kube::Error>),
    #[error("the watch did not deliver the change in time")]
    NotCached,
    #[error("the cluster is being deleted")]
    ClusterDeleted,
}

/// The ownership entries of one cluster for one kind of resource, during one reconcile.
pub(crate) struct OwnershipStore {
    shards: Vec<Shard>,
}

/// One ConfigMap.
struct Shard {
    cluster: ClusterKey,
    name: String,
    /// The desired owner references. `None` if the cluster is gone or is being deleted.
    owners: Option<Vec<OwnerReference>>,
    stored: Option<Arc<ConfigMap>>,
    changes: Changes,
    /// The state to report for each entry that could not be written.
    failures: BTreeMap<String, Health>,
    has_failed: bool,
}

impl OwnershipStore {
    /// Reads the entries from the cache, and corrects the owner references of the ConfigMaps. `kind` is part of their names.
    pub(crate) async fn open(operator: &Operator, key: &ClusterKey, kind: &str) -> Self {
        let cluster = operator.caches.clusters.get(&key.namespace, &key.name);
        let owners = match cluster.filter(|it| it.metadata.deletion_timestamp.is_none()) {
            Some(it) if deletes_all_data(operator, &it).await => Some(Vec::from_iter(it.owner_ref(&()))),
            Some(_) => Some(Vec::new()),
            None => None,
        };
        let mut store = Self::read(operator, key, kind);
        store.shards.iter_mut().for_each(|shard| shard.owners.clone_from(&owners));
        store.save(operator).await;
        store
    }

    /// Reads the entries from the cache, for a caller that does not change them.
    pub(crate) fn read(operator: &Operator, key: &ClusterKey, kind: &str) -> Self {
        let shard = |index: usize| {
            let name = format!("{}-{kind}-owners-{index}", key.name);
            Shard {
                cluster: key.clone(),
                owners: None,
                stored: operator.caches.config_maps.get(&key.namespace, &name),
                name,
                changes: Changes::new(),
                failures: BTreeMap::new(),
                has_failed: false,
            }
        };
        Self { shards: (0..SHARDS).map(shard).collect() }
    }

    pub(crate) fn get<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        serde_json::from_str(self.shards[shard_index(name)].get(name)?).ok()
    }

    /// Returns true if the ConfigMap for this entry exists.
    pub(crate) fn has_shard(&self, name: &str) -> bool {
        self.shards[shard_index(name)].stored.is_some()
    }

    /// Returns the keys of all entries. `get` and `set` accept a key in place of the name.
    pub(crate) fn names(&self) -> Vec<String> {
        let data = self.shards.iter().filter_map(|shard| shard.stored.as_ref()?.data.as_ref());
        data.flat_map(|data| data.keys().cloned()).collect()
    }

    /// Returns true if the status of a resource may replace a missing entry. Earlier operators recorded ownership only in the
    /// status, so this applies to resources that are not newer than any of the ConfigMaps.
    pub(crate) fn trusts_status(&self, resource: &ObjectMeta) -> bool {
        let created = |metadata: &ObjectMeta| metadata.creation_timestamp.as_ref().map(|time| time.0);
        let mut stored = self.shards.iter().filter_map(|shard| shard.stored.as_ref());
        stored.all(|stored| created(resource) <= created(&stored.metadata))
    }

    /// Sets or removes an entry at the next `save`.
    pub(crate) fn set<T: Serialize>(&mut self, name: &str, entry: Option<&T>) {
        let text = entry.map(|entry| serde_json::to_string(entry).expect("an entry has only string keys"));
        let shard = &mut self.shards[shard_index(name)];
        if shard.get(name) != text.as_ref() {
            shard.changes.insert(name.to_owned(), text);
        }
    }

    /// Writes the changed entries. The caller must check `failure` before it relies on one of them.
    pub(crate) async fn save(&mut self, operator: &Operator) {
        let writes: Vec<_> = self.shards.iter_mut().map(|shard| shard.save(operator)).collect();
        join_all(writes).await;
    }

    /// Returns the state to report if a write of this entry has failed.
    pub(crate) fn failure(&self, name: &str) -> Option<&Health> {
        self.shards[shard_index(name)].failures.get(name)
    }

    /// Returns true if any write has failed, so that the reconcile must be retried.
    pub(crate) fn has_failed(&self) -> bool {
        self.shards.iter().any(|shard| shard.has_failed)
    }
}

impl Shard {
    fn get(&self, name: &str) -> Option<&String> {
        self.stored.as_ref()?.data.as_ref()?.get(&data_key(name))
    }

    fn has_wrong_owners(&self) -> bool {
        let both = self.stored.as_ref().zip(self.owners.as_ref());
        both.is_some_and(|(stored, owners)| stored.owner_references() != owners.as_slice())
    }

    async fn save(&mut self, operator: &Operator) {
        if self.changes.is_empty() && !self.has_wrong_owners() {
            return;
        }
        let mut batches = vec![std::mem::take(&mut self.changes)];
        while let Some(changes) = batches.pop() {
            let Err(error) = self.write(operator, &changes).await else { continue };
            if changes.len() > 1 && error.is_too_large() {
                // One oversized entry must not block the others.
                batches.extend(changes.into_iter().map(|change| Changes::from([change])));
                continue;
            }
            tracing::warn!(name = self.name, %error, "cannot record ownership");
            let message = format!("cannot write ConfigMap {}/{}: {error}", self.cluster.namespace, self.name);
            let health = Health::failing("OwnershipNotRecorded", message);
            self.failures.extend(changes.into_keys().map(|name| (name, health.clone())));
            self.has_failed = true;
        }
    }

    async fn write(&mut self, operator: &Operator, changes: &Changes) -> Result<(), WriteError> {
        let api: Api<ConfigMap> = Api::namespaced(operator.client.clone(), &self.cluster.namespace);
        let data: Changes = changes.iter().map(|(name, text)| (data_key(name), text.clone())).collect();
        let before = self.stored.as_ref().and_then(|stored| stored.resource_version());
        if let Some(owner) = self.owners.iter().flatten().next().filter(|_| self.has_wrong_owners()).cloned()
        {
            let is_alive = is_alive::<KafkaCluster>(&operator.client, &self.cluster, &owner.uid).await;
            if !is_alive.map_err(|error| WriteError::Request(Box::new(error)))? {
                return Err(WriteError::ClusterDeleted);
            }
        }
        let written = if before.is_some() {
            let mut patch = json!({"metadata": {"resourceVersion": before}, "data": data});
            if self.has_wrong_owners() {
                patch["metadata"]["ownerReferences"] = json!(self.owners);
            }
            api.patch_metadata(&self.name, &PatchParams::default(), &Patch::Merge(patch)).await.map(drop)
        } else {
            api.create(&PostParams::default(), &self.config_map(data)).await.map(drop)
        };
        written.map_err(|error| WriteError::Request(Box::new(error)))?;
        let deadline = tokio::time::Instant::now() + CACHE_TIMEOUT;
        while tokio::time::Instant::now() < deadline {
            self.stored = operator.caches.config_maps.get(&self.cluster.namespace, &self.name);
            if self.stored.as_ref().is_some_and(|stored| stored.resource_version() != before) {
                return Ok(());
            }
            tokio::time::sleep(CACHE_POLL_INTERVAL).await;
        }
        Err(WriteError::NotCached)
    }

    fn config_map(&self, data: Changes) -> ConfigMap {
        let labels = [(MANAGED_BY_LABEL, MANAGER), (OWNERSHIP_LABEL, self.cluster.name.as_str())];
        let metadata = ObjectMeta {
            name: Some(self.name.clone()),
            labels: Some(labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into()),
            owner_references: self.owners.clone(),
            ..ObjectMeta::default()
        };
        let data = data.into_iter().filter_map(|(key, text)| Some((key, text?))).collect();
        ConfigMap { metadata, data: Some(data), ..ConfigMap::default() }
    }
}

impl WriteError {
    fn is_too_large(&self) -> bool {
        let Self::Request(error) = self else { return false };
        matches!(&**error, kube::Error::Api(status) if TOO_LARGE.contains(&status.code))
    }
}

/// Returns the ConfigMap of an entry. This function is part of the stored format.
fn shard_index(name: &str) -> usize {
    data_key(name).bytes().fold(0_usize, |hash, byte| (hash * 31 + usize::from(byte)) % 65_521) % SHARDS
}

/// Returns `name` if it is a valid ConfigMap key. Otherwise returns its hash, padded to a length that no topic name has.
fn data_key(name: &str) -> String {
    if name.len() <= KEY_BYTES_MAX && !name.starts_with("..") {
        return name.to_owned();
    }
    let hash = Uuid::new_v5(&Uuid::NAMESPACE_OID, name.as_bytes()).to_string();
    format!("{hash:_<KEY_BYTES_MAX$}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_location_of_an_entry_is_stable() {
        assert_eq!((shard_index("orders"), data_key("orders").as_str()), (11, "orders"));
        for name in ["..orders".to_owned(), "a".repeat(300)] {
            assert_eq!(data_key(&name).len(), KEY_BYTES_MAX);
            assert_eq!(shard_index(&data_key(&name)), shard_index(&name));
        }
    }
}
