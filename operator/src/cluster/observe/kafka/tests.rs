//! Tests how the cluster view is derived from admin API responses.

use super::*;

fn replica(id: i32, log_end_offset: i64, last_caught_up_ms: i64) -> QuorumReplica {
    QuorumReplica { id: NodeId(id), directory: uuid::Uuid::nil(), log_end_offset, last_caught_up_ms }
}

fn caught_up(replicas: &[QuorumReplica]) -> Vec<bool> {
    let quorum = QuorumDescription {
        leader: Some(NodeId(0)),
        high_watermark: 100,
        voters: replicas.to_vec(),
        observers: Vec::new(),
    };
    metadata_replicas(&quorum).0.values().map(|replica| replica.caught_up).collect()
}

#[test]
fn a_replica_is_caught_up_by_the_leaders_clock() {
    let now = 1_000_000;
    let replicas = [
        replica(0, 110, now),
        replica(1, 105, now - 500),
        replica(2, 110, now - 60_000),
        replica(3, 110, -1),
    ];
    assert_eq!(caught_up(&replicas), [true, true, false, false]);
}

#[test]
fn without_times_the_committed_offset_counts() {
    assert_eq!(
        caught_up(&[replica(0, 110, -1), replica(1, 100, -1), replica(2, 99, -1)]),
        [true, true, false]
    );
}

#[test]
fn absent_brokers_are_fenced_or_unregistered() {
    let mut view = ClusterView::default();
    view.brokers.insert(NodeId(0), BrokerView::default());
    view.brokers.insert(NodeId(1), BrokerView { fenced: true, rack: None });
    assert_eq!(view.absent(0..3), [1, 2]);
}

#[test]
fn a_topic_that_was_deleted_meanwhile_is_left_out_and_other_errors_count() {
    let partition = |topic: &str| PartitionView { topic: topic.to_owned(), ..PartitionView::default() };
    let rejected = |code| Err(Refused { code, message: None });
    let described = |code| {
        let there = (ConfigResource::topic("there"), Ok(ConfigEntries::default()));
        [there, (ConfigResource::topic("other"), rejected(code))].into()
    };
    let mut partitions = vec![partition("there"), partition("other")];
    assert_eq!(set_min_in_sync(&mut partitions, described(ErrorCode::UnknownTopicOrPartition)), Ok(()));
    assert_eq!(partitions, [PartitionView { min_in_sync: 1, ..partition("there") }]);
    assert!(set_min_in_sync(&mut partitions, described(ErrorCode::InvalidRequest)).is_err());
}

#[test]
fn rejoined_voter_is_not_confused_with_its_old_directory() {
    let former = QuorumReplica { directory: uuid::Uuid::from_u128(1), ..replica(1, 90, 900_000) };
    let quorum = |former_at| QuorumDescription {
        leader: Some(NodeId(0)),
        high_watermark: 100,
        voters: vec![replica(0, 110, 1_000_000), replica(1, 110, 1_000_000)],
        observers: vec![QuorumReplica { last_caught_up_ms: former_at, ..former }],
    };
    let unsettled = |former_at| {
        let (voters, observers) = metadata_replicas(&quorum(former_at));
        ClusterView { leader: Some(NodeId(0)), voters, observers, ..ClusterView::default() }.sync_problem()
    };
    assert_eq!(unsettled(900_000), None);
    let message = "node 1 lost its metadata log and is not a voter yet".to_owned();
    assert_eq!(unsettled(1_000_000), Some(message), "it is not clear yet which directory is the newer one");
}

#[test]
fn caught_up_directory_is_chosen_for_a_node_listed_twice() {
    let directory = |directory: u128, it| QuorumReplica { directory: uuid::Uuid::from_u128(directory), ..it };
    let now = 1_000_000;
    for observers in [[(1, -1), (2, now)], [(2, now), (1, -1)]] {
        let quorum = QuorumDescription {
            leader: Some(NodeId(0)),
            high_watermark: 100,
            voters: vec![replica(0, 110, now)],
            observers: observers.map(|(id, at)| directory(id, replica(1, 100, at))).to_vec(),
        };
        assert_eq!(metadata_replicas(&quorum).1[&NodeId(1)].directory, uuid::Uuid::from_u128(2));
    }
}
