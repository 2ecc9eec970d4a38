//! Reads the topics, configurations, ACLs and partition ends of the source. An unreachable broker affects only its own data.

use std::collections::BTreeMap;
use std::time::Duration;

use bytestring::ByteString;
use futures::FutureExt as _;
use futures::future::join_all;
use milena_client::admin::AccessRule;
use milena_client::{ClientError, Connection, Options, Refused};
use milena_core::metadata::ResourceType;
use milena_core::mirror::promotion::SourceEnds;
use milena_core::mirror::sync::topics::SourceConfigs;
use milena_core::mirror::sync::{Copies, SourceTopics};
use milena_core::mirror::{MirrorSettings, TopicState};
use milena_protocol::messages::describe_acls::DescribeAclsResource;
use milena_protocol::messages::describe_configs::DescribeConfigsResource;
use milena_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsTopic};
use milena_protocol::messages::{
    DescribeConfigsRequest, ListOffsetsRequest, ListOffsetsResponse, MetadataRequest, MetadataResponse,
};
use milena_protocol::{NodeId, Offset, PartitionIndex};

use crate::mirror::MirrorError;
use crate::mirror::source::{addresses, dial, first_success, metadata, options};

/// The longest wait for a connection or a response, because a silent broker delays the whole round.
const TIMEOUT_MAX_MS: u16 = 10_000;
/// The time after which the next bootstrap address is tried as well.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(500);
/// Maximum number of topics in one DescribeConfigs request.
const TOPICS_PER_REQUEST_MAX: usize = 1_000;
/// The timestamp with which ListOffsets returns the high watermark.
const LATEST: i64 = -1;

/// Connections to the source cluster.
pub(super) struct Source {
    options: Options,
    any: Connection,
    pub(super) brokers: BTreeMap<NodeId, Result<Connection, MirrorError>>,
}

impl Source {
    /// Connects to the first of `servers` that responds.
    pub(super) async fn connect(
        settings: &MirrorSettings,
        servers: Vec<String>,
    ) -> Result<Self, MirrorError> {
        let (mut options, limit) = (options(settings).await?, Duration::from_millis(TIMEOUT_MAX_MS.into()));
        options.connect_timeout = options.connect_timeout.min(limit);
        options.request_timeout = options.request_timeout.min(limit);
        let attempts =
            servers.into_iter().map(|server| reuse_or_dial(None, server, options.clone()).boxed()).collect();
        let any = first_success(attempts, NEXT_ADDRESS_DELAY).await?;
        Ok(Self { options, any, brokers: BTreeMap::new() })
    }

    pub(super) async fn metadata(&self) -> Result<MetadataResponse, MirrorError> {
        let request =
            MetadataRequest { topics: None, allow_auto_topic_creation: false, ..Default::default() };
        metadata(&self.any, &request).await
    }

    /// Connects to each broker in `metadata` that has no open connection.
    pub(super) async fn connect_brokers(&mut self, metadata: &MetadataResponse) {
        let (mut nodes, mut attempts) = (Vec::new(), Vec::new());
        for (node, address) in addresses(metadata) {
            nodes.push(node);
            attempts.push(reuse_or_dial(
                self.brokers.remove(&node).and_then(Result::ok),
                address,
                self.options.clone(),
            ));
        }
        let connections = join_all(attempts).await;
        self.brokers = nodes.into_iter().zip(connections).collect();
    }

    pub(super) async fn configs(&self, topics: &[ByteString]) -> Result<SourceConfigs, ClientError> {
        let mut configs = SourceConfigs::new();
        for names in topics.chunks(TOPICS_PER_REQUEST_MAX) {
            let request = DescribeConfigsRequest {
                resources: names.iter().map(config_resource).collect(),
                ..Default::default()
            };
            let response = self.any.send(&request).await?;
            configs.extend(
                response.results.into_iter().take(names.len()).map(|it| (it.resource_name.clone(), it)),
            );
        }
        Ok(configs)
    }

    pub(super) async fn acls(&self) -> Result<Vec<DescribeAclsResource>, ClientError> {
        let request = AccessRule::describe_all_request();
        let response = self.any.send(&request).await?;
        Refused::check(response.error_code, None)?;
        Ok(response.resources)
    }

    /// Returns the source ends of all topics that have left the state `following`, with one request per leader.
    pub(super) async fn ends(&self, copies: &Copies, topics: &SourceTopics) -> SourceEnds {
        let requests = end_requests(copies, topics);
        let sent: Vec<_> =
            requests.iter().map(|(leader, request)| self.list_offsets(*leader, request)).collect();
        let responses = join_all(sent).await;
        let mut ends = SourceEnds::new();
        for (request, response) in requests.values().zip(responses) {
            let mut found = BTreeMap::new();
            for topic in response.iter().flat_map(|it| &it.topics) {
                found.extend(topic.partitions.iter().map(|it| ((&topic.name, it.partition_index), it)));
            }
            for topic in &request.topics {
                for index in topic.partitions.iter().map(|it| it.partition_index) {
                    let end = match (&response, found.get(&(&topic.name, index))) {
                        (Err(error), _) => Err(error.clone().into()),
                        (_, Some(it)) => Refused::check(it.error_code, None)
                            .map(|()| Offset(it.offset))
                            .map_err(Into::into),
                        (_, None) => continue,
                    };
                    ends.insert((topic.name.clone(), PartitionIndex(index)), end);
                }
            }
        }
        ends
    }

    async fn list_offsets(
        &self,
        leader: NodeId,
        request: &ListOffsetsRequest,
    ) -> Result<ListOffsetsResponse, MirrorError> {
        let connection = self.brokers.get(&leader).ok_or(MirrorError::NoLeader)?.clone()?;
        Ok(connection.send(request).await?)
    }
}

async fn reuse_or_dial(
    open: Option<Connection>,
    address: String,
    options: Options,
) -> Result<Connection, MirrorError> {
    match open {
        Some(open) if open.address() == address && !open.is_closed() => Ok(open),
        _ => dial(&address, options).await,
    }
}

fn config_resource(topic: &ByteString) -> DescribeConfigsResource {
    DescribeConfigsResource {
        resource_type: ResourceType::Topic as i8,
        resource_name: topic.clone(),
        configuration_keys: None,
    }
}

fn end_requests(copies: &Copies, topics: &SourceTopics) -> BTreeMap<NodeId, ListOffsetsRequest> {
    let empty =
        || ListOffsetsRequest { replica_id: -1, timeout_ms: TIMEOUT_MAX_MS.into(), ..Default::default() };
    let mut requests: BTreeMap<NodeId, ListOffsetsRequest> = BTreeMap::new();
    for (name, copy) in copies.iter().filter(|(_, copy)| !copy.is(TopicState::Following)) {
        let Some(topic) = topics.get(name).filter(|it| copy.is_copy_of(it)) else { continue };
        for (index, leader) in &topic.leaders {
            let partition =
                ListOffsetsPartition { partition_index: index.0, timestamp: LATEST, ..Default::default() };
            let listed = &mut requests.entry(*leader).or_insert_with(empty).topics;
            match listed.last_mut() {
                Some(last) if last.name == *name => last.partitions.push(partition),
                _ => listed.push(ListOffsetsTopic { name: name.clone(), partitions: vec![partition] }),
            }
        }
    }
    requests
}
