//! Offset requests for a streams group, with current, old and unknown member epochs.

use milena_protocol::messages::offset_commit::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use milena_protocol::messages::offset_delete::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic};
use milena_protocol::messages::offset_fetch::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use milena_protocol::messages::{OffsetCommitRequest, OffsetDeleteRequest, OffsetFetchRequest};
use milena_tests::Random;

use super::requests::{CHANGELOG, REPARTITION, SOURCE};
use super::{Client, GROUP, MEMBER};
use crate::lockstep::Effect;
use crate::side::Side;

/// The group is not subscribed to its changelog topic.
const TOPICS: &[&str] = &[SOURCE, REPARTITION, CHANGELOG];

/// A member id and a member epoch.
type Identity = (Option<&'static str>, i32);
pub(super) const ADMIN: Identity = (None, -1);

impl Client<'_> {
    fn identity(&mut self) -> Identity {
        let epoch = self.epoch + self.random.choose(&[0, 0, -1, -2, 1]);
        self.random.mostly(&[(Some(MEMBER), epoch)], &[ADMIN, (Some("stranger"), epoch)])
    }

    pub(super) fn commit(&mut self) {
        let (identity, topic) = (self.identity(), self.random.choose(TOPICS));
        self.commit_as(identity, topic);
    }

    pub(super) fn commit_as(&mut self, (member, epoch): Identity, topic: &str) {
        // Members must use at least version 9.
        let version = self.random.mostly(&[9, 10], &[8]);
        let make = |random: &mut Random, side: &Side| OffsetCommitRequest {
            group_id: GROUP.into(),
            member_id: member.unwrap_or_default().into(),
            generation_id_or_member_epoch: epoch,
            topics: vec![OffsetCommitRequestTopic {
                name: topic.into(),
                topic_id: side.topic_id(topic),
                partitions: vec![OffsetCommitRequestPartition {
                    committed_offset: random.between(0, 99),
                    ..Default::default()
                }],
            }],
            ..Default::default()
        };
        self.lockstep.compare_at(version, Effect::Writes, self.random, make, |_, _| {});
    }

    pub(super) fn fetch_offsets(&mut self) {
        let (identity, topic) = (self.identity(), self.random.choose(TOPICS));
        self.fetch_offsets_as(identity, topic);
    }

    pub(super) fn fetch_offsets_as(&mut self, (member, member_epoch): Identity, topic: &str) {
        let version = self.random.choose(&[8, 9, 10]);
        let make = |_: &mut Random, side: &Side| OffsetFetchRequest {
            groups: vec![OffsetFetchRequestGroup {
                group_id: GROUP.into(),
                member_id: member.map(Into::into),
                member_epoch,
                topics: Some(vec![OffsetFetchRequestTopics {
                    name: topic.into(),
                    topic_id: side.topic_id(topic),
                    partition_indexes: vec![0],
                }]),
            }],
            ..Default::default()
        };
        self.lockstep.compare_at(version, Effect::Writes, self.random, make, |_, _| {});
    }

    pub(super) fn delete_offsets(&mut self) {
        let topic = OffsetDeleteRequestTopic {
            name: self.random.choose(TOPICS).into(),
            partitions: vec![OffsetDeleteRequestPartition { partition_index: 0 }],
        };
        self.compare(Effect::Writes, &OffsetDeleteRequest { group_id: GROUP.into(), topics: vec![topic] });
    }
}
