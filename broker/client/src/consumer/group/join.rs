//! The rebalance of a classic group: JoinGroup, the leader's assignment, SyncGroup, and the start positions.

use std::collections::BTreeMap;
use std::time::Duration;

use bytestring::ByteString;
use milena_protocol::messages::client_data::consumer_protocol_assignment::TopicPartition as Assigned;
use milena_protocol::messages::client_data::{ConsumerProtocolAssignment, ConsumerProtocolSubscription};
use milena_protocol::messages::join_group::{JoinGroupRequestProtocol, JoinGroupResponseMember};
use milena_protocol::messages::sync_group::SyncGroupRequestAssignment;
use milena_protocol::messages::{HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, SyncGroupRequest};
use milena_protocol::{Decoder, ErrorCode, Message as _, Offset, PartitionIndex};

use super::heartbeat::Heartbeats;
use super::metadata::{PartitionCounts, partition_counts};
use super::{GroupConsumer, Membership};
use crate::admin::TopicPartition;
use crate::admin::group_offsets::fetch_committed;
use crate::consumer::assignor::{self, Subscriber};
use crate::consumer::{Position, Reset};
use crate::{ClientError, Connection, Refused};

/// The protocol type of consumers.
const PROTOCOL_TYPE: ByteString = ByteString::from_static("consumer");
/// The name of the only supported assignor.
const RANGE: ByteString = ByteString::from_static("range");

impl GroupConsumer {
    pub(super) async fn join(&mut self) -> Result<(), ClientError> {
        let coordinator = self.coordinator().await?;
        let joined = match self.send_join_group(&coordinator).await? {
            // The first response only gives a new member its id (KIP-394).
            response if response.error_code == ErrorCode::MemberIdRequired.code() => {
                self.member = response.member_id;
                self.send_join_group(&coordinator).await?
            }
            response => response,
        };
        Refused::check(joined.error_code, None)?;
        self.member = joined.member_id.clone();
        let (assignments, assigned_counts) = if joined.leader == joined.member_id {
            let (assignments, counts) = self.assign(joined.members).await?;
            (if joined.skip_assignment { Vec::new() } else { assignments }, Some(counts))
        } else {
            (Vec::new(), None)
        };
        let request = SyncGroupRequest {
            group_id: self.group(),
            generation_id: joined.generation_id,
            member_id: self.member.clone(),
            group_instance_id: self.instance(),
            protocol_type: Some(PROTOCOL_TYPE),
            protocol_name: Some(RANGE),
            assignments,
        };
        let synced = coordinator.send(&request).await?;
        Refused::check(synced.error_code, None)?;
        let assignment = if synced.assignment.is_empty() {
            ConsumerProtocolAssignment::default()
        } else {
            ConsumerProtocolAssignment::from_versioned_bytes(synced.assignment)?
        };
        self.apply_assignment(&coordinator, assignment).await?;
        let heartbeat = HeartbeatRequest {
            generation_id: joined.generation_id,
            group_id: self.group(),
            member_id: self.member.clone(),
            group_instance_id: self.instance(),
        };
        let heartbeats = Heartbeats::start(self.admin.clone(), heartbeat, &self.options);
        self.membership = Some(Membership { generation: joined.generation_id, heartbeats, assigned_counts });
        Ok(())
    }

    async fn send_join_group(&mut self, coordinator: &Connection) -> Result<JoinGroupResponse, ClientError> {
        let topics = self.topics.iter().map(|topic| topic.as_str().into()).collect();
        let subscription = ConsumerProtocolSubscription { topics, ..ConsumerProtocolSubscription::default() };
        let protocol = JoinGroupRequestProtocol { name: RANGE, metadata: subscription.to_versioned_bytes(1) };
        let ms = |duration: Duration| i32::try_from(duration.as_millis()).unwrap_or(i32::MAX);
        let request = JoinGroupRequest {
            group_id: self.group(),
            session_timeout_ms: ms(self.options.session_timeout),
            rebalance_timeout_ms: ms(self.options.rebalance_timeout),
            member_id: self.member.clone(),
            group_instance_id: self.instance(),
            protocol_type: PROTOCOL_TYPE,
            protocols: vec![protocol],
            reason: None,
        };
        // Use a longer timeout, because the coordinator responds only after all members have joined.
        coordinator.send_within(self.options.rebalance_timeout + self.options.session_timeout, &request).await
    }

    /// Computes the assignment of every member. Only the group leader calls this.
    async fn assign(
        &mut self,
        members: Vec<JoinGroupResponseMember>,
    ) -> Result<(Vec<SyncGroupRequestAssignment>, PartitionCounts), ClientError> {
        let subscriber = |member: JoinGroupResponseMember| {
            let mut metadata = Decoder::new(member.metadata);
            // Skip the version number and decode the subscription as version 0, because later versions only add fields.
            metadata.i16()?;
            let subscription = ConsumerProtocolSubscription::decode(&mut metadata, 0)?;
            Ok(Subscriber {
                member: member.member_id,
                instance: member.group_instance_id,
                topics: subscription.topics,
            })
        };
        let members = members.into_iter().map(subscriber).collect::<Result<Vec<_>, ClientError>>()?;
        let mut topics: Vec<_> =
            members.iter().flat_map(|member| &member.topics).map(ToString::to_string).collect();
        topics.sort();
        topics.dedup();
        let counts = partition_counts(self.admin.describe_topics(&topics).await?)?;
        let assignments = assignor::range(members, &counts).into_iter().map(|(member_id, topics)| {
            let assigned_partitions =
                topics.into_iter().map(|(topic, partitions)| Assigned { topic, partitions }).collect();
            let assignment =
                ConsumerProtocolAssignment { assigned_partitions, ..ConsumerProtocolAssignment::default() };
            SyncGroupRequestAssignment { member_id, assignment: assignment.to_versioned_bytes(1) }
        });
        Ok((assignments.collect(), counts))
    }

    /// Applies the assignment, and selects the position in each partition.
    async fn apply_assignment(
        &mut self,
        coordinator: &Connection,
        assignment: ConsumerProtocolAssignment,
    ) -> Result<(), ClientError> {
        let assigned = assignment.assigned_partitions.into_iter().flat_map(|topic| {
            let name = topic.topic.to_string();
            topic.partitions.into_iter().map(move |index| (name.clone(), PartitionIndex(index)))
        });
        let committed = fetch_committed(coordinator, &self.options.group).await?;
        let (previous, mut positions) = (self.offsets(), BTreeMap::new());
        for partition in assigned {
            let stored = committed.get(&partition).map(|it| it.offset.0);
            // The member keeps its position in a partition that it already read, even if its last commit failed. The exceptions
            // are that another member has read further, or that the committed offset was moved back.
            let known = self.committed.get(&partition).copied();
            let kept = previous.get(&partition).copied().filter(|own| (known..=Some(*own)).contains(&stored));
            let position = match kept.or(stored) {
                Some(offset) => Position::At(Offset(offset)),
                None => self.first_position(&partition)?,
            };
            positions.insert(partition, position);
        }
        self.buffered.clear();
        self.consumer.assign(positions);
        self.committed = committed.into_iter().map(|(partition, it)| (partition, it.offset.0)).collect();
        self.finished = self.offsets();
        Ok(())
    }

    /// Returns the position in a partition without a committed offset.
    fn first_position(&self, (topic, index): &TopicPartition) -> Result<Position, Refused> {
        let initial_count = self.initial_counts.as_ref().and_then(|counts| counts.get(topic.as_str()));
        // All records of a new partition were written after this member started.
        if self.reset == Reset::Latest && initial_count.is_none_or(|count| index.0 >= *count) {
            return Ok(Position::Start);
        }
        Position::from_reset(self.reset).ok_or_else(|| Refused {
            code: ErrorCode::OffsetOutOfRange,
            message: Some(format!("no offset is committed for {topic}-{index}")),
        })
    }
}
