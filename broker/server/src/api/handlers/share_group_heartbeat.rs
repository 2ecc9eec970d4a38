//! ShareGroupHeartbeat (key 76, version 1): join, stay in or leave a share group, and get partitions (KIP-932).
//!
//! - A null field means "unchanged", in the request and in the response.
//! - A partition is assigned only after its state is initialized in the share coordinator. The first heartbeat that finds an
//!   uninitialized partition starts the initialization.

use std::sync::Arc;

use milena_core::group::{ModernType, by_topic};
use milena_core::share::SessionKey;
use milena_protocol::messages::ConsumerGroupHeartbeatRequest;
use milena_protocol::messages::share_group_heartbeat::{
    Assignment, ShareGroupHeartbeatRequest as Request, ShareGroupHeartbeatResponse as Response,
    TopicPartitions,
};

use crate::api::handlers::modern_groups::{self, rejected};
use crate::broker::Broker;
use crate::request::RequestContext;
use crate::runtime::task;

pub(crate) async fn handle(broker: &Arc<Broker>, context: &RequestContext, request: Request) -> Response {
    let Request { group_id, member_id, member_epoch, rack_id, subscribed_topic_names } = request;
    let SessionKey { group, member } = match SessionKey::new(Some(&group_id), Some(&member_id)) {
        Ok(key) => key,
        Err(code) => return rejected!(Response, code.into()),
    };
    let request = ConsumerGroupHeartbeatRequest {
        group_id,
        member_id,
        member_epoch,
        rack_id,
        subscribed_topic_names,
        ..Default::default()
    };
    let membership = match modern_groups::heartbeat(broker, context, ModernType::Share, request).await {
        Ok(membership) => membership,
        Err(rejection) => return rejected!(Response, rejection),
    };
    if let Some(work) = membership.initialization {
        let broker = broker.clone();
        task::spawn(async move {
            let initialized = modern_groups::initialize(&broker, &group, work);
            if let Some(Err(rejection)) = broker.coordinators.stopped().run_until_cancelled(initialized).await
            {
                tracing::warn!(%group, code = %rejection.code, "cannot initialize share partitions yet");
            }
        });
    }
    let topic = |(topic_id, partitions)| TopicPartitions { topic_id, partitions };
    Response {
        member_id: Some(member),
        member_epoch: membership.epoch,
        heartbeat_interval_ms: membership.interval_ms,
        assignment: membership
            .assignment
            .map(|all| Assignment { topic_partitions: by_topic(all).map(topic).collect() }),
        ..Response::default()
    }
}
