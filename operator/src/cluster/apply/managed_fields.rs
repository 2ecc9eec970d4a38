//! Takes over the fields of a restored object.
//!
//! If a backup lacks `managedFields`, the tool that restores an object becomes the manager of all its fields. Server-side apply
//! would then never remove a port or a variable. The other fields stay with that tool, because an administrator or a webhook
//! may have set them, such as the annotation of an internal load balancer.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{FieldsV1, ManagedFieldsEntry};
use kube::api::{DynamicObject, Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::{Map, json};

use crate::names::{MANAGED_BY_LABEL, MANAGER};

/// The fields of a `spec` from which the operator must be able to remove items.
const FIELDS: [&str; 2] = ["f:ports", "f:template"];

/// Moves [`FIELDS`] from the creator of the object to the operator, unless it has applied the object before.
pub(super) async fn take_over(api: &Api<DynamicObject>, name: &str) -> Result<(), kube::Error> {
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
    let Some(spec) = creator.fields_v1.as_mut().and_then(|it| it.0.get_mut("f:spec")?.as_object_mut()) else {
        return Ok(());
    };
    let fields: Map<_, _> = FIELDS.into_iter().filter_map(|name| spec.remove_entry(name)).collect();
    if fields.is_empty() {
        return Ok(());
    }
    let own = ManagedFieldsEntry {
        manager: Some(MANAGER.to_owned()),
        operation: Some("Apply".to_owned()),
        fields_v1: Some(FieldsV1(json!({"f:spec": fields}))),
        ..creator.clone()
    };
    entries.push(own);
    let patch = json!({"metadata": {"resourceVersion": object.resource_version(), "managedFields": entries}});
    api.patch_metadata(name, &PatchParams::default(), &Patch::Merge(patch)).await.map(drop)
}
