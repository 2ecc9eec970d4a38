//! Tests of the periodic election of preferred leaders.

use super::brokers::Cluster;
use super::*;

#[test]
fn rebalancing_continues_across_runs_and_topics() {
    let mut cluster = Cluster::new(2);
    let assignments: Vec<(i32, &[i32])> = (0..1_300).map(|index| (index, &[1, 2][..])).collect();
    for name in ["a", "b"] {
        cluster.quorum.create(manual(name, &assignments)).unwrap();
    }
    let topics: Vec<Uuid> = cluster.image().topics().map(|topic| topic.id.0).collect();
    for now in [Timestamp(300_000), Timestamp(600_000)] {
        for (topic_id, partition_id) in topics.iter().flat_map(|id| (0..1_300).map(move |index| (*id, index)))
        {
            let change = PartitionChangeRecord { topic_id, partition_id, leader: 2, ..Default::default() };
            cluster.quorum.0.replay(&change.into());
        }
        for expected in [1_000, 1_000, 600, 0] {
            let records = cluster.quorum.0.balance(now);
            assert_eq!(records.len(), expected);
            records.iter().for_each(|record| cluster.quorum.0.replay(record));
        }
        assert!(!cluster.image().partition_counts().has_leader(NodeId(2)));
    }
}
