//! Authorization of requests about transactions and producer ids.

use milena_core::acl::{Kind, Operation};
use milena_core::metadata::topic_name;
use milena_protocol::ErrorCode;
use milena_protocol::messages::add_partitions_to_txn::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnTopic, AddPartitionsToTxnTopicResult,
};
use milena_protocol::messages::describe_transactions::TransactionState;
use milena_protocol::messages::txn_offset_commit::{
    TxnOffsetCommitRequestTopic, TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use milena_protocol::messages::write_txn_markers::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use milena_protocol::messages::*;

use super::{
    Access, CLUSTER_REFUSED, GROUP_REFUSED, Guard, Guarded, TOPIC_REFUSED, TRANSACTION_REFUSED, refused,
};

impl Guard for InitProducerIdRequest {
    fn guard(&mut self, access: &Access) -> Guarded<InitProducerIdResponse> {
        let error_code = match &self.transactional_id {
            Some(id) if !access.may_transaction(Operation::Write, id) => TRANSACTION_REFUSED,
            // The Write permission on any topic also allows idempotent writes.
            None if !access.may_any_topic(Operation::Write)
                && !access.may_cluster(Operation::IdempotentWrite) =>
            {
                CLUSTER_REFUSED
            }
            _ => return Guarded::Go(None),
        };
        Guarded::Refused(InitProducerIdResponse {
            error_code,
            producer_id: -1,
            producer_epoch: -1,
            ..Default::default()
        })
    }
}

impl Guard for AddPartitionsToTxnRequest {
    fn guard(&mut self, access: &Access) -> Guarded<AddPartitionsToTxnResponse> {
        if access.version >= 4 {
            return match access.may_cluster(Operation::ClusterAction) {
                true => Guarded::Go(None),
                false => Guarded::Refused(AddPartitionsToTxnResponse {
                    error_code: CLUSTER_REFUSED,
                    ..Default::default()
                }),
            };
        }
        let is_allowed = access.may_transaction(Operation::Write, &self.v3_and_below_transactional_id);
        let topics = &mut self.v3_and_below_topics;
        let may_topic = |topic: &AddPartitionsToTxnTopic| {
            !topic_name::is_internal(&topic.name) && access.may_topic(Operation::Write, &topic.name)
        };
        let denied = if is_allowed { refused(topics, may_topic) } else { std::mem::take(topics) };
        if denied.is_empty() {
            return Guarded::Go(None);
        }
        // Either all partitions are added or none is.
        let remaining =
            std::mem::take(topics).into_iter().map(|topic| (topic, ErrorCode::OperationNotAttempted.code()));
        let code = if is_allowed { TOPIC_REFUSED } else { TRANSACTION_REFUSED };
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
        Guarded::Refused(AddPartitionsToTxnResponse { results_by_topic_v3_and_below, ..Default::default() })
    }

    fn is_of_node(&self) -> bool {
        !self.transactions.is_empty()
    }
}

impl Guard for AddOffsetsToTxnRequest {
    fn guard(&mut self, access: &Access) -> Guarded<AddOffsetsToTxnResponse> {
        let error_code = if !access.may_transaction(Operation::Write, &self.transactional_id) {
            TRANSACTION_REFUSED
        } else if !access.may_group(Operation::Read, &self.group_id) {
            GROUP_REFUSED
        } else {
            return Guarded::Go(None);
        };
        Guarded::Refused(AddOffsetsToTxnResponse { error_code, ..Default::default() })
    }
}

impl Guard for EndTxnRequest {
    fn guard(&mut self, access: &Access) -> Guarded<EndTxnResponse> {
        match access.may_transaction(Operation::Write, &self.transactional_id) {
            true => Guarded::Go(None),
            false => {
                Guarded::Refused(EndTxnResponse { error_code: TRANSACTION_REFUSED, ..Default::default() })
            }
        }
    }
}

impl Guard for TxnOffsetCommitRequest {
    fn guard(&mut self, access: &Access) -> Guarded<TxnOffsetCommitResponse> {
        let to_response = |topic: TxnOffsetCommitRequestTopic, error_code| TxnOffsetCommitResponseTopic {
            name: topic.name,
            partitions: topic
                .partitions
                .iter()
                .map(|it| TxnOffsetCommitResponsePartition {
                    partition_index: it.partition_index,
                    error_code,
                })
                .collect(),
        };
        let code = if !access.may_transaction(Operation::Write, &self.transactional_id) {
            Some(TRANSACTION_REFUSED)
        } else {
            (!access.may_group(Operation::Read, &self.group_id)).then_some(GROUP_REFUSED)
        };
        if let Some(code) = code {
            let topics =
                std::mem::take(&mut self.topics).into_iter().map(|topic| to_response(topic, code)).collect();
            return Guarded::Refused(TxnOffsetCommitResponse { topics, ..Default::default() });
        }
        let denied = refused(&mut self.topics, |topic| access.may_topic(Operation::Read, &topic.name));
        Guarded::then(move |response: &mut TxnOffsetCommitResponse| {
            response.topics.extend(denied.into_iter().map(|topic| to_response(topic, TOPIC_REFUSED)));
        })
    }
}

impl Guard for WriteTxnMarkersRequest {
    fn guard(&mut self, access: &Access) -> Guarded<WriteTxnMarkersResponse> {
        if access.sees(Operation::Alter, Kind::Cluster, &milena_core::acl::CLUSTER)
            || access.may_cluster(Operation::ClusterAction)
        {
            return Guarded::Go(None);
        }
        let topic = |topic: &write_txn_markers::WritableTxnMarkerTopic| WritableTxnMarkerTopicResult {
            name: topic.name.clone(),
            partitions: topic
                .partition_indexes
                .iter()
                .map(|index| WritableTxnMarkerPartitionResult {
                    partition_index: *index,
                    error_code: CLUSTER_REFUSED,
                })
                .collect(),
        };
        let markers = self.markers.iter().map(|marker| WritableTxnMarkerResult {
            producer_id: marker.producer_id,
            topics: marker.topics.iter().map(topic).collect(),
        });
        Guarded::Refused(WriteTxnMarkersResponse { markers: markers.collect() })
    }

    fn is_of_node(&self) -> bool {
        true
    }
}

impl Guard for DescribeTransactionsRequest {
    fn guard(&mut self, access: &Access) -> Guarded<DescribeTransactionsResponse> {
        let denied =
            refused(&mut self.transactional_ids, |id| access.may_transaction(Operation::Describe, id));
        let access = access.clone();
        Guarded::then(move |response: &mut DescribeTransactionsResponse| {
            for state in &mut response.transaction_states {
                state.topics.retain(|topic| access.sees(Operation::Describe, Kind::Topic, &topic.topic));
            }
            response.transaction_states.extend(denied.into_iter().map(|transactional_id| {
                TransactionState { error_code: TRANSACTION_REFUSED, transactional_id, ..Default::default() }
            }));
        })
    }
}

impl Guard for ListTransactionsRequest {
    fn guard(&mut self, access: &Access) -> Guarded<ListTransactionsResponse> {
        let access = access.clone();
        Guarded::then(move |response: &mut ListTransactionsResponse| {
            response.transaction_states.retain(|state| {
                access.sees(Operation::Describe, Kind::TransactionalId, &state.transactional_id)
            });
        })
    }
}
