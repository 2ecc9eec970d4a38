//! A consumer with `isolation.level=read_committed`. It skips aborted records in the same way as real clients.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use milena_client::Admin;
use milena_protocol::messages::FetchRequest;
use milena_protocol::messages::fetch::{FetchPartition, FetchTopic};
use milena_protocol::records::batches;
use milena_protocol::{ErrorCode, Records};
use tokio::time::sleep;

use super::TransactionHistory;
use crate::clients::{Client, connection_to_leader};
use crate::counters::count;
use crate::disk::values;
use crate::history::PartitionName;

const READ_COMMITTED: i8 = 1;
const PAUSE: Duration = Duration::from_millis(100);

/// Reads the partitions from their start until the client is stopped.
pub(crate) async fn read(client: Client, txn_log: TransactionHistory, partitions: Vec<PartitionName>) {
    let admin = client.admin("committed");
    let mut positions: BTreeMap<PartitionName, i64> =
        partitions.into_iter().map(|partition_key| (partition_key, 0)).collect();
    while !client.stop.is_cancelled() {
        for (partition_key, position) in &mut positions {
            let _ = poll(&client, &admin, &txn_log, partition_key, position).await;
        }
        sleep(PAUSE).await;
    }
}

async fn poll(
    client: &Client,
    admin: &Admin,
    txn_log: &TransactionHistory,
    partition_key: &PartitionName,
    position: &mut i64,
) -> Option<()> {
    let (topic, connection) = connection_to_leader(admin, partition_key).await?;
    let partition = FetchPartition {
        partition: partition_key.1,
        current_leader_epoch: -1,
        fetch_offset: *position,
        partition_max_bytes: 64 * 1024,
        ..Default::default()
    };
    let topics = vec![FetchTopic {
        topic: partition_key.0.as_str().into(),
        topic_id: topic.0,
        partitions: vec![partition],
    }];
    let request = FetchRequest {
        max_wait_ms: 100,
        min_bytes: 1,
        isolation_level: READ_COMMITTED,
        topics,
        ..Default::default()
    };
    let response = connection.send(&request).await.ok()?;
    let partition = response.responses.into_iter().next()?.partitions.into_iter().next()?;
    if ErrorCode::from(partition.error_code) != ErrorCode::None {
        return None;
    }
    let Some(Records::Bytes(records)) = partition.records else { return Some(()) };
    let mut aborted = partition.aborted_transactions.unwrap_or_default();
    aborted.sort_by_key(|aborted| aborted.first_offset);
    let (mut coming, mut left_out) = (aborted.into_iter().peekable(), BTreeSet::new());
    for batch in batches(records).map_while(Result::ok) {
        let header = batch.header();
        let (producer, next) = (header.producer_id.0, header.next_offset().0);
        while let Some(begun) = coming.next_if(|aborted| aborted.first_offset < next) {
            left_out.insert(begun.producer_id);
        }
        if next <= *position {
            continue;
        }
        if header.attributes.is_control() {
            left_out.remove(&producer);
        } else if !header.attributes.is_transactional() || !left_out.contains(&producer) {
            for (offset, value) in values(std::slice::from_ref(&batch)).filter(|(at, _)| at >= position) {
                txn_log.read(&client.history, partition_key, offset, value);
                count("committed records read", 1);
            }
        }
        *position = next;
    }
    Some(())
}
