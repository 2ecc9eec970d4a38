//! Tests of sending and retrying directory assignments.

use std::sync::atomic::{AtomicUsize, Ordering};

use milena_protocol::messages::assign_replicas_to_dirs::{
    ResponseDirectoryData, ResponsePartitionData, ResponseTopicData,
};
use milena_sync::Mutex;

use super::*;

fn mk_response(request: &AssignReplicasToDirsRequest, code: ErrorCode) -> AssignReplicasToDirsResponse {
    let partition = |partition: &RequestPartitionData| ResponsePartitionData {
        partition_index: partition.partition_index,
        error_code: code.code(),
    };
    let topic = |topic: &RequestTopicData| ResponseTopicData {
        topic_id: topic.topic_id,
        partitions: topic.partitions.iter().map(partition).collect(),
    };
    let directory = |directory: &RequestDirectoryData| ResponseDirectoryData {
        id: directory.id,
        topics: directory.topics.iter().map(topic).collect(),
    };
    let directories = request.directories.iter().map(directory).collect();
    AssignReplicasToDirsResponse { directories, ..Default::default() }
}

fn key(partition: usize) -> Key {
    (TopicId(Uuid::max()), PartitionIndex(i32::try_from(partition).unwrap()))
}

#[tokio::test]
async fn assignments_are_retried_until_accepted_and_the_last_directory_wins() {
    let (assignments, stop, request_count) =
        (Assignments::default(), CancellationToken::new(), AtomicUsize::new(0));
    for partition in 0..BATCH_LIMITS.partitions_max + 2 {
        assignments.submit(key(partition), Uuid::from_u128(100));
    }
    assignments.submit(key(0), Uuid::from_u128(200));
    let assigned = Mutex::new(BTreeMap::new());
    let send = |request: AssignReplicasToDirsRequest| {
        assert_eq!((request.broker_id, request.broker_epoch), (1, 7));
        let code = match request_count.fetch_add(1, Ordering::Relaxed) {
            0 => ErrorCode::UnknownServerError,
            _ => ErrorCode::None,
        };
        let mut assigned = assigned.lock();
        for directory in request.directories.iter().filter(|_| code == ErrorCode::None) {
            for partition in &directory.topics[0].partitions {
                assigned.insert(partition.partition_index, directory.id);
            }
        }
        if assigned.len() == BATCH_LIMITS.partitions_max + 2 {
            stop.cancel();
        }
        std::future::ready(Ok(mk_response(&request, code)))
    };
    assignments.clone().run(send, || (NodeId(1), 7), stop.clone()).await;
    let assigned = assigned.into_inner();
    assert_eq!((assigned[&0], assigned[&1]), (Uuid::from_u128(200), Uuid::from_u128(100)));
    assert!(
        request_count.into_inner() >= 3,
        "one request is rejected, and the assignments do not fit into one request"
    );
}

#[test]
fn assignment_of_a_removed_replica_is_not_retried() {
    let assigned = BTreeMap::from([(key(0), Uuid::from_u128(100))]);
    for (code, should_retry) in [
        (ErrorCode::NotLeaderOrFollower, false),
        (ErrorCode::UnknownTopicId, false),
        (ErrorCode::NotController, true),
    ] {
        let response = mk_response(&request(NodeId(1), 7, &assigned), code);
        assert_eq!(to_retry(assigned.clone(), Ok(response)).len(), usize::from(should_retry), "{code}");
    }
    let as_a_whole =
        AssignReplicasToDirsResponse { error_code: ErrorCode::StaleBrokerEpoch.code(), ..Default::default() };
    assert_eq!(to_retry(assigned.clone(), Ok(as_a_whole)), assigned);
}
