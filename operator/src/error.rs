//! The error type that the reconcilers of users and mirrors share.

use milena_client::ClientError;
use thiserror::Error;

use crate::finalizer::FinalizerError;
use crate::report::ReportError;

/// An error that aborted a reconcile. The variant's name is the metric's label.
#[derive(Debug, Error)]
pub(crate) enum ResourceError {
    #[error("the cluster cannot be reached: {0}")]
    ClusterUnreachable(#[from] ClientError),
    #[error(transparent)]
    Finalizer(#[from] FinalizerError),
    #[error(transparent)]
    Report(#[from] ReportError),
}

impl ResourceError {
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::ClusterUnreachable(_) => "ClusterUnreachable",
            Self::Finalizer(_) => "FinalizerFailed",
            Self::Report(_) => "ReportFailed",
        }
    }
}
