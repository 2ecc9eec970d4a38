//! Clients that keep working when the cluster behind their addresses is replaced.

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use milena_client::Admin;
use milena_client::admin::{NewTopic, QuorumDescription};
use milena_protocol::messages::fetch::{FetchPartition, FetchTopic};
use milena_protocol::messages::produce::{PartitionProduceData, TopicProduceData};
use milena_protocol::messages::{FetchRequest, ProduceRequest};
use milena_protocol::records::{BatchBuilder, NewRecord, RecordBatch};
use milena_protocol::{NodeId, TopicId};
use tokio::time::sleep;

use super::records::{Log, Records};
use crate::clients::{Client, connection_to_leader};
use crate::clock;
use crate::counters::count;
use crate::disk::{Value, values};
use crate::storage::delivered_batches;

/// The topics by lane. Each has one partition, with a replica on every node.
pub(super) const TOPICS: [&str; 2] = ["plain", "tiered"];
pub(super) const TIERED_LANE: u32 = 1;
const TIERED: [(&str, &str); 3] =
    [("remote.storage.enable", "true"), ("segment.ms", "700"), ("local.retention.ms", "500")];
/// Several segments let a copy lack one of them.
const PLAIN: [(&str, &str); 1] = [("segment.ms", "2000")];
const PAUSE: Duration = Duration::from_millis(120);

/// Writes one record at a time, and never retries one. Creates the topic whenever it is missing.
pub(super) async fn produce(client: Client, first: Value, records: Rc<RefCell<Records>>) {
    let mut admin = client.admin("producer");
    for number in first.number..u32::MAX {
        let (value, sent) = (Value { number, ..first }, clock::now());
        if let Some(offset) = send(&admin, value, client.acks).await {
            count("records acknowledged", 1);
            records.borrow_mut().acknowledged(value, offset, sent);
        } else {
            // Another bootstrap server can belong to another history.
            admin = Client { seed: client.seed ^ u64::from(number), ..client.clone() }.admin("producer");
            create(&admin, first.lane, client.bootstrap.len()).await;
        }
        sleep(PAUSE).await;
    }
}

async fn create(admin: &Admin, lane: u32, nodes: usize) {
    let configs = if lane == TIERED_LANE { &TIERED[..] } else { &PLAIN }.iter();
    let topic = NewTopic {
        name: TOPICS[lane as usize].to_owned(),
        partitions: Some(1),
        replication_factor: Some(nodes as i16),
        configs: configs.map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(),
    };
    admin.create_topics(&[topic], false).await.ok();
}

async fn send(admin: &Admin, value: Value, acks: i16) -> Option<i64> {
    let name = TOPICS[value.lane as usize];
    let (topic, connection) = connection_to_leader(admin, &(name.to_owned(), 0)).await?;
    let mut batch = BatchBuilder::default();
    batch.push(NewRecord {
        timestamp: clock::now(),
        value: Some(&value.to_bytes(0)),
        ..NewRecord::default()
    });
    let records = Some(milena_protocol::Records::Bytes(batch.build().into_bytes()));
    let partition_data = vec![PartitionProduceData { index: 0, records }];
    let topic_data = vec![TopicProduceData { name: name.into(), topic_id: topic.0, partition_data }];
    let request = ProduceRequest { transactional_id: None, acks, timeout_ms: 2_000, topic_data };
    let response = connection.send(&request).await.ok()?;
    let partition = response.responses.first()?.partition_responses.first()?;
    (partition.error_code == 0).then_some(partition.base_offset)
}

/// Waits until the quorum has `count` voters, and all have caught up.
pub(super) async fn await_voters(client: Client, count: usize) {
    let admin = client.admin("auditor");
    let caught_up = |quorum: QuorumDescription| {
        quorum.voters.iter().filter(|it| it.log_end_offset >= quorum.high_watermark).count()
    };
    while admin.describe_quorum().await.map_or(0, caught_up) < count {
        sleep(PAUSE).await;
    }
}

/// Reads at least `offsets` from one replica. Retries after every error.
pub(super) async fn read(client: Client, topic: TopicId, node: NodeId, mut offsets: Range<i64>) -> Log {
    let (admin, mut log) = (client.admin("auditor"), Log::new());
    while !offsets.is_empty() {
        let batches = fetch(&admin, topic, node, offsets.start, false).await.unwrap_or_default();
        let fetched: Log = values(&Vec::from_iter(batches.into_iter().map(|(batch, _)| batch))).collect();
        match fetched.last_key_value() {
            Some((last, _)) => offsets.start = last + 1,
            None => sleep(PAUSE).await,
        }
        log.extend(fetched);
    }
    log
}

/// Returns each batch, and whether a consumer gets it.
pub(super) async fn fetch(
    admin: &Admin,
    topic: TopicId,
    node: NodeId,
    fetch_offset: i64,
    is_committed: bool,
) -> Option<Vec<(RecordBatch, bool)>> {
    let partition = FetchPartition {
        current_leader_epoch: -1,
        fetch_offset,
        partition_max_bytes: 1 << 20,
        ..Default::default()
    };
    let topics = vec![FetchTopic { topic_id: topic.0, partitions: vec![partition], ..Default::default() }];
    let response = admin
        .broker(node)
        .await
        .ok()?
        .send(&FetchRequest { topics, isolation_level: is_committed.into(), ..Default::default() })
        .await
        .ok()?;
    let partition = response.responses.into_iter().next()?.partitions.into_iter().next()?;
    Some(delivered_batches(partition))
}
