//! Migrates the traffic between the nodes of a running cluster from plaintext to TLS, or back. This module does no I/O.
//!
//! | stage | a node accepts | a node connects with |
//! |---|---|---|
//! | plain | plaintext | plaintext |
//! | offered | both | plaintext |
//! | spoken | both | TLS |
//! | required | TLS | TLS |
//!
//! Nodes in adjacent stages can communicate. Each stage is applied with a normal rolling restart, and the next stage starts once
//! every pod has the current one. A pod annotation records the stage.

use super::restart::pods::PodView;
use crate::cluster::observe::ObservedCluster;
use crate::cluster::validate::encryption::Encryption;

/// Returns the stage that the pods should have now. `pods` is `None` until Kubernetes has observed the newest StatefulSets.
pub(crate) fn desired_stage(
    target: Encryption,
    observed: &ObservedCluster,
    pods: Option<&[PodView]>,
) -> Encryption {
    let set_stage = |set: &std::sync::Arc<k8s_openapi::api::apps::v1::StatefulSet>| {
        let template = set.spec.as_ref()?.template.metadata.as_ref();
        Some(Encryption::from_annotations(template.and_then(|template| template.annotations.as_ref())))
    };
    let set_stages = observed.stateful_sets.values().filter_map(set_stage);
    let pod_stages = observed.pods.values().map(|pod| Encryption::from_pod(pod));
    // While a StatefulSet is being recreated, read the stage from its pods.
    let stages: Vec<_> = match observed.stateful_sets.is_empty() {
        false => set_stages.collect(),
        true => pod_stages.clone().collect(),
    };
    let distance = |stage: &Encryption| (*stage as i32 - target as i32).abs();
    // The stages differ if the operator was killed after updating only one of the two StatefulSets. Continue from the stage that
    // is closest to the target.
    let Some(current) = stages.into_iter().min_by_key(distance) else { return target };
    // A single node has no peers, so it can switch at once.
    if observed.nodes() <= 1 && observed.pods.len() <= 1 {
        return target;
    }
    let count = i32::try_from(observed.pods.len()).unwrap_or(i32::MAX);
    let all_pods_updated = !observed.stateful_sets.is_empty()
        && observed.nodes() == count
        && pod_stages.into_iter().all(|stage| stage == current);
    let is_settled = pods.is_some_and(|pods| pods.iter().all(|pod| !pod.is_outdated() && pod.ready));
    if all_pods_updated && is_settled { current.toward(target) } else { current }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::Encryption::{Offered, Plain, Required, Spoken};
    use super::*;
    use crate::cluster::plan::restart::pods::PodView;
    use crate::cluster::plan::tests::ready_pod;
    use crate::cluster::validate::encryption::{ENCRYPTION_ANNOTATION, Encryption};
    use crate::names::Role;

    /// Returns a cluster with the given stages for its pod template and its pods.
    fn observed(template: Encryption, pods: &[Encryption]) -> ObservedCluster {
        let annotations = |stage: Encryption| match stage {
            Plain => json!({}),
            stage => json!({ENCRYPTION_ANNOTATION: stage.name()}),
        };
        let set = json!({"spec": {
            "replicas": pods.len(),
            "serviceName": "s",
            "selector": {},
            "template": {"metadata": {"annotations": annotations(template)}},
        }});
        let pod = |(id, stage): (i32, &Encryption)| {
            let pod = json!({"metadata": {"name": id.to_string(), "annotations": annotations(*stage)}});
            ((Role::Broker, id), Arc::new(serde_json::from_value(pod).unwrap()))
        };
        ObservedCluster {
            stateful_sets: [(Role::Broker, Arc::new(serde_json::from_value(set).unwrap()))].into(),
            pods: (0..).zip(pods).map(pod).collect(),
            ..ObservedCluster::default()
        }
    }

    fn ready(count: i32) -> Vec<PodView> {
        let pod = |id: i32| PodView { name: id.to_string(), ..ready_pod(id) };
        (0..count).map(pod).collect()
    }

    #[test]
    fn clusters_move_by_neighbouring_stages() {
        let steps = |target: Encryption, mut stage: Encryption| {
            let mut steps = Vec::new();
            while stage != target {
                stage = desired_stage(target, &observed(stage, &[stage; 3]), Some(&ready(3)));
                steps.push(stage);
                assert!(steps.len() < 9);
            }
            steps
        };
        assert_eq!(steps(Required, Plain), [Offered, Spoken, Required]);
        assert_eq!(steps(Plain, Required), [Spoken, Offered, Plain]);
        assert_eq!(steps(Plain, Offered), [Plain]);
    }

    #[test]
    fn a_stage_lasts_until_every_pod_has_it() {
        let stage = |pods: &[Encryption], views: Option<&[PodView]>| {
            desired_stage(Required, &observed(Offered, pods), views)
        };
        assert_eq!(stage(&[Offered, Offered, Plain], Some(&ready(3))), Offered);
        assert_eq!(stage(&[Offered; 3], None), Offered, "the StatefulSet is new");
        let mut one_waits = ready(3);
        one_waits[1].ready = false;
        assert_eq!(stage(&[Offered; 3], Some(&one_waits)), Offered);
        assert_eq!(stage(&[Offered; 3], Some(&ready(3))), Spoken);
        let mut fewer = observed(Offered, &[Offered; 3]);
        fewer.pods.pop_last();
        assert_eq!(desired_stage(Required, &fewer, Some(&ready(2))), Offered, "a pod is missing");
    }

    #[test]
    fn new_clusters_and_single_nodes_skip_the_intermediate_stages() {
        assert_eq!(desired_stage(Required, &ObservedCluster::default(), Some(&[])), Required);
        assert_eq!(desired_stage(Required, &observed(Plain, &[Plain]), Some(&ready(1))), Required);
    }

    #[test]
    fn stage_is_read_from_pods_while_the_stateful_set_is_recreated() {
        let mut observed = observed(Spoken, &[Spoken; 3]);
        observed.stateful_sets.clear();
        assert_eq!(desired_stage(Required, &observed, Some(&ready(3))), Spoken);
    }
}
