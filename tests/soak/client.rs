//! A low-level protocol client, for operations and details that the external clients do not expose.

use std::io;
use std::net::TcpStream;

use bytes::Bytes;
use milena_protocol::messages::create_partitions::CreatePartitionsTopic;
use milena_protocol::messages::produce::{PartitionProduceData, PartitionProduceResponse, TopicProduceData};
use milena_protocol::messages::{
    CreatePartitionsRequest, DeleteRecordsRequest, InitProducerIdRequest, OffsetFetchRequest, ProduceRequest,
};
use milena_protocol::records::{RecordBatch, batches};
use milena_protocol::{ErrorCode, ProducerId, Records, Request, Uuid};
use milena_tests::{eventually, frame, now_ms, request};

use crate::TIMEOUT;
use crate::content;
use crate::ledger::{DecodeCache, LogContents, LogRecord};

/// Maximum number of bytes per fetch.
const FETCH_BYTES: i32 = 2 << 20;
/// The config resource type for topics.
const TOPIC: i8 = 2;
const TIMEOUT_MS: i32 = 60_000;

/// Identifies a partition by topic name, topic id and index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct PartitionRef {
    pub(crate) topic: &'static str,
    pub(crate) id: Uuid,
    pub(crate) index: i32,
}

/// A connection to the broker.
#[derive(Debug)]
pub(crate) struct Client(TcpStream);

impl Client {
    pub(crate) fn connect(address: &str) -> io::Result<Self> {
        frame::connect(address).map(Self)
    }

    fn send<R: Request>(&mut self, version: i16, request: &R) -> io::Result<R::Response> {
        frame::exchange(&mut self.0, version, request)
    }

    fn produce_request(partition: PartitionRef, acks: i16, batch: Bytes) -> ProduceRequest {
        let records = Some(Records::Bytes(batch));
        let partition_data = vec![PartitionProduceData { index: partition.index, records }];
        let topic = TopicProduceData { topic_id: partition.id, partition_data, ..Default::default() };
        ProduceRequest { acks, timeout_ms: TIMEOUT_MS, topic_data: vec![topic], ..Default::default() }
    }

    pub(crate) fn produce(
        &mut self,
        partition: PartitionRef,
        acks: i16,
        batch: Bytes,
    ) -> io::Result<PartitionProduceResponse> {
        let mut response = self.send(13, &Self::produce_request(partition, acks, batch))?;
        Ok(response.responses.remove(0).partition_responses.remove(0))
    }

    /// Sends a batch with `acks=0`, which gets no response.
    pub(crate) fn produce_without_ack(&mut self, partition: PartitionRef, batch: Bytes) -> io::Result<()> {
        let request = Self::produce_request(partition, 0, batch);
        io::Write::write_all(&mut self.0, &frame::request_bytes(7, 13, &request))
    }

    pub(crate) fn producer_id(&mut self) -> io::Result<ProducerId> {
        let request = InitProducerIdRequest { transactional_id: None, ..Default::default() };
        let response = self.send(5, &request)?;
        assert_eq!(ErrorCode::from(response.error_code), ErrorCode::None);
        Ok(ProducerId(response.producer_id))
    }

    /// Creates a topic and returns its id, or `None` if it already exists.
    pub(crate) fn create_topic(
        &mut self,
        name: &str,
        partitions: i32,
        configs: &[(&str, &str)],
    ) -> io::Result<Option<Uuid>> {
        let request = request::create_topics([request::topic(name, partitions, 1, configs)], TIMEOUT_MS);
        let created = self.send(7, &request)?.topics.remove(0);
        let code = ErrorCode::from(created.error_code);
        assert!(matches!(code, ErrorCode::None | ErrorCode::TopicAlreadyExists), "{created:?}");
        Ok((code == ErrorCode::None).then_some(created.topic_id))
    }

    pub(crate) fn delete_topic(&mut self, name: &str) -> io::Result<()> {
        let response = self.send(5, &request::delete_topic(name, TIMEOUT_MS))?;
        assert_eq!(response.responses[0].error_code, 0, "{response:?}");
        Ok(())
    }

    pub(crate) fn add_partitions(&mut self, name: &str, count: i32) -> io::Result<()> {
        let topic = CreatePartitionsTopic { name: name.into(), count, assignments: None };
        let request =
            CreatePartitionsRequest { topics: vec![topic], timeout_ms: TIMEOUT_MS, validate_only: false };
        let response = self.send(2, &request)?;
        assert_eq!(response.results[0].error_code, 0, "{response:?}");
        Ok(())
    }

    /// Sets a key of a topic's configuration.
    pub(crate) fn configure(&mut self, topic: &str, name: &str, value: &str) -> io::Result<()> {
        let response = self.send(1, &request::set_config(TOPIC, topic, name, value))?;
        assert_eq!(response.responses[0].error_code, 0, "{response:?}");
        Ok(())
    }

    /// Returns the id and the partition count of a topic, if it exists.
    pub(crate) fn describe(&mut self, name: &str) -> io::Result<Option<(Uuid, usize)>> {
        let topic = self.send(12, &request::metadata(name, false))?.topics.remove(0);
        Ok((topic.error_code == 0).then_some((topic.topic_id, topic.partitions.len())))
    }

    /// Deletes records and returns the new log start offset. Returns `None` if the offset is out of range or the topic was
    /// deleted.
    pub(crate) fn delete_records(&mut self, partition: PartitionRef, offset: i64) -> io::Result<Option<i64>> {
        let request = request::delete_records((partition.topic, partition.index), offset);
        let response = self.send(2, &DeleteRecordsRequest { timeout_ms: TIMEOUT_MS, ..request })?;
        let result = &response.topics[0].partitions[0];
        Ok((result.error_code == 0).then_some(result.low_watermark))
    }

    fn has_coordinator(&mut self, group: &str) -> io::Result<bool> {
        let find = request::find_coordinator(0, group);
        Ok(self.send(2, &find)?.error_code == 0)
    }

    /// Commits an offset for a group without members. Returns false if the coordinator is not available yet.
    pub(crate) fn commit(
        &mut self,
        group: &str,
        partition_ref: PartitionRef,
        offset: i64,
    ) -> io::Result<bool> {
        if !self.has_coordinator(group)? {
            return Ok(false);
        }
        let partition = (partition_ref.topic, partition_ref.index);
        let request = request::commit(group, partition, offset, &format!("{offset:03000}"));
        Ok(self.send(8, &request)?.topics[0].partitions[0].error_code == 0)
    }

    /// Returns a group's committed offsets. The offset is -1 if nothing was committed.
    pub(crate) fn committed(&mut self, group: &str) -> Vec<(String, i32, i64)> {
        let request = OffsetFetchRequest { group_id: group.into(), topics: None, ..Default::default() };
        let topics = eventually("a group's offsets", TIMEOUT, || {
            if !self.has_coordinator(group).unwrap() {
                return None;
            }
            let response = self.send(7, &request).unwrap();
            (response.error_code == 0).then_some(response.topics)
        });
        let offsets = topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|partition| {
                (topic.name.to_string(), partition.partition_index, partition.committed_offset)
            })
        });
        offsets.collect()
    }

    fn offset(&mut self, partition_ref: PartitionRef, timestamp: i64) -> i64 {
        let request = request::list_offsets((partition_ref.topic, partition_ref.index), timestamp);
        eventually("a leader", TIMEOUT, || {
            let response = self.send(7, &request).unwrap();
            let found = &response.topics[0].partitions[0];
            (found.error_code == 0).then_some(found.offset)
        })
    }

    /// Reads a partition from start to end. Starts again if retention advances the log start offset in the meantime.
    pub(crate) fn read(&mut self, partition: PartitionRef, decoded: &mut DecodeCache) -> LogContents {
        eventually("a complete read during which the log start offset does not change", TIMEOUT, || {
            let (start, end) = (self.offset(partition, -2), self.offset(partition, -1));
            let (mut next_cache, mut next) = (DecodeCache::new(), start);
            let mut records = Vec::new();
            while next < end {
                let (next_offset, batches) = self.fetch(partition, next)?;
                for batch in batches {
                    let key = (batch.header().base_offset.0, batch.header().crc);
                    let found = decoded.get(&key).cloned().unwrap_or_else(|| decode(&batch));
                    records.extend_from_slice(&found);
                    next_cache.insert(key, found);
                }
                next = next_offset.max(next + 1);
            }
            *decoded = next_cache;
            records.retain(|found| (start..end).contains(&found.offset));
            let now_ms = now_ms();
            (self.offset(partition, -2) == start).then_some(LogContents { start, end, records, now_ms })
        })
    }

    /// Fetches some batches and returns them with the next offset. Returns `None` if `next` is now below the log start offset.
    fn fetch(&mut self, partition_ref: PartitionRef, next: i64) -> Option<(i64, Vec<RecordBatch>)> {
        let mut request = request::fetch((partition_ref.topic, partition_ref.index), next, FETCH_BYTES);
        request.min_bytes = 1;
        request.topics[0].topic_id = partition_ref.id;
        let data = self.send(13, &request).unwrap().responses.remove(0).partitions.remove(0);
        if ErrorCode::from(data.error_code) == ErrorCode::OffsetOutOfRange {
            return None;
        }
        assert_eq!(ErrorCode::from(data.error_code), ErrorCode::None, "{partition_ref:?} from {next}");
        let bytes = data.records.unwrap().into_bytes().unwrap();
        let batches: Vec<_> = batches(bytes).map_while(Result::ok).collect();
        batches.iter().for_each(|batch| batch.check_crc().unwrap());
        let next_offset = batches.last().map_or(data.high_watermark, |last| last.header().next_offset().0);
        Some((next_offset, batches))
    }
}

fn decode(batch: &RecordBatch) -> Vec<LogRecord> {
    let records = batch.records().unwrap().map(Result::unwrap);
    let found = records.map(|record| LogRecord {
        offset: record.offset.0,
        content: content::record_fingerprint(&record),
        timestamp: record.timestamp.0,
        key: content::key_fingerprint(record.key.as_deref()),
    });
    found.collect()
}
