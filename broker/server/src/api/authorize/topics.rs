//! Authorization of requests about topics and their records.

use bytestring::ByteString;
use milena_core::acl::{CLUSTER, Kind, Operation};
use milena_protocol::messages::create_partitions::CreatePartitionsTopicResult;
use milena_protocol::messages::create_topics::CreatableTopicResult;
use milena_protocol::messages::delete_records::{DeleteRecordsPartitionResult, DeleteRecordsTopicResult};
use milena_protocol::messages::delete_topics::DeletableTopicResult;
use milena_protocol::messages::list_offsets::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse};
use milena_protocol::messages::offset_for_leader_epoch::{EpochEndOffset, OffsetForLeaderTopicResult};
use milena_protocol::messages::produce::{PartitionProduceResponse, TopicProduceData, TopicProduceResponse};
use milena_protocol::messages::*;
use milena_protocol::{ErrorCode, Records, TopicId, Uuid};

use super::{Access, CLUSTER_REFUSED, Guard, Guarded, TOPIC_REFUSED, message, refused, rejected};

/// The value of an authorized operations field that the client did not request.
const OMITTED: i32 = i32::MIN;

impl Guard for ProduceRequest {
    fn guard(&mut self, access: &Access) -> Guarded<ProduceResponse> {
        let may_transact =
            self.transactional_id.as_ref().is_none_or(|id| access.may_transaction(Operation::Write, id));
        let denied = rejected(&mut self.topic_data, |topic: &TopicProduceData| match may_transact {
            true => access.check_topic(Operation::Write, &topic.name, topic.topic_id),
            false => Err(ErrorCode::TransactionalIdAuthorizationFailed),
        });
        if denied.is_empty() {
            return Guarded::Go(None);
        }
        if self.acks == 0 {
            return Guarded::Last("a Produce request with acks=0 was denied".to_owned());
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
            return Guarded::Refused(ProduceResponse {
                responses: responses.collect(),
                ..Default::default()
            });
        }
        Guarded::then(|response: &mut ProduceResponse| response.responses.extend(responses))
    }
}

/// The handler checks a consumer's Read permission for each partition, because a fetch session lists a partition only once.
impl Guard for FetchRequest {
    fn guard(&mut self, access: &Access) -> Guarded<FetchResponse> {
        let replica = if access.version < 15 { self.replica_id } else { self.replica_state.replica_id };
        if (replica < 0 && !access.is_at_controller) || access.may_cluster(Operation::ClusterAction) {
            return Guarded::Go(None);
        }
        if access.is_at_controller {
            return Guarded::Refused(FetchResponse { error_code: CLUSTER_REFUSED, ..Default::default() });
        }
        let reject = |requested: &fetch::FetchPartition| fetch::PartitionData {
            partition_index: requested.partition,
            error_code: TOPIC_REFUSED,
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
        Guarded::Refused(FetchResponse { responses: responses.collect(), ..Default::default() })
    }

    fn is_of_node(&self) -> bool {
        self.replica_id.max(self.replica_state.replica_id) >= 0
    }
}

impl Guard for ListOffsetsRequest {
    fn guard(&mut self, access: &Access) -> Guarded<ListOffsetsResponse> {
        let denied = refused(&mut self.topics, |topic| access.may_topic(Operation::Describe, &topic.name));
        let topics = denied.into_iter().map(|topic| ListOffsetsTopicResponse {
            name: topic.name,
            partitions: topic
                .partitions
                .iter()
                .map(|partition| ListOffsetsPartitionResponse {
                    partition_index: partition.partition_index,
                    error_code: TOPIC_REFUSED,
                    timestamp: -1,
                    offset: -1,
                    ..Default::default()
                })
                .collect(),
        });
        Guarded::then(|response: &mut ListOffsetsResponse| response.topics.extend(topics))
    }
}

impl Guard for OffsetForLeaderEpochRequest {
    fn guard(&mut self, access: &Access) -> Guarded<OffsetForLeaderEpochResponse> {
        if access.sees(Operation::ClusterAction, Kind::Cluster, &CLUSTER) {
            return Guarded::Go(None);
        }
        let denied = refused(&mut self.topics, |topic| access.may_topic(Operation::Describe, &topic.topic));
        let topics = denied.into_iter().map(|topic| OffsetForLeaderTopicResult {
            topic: topic.topic,
            partitions: topic
                .partitions
                .iter()
                .map(|partition| EpochEndOffset {
                    error_code: TOPIC_REFUSED,
                    partition: partition.partition,
                    leader_epoch: -1,
                    end_offset: -1,
                })
                .collect(),
        });
        Guarded::then(|response: &mut OffsetForLeaderEpochResponse| response.topics.extend(topics))
    }
}

impl Guard for DescribeProducersRequest {
    fn guard(&mut self, access: &Access) -> Guarded<DescribeProducersResponse> {
        let denied = refused(&mut self.topics, |topic| access.may_topic(Operation::Read, &topic.name));
        let topics = denied.into_iter().map(|topic| describe_producers::TopicResponse {
            name: topic.name,
            partitions: topic
                .partition_indexes
                .iter()
                .map(|index| describe_producers::PartitionResponse {
                    partition_index: *index,
                    error_code: TOPIC_REFUSED,
                    error_message: message(TOPIC_REFUSED),
                    ..Default::default()
                })
                .collect(),
        });
        Guarded::then(|response: &mut DescribeProducersResponse| response.topics.extend(topics))
    }
}

impl Guard for DeleteRecordsRequest {
    fn guard(&mut self, access: &Access) -> Guarded<DeleteRecordsResponse> {
        let denied = refused(&mut self.topics, |topic| access.may_topic(Operation::Delete, &topic.name));
        let topics = denied.into_iter().map(|topic| DeleteRecordsTopicResult {
            name: topic.name,
            partitions: topic
                .partitions
                .iter()
                .map(|partition| DeleteRecordsPartitionResult {
                    partition_index: partition.partition_index,
                    low_watermark: -1,
                    error_code: TOPIC_REFUSED,
                })
                .collect(),
        });
        Guarded::then(|response: &mut DeleteRecordsResponse| response.topics.extend(topics))
    }
}

impl Access {
    /// Returns true if the operation is allowed on the cluster or on this topic.
    pub(crate) fn may_here_or_everywhere(&self, operation: Operation, name: &ByteString) -> bool {
        self.sees(operation, Kind::Cluster, &CLUSTER) || self.may_topic(operation, name)
    }
}

impl Guard for CreateTopicsRequest {
    fn guard(&mut self, access: &Access) -> Guarded<CreateTopicsResponse> {
        let is_allowed = |topic: &create_topics::CreatableTopic| {
            access.may_here_or_everywhere(Operation::Create, &topic.name)
        };
        let denied = refused(&mut self.topics, is_allowed);
        let access = access.clone();
        Guarded::then(move |response: &mut CreateTopicsResponse| {
            for topic in &mut response.topics {
                if topic.error_code == 0 && !access.sees(Operation::DescribeConfigs, Kind::Topic, &topic.name)
                {
                    topic.topic_config_error_code = TOPIC_REFUSED;
                    (topic.num_partitions, topic.replication_factor, topic.configs) =
                        (-1, -1, Some(Vec::new()));
                }
            }
            response.topics.extend(denied.into_iter().map(|topic| CreatableTopicResult {
                name: topic.name,
                error_code: TOPIC_REFUSED,
                error_message: Some("Authorization failed.".into()),
                ..Default::default()
            }));
        })
    }
}

impl Guard for CreatePartitionsRequest {
    fn guard(&mut self, access: &Access) -> Guarded<CreatePartitionsResponse> {
        let denied = refused(&mut self.topics, |topic| access.may_topic(Operation::Alter, &topic.name));
        let results = denied.into_iter().map(|topic| CreatePartitionsTopicResult {
            name: topic.name,
            error_code: TOPIC_REFUSED,
            error_message: message(TOPIC_REFUSED),
        });
        Guarded::then(|response: &mut CreatePartitionsResponse| response.results.extend(results))
    }
}

impl Guard for DeleteTopicsRequest {
    fn guard(&mut self, access: &Access) -> Guarded<DeleteTopicsResponse> {
        let named =
            refused(&mut self.topic_names, |name| access.may_here_or_everywhere(Operation::Delete, name));
        let mut responses: Vec<_> =
            named.into_iter().map(|name| refusal(Some(name), Uuid::nil(), TOPIC_REFUSED)).collect();
        let may_delete_all = access.sees(Operation::Delete, Kind::Cluster, &CLUSTER);
        let check = |topic: &delete_topics::DeleteTopicState| match may_delete_all {
            true => Ok(()),
            false => {
                access.check_topic(Operation::Delete, &topic.name.clone().unwrap_or_default(), topic.topic_id)
            }
        };
        for (topic, error_code) in rejected(&mut self.topics, check) {
            // Do not reveal the topic name to a client that may not describe the topic.
            let known = access.image.topic_by_id(TopicId(topic.topic_id)).map(|topic| topic.name.clone());
            let visible_name = known.filter(|name| access.sees(Operation::Describe, Kind::Topic, name));
            responses.push(refusal(topic.name.or(visible_name), topic.topic_id, error_code));
        }
        Guarded::then(|response: &mut DeleteTopicsResponse| response.responses.extend(responses))
    }
}

fn refusal(name: Option<ByteString>, topic_id: Uuid, error_code: i16) -> DeletableTopicResult {
    let error_message = message(TOPIC_REFUSED).filter(|_| error_code == TOPIC_REFUSED);
    DeletableTopicResult { name, topic_id, error_code, error_message }
}

/// The handler checks the topics, because the checks depend on the metadata image that it reads. The guard only reduces the
/// authorized operations.
impl Guard for MetadataRequest {
    fn guard(&mut self, access: &Access) -> Guarded<MetadataResponse> {
        let access = access.clone();
        Guarded::then(move |response: &mut MetadataResponse| {
            for topic in &mut response.topics {
                let name = topic.name.clone().unwrap_or_default();
                topic.topic_authorized_operations =
                    access.allowed_of(topic.topic_authorized_operations, &name);
            }
            if response.cluster_authorized_operations != OMITTED {
                let all = response.cluster_authorized_operations;
                let may_describe = access.sees(Operation::Describe, Kind::Cluster, &CLUSTER);
                response.cluster_authorized_operations =
                    if may_describe { access.allowed(all, Kind::Cluster, &CLUSTER) } else { 0 };
            }
        })
    }
}

impl Access {
    /// Returns true if the client may see this topic in a list of all topics.
    pub(crate) fn lists_topic(&self, name: &ByteString) -> bool {
        self.sees(Operation::Describe, Kind::Topic, name)
    }

    fn allowed_of(&self, operations: i32, topic: &ByteString) -> i32 {
        if operations == OMITTED { OMITTED } else { self.allowed(operations, Kind::Topic, topic) }
    }
}

/// The handler checks the topics, because pages and cursors may only count those that the client may describe.
impl Guard for DescribeTopicPartitionsRequest {
    fn guard(&mut self, access: &Access) -> Guarded<DescribeTopicPartitionsResponse> {
        let access = access.clone();
        Guarded::then(move |response: &mut DescribeTopicPartitionsResponse| {
            for topic in &mut response.topics {
                let name = topic.name.clone().unwrap_or_default();
                topic.topic_authorized_operations =
                    access.allowed_of(topic.topic_authorized_operations, &name);
            }
        })
    }
}
