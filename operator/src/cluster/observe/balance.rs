//! Reads the active controller's wish for moves and its progress, and sends changes of that wish.

use std::collections::BTreeSet;

use milena_client::{Admin, ClientError, Refused};
use milena_core::balance::messages::{BalanceRequest, BalanceResponse};
use milena_protocol::{ErrorCode, NodeId};

use super::kafka::ClusterView;

pub(crate) async fn send(admin: &Admin, request: &BalanceRequest) -> Result<BalanceResponse, ClientError> {
    let response = admin.connection().await?.send(request).await?;
    Refused::check(response.error_code, response.error_message.as_ref())?;
    Ok(response)
}

/// Returns `None` if the broker or the active controller has an image that cannot move replicas.
pub(crate) async fn describe(admin: &Admin) -> Result<Option<BalanceResponse>, ClientError> {
    match send(admin, &BalanceRequest::default()).await {
        Err(
            ClientError::Version { .. }
            | ClientError::Refused(Refused { code: ErrorCode::UnsupportedVersion, .. }),
        ) => Ok(None),
        response => response.map(Some),
    }
}

/// Adds to `view` whether the controller would refuse to drain the `leaving` brokers.
pub(crate) async fn try_drain(
    admin: &Admin,
    view: &mut ClusterView,
    leaving: &BTreeSet<NodeId>,
) -> Result<(), ClientError> {
    if let Some((balance, drain)) =
        view.drain_with(leaving).and_then(|drain| Some((view.balance.as_mut()?, drain)))
    {
        let request = BalanceRequest { drain: Some(drain), validate_only: true, ..BalanceRequest::default() };
        balance.drain_blocker = send(admin, &request).await?.drain_blocker;
    }
    Ok(())
}

impl ClusterView {
    /// Returns the drained brokers together with `leaving`, or `None` if that changes nothing.
    pub(crate) fn drain_with(&self, leaving: &BTreeSet<NodeId>) -> Option<Vec<i32>> {
        let stored = &self.balance.as_ref()?.drain;
        let drain = BTreeSet::from_iter(stored.iter().copied().chain(leaving.iter().map(|id| id.0)));
        (drain.len() > stored.len()).then(|| Vec::from_iter(drain))
    }

    /// Returns the number of partitions that have a replica on one of `brokers`.
    pub(crate) fn partitions_on(&self, brokers: &BTreeSet<NodeId>) -> usize {
        self.partitions.iter().filter(|it| it.replicas.iter().any(|id| brokers.contains(id))).count()
    }
}
