//! Restricts a connection before the client has authenticated and after its credentials have expired.

use std::time::Duration;

use bytes::Bytes;
use milena_core::config::Properties;
use milena_core::config::broker::security;
use milena_protocol::Request as _;
use milena_protocol::frames::{self, RequestFrame};
use milena_protocol::messages::{ApiVersionsRequest, SaslAuthenticateRequest, SaslHandshakeRequest};

use crate::request::Close;
use crate::request::session::{Expects, Session};

/// Time limit for authentication, measured from the end of the TLS handshake.
const LOGIN_MAX: Duration = Duration::from_secs(30);

/// The API keys that are allowed before authentication.
const OF_LOGIN: [i16; 3] = [ApiVersionsRequest::KEY, SaslHandshakeRequest::KEY, SaslAuthenticateRequest::KEY];

/// Completes with a close reason if the client has not authenticated in time.
pub(super) async fn late(session: &Session) -> String {
    tokio::time::sleep(LOGIN_MAX).await;
    if session.expects() == Expects::Requests {
        std::future::pending::<()>().await;
    }
    format!("authentication not completed within {} s", LOGIN_MAX.as_secs())
}

/// Returns the maximum frame size in the current authentication state.
pub(super) fn frame_bytes_max(session: &Session, properties: &Properties, authenticated_max: usize) -> usize {
    if session.expects() == Expects::Requests {
        return authenticated_max;
    }
    usize::try_from(properties.int(&security::SASL_SERVER_MAX_RECEIVE_SIZE)).unwrap_or_default().min(authenticated_max)
}

/// Parses a frame if the authentication state allows it. A raw SASL token is treated as the body of a SaslAuthenticate request.
pub(super) fn admit(session: &Session, frame: Bytes) -> Result<RequestFrame, Close> {
    let auth_state = session.expects();
    if auth_state == Expects::Message {
        let key = SaslAuthenticateRequest::KEY;
        return Ok(RequestFrame { key, version: 0, correlation_id: 0, client_id: None, body: frame });
    }
    let request = frames::parse_request(frame);
    let request = request.map_err(|error| match auth_state {
        Expects::Requests => Close::because(error.to_string()),
        _ => Close::because(format!("the client does not use SASL: {error}")),
    })?;
    if auth_state == Expects::Login && !OF_LOGIN.contains(&request.key) {
        let key = request.key;
        let no_sasl = || format!("the client does not use SASL: its first request has API key {key}");
        return Err(Close::because(session.complaint().unwrap_or_else(no_sasl)));
    }
    if session.is_over() && request.key != SaslHandshakeRequest::KEY && auth_state == Expects::Requests {
        return Err(Close::because("the SASL session or the certificate of the client has expired".to_owned()));
    }
    Ok(request)
}
