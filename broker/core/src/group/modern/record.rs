//! The records of consumer groups and share groups in `__consumer_offsets`, in Kafka's format. Every value has version 0.
//!
//! | change | key type: consumer group | share group |
//! |---|---|---|
//! | `Epoch` | 3 | 11 |
//! | `OldMetadata` | 4 | |
//! | `Subscription` | 5 | 10 |
//! | `TargetEpoch` | 6 | 12 |
//! | `Target` | 7 | 13 |
//! | `Current` | 8 | 14 |
//! | `Shared` | | 15 |
//! | `Pattern` | 16 | |
//!
//! A key contains the group id, followed by the member id or the regular expression where applicable. Types 6 and 12 have the
//! same value layout, as do types 7 and 13.

use std::sync::Arc;

use bytes::Bytes;
use bytestring::ByteString;
use milena_protocol::messages::group_records::{
    ConsumerGroupCurrentMemberAssignmentValue as ConsumerCurrent,
    ConsumerGroupMemberMetadataKey as MemberKey, ConsumerGroupMetadataKey as GroupKey,
    ConsumerGroupMetadataValue, ConsumerGroupTargetAssignmentMemberValue as Target,
    ConsumerGroupTargetAssignmentMetadataValue as TargetEpoch,
    ShareGroupCurrentMemberAssignmentValue as ShareCurrent, ShareGroupMemberMetadataValue,
    ShareGroupMetadataValue, consumer_group_current_member_assignment as consumer,
    consumer_group_target_assignment_member as target, share_group_current_member_assignment as share,
};
use milena_protocol::{DecodeError, Decoder, Message, Record as _, Timestamp};

use super::reconcile::PartitionEpochs;
use super::{
    CurrentAssignment, Matches, Member, MemberState, ModernType, Partitions, SharedTopics, Subscription,
    by_topic, topic_partitions,
};

/// A record of a consumer group or a share group.
#[derive(Debug, Clone, PartialEq)]
pub struct ModernRecord {
    pub(in crate::group) kind: ModernType,
    pub(in crate::group) group: ByteString,
    pub(super) change: Change,
}

/// The content of a record. `None` is a tombstone.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Change {
    /// The group epoch and the metadata hash.
    Epoch(Option<(i32, i64)>),
    OldMetadata(Option<Bytes>),
    Subscription(ByteString, Option<Arc<Subscription>>),
    /// The epoch of the target assignment, and the time at which it was computed.
    TargetEpoch(Option<(i32, Timestamp)>),
    Target(ByteString, Option<Arc<Partitions>>),
    Current(ByteString, Option<Arc<CurrentAssignment>>),
    Shared(Option<Arc<SharedTopics>>),
    Pattern(ByteString, Option<Arc<Matches>>),
}

impl ModernRecord {
    pub(in crate::group) fn lists_share_partitions(&self) -> bool {
        matches!(self.change, Change::Shared(_))
    }

    pub(in crate::group) fn is_tombstone(&self) -> bool {
        use Change::{Current, Epoch, OldMetadata, Pattern, Shared, Subscription, Target, TargetEpoch};
        matches!(self.change, Epoch(None) | OldMetadata(None) | TargetEpoch(None) | Shared(None))
            || matches!(
                self.change,
                Subscription(_, None) | Target(_, None) | Current(_, None) | Pattern(_, None)
            )
    }

    pub(in crate::group) fn key(&self) -> Bytes {
        let (consumer_key_type, share_key_type, second): (i16, i16, _) = match &self.change {
            Change::Epoch(_) => (3, 11, None),
            Change::OldMetadata(_) => (4, 4, None),
            Change::Subscription(member, _) => (5, 10, Some(member)),
            Change::TargetEpoch(_) => (6, 12, None),
            Change::Target(member, _) => (7, 13, Some(member)),
            Change::Current(member, _) => (8, 14, Some(member)),
            Change::Shared(_) => (15, 15, None),
            Change::Pattern(pattern, _) => (16, 16, Some(pattern)),
        };
        let kind = if self.kind == ModernType::Share { share_key_type } else { consumer_key_type };
        let group_id = self.group.clone();
        let key = match second.cloned() {
            Some(member_id) => MemberKey { group_id, member_id }.to_key_bytes(),
            None => GroupKey { group_id }.to_key_bytes(),
        };
        [&kind.to_be_bytes(), &key[size_of::<i16>()..]].concat().into()
    }

    pub(in crate::group) fn value(&self) -> Option<Bytes> {
        let is_share = self.kind == ModernType::Share;
        Some(match &self.change {
            Change::Epoch(value) => match (*value)? {
                (epoch, metadata_hash) if is_share => {
                    bytes(&ShareGroupMetadataValue { epoch, metadata_hash })
                }
                (epoch, metadata_hash) => bytes(&ConsumerGroupMetadataValue { epoch, metadata_hash }),
            },
            Change::OldMetadata(value) => value.clone()?,
            Change::Subscription(_, value) if is_share => bytes(&share_member(value.as_ref()?)),
            Change::Subscription(_, value) => bytes(value.as_deref()?),
            Change::TargetEpoch(value) => {
                let (assignment_epoch, Timestamp(assignment_timestamp)) = (*value)?;
                bytes(&TargetEpoch { assignment_epoch, assignment_timestamp })
            }
            Change::Target(_, value) => {
                let topics = by_topic(value.as_ref()?.iter().copied());
                let topics =
                    topics.map(|(topic_id, partitions)| target::TopicPartition { topic_id, partitions });
                bytes(&Target { topic_partitions: topics.collect() })
            }
            Change::Current(_, value) if is_share => bytes(&share_current(value.as_ref()?)),
            Change::Current(_, value) => bytes(&consumer_current(value.as_ref()?)),
            Change::Shared(value) => bytes(&value.as_ref()?.to_record()),
            Change::Pattern(_, value) => bytes(value.as_deref()?),
        })
    }

    /// Decodes a record. `kind` is the key type, which the caller has already read from `key`. Returns `None` if the record does
    /// not belong to a consumer group or share group.
    pub(in crate::group) fn decode(
        kind: i16,
        key: &mut Decoder,
        value: Option<&[u8]>,
    ) -> Result<Option<Self>, DecodeError> {
        let MemberKey { group_id: group, member_id: id } = match kind {
            5 | 7 | 8 | 10 | 13 | 14 | 16 => MemberKey::decode(key, 0)?,
            3 | 4 | 6 | 11 | 12 | 15 => {
                MemberKey { group_id: GroupKey::decode(key, 0)?.group_id, ..MemberKey::default() }
            }
            _ => return Ok(None),
        };
        let change = match kind {
            3 => {
                Change::Epoch(read(value)?.map(|it: ConsumerGroupMetadataValue| (it.epoch, it.metadata_hash)))
            }
            11 => Change::Epoch(read(value)?.map(|it: ShareGroupMetadataValue| (it.epoch, it.metadata_hash))),
            4 => Change::OldMetadata(value.map(Bytes::copy_from_slice)),
            5 => Change::Subscription(id, read(value)?.map(Arc::new)),
            10 => Change::Subscription(id, read(value)?.map(from_share_member).map(Arc::new)),
            6 | 12 => Change::TargetEpoch(
                read(value)?.map(|it: TargetEpoch| (it.assignment_epoch, Timestamp(it.assignment_timestamp))),
            ),
            7 | 13 => Change::Target(id, read(value)?.as_ref().map(from_target).map(Arc::new)),
            8 => Change::Current(id, read(value)?.as_ref().map(from_consumer_current).map(Arc::new)),
            14 => Change::Current(id, read(value)?.as_ref().map(from_share_current).map(Arc::new)),
            15 => Change::Shared(read(value)?.as_ref().map(SharedTopics::from_record).map(Arc::new)),
            _ => Change::Pattern(id, read(value)?.map(Arc::new)),
        };
        let kind = if (10..=15).contains(&kind) { ModernType::Share } else { ModernType::Consumer };
        Ok(Some(Self { kind, group, change }))
    }
}

fn bytes(value: &impl Message) -> Bytes {
    value.to_versioned_bytes(0)
}

/// Decodes a copy of the value, so that the group does not keep the log's read buffer in memory.
pub(in crate::group) fn read<M: Message>(value: Option<&[u8]>) -> Result<Option<M>, DecodeError> {
    value.map(Bytes::copy_from_slice).map(M::from_versioned_bytes).transpose()
}

/// Returns a copy of a record value that does not keep the request's buffer in memory.
pub(in crate::group) fn detached<M: Message>(value: M) -> M {
    read(Some(&bytes(&value))).ok().flatten().unwrap_or(value)
}

fn share_member(member: &Subscription) -> ShareGroupMemberMetadataValue {
    let Subscription { rack_id, client_id, client_host, subscribed_topic_names, .. } = member.clone();
    ShareGroupMemberMetadataValue { rack_id, client_id, client_host, subscribed_topic_names }
}

fn from_share_member(member: ShareGroupMemberMetadataValue) -> Subscription {
    let ShareGroupMemberMetadataValue { rack_id, client_id, client_host, subscribed_topic_names } = member;
    let rest = Arc::unwrap_or_clone(Member::default().subscription);
    Subscription { rack_id, client_id, client_host, subscribed_topic_names, ..rest }
}

fn from_target(target: &Target) -> Partitions {
    target
        .topic_partitions
        .iter()
        .flat_map(|topic| topic_partitions(topic.topic_id, &topic.partitions))
        .collect()
}

fn consumer_current(current: &CurrentAssignment) -> ConsumerCurrent {
    let topics = |held: &PartitionEpochs| {
        let topics = by_topic(held.keys().copied()).map(|(topic_id, partitions)| {
            let epochs = topic_partitions(topic_id, &partitions).map(|partition| held[&partition]).collect();
            consumer::TopicPartitions { topic_id, partitions, assignment_epochs: Some(epochs) }
        });
        topics.collect()
    };
    ConsumerCurrent {
        member_epoch: current.epoch,
        previous_member_epoch: current.previous_epoch,
        state: current.state as i8,
        assigned_partitions: topics(&current.assigned),
        partitions_pending_revocation: topics(&current.revoking),
    }
}

/// Decodes a current assignment. Kafka before 4.3 wrote no per-partition epochs, so they default to the member epoch.
fn from_consumer_current(value: &ConsumerCurrent) -> CurrentAssignment {
    let held = |topics: &[consumer::TopicPartitions]| {
        let partitions = topics.iter().flat_map(|topic| {
            let epochs = topic.assignment_epochs.iter().flatten().copied();
            topic_partitions(topic.topic_id, &topic.partitions)
                .zip(epochs.chain(std::iter::repeat(value.member_epoch.max(0))))
        });
        partitions.collect()
    };
    CurrentAssignment {
        epoch: value.member_epoch,
        previous_epoch: value.previous_member_epoch,
        state: match value.state {
            0 => MemberState::Stable,
            2 => MemberState::Unreleased,
            _ => MemberState::Unrevoked,
        },
        assigned: held(&value.assigned_partitions),
        revoking: held(&value.partitions_pending_revocation),
    }
}

fn share_current(current: &CurrentAssignment) -> ShareCurrent {
    let topics = by_topic(current.held())
        .map(|(topic_id, partitions)| share::TopicPartitions { topic_id, partitions });
    ShareCurrent {
        member_epoch: current.epoch,
        previous_member_epoch: current.previous_epoch,
        state: MemberState::Stable as i8,
        assigned_partitions: topics.collect(),
    }
}

fn from_share_current(value: &ShareCurrent) -> CurrentAssignment {
    let partitions = value
        .assigned_partitions
        .iter()
        .flat_map(|topic| topic_partitions(topic.topic_id, &topic.partitions));
    CurrentAssignment::stable(value.previous_member_epoch, value.member_epoch, partitions)
}
