//! Tests of replicas that have lost their log. They leave the ISR, and lead only if an admin or the topic's configuration allows
//! it.

use super::brokers::Cluster;
use super::*;
use crate::controller::{ProcessGone, ReportLogEndsRequest, ReportedLog};
use crate::metadata::directory::{CLOSED, INCOMPLETE, LOST, UNASSIGNED};

/// The second directory of a broker.
fn second(broker: i32) -> Uuid {
    directory(100 + broker)
}

impl Cluster {
    /// Creates three brokers with two directories each and ELR enabled. Partitions 0 and 1 have a replica on every broker.
    /// Partition 1 is in the second directories.
    fn with_two_directories() -> Self {
        let mut cluster = Self::new(0);
        cluster.enable_elr();
        (1..=3).for_each(|id| cluster.start_with(id, true, &[directory(id), second(id)]));
        let topic = manual("t", &[(0, &[1, 2, 3]), (1, &[1, 2, 3])]);
        cluster.quorum.create(with_config(topic, "min.insync.replicas", Some("2"))).unwrap();
        for id in 1..=3 {
            cluster.assign(id, directory(id), None, 0).unwrap();
            cluster.assign(id, second(id), None, 1).unwrap();
        }
        cluster
    }

    /// Registers a new incarnation of a broker with these directories and unfences it.
    fn start_with(&mut self, id: i32, is_clean: bool, log_dirs: &[Uuid]) {
        self.register_with(id, is_clean, log_dirs);
        self.unfence(id);
    }

    fn register_with(&mut self, id: i32, is_clean: bool, log_dirs: &[Uuid]) {
        let epoch = self.image().broker(NodeId(id)).filter(|_| is_clean).map(|broker| broker.epoch);
        let request = BrokerRegistrationRequest {
            previous_broker_epoch: epoch.unwrap_or(-1),
            log_dirs: log_dirs.to_vec(),
            ..incarnation(id, self.image().next_offset().0)
        };
        if !is_clean && self.image().broker(NodeId(id)).is_some() {
            let gone = ControllerRequest::ProcessGone(ProcessGone {
                broker: NodeId(id),
                broker_epoch: self.epoch(id),
            });
            self.send(gone);
        }
        self.register(request).unwrap();
    }
}

/// Returns a cluster whose brokers have all lost writes. Broker 3 has led last.
fn without_candidates() -> Cluster {
    let mut cluster = Cluster::with_two_directories();
    (1..=3).for_each(|id| cluster.register_with(id, false, &[directory(id), second(id)]));
    cluster.assign(3, INCOMPLETE, None, 0).unwrap();
    (1..=3).for_each(|id| cluster.unfence(id));
    assert_eq!((cluster.state(0).0, cluster.partition(0).last_leader()), (-1, Some(NodeId(3))));
    cluster
}

fn reported(cluster: &Cluster, (last_epoch, end): (i32, i64)) -> ReportedLog {
    ReportedLog {
        topic_id: cluster.image().topic("t").unwrap().id.0,
        leader_epoch: cluster.partition(0).leader_epoch.0,
        last_epoch,
        end: Offset(end),
        ..Default::default()
    }
}

fn report(cluster: &mut Cluster, broker_id: i32, end: (i32, i64), is_damaged: bool) {
    send_report(cluster, broker_id, ReportedLog { is_damaged, ..reported(cluster, end) });
}

fn send_report(cluster: &mut Cluster, broker_id: i32, log: ReportedLog) {
    let request = ReportLogEndsRequest { broker_id, broker_epoch: cluster.epoch(broker_id), logs: vec![log] };
    cluster.send(ControllerRequest::ReportLogEnds(request));
}

#[test]
fn longest_log_leads_once_all_replicas_have_reported() {
    for (ends, is_damaged, leader) in [
        ([(0, 100), (0, 90), (0, 10)], false, 1),
        ([(0, 100), (1, 90), (0, 10)], false, 2),
        ([(0, 10), (0, 10), (0, 10)], false, 3),
        ([(-1, -1), (-1, 100), (1, 10)], false, 2),
        ([(0, 100), (0, 90), (-1, -1)], false, -1),
        ([(0, 100), (0, 90), (0, 10)], true, -1),
    ] {
        let mut cluster = without_candidates();
        for (id, end) in (1..).zip(ends) {
            assert_eq!(cluster.state(0).0, -1, "{ends:?}");
            report(&mut cluster, id, end, is_damaged && id == 3);
        }
        assert_eq!(cluster.state(0).0, leader, "{ends:?}");
    }
}

#[test]
fn mixed_log_with_holes_leads_once_another_replica_keeps_its_log() {
    let mut cluster = without_candidates();
    let mixed = |cluster: &Cluster, end| ReportedLog { is_mixed: true, ..reported(cluster, (0, end)) };
    let logs = [
        mixed(&cluster, 10),
        mixed(&cluster, 90),
        ReportedLog { holes_end: Offset(50), ..mixed(&cluster, 100) },
    ];
    (1..).zip(logs).for_each(|(id, log)| send_report(&mut cluster, id, log));
    assert_eq!(cluster.state(0).0, -1);
    report(&mut cluster, 2, (0, 90), false);
    assert_eq!(cluster.state(0).0, 3);
}

#[test]
fn report_of_an_earlier_process_does_not_count_and_an_admin_gets_the_longest_known_log() {
    let mut cluster = without_candidates();
    report(&mut cluster, 1, (0, 100), false);
    cluster.start_with(1, true, &[directory(1), second(1)]);
    report(&mut cluster, 2, (0, 90), false);
    report(&mut cluster, 3, (0, 10), false);
    assert_eq!(cluster.state(0).0, -1);
    cluster.elect(1, 0).unwrap();
    assert_eq!(cluster.state(0), (2, vec![2], vec![]));
}

#[test]
fn replica_whose_directory_does_not_come_back_is_not_eligible() {
    let mut cluster = Cluster::with_two_directories();
    cluster.register_with(2, true, &[directory(2), second(2)]);
    cluster.register_with(1, true, &[directory(1)]);
    assert_eq!(cluster.state(0), (3, vec![3], vec![1]));
    assert_eq!(cluster.state(1), (3, vec![3], vec![]), "1 lost the log of partition 1");
    cluster.register_with(3, true, &[directory(3), second(3)]);
    assert_eq!(cluster.state(1), (-1, vec![], vec![3]));
    cluster.unfence(1);
    assert_eq!(cluster.state(0).0, 1);
    assert_eq!(cluster.state(1).0, -1, "3 has the records");
    assert_eq!(cluster.assign(1, directory(1), None, 1), Ok(1));
    assert_eq!(cluster.partition(1).directory(NodeId(1)), Some(LOST), "a new log holds nothing");
    assert_eq!(cluster.state(1).0, -1);
    cluster.unfence(3);
    assert_eq!(cluster.state(1), (3, vec![3], vec![]));
    assert_eq!(cluster.assign(1, directory(1), None, 1), Ok(0), "the replica must catch up first");
    cluster.alter(cluster.mk_alteration(1, &[3, 1])).1.unwrap();
    assert_eq!(cluster.assign(1, directory(1), None, 1), Ok(1));
    assert_eq!(cluster.partition(1).directory(NodeId(1)), Some(directory(1)));
}

#[test]
fn replica_that_is_reported_as_lost_leads_only_when_that_is_asked_for() {
    let mut cluster = Cluster::with_two_directories();
    for id in [3, 2] {
        cluster.register_with(id, true, &[directory(id), second(id)]);
    }
    cluster.register_with(1, true, &[directory(1), second(1)]);
    assert_eq!(cluster.state(0), (-1, vec![], vec![1, 2]));
    // The directory is there, and empty.
    assert!(cluster.assign(1, LOST, None, 0).is_ok());
    assert_eq!(cluster.state(0), (-1, vec![], vec![2]));
    cluster.unfence(1);
    assert_eq!(cluster.state(0).0, -1);
    let rejected = cluster.elect(0, 0).unwrap_err();
    assert_eq!(rejected.0, ErrorCode::PreferredLeaderNotAvailable);
    cluster.elect(1, 0).unwrap();
    assert_eq!(cluster.state(0), (1, vec![1], vec![]));
    let partition = cluster.partition(0);
    assert_eq!((partition.directory(NodeId(1)), partition.leader_recovery_state), (Some(UNASSIGNED), 1));
}

#[test]
fn partition_without_any_log_restarts_empty_if_unclean_election_is_enabled() {
    let mut cluster = Cluster::with_two_directories();
    let allow = [("unclean.leader.election.enable", 0, Some("true"))];
    for id in 1..=3 {
        cluster.register_with(id, false, &[directory(id), second(id)]);
        cluster.assign(id, LOST, None, 0).unwrap();
        cluster.unfence(id);
    }
    assert_eq!(cluster.state(0), (-1, vec![], vec![]), "all logs are lost and unclean election is off");
    cluster.quorum.alter(ResourceType::Topic, "t", &allow).unwrap();
    (1..=38).for_each(|second| {
        cluster.wait_until(second * 8_000);
        (1..=3).for_each(|id| drop(cluster.heartbeat(cluster.mk_heartbeat(id))));
    });
    assert_eq!(cluster.state(0), (1, vec![1], vec![]));
}

#[test]
fn partition_with_a_missing_disk_restarts_empty_on_request() {
    let mut cluster = Cluster::new(0);
    cluster.enable_elr();
    cluster.start_with(1, true, &[directory(1), second(1)]);
    cluster.quorum.create(manual("t", &[(0, &[1])])).unwrap();
    cluster.assign(1, second(1), None, 0).unwrap();
    cluster.start_with(1, false, &[directory(1)]);
    assert_eq!(cluster.state(0), (-1, vec![], vec![]), "the disk may come back");
    assert_eq!(cluster.partition(0).directory(NodeId(1)), Some(second(1)));
    cluster.elect(1, 0).unwrap();
    assert_eq!(cluster.state(0), (1, vec![1], vec![]));
    assert_eq!(cluster.partition(0).directory(NodeId(1)), Some(directory(1)));
}

/// Simulates a full cluster restart: the new controller has not received any heartbeat yet.
fn restart_controller(cluster: &mut Cluster) {
    let (settings, image) = (cluster.quorum.0.settings.clone(), cluster.image().clone());
    cluster.quorum = Quorum(Controller::new(settings, image, Timestamp(cluster.now), 1));
}

#[test]
fn isr_after_a_full_restart_does_not_depend_on_the_start_order() {
    for order in [[1, 2, 3], [2, 3, 1], [3, 1, 2], [2, 1, 3]] {
        let mut cluster = Cluster::with_two_directories();
        cluster.quorum.alter(ResourceType::Topic, "t", &[("min.insync.replicas", 0, Some("1"))]).unwrap();
        restart_controller(&mut cluster);
        for id in order {
            // Broker 1 restarts without its second disk.
            let log_dirs = if id == 1 { vec![directory(1)] } else { vec![directory(id), second(id)] };
            cluster.start_with(id, true, &log_dirs);
        }
        let (leader, isr, _) = cluster.state(1);
        assert!([2, 3].contains(&leader) && !isr.contains(&1), "{order:?}: {:?}", cluster.state(1));
    }
}

#[test]
fn fenced_broker_does_not_block_a_live_leader() {
    let mut cluster = Cluster::with_two_directories();
    restart_controller(&mut cluster);
    cluster.register_with(2, true, &[directory(2), second(2)]);
    assert_eq!(cluster.state(0), (1, vec![1, 2, 3], vec![]), "broker 1 is not yet known to be alive");
    cluster.heartbeat(cluster.mk_heartbeat(1)).1.unwrap();
    assert_eq!(cluster.state(0), (1, vec![1, 3], vec![]));
}

#[test]
fn last_replica_in_sync_stays_eligible_if_its_log_is_closed_but_not_if_it_is_incomplete() {
    for (report, eligible, leader) in [(CLOSED, vec![1, 2], 1), (INCOMPLETE, vec![2], -1)] {
        let mut cluster = Cluster::with_two_directories();
        [3, 2].into_iter().for_each(|id| cluster.register_with(id, true, &[directory(id), second(id)]));
        cluster.assign(1, report, None, 0).unwrap();
        assert_eq!(cluster.state(0), (-1, vec![], eligible));
        cluster.assign(1, directory(1), None, 0).unwrap();
        assert_eq!(cluster.state(0).0, leader);
    }
}

#[test]
fn unclean_election_prefers_an_incomplete_log_to_none() {
    let mut cluster = Cluster::with_two_directories();
    [3, 2, 1].into_iter().for_each(|id| cluster.register_with(id, true, &[directory(id), second(id)]));
    for (id, report) in [(1, LOST), (2, INCOMPLETE)] {
        cluster.assign(id, report, None, 0).unwrap();
        cluster.unfence(id);
    }
    assert_eq!(cluster.state(0), (-1, vec![], vec![]));
    cluster.elect(1, 0).unwrap();
    assert_eq!(cluster.state(0), (2, vec![2], vec![]));
}

#[test]
fn last_known_leader_is_elected_when_no_log_is_complete() {
    let mut cluster = Cluster::with_two_directories();
    for (id, report) in [(3, LOST), (2, INCOMPLETE), (1, INCOMPLETE)] {
        cluster.assign(id, report, None, 0).unwrap();
    }
    assert_eq!(cluster.state(0), (-1, vec![], vec![]));
    cluster.assign(1, directory(1), None, 0).unwrap();
    assert_eq!(cluster.state(0), (1, vec![1], vec![]));
}

#[test]
fn truncated_copy_prevents_the_election_of_a_log_that_lacks_its_committed_records() {
    for (truncated_end, leader) in [(100, 1), (101, -1)] {
        let mut cluster = without_candidates();
        report(&mut cluster, 1, (0, 100), false);
        report(&mut cluster, 2, (0, 90), false);
        let log = ReportedLog { truncated_end: Offset(truncated_end), ..reported(&cluster, (0, 10)) };
        send_report(&mut cluster, 3, log);
        assert_eq!(cluster.state(0).0, leader);
    }
}
