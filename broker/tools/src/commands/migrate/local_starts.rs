//! Finds the replicas of a broker whose oldest records are only in object storage. A restored topic has no visible key.

use std::collections::BTreeMap;

use milena_client::{ClientError, Connection};
use milena_core::migrate::{Code, Report};
use milena_protocol::messages::list_offsets::{
    EARLIEST, EARLIEST_LOCAL, ListOffsetsPartition, ListOffsetsTopic,
};
use milena_protocol::messages::{ListOffsetsRequest, MetadataResponse};
use milena_protocol::{ByteString, ErrorCode};

const PARTITIONS_PER_REQUEST_MAX: usize = 1000;
/// Followers also respond to this id. They can have fewer local records than their leader.
const DEBUGGING_REPLICA_ID: i32 = -2;

/// A topic and a partition index.
type Partition = (ByteString, i32);

pub(super) async fn check(
    connection: &Connection,
    node: i32,
    metadata: &MetadataResponse,
    report: &mut Report,
) -> Result<(), ClientError> {
    let mut replicas: Vec<Partition> = Vec::new();
    for topic in &metadata.topics {
        // Any other replica is already a blocker.
        let in_sync = topic.partitions.iter().filter(|it| it.isr_nodes.contains(&node));
        replicas.extend(in_sync.map(|it| (topic.name.clone().unwrap_or_default(), it.partition_index)));
    }
    for partitions in replicas.chunks(PARTITIONS_PER_REQUEST_MAX) {
        // In this order, retention between the two requests causes no finding.
        let local_starts = offsets(connection, partitions, EARLIEST_LOCAL).await?;
        let log_starts = offsets(connection, partitions, EARLIEST).await?;
        for ((topic, index), starts) in partitions.iter().zip(log_starts.into_iter().zip(local_starts)) {
            match starts {
                (Ok(log_start), Ok(local_start)) => {
                    report.check_local_start(topic, *index, log_start, local_start)
                }
                (Err(reason), _) | (_, Err(reason)) => {
                    let remedy = format!(
                        "The first offset was not read. Resolve this error and check again: {reason}"
                    );
                    report.add_partition(Code::NotChecked, topic, *index, &remedy);
                }
            }
        }
    }
    Ok(())
}

/// Returns the offset or the error of each partition, in order.
async fn offsets(
    connection: &Connection,
    partitions: &[Partition],
    timestamp: i64,
) -> Result<Vec<Result<i64, &'static str>>, ClientError> {
    let requested =
        |it: &Partition| ListOffsetsPartition { partition_index: it.1, timestamp, ..Default::default() };
    let topics = partitions
        .chunk_by(|one, next| one.0 == next.0)
        .map(|same| ListOffsetsTopic {
            name: same[0].0.clone(),
            partitions: same.iter().map(requested).collect(),
        })
        .collect();
    let request = ListOffsetsRequest { replica_id: DEBUGGING_REPLICA_ID, topics, ..Default::default() };
    let mut found = BTreeMap::new();
    for topic in connection.send(&request).await?.topics {
        for part in topic.partitions {
            let offset = if part.error_code == 0 {
                Ok(part.offset)
            } else {
                Err(ErrorCode::from(part.error_code).name())
            };
            found.insert((topic.name.clone(), part.partition_index), offset);
        }
    }
    Ok(partitions.iter().map(|it| found.remove(it).unwrap_or(Err("no response"))).collect())
}
