//! CreatePartitions (key 37, versions 0-3): adds partitions to topics.
//!
//! - The count is the new total. Partitions cannot be removed, so a count that is not larger than the current one gets
//!   INVALID_PARTITIONS, with both numbers in the message.
//! - The response is sent when the partitions are in this broker's metadata image and their logs are open.
//! - Manual assignments contain one list of brokers for each new partition.
//! - A client that exceeds its `controller_mutation_rate` is throttled. From version 3, its topics get THROTTLING_QUOTA_EXCEEDED.
//! - `validate_only` returns the same response but changes nothing. Each topic is accepted or rejected independently.

use std::sync::Arc;

use bytestring::ByteString;
use milena_core::controller::{CreatePartitions, ForClient, Rejection};
use milena_protocol::messages::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopicResult,
};

use crate::broker::Broker;
use crate::request::RequestContext;

/// The first version that rejects a topic if `controller_mutation_rate` is exceeded (KIP-599).
const STRICT_VERSION: i16 = 3;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let CreatePartitionsRequest { topics, validate_only, timeout_ms, .. } = request;
    let names: Vec<ByteString> = topics.iter().map(|topic| topic.name.clone()).collect();
    let command = CreatePartitions { topics, validate_only };
    let command = ForClient { client: context.quota_client(STRICT_VERSION), request: command };
    let created = broker.quorum.submit_within(command, timeout_ms).await;
    let (results, throttle_time_ms) = created.unwrap_or_else(|rejection| {
        (names.into_iter().map(|name| (name, Err(rejection.clone()))).collect(), 0)
    });
    CreatePartitionsResponse { throttle_time_ms, results: results.into_iter().map(result).collect() }
}

fn result((name, result): (ByteString, Result<(), Rejection>)) -> CreatePartitionsTopicResult {
    let rejection = result.err();
    CreatePartitionsTopicResult {
        name,
        error_code: rejection.as_ref().map_or(0, |rejection| rejection.code.code()),
        error_message: rejection.and_then(|rejection| rejection.message).map(ByteString::from),
    }
}
