//! Table tests: the cluster view determines the next step of a scale-down.

use serde_json::json;

use super::*;
use crate::cluster::approve::ApprovedSpec;
use crate::cluster::observe::kafka::{BrokerView, MetadataReplica};
use crate::cluster::observe::log_dirs::Disk;
use crate::cluster::plan::restart::pods::PodView;
use crate::cluster::plan::tests::{in_sync, nodes, ready_pod};
use crate::cluster::validate::layout::Layout;
use crate::cluster::validate::validate;
use crate::crd::KafkaCluster;

const FIVE: CurrentNodes =
    CurrentNodes { pods: 5, volumes: 5, controllers: 0, combined: true, leaving_from: None };

fn cluster(brokers: i32) -> ApprovedSpec {
    let spec = json!({"brokers": brokers, "storage": {"size": "1Gi"}});
    let cluster = KafkaCluster::new("demo", serde_json::from_value(spec).unwrap());
    validate(&cluster, "uid", "image", Layout::FIRST).unwrap().into()
}

fn partition(topic: &str, replicas: &[i32]) -> PartitionView {
    in_sync(topic, 0, replicas)
}

fn view(brokers: i32, partitions: &[PartitionView]) -> ClusterView {
    ClusterView {
        brokers: (0..brokers).map(|id| (NodeId(id), BrokerView::default())).collect(),
        partitions: partitions.to_vec(),
        ..ClusterView::default()
    }
}

#[test]
fn replicas_move_to_the_remaining_brokers() {
    let full = view(5, &[partition("a", &[0, 4, 1]), partition("b", &[3]), partition("c", &[0, 1, 2])]);
    let Some(ScaleDown::InProgress { step: Some(Step::Move(moves)), message }) =
        plan(&cluster(3), &full, &[], FIVE)
    else {
        panic!("expected a Move step")
    };
    assert_eq!(message, "2 partitions still have to move off brokers 3, 4");
    assert_eq!(moves[&partition("a", &[]).key()], nodes(&[0, 1, 2]));
    assert!(moves[&partition("b", &[]).key()][0].0 < 3);
    assert_eq!(moves.len(), 2);
}

#[test]
fn broker_is_unregistered_once_it_has_neither_replicas_nor_a_pod() {
    let mut empty = view(4, &[partition("a", &[0, 1, 2])]);
    let step = |view: &ClusterView, pods: &[PodView]| match plan(&cluster(3), view, pods, FIVE) {
        Some(ScaleDown::InProgress { step, .. }) => step,
        other => panic!("{other:?}"),
    };
    assert_eq!(step(&empty, &[]), None, "the broker is not fenced yet");
    empty.brokers.insert(NodeId(3), BrokerView { rack: None, fenced: true });
    assert_eq!(step(&empty, &[ready_pod(3)]), None, "the broker still has a pod");
    assert_eq!(step(&empty, &[]), Some(Step::Unregister(NodeId(3))));
    empty.brokers.remove(&NodeId(3));
    assert_eq!(plan(&cluster(3), &empty, &[], FIVE), None);
}

#[test]
fn topics_with_too_many_replicas_block_the_scale_down() {
    let wide = view(5, &[partition("wide", &[0, 1, 2, 3]), partition("a", &[4])]);
    let reason = "wide: more replicas than the 3 brokers that would remain".to_owned();
    assert_eq!(plan(&cluster(3), &wide, &[], FIVE), Some(ScaleDown::Blocked(reason)));
}

#[test]
fn internal_topics_get_fewer_replicas_with_fewer_brokers() {
    let three = CurrentNodes { pods: 3, volumes: 3, ..FIVE };
    let mut view = view(3, &[partition("__consumer_offsets", &[1, 2, 0]), partition("a", &[2])]);
    view.min_in_sync = Some(2);
    let step = |view: &ClusterView| match plan(&cluster(1), view, &[], three) {
        Some(ScaleDown::InProgress { step, .. }) => step,
        other => panic!("{other:?}"),
    };
    assert_eq!(step(&view), Some(Step::SetMinInSync(1)));
    view.min_in_sync = Some(1);
    let Some(Step::Move(moves)) = step(&view) else { panic!("expected a Move step") };
    assert!(moves.values().all(|replicas| *replicas == nodes(&[0])), "{moves:?}");
    assert_eq!(moves.len(), 2);
}

#[test]
fn brokers_that_leave_stop_voting_before_they_stop() {
    let three = CurrentNodes { pods: 3, volumes: 3, ..FIVE };
    let mut view = view(3, &[partition("a", &[0])]);
    view.voters =
        [0, 1, 2].map(|id| (NodeId(id), MetadataReplica { caught_up: true, ..Default::default() })).into();
    let Some(ScaleDown::InProgress { step, message }) = plan(&cluster(1), &view, &[], three) else {
        panic!("expected a scale-down in progress")
    };
    assert_eq!(message, "node 1 stops voting");
    assert!(matches!(step, Some(Step::RemoveVoter { id: NodeId(1), .. })), "{step:?}");
}

#[test]
fn brokers_that_leave_take_no_new_partitions_until_they_are_empty() {
    let disk = |is_cordoned| Disk { is_cordoned, free: Some(1 << 30), ..Disk::default() };
    let full = |is_cordoned: bool, at: i32| {
        let mut view = view(4, &[partition("a", &[at])]);
        view.disks = (0..4).map(|id| (NodeId(id), disk(is_cordoned && id == 3))).collect();
        view
    };
    let step = |view: &ClusterView| match plan(&cluster(3), view, &[ready_pod(3)], FIVE) {
        Some(ScaleDown::InProgress { step, .. }) => step,
        other => panic!("{other:?}"),
    };
    let cordon = |on| Some(Step::Cordon { brokers: nodes(&[3]), on });
    assert_eq!(step(&full(false, 3)), cordon(true));
    assert!(matches!(step(&full(true, 3)), Some(Step::Move(_))));
    assert_eq!(step(&full(true, 0)), cordon(false));
    assert_eq!(step(&full(false, 0)), None, "its pod stops");
    let stays = CurrentNodes { leaving_from: Some(3), ..FIVE };
    assert_eq!(uncordon_retained(&cluster(4), &full(true, 3), stays), cordon(false));
    assert_eq!(uncordon_retained(&cluster(4), &full(true, 3), FIVE), None, "the operator did not cordon it");
}

#[test]
fn insufficient_disk_space_blocks_the_scale_down() {
    let mut view = view(4, &[partition("a", &[3])]);
    let sizes = [(partition("a", &[]).key(), 5 << 30)].into();
    view.disks = (0..3).map(|id| (NodeId(id), Disk { free: Some(1 << 30), ..Disk::default() })).collect();
    view.disks.insert(NodeId(3), Disk { sizes, ..Disk::default() });
    let reason = "brokers 3 have 5.0 GiB of records, but the other brokers have only 3.0 GiB free".to_owned();
    assert_eq!(plan(&cluster(3), &view, &[], FIVE), Some(ScaleDown::Blocked(reason)));
}
