//! Explains why a connection could not be opened.
//!
//! A listener closes the connection of a client with another security protocol and sends no error. The step at which it does so
//! shows the likely cause.

use std::io::{self, ErrorKind};

use milena_protocol::ErrorCode;

use crate::ClientError;

/// The likely cause if a client without a login is disconnected at its first request after ApiVersions.
pub(super) const MISSING_LOGIN: &str =
    "the listener may require a login (security protocol SASL_SSL or SASL_PLAINTEXT)";

/// Explains a failed name lookup or TCP connect.
pub(super) fn of_connect(error: &io::Error) -> String {
    let text = error.to_string();
    // The standard library has no error kind for a failed lookup.
    match text.strip_prefix("failed to lookup address information: ") {
        Some(detail) => format!("the host name cannot be resolved ({detail})"),
        None if error.kind() == ErrorKind::ConnectionRefused => {
            format!("{text}; no broker listens at this address")
        }
        None => text,
    }
}

/// Explains a failed TLS handshake.
pub(super) fn of_handshake(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => {
            "the connection closed during the TLS handshake; the listener may not use TLS (security protocol PLAINTEXT or \
             SASL_PLAINTEXT)".to_owned()
        }
        _ => error.to_string(),
    }
}

/// Explains a failed ApiVersions request. In TLS 1.3, a client learns only at this step that its certificate was rejected.
pub(super) fn of_negotiation(error: ClientError, has_tls: bool) -> ClientError {
    let ClientError::Closed { address, reason } = error else { return error };
    let cause = if has_tls {
        "the listener may require a client certificate that it trusts (ssl.keystore.location)"
    } else {
        "the listener may require TLS (security protocol SSL or SASL_SSL), or it is not a Kafka listener"
    };
    ClientError::Dial { address, reason: format!("the connection closed ({reason}); {cause}") }
}

/// Explains a failed SASL exchange.
pub(super) fn of_login(mut error: ClientError) -> ClientError {
    if let ClientError::Refused(rejection) = &mut error
        && rejection.code == ErrorCode::IllegalSaslState
    {
        rejection.message =
            Some("the listener does not expect a login (security protocol SSL or PLAINTEXT)".to_owned());
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_lookup_is_explained() {
        let error = io::Error::other("failed to lookup address information: Name or service not known");
        assert_eq!(of_connect(&error), "the host name cannot be resolved (Name or service not known)");
    }
}
