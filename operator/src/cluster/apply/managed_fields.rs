//! Takes over the fields of a restored object.
//!
//! If a backup lacks `managedFields`, the tool that restores an object becomes the manager of all its fields. Server-side apply
//! would then never remove a port or a variable. `kubectl` migrates from client-side apply in the same way.

use kube::api::{DynamicObject, Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::json;

use crate::names::{MANAGED_BY_LABEL, MANAGER};

/// Makes the operator the manager of the fields that the object was created with, unless it has applied the object before.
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
    (creator.manager, creator.operation) = (Some(MANAGER.to_owned()), Some("Apply".to_owned()));
    let patch = json!({"metadata": {"resourceVersion": object.resource_version(), "managedFields": entries}});
    api.patch_metadata(name, &PatchParams::default(), &Patch::Merge(patch)).await.map(drop)
}
