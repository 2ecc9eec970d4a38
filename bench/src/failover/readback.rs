//! Reads a whole topic back and counts the copies of each record.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use milena_protocol::messages::FetchRequest;
use milena_protocol::messages::fetch::{FetchPartition, FetchTopic};
use milena_protocol::records::batches;
use milena_tests::frame;

use crate::cluster::Cluster;

/// The last Fetch version that names topics.
const FETCH_VERSION: i16 = 12;
const BYTES_MAX: i32 = 4 << 20;

/// Returns how often each record number occurs in the topic.
pub(super) fn copies(cluster: &Cluster, topic: &str) -> anyhow::Result<BTreeMap<u64, usize>> {
    let mut copies = BTreeMap::new();
    for partition in
        cluster.node(1).metadata(&[topic])?.topics.pop().context("the topic is not in Metadata")?.partitions
    {
        read(cluster.address(partition.leader_id), topic, partition.partition_index, &mut copies)?;
    }
    Ok(copies)
}

fn read(address: &str, topic: &str, partition: i32, copies: &mut BTreeMap<u64, usize>) -> anyhow::Result<()> {
    let mut stream = frame::connect(address)?;
    let mut next = 0;
    loop {
        let fetch_partition = FetchPartition {
            partition,
            fetch_offset: next,
            partition_max_bytes: BYTES_MAX,
            ..Default::default()
        };
        let topics =
            vec![FetchTopic { topic: topic.into(), partitions: vec![fetch_partition], ..Default::default() }];
        let request = FetchRequest { max_bytes: BYTES_MAX, topics, ..Default::default() };
        let response = frame::exchange(&mut stream, FETCH_VERSION, &request)?;
        let partition_data = response.responses.first().and_then(|topic| topic.partitions.first());
        let partition_data = partition_data.context("the response has no partition")?;
        ensure!(partition_data.error_code == 0, "fetch failed with error {}", partition_data.error_code);
        let records = partition_data.records.clone().map(|records| records.into_bytes()).transpose()?;
        let from = next;
        // A response may end in the middle of a batch. The next response contains that whole batch.
        for batch in batches(records.unwrap_or_default()).map_while(Result::ok) {
            for record in batch.records()? {
                let value = record?.value.context("the record has no value")?;
                *copies.entry(number(&value).context("the value has no number")?).or_default() += 1;
            }
            next = batch.header().next_offset().0;
        }
        if next >= partition_data.high_watermark {
            return Ok(());
        }
        ensure!(next > from, "partition {partition} cannot be read from offset {from} on");
    }
}

/// Parses the record number at the start of a value.
fn number(value: &[u8]) -> Option<u64> {
    let digits = value.split(|byte| !byte.is_ascii_digit()).next()?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}
