//! The error type that all reconcilers share.

use milena_client::ClientError;
use thiserror::Error;

use crate::finalizer::FinalizerError;
use crate::report::ReportError;

/// An error that aborted a reconcile. Its reason is the metric's label.
#[derive(Debug, Error)]
pub(crate) enum ReconcileError {
    #[error("the cluster cannot be reached: {0}")]
    ClusterUnreachable(#[from] ClientError),
    #[error("cannot read the objects of the cluster: {0}")]
    List(#[from] Box<kube::Error>),
    #[error("the KafkaCluster has no valid UID")]
    InvalidUid,
    #[error(transparent)]
    Finalizer(#[from] FinalizerError),
    #[error(transparent)]
    Report(#[from] ReportError),
}

impl ReconcileError {
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::ClusterUnreachable(_) => "ClusterUnreachable",
            Self::List(_) | Self::InvalidUid => "ListFailed",
            Self::Finalizer(_) => "FinalizerFailed",
            Self::Report(_) => "ReportFailed",
        }
    }
}
