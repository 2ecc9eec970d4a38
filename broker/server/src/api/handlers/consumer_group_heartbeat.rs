//! ConsumerGroupHeartbeat (key 68, versions 0-1): join, stay in or leave a consumer group, and get partitions (KIP-848).
//!
//! - A null field means "unchanged", in the request and in the response.
//! - In version 0 the broker generates the id of a new member. From version 1 the client generates it (KIP-1082).
//! - Version 1 can also subscribe with a regular expression. The expression matches only topics that the client may describe.

use std::sync::Arc;

use bytestring::ByteString;
use milena_core::acl::{Kind, Operation};
use milena_core::controller::Rejection;
use milena_core::group::{ModernType, ResolvedPattern, by_topic, compile_pattern};
use milena_protocol::ids::base64;
use milena_protocol::messages::consumer_group_heartbeat::{
    Assignment, ConsumerGroupHeartbeatRequest as Request, ConsumerGroupHeartbeatResponse as Response,
    ResponseTopicPartitions,
};
use milena_protocol::{ErrorCode, Uuid};

use crate::api::authorize::Access;
use crate::api::handlers::modern_groups::{self, rejected};
use crate::api::patterns;
use crate::broker::Broker;
use crate::logging::truncated;
use crate::request::RequestContext;

pub(crate) async fn handle(broker: &Arc<Broker>, context: &RequestContext, request: Request) -> Response {
    heartbeat(broker, context, request).await.unwrap_or_else(|rejection| rejected!(Response, rejection))
}

async fn heartbeat(
    broker: &Broker,
    context: &RequestContext,
    mut request: Request,
) -> Result<Response, Rejection> {
    if context.version == 0 && request.member_epoch == 0 && request.member_id.is_empty() {
        request.member_id = base64(Uuid::new_v4()).into();
    }
    if let Some(pattern) = request.subscribed_topic_regex.as_ref().filter(|pattern| !pattern.is_empty()) {
        broker.account(context).run_expensive(|| compile_pattern(pattern)).await.map_err(|reason| {
            let message =
                format!("SubscribedTopicRegex `{pattern}` is not a valid regular expression: {reason}.");
            Rejection::new(ErrorCode::InvalidRegularExpression, message)
        })?;
    }
    let (group, member) = (request.group_id.clone(), request.member_id.clone());
    let membership = modern_groups::heartbeat(broker, context, ModernType::Consumer, request).await?;
    if let Some(pattern) = membership.unresolved {
        resolve(broker, context, group, pattern).await;
    }
    let topic = |(topic_id, partitions)| ResponseTopicPartitions { topic_id, partitions };
    Ok(Response {
        member_id: Some(member),
        member_epoch: membership.epoch,
        heartbeat_interval_ms: membership.interval_ms,
        assignment: membership
            .assignment
            .map(|all| Assignment { topic_partitions: by_topic(all).map(topic).collect() }),
        ..Response::default()
    })
}

/// Finds the topics that match `pattern` and stores them in the group. If this fails, the coordinator still reports the pattern
/// as unresolved, so a later heartbeat tries again.
async fn resolve(broker: &Broker, context: &RequestContext, group: ByteString, pattern: ByteString) {
    let (image, access) = (broker.image(), Access::for_request(broker, context, "ConsumerGroupHeartbeat"));
    let may_describe = |name: &&ByteString| {
        access.as_ref().is_none_or(|it| it.is_allowed(Operation::Describe, Kind::Topic, name))
    };
    let find = || {
        let names = image.topics().map(|topic| &topic.name).filter(may_describe).collect();
        // A stored pattern that this version rejects matches no topic.
        patterns::matching(&pattern, names).or_else(|| compile_pattern(&pattern).err().map(|_| [].into()))
    };
    let account = broker.account(context);
    let Some(topics) = account.run_expensive(find).await else {
        return tracing::warn!(
            group = truncated(&group),
            "the regular expression of a subscription is too slow"
        );
    };
    let resolved = ResolvedPattern {
        group: group.clone(),
        pattern,
        topics: topics.into_iter().collect(),
        version: image.next_offset(),
    };
    if let Err(code) = broker.coordinators.call_for(account, &group, resolved).await {
        tracing::debug!(%code, "cannot store the topics that match a regular expression");
    }
}
