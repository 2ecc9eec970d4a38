//! CreatePartitions (key 37, versions 0-3): topics grow.
//!
//! - The count is the new total. A total that is not larger is INVALID_PARTITIONS, with both numbers in the message:
//!   partitions never go away.
//! - Answers once this broker's image has the partitions and their logs are open.
//! - Assignments, where given, are one list of brokers for each new partition.
//! - A client beyond its `controller_mutation_rate` is told to wait; version 3 on, its topics are THROTTLING_QUOTA_EXCEEDED.
//! - `validate_only` answers the same and changes nothing. Each topic is accepted or refused by itself.

use std::sync::Arc;

use bytestring::ByteString;
use milena_core::controller::{CreatePartitions, ForClient, Refusal};
use milena_protocol::messages::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopicResult,
};

use crate::broker::Broker;
use crate::request::RequestContext;

/// From this version on a topic beyond `controller_mutation_rate` is refused (KIP-599).
const STRICT_VERSION: i16 = 3;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let CreatePartitionsRequest { topics, validate_only, timeout_ms, .. } = request;
    let names: Vec<ByteString> = topics.iter().map(|topic| topic.name.clone()).collect();
    let question = CreatePartitions { topics, validate_only };
    let question = ForClient { client: context.payer(STRICT_VERSION), question };
    let created = broker.quorum.submit_within(question, timeout_ms).await;
    let (results, throttle_time_ms) = created
        .unwrap_or_else(|refusal| (names.into_iter().map(|name| (name, Err(refusal.clone()))).collect(), 0));
    CreatePartitionsResponse { throttle_time_ms, results: results.into_iter().map(result).collect() }
}

fn result((name, result): (ByteString, Result<(), Refusal>)) -> CreatePartitionsTopicResult {
    let refusal = result.err();
    CreatePartitionsTopicResult {
        name,
        error_code: refusal.as_ref().map_or(0, |refusal| refusal.code.code()),
        error_message: refusal.and_then(|refusal| refusal.message).map(ByteString::from),
    }
}
