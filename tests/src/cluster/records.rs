//! Writes and reads the records of a topic through one node of a cluster, and queries the offsets of any replica.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use milena_client::admin::OffsetSpec;
use milena_client::{Admin, Consumer, ConsumerOptions, Options, Position};
use milena_protocol::messages::{FetchRequest, ListOffsetsRequest, ProduceRequest};
use milena_protocol::records::{BatchBuilder, NewRecord, Record, batches};
use milena_protocol::{ErrorCode, PartitionIndex, Records, Timestamp};

use super::{Node, TIMEOUT, TestCluster};
use crate::request;
use crate::wait::eventually;

/// Maximum size of one fetch.
const FETCH_BYTES: i32 = 2 << 20;
const TIMEOUT_MS: i32 = 10_000;
/// The debugging replica id. With it, any replica responds with the offsets of its own log, up to the log end.
const DEBUGGER: i32 = -2;
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const EARLIEST_LOCAL: i64 = -4;

/// A record as a consumer receives it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadRecord {
    /// The offset in the partition.
    pub offset: i64,
    /// The key, if present.
    pub key: Option<String>,
    /// The value, or `None` for a tombstone.
    pub value: Option<String>,
    /// The headers, in order.
    pub headers: Vec<(String, Option<String>)>,
}

impl ReadRecord {
    fn new(record: &Record) -> Self {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let headers = record.headers.iter();
        let headers = headers.map(|header| (text(header.key.as_bytes()), header.value.as_deref().map(text)));
        Self {
            offset: record.offset.0,
            key: record.key.as_deref().map(text),
            value: record.value.as_deref().map(text),
            headers: headers.collect(),
        }
    }
}

impl TestCluster {
    /// Returns the leader of a partition, according to the first broker that responds.
    pub fn leader(&self, (topic, index): (&str, i32)) -> Option<&Node> {
        let running = self.nodes().iter().filter(|node| node.process().is_some());
        let response = running.into_iter().find_map(|node| node.metadata(&[topic]).ok())?;
        let partitions = response.topics.into_iter().flat_map(|topic| topic.partitions);
        let leader = partitions.into_iter().find(|found| found.partition_index == index)?.leader_id;
        self.nodes().iter().find(|node| node.id() == leader)
    }

    /// Appends a batch with `acks=all`, retrying until a leader accepts it. Returns its base offset.
    ///
    /// # Panics
    /// If no leader accepts the batch in time.
    pub fn append(&self, partition: (&str, i32), values: &[String]) -> i64 {
        eventually(&format!("a leader of {partition:?} that accepts records"), TIMEOUT, || {
            self.leader(partition)?.append(partition, values).ok()?.ok()
        })
    }

    /// Returns an admin client for all brokers.
    pub fn admin(&self) -> Admin {
        Admin::new(self.bootstrap().split(',').map(str::to_owned), Options::default())
    }

    /// Reads a partition from its start to its last stable offset, as a `read_committed` consumer. Blocks the thread.
    pub fn read_committed(&self, (topic, index): (&str, i32)) -> anyhow::Result<Vec<Record>> {
        let (admin, partition) = (Arc::new(self.admin()), (topic.to_owned(), PartitionIndex(index)));
        let read = async {
            let ends = admin.list_offsets(&[(partition.clone(), OffsetSpec::Latest)].into(), true).await?;
            let end = ends.into_values().next().context("no offset in the response")??.offset;
            let options = ConsumerOptions { read_committed: true, ..ConsumerOptions::default() };
            let (mut consumer, mut records) = (Consumer::new(admin.clone(), options), Vec::<Record>::new());
            consumer.assign([(partition.clone(), Position::Start)].into());
            while consumer.offsets().get(&partition).is_none_or(|next| *next < end) {
                let polled = consumer.poll(Duration::from_millis(100)).await?;
                records.extend(polled.into_iter().map(|polled| polled.record));
            }
            anyhow::Ok(records)
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async { tokio::time::timeout(TIMEOUT, read).await })?
    }
}

impl Node {
    /// Appends a batch with `acks=all`. Returns its base offset or the error code.
    pub fn append(&self, partition: (&str, i32), values: &[String]) -> io::Result<Result<i64, ErrorCode>> {
        let mut builder = BatchBuilder::default();
        for value in values {
            let value = Some(value.as_bytes());
            builder.push(NewRecord {
                timestamp: Timestamp(1_700_000_000_000),
                value,
                ..NewRecord::default()
            });
        }
        let records = builder.build().into_bytes();
        let request = ProduceRequest { timeout_ms: TIMEOUT_MS, ..request::produce(partition, -1, records) };
        let response = self.send(9, &request)?.responses.remove(0).partition_responses.remove(0);
        Ok(match ErrorCode::from(response.error_code) {
            ErrorCode::None => Ok(response.base_offset),
            code => Err(code),
        })
    }

    /// Returns the log end offset of this replica, whether it is the leader or not.
    pub fn log_end(&self, partition: (&str, i32)) -> io::Result<Result<i64, ErrorCode>> {
        self.offset(partition, DEBUGGER, LATEST)
    }

    /// Returns the log start offset of this replica.
    pub fn log_start(&self, partition: (&str, i32)) -> io::Result<Result<i64, ErrorCode>> {
        self.offset(partition, DEBUGGER, EARLIEST)
    }

    /// Returns the first offset on the disk of this replica.
    pub fn local_start(&self, partition: (&str, i32)) -> io::Result<Result<i64, ErrorCode>> {
        self.offset(partition, DEBUGGER, EARLIEST_LOCAL)
    }

    fn offset(
        &self,
        partition: (&str, i32),
        replica_id: i32,
        timestamp: i64,
    ) -> io::Result<Result<i64, ErrorCode>> {
        let request = ListOffsetsRequest { replica_id, ..request::list_offsets(partition, timestamp) };
        let response = self.send(8, &request)?.topics.remove(0).partitions.remove(0);
        Ok(match ErrorCode::from(response.error_code) {
            ErrorCode::None => Ok(response.offset),
            code => Err(code),
        })
    }

    /// Reads a partition from this node, from its start to its high watermark.
    pub fn read(&self, partition: (&str, i32)) -> io::Result<Result<Vec<ReadRecord>, ErrorCode>> {
        let [start, end] = [EARLIEST, LATEST].map(|timestamp| self.offset(partition, -1, timestamp));
        let (mut next, end) = match (start?, end?) {
            (Ok(start), Ok(end)) => (start, end),
            (Err(code), _) | (_, Err(code)) => return Ok(Err(code)),
        };
        let mut records = Vec::new();
        while next < end {
            match self.fetch(partition, next)? {
                Ok((next_offset, fetched)) => {
                    records.extend(fetched.into_iter().filter(|record| record.offset >= next));
                    next = next_offset.max(next + 1);
                }
                Err(code) => return Ok(Err(code)),
            }
        }
        Ok(Ok(records))
    }

    /// Fetches records starting at the batch that contains `next`. Also returns the offset after them.
    fn fetch(
        &self,
        partition: (&str, i32),
        next: i64,
    ) -> io::Result<Result<(i64, Vec<ReadRecord>), ErrorCode>> {
        let request = FetchRequest { min_bytes: 1, ..request::fetch(partition, next, FETCH_BYTES) };
        let data = self.send(12, &request)?.responses.remove(0).partitions.remove(0);
        if data.error_code != 0 {
            return Ok(Err(data.error_code.into()));
        }
        let bytes = data.records.unwrap_or(Records::Bytes(Default::default())).into_bytes()?;
        let (mut next_offset, mut records) = (next, Vec::new());
        // An incomplete last batch is fetched again by the next request.
        for batch in batches(bytes).map_while(Result::ok) {
            batch.check_crc().map_err(io::Error::other)?;
            next_offset = batch.header().next_offset().0;
            for record in batch.records().map_err(io::Error::other)? {
                records.push(ReadRecord::new(&record.map_err(io::Error::other)?));
            }
        }
        Ok(Ok((next_offset, records)))
    }
}
