//! The requests that describe a cluster. Unlike the calls of `Admin`, each goes to a given connection.

use std::collections::BTreeSet;

use milena_client::admin::BrokerDescription;
use milena_client::{Admin, ClientError, Connection, Refused};
use milena_core::metadata::ResourceType;
use milena_core::migrate::{CHECK_SOFTWARE_NAME, Levels, Target};
use milena_protocol::messages::describe_configs::{DescribeConfigsResource, DescribeConfigsResourceResult};
use milena_protocol::messages::describe_quorum::{
    RequestPartitionData, RequestTopicData, ResponsePartitionData,
};
use milena_protocol::messages::list_groups::ListedGroup;
use milena_protocol::messages::metadata::MetadataResponseBroker;
use milena_protocol::messages::{
    ApiVersionsRequest, DescribeConfigsRequest, DescribeLogDirsRequest, DescribeQuorumRequest,
    ListGroupsRequest, MetadataRequest, MetadataResponse,
};
use milena_protocol::{ErrorCode, Message as _, NodeId, Request as _};

const METADATA_TOPIC: &str = "__cluster_metadata";
/// DescribeMirrors and DescribeHistory, which Apache Kafka does not have.
const OWN_API_KEYS: [i16; 2] = [20_000, 20_001];

/// The error for an item that a response omits.
pub(super) fn omitted() -> ClientError {
    Refused { code: ErrorCode::UnknownServerError, message: Some("the response is incomplete".to_owned()) }
        .into()
}

pub(super) async fn connect(
    admin: &Admin,
    broker: &MetadataResponseBroker,
) -> Result<Connection, ClientError> {
    let (id, port) = (NodeId(broker.node_id), u16::try_from(broker.port).unwrap_or_default());
    admin.dial(&BrokerDescription { id, host: broker.host.clone(), port, rack: None, fenced: false }).await
}

/// Returns the unfenced brokers, and the topics that the user may describe.
pub(super) async fn metadata(connection: &Connection) -> Result<MetadataResponse, ClientError> {
    let request = MetadataRequest { topics: None, allow_auto_topic_creation: false, ..Default::default() };
    let response = connection.send(&request).await?;
    Refused::check(response.error_code, None)?;
    Ok(response)
}

/// Returns the topics that the broker stores and `metadata` omits. This needs DESCRIBE only on the cluster.
pub(super) async fn hidden_topics(
    connection: &Connection,
    metadata: &MetadataResponse,
) -> Result<Vec<String>, ClientError> {
    let response = connection.send(&DescribeLogDirsRequest { topics: None }).await?;
    Refused::check(response.error_code, None)?;
    let visible: BTreeSet<&str> =
        metadata.topics.iter().filter_map(|it| it.name.as_deref()).chain([METADATA_TOPIC]).collect();
    let stored = response.results.into_iter().flat_map(|dir| dir.topics).map(|topic| topic.name.to_string());
    Ok(stored.filter(|name| !visible.contains(name.as_str())).collect())
}

pub(super) async fn levels(connection: &Connection) -> Result<Levels, ClientError> {
    let request = ApiVersionsRequest {
        client_software_name: CHECK_SOFTWARE_NAME.into(),
        ..milena_client::api_versions_request()
    };
    let response = connection.send(&request).await?;
    Refused::check(response.error_code, None)?;
    let enabled = response.finalized_features.into_iter().filter(|feature| feature.max_version_level > 0);
    Ok(enabled.map(|feature| (feature.name.to_string(), feature.max_version_level)).collect())
}

pub(super) fn has_quorum(connection: &Connection) -> bool {
    connection.versions().highest(DescribeQuorumRequest::KEY, DescribeQuorumRequest::VERSIONS).is_some()
}

pub(super) fn implementation(connection: &Connection) -> Target {
    let has_own_api = OWN_API_KEYS.iter().any(|key| connection.versions().highest(*key, 0..=0).is_some());
    if has_own_api { Target::Milena } else { Target::Kafka }
}

/// The broker forwards this request to the active controller, so the tool needs no access to the controllers.
pub(super) async fn quorum(connection: &Connection) -> Result<ResponsePartitionData, ClientError> {
    let partitions = vec![RequestPartitionData { partition_index: 0 }];
    let topics = vec![RequestTopicData { topic_name: METADATA_TOPIC.into(), partitions }];
    let response = connection.send(&DescribeQuorumRequest { topics }).await?;
    Refused::check(response.error_code, None)?;
    let partition =
        response.topics.into_iter().flat_map(|topic| topic.partitions).next().ok_or_else(omitted)?;
    Refused::check(partition.error_code, None)?;
    Ok(partition)
}

/// Returns the groups that the broker coordinates.
pub(super) async fn groups(connection: &Connection) -> Result<Vec<ListedGroup>, ClientError> {
    let response = connection.send(&ListGroupsRequest::default()).await?;
    Refused::check(response.error_code, None)?;
    Ok(response.groups)
}

pub(super) fn configs_request<'a>(
    kind: ResourceType,
    names: impl IntoIterator<Item = &'a str>,
) -> DescribeConfigsRequest {
    let resource = |name: &str| DescribeConfigsResource {
        resource_type: kind as i8,
        resource_name: name.into(),
        configuration_keys: None,
    };
    DescribeConfigsRequest {
        resources: names.into_iter().map(resource).collect(),
        include_synonyms: kind == ResourceType::Broker,
        include_documentation: false,
    }
}

/// Returns the configuration of the broker with the id `name`, or the cluster-wide values if `name` is empty.
pub(super) async fn broker_configs(
    connection: &Connection,
    name: &str,
) -> Result<Vec<DescribeConfigsResourceResult>, ClientError> {
    let result = connection
        .send(&configs_request(ResourceType::Broker, [name]))
        .await?
        .results
        .pop()
        .ok_or_else(omitted)?;
    Refused::check(result.error_code, None)?;
    Ok(result.configs)
}
