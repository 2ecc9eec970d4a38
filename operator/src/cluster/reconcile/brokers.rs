//! Sets `spec.brokers` if it is missing, because an autoscaler cannot read the scale of such a resource.
//!
//! A default in the CRD would also apply when the field is removed from a manifest, and would then shrink the cluster.

use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::json;

use crate::cluster::observe::ObservedCluster;
use crate::cluster::observe::records::{AppliedSpec, SPEC_ANNOTATION};
use crate::crd::KafkaCluster;
use crate::names::MANAGER;
use crate::operator::Operator;
use crate::queue::Requeue;

/// The brokers of a new cluster.
const BROKERS_DEFAULT: i32 = 3;

/// Writes the last applied number, or else the number of brokers that have volumes. The change starts the next reconcile.
pub(super) async fn restore(
    operator: &Operator,
    cluster: &KafkaCluster,
    observed: &ObservedCluster,
) -> Result<Requeue, kube::Error> {
    let key = cluster.key();
    let (applied, current) =
        (observed.record::<AppliedSpec>(&key, SPEC_ANNOTATION), observed.present(&key, None));
    let existing = [current.pods, current.volumes].into_iter().find(|count| *count > 0);
    let brokers = applied.and_then(|it| it.spec.brokers).or(existing).unwrap_or(BROKERS_DEFAULT);
    // With the resource version, the patch cannot overwrite a number that was set in the meantime.
    let patch =
        json!({"metadata": {"resourceVersion": cluster.resource_version()}, "spec": {"replicas": brokers}});
    let params = PatchParams { field_manager: Some(MANAGER.to_owned()), ..PatchParams::default() };
    let api: Api<KafkaCluster> = Api::namespaced(operator.client.clone(), &key.namespace);
    api.patch_scale(&key.name, &params, &Patch::Merge(patch)).await?;
    Ok(Requeue::Never)
}
