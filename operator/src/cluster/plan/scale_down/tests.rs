//! Table tests: the cluster view determines the next step of a scale-down.

use serde_json::json;

use super::*;
use crate::cluster::approve::ApprovedSpec;
use crate::cluster::observe::kafka::{BrokerView, MetadataReplica, PartitionView};
use crate::cluster::plan::nodes::tests::FIVE;
use crate::cluster::plan::restart::pods::PodView;
use crate::cluster::plan::tests::{self, in_sync, ready_pod};
use crate::cluster::validate::layout::Layout;
use crate::cluster::validate::validate;
use crate::crd::KafkaCluster;

fn cluster(brokers: i32) -> ApprovedSpec {
    let spec = json!({"brokers": brokers, "storage": {"size": "1Gi"}});
    let cluster = KafkaCluster::new("demo", serde_json::from_value(spec).unwrap());
    validate(&cluster, "uid", "image", Layout::FIRST).unwrap().into()
}

fn partition(topic: &str, replicas: &[i32]) -> PartitionView {
    in_sync(topic, 0, replicas)
}

/// Returns a view in which the brokers from `drained` on are drained.
fn view(brokers: i32, drained: i32, partitions: &[PartitionView]) -> ClusterView {
    let mut view = tests::view(&[0], &[], brokers);
    (view.partitions, view.voters) = (partitions.to_vec(), Default::default());
    view.balance.as_mut().unwrap().drain = (drained..brokers).collect();
    view
}

fn step(brokers: i32, view: &ClusterView, pods: &[PodView]) -> Option<Step> {
    match plan(&cluster(brokers), view, pods, FIVE) {
        Some(ScaleDown::InProgress { step, .. }) => step,
        other => panic!("{other:?}"),
    }
}

#[test]
fn brokers_that_leave_are_drained_until_the_removal_is_cancelled() {
    let partitions = [partition("a", &[0, 4, 1]), partition("b", &[3]), partition("c", &[0, 1, 2])];
    let drain = Step::Move(BalanceRequest { drain: Some(vec![3, 4]), ..Default::default() });
    assert_eq!(step(3, &view(5, 4, &partitions), &[]), Some(drain));
    let draining = view(5, 3, &partitions);
    let message = "2 partitions still have to move off brokers 3, 4".to_owned();
    assert_eq!(plan(&cluster(3), &draining, &[], FIVE), Some(ScaleDown::InProgress { step: None, message }));
    let cancelled = CurrentNodes { leaving_from: Some(3), ..FIVE };
    assert_eq!(drain_without_retained(&cluster(4), &draining, cancelled), Some(vec![4]));
    assert_eq!(drain_without_retained(&cluster(4), &draining, FIVE), None, "the operator did not drain it");
}

#[test]
fn broker_is_unregistered_once_it_has_neither_replicas_nor_a_pod() {
    let mut empty = view(4, 3, &[partition("a", &[0, 1, 2])]);
    let step = |view: &ClusterView, pods: &[PodView]| step(3, view, pods);
    assert_eq!(step(&empty, &[]), None, "the broker is not fenced yet");
    empty.brokers.insert(NodeId(3), BrokerView { rack: None, fenced: true });
    assert_eq!(step(&empty, &[ready_pod(3)]), None, "the broker still has a pod");
    assert_eq!(step(&empty, &[]), Some(Step::Unregister(NodeId(3))));
    empty.brokers.remove(&NodeId(3));
    assert_eq!(plan(&cluster(3), &empty, &[], FIVE), None);
}

#[test]
fn refused_drain_and_old_image_block_the_scale_down() {
    let mut view = view(5, 5, &[partition("a", &[4])]);
    view.balance.as_mut().unwrap().drain_blocker = Some("no room".into());
    assert_eq!(plan(&cluster(3), &view, &[], FIVE), Some(ScaleDown::Blocked("no room".to_owned())));
    view.balance = None;
    assert_eq!(plan(&cluster(3), &view, &[], FIVE), Some(ScaleDown::Blocked(UNSUPPORTED.to_owned())));
}

#[test]
fn min_insync_replicas_is_lowered_before_the_drain() {
    let view = ClusterView { min_in_sync: Some(2), ..view(3, 3, &[partition("a", &[2])]) };
    assert_eq!(step(1, &view, &[]), Some(Step::SetMinInSync(1)));
}

#[test]
fn brokers_that_leave_stop_voting_before_they_stop() {
    let three = CurrentNodes { pods: 3, volumes: 3, ..FIVE };
    let mut view = view(3, 1, &[partition("a", &[0])]);
    view.voters =
        [0, 1, 2].map(|id| (NodeId(id), MetadataReplica { caught_up: true, ..Default::default() })).into();
    let Some(ScaleDown::InProgress { step, message }) = plan(&cluster(1), &view, &[], three) else {
        panic!("expected a scale-down in progress")
    };
    assert_eq!(message, "node 1 stops voting");
    assert!(matches!(step, Some(Step::RemoveVoter { id: NodeId(1), .. })), "{step:?}");
}
