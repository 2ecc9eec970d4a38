//! Table tests: the current nodes and the cluster view determine the required nodes.

use milena_core::balance::messages::{BalanceResponse, BrokerBalance};
use milena_protocol::NodeId;

use super::*;
use crate::cluster::approve::ApprovedSpec;
use crate::cluster::observe::kafka::{MetadataReplica, PartitionView};
use crate::cluster::validate::layout::Layout;
use crate::cluster::validate::validate;
use crate::crd::KafkaCluster;

pub(in crate::cluster::plan) const FIVE: CurrentNodes = CurrentNodes {
    is_stopping: false,
    pods: 5,
    volumes: 5,
    controllers: 0,
    combined: true,
    leaving_from: None,
};
const THREE: CurrentNodes = CurrentNodes { pods: 3, volumes: 3, ..FIVE };
const DEDICATED: &str = "brokers: 3, controllers: {storage: {size: 1Gi}}";

fn cluster(spec: &str) -> ApprovedSpec {
    let spec = serde_saphyr::from_str(&format!("{{storage: {{size: 1Gi}}, {spec}}}")).unwrap();
    validate(&KafkaCluster::new("demo", spec), "uid", "image", Layout::FIRST).unwrap().into()
}

/// Returns a view with the given voters and one partition with the given replicas.
fn view(voters: &[i32], replicas: &[i32]) -> ClusterView {
    let ids = |ids: &[i32]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
    ClusterView {
        voters: ids(voters).into_iter().map(|id| (id, MetadataReplica::default())).collect(),
        partitions: vec![PartitionView { replicas: ids(replicas), ..PartitionView::default() }],
        ..ClusterView::default()
    }
}

fn brokers(spec: &str, current: CurrentNodes, view: Option<&ClusterView>) -> i32 {
    running(&cluster(spec), current, view).brokers
}

#[test]
fn brokers_stay_for_as_long_as_they_have_replicas() {
    for (replicas, pods) in [(&[0, 4][..], 5), (&[3], 4), (&[0, 1, 2], 3)] {
        let view = view(&[0, 1, 2], replicas);
        assert_eq!(brokers("brokers: 3", FIVE, Some(&view)), pods, "{replicas:?}");
    }
}

#[test]
fn cluster_of_three_scales_down_in_one_step() {
    for (voters, replicas, pods) in
        [(&[0, 1, 2][..], &[0][..], 3), (&[0, 1], &[0], 3), (&[0], &[1], 3), (&[0], &[0], 1)]
    {
        assert_eq!(
            brokers("brokers: 1", THREE, Some(&view(voters, replicas))),
            pods,
            "{voters:?} {replicas:?}"
        );
    }
    assert_eq!(
        brokers("brokers: 2", THREE, Some(&view(&[0, 1], &[0]))),
        3,
        "broker 1 stays, but must stop being a voter"
    );
    assert_eq!(brokers("brokers: 2", THREE, Some(&view(&[0], &[1]))), 2);
}

#[test]
fn no_pod_is_removed_while_the_cluster_does_not_respond() {
    assert_eq!(brokers("brokers: 3", FIVE, None), 5);
    assert_eq!(brokers("brokers: 5", THREE, None), 5);
    assert_eq!(brokers("brokers: 1", THREE, Some(&ClusterView::default())), 3, "the quorum has no leader");
}

#[test]
fn removed_pod_is_recreated_if_it_has_replicas() {
    let late = view(&[0, 1, 2], &[4]);
    let current = CurrentNodes { volumes: 5, ..THREE };
    assert_eq!(
        brokers("brokers: 3", current, Some(&late)),
        5,
        "a topic was created on it just before its removal"
    );
    assert_eq!(brokers("brokers: 3", THREE, Some(&late)), 3, "broker 4 is not managed by the operator");
}

#[test]
fn controllers_keep_their_role_until_other_voters_replace_them() {
    let both = CurrentNodes { controllers: 3, ..THREE };
    let separate = CurrentNodes { combined: false, ..both };
    for (spec, current, voters, combined, dedicated) in [
        ("brokers: 3", THREE, &[0, 1, 2][..], true, 0),
        (DEDICATED, CurrentNodes::default(), &[], false, 3),
        (DEDICATED, THREE, &[0, 1, 2], true, 3),
        (DEDICATED, both, &[0, 1000, 1001, 1002], true, 3),
        (DEDICATED, both, &[1000, 1001, 1002], false, 3),
        (DEDICATED, both, &[], true, 3),
        ("brokers: 3", separate, &[1000, 1001, 1002], true, 3),
        ("brokers: 3", both, &[0, 1, 2, 1001], true, 2),
        ("brokers: 3", both, &[], true, 3),
        ("brokers: 3", both, &[0, 1, 2], true, 0),
    ] {
        let nodes = running(&cluster(spec), current, Some(&view(voters, &[]))).controller_nodes;
        assert_eq!(nodes, ControllerNodes { combined, dedicated }, "{spec} {voters:?}");
    }
}

#[test]
fn configuration_follows_the_spec_once_brokers_can_leave() {
    let sized_for = |current| running(&cluster("brokers: 1"), current, Some(&view(&[0], &[2]))).sized_for;
    assert_eq!(sized_for(THREE), 3);
    assert_eq!(sized_for(CurrentNodes { leaving_from: Some(1), ..THREE }), 1);
}

#[test]
fn empty_broker_runs_until_the_controller_reports_it_drained_and_empty() {
    let (cluster, current) = (cluster("brokers: 3"), CurrentNodes { pods: 4, ..CurrentNodes::default() });
    for (drain, replicas, expected) in [(vec![], 0, 4), (vec![3], 1, 4), (vec![3], 0, 3)] {
        let brokers = vec![BrokerBalance { id: 3, replicas, ..Default::default() }];
        let balance = Some(BalanceResponse { drain, brokers, ..Default::default() });
        let view = ClusterView { balance, ..view(&[0, 1, 2], &[]) };
        assert_eq!(running(&cluster, current, Some(&view)).brokers, expected);
    }
}

#[test]
fn unregistered_broker_runs_until_the_controller_reports_it_spare() {
    let (cluster, current) = (cluster("brokers: 3"), CurrentNodes { pods: 4, ..CurrentNodes::default() });
    for (spare, expected) in [(vec![], 4), (vec![3], 3)] {
        let view = ClusterView {
            balance: Some(BalanceResponse { spare, ..Default::default() }),
            ..view(&[0, 1, 2], &[])
        };
        assert_eq!(running(&cluster, current, Some(&view)).brokers, expected);
    }
}
