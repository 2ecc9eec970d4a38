//! CreateTopics (key 19, versions 2-7): new topics, each accepted or refused by itself.
//!
//! - Answers once this broker's image has the topics and their logs are open, so that the client's next Metadata shows
//!   them (librdkafka #4970). REQUEST_TIMED_OUT after `timeout_ms`; the topics may come into being
//!   all the same.
//! - -1 asks for `num.partitions` and `default.replication.factor`; manual assignments exclude both.
//! - `validate_only` answers the same and creates nothing.
//! - Names, counts, assignments and configurations are checked by `core::controller`, with Kafka's messages.
//! - A client beyond its `controller_mutation_rate` is told to wait; version 6 on, its topics are THROTTLING_QUOTA_EXCEEDED.
//! - Version 5 on: partitions, replication factor and every effective configuration of the new topic; 7 on: its id.

use std::collections::HashMap;
use std::sync::Arc;

use bytestring::ByteString;
use milena_core::config::broker::server;
use milena_core::config::effective::Values;
use milena_core::config::topic;
use milena_core::controller::{CreateTopics, CreatedTopic, ForClient, Refusal};
use milena_protocol::messages::create_topics::{
    CreatableTopic, CreatableTopicConfigs, CreatableTopicResult, CreateTopicsRequest, CreateTopicsResponse,
};
use milena_protocol::{ErrorCode, Request as _};

use crate::api::auto_create;
use crate::api::dispatch;
use crate::api::forward::{ask_as_node, forward};
use crate::broker::Broker;
use crate::request::RequestContext;

/// From this version on a topic beyond `controller_mutation_rate` is refused (KIP-599).
const STRICT_VERSION: i16 = 6;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: CreateTopicsRequest,
) -> CreateTopicsResponse {
    let CreateTopicsRequest { topics, validate_only, timeout_ms } = request;
    let wanted: HashMap<ByteString, CreatableTopic> =
        topics.iter().map(|topic| (topic.name.clone(), topic.clone())).collect();
    let names: Vec<ByteString> = topics.iter().map(|topic| topic.name.clone()).collect();
    let question =
        ForClient { client: context.payer(STRICT_VERSION), question: CreateTopics { topics, validate_only } };
    let created = broker.quorum.submit_within(question, timeout_ms).await;
    let (results, throttle_time_ms) = created
        .unwrap_or_else(|refusal| (names.into_iter().map(|name| (name, Err(refusal.clone()))).collect(), 0));
    let respond = |(name, result): (ByteString, Result<CreatedTopic, Refusal>)| match result {
        Ok(created) => CreatableTopicResult {
            topic_id: created.id.0,
            num_partitions: created.partitions,
            replication_factor: created.replication_factor,
            error_message: None,
            configs: wanted.get(&name).map(|topic| configs(broker, topic)),
            name,
            ..Default::default()
        },
        Err(refusal) => CreatableTopicResult {
            name,
            error_code: refusal.code.code(),
            error_message: Some(refusal.text()),
            ..Default::default()
        },
    };
    CreateTopicsResponse { throttle_time_ms, topics: results.into_iter().map(respond).collect() }
}

/// Creates what a client asked for by looking it up. Yields the topics that could not be created, with the reason.
pub(crate) async fn auto_create(
    broker: &Arc<Broker>,
    context: &RequestContext,
    names: Vec<ByteString>,
) -> Vec<(ByteString, ErrorCode)> {
    let properties = &broker.config.properties;
    let topics = names.into_iter().map(|name| auto_create::automatic(properties, name)).collect();
    let results = ask(broker, context, topics, Creator::Client).await;
    let failed = results.into_iter().map(|result| {
        let code = ErrorCode::from(result.error_code);
        (result.name, code, result.error_message)
    });
    failed
        .filter(|(_, code, _)| !matches!(code, ErrorCode::None | ErrorCode::TopicAlreadyExists))
        .map(|(topic, code, message)| {
            let message = message.as_deref();
            tracing::info!(%topic, %code, message, "topic was not auto-created");
            // It will be there when the client asks again.
            let is_late = code == ErrorCode::ThrottlingQuotaExceeded;
            (topic, if is_late { ErrorCode::UnknownTopicOrPartition } else { code })
        })
        .collect()
}

/// Whose permission a topic needs that comes into being by itself.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Creator {
    Client,
    /// For the topics of coordinators, which clients use without any permission on them.
    Node,
}

/// Has the active controller create `topics` because of the client of `context`. Resolves when this broker has them.
pub(crate) async fn ask(
    broker: &Arc<Broker>,
    context: &RequestContext,
    topics: Vec<CreatableTopic>,
    creator: Creator,
) -> Vec<CreatableTopicResult> {
    let timeout_ms = broker.config.properties.int(&server::REQUEST_TIMEOUT_MS);
    let request = CreateTopicsRequest { topics, timeout_ms, validate_only: false };
    let context = RequestContext { version: dispatch::newest(CreateTopicsRequest::KEY), ..context.clone() };
    let elsewhere = match creator {
        Creator::Client => forward(broker, &context, &request).await,
        Creator::Node => ask_as_node(broker, &request).await,
    };
    let response = match elsewhere {
        Some(response) => response,
        None => handle(broker, &context, request).await,
    };
    response.topics
}

/// Every configuration the new topic has, as DescribeConfigs would show it.
fn configs(broker: &Broker, created: &CreatableTopic) -> Vec<CreatableTopicConfigs> {
    let own: Values = created
        .configs
        .iter()
        .filter_map(|config| Some((config.name.clone(), config.value.clone()?)))
        .collect();
    let image = broker.image();
    let mut layers = image.layers(broker.node_id, None, &broker.config.properties);
    layers.own = Some(&own);
    let mut keys: Vec<_> = topic::KEYS.iter().filter(|key| !key.internal).collect();
    keys.sort_by_key(|key| key.name);
    let entry = |key: &&&'static milena_core::config::Key| {
        let found = layers.topic(key).into_iter().next()?;
        Some(CreatableTopicConfigs {
            name: key.name.into(),
            value: found.value.map(|value| key.shown(&value).into()),
            read_only: false,
            config_source: found.source as i8,
            is_sensitive: key.is_sensitive(),
        })
    };
    keys.iter().filter_map(entry).collect()
}
