//! The records of streams groups in `__consumer_offsets`, in Kafka's format. Every value has version 0.
//!
//! | change | key type | key |
//! |---|---|---|
//! | `Epoch` | 17 | group id |
//! | `Member` | 19 | group id, member id |
//! | `TargetEpoch` | 20 | group id |
//! | `Target` | 21 | group id, member id |
//! | `Current` | 22 | group id, member id |
//! | `Topology` | 23 | group id |
//!
//! Kafka has no schema for type 18.

use std::sync::Arc;

use bytes::Bytes;
use bytestring::ByteString;
use milena_protocol::messages::group_records::StreamsGroupMetadataValue as MetadataValue;
use milena_protocol::messages::group_records::{
    StreamsGroupCurrentMemberAssignmentKey as CurrentKey, StreamsGroupMemberMetadataKey as MemberKey,
    StreamsGroupMemberMetadataValue as MemberMetadataValue, StreamsGroupMetadataKey as EpochKey,
    StreamsGroupTargetAssignmentMemberKey as TargetKey,
    StreamsGroupTargetAssignmentMetadataKey as TargetEpochKey,
    StreamsGroupTargetAssignmentMetadataValue as TargetEpochValue, StreamsGroupTopologyKey as TopologyKey,
};
use milena_protocol::{DecodeError, Decoder, Message, Record, Timestamp};

use super::reconcile::CurrentAssignment;
use super::tasks::Tasks;
use super::topology::Topology;
use crate::group::modern::read;

const VALUE_VERSION: i16 = 0;

/// A record of a streams group.
#[derive(Debug, Clone, PartialEq)]
pub struct StreamsRecord {
    pub(in crate::group) group: ByteString,
    pub(super) change: Change,
}

/// The content of a record. `None` is a tombstone.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Change {
    Epoch(Option<Arc<MetadataValue>>),
    Member(ByteString, Option<Arc<MemberMetadataValue>>),
    /// The epoch of the target assignment, and the time at which it was computed.
    TargetEpoch(Option<(i32, Timestamp)>),
    Target(ByteString, Option<Arc<Tasks>>),
    Current(ByteString, Option<Arc<CurrentAssignment>>),
    Topology(Option<Arc<Topology>>),
}

impl StreamsRecord {
    pub(in crate::group) fn is_tombstone(&self) -> bool {
        matches!(
            self.change,
            Change::Epoch(None)
                | Change::Member(_, None)
                | Change::TargetEpoch(None)
                | Change::Target(_, None)
                | Change::Current(_, None)
                | Change::Topology(None)
        )
    }

    pub(in crate::group) fn key(&self) -> Bytes {
        let group_id = self.group.clone();
        match &self.change {
            Change::Epoch(_) => EpochKey { group_id }.to_key_bytes(),
            Change::Member(id, _) => MemberKey { group_id, member_id: id.clone() }.to_key_bytes(),
            Change::TargetEpoch(_) => TargetEpochKey { group_id }.to_key_bytes(),
            Change::Target(id, _) => TargetKey { group_id, member_id: id.clone() }.to_key_bytes(),
            Change::Current(id, _) => CurrentKey { group_id, member_id: id.clone() }.to_key_bytes(),
            Change::Topology(_) => TopologyKey { group_id }.to_key_bytes(),
        }
    }

    pub(in crate::group) fn value(&self) -> Option<Bytes> {
        Some(match &self.change {
            Change::Epoch(value) => value.as_deref()?.to_versioned_bytes(VALUE_VERSION),
            Change::Member(_, value) => value.as_deref()?.to_versioned_bytes(VALUE_VERSION),
            Change::TargetEpoch(value) => {
                let (assignment_epoch, Timestamp(assignment_timestamp)) = (*value)?;
                TargetEpochValue { assignment_epoch, assignment_timestamp }.to_versioned_bytes(VALUE_VERSION)
            }
            Change::Target(_, tasks) => tasks.as_ref()?.to_record().to_versioned_bytes(VALUE_VERSION),
            Change::Current(_, current) => current.as_ref()?.to_record().to_versioned_bytes(VALUE_VERSION),
            Change::Topology(topology) => topology.as_ref()?.value.to_versioned_bytes(VALUE_VERSION),
        })
    }

    /// Decodes a record. `kind` is the key type, which the caller has already read from `key`. Returns `None` for an unknown type.
    pub(in crate::group) fn decode(
        kind: i16,
        key: &mut Decoder,
        value: Option<&[u8]>,
    ) -> Result<Option<Self>, DecodeError> {
        let MemberKey { group_id: group, member_id: id } = match kind {
            MemberKey::KEY | TargetKey::KEY | CurrentKey::KEY => MemberKey::decode(key, 0)?,
            EpochKey::KEY | TargetEpochKey::KEY | TopologyKey::KEY => {
                MemberKey { group_id: EpochKey::decode(key, 0)?.group_id, ..MemberKey::default() }
            }
            _ => return Ok(None),
        };
        let change = match kind {
            EpochKey::KEY => Change::Epoch(read(value)?.map(Arc::new)),
            MemberKey::KEY => Change::Member(id, read(value)?.map(Arc::new)),
            TargetEpochKey::KEY => {
                let value = read::<TargetEpochValue>(value)?;
                Change::TargetEpoch(value.map(|it| (it.assignment_epoch, Timestamp(it.assignment_timestamp))))
            }
            TargetKey::KEY => Change::Target(id, read(value)?.as_ref().map(Tasks::from_record).map(Arc::new)),
            CurrentKey::KEY => {
                Change::Current(id, read(value)?.as_ref().map(CurrentAssignment::from_record).map(Arc::new))
            }
            _ => Change::Topology(read(value)?.map(Topology::new).map(Arc::new)),
        };
        Ok(Some(Self { group, change }))
    }
}
