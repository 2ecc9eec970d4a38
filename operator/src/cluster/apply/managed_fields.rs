//! Takes over the fields of a restored object.
//!
//! If a backup lacks `managedFields`, the tool that restores an object becomes the manager of all its fields. Server-side apply
//! would then never remove a port or a variable. Fields that the operator does not set stay with that tool, because an
//! administrator or a webhook may have set them, such as the annotation of an internal load balancer.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{FieldsV1, ManagedFieldsEntry};
use kube::api::{DynamicObject, Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::{Map, Value, json};

use crate::cluster::objects::Manifest;
use crate::names::{MANAGED_BY_LABEL, MANAGER};

/// Moves the manifest's annotations and the top-level fields of its spec and data from the creator of the object to the operator,
/// unless the operator has applied the object before.
pub(super) async fn take_over(api: &Api<DynamicObject>, manifest: &Manifest) -> Result<(), kube::Error> {
    let Manifest { name, body, .. } = manifest;
    let Some(object) = api.get_metadata_opt(name).await? else { return Ok(()) };
    let mut entries = object.managed_fields().to_vec();
    if entries
        .iter()
        .any(|it| it.manager.as_deref() == Some(MANAGER) && it.operation.as_deref() == Some("Apply"))
    {
        return Ok(());
    }
    // Only the creator has set the operator's labels.
    let label = format!("f:{MANAGED_BY_LABEL}");
    let creator = entries.iter_mut().find(|it| {
        it.fields_v1.as_ref().is_some_and(|it| it.0["f:metadata"]["f:labels"][&label].is_object())
    });
    let Some(creator) = creator else { return Ok(()) };
    let Some(FieldsV1(theirs)) = &mut creator.fields_v1 else { return Ok(()) };
    let mut ours = json!({});
    for parent in ["/spec", "/data", "/metadata/annotations"] {
        let path = parent.replace('/', "/f:");
        let Some(fields) = theirs.pointer_mut(&path).and_then(Value::as_object_mut) else { continue };
        let keys = body.pointer(parent).and_then(Value::as_object).into_iter().flat_map(Map::keys);
        for (key, field) in keys.filter_map(|key| fields.remove_entry(&format!("f:{key}"))) {
            path.split('/').skip(1).fold(&mut ours, |it, step| &mut it[step])[key] = field;
        }
    }
    let own = ManagedFieldsEntry {
        manager: Some(MANAGER.to_owned()),
        operation: Some("Apply".to_owned()),
        fields_v1: Some(FieldsV1(ours)),
        ..creator.clone()
    };
    entries.push(own);
    let patch = json!({"metadata": {"resourceVersion": object.resource_version(), "managedFields": entries}});
    api.patch_metadata(name, &PatchParams::default(), &Patch::Merge(patch)).await.map(drop)
}
