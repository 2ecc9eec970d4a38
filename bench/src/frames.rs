//! Pre-encoded requests for the load generator. Only the correlation id and the fetch offset change between sends.

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use milena_protocol::messages::{
    FetchRequest, ProduceRequest,
    fetch::{FetchPartition, FetchTopic},
    produce::{PartitionProduceData, TopicProduceData},
};
use milena_protocol::records::{BATCH_HEADER_BYTES, BatchBuilder, BatchHeader, Compression, NewRecord};
use milena_protocol::{Records, Request, Timestamp, frames};
use milena_tests::Random;

/// Position of the correlation id in a request that includes its size prefix.
const CORRELATION_ID_AT: usize = 8;
/// The last Produce version with topic names, and the last Fetch version without flexible encoding.
const PRODUCE_VERSION: i16 = 9;
const FETCH_VERSION: i16 = 11;

/// The layout of the records in a Produce request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Shape {
    pub(crate) record_bytes: usize,
    pub(crate) batch_records: u64,
    /// Batches per request. Each batch goes to a different partition.
    pub(crate) batches: usize,
    pub(crate) compression: Compression,
    pub(crate) keyed: bool,
    pub(crate) acks: i16,
}

impl Shape {
    /// One record of 1 KB.
    pub(crate) const ONE_KILOBYTE: Self = Self {
        record_bytes: 1024,
        batch_records: 1,
        batches: 1,
        compression: Compression::None,
        keyed: false,
        acks: 1,
    };

    /// Returns a shape with values of `record_bytes` in batches of at most `batch_bytes`, and one batch per request.
    pub(crate) fn new(record_bytes: usize, batch_bytes: usize) -> Self {
        let batch_records = (batch_bytes / (record_bytes + 10)).max(1) as u64;
        Self { record_bytes, batch_records, ..Self::ONE_KILOBYTE }
    }
}

/// An encoded Produce request that can be sent repeatedly.
#[derive(Debug, Clone)]
pub(crate) struct ProduceFrame {
    pub(crate) bytes: Vec<u8>,
    pub(crate) records: u64,
    /// Bytes of the values.
    pub(crate) payload_bytes: u64,
}

impl ProduceFrame {
    /// Builds a request whose batches go to consecutive partitions, starting at `partition` and wrapping at `partitions`.
    pub(crate) fn new(
        topic: &str,
        partition: usize,
        partitions: usize,
        shape: &Shape,
    ) -> anyhow::Result<Self> {
        let data = |batch: usize| PartitionProduceData {
            index: ((partition + batch) % partitions) as i32,
            records: Some(Records::Bytes(build_batch(shape, (partition + batch) as u64))),
        };
        let partition_data = (0..shape.batches).map(data).collect();
        let topic = TopicProduceData { name: topic.into(), partition_data, ..Default::default() };
        let request = ProduceRequest {
            acks: shape.acks,
            timeout_ms: 30_000,
            topic_data: vec![topic],
            ..Default::default()
        };
        let records = shape.batch_records * shape.batches as u64;
        let payload_bytes = records * shape.record_bytes as u64;
        Ok(Self { bytes: encode(PRODUCE_VERSION, &request)?, records, payload_bytes })
    }

    pub(crate) fn set_correlation_id(&mut self, id: u32) {
        self.bytes[CORRELATION_ID_AT..][..4].copy_from_slice(&id.to_be_bytes());
    }

    /// Counts the partitions without an error in a response, given without its size prefix.
    pub(crate) fn accepted(frame: bytes::Bytes) -> anyhow::Result<usize> {
        let response = frames::decode_response::<ProduceRequest>(frame, PRODUCE_VERSION)?;
        let partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
        Ok(partitions.filter(|partition| partition.error_code == 0).count())
    }

    /// Checks a response, given without its size prefix, for errors.
    pub(crate) fn check(frame: &[u8]) -> anyhow::Result<()> {
        let frame = bytes::Bytes::copy_from_slice(frame);
        let response = frames::decode_response::<ProduceRequest>(frame, PRODUCE_VERSION)?;
        let mut partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
        match partitions.find(|partition| partition.error_code != 0) {
            Some(failed) => anyhow::bail!("produce failed with error {}", failed.error_code),
            None => Ok(()),
        }
    }
}

fn build_batch(shape: &Shape, seed: u64) -> bytes::Bytes {
    let mut random = Random::new(seed, 0);
    let mut builder = BatchBuilder::default().compression(shape.compression);
    let timestamp = now();
    for _ in 0..shape.batch_records {
        let value: Vec<u8> = (0..shape.record_bytes).map(|_| b'A' + random.below(26) as u8).collect();
        let key = format!("truck-{:05}", random.below(10_000));
        let key = shape.keyed.then_some(key.as_bytes());
        builder.push(NewRecord { timestamp, key, value: Some(&value), headers: &[] });
    }
    builder.build().into_bytes()
}

fn now() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp(since.as_millis() as i64)
}

fn encode<R: Request>(version: i16, request: &R) -> anyhow::Result<Vec<u8>> {
    let frame = frames::request_frame(0, Some("bench".into()), version, request);
    Ok(frame.into_bytes().context("encode a request")?.to_vec())
}

/// A Fetch request for one partition.
#[derive(Debug, Clone)]
pub(crate) struct FetchFrame {
    pub(crate) bytes: Vec<u8>,
    offset_at: usize,
    topic_bytes: usize,
}

impl FetchFrame {
    pub(crate) fn new(topic: &str, partition: usize, bytes_max: i32) -> anyhow::Result<Self> {
        let marker = 0x1122_3344_5566_7788_i64;
        let fetch_partition = FetchPartition {
            partition: partition as i32,
            fetch_offset: marker,
            partition_max_bytes: bytes_max,
            ..Default::default()
        };
        let fetch_topic =
            FetchTopic { topic: topic.into(), partitions: vec![fetch_partition], ..Default::default() };
        let request = FetchRequest {
            max_wait_ms: 500,
            min_bytes: 1,
            max_bytes: 50 << 20,
            topics: vec![fetch_topic],
            ..Default::default()
        };
        let bytes = encode(FETCH_VERSION, &request)?;
        let offset_at = bytes.windows(8).position(|window| window == marker.to_be_bytes());
        Ok(Self { bytes, offset_at: offset_at.context("find the fetch offset")?, topic_bytes: topic.len() })
    }

    pub(crate) fn set_offset(&mut self, offset: i64) {
        self.bytes[self.offset_at..][..8].copy_from_slice(&offset.to_be_bytes());
    }

    /// Parses a response. Assumes the version 11 layout with one partition and no aborted transactions.
    pub(crate) fn read(&self, response: &[u8]) -> anyhow::Result<Fetched> {
        let partition = 4 + 4 + 2 + 4 + 4 + 2 + self.topic_bytes + 4;
        let fields =
            response.get(partition..partition + 42).context("the fetch response has no partition")?;
        ensure!(fields[4..6] == [0, 0], "fetch failed with error {}", fields[5]);
        let mut records = &response[partition + 42..];
        let (bytes, mut next) = (records.len(), None);
        while records.len() >= BATCH_HEADER_BYTES {
            let header = BatchHeader::parse(records)?;
            let Some(rest) = records.get(header.size_bytes()..) else { break };
            next = Some(header.next_offset().0);
            records = rest;
        }
        Ok(Fetched { next, high_watermark: i64::from_be_bytes(fields[6..14].try_into()?), bytes })
    }
}

/// The contents of a Fetch response.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Fetched {
    /// The offset after the last complete batch.
    pub(crate) next: Option<i64>,
    pub(crate) high_watermark: i64,
    /// The size of the records.
    pub(crate) bytes: usize,
}
