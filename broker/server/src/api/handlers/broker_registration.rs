//! BrokerRegistration (key 62, versions 0-4, controller listener): registers a broker process. The broker starts as fenced.
//!
//! - The response contains the broker epoch and is sent when the registration is committed. A process that registers again keeps
//!   its epoch.
//! - `core::controller` decides INCONSISTENT_CLUSTER_ID, DUPLICATE_BROKER_REGISTRATION, INVALID_REGISTRATION and
//!   UNSUPPORTED_VERSION. NOT_CONTROLLER if this process is not the active controller.
//! - Version 1 adds brokers of ZooKeeper clusters, which are rejected. Version 2 adds log directory ids (KIP-858). Version 3 adds
//!   the previous broker epoch, which shows whether the last shutdown was clean (KIP-966). Version 4 adds features whose minimum
//!   level is 0.

use std::sync::Arc;

use milena_core::controller::BrokerRegistration;
use milena_protocol::NodeId;
use milena_protocol::messages::broker_registration::{BrokerRegistrationRequest, BrokerRegistrationResponse};

use crate::broker::Broker;
use crate::request::RequestContext;

/// The first version that contains the previous broker epoch.
const PREVIOUS_EPOCH_VERSION: i16 = 3;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: BrokerRegistrationRequest,
) -> BrokerRegistrationResponse {
    broker.failure_detector.heard(&broker.quorum.committed(), NodeId(request.broker_id));
    let has_previous_epoch = context.version >= PREVIOUS_EPOCH_VERSION;
    let registration = BrokerRegistration { request, tells_previous_epoch: has_previous_epoch };
    match broker.quorum.submit_for_peer(registration).await.flatten() {
        Ok(broker_epoch) => BrokerRegistrationResponse { broker_epoch, ..Default::default() },
        Err(rejection) => {
            BrokerRegistrationResponse { error_code: rejection.code.code(), ..Default::default() }
        }
    }
}
