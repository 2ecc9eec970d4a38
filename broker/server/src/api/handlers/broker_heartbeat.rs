//! BrokerHeartbeat (key 63, versions 0-2, controller listener): a broker reports that it is alive and can request a state change.
//!
//! - After recovery, a broker requests to be unfenced. The controller agrees when the broker has replayed its own registration.
//! - A broker can request to shut down. The controller agrees when the broker leads no partitions and all other brokers have
//!   replayed the leader changes.
//! - An outdated broker registration gets STALE_BROKER_EPOCH.
//! - Version 1 adds offline log directories (KIP-858). Version 2 adds cordoned log directories, which accept no new replicas
//!   (KIP-1066).

use std::sync::Arc;

use milena_protocol::NodeId;
use milena_protocol::messages::broker_heartbeat::{BrokerHeartbeatRequest, BrokerHeartbeatResponse};

use crate::broker::Broker;
use crate::request::RegistrationId;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: BrokerHeartbeatRequest,
) -> BrokerHeartbeatResponse {
    let registered = RegistrationId { broker: NodeId(request.broker_id), epoch: request.broker_epoch };
    broker.failure_detector.heard(&broker.quorum.committed(), registered.broker);
    match broker.quorum.submit_for_peer(request).await.flatten() {
        Ok(heartbeat) => {
            // Remember which broker uses this connection. When the connection closes, the failure detector checks whether that
            // broker's process has exited.
            context.heartbeat_source.record(registered);
            BrokerHeartbeatResponse {
                is_caught_up: heartbeat.is_caught_up,
                is_fenced: heartbeat.is_fenced,
                should_shut_down: heartbeat.should_shut_down,
                ..Default::default()
            }
        }
        Err(rejection) => BrokerHeartbeatResponse { error_code: rejection.code.code(), ..Default::default() },
    }
}
