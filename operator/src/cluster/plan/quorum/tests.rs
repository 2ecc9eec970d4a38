//! Table tests: the current and desired voters determine the next step.

use super::*;
use crate::cluster::plan::restart::pods::{PodView, Reason};
use crate::cluster::plan::tests::{cluster, directory, ready_pod, view as view_with_brokers};

const DEDICATED: &str = "brokers: 3, controllers: {storage: {size: 1Gi}}";
const PRESENT: CurrentNodes = CurrentNodes {
    is_stopping: false,
    pods: 3,
    volumes: 3,
    controllers: 3,
    combined: true,
    leaving_from: None,
};

fn view(voters: &[i32], observers: &[i32]) -> ClusterView {
    view_with_brokers(voters, observers, 0)
}

fn change(spec: &str, view: &ClusterView) -> Option<Change> {
    next(&cluster(spec), view, &[], PRESENT)
}

fn step(spec: &str, view: &ClusterView) -> Option<Step> {
    change(spec, view)?.step
}

fn removal(id: i32) -> Option<Step> {
    Some(Step::RemoveVoter { id: NodeId(id), directory: directory(id) })
}

fn added(spec: &str, view: &ClusterView) -> i32 {
    match step(spec, view) {
        Some(Step::AddVoter(voter)) => voter.id.0,
        other => panic!("{other:?}"),
    }
}

#[test]
fn one_voter_grows_to_three_one_after_the_other() {
    let first = change("brokers: 3", &view(&[0], &[1, 2])).unwrap();
    let voter = NewVoter {
        id: NodeId(1),
        directory: directory(1),
        listener: "CONTROLLER".to_owned(),
        host: "demo-broker-1.demo-brokers.ns.svc".to_owned(),
        port: 9093,
    };
    assert_eq!(first.step, Some(Step::AddVoter(voter)));
    assert_eq!((first.reason, first.message.as_str()), ("GrowingQuorum", "node 1 becomes a voter"));
    assert_eq!(added("brokers: 3", &view(&[0, 1], &[2])), 2);
    assert_eq!(change("brokers: 5", &view(&[0, 1, 2], &[3, 4])), None);
    assert_eq!(
        change("brokers: 2", &view(&[0], &[1])),
        None,
        "two voters tolerate no more failures than one"
    );
}

#[test]
fn an_observer_votes_once_it_has_caught_up() {
    let mut view = view(&[0], &[1, 2]);
    view.observers.get_mut(&NodeId(1)).unwrap().caught_up = false;
    let waiting = change("brokers: 3", &view).unwrap();
    assert_eq!(waiting.message, "node 1 has to catch up with the metadata log before it votes");
    assert_eq!(waiting.step, None);
    view.observers.clear();
    assert_eq!(step("brokers: 3", &view), None);
}

#[test]
fn voter_that_lost_its_directory_is_removed_and_added_again() {
    let mut view = view(&[0, 1, 2], &[0]);
    let former = view.voters.get_mut(&NodeId(0)).unwrap();
    *former = MetadataReplica { directory: directory(99), caught_up: true };
    assert_eq!(step("brokers: 3", &view), None, "the voter is caught up, so the observer entry is stale");
    view.voters.get_mut(&NodeId(0)).unwrap().caught_up = false;
    let lost = Step::RemoveVoter { id: NodeId(0), directory: directory(99) };
    assert_eq!(step("brokers: 3", &view), Some(lost));
    view.voters.remove(&NodeId(0));
    assert_eq!(added("brokers: 3", &view), 0);
}

#[test]
fn voters_are_removed_one_by_one_and_the_active_controller_last() {
    let mut three = view(&[0, 1, 2], &[]);
    three.leader = Some(NodeId(1));
    assert_eq!(step("brokers: 1", &three), removal(2));
    assert_eq!(change("brokers: 1", &three).unwrap().reason, "ShrinkingQuorum");
    let mut two = view(&[0, 1], &[]);
    two.leader = Some(NodeId(1));
    assert_eq!(step("brokers: 2", &two), removal(1));
    two.voters.get_mut(&NodeId(0)).unwrap().caught_up = false;
    let blocked = change("brokers: 1", &two).unwrap();
    assert_eq!(blocked.step, None);
    assert_eq!(blocked.message, "node 1 votes until the others have caught up with the metadata log");
}

#[test]
fn voters_move_from_brokers_to_dedicated_controllers_and_back() {
    assert_eq!(added(DEDICATED, &view(&[0, 1, 2], &[1000, 1001, 1002])), 1000);
    assert_eq!(added(DEDICATED, &view(&[0, 1, 2, 1000, 1001], &[1002])), 1002);
    assert_eq!(step(DEDICATED, &view(&[0, 1, 2, 1000, 1001, 1002], &[])), removal(1));
    assert_eq!(change(DEDICATED, &view(&[1000, 1001, 1002], &[0, 1, 2])), None);

    let back = view(&[1000, 1001, 1002], &[0, 1, 2]);
    assert_eq!(added("brokers: 3", &back), 0);
    let old = PodView { reason: Some(Reason::Spec), ..ready_pod(0) };
    let waiting = next(&cluster("brokers: 3"), &back, &[old], PRESENT).unwrap();
    assert_eq!(waiting.step, None, "the pod still runs without the controller role");
    assert_eq!(
        step("brokers: 3", &view(&[1000, 0, 1, 2], &[])),
        removal(1000),
        "the active controller is the last surplus voter"
    );
}

#[test]
fn unmanaged_voters_are_not_removed() {
    assert_eq!(change("brokers: 3", &view(&[0, 1, 2, 7, 2000], &[])), None);
}
