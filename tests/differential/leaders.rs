//! Random reassignment and election requests. With one broker nothing can move, so only the errors are compared.

use milena_protocol::messages::alter_partition_reassignments::{ReassignablePartition, ReassignableTopic};
use milena_protocol::messages::elect_leaders::TopicPartitions;
use milena_protocol::messages::list_partition_reassignments::ListPartitionReassignmentsTopics;
use milena_protocol::messages::{
    AlterPartitionReassignmentsRequest, ElectLeadersRequest, ListPartitionReassignmentsRequest,
    UnregisterBrokerRequest, UnregisterControllerRequest,
};
use milena_tests::Random;

use crate::lockstep::{Effect, Lockstep};
use crate::side::Side;
use crate::topics::{name, replicas};

const PARTITIONS: &[i32] = &[0, 0, 1, 2];
const ODD_PARTITIONS: &[i32] = &[-1, 77, i32::MAX];

/// Requests reassignments.
pub(crate) fn reassign(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, _: &Side| AlterPartitionReassignmentsRequest {
        timeout_ms: 30_000,
        allow_replication_factor_change: random.percent(80),
        topics: random.several(2, |random| ReassignableTopic {
            name: name(random).into(),
            partitions: random.several(2, |random| ReassignablePartition {
                partition_index: random.mostly(PARTITIONS, ODD_PARTITIONS),
                replicas: random.percent(70).then(|| replicas(random)),
            }),
        }),
    };
    lockstep.compare(random, Effect::ChangesMetadata, make, |_, _| {});
}

/// Lists reassignments.
pub(crate) fn list_reassignments(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, _: &Side| ListPartitionReassignmentsRequest {
        timeout_ms: 30_000,
        topics: random.percent(60).then(|| {
            random.several(2, |random| ListPartitionReassignmentsTopics {
                name: name(random).into(),
                partition_indexes: random.several(2, |random| random.mostly(PARTITIONS, ODD_PARTITIONS)),
            })
        }),
    };
    lockstep.compare(random, Effect::Reads, make, |_, _| {});
}

/// Requests leader elections.
pub(crate) fn elect(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, _: &Side| ElectLeadersRequest {
        election_type: random.mostly(&[0, 1], &[-1, 2]),
        topic_partitions: random.percent(70).then(|| {
            random.several(2, |random| TopicPartitions {
                topic: name(random).into(),
                partitions: random.several(2, |random| random.mostly(PARTITIONS, ODD_PARTITIONS)),
            })
        }),
        timeout_ms: 30_000,
    };
    lockstep.compare(random, Effect::ChangesMetadata, make, |_, response| {
        response.replica_election_results.sort_by(|a, b| a.topic.cmp(&b.topic));
    });
}

/// Unregisters unknown brokers, unknown controllers and the active controller.
pub(crate) fn unregister(lockstep: &mut Lockstep, random: &mut Random) {
    let make = |random: &mut Random, _: &Side| UnregisterBrokerRequest {
        broker_id: random.choose(&[-1, 7, i32::MAX]),
    };
    lockstep.compare(random, Effect::ChangesMetadata, make, |_, _| {});
    let make = |random: &mut Random, _: &Side| UnregisterControllerRequest {
        controller_id: random.choose(&[-1, 1, 7]),
    };
    lockstep.compare(random, Effect::ChangesMetadata, make, |_, _| {});
}
