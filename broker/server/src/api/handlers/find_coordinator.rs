//! FindCoordinator (key 10, versions 0-6): returns the broker that coordinates a group or a transactional id.
//!
//! - Up to version 3 the request has one key. From version 4 it has a list of keys, each with its own result (KIP-699).
//! - The first lookup creates `__consumer_offsets` or `__transaction_state`. Until the key's partition has a leader, the error is
//!   COORDINATOR_NOT_AVAILABLE, which clients retry.
//! - From version 6, brokers can look up the coordinator of a share partition (key `group:topic id:partition`) in
//!   `__share_group_state`.
//! - An unknown key type gets INVALID_REQUEST.

use std::sync::Arc;

use bytestring::ByteString;
use milena_core::metadata::topic_name::SHARE_GROUP_STATE;
use milena_core::share::ShareKey;
use milena_protocol::messages::find_coordinator::{
    Coordinator, FindCoordinatorRequest, FindCoordinatorResponse,
};
use milena_protocol::{ErrorCode, PartitionIndex};

use crate::api::handlers::coordinator_topics;
use crate::broker::Broker;
use crate::coordinator::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use crate::request::RequestContext;

const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;
const SHARE: i8 = 2;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let keys = if context.version >= 4 { request.coordinator_keys } else { vec![request.key] };
    let mut coordinators = Vec::with_capacity(keys.len());
    for key in keys {
        coordinators.push(find(broker, context, request.key_type, key).await);
    }
    if context.version >= 4 {
        return FindCoordinatorResponse { coordinators, ..Default::default() };
    }
    let coordinator = coordinators.pop().unwrap_or_default();
    FindCoordinatorResponse {
        error_code: coordinator.error_code,
        error_message: coordinator.error_message,
        node_id: coordinator.node_id,
        host: coordinator.host,
        port: coordinator.port,
        ..Default::default()
    }
}

async fn find(broker: &Arc<Broker>, context: &RequestContext, key_type: i8, key: ByteString) -> Coordinator {
    let found = match key_type {
        GROUP => {
            let partition = coordinator_topics::partition_for(broker, context, &key, &broker.coordinators);
            leader(broker, context, OFFSETS_TOPIC, partition.await)
        }
        TRANSACTION => {
            let partition = coordinator_topics::partition_for(broker, context, &key, &broker.transactions);
            leader(broker, context, TRANSACTIONS_TOPIC, partition.await)
        }
        SHARE if context.version >= 6 && ShareKey::parse(&key).is_some() => {
            let partition = coordinator_topics::partition_for(broker, context, &key, &broker.share_states);
            leader(broker, context, SHARE_GROUP_STATE, partition.await)
        }
        _ => Err(ErrorCode::InvalidRequest),
    };
    let error = match found {
        Ok((node_id, host, port)) => return Coordinator { key, node_id, host, port, ..Default::default() },
        Err(error) => error,
    };
    Coordinator {
        key,
        node_id: -1,
        port: -1,
        error_code: error.code(),
        error_message: Some(ByteString::from_static(error.name())),
        ..Default::default()
    }
}

fn leader(
    broker: &Broker,
    context: &RequestContext,
    topic: &str,
    partition: Result<PartitionIndex, ErrorCode>,
) -> Result<(i32, ByteString, i32), ErrorCode> {
    let image = broker.image();
    let leader = image.leader(topic, partition?).ok_or(ErrorCode::CoordinatorNotAvailable)?;
    let endpoint =
        image.endpoint(leader, &context.listener.name).ok_or(ErrorCode::CoordinatorNotAvailable)?;
    Ok((leader.0, endpoint.host.clone(), i32::from(endpoint.port)))
}
