//! Code shared by the APIs of consumer, share and streams groups: the feature check, the call to the group coordinator, and the
//! resulting calls to share coordinators.

use std::collections::BTreeSet;

use bytestring::ByteString;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use milena_core::config::broker::coordinators::GROUP_COORDINATOR_REBALANCE_PROTOCOLS;
use milena_core::controller::Rejection;
use milena_core::group::{
    Coordinator, DescribeModern, Initialization, MemberHeartbeat, Membership, ModernType, Partitions,
    SharedPartitions, SharedStep,
};
use milena_core::machine::TypedRequest;
use milena_core::metadata::features::{GROUP_VERSION, SHARE_VERSION, STREAMS_VERSION};
use milena_core::share::ShareKey;
use milena_protocol::messages::ConsumerGroupHeartbeatRequest;
use milena_protocol::messages::consumer_group_describe::DescribedGroup;
use milena_protocol::{ErrorCode, TopicId};

use crate::api::handlers::authorized_operations;
use crate::broker::Broker;
use crate::coordinator::OVER_BUDGET;
use crate::memory::{OverBudget, Purpose};
use crate::request::RequestContext;

/// Maximum number of concurrent share coordinator requests for one client request.
pub(super) const CONCURRENT_PARTITIONS_MAX: usize = 64;
pub(super) const UNKNOWN_PARTITION: &str = "This server does not host this topic-partition.";

/// Returns UNSUPPORTED_VERSION unless this group type is enabled by its finalized feature and by the broker's config.
pub(super) fn check_enabled(broker: &Broker, kind: ModernType) -> Result<(), Rejection> {
    let feature = if kind == ModernType::Share { SHARE_VERSION } else { GROUP_VERSION };
    check_protocol(broker, kind.name(), feature)
}

/// Like [`check_enabled`], for streams groups.
pub(super) fn check_streams_enabled(broker: &Broker) -> Result<(), Rejection> {
    check_protocol(broker, "streams", STREAMS_VERSION)
}

/// As in Kafka, the broker's list of protocols does not apply to share groups.
fn check_protocol(broker: &Broker, name: &str, feature: &str) -> Result<(), Rejection> {
    let key = &GROUP_COORDINATOR_REBALANCE_PROTOCOLS;
    let message = if broker.image().features().get(feature).is_none_or(|level| *level < 1) {
        format!(
            "The cluster has not enabled the {name} protocol. Run: kafka-features upgrade --feature {feature}=1"
        )
    } else if feature != SHARE_VERSION && !broker.config.properties.list(key).contains(&name) {
        format!("The {name} protocol is disabled: the broker setting {} does not list {name}.", key.name)
    } else {
        return Ok(());
    };
    Err(Rejection::new(ErrorCode::UnsupportedVersion, message))
}

/// Sends a request that can add state to a group.
pub(super) async fn call_coordinator<T>(
    broker: &Broker,
    context: &RequestContext,
    group: &str,
    command: impl TypedRequest<Coordinator, Response = Result<T, Rejection>>,
) -> Result<T, Rejection> {
    match broker.coordinators.call_for(broker.account(context), group, command).await {
        Err(OVER_BUDGET) => Err(Rejection::new(OVER_BUDGET, OverBudget(Purpose::Coordinators).to_string())),
        result => result?,
    }
}

pub(super) async fn heartbeat(
    broker: &Broker,
    context: &RequestContext,
    kind: ModernType,
    request: ConsumerGroupHeartbeatRequest,
) -> Result<Membership, Rejection> {
    let (group, client_id, client_host) =
        (request.group_id.clone(), context.client_id.clone(), context.client_host());
    check_enabled(broker, kind)?;
    call_coordinator(broker, context, &group, MemberHeartbeat { kind, request, client_id, client_host }).await
}

/// Describes the groups. A group that is listed twice gets one result.
pub(super) async fn describe(
    broker: &Broker,
    kind: ModernType,
    ids: Vec<ByteString>,
    with_operations: bool,
) -> Vec<DescribedGroup> {
    let (mut visited, mut groups) = (BTreeSet::new(), Vec::new());
    for group_id in ids.into_iter().filter(|id| visited.insert(id.clone())) {
        let described = match check_enabled(broker, kind) {
            _ if group_id.is_empty() => Err(ErrorCode::InvalidGroupId.into()),
            Ok(()) => {
                let described =
                    broker.coordinators.call(&group_id, DescribeModern(kind, group_id.clone())).await;
                described.map_err(Rejection::from).flatten()
            }
            Err(rejection) => Err(rejection),
        };
        groups.push(match described {
            Ok(group) if with_operations => {
                DescribedGroup { authorized_operations: authorized_operations::GROUP, ..group }
            }
            Ok(group) => group,
            Err(Rejection { code, message }) => DescribedGroup {
                group_id,
                error_code: code.code(),
                error_message: message.map(Into::into),
                ..Default::default()
            },
        });
    }
    groups
}

pub(super) async fn run_share_step(
    broker: &Broker,
    group: &ByteString,
    step: SharedStep,
) -> Result<Partitions, Rejection> {
    broker.coordinators.call(group, SharedPartitions(group.clone(), step)).await?
}

/// Stores the initial state of share partitions in the share coordinators, and reports the result to the group coordinator.
pub(super) async fn initialize(
    broker: &Broker,
    group: &ByteString,
    work: Initialization,
) -> Result<(), Rejection> {
    let state_epoch = work.state_epoch;
    let stored = stream::iter(work.starts.clone()).map(Ok).try_for_each_concurrent(
        CONCURRENT_PARTITIONS_MAX,
        |(partition, start)| async move {
            broker.shares.persister.initialize(&ShareKey::new(group, partition), state_epoch, start).await
        },
    );
    let stored = stored.await;
    let step =
        if stored.is_ok() { SharedStep::Initialized(work) } else { SharedStep::NotInitialized(state_epoch) };
    run_share_step(broker, group, step).await?;
    Ok(stored?)
}

/// Deletes an empty share group's state for `topics`, or for all topics if `None`. Returns the topics that had state.
pub(super) async fn delete_state(
    broker: &Broker,
    group: &ByteString,
    topics: Option<Vec<TopicId>>,
) -> Result<BTreeSet<TopicId>, Rejection> {
    let partitions = run_share_step(broker, group, SharedStep::Delete(topics)).await?;
    let topics: BTreeSet<_> = partitions.iter().map(|(topic, _)| *topic).collect();
    let deleted = stream::iter(partitions)
        .map(Ok)
        .try_for_each_concurrent(CONCURRENT_PARTITIONS_MAX, |partition| async move {
            broker.shares.persister.delete(&ShareKey::new(group, partition)).await
        });
    deleted.await?;
    run_share_step(broker, group, SharedStep::Deleted(topics.iter().copied().collect())).await?;
    Ok(topics)
}

/// Builds a response that contains only a top-level error code and message.
macro_rules! rejected {
    ($response:ident, $rejection:expr) => {{
        let milena_core::controller::Rejection { code, message } = $rejection;
        $response { error_code: code.code(), error_message: message.map(Into::into), ..Default::default() }
    }};
}
pub(super) use rejected;
