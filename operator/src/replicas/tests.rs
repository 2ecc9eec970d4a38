//! Table tests: the current replicas and the desired count determine the new assignment.

use super::*;
use crate::cluster::plan::tests::{in_sync, nodes};

/// Returns one broker per letter, with that letter as its rack. An upper-case letter makes the broker fenced.
fn brokers(racks: &str) -> BTreeMap<NodeId, BrokerView> {
    let broker = |rack: char| BrokerView {
        rack: Some(rack.to_lowercase().to_string().into()),
        fenced: rack.is_uppercase(),
    };
    (0..).map(NodeId).zip(racks.chars().map(broker)).collect()
}

/// Returns a partition whose replicas are all in sync.
fn partition(index: i32, replicas: &[i32]) -> PartitionView {
    PartitionView { min_in_sync: 1, ..in_sync("t", index, replicas) }
}

fn resized(racks: &str, partitions: &[PartitionView], desired: usize) -> Option<Vec<NodeId>> {
    Spread::new(&brokers(racks), partitions).resize(&partitions[0], desired)
}

#[test]
fn new_replicas_go_to_other_racks_then_to_the_least_loaded_broker() {
    assert_eq!(resized("aabb", &[partition(0, &[0])], 2), Some(nodes(&[0, 2])));
    let loaded = [partition(0, &[0]), partition(1, &[2]), partition(2, &[2])];
    assert_eq!(resized("aabb", &loaded, 2), Some(nodes(&[0, 3])));
    assert_eq!(resized("abc", &[partition(0, &[1])], 3), Some(nodes(&[1, 0, 2])));
    assert_eq!(resized("abC", &[partition(0, &[0])], 3), None, "a fenced broker gets none");
    assert_eq!(resized("ab", &[partition(0, &[0])], 3), None);
}

#[test]
fn least_useful_replica_is_removed_first() {
    assert_eq!(resized("abc", &[partition(0, &[2, 1, 0])], 2), Some(nodes(&[2, 1])));
    assert_eq!(resized("aab", &[partition(0, &[0, 1, 2])], 2), Some(nodes(&[0, 2])), "two share a rack");
    let lagging = PartitionView { isr: nodes(&[1, 2]), ..partition(0, &[0, 1, 2]) };
    assert_eq!(
        resized("abc", &[lagging], 2),
        Some(nodes(&[1, 2])),
        "even the preferred leader is removed if it lags"
    );
    let loaded = [partition(0, &[0, 1, 2]), partition(1, &[1])];
    assert_eq!(resized("abc", &loaded, 2), Some(nodes(&[0, 2])));
    assert_eq!(resized("abc", &loaded, 0), Some(nodes(&[0])), "at least one replica stays");
}

#[test]
fn moving_replicas_are_counted_at_their_target() {
    let moving = PartitionView { adding: nodes(&[2]), removing: nodes(&[0]), ..partition(0, &[2, 0, 1]) };
    assert_eq!(moving.target(), nodes(&[2, 1]));
    assert_eq!(resized("abc", &[moving], 3), Some(nodes(&[2, 1, 0])));
}

#[test]
fn partitions_of_one_call_are_spread() {
    let partitions: Vec<_> = (0..4).map(|index| partition(index, &[0])).collect();
    let mut spread = Spread::new(&brokers("aaaaa"), &partitions);
    let second: BTreeSet<_> = partitions.iter().map(|it| spread.resize(it, 2).unwrap()[1]).collect();
    assert_eq!(second.len(), 4);
}

fn counts(partitions: &[PartitionView], moves: &Assignments) -> BTreeMap<NodeId, usize> {
    let mut counts = BTreeMap::new();
    for partition in partitions {
        for node in moves.get(&partition.key()).unwrap_or(&partition.target()) {
            *counts.entry(*node).or_default() += 1;
        }
    }
    counts
}

#[test]
fn new_brokers_get_their_share_and_racks_stay_apart() {
    let partitions: Vec<_> =
        (0..30).map(|index| partition(index, &[index % 3, (index + 1) % 3, (index + 2) % 3])).collect();
    let brokers = brokers("abcabc");
    let moves = rebalance(&brokers, &partitions);
    let counts = counts(&partitions, &moves);
    assert!(counts.values().all(|count| (14..=16).contains(count)), "{counts:?}");
    for replicas in moves.values() {
        let racks: BTreeSet<_> = replicas.iter().map(|node| &brokers[node].rack).collect();
        assert_eq!(racks.len(), 3, "{replicas:?}");
    }
    let mut leaders: BTreeMap<NodeId, usize> = BTreeMap::new();
    for partition in &partitions {
        *leaders.entry(moves.get(&partition.key()).unwrap_or(&partition.replicas)[0]).or_default() += 1;
    }
    assert!(leaders.values().all(|count| (3..=8).contains(count)), "{leaders:?}");
}

#[test]
fn rebalance_plans_at_most_the_move_limit() {
    let replicas = |index: i32| [index % 3, (index + 1) % 3, (index + 2) % 3];
    let partitions: Vec<_> = (0..10_000).map(|index| partition(index, &replicas(index))).collect();
    assert_eq!(rebalance(&brokers("abcabc"), &partitions).len(), MOVING_MAX);
}

#[test]
fn balanced_cluster_needs_no_further_moves() {
    assert_eq!(
        rebalance(&brokers("abc"), &[partition(0, &[0, 1, 2]), partition(1, &[0])]),
        Assignments::new()
    );
    assert_eq!(rebalance(&brokers(""), &[]), Assignments::new());
    let mut partitions: Vec<_> = (0..40).map(|index| partition(index, &[index % 2])).collect();
    let moves = rebalance(&brokers("aaa"), &partitions);
    assert!(!moves.is_empty());
    // No further moves are planned, either during the reassignments or after them.
    for partition in &mut partitions {
        let Some(to) = moves.get(&partition.key()) else { continue };
        partition.adding = to.clone();
        partition.removing = partition.replicas.clone();
        partition.replicas.extend(to);
    }
    assert_eq!(rebalance(&brokers("aaa"), &partitions), Assignments::new());
    for partition in &mut partitions {
        *partition = self::partition(
            partition.index,
            &partition.target().iter().map(|node| node.0).collect::<Vec<_>>(),
        );
    }
    assert_eq!(rebalance(&brokers("aaa"), &partitions), Assignments::new());
}

#[test]
fn moves_never_reduce_the_number_of_racks() {
    let partitions: Vec<_> = (0..10).map(|index| partition(index, &[0, 1])).collect();
    let moves = rebalance(&brokers("aba"), &partitions);
    assert!(!moves.is_empty());
    assert!(moves.values().all(|replicas| *replicas == nodes(&[2, 1])), "{moves:?}");
}
