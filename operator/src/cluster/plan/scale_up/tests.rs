//! Table tests: the cluster view determines the next scaling step.

use super::plan as plan_beside;
use super::*;
use crate::cluster::approve::ApprovedSpec;
use crate::cluster::observe::kafka::{MetadataReplica, PartitionView};
use crate::cluster::plan::restart::pods::{PodView, Reason};
use crate::cluster::plan::tests::{cluster, in_sync, ready_pod, view};

fn plan(cluster: &ApprovedSpec, view: &ClusterView) -> ScalingPlan {
    plan_beside(cluster, view, &[], CurrentNodes::default())
}

#[test]
fn scale_down_with_two_voters_does_not_wait_for_the_roll_that_they_block() {
    let current = CurrentNodes { pods: 3, volumes: 3, ..CurrentNodes::default() };
    let waiting = Roll::Waiting { reason: "Rolling", message: String::new() };
    for (mut view, runs) in [(view(&[0, 1, 2], &[], 3), false), (view(&[0, 1], &[2], 3), true)] {
        view.balance.as_mut().unwrap().drain = vec![1, 2];
        let scaling = plan_beside(&cluster("brokers: 1"), &view, &[], current);
        assert!(matches!(scaling.step, Some(Step::RemoveVoter { .. })), "{scaling:?}");
        assert_eq!(scaling.step_during(&waiting).is_some(), runs);
    }
}

#[test]
fn voters_are_repaired_during_a_scale_down() {
    let current = CurrentNodes { pods: 5, volumes: 5, ..CurrentNodes::default() };
    let waiting = Roll::Waiting { reason: "Rolling", message: String::new() };
    let step = |view: &ClusterView| {
        plan_beside(&cluster("brokers: 4"), view, &[], current).step_during(&waiting).cloned()
    };
    let mut lost = view(&[0, 1, 2], &[1, 3, 4], 5);
    lost.voters.insert(NodeId(1), MetadataReplica { directory: uuid::Uuid::from_u128(99), caught_up: false });
    assert!(matches!(step(&lost), Some(Step::RemoveVoter { .. })));
    let mut blocked = view(&[0, 2], &[1, 3, 4], 5);
    blocked.partitions = vec![in_sync("wide", 0, &[0, 1, 2, 3, 4])];
    assert!(matches!(step(&blocked), Some(Step::AddVoter(_))));
}

#[test]
fn outdated_pod_becomes_the_third_voter() {
    let pods = [0, 1, 2].map(|id| PodView {
        name: format!("p-{id}"),
        reason: Some(Reason::Spec),
        ready: id != 1,
        ..ready_pod(id)
    });
    let scaling =
        plan_beside(&cluster("brokers: 3"), &view(&[0, 1], &[2], 3), &pods, CurrentNodes::default());
    assert!(matches!(scaling.step, Some(Step::AddVoter(_))));
    assert_eq!(scaling.blocks_roll(), None);
}

#[test]
fn no_scaling_step_runs_while_pods_stop() {
    let scaling = plan(&cluster("brokers: 3"), &view(&[0], &[1, 2], 3));
    assert!(scaling.step_during(&Roll::Settled).is_some());
    let waiting = Roll::Waiting { reason: "Rolling", message: String::new() };
    assert!(
        scaling.step_during(&waiting).is_some(),
        "otherwise a roll that waits for scaling would never continue"
    );
    assert_eq!(scaling.step_during(&Roll::Stop { pods: vec!["demo-broker-0".to_owned()] }), None);
}

#[test]
fn cluster_wide_min_insync_replicas_follows_the_spec() {
    let step = |spec: &str, min_in_sync| {
        plan(&cluster(spec), &ClusterView { min_in_sync, ..view(&[0, 1, 2], &[], 3) }).step
    };
    assert_eq!(step("brokers: 3", Some(1)), Some(Step::SetMinInSync(2)));
    assert_eq!(step("brokers: 3", Some(2)), None);
    assert_eq!(step("brokers: 3", None), None, "the brokers' config files apply");
    assert_eq!(step("brokers: 3, config: {min.insync.replicas: 1}", Some(2)), Some(Step::SetMinInSync(1)));
}

#[test]
fn internal_topics_grow_with_the_brokers_and_never_shrink() {
    let mut view = view(&[0, 1, 2], &[], 3);
    view.partitions = vec![
        in_sync("__consumer_offsets", 0, &[0]),
        in_sync("__transaction_state", 0, &[2, 0, 1]),
        in_sync("orders", 0, &[1]),
    ];
    let scaling = plan(&cluster("brokers: 3"), &view);
    let factors = vec![Factor { topic: "__consumer_offsets".into(), replicas: 3 }];
    assert_eq!(
        scaling.step,
        Some(Step::Move(BalanceRequest { factors: factors.clone(), ..Default::default() }))
    );
    assert_eq!(scaling.progress.unwrap().0, "GrowingInternalTopics");

    // While the reassignment runs, there is no new step and scaling is still in progress.
    view.balance.as_mut().unwrap().factors = factors;
    view.partitions[0].adding = vec![NodeId(1), NodeId(2)];
    view.partitions[0].replicas.extend([NodeId(1), NodeId(2)]);
    let scaling = plan(&cluster("brokers: 3"), &view);
    assert_eq!((scaling.step, scaling.progress.unwrap().0), (None, "GrowingInternalTopics"));

    let fewer = cluster("brokers: 3, config: {offsets.topic.replication.factor: 2}");
    view.partitions[0] = in_sync("__consumer_offsets", 0, &[0, 1]);
    assert!(plan(&fewer, &view).is_done());
    view.partitions[0] =
        PartitionView { adding: vec![NodeId(2)], ..in_sync("__consumer_offsets", 0, &[0, 1, 2]) };
    assert!(plan(&fewer, &view).is_done(), "a move for balance is no growth");
}

#[test]
fn two_dedicated_voters_do_not_let_a_scale_down_precede_the_roll() {
    let current = CurrentNodes { pods: 3, volumes: 3, controllers: 3, ..CurrentNodes::default() };
    let mut view = view(&[1000, 1001], &[0, 1, 2], 3);
    view.partitions = vec![in_sync("__consumer_offsets", 0, &[0, 1, 2])];
    let scaling =
        plan_beside(&cluster("brokers: 1, controllers: {storage: {size: 1Gi}}"), &view, &[], current);
    assert!(scaling.step.is_some());
    assert_eq!(scaling.order, RollOrder::Last);
}

#[test]
fn lost_voter_does_not_block_a_scale_down_to_one_voter() {
    let current = CurrentNodes { pods: 3, volumes: 3, ..CurrentNodes::default() };
    let mut lost = view(&[0, 1, 2], &[1], 3);
    lost.voters.insert(NodeId(1), MetadataReplica { directory: uuid::Uuid::from_u128(99), caught_up: false });
    let scaling = plan_beside(&cluster("brokers: 2"), &lost, &[], current);
    let waiting = Roll::Waiting { reason: "Rolling", message: String::new() };
    assert!(matches!(scaling.step_during(&waiting), Some(Step::RemoveVoter { id: NodeId(1), .. })));
}

#[test]
fn roll_waits_while_the_third_voter_is_added() {
    let scaling = plan(&cluster("brokers: 5"), &view(&[0, 1], &[2, 3, 4], 5));
    assert_eq!(scaling.blocks_roll(), Some("node 2 becomes a voter"));
}
