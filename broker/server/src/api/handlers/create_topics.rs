//! CreateTopics (key 19, versions 2-7): creates topics. Each topic is accepted or rejected independently.
//!
//! - The response is sent when the topics are in this broker's metadata image and their logs are open, so that the client's next
//!   Metadata response includes them (librdkafka #4970). REQUEST_TIMED_OUT after `timeout_ms`; the topics may still be created.
//! - The value -1 selects `num.partitions` or `default.replication.factor`. With manual assignments, the partition count and the
//!   replication factor must both be -1.
//! - `validate_only` returns the same response but creates nothing.
//! - `core::controller` validates names, counts, assignments and configs, and uses Kafka's error messages.
//! - A client that exceeds its `controller_mutation_rate` is throttled. From version 6, its topics get THROTTLING_QUOTA_EXCEEDED.
//! - Version 5 adds the partition count, the replication factor and all effective configs to the response. Version 7 adds the
//!   topic id.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use bytestring::ByteString;
use milena_core::config::broker::server;
use milena_core::config::effective::Values;
use milena_core::config::topic;
use milena_core::controller::{CreateTopics, CreatedTopic, ForClient, Rejection};
use milena_core::metadata::{ConfigResource, ResourceType};
use milena_protocol::messages::create_topics::{
    CreatableTopic, CreatableTopicConfigs, CreatableTopicResult, CreateTopicsRequest, CreateTopicsResponse,
};
use milena_protocol::{ErrorCode, Request as _};

use crate::api::auto_create;
use crate::api::dispatch;
use crate::api::forward::{forward, send_as_node};
use crate::broker::Broker;
use crate::request::RequestContext;

/// The first version that rejects a topic if `controller_mutation_rate` is exceeded (KIP-599).
const STRICT_VERSION: i16 = 6;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: CreateTopicsRequest,
) -> CreateTopicsResponse {
    let CreateTopicsRequest { topics, validate_only, timeout_ms } = request;
    let requested: HashMap<ByteString, CreatableTopic> =
        topics.iter().map(|topic| (topic.name.clone(), topic.clone())).collect();
    let names: Vec<ByteString> = topics.iter().map(|topic| topic.name.clone()).collect();
    let command = ForClient {
        client: context.quota_client(STRICT_VERSION),
        request: CreateTopics { topics, validate_only },
    };
    let created = broker.quorum.submit_within(command, timeout_ms).await;
    let (results, throttle_time_ms) = created.unwrap_or_else(|rejection| {
        (names.into_iter().map(|name| (name, Err(rejection.clone()))).collect(), 0)
    });
    let respond = |(name, result): (ByteString, Result<CreatedTopic, Rejection>)| match result {
        Ok(created) => CreatableTopicResult {
            topic_id: created.id.0,
            num_partitions: created.partitions,
            replication_factor: created.replication_factor,
            error_message: None,
            configs: requested.get(&name).map(|topic| configs(broker, topic)),
            name,
            ..Default::default()
        },
        Err(rejection) => CreatableTopicResult {
            name,
            error_code: rejection.code.code(),
            error_message: Some(rejection.text()),
            ..Default::default()
        },
    };
    CreateTopicsResponse { throttle_time_ms, topics: results.into_iter().map(respond).collect() }
}

/// Automatically creates the topics that a client looked up. Returns the topics that could not be created, with their errors.
pub(crate) async fn auto_create(
    broker: &Arc<Broker>,
    context: &RequestContext,
    names: Vec<ByteString>,
) -> Vec<(ByteString, ErrorCode)> {
    let properties = &broker.config.properties;
    let define = |name| auto_create::topic_definition(properties, &broker.image(), name);
    let topics = names.into_iter().map(define).collect();
    let results = create_on_controller(broker, context, topics, Creator::Client).await;
    let failed = results.into_iter().map(|result| {
        let code = ErrorCode::from(result.error_code);
        (result.name, code, result.error_message)
    });
    failed
        .filter(|(_, code, _)| !matches!(code, ErrorCode::None | ErrorCode::TopicAlreadyExists))
        .map(|(topic, code, message)| {
            let message = message.as_deref();
            tracing::info!(%topic, %code, message, "topic was not auto-created");
            // Report a throttled topic as unknown. The client then retries, and a later attempt can create the topic.
            let is_throttled = code == ErrorCode::ThrottlingQuotaExceeded;
            (topic, if is_throttled { ErrorCode::UnknownTopicOrPartition } else { code })
        })
        .collect()
}

/// The principal whose permissions are checked when a topic is created automatically.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Creator {
    Client,
    /// This node. Used for coordinator topics, because a client needs no permission on these topics to use a coordinator.
    Node,
}

/// Creates `topics` on the active controller for the client of `context`. Waits until they are in this broker's metadata image.
pub(crate) async fn create_on_controller(
    broker: &Arc<Broker>,
    context: &RequestContext,
    topics: Vec<CreatableTopic>,
    creator: Creator,
) -> Vec<CreatableTopicResult> {
    let timeout_ms = broker.config.properties.int(&server::REQUEST_TIMEOUT_MS);
    let request = CreateTopicsRequest { topics, timeout_ms, validate_only: false };
    let context = RequestContext { version: dispatch::newest(CreateTopicsRequest::KEY), ..context.clone() };
    let pending_audit = match creator {
        Creator::Client => broker.config.audit.begin_change(&context, "CreateTopics", &request),
        Creator::Node => None,
    };
    let forwarded = match creator {
        Creator::Client => forward(broker, &context, &request).await,
        Creator::Node => send_as_node(broker, &request).await,
    };
    let response = match forwarded {
        Some(response) => response,
        None => handle(broker, &context, request).await,
    };
    if let Some(pending_audit) = pending_audit {
        let codes: BTreeSet<i16> = response.topics.iter().map(|topic| topic.error_code).collect();
        pending_audit.complete(codes.into_iter().filter(|code| *code != 0));
    }
    response.topics
}

/// Returns all configs of the new topic, as DescribeConfigs would report them.
fn configs(broker: &Broker, created: &CreatableTopic) -> Vec<CreatableTopicConfigs> {
    let own: Values = created
        .configs
        .iter()
        .filter_map(|config| Some((config.name.clone(), config.value.clone()?)))
        .collect();
    let image = broker.image();
    let mut layers = image.layers(broker.node_id, None, &broker.config.properties);
    // The controller may have added a `min.insync.replicas`.
    layers.own = image.config(&ConfigResource::new(ResourceType::Topic, created.name.clone())).or(Some(&own));
    let mut keys: Vec<_> = topic::KEYS.iter().filter(|key| !key.internal).collect();
    keys.sort_by_key(|key| key.name);
    let entry = |key: &&&'static milena_core::config::Key| {
        let found = layers.topic(key).into_iter().next()?;
        Some(CreatableTopicConfigs {
            name: key.name.into(),
            value: found.value.map(|value| key.display_value(&value).into()),
            read_only: false,
            config_source: found.source as i8,
            is_sensitive: key.is_sensitive(),
        })
    };
    keys.iter().filter_map(entry).collect()
}
