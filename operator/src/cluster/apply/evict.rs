//! Evicts pods during a rolling restart. Using the Eviction API makes restarts and node drains share one PodDisruptionBudget.

use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::Eviction;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{DeleteOptions, ObjectMeta, Preconditions};
use kube::api::PostParams;
use kube::core::Status;
use kube::{Api, ResourceExt};
use thiserror::Error;

use crate::cluster::observe::ObservedCluster;
use crate::cluster::plan::roll::{self, Roll};
use crate::cluster::{REQUEUE_DELAY, REQUEUE_DELAY_MIN};
use crate::names::ClusterKey;
use crate::operator::Operator;
use crate::queue::Requeue;
use crate::report::error_message;

/// Delay before retrying an eviction that the PodDisruptionBudget blocked.
const EVICTION_RETRY: Duration = Duration::from_secs(5);
/// Timeout of an eviction request. A longer wait would delay the reconcile that raises the PodDisruptionBudget.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(3);
/// The status that the API server returns when a PodDisruptionBudget blocks an eviction.
const TOO_MANY_REQUESTS: u16 = 429;
const NOT_FOUND: u16 = 404;
const CONFLICT: u16 = 409;

/// An eviction that failed for a reason other than the PodDisruptionBudget.
#[derive(Debug, Error)]
#[error("cannot evict {pod}: {}", error_message(source))]
pub(crate) struct EvictionError {
    pod: String,
    source: Box<kube::Error>,
}

/// Evicts the next pods of the rolling restart. If `must_wait` is true, no pod is evicted, because a StatefulSet has just
/// changed or a new pod could not start.
pub(crate) async fn continue_roll(
    operator: &Operator,
    key: &ClusterKey,
    observed: &ObservedCluster,
    roll: Roll,
    must_wait: bool,
) -> Result<(Roll, Requeue), EvictionError> {
    if must_wait || observed.stateful_sets.is_empty() {
        return Ok((roll::applying(), Requeue::Never));
    }
    let Roll::Stop { pods } = &roll else { return Ok((roll, Requeue::Never)) };
    if !observed.allows_eviction(key, pods) {
        let message = format!("the disruption budget does not yet allow evicting {}", pods.join(", "));
        return Ok((roll::rolling(message), Requeue::After(REQUEUE_DELAY_MIN)));
    }
    let api: Api<Pod> = Api::namespaced(operator.client.clone(), &key.namespace);
    for pod in pods {
        let (params, body) = (PostParams::default(), eviction(observed, pod));
        let evicted = api.create_subresource::<_, Status>("eviction", pod, &params, &body);
        let evicted = tokio::time::timeout(EVICTION_TIMEOUT, evicted).await;
        let Ok(evicted) = evicted else { return Ok((blocked_by_budget(pod), Requeue::After(REQUEUE_DELAY))) };
        match evicted {
            Ok(_) => tracing::info!(cluster = %key, pod, "evicted pod to apply the changed spec"),
            Err(kube::Error::Api(status)) if status.code == TOO_MANY_REQUESTS => {
                return Ok((blocked_by_budget(pod), Requeue::After(EVICTION_RETRY)));
            }
            // The pod is already gone. A new pod with the same name may have replaced it.
            Err(kube::Error::Api(status)) if [NOT_FOUND, CONFLICT].contains(&status.code) => {}
            Err(source) => {
                return Err(EvictionError { pod: pod.clone(), source: Box::new(source) });
            }
        }
    }
    Ok((roll, Requeue::Never))
}

/// Builds an eviction for the observed pod `name`. The UID precondition prevents evicting a pod that has replaced it.
fn eviction(observed: &ObservedCluster, name: &str) -> Eviction {
    let pod = observed.pods.values().find(|pod| pod.name_any() == name);
    let preconditions = Preconditions { uid: pod.and_then(|pod| pod.uid()), ..Preconditions::default() };
    Eviction {
        metadata: ObjectMeta { name: Some(name.to_owned()), ..ObjectMeta::default() },
        delete_options: Some(DeleteOptions {
            preconditions: Some(preconditions),
            ..DeleteOptions::default()
        }),
    }
}

fn blocked_by_budget(pod: &str) -> Roll {
    roll::rolling(format!("the disruption budget does not yet allow evicting {pod}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::names::Role;

    #[test]
    fn eviction_targets_the_observed_pod_by_uid() {
        let pod = |id: i32| {
            let name = format!("demo-broker-{id}");
            let pod = json!({"metadata": {"name": name, "uid": format!("uid-{id}")}});
            ((Role::Broker, id), serde_json::from_value::<Pod>(pod).unwrap().into())
        };
        let observed = ObservedCluster { pods: [pod(0), pod(1)].into(), ..ObservedCluster::default() };
        let body = serde_json::to_value(eviction(&observed, "demo-broker-1")).unwrap();
        assert_eq!(body["metadata"], json!({"name": "demo-broker-1"}));
        assert_eq!(body["deleteOptions"]["preconditions"], json!({"uid": "uid-1"}));
    }
}
