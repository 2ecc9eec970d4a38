//! Tests of replicas that report a stalled directory as CLOSED, and later report their directory again.

use super::brokers::Cluster;
use super::*;
use crate::metadata::directory::CLOSED;

fn mk_cluster(has_elr: bool, min_isr: usize) -> Cluster {
    let mut cluster = Cluster::new(3);
    if has_elr {
        cluster.enable_elr();
    }
    let (topic, min_isr) = (manual("t", &[(0, &[1, 2, 3])]), min_isr.to_string());
    cluster.quorum.create(with_config(topic, "min.insync.replicas", Some(&min_isr))).unwrap();
    cluster
}

/// Returns all orders in which three brokers can each report twice: first the stall, then its end.
fn orders() -> Vec<[i32; 6]> {
    let all = (0..729).map(|number| [1, 3, 9, 27, 81, 243].map(|unit| number / unit % 3 + 1));
    all.filter(|order: &[i32; 6]| (1..=3).all(|id| order.iter().filter(|it| **it == id).count() == 2))
        .collect()
}

/// Assumes that the leader commits a record whenever it may. Only the ISR of that time then has all committed records.
fn check(has_elr: bool, min_isr: usize, order: [i32; 6]) {
    let mut cluster = mk_cluster(has_elr, min_isr);
    let mut complete = vec![1, 2, 3];
    let is_closed = |cluster: &Cluster, id: i32| cluster.partition(0).directory(NodeId(id)) == Some(CLOSED);
    for id in order {
        let report = if is_closed(&cluster, id) { directory(id) } else { CLOSED };
        cluster.assign(id, report, None, 0).unwrap();
        let case = format!("ELR {has_elr}, min ISR {min_isr}, {order:?}: {:?}", cluster.partition(0));
        assert_eq!(cluster.assign(id, report, None, 0), Ok(0), "{case}");
        let (leader, isr, eligible) = cluster.state(0);
        assert!(isr.iter().chain(&eligible).all(|id| complete.contains(id)), "{case}");
        assert_eq!(cluster.partition(0).leader_recovery_state, 0, "{case}");
        assert_eq!(leader >= 0, complete.iter().any(|id| !is_closed(&cluster, *id)), "{case}");
        if leader >= 0 {
            assert!(isr.contains(&leader) && !isr.iter().any(|id| is_closed(&cluster, *id)), "{case}");
            // Without ELR, the controller does not track complete replicas outside the ISR.
            if isr.len() >= min_isr || !has_elr {
                complete = isr;
            }
        }
    }
    cluster.alter(cluster.mk_alteration(0, &[1, 2, 3])).1.unwrap();
}

#[test]
fn partition_has_a_leader_exactly_while_a_complete_replica_is_not_stalled() {
    assert_eq!(orders().len(), 90);
    for order in orders() {
        for min_isr in 1..=3 {
            check(false, min_isr, order);
            check(true, min_isr, order);
        }
    }
}

#[test]
fn replica_that_returns_while_its_broker_is_fenced_leads_after_the_unfencing() {
    for has_elr in [false, true] {
        let mut cluster = mk_cluster(has_elr, 2);
        for id in 1..=3 {
            cluster.assign(id, CLOSED, None, 0).unwrap();
            cluster.fence(id);
        }
        cluster.unfence(2);
        cluster.assign(3, directory(3), None, 0).unwrap();
        assert_eq!(cluster.state(0).0, -1);
        cluster.unfence(3);
        assert_eq!((cluster.state(0).0, cluster.partition(0).leader_recovery_state), (3, 0));
    }
}

#[test]
fn only_a_long_pause_of_the_controller_postpones_fencing() {
    let cluster = Cluster::new(2);
    for (pause_ms, fenced) in [(1_000, 1), (8_000, 0)] {
        let settings = cluster.quorum.0.settings.clone();
        let mut controller = Controller::new(settings, cluster.image().clone(), Timestamp(50_000), 1);
        controller.on_pause(Timestamp(60_000), pause_ms);
        assert_eq!(controller.on_deadline(Timestamp(60_000)).records.len(), fenced);
    }
}
