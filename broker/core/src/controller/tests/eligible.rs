//! Tests which replicas stay eligible as leaders outside the ISR.

use super::brokers::Cluster;
use super::features::raise;
use super::*;
use crate::controller::ProcessGone;

#[test]
fn elr_fills_below_min_isr_and_provides_the_leader_if_the_isr_is_empty() {
    let mut cluster = Cluster::new(3);
    cluster.enable_elr();
    let topic = with_config(manual("t", &[(0, &[1, 2, 3])]), "min.insync.replicas", Some("2"));
    cluster.quorum.create(topic).unwrap();
    for (lost, state) in
        [(3, (1, vec![1, 2], vec![])), (2, (1, vec![1], vec![2])), (1, (-1, vec![], vec![1, 2]))]
    {
        cluster.fence(lost);
        assert_eq!(cluster.state(0), state);
    }
    assert_eq!(cluster.partition(0).last_known_elr, [NodeId(1)]);
    cluster.start(3);
    assert_eq!(cluster.state(0).0, -1, "3 lacks what 1 and 2 acknowledged");
    cluster.start(2);
    assert_eq!((cluster.state(0), cluster.partition(0).leader_recovery_state), ((2, vec![2], vec![1]), 0));
    assert_eq!(cluster.partition(0).last_known_elr, []);
    cluster.alter(cluster.mk_alteration(0, &[2, 3])).1.unwrap();
    assert_eq!(cluster.state(0), (2, vec![2, 3], vec![]), "the ISR is large enough");
}

/// Apache Kafka's controller limits the minimum to the replicas of partition 0, and so keeps no follower in the other ELRs.
#[test]
fn elr_does_not_depend_on_the_replicas_of_another_partition() {
    let mut cluster = Cluster::new(3);
    cluster.enable_elr();
    let topic =
        with_config(manual("t", &[(0, &[1, 2, 3]), (1, &[1, 2, 3])]), "min.insync.replicas", Some("2"));
    cluster.quorum.create(topic).unwrap();
    drop(cluster.reassign(0, Some(&[1]), true));
    [3, 2].into_iter().for_each(|id| cluster.fence(id));
    assert_eq!((cluster.partition(0).replicas.len(), cluster.state(1)), (1, (1, vec![1], vec![2])));
}

#[test]
fn changing_min_isr_clears_the_elr() {
    let mut cluster = Cluster::new(3);
    cluster.enable_elr();
    let topic =
        with_config(manual("t", &[(0, &[1, 2, 3]), (1, &[1, 2, 3])]), "min.insync.replicas", Some("3"));
    cluster.quorum.create(topic).unwrap();
    let gone =
        ControllerRequest::ProcessGone(ProcessGone { broker: NodeId(3), broker_epoch: cluster.epoch(3) });
    cluster.send(gone);
    assert_eq!(cluster.state(0), (1, vec![1, 2], vec![3]));
    cluster.quorum.alter(ResourceType::Topic, "t", &[("min.insync.replicas", 0, Some("2"))]).unwrap();
    assert_eq!((cluster.state(0), cluster.state(1)), ((1, vec![1, 2], vec![]), (1, vec![1, 2], vec![])));
}

/// Apache Kafka clears the ELR and the last known leader here, so the partition stays leaderless when the broker returns.
#[test]
fn candidates_of_an_empty_isr_survive_min_isr_and_feature_changes() {
    let alter = |kind: ResourceType, name: &'static str| {
        move |cluster: &mut Cluster| {
            cluster.quorum.alter(kind, name, &[("min.insync.replicas", 0, Some("2"))]).unwrap();
        }
    };
    let changes: [&dyn Fn(&mut Cluster); 3] =
        [&alter(ResourceType::Topic, "t"), &alter(ResourceType::Broker, ""), &|cluster| {
            let (_, reply) = cluster.send(raise("eligible.leader.replicas.version", 0, 2));
            assert_eq!(reply, ControllerReply::Done(Ok(())));
        }];
    for (change, was_killed) in changes.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let mut cluster = Cluster::new(2);
        cluster.enable_elr();
        cluster.quorum.create(manual("t", &[(0, &[1]), (1, &[2])])).unwrap();
        let previous_broker_epoch = cluster.epoch(1);
        cluster.fence(1);
        assert_eq!(cluster.state(0), (-1, vec![], vec![1]));
        let previous_broker_epoch = if was_killed { -1 } else { previous_broker_epoch };
        cluster.register(BrokerRegistrationRequest { previous_broker_epoch, ..incarnation(1, 9) }).unwrap();
        change(&mut cluster);
        cluster.unfence(1);
        assert_eq!(cluster.state(0), (1, vec![1], vec![]), "killed: {was_killed}");
        assert!(was_killed || cluster.partition(0).leader_recovery_state == 0);
        assert_eq!(cluster.state(1), (2, vec![2], vec![]));
    }
}

#[test]
fn replica_that_has_missed_committed_records_is_no_longer_eligible() {
    let set_min_isr = |cluster: &mut Cluster, count| {
        cluster.quorum.alter(ResourceType::Topic, "t", &[("min.insync.replicas", 0, Some(count))]).unwrap();
    };
    for is_offline in [true, false] {
        let mut cluster = Cluster::new(2);
        cluster.enable_elr();
        cluster
            .quorum
            .create(with_config(manual("t", &[(0, &[1, 2])]), "min.insync.replicas", Some("2")))
            .unwrap();
        cluster.fence(2);
        if is_offline {
            cluster.fence(1);
            set_min_isr(&mut cluster, "1");
            cluster.unfence(1);
        } else {
            cluster.send(raise("eligible.leader.replicas.version", 0, 2));
            ["1", "2"].into_iter().for_each(|count| set_min_isr(&mut cluster, count));
            cluster.send(raise("eligible.leader.replicas.version", 1, 1));
        }
        cluster.fence(1);
        cluster.unfence(2);
        assert_eq!(cluster.state(0), (-1, vec![], vec![1]), "offline: {is_offline}");
    }
}

#[test]
fn last_leader_returns_after_a_power_loss_if_elr_was_enabled_meanwhile() {
    let mut cluster = Cluster::new(1);
    cluster.quorum.create(manual("t", &[(0, &[1])])).unwrap();
    cluster.fence(1);
    cluster.enable_elr();
    cluster.register(BrokerRegistrationRequest { previous_broker_epoch: -1, ..incarnation(1, 9) }).unwrap();
    cluster.unfence(1);
    assert_eq!(cluster.state(0), (1, vec![1], vec![]));
}
