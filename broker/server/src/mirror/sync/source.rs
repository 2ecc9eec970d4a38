//! Reads the topics, configurations, ACLs and partition ends of the source. An unreachable broker affects only its own data.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use bytestring::ByteString;
use futures::FutureExt as _;
use futures::future::join_all;
use milena_client::admin::AclBinding;
use milena_client::{ClientError, Connection, Options, Refused};
use milena_core::metadata::ResourceType;
use milena_core::mirror::promotion::SourceEnds;
use milena_core::mirror::sync::topics::SourceConfigs;
use milena_core::mirror::sync::{Copies, SourceTopics};
use milena_core::mirror::{MirrorSettings, TopicState};
use milena_protocol::messages::describe_acls::DescribeAclsResource;
use milena_protocol::messages::describe_configs::DescribeConfigsResource;
use milena_protocol::messages::list_offsets::LATEST;
use milena_protocol::messages::{DescribeConfigsRequest, MetadataRequest, MetadataResponse};
use milena_protocol::{ErrorCode, NodeId};

use super::side::Side;
use crate::mirror::MirrorError;
use crate::mirror::source::{addresses, dial, first_success, metadata, options};

/// The longest wait for a connection or a response, because a silent broker delays the whole round.
pub(super) const TIMEOUT_MAX_MS: u16 = 10_000;
/// The time after which the next bootstrap address is tried as well.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(500);
/// Maximum number of topics in one DescribeConfigs request.
const TOPICS_PER_REQUEST_MAX: usize = 1_000;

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
        config_dir: &Path,
        servers: Vec<String>,
    ) -> Result<Self, MirrorError> {
        let (mut options, limit) =
            (options(settings, config_dir).await?, Duration::from_millis(TIMEOUT_MAX_MS.into()));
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

    pub(super) async fn configs(
        &self,
        kind: ResourceType,
        names: &[ByteString],
    ) -> Result<SourceConfigs, ClientError> {
        let mut configs = SourceConfigs::new();
        for names in names.chunks(TOPICS_PER_REQUEST_MAX) {
            let request = DescribeConfigsRequest {
                resources: names.iter().map(|name| config_resource(kind, name)).collect(),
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
        let request = AclBinding::describe_all_request();
        let response = self.any.send(&request).await?;
        Refused::check(response.error_code, None)?;
        Ok(response.resources)
    }

    pub(super) async fn has_acls(&self) -> Result<bool, ClientError> {
        match self.acls().await {
            Err(ClientError::Refused(it)) => Ok(it.code == ErrorCode::ClusterAuthorizationFailed),
            acls => Ok(!acls?.is_empty()),
        }
    }

    /// Returns the source ends of all topics that have left the state `following`.
    pub(super) async fn ends(&self, copies: &Copies, topics: &SourceTopics) -> SourceEnds {
        let mut topics = topics.clone();
        topics.retain(|name, topic| {
            copies.get(name).is_some_and(|it| !it.is(TopicState::Following) && it.is_copy_of(topic))
        });
        Side::Source(self).offsets(&topics, LATEST).await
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

fn config_resource(kind: ResourceType, name: &ByteString) -> DescribeConfigsResource {
    DescribeConfigsResource {
        resource_type: kind as i8,
        resource_name: name.clone(),
        configuration_keys: None,
    }
}
