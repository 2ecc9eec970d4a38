//! One fetch from a replica of a storage topic, decoded and filtered in the same way as by a Kafka consumer.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Buf as _;
use milena_client::Admin;
use milena_protocol::messages::FetchRequest;
use milena_protocol::messages::fetch::{FetchPartition, FetchTopic, PartitionData};
use milena_protocol::records::{ControlRecordType, Record, RecordBatch, batches, control_record_type};
use milena_protocol::{ErrorCode, NodeId, Records, TopicId};

/// Identifies a record. It is stored in a header, because a tombstone has no value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RecordId {
    /// The index of its batch in the model.
    pub(super) batch: usize,
    /// Its position in that batch.
    pub(super) index: usize,
}

impl RecordId {
    pub(super) fn to_bytes(self) -> Vec<u8> {
        [(self.batch as u32).to_be_bytes(), (self.index as u32).to_be_bytes()].concat()
    }

    fn from_record(record: &Record) -> Option<Self> {
        let mut bytes = record.headers.first()?.value.clone()?;
        Some(Self { batch: bytes.try_get_u32().ok()? as usize, index: bytes.try_get_u32().ok()? as usize })
    }
}

/// The parameters of a fetch.
#[derive(Debug, Clone, Copy)]
pub(super) struct Fetch {
    pub(super) topic_id: TopicId,
    pub(super) node: NodeId,
    pub(super) offset: i64,
    pub(super) is_read_committed: bool,
    pub(super) bytes_max: i32,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct FetchedRecord {
    pub(super) id: RecordId,
    /// False if the consumer drops it as aborted.
    pub(super) is_delivered: bool,
}

/// The result of a successful fetch.
#[derive(Debug)]
pub(super) struct Fetched {
    pub(super) topic_id: TopicId,
    pub(super) node: NodeId,
    pub(super) is_read_committed: bool,
    /// The response covers the offsets from `offset` up to, but not including, `next_offset`.
    pub(super) offset: i64,
    pub(super) next_offset: i64,
    pub(super) log_start_offset: i64,
    pub(super) high_watermark: i64,
    pub(super) records: BTreeMap<i64, FetchedRecord>,
    /// The base offset of a batch that could not be decoded.
    pub(super) corrupt_at: Option<i64>,
}

impl Fetch {
    /// Sends the fetch. Returns `NETWORK_EXCEPTION` if there is no response.
    pub(super) async fn send(self, admin: &Admin) -> Result<Fetched, ErrorCode> {
        let partition = self.exchange(admin).await.ok_or(ErrorCode::NetworkException)?;
        match ErrorCode::from(partition.error_code) {
            ErrorCode::None => Ok(self.decode(partition)),
            code => Err(code),
        }
    }

    async fn exchange(self, admin: &Admin) -> Option<PartitionData> {
        let partition = FetchPartition {
            current_leader_epoch: -1,
            fetch_offset: self.offset,
            partition_max_bytes: self.bytes_max,
            ..Default::default()
        };
        let topic =
            FetchTopic { topic_id: self.topic_id.0, partitions: vec![partition], ..Default::default() };
        let isolation_level = i8::from(self.is_read_committed);
        let request = FetchRequest { isolation_level, topics: vec![topic], ..Default::default() };
        let response = admin.broker(self.node).await.ok()?.send(&request).await.ok()?;
        response.responses.into_iter().next()?.partitions.into_iter().next()
    }

    fn decode(self, partition: PartitionData) -> Fetched {
        let mut fetched = Fetched {
            topic_id: self.topic_id,
            node: self.node,
            is_read_committed: self.is_read_committed,
            offset: self.offset,
            next_offset: self.offset,
            log_start_offset: partition.log_start_offset,
            high_watermark: partition.high_watermark,
            records: BTreeMap::new(),
            corrupt_at: None,
        };
        for (batch, is_delivered) in delivered_batches(partition) {
            let header = batch.header();
            if !header.attributes.is_control() && fetched.add(&batch, is_delivered).is_none() {
                fetched.corrupt_at = Some(header.base_offset.0);
            }
            fetched.next_offset = fetched.next_offset.max(header.next_offset().0);
        }
        fetched
    }
}

impl Fetched {
    fn add(&mut self, batch: &RecordBatch, is_delivered: bool) -> Option<()> {
        batch.check_crc().ok()?;
        for record in batch.records().ok()? {
            let record = record.ok()?;
            if record.offset.0 >= self.offset {
                self.records.insert(
                    record.offset.0,
                    FetchedRecord { id: RecordId::from_record(&record)?, is_delivered },
                );
            }
        }
        Some(())
    }
}

/// Returns the whole batches of a response. The flag is false if a consumer drops the batch as aborted.
pub(crate) fn delivered_batches(partition: PartitionData) -> Vec<(RecordBatch, bool)> {
    let Some(Records::Bytes(bytes)) = partition.records else { return Vec::new() };
    let mut aborted = partition.aborted_transactions.unwrap_or_default();
    aborted.sort_by_key(|aborted| aborted.first_offset);
    let (mut aborted, mut aborting) = (aborted.into_iter().peekable(), BTreeSet::new());
    let mut all = Vec::new();
    for batch in batches(bytes).map_while(Result::ok) {
        let header = batch.header();
        while let Some(started) = aborted.next_if(|next| next.first_offset < header.next_offset().0) {
            aborting.insert(started.producer_id);
        }
        let is_delivered = !header.attributes.is_transactional() || !aborting.contains(&header.producer_id.0);
        if header.attributes.is_control() && is_abort(&batch) {
            aborting.remove(&header.producer_id.0);
        }
        all.push((batch, is_delivered));
    }
    all
}

pub(crate) fn is_abort(marker: &RecordBatch) -> bool {
    let record = marker.records().ok().and_then(|mut records| records.next()?.ok());
    record.and_then(|record| control_record_type(&record)) == Some(ControlRecordType::Abort)
}
