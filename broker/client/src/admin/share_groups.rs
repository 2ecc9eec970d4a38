//! Share groups: their members and start offsets.

use std::collections::BTreeMap;

use milena_protocol::messages::ShareGroupDescribeRequest;
use milena_protocol::messages::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition as NewStart,
    AlterShareGroupOffsetsRequestTopic,
};
use milena_protocol::messages::delete_share_group_offsets::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequestTopic,
};
use milena_protocol::messages::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup,
};
use milena_protocol::{ErrorCode, LeaderEpoch, Offset, PartitionIndex};

use super::groups::{is_of_other_type, sorted};
use super::{
    Admin, CommittedOffset, GroupDescription, GroupEpochs, MemberDescription, PerItem, TopicPartition, text,
};
use crate::{ClientError, Refused};

impl Admin {
    /// Describes a share group.
    pub async fn describe_share_group(&self, group: &str) -> Result<GroupDescription, ClientError> {
        let coordinator = self.coordinator(group).await?;
        let request =
            ShareGroupDescribeRequest { group_ids: vec![text(group)], include_authorized_operations: false };
        let described =
            self.broker(coordinator.id).await?.send(&request).await?.groups.pop().unwrap_or_default();
        Refused::check(described.error_code, described.error_message.as_ref())?;
        let members = described.members.into_iter().map(|member| MemberDescription {
            id: member.member_id.to_string(),
            client_id: member.client_id.to_string(),
            host: member.client_host.to_string(),
            partitions: sorted(
                member.assignment.topic_partitions.into_iter().map(|it| (it.topic_name, it.partitions)),
            ),
            epoch: Some(member.member_epoch),
            ..MemberDescription::default()
        });
        Ok(GroupDescription {
            state: described.group_state.to_string(),
            protocol_type: "share".to_owned(),
            protocol: described.assignor_name.to_string(),
            epochs: Some(GroupEpochs { group: described.group_epoch, target: described.assignment_epoch }),
            members: members.collect(),
            coordinator,
        })
    }

    /// Describes a group of any type. In a streams group, a member has the partitions that its active tasks read.
    pub async fn describe_any_group(&self, group: &str) -> Result<GroupDescription, ClientError> {
        match self.describe_share_group(group).await {
            Err(error) if is_of_other_type(&error) => {}
            described => return described,
        }
        let not_found = match self.describe_group(group).await {
            Err(error) if is_of_other_type(&error) => error,
            described => return described,
        };
        match self.describe_streams_partitions(group).await {
            Err(ClientError::Refused(disabled)) if disabled.code == ErrorCode::UnsupportedVersion => {
                Err(if self.is_streams_group(group).await? { disabled.into() } else { not_found })
            }
            Err(error) if is_of_other_type(&error) => Err(not_found),
            described => described,
        }
    }

    /// Returns whether a share group with this name exists.
    async fn is_share_group(&self, group: &str) -> Result<bool, ClientError> {
        match self.describe_share_group(group).await {
            Err(error) if is_of_other_type(&error) => Ok(false),
            described => described.map(|_| true),
        }
    }

    /// Returns the committed offsets of a group, or the start offsets of a share group.
    pub async fn any_group_offsets(
        &self,
        group: &str,
    ) -> Result<BTreeMap<TopicPartition, CommittedOffset>, ClientError> {
        let mut offsets = match self.is_share_group(group).await? {
            true => self.share_group_offsets(group).await?,
            false => self.group_offsets(group).await?,
        };
        offsets.retain(|_, at| at.offset != Offset::NONE);
        Ok(offsets)
    }

    /// Sets the committed offsets of a group, or the start offsets of a share group. The group must have no members.
    pub async fn alter_any_group_offsets(
        &self,
        group: &str,
        offsets: &BTreeMap<TopicPartition, i64>,
    ) -> Result<PerItem<TopicPartition, ()>, ClientError> {
        match self.is_share_group(group).await? {
            true => self.alter_share_group_offsets(group, offsets).await,
            false => self.alter_group_offsets(group, offsets).await,
        }
    }

    /// Returns the start offsets of a share group, with -1 for a partition that no member has fetched. Offline partitions are
    /// omitted.
    pub async fn share_group_offsets(
        &self,
        group: &str,
    ) -> Result<BTreeMap<TopicPartition, CommittedOffset>, ClientError> {
        let results = self.describe_share_group_offsets(group).await?;
        Ok(results.into_iter().filter_map(|(partition, start)| Some((partition, start.ok()?))).collect())
    }

    /// Like [`Admin::share_group_offsets`], but returns the error of each partition whose start offset cannot be read.
    pub async fn describe_share_group_offsets(
        &self,
        group: &str,
    ) -> Result<PerItem<TopicPartition, CommittedOffset>, ClientError> {
        let groups = vec![DescribeShareGroupOffsetsRequestGroup { group_id: text(group), topics: None }];
        let mut response =
            self.coordinator_of(group).await?.send(&DescribeShareGroupOffsetsRequest { groups }).await?;
        let described = response.groups.pop().unwrap_or_default();
        Refused::check(described.error_code, described.error_message.as_ref())?;
        let mut offsets = BTreeMap::new();
        for topic in described.topics {
            for found in &topic.partitions {
                let start = CommittedOffset {
                    offset: Offset(found.start_offset),
                    leader_epoch: (found.leader_epoch >= 0 && found.start_offset >= 0)
                        .then_some(LeaderEpoch(found.leader_epoch)),
                    metadata: String::new(),
                    unfinished: (found.lag >= 0).then_some(found.lag),
                };
                let start = Refused::check(found.error_code, found.error_message.as_ref()).map(|()| start);
                offsets.insert((topic.topic_name.to_string(), PartitionIndex(found.partition_index)), start);
            }
        }
        Ok(offsets)
    }

    /// Sets start offsets of a share group that has no members.
    pub async fn alter_share_group_offsets(
        &self,
        group: &str,
        offsets: &BTreeMap<TopicPartition, i64>,
    ) -> Result<PerItem<TopicPartition, ()>, ClientError> {
        let mut topics: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for ((topic, index), &start_offset) in offsets {
            topics.entry(text(topic)).or_default().push(NewStart { partition_index: index.0, start_offset });
        }
        let topics = topics
            .into_iter()
            .map(|(topic_name, partitions)| AlterShareGroupOffsetsRequestTopic { topic_name, partitions });
        let request = AlterShareGroupOffsetsRequest { group_id: text(group), topics: topics.collect() };
        let response = self.coordinator_of(group).await?.send(&request).await?;
        Refused::check(response.error_code, response.error_message.as_ref())?;
        let results = response.responses.iter().flat_map(|topic| {
            topic.partitions.iter().map(|it| {
                let key = (topic.topic_name.to_string(), PartitionIndex(it.partition_index));
                (key, Refused::check(it.error_code, it.error_message.as_ref()))
            })
        });
        Ok(results.collect())
    }

    /// Deletes a share group's offsets for these topics. The group must have no members.
    pub async fn delete_share_group_offsets(
        &self,
        group: &str,
        topics: &[&str],
    ) -> Result<PerItem<String, ()>, ClientError> {
        let topics = topics
            .iter()
            .map(|name| DeleteShareGroupOffsetsRequestTopic { topic_name: text(name) })
            .collect();
        let request = DeleteShareGroupOffsetsRequest { group_id: text(group), topics };
        let response = self.coordinator_of(group).await?.send(&request).await?;
        Refused::check(response.error_code, response.error_message.as_ref())?;
        let results = response.responses.iter();
        Ok(results
            .map(|it| (it.topic_name.to_string(), Refused::check(it.error_code, it.error_message.as_ref())))
            .collect())
    }
}
