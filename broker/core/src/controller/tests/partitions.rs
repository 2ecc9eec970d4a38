//! Tests of partition changes: AlterPartition, reassignments, elections and directory assignments.

use crate::controller::{ElectLeaders, ProcessGone};
use milena_protocol::messages::alter_partition::{
    AlterPartitionRequest, BrokerState, RequestPartitionData, RequestTopicData,
};
use milena_protocol::messages::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use milena_protocol::messages::assign_replicas_to_dirs::{self, AssignReplicasToDirsRequest};
use milena_protocol::messages::elect_leaders::TopicPartitions;

use super::brokers::{Cluster, CodeAndMessage};
use super::*;
use crate::metadata::PartitionImage;

/// One partition of an AlterPartition request, and the broker that sends it.
pub(super) struct Alteration {
    pub(super) broker_id: i32,
    pub(super) requested: RequestPartitionData,
}

impl Cluster {
    /// Returns the leader's id and its AlterPartition request for `isr`. All other fields keep their current values.
    pub(super) fn mk_alteration(&self, index: i32, isr: &[i32]) -> Alteration {
        let partition = self.partition(index);
        let replica = |id: &i32| BrokerState {
            broker_id: *id,
            broker_epoch: self.image().broker(NodeId(*id)).map_or(-1, |broker| broker.epoch),
        };
        let requested = RequestPartitionData {
            partition_index: index,
            leader_epoch: partition.leader_epoch.0,
            new_isr_with_epochs: isr.iter().map(replica).collect(),
            partition_epoch: partition.partition_epoch,
            leader_recovery_state: 0,
            ..Default::default()
        };
        Alteration { broker_id: partition.leader.0, requested }
    }

    pub(super) fn alter(
        &mut self,
        alteration: Alteration,
    ) -> (Vec<MetadataRecord>, Result<PartitionImage, ErrorCode>) {
        let Alteration { broker_id, requested } = alteration;
        let topic = RequestTopicData { topic_id: self.topic_id(), partitions: vec![requested] };
        let broker_epoch = self.epoch(broker_id);
        let request = AlterPartitionRequest { broker_id, broker_epoch, topics: vec![topic] };
        match self.send(ControllerRequest::AlterPartition(request)) {
            (records, ControllerReply::PartitionsAltered(Ok(mut topics))) => {
                (records, topics.remove(0).1.remove(0).1)
            }
            (_, other) => panic!("{other:?}"),
        }
    }

    pub(super) fn reassign(
        &mut self,
        index: i32,
        replicas: Option<&[i32]>,
        allow_replication_factor_change: bool,
    ) -> Result<Vec<MetadataRecord>, CodeAndMessage> {
        let partition =
            ReassignablePartition { partition_index: index, replicas: replicas.map(<[i32]>::to_vec) };
        let topic = ReassignableTopic { name: "t".into(), partitions: vec![partition] };
        let request = AlterPartitionReassignmentsRequest {
            allow_replication_factor_change,
            topics: vec![topic],
            ..Default::default()
        };
        self.send_for_one_partition(ControllerRequest::AlterPartitionReassignments(request))
    }

    pub(super) fn elect(
        &mut self,
        election_type: i8,
        index: i32,
    ) -> Result<Vec<MetadataRecord>, CodeAndMessage> {
        let topics = Some(vec![TopicPartitions { topic: "t".into(), partitions: vec![index] }]);
        self.send_for_one_partition(ControllerRequest::ElectLeaders(ElectLeaders { election_type, topics }))
    }

    /// Reports the directory of a broker's replica. Returns the number of resulting records.
    pub(super) fn assign(
        &mut self,
        broker_id: i32,
        directory: Uuid,
        topic_id: Option<Uuid>,
        index: i32,
    ) -> Result<usize, ErrorCode> {
        let topic = assign_replicas_to_dirs::RequestTopicData {
            topic_id: topic_id.unwrap_or(self.topic_id()),
            partitions: vec![assign_replicas_to_dirs::RequestPartitionData { partition_index: index }],
        };
        let placed = assign_replicas_to_dirs::RequestDirectoryData { id: directory, topics: vec![topic] };
        let broker_epoch = self.epoch(broker_id);
        let request = AssignReplicasToDirsRequest { broker_id, broker_epoch, directories: vec![placed] };
        match self.send(ControllerRequest::AssignReplicasToDirs(request)) {
            (records, ControllerReply::ReplicasAssigned(Ok(mut directories))) => {
                directories.remove(0).1.remove(0).1.remove(0).1.map(|()| records.len())
            }
            (_, other) => panic!("{other:?}"),
        }
    }

    fn send_for_one_partition(
        &mut self,
        request: ControllerRequest,
    ) -> Result<Vec<MetadataRecord>, CodeAndMessage> {
        match self.send(request) {
            (records, ControllerReply::Partitions(Ok(mut topics))) => match topics.remove(0).1.remove(0).1 {
                Ok(()) => Ok(records),
                Err(rejection) => Err((rejection.code, rejection.message.unwrap_or_default())),
            },
            (_, other) => panic!("{other:?}"),
        }
    }

    fn create(&mut self, assignments: &[(i32, &[i32])]) {
        self.quorum.create(manual("t", assignments)).unwrap();
    }

    pub(super) fn fence(&mut self, id: i32) {
        let gone =
            ControllerRequest::ProcessGone(ProcessGone { broker: NodeId(id), broker_epoch: self.epoch(id) });
        self.send(gone);
    }

    fn replicas(&self, index: i32) -> (Vec<i32>, Vec<i32>, Vec<i32>) {
        let numbers = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
        let partition = self.partition(index);
        (
            numbers(&partition.replicas),
            numbers(&partition.adding_replicas),
            numbers(&partition.removing_replicas),
        )
    }
}

#[test]
fn leader_shrinks_and_grows_its_isr() {
    let mut cluster = Cluster::new(3);
    cluster.create(&[(0, &[1, 2, 3])]);
    let (records, after) = cluster.alter(cluster.mk_alteration(0, &[1, 3]));
    let change = PartitionChangeRecord {
        partition_id: 0,
        topic_id: cluster.topic_id(),
        isr: Some(vec![1, 3]),
        ..Default::default()
    };
    assert_eq!(records, [change.into()]);
    let after = after.unwrap();
    assert_eq!((&after, after.leader_epoch.0, after.partition_epoch), (cluster.partition(0), 0, 1));
    cluster.alter(cluster.mk_alteration(0, &[1, 3, 2])).1.unwrap();
    assert_eq!(cluster.state(0), (1, vec![1, 3, 2], vec![]));
    let same = cluster.alter(cluster.mk_alteration(0, &[1, 3, 2]));
    assert_eq!((same.0.len(), same.1.unwrap().partition_epoch), (0, 2), "nothing changes");
}

#[test]
fn invalid_alter_partition_requests_get_the_right_error() {
    use ErrorCode::{
        FencedLeaderEpoch, IneligibleReplica, InvalidRequest, InvalidUpdateVersion, NotController,
        UnknownTopicOrPartition,
    };
    let mut cluster = Cluster::new(5);
    cluster.create(&[(0, &[1, 2, 3, 4])]);
    cluster.fence(3);
    cluster.alter(cluster.mk_alteration(0, &[1, 2])).1.unwrap();
    let mk = |isr: &[i32]| cluster.mk_alteration(0, isr);
    let with = |change: fn(&mut RequestPartitionData)| {
        let Alteration { broker_id, mut requested } = mk(&[1]);
        change(&mut requested);
        Alteration { broker_id, requested }
    };
    let table = [
        ("no such partition", with(|w| w.partition_index = 9), UnknownTopicOrPartition),
        ("newer leader epoch", with(|w| w.leader_epoch += 1), NotController),
        ("newer partition epoch", with(|w| w.partition_epoch += 1), NotController),
        ("older leader epoch", with(|w| w.leader_epoch -= 1), FencedLeaderEpoch),
        ("older partition epoch", with(|w| w.partition_epoch -= 1), InvalidUpdateVersion),
        ("not the leader", Alteration { broker_id: 2, ..mk(&[1]) }, InvalidRequest),
        ("no replica", mk(&[1, 5]), InvalidRequest),
        ("twice", mk(&[1, 1]), InvalidRequest),
        ("without the leader", mk(&[2]), InvalidRequest),
        ("empty ISR", mk(&[]), InvalidRequest),
        ("recovering again", with(|w| w.leader_recovery_state = 1), InvalidRequest),
        ("no such state", with(|w| w.leader_recovery_state = 2), InvalidRequest),
        ("fenced", mk(&[1, 3]), IneligibleReplica),
        (
            "restarted since",
            {
                let Alteration { broker_id, mut requested } = mk(&[1, 4]);
                requested.new_isr_with_epochs[1].broker_epoch -= 1;
                Alteration { broker_id, requested }
            },
            IneligibleReplica,
        ),
    ];
    for (name, requested, code) in table {
        let before = cluster.image().clone();
        assert_eq!(cluster.alter(requested).1, Err(code), "{name}");
        assert_eq!(*cluster.image(), before, "{name}");
    }
    let stale = AlterPartitionRequest { broker_id: 1, broker_epoch: -7, topics: vec![] };
    let reply = cluster.send(ControllerRequest::AlterPartition(stale)).1;
    let ControllerReply::PartitionsAltered(Err(rejection)) = reply else { panic!("{reply:?}") };
    assert_eq!(rejection.code, ErrorCode::StaleBrokerEpoch);
    let gone = RequestTopicData {
        topic_id: Uuid::from_u128(9),
        partitions: vec![cluster.mk_alteration(0, &[1]).requested],
    };
    let request = AlterPartitionRequest { broker_id: 1, broker_epoch: cluster.epoch(1), topics: vec![gone] };
    let reply = cluster.send(ControllerRequest::AlterPartition(request)).1;
    let ControllerReply::PartitionsAltered(Ok(topics)) = reply else { panic!("{reply:?}") };
    assert_eq!(topics[0].1[0].1, Err(ErrorCode::UnknownTopicId));
}

#[test]
fn replicas_move_and_the_leader_learns_that_it_is_replaced() {
    let mut cluster = Cluster::new(3);
    cluster.create(&[(0, &[1, 2])]);
    let records = cluster.reassign(0, Some(&[2, 3]), true).unwrap();
    let begun = PartitionChangeRecord {
        partition_id: 0,
        topic_id: cluster.topic_id(),
        replicas: Some(vec![2, 3, 1]),
        removing_replicas: Some(vec![1]),
        adding_replicas: Some(vec![3]),
        directories: Some(vec![directory(2), directory(3), directory(1)]),
        ..Default::default()
    };
    assert_eq!(records, [begun.into()]);
    assert_eq!(
        cluster.reassign(0, Some(&[2, 3]), true),
        Ok(vec![]),
        "the reassignment is already in progress"
    );
    let (records, response) = cluster.alter(cluster.mk_alteration(0, &[1, 2, 3]));
    let ended = PartitionChangeRecord {
        partition_id: 0,
        topic_id: cluster.topic_id(),
        isr: Some(vec![2, 3]),
        leader: 2,
        replicas: Some(vec![2, 3]),
        removing_replicas: Some(vec![]),
        adding_replicas: Some(vec![]),
        directories: Some(vec![directory(2), directory(3)]),
        ..Default::default()
    };
    assert_eq!((records, response), (vec![ended.into()], Err(ErrorCode::NewLeaderElected)));
}

#[test]
fn reassignments_without_new_replicas_complete_immediately() {
    let mut cluster = Cluster::new(3);
    cluster.create(&[(0, &[1, 2, 3])]);
    cluster.reassign(0, Some(&[3, 2, 1]), false).unwrap();
    assert_eq!(cluster.replicas(0), (vec![3, 2, 1], vec![], vec![]));
    assert_eq!(cluster.partition(0).leader_epoch.0, 0, "reordering does not change the leader");
    cluster.reassign(0, Some(&[1, 2]), true).unwrap();
    assert_eq!(cluster.replicas(0), (vec![1, 2], vec![], vec![]));
    assert_eq!(cluster.state(0), (1, vec![1, 2], vec![]));
    assert_eq!(cluster.partition(0).leader_epoch.0, 1, "removing a replica bumps the leader epoch");
}

#[test]
fn lowering_the_replication_factor_waits_for_all_remaining_replicas() {
    let mut cluster = Cluster::new(3);
    cluster.create(&[(0, &[1, 2, 3])]);
    cluster.alter(cluster.mk_alteration(0, &[1, 2])).1.unwrap();
    cluster.reassign(0, Some(&[2, 3]), true).unwrap();
    assert_eq!(cluster.replicas(0), (vec![2, 3, 1], vec![], vec![1]), "3 is not in sync");
    cluster.alter(cluster.mk_alteration(0, &[1, 2, 3])).0.len();
    assert_eq!(cluster.replicas(0), (vec![2, 3], vec![], vec![]));
}

#[test]
fn reassignment_is_replaced_by_another_and_cancelled() {
    let mut cluster = Cluster::new(4);
    cluster.create(&[(0, &[1, 2])]);
    cluster.reassign(0, Some(&[3, 2]), true).unwrap();
    cluster.reassign(0, Some(&[4, 2]), true).unwrap();
    assert_eq!(cluster.replicas(0), (vec![4, 2, 1, 3], vec![4], vec![1, 3]));
    cluster.reassign(0, Some(&[1, 2, 4]), true).unwrap();
    assert_eq!(cluster.replicas(0), (vec![1, 2, 4, 3], vec![4], vec![3]), "broker 1 is no longer removed");
    cluster.reassign(0, None, true).unwrap();
    assert_eq!(cluster.replicas(0), (vec![1, 2, 3], vec![], vec![]), "the removal of broker 3 is cancelled");
    let none = (ErrorCode::NoReassignmentInProgress, String::new());
    assert_eq!(cluster.reassign(0, None, true), Err(none));
}

#[test]
fn invalid_reassignments_are_rejected_with_kafka_messages() {
    use ErrorCode::{InvalidReplicaAssignment, InvalidReplicationFactor, UnknownTopicOrPartition};
    let mut cluster = Cluster::new(2);
    let missing = "Unable to find a topic named t.".to_owned();
    assert_eq!(cluster.reassign(0, None, true), Err((UnknownTopicOrPartition, missing)));
    cluster.create(&[(0, &[1])]);
    let includes = |rest: &str| format!("The manual partition assignment includes {rest}");
    for (index, replicas, resize, code, message) in [
        (7, &[2][..], true, UnknownTopicOrPartition, "Unable to find partition t:7.".to_owned()),
        (0, &[], true, InvalidReplicaAssignment, includes("an empty replica list.")),
        (0, &[2, 2], true, InvalidReplicaAssignment, includes("the broker 2 more than once.")),
        (0, &[9, 9], true, InvalidReplicaAssignment, includes("broker 9, but no such broker is registered.")),
        (
            0,
            &[1, 2],
            false,
            InvalidReplicationFactor,
            "The replication factor is changed from 1 to 2".to_owned(),
        ),
    ] {
        assert_eq!(cluster.reassign(index, Some(replicas), resize), Err((code, message)));
    }
}

#[test]
fn cancellation_that_would_lose_records_needs_permission() {
    let mut cluster = Cluster::new(2);
    cluster.create(&[(0, &[1])]);
    cluster.reassign(0, Some(&[2]), true).unwrap();
    let lost = PartitionChangeRecord {
        partition_id: 0,
        topic_id: cluster.topic_id(),
        isr: Some(vec![2]),
        leader: 2,
        ..Default::default()
    };
    cluster.quorum.0.replay(&lost.into());
    let message =
        "Unable to revert partition assignment for t:0 because it would require an unclean leader election.";
    let rejected = Err((ErrorCode::InvalidReplicaAssignment, message.to_owned()));
    assert_eq!(cluster.reassign(0, None, true), rejected);
    cluster
        .quorum
        .alter(ResourceType::Topic, "t", &[("unclean.leader.election.enable", 0, Some("true"))])
        .unwrap();
    cluster.reassign(0, None, true).unwrap();
    assert_eq!((cluster.state(0), cluster.replicas(0).0), ((1, vec![1], vec![]), vec![1]));
}

#[test]
fn leaders_are_elected_as_asked() {
    use ErrorCode::{
        ElectionNotNeeded, EligibleLeadersNotAvailable, InvalidRequest, PreferredLeaderNotAvailable,
        UnknownTopicOrPartition,
    };
    let code = |result: Result<Vec<MetadataRecord>, CodeAndMessage>| {
        result.map(|records| records.len()).map_err(|r| r.0)
    };
    let mut cluster = Cluster::new(2);
    assert_eq!(code(cluster.elect(0, 0)), Err(UnknownTopicOrPartition));
    cluster.create(&[(0, &[1, 2])]);
    assert_eq!(code(cluster.elect(0, 4)), Err(UnknownTopicOrPartition));
    assert_eq!(code(cluster.elect(0, 0)), Err(ElectionNotNeeded));
    cluster.fence(1);
    assert_eq!(code(cluster.elect(0, 0)), Err(PreferredLeaderNotAvailable));
    assert_eq!(code(cluster.elect(1, 0)), Err(ElectionNotNeeded));
    cluster.start(1);
    cluster.alter(cluster.mk_alteration(0, &[2, 1])).1.unwrap();
    assert_eq!(code(cluster.elect(0, 0)), Ok(1));
    assert_eq!(cluster.state(0).0, 1);
    cluster.alter(cluster.mk_alteration(0, &[1])).1.unwrap();
    cluster.fence(1);
    assert_eq!(cluster.state(0), (-1, vec![1], vec![]));
    assert_eq!(code(cluster.elect(1, 0)), Ok(1));
    assert_eq!((cluster.state(0), cluster.partition(0).leader_recovery_state), ((2, vec![2], vec![]), 1));
    cluster.fence(2);
    assert_eq!(code(cluster.elect(1, 0)), Err(EligibleLeadersNotAvailable));
    let reply =
        cluster.send(ControllerRequest::ElectLeaders(ElectLeaders { election_type: 7, topics: None })).1;
    let ControllerReply::Partitions(Err(rejection)) = reply else { panic!("{reply:?}") };
    assert_eq!(rejection.code, InvalidRequest);
    let (_, reply) =
        cluster.send(ControllerRequest::ElectLeaders(ElectLeaders { election_type: 0, topics: None }));
    let ControllerReply::Partitions(Ok(topics)) = reply else { panic!("{reply:?}") };
    assert_eq!(topics[0].1.len(), 1, "one partition is not led by its preferred replica");
}

#[test]
fn leader_reports_its_recovery() {
    let mut cluster = Cluster::new(2);
    cluster.create(&[(0, &[1, 2])]);
    cluster.alter(cluster.mk_alteration(0, &[1])).1.unwrap();
    cluster.fence(1);
    cluster.elect(1, 0).unwrap();
    cluster.start(1);
    let still = |cluster: &Cluster, isr: &[i32]| {
        let Alteration { broker_id, requested } = cluster.mk_alteration(0, isr);
        Alteration { broker_id, requested: RequestPartitionData { leader_recovery_state: 1, ..requested } }
    };
    assert_eq!(cluster.alter(still(&cluster, &[2, 1])).1, Err(ErrorCode::InvalidRequest));
    cluster.alter(still(&cluster, &[2])).1.unwrap();
    cluster.alter(cluster.mk_alteration(0, &[2, 1])).1.unwrap();
    assert_eq!(cluster.partition(0).leader_recovery_state, 0);
}

#[test]
fn preferred_leaders_are_elected_automatically() {
    let mut cluster = Cluster::new(2);
    cluster.create(&[(0, &[1, 2]), (1, &[1, 2])]);
    cluster.fence(1);
    cluster.start(1);
    cluster.alter(cluster.mk_alteration(0, &[2, 1])).1.unwrap();
    assert_eq!((cluster.state(0).0, cluster.state(1).0), (2, 2));
    (1..=35).for_each(|second| {
        cluster.wait_until(second * 8_000);
        [1, 2].iter().for_each(|id| drop(cluster.heartbeat(cluster.mk_heartbeat(*id))));
    });
    assert_eq!((cluster.state(0).0, cluster.state(1).0), (2, 2), "five minutes are not over");
    [288_000, 296_000, 300_000].into_iter().for_each(|now| {
        cluster.wait_until(now);
        [1, 2].iter().for_each(|id| drop(cluster.heartbeat(cluster.mk_heartbeat(*id))));
    });
    assert_eq!((cluster.state(0).0, cluster.state(1).0), (1, 2), "broker 1 is not in the ISR of partition 1");
}

#[test]
fn unclean_election_runs_periodically_if_enabled() {
    let mut cluster = Cluster::new(2);
    cluster.create(&[(0, &[1, 2])]);
    cluster.alter(cluster.mk_alteration(0, &[1])).1.unwrap();
    cluster.fence(1);
    let allow = [("unclean.leader.election.enable", 0, Some("true"))];
    cluster.quorum.alter(ResourceType::Topic, "t", &allow).unwrap();
    assert_eq!(cluster.state(0), (-1, vec![1], vec![]));
    (1..=38).for_each(|second| {
        cluster.wait_until(second * 8_000);
        cluster.heartbeat(cluster.mk_heartbeat(2)).1.unwrap();
    });
    assert_eq!(cluster.state(0), (2, vec![2], vec![]));
}

#[test]
fn replicas_are_assigned_to_directories() {
    let mut cluster = Cluster::new(2);
    cluster.create(&[(0, &[1, 2]), (1, &[1, 2])]);
    let mut assign = |broker_id, directory, topic_id, index| {
        let result = cluster.assign(broker_id, directory, topic_id, index);
        (result, cluster.partition(0).directories.clone(), cluster.state(0))
    };
    let (home, led) = (vec![directory(1), directory(2)], (1, vec![1, 2], vec![]));
    assert_eq!(assign(1, directory(1), None, 0), (Ok(0), home.clone(), led.clone()));
    let unknown = Some(Uuid::from_u128(9));
    assert_eq!(assign(1, directory(1), unknown, 0).0, Err(ErrorCode::UnknownTopicId));
    assert_eq!(assign(1, directory(1), None, 9).0, Err(ErrorCode::UnknownTopicOrPartition));
    let lost = (Ok(2), vec![directory(7), directory(2)], (2, vec![2], vec![]));
    assert_eq!(assign(1, directory(7), None, 0), lost, "the directory is not registered");
}

#[test]
fn partition_that_is_listed_twice_is_altered_once() {
    let mut cluster = Cluster::new(3);
    cluster.create(&[(0, &[1, 2, 3])]);
    let topics = [[1, 2], [1, 3]].map(|isr| RequestTopicData {
        topic_id: cluster.topic_id(),
        partitions: vec![cluster.mk_alteration(0, &isr).requested],
    });
    let request =
        AlterPartitionRequest { broker_id: 1, broker_epoch: cluster.epoch(1), topics: topics.into() };
    let (records, reply) = cluster.send(ControllerRequest::AlterPartition(request));
    let ControllerReply::PartitionsAltered(Ok(topics)) = reply else { panic!("the request failed") };
    assert_eq!(topics[0].1[0].1.as_ref(), Ok(cluster.partition(0)));
    assert_eq!(topics[1].1[0].1, Err(ErrorCode::InvalidUpdateVersion));
    assert_eq!((records.len(), cluster.state(0)), (1, (1, vec![1, 2], vec![])));
}
