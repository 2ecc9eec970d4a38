//! Authorization of requests about transactions and producer ids.

use milena_core::acl::{Kind, Operation};
use milena_core::metadata::topic_name;
use milena_protocol::ErrorCode;
use milena_protocol::messages::add_partitions_to_txn::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnTopic, AddPartitionsToTxnTopicResult,
};
use milena_protocol::messages::describe_transactions::TransactionState;
use milena_protocol::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestTopic, TxnOffsetCommitResponse,
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use milena_protocol::messages::write_txn_markers::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use milena_protocol::messages::*;

use super::{
    Access, CLUSTER_DENIED, GROUP_DENIED, Guard, GuardOutcome, TOPIC_DENIED, TRANSACTION_DENIED,
    remove_denied, remove_rejected,
};
use crate::transactions::WriteTxnMarkersRequest;

impl Guard for InitProducerIdRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<InitProducerIdResponse> {
        let error_code = match &self.transactional_id {
            Some(id) if !access.authorize_transaction(Operation::Write, id) => TRANSACTION_DENIED,
            // The Write permission on any topic also allows idempotent writes.
            None if !access.is_allowed_on_any_topic(Operation::Write)
                && !access.authorize_cluster(Operation::IdempotentWrite) =>
            {
                CLUSTER_DENIED
            }
            _ => return GuardOutcome::Proceed(None),
        };
        GuardOutcome::Rejected(InitProducerIdResponse {
            error_code,
            producer_id: -1,
            producer_epoch: -1,
            ..Default::default()
        })
    }
}

impl Guard for AddPartitionsToTxnRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<AddPartitionsToTxnResponse> {
        if access.version >= 4 {
            return match access.authorize_cluster(Operation::ClusterAction) {
                true => GuardOutcome::Proceed(None),
                false => GuardOutcome::Rejected(AddPartitionsToTxnResponse {
                    error_code: CLUSTER_DENIED,
                    ..Default::default()
                }),
            };
        }
        let is_allowed = access.authorize_transaction(Operation::Write, &self.v3_and_below_transactional_id);
        let topics = &mut self.v3_and_below_topics;
        let may_topic = |topic: &AddPartitionsToTxnTopic| {
            !topic_name::is_internal(&topic.name) && access.authorize_topic(Operation::Write, &topic.name)
        };
        let denied = if is_allowed { remove_denied(topics, may_topic) } else { std::mem::take(topics) };
        if denied.is_empty() {
            return GuardOutcome::Proceed(None);
        }
        // Either all partitions are added or none is.
        let remaining =
            std::mem::take(topics).into_iter().map(|topic| (topic, ErrorCode::OperationNotAttempted.code()));
        let code = if is_allowed { TOPIC_DENIED } else { TRANSACTION_DENIED };
        let all = denied.into_iter().map(|topic| (topic, code)).chain(remaining);
        let results = all.map(|(topic, code)| AddPartitionsToTxnTopicResult {
            name: topic.name,
            results_by_partition: topic
                .partitions
                .iter()
                .map(|index| AddPartitionsToTxnPartitionResult {
                    partition_index: *index,
                    partition_error_code: code,
                })
                .collect(),
        });
        let results_by_topic_v3_and_below = results.collect();
        GuardOutcome::Rejected(AddPartitionsToTxnResponse {
            results_by_topic_v3_and_below,
            ..Default::default()
        })
    }

    fn is_from_node(&self) -> bool {
        !self.transactions.is_empty()
    }
}

impl Guard for AddOffsetsToTxnRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<AddOffsetsToTxnResponse> {
        let error_code = if !access.authorize_transaction(Operation::Write, &self.transactional_id) {
            TRANSACTION_DENIED
        } else if !access.authorize_group(Operation::Read, &self.group_id) {
            GROUP_DENIED
        } else {
            return GuardOutcome::Proceed(None);
        };
        GuardOutcome::Rejected(AddOffsetsToTxnResponse { error_code, ..Default::default() })
    }
}

impl Guard for EndTxnRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<EndTxnResponse> {
        match access.authorize_transaction(Operation::Write, &self.transactional_id) {
            true => GuardOutcome::Proceed(None),
            false => GuardOutcome::Rejected(EndTxnResponse {
                error_code: TRANSACTION_DENIED,
                ..Default::default()
            }),
        }
    }
}

impl Guard for TxnOffsetCommitRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<TxnOffsetCommitResponse> {
        let to_response = |topic: TxnOffsetCommitRequestTopic, error_code| TxnOffsetCommitResponseTopic {
            name: topic.name,
            topic_id: topic.topic_id,
            partitions: topic
                .partitions
                .iter()
                .map(|it| TxnOffsetCommitResponsePartition {
                    partition_index: it.partition_index,
                    error_code,
                })
                .collect(),
        };
        let code = if !access.authorize_transaction(Operation::Write, &self.transactional_id) {
            Some(TRANSACTION_DENIED)
        } else {
            (!access.authorize_group(Operation::Read, &self.group_id)).then_some(GROUP_DENIED)
        };
        if let Some(code) = code {
            let topics =
                std::mem::take(&mut self.topics).into_iter().map(|topic| to_response(topic, code)).collect();
            return GuardOutcome::Rejected(TxnOffsetCommitResponse { topics, ..Default::default() });
        }
        let denied = remove_rejected(&mut self.topics, |topic| {
            access.check_topic(Operation::Read, &topic.name, topic.topic_id)
        });
        GuardOutcome::then(move |response: &mut TxnOffsetCommitResponse| {
            response.topics.extend(denied.into_iter().map(|(topic, code)| to_response(topic, code)));
        })
    }
}

impl Guard for WriteTxnMarkersRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<WriteTxnMarkersResponse> {
        if access.is_allowed(Operation::Alter, Kind::Cluster, &milena_core::acl::CLUSTER)
            || access.authorize_cluster(Operation::ClusterAction)
        {
            return GuardOutcome::Proceed(None);
        }
        let topic = |topic: &write_txn_markers::WritableTxnMarkerTopic| WritableTxnMarkerTopicResult {
            name: topic.name.clone(),
            partitions: topic
                .partition_indexes
                .iter()
                .map(|index| WritableTxnMarkerPartitionResult {
                    partition_index: *index,
                    error_code: CLUSTER_DENIED,
                })
                .collect(),
        };
        let markers = self.markers.iter().map(|marker| WritableTxnMarkerResult {
            producer_id: marker.producer_id,
            topics: marker.topics.iter().map(topic).collect(),
        });
        GuardOutcome::Rejected(WriteTxnMarkersResponse { markers: markers.collect() })
    }

    fn is_from_node(&self) -> bool {
        true
    }
}

impl Guard for DescribeTransactionsRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<DescribeTransactionsResponse> {
        let denied = remove_denied(&mut self.transactional_ids, |id| {
            access.authorize_transaction(Operation::Describe, id)
        });
        let access = access.clone();
        GuardOutcome::then(move |response: &mut DescribeTransactionsResponse| {
            for state in &mut response.transaction_states {
                state
                    .topics
                    .retain(|topic| access.is_allowed(Operation::Describe, Kind::Topic, &topic.topic));
            }
            response.transaction_states.extend(denied.into_iter().map(|transactional_id| TransactionState {
                error_code: TRANSACTION_DENIED,
                transactional_id,
                ..Default::default()
            }));
        })
    }
}

/// The handler omits the hidden ids, before it applies the pattern.
impl Guard for ListTransactionsRequest {
    fn guard(&mut self, _: &Access) -> GuardOutcome<ListTransactionsResponse> {
        GuardOutcome::Proceed(None)
    }
}
