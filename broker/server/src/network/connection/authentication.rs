//! Restricts a connection before the client has authenticated and after its credentials have expired or were revoked.

use std::time::Duration;

use bytes::Bytes;
use milena_core::clamp;
use milena_core::config::Properties;
use milena_core::config::broker::security;
use milena_protocol::Request as _;
use milena_protocol::frames::RequestFrame;
use milena_protocol::messages::{ApiVersionsRequest, SaslAuthenticateRequest, SaslHandshakeRequest};

use crate::broker::Broker;
use crate::config::Listener;
use crate::request::session::{AuthState, Session};
use crate::request::{Close, Origin};

/// Time limit for authentication, measured from the end of the TLS handshake.
const AUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(30);

/// Time between two checks of a session's credential. The connections of a deleted user must close within ten seconds.
const CREDENTIAL_CHECK_INTERVAL: Duration = Duration::from_secs(4);

/// The API keys that are allowed before authentication.
const PRE_AUTH_API_KEYS: [i16; 3] =
    [ApiVersionsRequest::KEY, SaslHandshakeRequest::KEY, SaslAuthenticateRequest::KEY];

/// Completes with a close reason if the client has not authenticated in time.
pub(super) async fn timed_out(session: &Session) -> String {
    tokio::time::sleep(AUTHENTICATION_TIMEOUT).await;
    if session.auth_state() == AuthState::Ready {
        std::future::pending::<()>().await;
    }
    format!("authentication not completed within {} s", AUTHENTICATION_TIMEOUT.as_secs())
}

/// Completes with a close reason if the client's SASL credential was deleted or replaced, even while the connection is idle or
/// a request waits.
pub(super) async fn revoked(broker: &Broker, listener: &Listener, session: &Session) -> &'static str {
    loop {
        // The box keeps the task of a connection without SASL small.
        Box::pin(tokio::time::sleep(CREDENTIAL_CHECK_INTERVAL)).await;
        let sasl = broker.config.security.sasl(&listener.name);
        if let Some(reason) =
            sasl.and_then(|sasl| session.check_credential(&sasl, &broker.security_image(listener)))
        {
            return reason;
        }
    }
}

/// Returns the maximum frame size in the current authentication state.
pub(super) fn frame_bytes_max(session: &Session, properties: &Properties, authenticated_max: usize) -> usize {
    if session.auth_state() == AuthState::Ready {
        return authenticated_max;
    }
    clamp::count(properties.int(&security::SASL_SERVER_MAX_RECEIVE_SIZE)).min(authenticated_max)
}

/// Parses a frame if the authentication state allows it. A raw SASL token is treated as the body of a SaslAuthenticate request.
pub(super) fn admit(broker: &Broker, origin: &Origin, frame: Bytes) -> Result<RequestFrame, Close> {
    let session = &origin.session;
    let auth_state = session.auth_state();
    if auth_state == AuthState::AwaitingRawToken {
        let key = SaslAuthenticateRequest::KEY;
        return Ok(RequestFrame { key, version: 0, correlation_id: 0, client_id: None, body: frame });
    }
    let request = super::read::parse_request(&frame);
    let request = request.map_err(|error| match auth_state {
        AuthState::Ready => Close::with_reason(error.to_string()),
        _ => Close::with_reason(format!("the client does not use SASL: {error}")),
    })?;
    if auth_state == AuthState::Authenticating && !PRE_AUTH_API_KEYS.contains(&request.key) {
        let key = request.key;
        let no_sasl = || format!("the client does not use SASL: its first request has API key {key}");
        return Err(Close::with_reason(session.pending_rejection().unwrap_or_else(no_sasl)));
    }
    let is_expired = session.is_expired(|| broker.security_image(&origin.listener));
    if is_expired && request.key != SaslHandshakeRequest::KEY && auth_state == AuthState::Ready {
        return Err(Close::with_reason(
            "the SASL session or the certificate of the client has expired".to_owned(),
        ));
    }
    Ok(request)
}
