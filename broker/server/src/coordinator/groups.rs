//! Group coordinators, which store their state in `__consumer_offsets`.

use std::sync::Arc;

use bytestring::ByteString;
use milena_core::clamp;
use milena_core::config::Properties;
use milena_core::config::broker::coordinators as keys;
use milena_core::group::{Coordinator, EndTransaction, GroupRecord, GroupSettings, Request};
use milena_core::metadata::{MetadataImage, topic_name};
use milena_core::partition::{AppendOrigin, Marker};
use milena_core::transaction::VERSION_WITH_EPOCHS;
use milena_protocol::messages::control_records::EndTxnMarker;
use milena_protocol::records::{
    BatchBuilder, BatchError, BatchHeader, Compression, ControlRecordType, Record, RecordBatch,
    control_record_type,
};
use milena_protocol::{LeaderEpoch, Message as _, NodeId, Timestamp, TopicId};

use super::kind::{Encoded, Kind, OutcomeOf, Settings, in_batches, push};

pub(super) fn settings(node_id: NodeId, properties: &Properties) -> Settings<GroupSettings> {
    let codec = properties.int(&keys::OFFSETS_TOPIC_COMPRESSION_CODEC);
    let timeout_ms = properties.int(&keys::OFFSETS_COMMIT_TIMEOUT_MS);
    Settings {
        machine: GroupSettings { node_id, ..GroupSettings::from(properties) },
        commit_timeout: clamp::millis(timeout_ms),
        compression: i16::try_from(codec).ok().and_then(Compression::from_repr).unwrap_or_default(),
    }
}

impl Kind for Coordinator {
    const TOPIC: &'static str = topic_name::CONSUMER_OFFSETS;
    type Settings = GroupSettings;

    fn empty(settings: GroupSettings) -> Self {
        Self::new(settings)
    }

    fn begin(&mut self, now: Timestamp, _epoch: LeaderEpoch) -> OutcomeOf<Self> {
        self.loaded(now)
    }

    fn follow_clock(&mut self, ahead_ms: i64) {
        self.set_clock_ahead(ahead_ms);
    }

    fn follow_log_time(&mut self, time: Timestamp) {
        self.set_log_time(time);
    }

    fn follow_metadata(&mut self, image: Arc<MetadataImage>) {
        self.set_image(image);
    }

    /// Transactional records are written as one batch, with the producer id and epoch in its header.
    fn encode(records: &[GroupRecord], now: Timestamp, compression: Compression) -> Vec<Encoded> {
        let empty = || BatchBuilder::default().compression(compression);
        match records.first() {
            Some(GroupRecord::Ended(end_txn)) => return vec![end_txn_batch(end_txn, now)],
            Some(GroupRecord::Pending { producer, epoch, guard, .. }) => {
                let mut batch = empty().producer(*producer, *epoch, -1).transactional();
                for record in records {
                    let (key, value) = record.encode();
                    push(&mut batch, now, &key, value.as_deref());
                }
                return vec![(batch.build(), AppendOrigin::Transaction { guard: *guard })];
            }
            _ => {}
        }
        in_batches(records.iter().map(GroupRecord::encode), now, compression)
    }

    /// Offset tombstones are independent of each other, so they may go into different batches. Records that change the state of
    /// one group stay in their batch. So do the offsets of a commit: if their batch is too large, it is rejected, as in Kafka.
    fn may_split(first: &GroupRecord, second: &GroupRecord) -> bool {
        match (first, second) {
            (GroupRecord::Pending { .. } | GroupRecord::Offset { value: Some(_), .. }, _) => false,
            (GroupRecord::Offset { .. }, _) | (_, GroupRecord::Offset { .. }) => true,
            _ => first.changed_group() != second.changed_group(),
        }
    }

    fn decode(batch: &RecordBatch, consume: &mut dyn FnMut(&GroupRecord)) -> Result<(), BatchError> {
        let header = batch.header();
        for record in batch.records()?.without_headers() {
            let record = record?;
            if header.attributes.is_control() {
                decode_end_txn(header, &record).iter().for_each(&mut *consume);
                continue;
            }
            let Some(key) = record.key else { continue };
            match GroupRecord::decode(key, record.value) {
                Ok(Some(decoded)) if header.attributes.is_transactional() => {
                    consume(&decoded.pending(header.producer_id, header.producer_epoch));
                }
                Ok(Some(decoded)) => consume(&decoded),
                Ok(None) => {}
                Err(error) => {
                    tracing::error!(%error, offset = %record.offset, "skipping unreadable group record")
                }
            }
        }
        Ok(())
    }

    fn topics_deleted(topics: Vec<(ByteString, TopicId)>) -> Option<Request> {
        Some(Request::TopicsDeleted(topics))
    }
}

/// Builds the control batch that ends a transaction.
pub(crate) fn end_txn_batch(end_txn: &EndTransaction, now: Timestamp) -> Encoded {
    let value = EndTxnMarker { coordinator_epoch: end_txn.coordinator_epoch }.to_versioned_bytes(0);
    let mut batch = BatchBuilder::default().producer(end_txn.producer, end_txn.epoch, -1).transactional();
    batch.push_control(end_txn.kind(), end_txn.decided.unwrap_or(now), &value);
    let has_own_epoch = end_txn.version >= VERSION_WITH_EPOCHS;
    let marker = Marker { coordinator_epoch: end_txn.coordinator_epoch, has_own_epoch };
    (batch.build(), AppendOrigin::Marker(marker))
}

fn decode_end_txn(header: &BatchHeader, record: &Record) -> Option<GroupRecord> {
    let kind = control_record_type(record)?;
    if !matches!(kind, ControlRecordType::Commit | ControlRecordType::Abort) {
        return None;
    }
    Some(GroupRecord::Ended(EndTransaction {
        producer: header.producer_id,
        epoch: header.producer_epoch,
        is_commit: kind == ControlRecordType::Commit,
        coordinator_epoch: -1,
        version: 0,
        decided: None,
    }))
}
