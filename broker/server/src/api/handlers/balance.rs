//! Balance (key 20006, version 0): changes the wish for moves, and describes the balance. Apache Kafka does not have this API.
//!
//! - A change is stored completely or not at all. The response describes the state after it.
//! - INVALID_REPLICA_ASSIGNMENT for a new drain that is impossible. A stored one would keep new replicas off its brokers.
//! - UNSUPPORTED_VERSION if the active controller is Apache Kafka's or Milena 0.3.0's.

use std::sync::Arc;

use milena_core::balance::INTERNAL_FACTORS;
use milena_core::balance::messages::{BalanceRequest, BalanceResponse};
use milena_core::balance::wish::Wish;
use milena_core::controller::Rejection;
use milena_protocol::{ErrorCode, NodeId};

use crate::api::forward::forward;
use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: BalanceRequest,
) -> BalanceResponse {
    execute(broker, context, request).await.unwrap_or_else(|rejection| BalanceResponse {
        error_code: rejection.code.code(),
        error_message: Some(rejection.text()),
        ..BalanceResponse::default()
    })
}

async fn execute(
    broker: &Broker,
    context: &RequestContext,
    request: BalanceRequest,
) -> Result<BalanceResponse, Rejection> {
    if broker.balance.is_unsupported() && !broker.quorum.leader().borrow().is_local {
        let message =
            "The active controller cannot move replicas: it is Apache Kafka, or Milena 0.3.0 or earlier.";
        return Err(Rejection::new(ErrorCode::UnsupportedVersion, message));
    }
    if let Some(response) = forward(broker, context, &request).await {
        return Ok(response);
    }
    if request.alters() {
        check(broker, &request).await?;
        broker.quorum.submit(request.clone()).await??;
    }
    broker.balance.describe(request).await
}

async fn check(broker: &Broker, request: &BalanceRequest) -> Result<(), Rejection> {
    let drained = Wish::read(&broker.quorum.committed()).drain;
    let drains = request.drain.iter().flatten().any(|id| !drained.contains(&NodeId(*id)));
    if !drains && !request.factors.iter().any(|it| INTERNAL_FACTORS.iter().any(|(name, _)| it.topic == *name))
    {
        return Ok(());
    }
    let trial = broker.balance.describe(BalanceRequest { validate_only: true, ..request.clone() }).await?;
    let blocker = trial.drain_blocker.filter(|_| drains).map(|it| format!("The drain is impossible: {it}."));
    blocker.map_or(Ok(()), |message| Err(Rejection::new(ErrorCode::InvalidReplicaAssignment, message)))
}
