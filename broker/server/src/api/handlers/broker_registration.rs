//! BrokerRegistration (key 62, versions 0-4, controller listener): a broker process joins the cluster, fenced.
//!
//! - Answers with the epoch of the registration once it is committed. A process that asks again keeps its epoch.
//! - INCONSISTENT_CLUSTER_ID, DUPLICATE_BROKER_REGISTRATION, INVALID_REGISTRATION and UNSUPPORTED_VERSION are decided by
//!   `core::controller`; NOT_CONTROLLER where this process is not the active controller.
//! - Version 1 on: brokers of ZooKeeper clusters, which are refused; 2: ids of log directories (KIP-858); 3: the epoch
//!   that the former process had, which tells whether it ended in order (KIP-966); 4: features whose lowest level is 0.

use std::sync::Arc;

use milena_core::controller::BrokerRegistration;
use milena_protocol::messages::broker_registration::{BrokerRegistrationRequest, BrokerRegistrationResponse};

use crate::broker::Broker;
use crate::request::RequestContext;

/// The first version that tells the epoch of the former process.
const PREVIOUS_EPOCH_VERSION: i16 = 3;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: BrokerRegistrationRequest,
) -> BrokerRegistrationResponse {
    let tells_previous_epoch = context.version >= PREVIOUS_EPOCH_VERSION;
    let registration = BrokerRegistration { request, tells_previous_epoch };
    match broker.quorum.submit_for_peer(registration).await.flatten() {
        Ok(broker_epoch) => BrokerRegistrationResponse { broker_epoch, ..Default::default() },
        Err(refusal) => BrokerRegistrationResponse { error_code: refusal.code.code(), ..Default::default() },
    }
}
