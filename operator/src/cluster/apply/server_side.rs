//! Server-side apply of manifests. A manifest is applied only if it differs from the cached object.

use std::collections::HashMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::Api;
use kube::api::{DynamicObject, Patch, PatchParams, ValidationDirective};
use milena_sync::Mutex;
use serde_json::{Map, Value};

use super::managed_fields;
use crate::cluster::objects::{Kind, Manifest};
use crate::cluster::observe::ObservedCluster;
use crate::cluster::writes::{ApplyError, check_owners};
use crate::crd::KafkaCluster;
use crate::names::{ClusterKey, MANAGER};
use crate::operator::{Operator, is_alive};

const CONFLICT: u16 = 409;

/// Prevents repeated applies of a manifest that only seems to differ from the cached object. There are two such cases. The API
/// server may store a value in a normalised form (a CPU value of `0.5` becomes `500m`), or the last write may not have reached
/// the cache yet. Each map covers one case, and has at most one entry per object.
#[derive(Debug, Default)]
pub(crate) struct ApplyTracker {
    forms: Mutex<HashMap<ObjectKey, NormalisedForm>>,
    /// The resource version and manifest of the last write. Kept until the cache has that version.
    written: Mutex<HashMap<ObjectKey, (u64, Value)>>,
}

/// Kind, namespace and name.
type ObjectKey = (Kind, String, String);
/// A manifest, and the same fields as the API server stored them.
type NormalisedForm = (Value, Value);

impl ApplyTracker {
    fn matches(&self, key: &ClusterKey, manifest: &Manifest, cached: &Value) -> bool {
        let forms = self.forms.lock();
        let entry = forms.get(&(manifest.kind, key.namespace.clone(), manifest.name.clone()));
        entry.is_some_and(|(body, stored)| *body == manifest.body && project(cached, body) == *stored)
    }

    fn record_normalised_form(&self, key: &ClusterKey, manifest: &Manifest, stored: &Value) {
        let entry = (manifest.kind, key.namespace.clone(), manifest.name.clone());
        let mut forms = self.forms.lock();
        if covers(stored, &manifest.body) {
            forms.remove(&entry);
        } else {
            forms.insert(entry, (manifest.body.clone(), project(stored, &manifest.body)));
        }
    }

    /// Removes the entries of a deleted cluster: all entries whose object name starts with the cluster's name. Another cluster
    /// whose name has the same prefix loses its entries too, but a later apply records them again.
    pub(crate) fn remove_cluster(&self, key: &ClusterKey) {
        let others =
            |(_, namespace, name): &ObjectKey| *namespace != key.namespace || !name.starts_with(&key.name);
        self.forms.lock().retain(|object_key, _| others(object_key));
        self.written.lock().retain(|object_key, _| others(object_key));
    }

    /// Records a write that the cache may not have yet.
    fn record_write(&self, key: &ClusterKey, manifest: &Manifest, stored: &Value) {
        let object_key = (manifest.kind, key.namespace.clone(), manifest.name.clone());
        let mut written = self.written.lock();
        written.extend(version(stored).map(|version| (object_key, (version, manifest.body.clone()))));
    }

    /// Returns whether the last write equals `manifest`, or `None` if no write is waiting to reach the cache.
    fn matches_pending_write(
        &self,
        key: &ClusterKey,
        manifest: &Manifest,
        cached: Option<&Value>,
    ) -> Option<bool> {
        let object_key = (manifest.kind, key.namespace.clone(), manifest.name.clone());
        let mut written = self.written.lock();
        let (newest, body) = written.get(&object_key)?;
        if cached.and_then(version).is_some_and(|cached| cached < *newest) {
            return Some(*body == manifest.body);
        }
        written.remove(&object_key);
        None
    }

    fn state(&self, key: &ClusterKey, manifest: &Manifest, cached: Option<&Value>) -> ApplyState {
        let is_up_to_date = |cached| covers(cached, &manifest.body) || self.matches(key, manifest, cached);
        match self.matches_pending_write(key, manifest, cached) {
            Some(true) => ApplyState::Written,
            None if cached.is_some_and(is_up_to_date) => ApplyState::Cached,
            _ => ApplyState::Missing,
        }
    }
}

/// Whether a manifest has been applied and has reached the cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ApplyState {
    /// The manifest still has to be applied.
    Missing,
    /// The manifest was applied but is not in the cache yet. Other cached objects may be equally stale.
    Written,
    Cached,
}

/// Applies `manifest` unless the object already matches it. Returns true if this call changed the object, or if an earlier
/// change has not reached the cache yet.
pub(crate) async fn apply(
    operator: &Operator,
    key: &ClusterKey,
    observed: &ObservedCluster,
    manifest: &Manifest,
) -> Result<bool, ApplyError> {
    let (client, tracker) = (&operator.client, &operator.apply_tracker);
    let cached = observed.objects.get(&(manifest.kind, manifest.name.clone()));
    match tracker.state(key, manifest, cached) {
        ApplyState::Cached => return Ok(false),
        ApplyState::Written => return Ok(true),
        ApplyState::Missing => {}
    }
    let api: Api<DynamicObject> =
        Api::namespaced_with(client.clone(), &key.namespace, &manifest.kind.resource());
    let failed = |source| ApplyError::failed(manifest.kind, &manifest.name, source);
    match cached {
        Some(cached) => check_owner(manifest, cached)?,
        // An object without the operator's label is not in the cache, so query the API server. Applying the manifest without this
        // check could take an existing object from its owner.
        None => {
            if let Some(found) = api.get_opt(&manifest.name).await.map_err(failed)? {
                let found = serde_json::to_value(found).unwrap_or_default();
                check_owner(manifest, &found)?;
                // The manifest was planned without this StatefulSet. Its watch event triggers the next reconcile.
                if manifest.kind == Kind::StatefulSet
                    && covers(&found["metadata"]["labels"], &manifest.body["metadata"]["labels"])
                {
                    return Ok(true);
                }
            }
        }
    }
    let uid = manifest.body["metadata"]["ownerReferences"][0]["uid"].as_str().unwrap_or_default();
    let is_orphan = cached.is_some_and(|cached| cached["metadata"]["ownerReferences"][0].is_null());
    if is_orphan && !is_alive::<KafkaCluster>(client, key, uid).await.map_err(failed)? {
        return Ok(true);
    }
    if is_orphan {
        managed_fields::take_over(&api, manifest).await.map_err(failed)?;
    }
    let mut params = PatchParams::apply(MANAGER).force();
    params.field_validation = Some(ValidationDirective::Strict);
    let mut body = manifest.body.clone();
    // The number of replicas is derived from the cached StatefulSet. With a stale cache, the write could remove brokers, or
    // create a deleted StatefulSet again.
    if let Some(cached) = cached.filter(|_| manifest.kind == Kind::StatefulSet) {
        body["metadata"]["resourceVersion"] = cached["metadata"]["resourceVersion"].clone();
        body["metadata"]["uid"] = cached["metadata"]["uid"].clone();
    }
    let stored = match api.patch(&manifest.name, &params, &Patch::Apply(&body)).await {
        // The newer version triggers the next reconcile.
        Err(kube::Error::Api(status)) if status.code == CONFLICT && manifest.kind == Kind::StatefulSet => {
            return Ok(true);
        }
        stored => stored.map_err(failed)?,
    };
    tracing::info!(cluster = %key, kind = ?manifest.kind, name = manifest.name, "applied");
    let stored = serde_json::to_value(stored).unwrap_or_default();
    tracker.record_normalised_form(key, manifest, &stored);
    tracker.record_write(key, manifest, &stored);
    // A write that changes nothing keeps the resource version.
    Ok(cached
        .is_none_or(|cached| cached["metadata"]["resourceVersion"] != stored["metadata"]["resourceVersion"]))
}

/// Checks that the object is owned by this cluster, or has no owner and carries the operator's labels.
fn check_owner(manifest: &Manifest, found: &Value) -> Result<(), ApplyError> {
    let owners: Vec<OwnerReference> =
        serde_json::from_value(found["metadata"]["ownerReferences"].clone()).unwrap_or_default();
    let ours = &manifest.body["metadata"]["ownerReferences"][0];
    let field = |name: &str| ours[name].as_str().unwrap_or_default();
    let is_labelled = covers(&found["metadata"]["labels"], &manifest.body["metadata"]["labels"]);
    check_owners(manifest.kind, &manifest.name, field("name"), field("uid"), &owners, is_labelled)
}

/// Returns the resource version as a number, so that versions can be compared. Since 1.35, Kubernetes guarantees that a later
/// version is a larger number. Older releases behave the same in practice.
fn version(object: &Value) -> Option<u64> {
    object["metadata"]["resourceVersion"].as_str()?.parse().ok()
}

/// Returns true if `stored` has every field of `desired` with the same value. `stored` may have additional fields.
fn covers(stored: &Value, desired: &Value) -> bool {
    match (stored, desired) {
        (Value::Object(stored), Value::Object(desired)) => {
            desired.iter().all(|(field, value)| stored.get(field).is_some_and(|stored| covers(stored, value)))
        }
        (Value::Array(stored), Value::Array(desired)) => {
            stored.len() == desired.len()
                && stored.iter().zip(desired).all(|(stored, desired)| covers(stored, desired))
        }
        (stored, desired) => stored == desired,
    }
}

/// Returns the fields of `stored` that also appear in `desired`.
fn project(stored: &Value, desired: &Value) -> Value {
    match (stored, desired) {
        (Value::Object(stored), Value::Object(desired)) => {
            let part = |(field, value)| {
                let stored: &Value = stored.get(field)?;
                Some((String::clone(field), project(stored, value)))
            };
            Value::Object(desired.iter().filter_map(part).collect::<Map<_, _>>())
        }
        (Value::Array(stored), Value::Array(desired)) if stored.len() == desired.len() => Value::Array(
            stored.iter().zip(desired).map(|(stored, desired)| project(stored, desired)).collect(),
        ),
        (stored, _) => stored.clone(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn manifest(body: Value) -> Manifest {
        Manifest { kind: Kind::Service, name: "a".to_owned(), body }
    }

    #[test]
    fn defaults_that_the_server_adds_are_no_difference() {
        let desired = json!({"spec": {"ports": [{"port": 1}], "type": "ClusterIP"}});
        assert!(covers(
            &json!({"spec": {"ports": [{"port": 1, "protocol": "TCP"}], "type": "ClusterIP", "x": 1}}),
            &desired
        ));
        assert!(!covers(&json!({"spec": {"ports": [{"port": 2}], "type": "ClusterIP"}}), &desired));
        assert!(!covers(
            &json!({"spec": {"ports": [{"port": 1}, {"port": 2}], "type": "ClusterIP"}}),
            &desired
        ));
        assert!(!covers(&json!({"spec": {"type": "ClusterIP"}}), &desired));
    }

    #[test]
    fn normalised_values_match_and_drift_is_still_detected() {
        let key = ClusterKey::new("ns", "c");
        let desired = manifest(json!({"cpu": "0.5", "name": "x"}));
        let tracker = ApplyTracker::default();
        let stored = json!({"cpu": "500m", "name": "x", "extra": true});
        assert!(!tracker.matches(&key, &desired, &stored));
        tracker.record_normalised_form(&key, &desired, &stored);
        assert!(tracker.matches(&key, &desired, &json!({"cpu": "500m", "name": "x", "extra": false})));
        assert!(!tracker.matches(&key, &desired, &json!({"cpu": "900m", "name": "x"})));
        assert!(!tracker.matches(&key, &manifest(json!({"cpu": "0.7"})), &stored));
    }

    #[test]
    fn write_is_pending_until_the_cache_has_it() {
        let key = ClusterKey::new("ns", "c");
        let object =
            |version: &str, port: i32| json!({"metadata": {"resourceVersion": version}, "port": port});
        let (before, after) = (object("7", 1), object("9", 2));
        let desired = manifest(json!({"port": 2}));
        let tracker = ApplyTracker::default();
        assert_eq!(tracker.state(&key, &desired, Some(&before)), ApplyState::Missing);
        tracker.record_write(&key, &desired, &after);
        assert_eq!(tracker.state(&key, &desired, Some(&before)), ApplyState::Written);
        let other = manifest(json!({"port": 1}));
        assert_eq!(
            tracker.state(&key, &other, Some(&before)),
            ApplyState::Missing,
            "the last write set port 2"
        );
        assert_eq!(tracker.state(&key, &desired, Some(&after)), ApplyState::Cached);
        assert_eq!(
            tracker.state(&key, &desired, None),
            ApplyState::Missing,
            "the object was deleted after the write"
        );
    }

    #[test]
    fn only_own_or_unowned_labelled_objects_are_accepted() {
        let owner = |kind, name, uid| json!([{"apiVersion": "v1", "kind": kind, "name": name, "uid": uid, "controller": true}]);
        let desired = manifest(
            json!({"metadata": {"labels": {"a": "b"}, "ownerReferences": owner("KafkaCluster", "c", "1")}}),
        );
        let check = |owners: Value, labels: Value| {
            let found = json!({"metadata": {"labels": labels, "ownerReferences": owners}});
            check_owner(&desired, &found).map_err(|error| error.reason())
        };
        assert_eq!(check(owner("KafkaCluster", "c", "1"), json!({})), Ok(()));
        assert_eq!(check(owner("KafkaCluster", "c", "2"), json!({})), Err("EarlierCluster"));
        assert_eq!(check(owner("Deployment", "c", "3"), json!({})), Err("ObjectConflict"));
        assert_eq!(check(json!([]), json!({"a": "b"})), Ok(()));
        assert_eq!(check(json!([]), json!({"a": "x"})), Err("ObjectConflict"));
    }
}
