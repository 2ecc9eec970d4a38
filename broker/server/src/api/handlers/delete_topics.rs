//! DeleteTopics (key 20, versions 1-6): deletes topics with their records and configs.
//!
//! - The response is sent when the topics are no longer in this broker's metadata image. Their files are deleted in the
//!   background.
//! - From version 6, a topic is identified by name or by id, but not both. An unknown id gets UNKNOWN_TOPIC_ID.
//! - With `delete.topic.enable=false`, the error is TOPIC_DELETION_DISABLED, or INVALID_REQUEST before version 3.
//! - Unlike in Kafka, an internal topic gets POLICY_VIOLATION, unless `delete.internal.topic.enable` is true.
//! - A client that exceeds its `controller_mutation_rate` is throttled. From version 5, its topics get THROTTLING_QUOTA_EXCEEDED.
//! - Each topic is accepted or rejected independently. A topic that is listed twice gets INVALID_REQUEST.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytestring::ByteString;
use milena_core::controller::{DeleteTopics, DeletedTopic, ForClient, Rejection, TopicReference};
use milena_protocol::messages::delete_topics::{
    DeletableTopicResult, DeleteTopicState, DeleteTopicsRequest, DeleteTopicsResponse,
};
use milena_protocol::{ErrorCode, TopicId, Uuid};

use crate::broker::Broker;
use crate::request::RequestContext;

/// The first version that rejects a topic if `controller_mutation_rate` is exceeded (KIP-599).
const STRICT_VERSION: i16 = 5;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: DeleteTopicsRequest,
) -> DeleteTopicsResponse {
    let by_name = request
        .topic_names
        .into_iter()
        .map(|name| DeleteTopicState { name: Some(name), topic_id: Uuid::nil() });
    let requested: Vec<_> = request.topics.into_iter().chain(by_name).collect();
    let mut responses = Vec::with_capacity(requested.len());
    let mut topics = Vec::with_capacity(requested.len());
    let mut counts = BTreeMap::<_, usize>::new();
    for state in &requested {
        *counts.entry((state.name.clone(), state.topic_id)).or_default() += 1;
    }
    for state in requested.iter().cloned() {
        // A duplicate topic gets a single error result.
        let is_duplicate = match counts.get_mut(&(state.name.clone(), state.topic_id)) {
            Some(count) if *count > 1 => {
                *count = 0;
                true
            }
            Some(0) => continue,
            _ => false,
        };
        match reference(&state) {
            Ok(_) if is_duplicate => {
                let rejection = Rejection::new(ErrorCode::InvalidRequest, "Duplicate topic.");
                responses.push(result(state.name, state.topic_id, Some(rejection), context.version));
            }
            Ok(reference) => topics.push(reference),
            Err(rejection) => {
                responses.push(result(state.name, state.topic_id, Some(rejection), context.version))
            }
        }
    }
    let (deleted, throttle_time_ms) = delete(broker, context, topics, request.timeout_ms).await;
    for deleted in deleted {
        let (name, id) = match (deleted.found, deleted.reference) {
            (Some((name, id)), _) => (Some(name), id.0),
            (None, TopicReference::Name(name)) => (Some(name), Uuid::nil()),
            (None, TopicReference::Id(id)) => (None, id.0),
        };
        responses.push(result(name, id, deleted.result.err(), context.version));
    }
    DeleteTopicsResponse { throttle_time_ms, responses }
}

fn reference(state: &DeleteTopicState) -> Result<TopicReference, Rejection> {
    match (&state.name, state.topic_id.is_nil()) {
        (Some(name), true) => Ok(TopicReference::Name(name.clone())),
        (None, false) => Ok(TopicReference::Id(TopicId(state.topic_id))),
        (Some(_), false) => Err(Rejection::new(
            ErrorCode::InvalidRequest,
            "You may not specify both topic name and topic id.",
        )),
        (None, true) => {
            Err(Rejection::new(ErrorCode::InvalidRequest, "Neither topic name nor id were specified."))
        }
    }
}

/// Deletes the topics. Returns the results and the throttle time in milliseconds.
async fn delete(
    broker: &Broker,
    context: &RequestContext,
    topics: Vec<TopicReference>,
    timeout_ms: i32,
) -> (Vec<DeletedTopic>, i32) {
    let command = DeleteTopics { topics: topics.clone() };
    let command = ForClient { client: context.quota_client(STRICT_VERSION), request: command };
    let deleted = broker.quorum.submit_within(command, timeout_ms).await;
    deleted.unwrap_or_else(|rejection| {
        let reject = |reference| DeletedTopic { reference, found: None, result: Err(rejection.clone()) };
        (topics.into_iter().map(reject).collect(), 0)
    })
}

fn result(
    name: Option<ByteString>,
    topic_id: Uuid,
    rejection: Option<Rejection>,
    version: i16,
) -> DeletableTopicResult {
    let code = rejection.as_ref().map_or(ErrorCode::None, |rejection| match rejection.code {
        ErrorCode::TopicDeletionDisabled if version < 3 => ErrorCode::InvalidRequest,
        code => code,
    });
    let error_message = rejection.map(Rejection::text);
    DeletableTopicResult { name, topic_id, error_code: code.code(), error_message }
}
