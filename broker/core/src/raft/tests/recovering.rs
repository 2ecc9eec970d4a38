//! Tests that a voter that lost its log neither elects nor becomes a leader that lacks committed records.

use super::*;

/// Returns three stopped voters. Voter 2 lacks the last committed record, and voter 3 has lost its disk.
fn mk_cluster_with_lost_disk() -> Cluster {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], 9);
    [1, 3].into_iter().for_each(|id| cluster.start(id));
    assert!(cluster.run_until(5_000, |cluster| cluster.leader().is_some()));
    cluster.start(2);
    cluster.run_for(3_000);
    cluster.append(7);
    cluster.run_for(3_000);
    cluster.crash(2);
    cluster.append(8);
    cluster.run_for(3_000);
    assert_eq!(cluster.committed_values(), [7, 8]);
    [1, 3].into_iter().for_each(|id| cluster.crash(id));
    cluster.wipe(3);
    cluster
}

#[test]
fn voter_without_its_log_waits_for_one_that_has_all() {
    let mut cluster = mk_cluster_with_lost_disk();
    [2, 3].into_iter().for_each(|id| cluster.start(id));
    assert!(!cluster.run_until(60_000, |cluster| cluster.leader().is_some()), "2 lacks a record");
    cluster.start(1);
    assert!(cluster.run_until(10_000, |cluster| cluster.leader() == Some(1)));
    cluster.run_for(3_000);
    assert!(!cluster.nodes[&3].has_new_log, "voter 3 has caught up and votes again");
    cluster.crash(1);
    assert!(cluster.run_until(10_000, |cluster| cluster.leader().is_some()));
}

#[test]
fn voter_that_does_not_know_that_its_log_is_new_loses_records() {
    let mut cluster = mk_cluster_with_lost_disk();
    cluster.nodes.get_mut(&3).unwrap().has_new_log = false;
    [2, 3].into_iter().for_each(|id| cluster.start(id));
    assert!(cluster.run_until(10_000, |cluster| cluster.leader() == Some(2)));
}

#[test]
fn last_log_of_a_quorum_is_kept() {
    let mut cluster = mk_cluster_with_lost_disk();
    cluster.wipe(2);
    (1..=3).for_each(|id| cluster.start(id));
    assert!(cluster.run_until(30_000, |cluster| cluster.leader() == Some(1)));
    cluster.append(9);
    cluster.run_for(3_000);
    assert_eq!(cluster.committed_values(), [7, 8, 9]);
}
