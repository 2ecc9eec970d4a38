//! The records of `__share_group_state`, in Kafka's format: a snapshot of a share partition (type 0), or an update to it (type
//! 1).

use std::ops::Range;

use bytes::Bytes;
pub use milena_protocol::messages::share_records::share_snapshot::StateBatch;
use milena_protocol::messages::share_records::{ShareSnapshotKey, ShareUpdateKey};
use milena_protocol::{DecodeError, Decoder, Message, PartitionIndex, Record, TopicId};

use super::ShareKey;

/// The stored delivery states.
pub(super) const AVAILABLE: i8 = 0;
pub(super) const ACKNOWLEDGED: i8 = 2;
pub(super) const ARCHIVING: i8 = 3;
pub(super) const ARCHIVED: i8 = 4;

pub(super) fn state_batch(offsets: &Range<i64>, delivery_state: i8, delivery_count: i16) -> StateBatch {
    StateBatch { first_offset: offsets.start, last_offset: offsets.end - 1, delivery_state, delivery_count }
}

/// Converts a list of state batches between message types. Each message defines its own state batch struct.
#[macro_export]
macro_rules! state_batches {
    ($batches:expr => $($into:ident)::+) => {
        $batches.iter().map(|batch| $($into)::+ {
            first_offset: batch.first_offset,
            last_offset: batch.last_offset,
            delivery_state: batch.delivery_state,
            delivery_count: batch.delivery_count,
        }).collect()
    };
}

/// Kafka's `ShareSnapshotValue` with one more tagged field.
#[derive(Debug, Clone, PartialEq, Message)]
#[message(key = 0, versions = "0", flexible = "0+")]
#[expect(missing_docs, reason = "the fields are Kafka's")]
pub struct Stored {
    pub snapshot_epoch: i32,
    pub state_epoch: i32,
    pub leader_epoch: i32,
    pub start_offset: i64,
    #[field(tag = 0, default = -1)]
    pub delivery_complete_count: i32,
    pub create_timestamp: i64,
    pub write_timestamp: i64,
    pub state_batches: Vec<StateBatch>,
    /// The partition's leader epoch when the offsets last changed, or -1. The state covers no record of a later epoch.
    /// `leader_epoch` can be older, because it stays the same while one broker leads.
    #[field(tag = 20000, default = -1)]
    pub changed_in_epoch: i32,
}

/// Kafka's `ShareUpdateValue` with the tagged field of [`Stored`].
#[derive(Debug, Clone, PartialEq, Message)]
#[message(key = 1, versions = "0", flexible = "0+")]
struct ShareUpdateValue {
    snapshot_epoch: i32,
    leader_epoch: i32,
    start_offset: i64,
    #[field(tag = 0, default = -1)]
    delivery_complete_count: i32,
    state_batches: Vec<StateBatch>,
    #[field(tag = 20000, default = -1)]
    changed_in_epoch: i32,
}

/// A record of `__share_group_state`.
#[derive(Debug, Clone, PartialEq)]
pub enum ShareRecord {
    /// The complete state, or `None` for a tombstone.
    Snapshot(ShareKey, Option<Stored>),
    /// A new start offset, leader epoch and changed ranges. An update has no state epoch and no timestamps.
    Update(ShareKey, Stored),
}

impl ShareRecord {
    /// Encodes the key and value for the log.
    pub fn encode(&self) -> (Bytes, Option<Bytes>) {
        let (Self::Snapshot(key, _) | Self::Update(key, _)) = self;
        let (group_id, (TopicId(topic_id), PartitionIndex(partition))) = (key.group.clone(), key.partition);
        match self {
            Self::Snapshot(_, value) => (
                ShareSnapshotKey { group_id, topic_id, partition }.to_key_bytes(),
                value.as_ref().map(|value| value.to_versioned_bytes(0)),
            ),
            Self::Update(_, value) => {
                let Stored { snapshot_epoch, leader_epoch, start_offset, delivery_complete_count, .. } =
                    *value;
                let value = ShareUpdateValue {
                    snapshot_epoch,
                    leader_epoch,
                    start_offset,
                    delivery_complete_count,
                    state_batches: value.state_batches.clone(),
                    changed_in_epoch: value.changed_in_epoch,
                };
                (
                    ShareUpdateKey { group_id, topic_id, partition }.to_key_bytes(),
                    Some(value.to_versioned_bytes(0)),
                )
            }
        }
    }

    /// Decodes a record from the log. Returns `None` for an unknown record type.
    ///
    /// # Errors
    /// Fails if the key or value is malformed for its type and version.
    pub fn decode(key: Bytes, value: Option<Bytes>) -> Result<Option<Self>, DecodeError> {
        let mut decoder = Decoder::new(key);
        let kind @ (ShareSnapshotKey::KEY | ShareUpdateKey::KEY) = decoder.i16()? else { return Ok(None) };
        let key = ShareSnapshotKey::decode(&mut decoder, 0)?;
        let key = ShareKey::new(&key.group_id, (TopicId(key.topic_id), PartitionIndex(key.partition)));
        if kind == ShareSnapshotKey::KEY {
            return Ok(Some(Self::Snapshot(key, value.map(Stored::from_versioned_bytes).transpose()?)));
        }
        Ok(value.map(ShareUpdateValue::from_versioned_bytes).transpose()?.map(|value| {
            let update = Stored {
                snapshot_epoch: value.snapshot_epoch,
                leader_epoch: value.leader_epoch,
                start_offset: value.start_offset,
                delivery_complete_count: value.delivery_complete_count,
                state_batches: value.state_batches,
                changed_in_epoch: value.changed_in_epoch,
                ..Stored::default()
            };
            Self::Update(key, update)
        }))
    }
}
