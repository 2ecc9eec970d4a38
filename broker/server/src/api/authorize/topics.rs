//! Authorization of requests about topics and their records.

use bytestring::ByteString;
use milena_core::acl::{CLUSTER, Kind, Operation};
use milena_core::mirror::creates_mirrored_topic;
use milena_protocol::messages::create_partitions::CreatePartitionsTopicResult;
use milena_protocol::messages::create_topics::CreatableTopicResult;
use milena_protocol::messages::delete_records::{DeleteRecordsPartitionResult, DeleteRecordsTopicResult};
use milena_protocol::messages::delete_topics::DeletableTopicResult;
use milena_protocol::messages::list_offsets::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse};
use milena_protocol::messages::offset_for_leader_epoch::{EpochEndOffset, OffsetForLeaderTopicResult};
use milena_protocol::messages::produce::{PartitionProduceResponse, TopicProduceData, TopicProduceResponse};
use milena_protocol::messages::*;
use milena_protocol::{ErrorCode, Records, TopicId, Uuid};

use super::{
    Access, CLUSTER_DENIED, Guard, GuardOutcome, TOPIC_DENIED, message, remove_denied, remove_rejected,
};

/// The value of an authorized operations field that the client did not request.
const OMITTED: i32 = i32::MIN;

impl Guard for ProduceRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<ProduceResponse> {
        let may_transact = self
            .transactional_id
            .as_ref()
            .is_none_or(|id| access.authorize_transaction(Operation::Write, id));
        let denied = remove_rejected(&mut self.topic_data, |topic: &TopicProduceData| match may_transact {
            true => access.check_topic(Operation::Write, &topic.name, topic.topic_id),
            false => Err(ErrorCode::TransactionalIdAuthorizationFailed),
        });
        if denied.is_empty() {
            return GuardOutcome::Proceed(None);
        }
        if self.acks == 0 {
            return GuardOutcome::ProceedAndClose("a Produce request with acks=0 was denied".to_owned());
        }
        let responses = denied.into_iter().map(|(topic, error_code)| TopicProduceResponse {
            name: topic.name,
            topic_id: topic.topic_id,
            partition_responses: topic
                .partition_data
                .iter()
                .map(|partition| PartitionProduceResponse {
                    index: partition.index,
                    error_code,
                    base_offset: -1,
                    log_append_time_ms: -1,
                    ..Default::default()
                })
                .collect(),
        });
        if self.topic_data.is_empty() {
            return GuardOutcome::Rejected(ProduceResponse {
                responses: responses.collect(),
                ..Default::default()
            });
        }
        GuardOutcome::then(|response: &mut ProduceResponse| response.responses.extend(responses))
    }
}

/// The handler, not this guard, checks a consumer's Read permission. With a fetch session, a request also reads partitions that
/// only an earlier request listed.
impl Guard for FetchRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<FetchResponse> {
        let replica = if access.version < 15 { self.replica_id } else { self.replica_state.replica_id };
        if (replica < 0 && !access.is_at_controller) || access.authorize_cluster(Operation::ClusterAction) {
            return GuardOutcome::Proceed(None);
        }
        if access.is_at_controller {
            return GuardOutcome::Rejected(FetchResponse {
                error_code: CLUSTER_DENIED,
                ..Default::default()
            });
        }
        let reject = |requested: &fetch::FetchPartition| fetch::PartitionData {
            partition_index: requested.partition,
            error_code: TOPIC_DENIED,
            high_watermark: -1,
            aborted_transactions: Some(Vec::new()),
            records: Some(Records::EMPTY),
            ..Default::default()
        };
        let responses = self.topics.iter().map(|topic| fetch::FetchableTopicResponse {
            topic: topic.topic.clone(),
            topic_id: topic.topic_id,
            partitions: topic.partitions.iter().map(reject).collect(),
        });
        GuardOutcome::Rejected(FetchResponse { responses: responses.collect(), ..Default::default() })
    }

    fn is_from_node(&self) -> bool {
        self.replica_id.max(self.replica_state.replica_id) >= 0
    }
}

impl Guard for ListOffsetsRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<ListOffsetsResponse> {
        let denied =
            remove_denied(&mut self.topics, |topic| access.authorize_topic(Operation::Describe, &topic.name));
        let topics = denied.into_iter().map(|topic| ListOffsetsTopicResponse {
            name: topic.name,
            partitions: topic
                .partitions
                .iter()
                .map(|partition| ListOffsetsPartitionResponse {
                    partition_index: partition.partition_index,
                    error_code: TOPIC_DENIED,
                    timestamp: -1,
                    offset: -1,
                    ..Default::default()
                })
                .collect(),
        });
        GuardOutcome::then(|response: &mut ListOffsetsResponse| response.topics.extend(topics))
    }
}

impl Guard for OffsetForLeaderEpochRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<OffsetForLeaderEpochResponse> {
        if access.is_allowed(Operation::ClusterAction, Kind::Cluster, &CLUSTER) {
            return GuardOutcome::Proceed(None);
        }
        let denied = remove_denied(&mut self.topics, |topic| {
            access.authorize_topic(Operation::Describe, &topic.topic)
        });
        let topics = denied.into_iter().map(|topic| OffsetForLeaderTopicResult {
            topic: topic.topic,
            partitions: topic
                .partitions
                .iter()
                .map(|partition| EpochEndOffset {
                    error_code: TOPIC_DENIED,
                    partition: partition.partition,
                    leader_epoch: -1,
                    end_offset: -1,
                })
                .collect(),
        });
        GuardOutcome::then(|response: &mut OffsetForLeaderEpochResponse| response.topics.extend(topics))
    }
}

impl Guard for DescribeProducersRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<DescribeProducersResponse> {
        let denied =
            remove_denied(&mut self.topics, |topic| access.authorize_topic(Operation::Read, &topic.name));
        let topics = denied.into_iter().map(|topic| describe_producers::TopicResponse {
            name: topic.name,
            partitions: topic
                .partition_indexes
                .iter()
                .map(|index| describe_producers::PartitionResponse {
                    partition_index: *index,
                    error_code: TOPIC_DENIED,
                    error_message: message(TOPIC_DENIED),
                    ..Default::default()
                })
                .collect(),
        });
        GuardOutcome::then(|response: &mut DescribeProducersResponse| response.topics.extend(topics))
    }
}

impl Guard for DeleteRecordsRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<DeleteRecordsResponse> {
        let denied =
            remove_denied(&mut self.topics, |topic| access.authorize_topic(Operation::Delete, &topic.name));
        let topics = denied.into_iter().map(|topic| DeleteRecordsTopicResult {
            name: topic.name,
            partitions: topic
                .partitions
                .iter()
                .map(|partition| DeleteRecordsPartitionResult {
                    partition_index: partition.partition_index,
                    low_watermark: -1,
                    error_code: TOPIC_DENIED,
                })
                .collect(),
        });
        GuardOutcome::then(|response: &mut DeleteRecordsResponse| response.topics.extend(topics))
    }
}

impl Access {
    /// Returns true if the operation is allowed on the cluster or on this topic.
    pub(crate) fn authorize_cluster_or_topic(&self, operation: Operation, name: &ByteString) -> bool {
        self.is_allowed(operation, Kind::Cluster, &CLUSTER) || self.authorize_topic(operation, name)
    }

    /// Checks the permissions that the creation of `topic` needs. The handler of StreamsGroupHeartbeat must reject each topic that
    /// needs more than CREATE here, because another user may have defined it.
    pub(crate) fn check_creation(&self, topic: &create_topics::CreatableTopic) -> Result<(), ErrorCode> {
        if !self.authorize_cluster_or_topic(Operation::Create, &topic.name) {
            return Err(ErrorCode::TopicAuthorizationFailed);
        }
        // A mirrored topic reads the source with the mirror's credentials.
        if creates_mirrored_topic(topic) && !self.authorize_cluster(Operation::AlterConfigs) {
            return Err(ErrorCode::ClusterAuthorizationFailed);
        }
        Ok(())
    }
}

impl Guard for CreateTopicsRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<CreateTopicsResponse> {
        let denied = remove_rejected(&mut self.topics, |topic| access.check_creation(topic));
        let access = access.clone();
        GuardOutcome::then(move |response: &mut CreateTopicsResponse| {
            for topic in &mut response.topics {
                if topic.error_code == 0
                    && !access.is_allowed(Operation::DescribeConfigs, Kind::Topic, &topic.name)
                {
                    topic.topic_config_error_code = TOPIC_DENIED;
                    (topic.num_partitions, topic.replication_factor, topic.configs) =
                        (-1, -1, Some(Vec::new()));
                }
            }
            response.topics.extend(denied.into_iter().map(|(topic, error_code)| CreatableTopicResult {
                name: topic.name,
                error_code,
                error_message: Some("Authorization failed.".into()),
                ..Default::default()
            }));
        })
    }
}

impl Guard for CreatePartitionsRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<CreatePartitionsResponse> {
        let denied =
            remove_denied(&mut self.topics, |topic| access.authorize_topic(Operation::Alter, &topic.name));
        let results = denied.into_iter().map(|topic| CreatePartitionsTopicResult {
            name: topic.name,
            error_code: TOPIC_DENIED,
            error_message: message(TOPIC_DENIED),
        });
        GuardOutcome::then(|response: &mut CreatePartitionsResponse| response.results.extend(results))
    }
}

impl Guard for DeleteTopicsRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<DeleteTopicsResponse> {
        let named = remove_denied(&mut self.topic_names, |name| {
            access.authorize_cluster_or_topic(Operation::Delete, name)
        });
        let mut responses: Vec<_> =
            named.into_iter().map(|name| error_result(Some(name), Uuid::nil(), TOPIC_DENIED)).collect();
        let may_delete_all = access.is_allowed(Operation::Delete, Kind::Cluster, &CLUSTER);
        let check = |topic: &delete_topics::DeleteTopicState| match may_delete_all {
            true => Ok(()),
            false => {
                access.check_topic(Operation::Delete, &topic.name.clone().unwrap_or_default(), topic.topic_id)
            }
        };
        for (topic, error_code) in remove_rejected(&mut self.topics, check) {
            // Do not reveal the topic name to a client that may not describe the topic.
            let known = access.image.topic_by_id(TopicId(topic.topic_id)).map(|topic| topic.name.clone());
            let visible_name = known.filter(|name| access.is_allowed(Operation::Describe, Kind::Topic, name));
            responses.push(error_result(topic.name.or(visible_name), topic.topic_id, error_code));
        }
        GuardOutcome::then(|response: &mut DeleteTopicsResponse| response.responses.extend(responses))
    }
}

fn error_result(name: Option<ByteString>, topic_id: Uuid, error_code: i16) -> DeletableTopicResult {
    let error_message = message(TOPIC_DENIED).filter(|_| error_code == TOPIC_DENIED);
    DeletableTopicResult { name, topic_id, error_code, error_message }
}

/// The handler checks the topics, because the checks depend on the metadata image that it reads. The guard only removes denied
/// operations from the authorized operations in the response.
impl Guard for MetadataRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<MetadataResponse> {
        let access = access.clone();
        GuardOutcome::then(move |response: &mut MetadataResponse| {
            for topic in &mut response.topics {
                let name = topic.name.clone().unwrap_or_default();
                topic.topic_authorized_operations =
                    access.allowed_topic_operations(topic.topic_authorized_operations, &name);
            }
            if response.cluster_authorized_operations != OMITTED {
                let all = response.cluster_authorized_operations;
                let may_describe = access.is_allowed(Operation::Describe, Kind::Cluster, &CLUSTER);
                response.cluster_authorized_operations =
                    if may_describe { access.allowed_operations(all, Kind::Cluster, &CLUSTER) } else { 0 };
            }
        })
    }
}

impl Access {
    /// Returns true if the client may see this topic in a list of all topics.
    pub(crate) fn lists_topic(&self, name: &ByteString) -> bool {
        self.is_allowed(Operation::Describe, Kind::Topic, name)
    }

    fn allowed_topic_operations(&self, operations: i32, topic: &ByteString) -> i32 {
        if operations == OMITTED { OMITTED } else { self.allowed_operations(operations, Kind::Topic, topic) }
    }
}

/// The handler checks the topics, because it must remove the denied topics before it splits the result into pages and sets the
/// cursor.
impl Guard for DescribeTopicPartitionsRequest {
    fn guard(&mut self, access: &Access) -> GuardOutcome<DescribeTopicPartitionsResponse> {
        let access = access.clone();
        GuardOutcome::then(move |response: &mut DescribeTopicPartitionsResponse| {
            for topic in &mut response.topics {
                let name = topic.name.clone().unwrap_or_default();
                topic.topic_authorized_operations =
                    access.allowed_topic_operations(topic.topic_authorized_operations, &name);
            }
        })
    }
}
