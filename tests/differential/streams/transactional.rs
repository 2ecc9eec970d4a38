//! Transactional offset commits for a streams group. `exactly_once_v2` depends on the rejection of stale members.

use milena_protocol::ErrorCode;
use milena_protocol::messages::EndTxnRequest;
use milena_protocol::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use milena_tests::{Flavor, Random, transactional};

use super::offsets::ADMIN;
use super::requests::{CHANGELOG, REPARTITION, SOURCE};
use super::{Client, GROUP, MEMBER, TRANSACTIONAL_ID};
use crate::lockstep::{DebugRequest, Effect};
use crate::side::Side;
use crate::transactions::{TIMEOUT_MS, await_markers};

/// In all three APIs, this version belongs to version 2 of the transaction protocol.
const VERSION: i16 = 5;
/// This version of TxnOffsetCommit has topic ids, and another error code for a stale member.
const TOPIC_ID_VERSION: i16 = 6;

impl Client<'_> {
    /// Joins a new group, sends valid and stale commits in one transaction, and compares the stored offsets.
    pub(super) fn commit_in_transaction(&mut self) {
        let (kafka, milena) =
            self.compare_transactional(|_| transactional::init(TRANSACTIONAL_ID, TIMEOUT_MS));
        let producer = |side: &Side| if side.flavor() == Flavor::Kafka { &kafka } else { &milena };
        self.join();
        // The member got its tasks in the previous epoch.
        let cases = [
            ("", -1, SOURCE, ErrorCode::None),
            (MEMBER, self.epoch, SOURCE, ErrorCode::None),
            (MEMBER, self.epoch - 1, REPARTITION, ErrorCode::None),
            (MEMBER, self.epoch - 1, CHANGELOG, ErrorCode::IllegalGeneration),
            (MEMBER, self.epoch - 2, SOURCE, ErrorCode::IllegalGeneration),
            (MEMBER, self.epoch + 1, SOURCE, ErrorCode::IllegalGeneration),
            ("stranger", self.epoch, SOURCE, ErrorCode::UnknownMemberId),
        ];
        for ((member, epoch, topic, expected), committed_offset) in cases.into_iter().zip(1..) {
            let partitions = vec![TxnOffsetCommitRequestPartition { committed_offset, ..Default::default() }];
            let request = |side: &Side| TxnOffsetCommitRequest {
                transactional_id: TRANSACTIONAL_ID.into(),
                group_id: GROUP.into(),
                producer_id: producer(side).producer_id,
                producer_epoch: producer(side).producer_epoch,
                generation_id_or_member_epoch: epoch,
                member_id: member.into(),
                group_instance_id: None,
                topics: vec![TxnOffsetCommitRequestTopic {
                    name: topic.into(),
                    partitions: partitions.clone(),
                    ..Default::default()
                }],
            };
            let (response, _) = self.compare_transactional(request);
            assert_eq!(
                ErrorCode::from(response.topics[0].partitions[0].error_code),
                expected,
                "{member} {epoch} {topic}"
            );
            let with_id = |_: &mut Random, side: &Side| {
                let mut request = request(side);
                request.topics[0].topic_id = side.topic_id(topic);
                request
            };
            self.lockstep.compare_at(TOPIC_ID_VERSION, Effect::Writes, self.random, with_id, |_, _| {});
        }
        self.compare_transactional(|side| EndTxnRequest {
            transactional_id: TRANSACTIONAL_ID.into(),
            producer_id: producer(side).producer_id,
            producer_epoch: producer(side).producer_epoch,
            committed: true,
        });
        await_markers(self.lockstep);
        for topic in [SOURCE, REPARTITION, CHANGELOG] {
            self.fetch_offsets_as(ADMIN, topic);
        }
        self.leave_and_delete();
    }

    /// Compares the whole responses, and returns Apache Kafka's and Milena's.
    fn compare_transactional<R: DebugRequest>(
        &mut self,
        request: impl Fn(&Side) -> R,
    ) -> (R::Response, R::Response) {
        let responses = self.lockstep.compare_at(
            VERSION,
            Effect::Writes,
            self.random,
            |_, side| request(side),
            |_, _| {},
        );
        responses.expect("both brokers respond")
    }
}
