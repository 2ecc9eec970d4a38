//! Reads a storage topic during the faults, with random replicas, offsets and isolation levels. A replica that is renaming files
//! is read immediately.

use std::time::Duration;

use milena_client::Admin;
use milena_protocol::messages::ListOffsetsRequest;
use milena_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsTopic};
use milena_protocol::{ErrorCode, NodeId, TopicId};
use milena_sim_runtime::Random;
use tokio::time::timeout;

use super::Workload;
use super::fetched::Fetch;
use super::model::Model;
use super::topic::{Location, Topic};
use crate::clients::Client;
use crate::history::PartitionName;

/// After this time the reader switches to another replica.
const FETCH_TIMEOUT: Duration = Duration::from_millis(500);
/// The replica id that allows a ListOffsets request to a follower.
const DEBUGGING_REPLICA_ID: i32 = -2;
const EARLIEST_TIMESTAMP: i64 = -2;

/// Reads until the client is stopped.
pub(super) async fn run(client: Client, workload: Workload, topic: Topic, mut random: Random) {
    let admin = client.admin("storage-reader");
    let mut location = None;
    while !client.stop.is_cancelled() {
        let pause = Duration::from_millis(random.between(10, 200));
        let renaming = timeout(pause, workload.background.next_rename()).await.ok();
        if location.is_none() {
            location = topic.locate(&admin).await;
        }
        let Some(known) = &location else { continue };
        let Some(fetch) = plan(&workload.model, known, renaming, &mut random) else { continue };
        let read = timeout(FETCH_TIMEOUT, read(&admin, &workload.model, &topic, fetch)).await;
        if read.ok().flatten().is_none() {
            location = None;
        }
    }
}

fn plan(model: &Model, at: &Location, renaming: Option<NodeId>, random: &mut Random) -> Option<Fetch> {
    let (start, end) = model.bounds(at.id);
    let offset =
        if random.one_in(3) { start } else { random.between(start as u64, end as u64).cast_signed() };
    let renaming = renaming.filter(|node| at.replicas.contains(node));
    Some(Fetch {
        topic_id: at.id,
        node: renaming.or(random.pick(&at.replicas).copied())?,
        offset,
        is_read_committed: !random.one_in(4),
        bytes_max: random.between(1, 6_000) as i32,
    })
}

async fn read(admin: &Admin, model: &Model, topic: &Topic, fetch: Fetch) -> Option<()> {
    match fetch.send(admin).await {
        Ok(fetched) => model.fetched(topic, &fetched),
        Err(ErrorCode::OffsetOutOfRange) => {
            log_start(admin, model, topic, fetch.topic_id, fetch.node).await?;
        }
        Err(_) => return None,
    }
    Some(())
}

/// Sends ListOffsets to a leader or a follower.
pub(crate) async fn earliest_offset(
    admin: &Admin,
    (topic, index): &PartitionName,
    node: NodeId,
) -> Option<i64> {
    let partition =
        ListOffsetsPartition { partition_index: *index, timestamp: EARLIEST_TIMESTAMP, ..Default::default() };
    let topics = vec![ListOffsetsTopic { name: topic.as_str().into(), partitions: vec![partition] }];
    let request = ListOffsetsRequest { replica_id: DEBUGGING_REPLICA_ID, topics, ..Default::default() };
    let response = admin.broker(node).await.ok()?.send(&request).await.ok()?;
    Some(response.topics.first()?.partitions.first().filter(|found| found.error_code == 0)?.offset)
}

/// Requests a replica's log start offset and reports it to the model.
pub(super) async fn log_start(
    admin: &Admin,
    model: &Model,
    topic: &Topic,
    id: TopicId,
    node: NodeId,
) -> Option<i64> {
    let offset = earliest_offset(admin, &(topic.name.clone(), 0), node).await?;
    // ListOffsets identifies the topic by name, so the offset may belong to another topic. A fetch by id returns the right one.
    let fetch = Fetch { topic_id: id, node, offset, is_read_committed: true, bytes_max: 1 };
    let fetched = fetch.send(admin).await.ok()?;
    model.fetched(topic, &fetched);
    Some(fetched.log_start_offset)
}
