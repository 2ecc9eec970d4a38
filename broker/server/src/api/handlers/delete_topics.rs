//! DeleteTopics (key 20, versions 1-6): topics go, with their records and their configuration.
//!
//! - Answers once this broker's image lacks them; their files go in the background.
//! - Version 6 on: by name or by id, exactly one of them; an unknown id is UNKNOWN_TOPIC_ID.
//! - `delete.topic.enable=false` is TOPIC_DELETION_DISABLED, INVALID_REQUEST below version 3.
//! - A client beyond its `controller_mutation_rate` is told to wait; version 5 on, its topics are THROTTLING_QUOTA_EXCEEDED.
//! - Every topic is accepted or refused by itself; one that is named twice is INVALID_REQUEST the second time.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytestring::ByteString;
use milena_core::controller::{DeleteTopics, DeletedTopic, ForClient, Refusal, TopicReference};
use milena_protocol::messages::delete_topics::{
    DeletableTopicResult, DeleteTopicState, DeleteTopicsRequest, DeleteTopicsResponse,
};
use milena_protocol::{ErrorCode, TopicId, Uuid};

use crate::broker::Broker;
use crate::request::RequestContext;

/// From this version on a topic beyond `controller_mutation_rate` is refused (KIP-599).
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
    let wanted: Vec<_> = request.topics.into_iter().chain(by_name).collect();
    let mut responses = Vec::with_capacity(wanted.len());
    let mut topics = Vec::with_capacity(wanted.len());
    let mut counts = BTreeMap::<_, usize>::new();
    for state in &wanted {
        *counts.entry((state.name.clone(), state.topic_id)).or_default() += 1;
    }
    for state in wanted.iter().cloned() {
        // What is named twice is refused once.
        let twice = match counts.get_mut(&(state.name.clone(), state.topic_id)) {
            Some(count) if *count > 1 => {
                *count = 0;
                true
            }
            Some(0) => continue,
            _ => false,
        };
        match reference(&state) {
            Ok(_) if twice => {
                let refusal = Refusal::new(ErrorCode::InvalidRequest, "Duplicate topic.");
                responses.push(result(state.name, state.topic_id, Some(refusal), context.version));
            }
            Ok(reference) => topics.push(reference),
            Err(refusal) => {
                responses.push(result(state.name, state.topic_id, Some(refusal), context.version))
            }
        }
    }
    let (deleted, throttle_time_ms) = delete((broker, context), topics, request.timeout_ms).await;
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

fn reference(state: &DeleteTopicState) -> Result<TopicReference, Refusal> {
    match (&state.name, state.topic_id.is_nil()) {
        (Some(name), true) => Ok(TopicReference::Name(name.clone())),
        (None, false) => Ok(TopicReference::Id(TopicId(state.topic_id))),
        (Some(_), false) => {
            Err(Refusal::new(ErrorCode::InvalidRequest, "You may not specify both topic name and topic id."))
        }
        (None, true) => {
            Err(Refusal::new(ErrorCode::InvalidRequest, "Neither topic name nor id were specified."))
        }
    }
}

/// With the time that the client has to wait.
async fn delete(
    (broker, context): (&Broker, &RequestContext),
    topics: Vec<TopicReference>,
    timeout_ms: i32,
) -> (Vec<DeletedTopic>, i32) {
    let question = DeleteTopics { topics: topics.clone() };
    let question = ForClient { client: context.payer(STRICT_VERSION), question };
    let deleted = broker.quorum.submit_within(question, timeout_ms).await;
    deleted.unwrap_or_else(|refusal| {
        let refused = |reference| DeletedTopic { reference, found: None, result: Err(refusal.clone()) };
        (topics.into_iter().map(refused).collect(), 0)
    })
}

fn result(
    name: Option<ByteString>,
    topic_id: Uuid,
    refusal: Option<Refusal>,
    version: i16,
) -> DeletableTopicResult {
    let code = refusal.as_ref().map_or(ErrorCode::None, |refusal| match refusal.code {
        ErrorCode::TopicDeletionDisabled if version < 3 => ErrorCode::InvalidRequest,
        code => code,
    });
    let error_message = refusal.map(Refusal::text);
    DeletableTopicResult { name, topic_id, error_code: code.code(), error_message }
}
