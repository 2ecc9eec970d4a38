//! Reads a storage topic during the faults: from random replicas, offsets and isolation levels.

use std::time::Duration;

use milena_client::Admin;
use milena_protocol::messages::ListOffsetsRequest;
use milena_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsTopic};
use milena_protocol::{ErrorCode, NodeId, TopicId};
use milena_world::Random;
use tokio::time::{sleep, timeout};

use super::fetched::Fetch;
use super::model::Model;
use super::topic::{Location, Topic};
use crate::clients::Client;

/// After this time the reader turns to another replica.
const FETCH_TIMEOUT: Duration = Duration::from_millis(500);
/// The replica id with which ListOffsets may ask a follower.
const DEBUGGING_REPLICA_ID: i32 = -2;
const EARLIEST_TIMESTAMP: i64 = -2;

/// Reads until the client is told to stop.
pub(super) async fn run(client: Client, model: Model, topic: Topic, mut random: Random) {
    let admin = client.admin("storage-reader");
    let mut location = None;
    while !client.stop.is_cancelled() {
        sleep(Duration::from_millis(random.between(10, 150))).await;
        if location.is_none() {
            location = topic.locate(&admin).await;
        }
        let Some(known) = &location else { continue };
        let read = timeout(FETCH_TIMEOUT, read(&admin, &model, &topic, known, &mut random)).await;
        if read.ok().flatten().is_none() {
            location = None;
        }
    }
}

async fn read(admin: &Admin, model: &Model, topic: &Topic, at: &Location, random: &mut Random) -> Option<()> {
    let (start, end) = model.bounds(at.id);
    let offset =
        if random.one_in(3) { start } else { random.between(start as u64, end as u64).cast_signed() };
    let fetch = Fetch {
        topic_id: at.id,
        node: *random.pick(&at.replicas)?,
        offset,
        is_read_committed: !random.one_in(4),
        bytes_max: random.between(1, 6_000) as i32,
    };
    match fetch.send(admin).await {
        Ok(fetched) => model.fetched(topic, &fetched),
        Err(ErrorCode::OffsetOutOfRange) => {
            log_start(admin, model, topic, at.id, fetch.node).await?;
        }
        Err(_) => return None,
    }
    Some(())
}

/// Asks a replica for its log start offset and reports it to the model.
pub(super) async fn log_start(
    admin: &Admin,
    model: &Model,
    topic: &Topic,
    id: TopicId,
    node: NodeId,
) -> Option<i64> {
    let partition = ListOffsetsPartition { timestamp: EARLIEST_TIMESTAMP, ..Default::default() };
    let topics = vec![ListOffsetsTopic { name: topic.name.as_str().into(), partitions: vec![partition] }];
    let request = ListOffsetsRequest { replica_id: DEBUGGING_REPLICA_ID, topics, ..Default::default() };
    let response = admin.broker(node).await.ok()?.send(&request).await.ok()?;
    let offset = response.topics.first()?.partitions.first().filter(|found| found.error_code == 0)?.offset;
    // ListOffsets names the topic, so the offset may be that of another topic. A fetch by id reports the right one.
    let fetch = Fetch { topic_id: id, node, offset, is_read_committed: true, bytes_max: 1 };
    let fetched = fetch.send(admin).await.ok()?;
    model.fetched(topic, &fetched);
    Some(fetched.log_start_offset)
}
