//! StreamsGroupHeartbeat (key 88, versions 0-1): join, stay in or leave a streams group, and get tasks (KIP-1071).
//!
//! - A null field means "unchanged", in the request and in the response.
//! - Missing repartition and changelog topics are created with the client's principal, regardless of `auto.create.topics.enable`.
//!   The response does not wait for them. If the client may not create one of them, none is created.
//! - The topics come from the stored topology, which another user may have sent. As in Kafka, that user needs no CREATE permission.
//!   A topic that needs more than CREATE is therefore never created.
//! - The status MISSING_INTERNAL_TOPICS reports denials and the errors of earlier attempts.
//! - Topics that do not fit in one request to the controller are left for later heartbeats. Apache Kafka sends all at once, and
//!   the controller rejects them.
//!
//! Version 1 adds the status MISSING_CLIENT_TAGS, the acceptable recovery lag, and the request for a topology description.

use std::sync::Arc;

use bytestring::ByteString;
use milena_core::clamp;
use milena_core::config::group::{GroupConfig, STREAMS_HEARTBEAT_INTERVAL_MS};
use milena_core::controller::{RECORDS_PER_REQUEST_MAX, Rejection};
use milena_core::group::{StreamsHeartbeat, StreamsMembership, StreamsStatus};
use milena_core::mirror::is_mirror_key;
use milena_protocol::ErrorCode;
use milena_protocol::messages::create_topics::CreatableTopic;
use milena_protocol::messages::{
    StreamsGroupHeartbeatRequest as Request, StreamsGroupHeartbeatResponse as Response,
};
use tokio::time::Instant;

use crate::api::authorize::Access;
use crate::api::handlers::create_topics::{Creator, create_on_controller};
use crate::api::handlers::modern_groups::{call_coordinator, check_streams_enabled, rejected};
use crate::api::topology_topics;
use crate::broker::Broker;
use crate::request::RequestContext;
use crate::rpc::topic_creations::StartedCreations;
use crate::runtime::task;

/// Maximum number of topics that one heartbeat creates, so that one group cannot fill the table of creations.
const TOPICS_PER_HEARTBEAT_MAX: usize = 500;
/// Maximum number of creation errors in a status. Further errors are only counted, as in Kafka.
const LISTED_FAILURES_MAX: usize = 3;

/// The status detail for the topics that are denied or have failed.
#[derive(Debug, thiserror::Error)]
enum CreationError {
    #[error("Internal topics cannot have mirror.* keys: {0}.")]
    MirrorKeys(String),
    #[error("Unauthorized to CREATE on topics {0}.")]
    Unauthorized(String),
    #[error("{}", failure_detail(.0))]
    Failed(Vec<String>),
}

pub(crate) async fn handle(broker: &Arc<Broker>, context: &RequestContext, request: Request) -> Response {
    heartbeat(broker, context, request).await.unwrap_or_else(|rejection| rejected!(Response, rejection))
}

async fn heartbeat(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: Request,
) -> Result<Response, Rejection> {
    check_streams_enabled(broker)?;
    topology_topics::validate(&request)?;
    let group = request.group_id.clone();
    let command = StreamsHeartbeat {
        request,
        version: context.version,
        client_id: context.client_id.clone(),
        client_host: context.client_host(),
    };
    let StreamsMembership { mut response, missing_topics } =
        call_coordinator(broker, context, &group, command).await?;
    if !missing_topics.is_empty()
        && let Err(error) = start_creation(broker, context, missing_topics)
    {
        add_detail(&mut response, error.to_string());
        // The coordinator shortens the interval because it expects the topics soon.
        response.heartbeat_interval_ms = configured_interval_ms(broker, &group);
    }
    Ok(response)
}

/// Starts a task that creates the topics.
fn start_creation(
    broker: &Arc<Broker>,
    context: &RequestContext,
    mut missing: Vec<CreatableTopic>,
) -> Result<(), CreationError> {
    let mirrored = missing.iter().filter(|topic| topic.configs.iter().any(|it| is_mirror_key(&it.name)));
    if let Some(names) = topology_topics::list(mirrored.map(|topic| &topic.name), ", ") {
        return Err(CreationError::MirrorKeys(names));
    }
    if let Some(access) = Access::for_request(broker, context, "StreamsGroupHeartbeat") {
        let denied = missing.iter().filter(|topic| access.check_creation(topic).is_err());
        if let Some(names) = topology_topics::list(denied.map(|topic| &topic.name), ", ") {
            return Err(CreationError::Unauthorized(names));
        }
    }
    missing.truncate(count_for_one_request(&missing));
    let StartedCreations { topics, failures } = broker.topic_creations.start(missing, Instant::now());
    if !topics.is_empty() {
        let (broker, context) = (broker.clone(), context.clone());
        task::spawn(async move {
            broker.coordinators.stopped().run_until_cancelled(create(&broker, &context, topics)).await;
        });
    }
    if failures.is_empty() { Ok(()) } else { Err(CreationError::Failed(failures)) }
}

/// Returns how many of the first topics fit in one request. A topic that is too large is sent alone, so that it gets an error.
fn count_for_one_request(topics: &[CreatableTopic]) -> usize {
    let mut records = 0;
    let fitting = topics.iter().take(TOPICS_PER_HEARTBEAT_MAX).take_while(|topic| {
        records += 1 + topic.configs.len() + clamp::count(topic.num_partitions);
        records <= RECORDS_PER_REQUEST_MAX
    });
    fitting.count().max(1)
}

async fn create(broker: &Arc<Broker>, context: &RequestContext, topics: Vec<CreatableTopic>) {
    for result in create_on_controller(broker, context, topics, Creator::Client).await {
        let topic = result.name;
        match ErrorCode::from(result.error_code) {
            ErrorCode::None | ErrorCode::TopicAlreadyExists => broker.topic_creations.complete(&topic),
            code => {
                let error =
                    result.error_message.as_deref().filter(|it| !it.is_empty()).unwrap_or(code.name());
                tracing::info!(%topic, %code, error, "cannot create an internal topic of a streams group");
                broker.topic_creations.fail(&topic, error, Instant::now());
            }
        }
    }
}

fn failure_detail(failures: &[String]) -> String {
    let (listed, others) = failures.split_at(failures.len().min(LISTED_FAILURES_MAX));
    match others.len() {
        0 => format!("Creation failed: {}.", listed.join(", ")),
        count => format!("Creation failed: {} and {count} more.", listed.join(", ")),
    }
}

/// Appends `detail` to the status MISSING_INTERNAL_TOPICS.
fn add_detail(response: &mut Response, detail: String) {
    let (statuses, missing) = (response.status.get_or_insert_default(), StreamsStatus::MissingInternalTopics);
    match statuses.iter_mut().find(|status| status.status_code == missing.code()) {
        Some(status) => status.status_detail = format!("{}; {detail}", status.status_detail).into(),
        None => statuses.push(missing.with_detail(detail)),
    }
}

fn configured_interval_ms(broker: &Broker, group: &ByteString) -> i32 {
    let image = broker.image();
    GroupConfig::new(&image, broker.node_id, &broker.config.properties, group)
        .int(&STREAMS_HEARTBEAT_INTERVAL_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_request_stays_within_the_limit_of_the_controller() {
        let topic = |num_partitions: i32| CreatableTopic {
            num_partitions,
            configs: vec![Default::default()],
            ..Default::default()
        };
        assert_eq!(count_for_one_request(&[4_998, 4_998, 1].map(topic)), 2);
        assert_eq!(count_for_one_request(&[4_998, 4_999, 1].map(topic)), 1);
        assert_eq!(count_for_one_request(&[i32::MAX, 1].map(topic)), 1);
        let many = vec![topic(1); TOPICS_PER_HEARTBEAT_MAX + 1];
        assert_eq!(count_for_one_request(&many), TOPICS_PER_HEARTBEAT_MAX);
    }

    #[test]
    fn status_lists_three_failures_and_counts_the_others() {
        let failures = ["a", "b", "c", "d", "e"].map(str::to_owned);
        assert_eq!(failure_detail(&failures[..3]), "Creation failed: a, b, c.");
        assert_eq!(failure_detail(&failures), "Creation failed: a, b, c and 2 more.");
    }
}
