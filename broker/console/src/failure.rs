//! The error type of console requests.

use axum::http::StatusCode;
use milena_client::{ClientError, Refused};
use milena_protocol::ErrorCode;
use milena_protocol::records::BatchError;
use serde::Serialize;

/// An HTTP status and an error message for the console user.
#[derive(Debug, Serialize, thiserror::Error)]
#[error("{error}")]
pub(crate) struct Failure {
    #[serde(skip)]
    pub(crate) status: StatusCode,
    error: String,
}

impl Failure {
    pub(crate) fn new(status: StatusCode, error: impl Into<String>) -> Self {
        Self { status, error: error.into() }
    }

    pub(crate) fn not_found(error: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, error)
    }

    pub(crate) fn bad_request(error: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, error)
    }

    pub(crate) fn forbidden(error: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, error)
    }

    pub(crate) fn unavailable(error: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, error)
    }

    /// Prefixes the message with `context`, a sentence that describes where the failure happened.
    pub(crate) fn with_context(self, context: &str) -> Self {
        Self::new(self.status, format!("{context} {}", self.error))
    }
}

/// Returns the first rejection among the results of a change, if any.
pub(crate) fn check_results<T>(results: impl IntoIterator<Item = Result<T, Refused>>) -> Result<(), Failure> {
    Ok(results.into_iter().try_for_each(|result| result.map(drop))?)
}

impl From<Refused> for Failure {
    fn from(rejection: Refused) -> Self {
        let status = match rejection.code {
            ErrorCode::UnknownTopicOrPartition | ErrorCode::GroupIdNotFound | ErrorCode::OffsetOutOfRange => {
                StatusCode::NOT_FOUND
            }
            ErrorCode::SaslAuthenticationFailed => StatusCode::UNAUTHORIZED,
            code if code.name().ends_with("AUTHORIZATION_FAILED") => StatusCode::FORBIDDEN,
            code if code.retriable() => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::BAD_REQUEST,
        };
        Self::new(status, rejection.to_string())
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Refused(rejection) => rejection.into(),
            other => Self::new(StatusCode::BAD_GATEWAY, other.to_string()),
        }
    }
}

impl From<BatchError> for Failure {
    fn from(error: BatchError) -> Self {
        Self::new(StatusCode::BAD_GATEWAY, format!("A record batch cannot be read: {error}"))
    }
}
