//! Tests the controller's moves from their results in the metadata.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use milena_core::balance::State;
use milena_core::balance::messages::Factor;
use milena_core::machine::Machine as _;
use milena_protocol::NodeId;
use milena_protocol::messages::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use milena_protocol::messages::metadata_records::{BrokerRegistrationChangeRecord, ConfigRecord};

use self::cluster::{Cluster, GIB, Load, MIB};

mod cluster;
mod simulation;

const OFFSETS: &str = "__consumer_offsets";
const SMALL: Load = Load { size: 100.0 * MIB, produced: 0.0, consumed: 0.0 };

/// Adds brokers with disks of 100 GiB. The zones repeat after three brokers.
fn grow(cluster: &mut Cluster, brokers: i32) {
    for id in cluster.image().brokers().count() as i32..brokers {
        cluster.add_broker(id, Some(["a", "b", "c"][id as usize % 3]), Some(100.0 * GIB));
    }
}

fn started(brokers: i32, is_enabled: bool) -> Cluster {
    let mut cluster = Cluster::new(1);
    grow(&mut cluster, brokers);
    cluster.wish(|it| it.enable = is_enabled.into());
    cluster
}

fn replicate(cluster: &mut Cluster, topic: &str, replicas: i32) {
    cluster.wish(|it| it.factors = vec![Factor { topic: topic.into(), replicas }]);
}

fn has_all_zones(cluster: &Cluster) -> bool {
    cluster.partitions().all(|(_, it)| cluster.racks(it.replicas.iter().copied()) == 3)
}

/// Returns a cluster of four brokers in which the fourth is receiving large replicas.
fn moving() -> Cluster {
    let mut cluster = started(3, true);
    cluster.create("orders", 4, 3, |_| Load { size: 10.0 * GIB, ..SMALL });
    grow(&mut cluster, 4);
    while cluster.image().partition_counts().reassigning == 0 {
        cluster.tick(1);
    }
    cluster
}

#[test]
fn every_topic_spreads_over_new_brokers_with_the_fewest_copies() {
    let mut cluster = started(3, true);
    cluster.create(OFFSETS, 50, 3, |_| Load::default());
    cluster.create("orders", 12, 3, |_| SMALL);
    grow(&mut cluster, 6);
    assert_eq!(cluster.settle().known_state(), Some(State::Even));
    assert_eq!(cluster.counts("orders"), (vec![6; 6], vec![2; 6]));
    assert_eq!((cluster.copied_bytes / SMALL.size).round(), 18.0);
    assert!(has_all_zones(&cluster) && !cluster.has_throttle());
}

#[test]
fn internal_topics_gain_replicas_and_spread_their_leaders_without_balancing() {
    let mut cluster = started(1, false);
    cluster.create(OFFSETS, 48, 1, |_| SMALL);
    cluster.create("orders", 6, 1, |_| SMALL);
    grow(&mut cluster, 3);
    assert_eq!(cluster.settle().known_state(), Some(State::Off));
    assert_eq!(cluster.counts(OFFSETS), (vec![48; 3], vec![16; 3]));
    assert_eq!(cluster.counts("orders").0, [6, 0, 0]);
    cluster.wish(|it| it.drain = Some(vec![1, 2]));
    cluster.settle();
    assert_eq!(cluster.counts(OFFSETS).0, [48, 0, 0]);
}

#[test]
fn broker_that_is_down_keeps_its_rack() {
    let mut cluster = started(4, true);
    cluster.create("orders", 12, 1, |_| SMALL);
    cluster.settle();
    cluster.kill(2);
    replicate(&mut cluster, "orders", 3);
    let waiting = (0..20).map(|_| cluster.tick(20)).last().unwrap();
    assert_eq!(waiting.known_state(), Some(State::Waiting), "{waiting:?}");
    cluster.start(2);
    cluster.wish(|it| it.enable = 0);
    assert!(cluster.settle().factors.is_empty());
    assert!(has_all_zones(&cluster));
}

#[test]
fn replicas_of_a_broker_that_stays_down_are_restored_after_the_delay() {
    for (is_enabled, seconds, is_restored) in
        [(true, -1, true), (false, 900, true), (false, -1, false), (true, 0, false)]
    {
        let mut cluster = started(4, is_enabled);
        cluster.wish(|it| it.restore_seconds = seconds);
        cluster.create("orders", 12, 3, |_| SMALL);
        cluster.create("single", 4, 1, |_| SMALL);
        cluster.settle();
        let before = (cluster.counts("orders").0, cluster.counts("single").0);
        cluster.kill(3);
        (0..44).for_each(|_| drop(cluster.tick(20)));
        assert_eq!(cluster.counts("orders").0, before.0);
        (0..20).for_each(|_| drop(cluster.tick(20)));
        assert_eq!(cluster.counts("orders").0, if is_restored { vec![12, 12, 12, 0] } else { before.0 });
        assert_eq!(cluster.counts("single").0, before.1, "only the broker that is down has these records");
    }
}

#[test]
fn replica_that_has_no_room_elsewhere_is_reported() {
    let mut cluster = started(3, true);
    cluster.create("orders", 1, 3, |_| Load { size: 10.0 * GIB, ..SMALL });
    cluster.add_broker(3, Some("c"), Some(GIB));
    cluster.kill(2);
    let report = (0..60).map(|_| cluster.tick(20)).last().unwrap();
    assert!(report.message.contains("orders-0 cannot be restored"), "{}", report.message);
}

#[test]
fn nothing_moves_for_balance_while_a_broker_is_down_or_spare() {
    let mut cluster = started(3, true);
    cluster.create("orders", 12, 3, |_| SMALL);
    grow(&mut cluster, 6);
    cluster.kill(1);
    assert_eq!((0..9).map(|_| cluster.tick(20)).last().unwrap().message, "broker 1 is down");
    cluster.wish(|it| it.spare = Some(vec![4]));
    cluster.start(1);
    assert_eq!((0..9).map(|_| cluster.tick(20)).last().unwrap().message, "clients cannot reach broker 4 yet");
    cluster.create("new", 12, 3, |_| SMALL);
    assert_eq!((cluster.steps, cluster.counts("new").0[4]), (0, 0));
}

#[test]
fn moves_end_although_producers_are_faster_and_a_new_rate_applies_at_once() {
    let mut cluster = started(3, true);
    cluster.create("orders", 4, 3, |_| Load { produced: 20.0 * MIB, ..SMALL });
    cluster.wish(|it| it.rate_bytes = 1 << 20);
    grow(&mut cluster, 4);
    (0..10).for_each(|_| drop(cluster.tick(1)));
    assert_eq!(cluster.follower_rate(NodeId(3)), Some(21.0 * MIB));
    cluster.wish(|it| it.rate_bytes = 2 << 20);
    assert_eq!(cluster.follower_rate(NodeId(3)), Some(22.0 * MIB));
    assert_eq!(cluster.settle().known_state(), Some(State::Even));
}

#[test]
fn drain_is_refused_if_one_zone_lacks_room_or_brokers_are_too_few() {
    let mut cluster = started(6, true);
    cluster.create("orders", 12, 3, |_| Load { size: 10.0 * GIB, ..SMALL });
    cluster.settle();
    let steps = cluster.steps;
    for (drain, expected) in
        [(vec![5], "cannot leave broker 5"), (vec![2, 3, 4, 5], "orders: more replicas than the 2 brokers")]
    {
        cluster.wish(|it| it.drain = Some(drain));
        let report = cluster.settle();
        assert!(report.drain_blocker.is_some_and(|it| it.contains(expected)), "{}", report.message);
    }
    assert_eq!(cluster.steps, steps);
}

#[test]
fn move_is_reverted_if_its_target_is_lost_or_drained_or_the_user_cancels() {
    let causes: [fn(&mut Cluster); 3] = [
        |it| it.kill(3),
        |it| it.wish(|wish| wish.drain = Some(vec![3])),
        |it| it.wish(|wish| wish.cancels = true),
    ];
    for cause in causes {
        let mut cluster = moving();
        cluster.fail_over();
        cause(&mut cluster);
        (0..70).for_each(|_| drop(cluster.tick(1)));
        assert_eq!(cluster.counts("orders").0, [4, 4, 4, 0]);
        assert!(cluster.copied_bytes < GIB && !cluster.has_throttle());
    }
}

#[test]
fn pause_lets_running_moves_finish_and_starts_none() {
    let mut cluster = moving();
    cluster.wish(|it| it.pause = 1);
    assert_eq!(cluster.settle().known_state(), Some(State::Paused));
    assert_eq!(cluster.counts("orders").0[3], 1);
    cluster.wish(|it| it.pause = 0);
    assert_eq!(cluster.settle().known_state(), Some(State::Even));
    assert_eq!(cluster.counts("orders").0[3], 2);
}

#[test]
fn reassignment_of_a_user_is_left_alone() {
    let mut cluster = started(4, true);
    cluster.create("orders", 1, 1, |_| SMALL);
    let idle = cluster.counts("orders").0.iter().position(|count| *count == 0).unwrap() as i32;
    cluster.kill(idle);
    let partitions = vec![ReassignablePartition { partition_index: 0, replicas: Some(vec![idle]) }];
    let topics = vec![ReassignableTopic { name: "orders".into(), partitions }];
    cluster.send(AlterPartitionReassignmentsRequest { topics, ..Default::default() }).unwrap();
    (0..20).for_each(|_| drop(cluster.tick(20)));
    cluster.wish(|it| it.cancels = true);
    assert_eq!((cluster.image().partition_counts().reassigning, cluster.has_throttle()), (1, false));
}

#[test]
fn cordoned_broker_gets_nothing_and_kafka_brokers_get_their_share() {
    let mut cluster = Cluster::new(1);
    (0..2).for_each(|id| cluster.add_broker(id, None, Some(100.0 * GIB)));
    cluster.create("orders", 12, 1, |_| SMALL);
    cluster.add_broker(2, None, None);
    cluster.add_broker(3, None, Some(100.0 * GIB));
    let broker = cluster.image().broker(NodeId(3)).unwrap();
    let (broker_epoch, cordoned_log_dirs) = (broker.epoch, Some(broker.log_dirs.clone()));
    let cordon = BrokerRegistrationChangeRecord {
        broker_id: 3,
        broker_epoch,
        cordoned_log_dirs,
        ..Default::default()
    };
    cluster.controller.replay(&cordon.into());
    cluster.wish(|it| it.enable = 1);
    assert_eq!(cluster.settle().known_state(), Some(State::Even));
    assert_eq!(cluster.counts("orders").0, [4, 4, 4, 0]);
}

#[test]
fn hot_partitions_are_separated_by_elections_alone() {
    let mut cluster = started(3, true);
    cluster.create("orders", 12, 3, |_| SMALL);
    let led = Vec::from_iter(cluster.partitions().filter(|(_, it)| it.leader == NodeId(0)).map(|(id, _)| id));
    led[..3]
        .iter()
        .for_each(|id| _ = cluster.loads.insert(*id, Load { produced: MIB, consumed: 9.0 * MIB, ..SMALL }));
    (0..14).for_each(|_| drop(cluster.tick(20)));
    assert_eq!(cluster.steps, 0, "the load must stay uneven for five minutes");
    cluster.settle();
    assert_eq!((cluster.traffic(), cluster.copied_bytes), (vec![14.0 * MIB; 3], 0.0));
    assert_eq!(cluster.counts("orders").1, [4; 3]);
}

#[test]
fn slight_change_of_the_load_is_reported_at_once_and_corrected_if_it_lasts() {
    let mut cluster = Cluster::new(1);
    (0..2).for_each(|id| cluster.add_broker(id, None, Some([100.0, 400.0][id as usize] * GIB)));
    cluster.create("orders", 32, 1, |_| Load { size: 4.95 * GIB, ..SMALL });
    cluster.wish(|it| (it.enable, it.rate_bytes) = (1, 1 << 30));
    (0..20).for_each(|_| drop(cluster.tick(20)));
    cluster.disks.insert(NodeId(0), 98.0 * GIB);
    let report = (0..80).map(|_| cluster.tick(20)).last().unwrap();
    assert_eq!((report.known_state(), cluster.steps), (Some(State::Waiting), 0));
    cluster.settle();
    assert_eq!(cluster.counts("orders").0, [14, 18]);
}

#[test]
fn full_disk_is_relieved_no_further_than_needed() {
    let mut cluster = Cluster::new(1);
    (0..2).for_each(|id| cluster.add_broker(id, None, Some([100.0, 400.0][id as usize] * GIB)));
    cluster.create("orders", 34, 1, |_| Load { size: 5.0 * GIB, ..SMALL });
    cluster.wish(|it| (it.enable, it.rate_bytes) = (1, 1 << 30));
    cluster.settle();
    assert_eq!(cluster.counts("orders").0, [15, 19]);
}

#[test]
fn partitions_that_are_added_during_a_move_get_the_usual_replicas() {
    let mut cluster = started(3, false);
    cluster.create("orders", 1, 1, |_| Load { size: 10.0 * GIB, ..SMALL });
    let holder = cluster.partitions().next().unwrap().1.leader;
    cluster.wish(|it| it.drain = Some(vec![holder.0]));
    (0..9).for_each(|_| drop(cluster.tick(1)));
    let counts = cluster.image().partition_counts();
    assert_eq!((counts.reassigning, counts.under_replicated), (1, 0));
    assert_eq!(cluster.image().topic("orders").unwrap().replication_factor(), 1);
}

#[test]
fn end_of_a_drain_refills_the_broker_at_once() {
    let mut cluster = started(4, true);
    cluster.create("orders", 12, 1, |_| SMALL);
    cluster.wish(|it| it.drain = Some(vec![3]));
    assert_eq!(cluster.settle().message, "broker 3 is drained");
    cluster.wish(|it| it.drain = Some(Vec::new()));
    (0..4).for_each(|_| drop(cluster.tick(20)));
    assert_eq!(cluster.counts("orders").0, [3; 4]);
}

#[test]
fn replicas_of_an_unregistered_broker_are_reported_and_can_be_drained() {
    let mut cluster = started(4, false);
    cluster.create("orders", 4, 2, |_| SMALL);
    cluster.kill(3);
    cluster.unregister(3);
    assert_eq!(cluster.settle().known_state(), Some(State::Off));
    cluster.wish(|it| it.drain = Some(vec![3]));
    cluster.settle();
    assert_eq!(cluster.counts("orders").0.iter().sum::<usize>(), 8);
}

#[test]
fn move_of_a_topic_that_throttles_all_replicas_has_a_rate_and_can_be_cancelled() {
    let mut cluster = started(1, false);
    cluster.create("orders", 1, 1, |_| Load { size: 10.0 * GIB, ..SMALL });
    let (name, value) = ("follower.replication.throttled.replicas".into(), Some("*".into()));
    cluster
        .controller
        .replay(&ConfigRecord { resource_type: 2, resource_name: "orders".into(), name, value }.into());
    grow(&mut cluster, 2);
    replicate(&mut cluster, "orders", 2);
    (0..9).for_each(|_| drop(cluster.tick(1)));
    assert_eq!(cluster.follower_rate(NodeId(1)), Some(50.0 * MIB));
    cluster.wish(|it| it.cancels = true);
    assert_eq!((cluster.counts("orders").0, cluster.follower_rate(NodeId(1))), (vec![1, 0], None));
}
