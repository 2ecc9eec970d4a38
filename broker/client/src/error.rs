//! The client's error types.

use milena_protocol::{ByteString, DecodeError, EncodeError, ErrorCode};

/// Why a request failed. After `Dial`, `Version` or `Encode`, the request was not sent. After any other error, the broker may
/// have executed the request.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ClientError {
    /// Name resolution, the TCP connect or the handshake failed.
    #[error("cannot connect to {address}: {reason}")]
    Dial {
        /// The `host:port` that the client tried to connect to.
        address: String,
        /// The error of the operating system.
        reason: String,
    },
    /// The connection closed before the response arrived.
    #[error("connection to {address} closed: {reason}")]
    Closed {
        /// The broker's `host:port`.
        address: String,
        /// Why the connection closed.
        reason: String,
    },
    /// The request timed out. The connection was closed, because responses arrive in order and the missing response would block
    /// all later ones.
    #[error("no response from {address} within {timeout_ms} ms")]
    Timeout {
        /// The broker's `host:port`.
        address: String,
        /// How long the request waited, in milliseconds.
        timeout_ms: u64,
    },
    /// The broker and this client have no version of the API in common.
    #[error("{address} supports no version of {api} that this client supports")]
    Version {
        /// The broker's `host:port`.
        address: String,
        /// The API's name.
        api: &'static str,
    },
    /// The request cannot be encoded.
    #[error("cannot send {api}: {reason}")]
    Encode {
        /// The API's name.
        api: &'static str,
        /// The limit that the request exceeds.
        reason: EncodeError,
    },
    /// The response cannot be decoded.
    #[error("malformed response: {0}")]
    Decode(#[from] DecodeError),
    /// The broker rejected the whole request.
    #[error(transparent)]
    Refused(#[from] Refused),
}

impl ClientError {
    /// Returns whether the error is retriable: the same call may succeed a moment later.
    pub fn may_pass(&self) -> bool {
        match self {
            Self::Dial { .. } | Self::Closed { .. } | Self::Timeout { .. } => true,
            Self::Refused(rejection) => rejection.code.retriable(),
            Self::Version { .. } | Self::Encode { .. } | Self::Decode(_) => false,
        }
    }
}

/// An error code from the broker, for a request or for one item in it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}{}", code.name(), message.as_ref().map(|message| format!(": {message}")).unwrap_or_default())]
pub struct Refused {
    /// The broker's code, never [`ErrorCode::None`].
    pub code: ErrorCode,
    /// The broker's explanation.
    pub message: Option<String>,
}

impl Refused {
    /// Returns `Ok` for code 0, and an error for any other code.
    pub fn check(code: i16, message: Option<&ByteString>) -> Result<(), Self> {
        match ErrorCode::from(code) {
            ErrorCode::None => Ok(()),
            code => Err(Self { code, message: message.map(ToString::to_string) }),
        }
    }
}
