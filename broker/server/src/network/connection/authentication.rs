//! What a connection may do before its client has logged in, and once what the client has shown expires.

use std::time::Duration;

use bytes::Bytes;
use milena_core::config::Properties;
use milena_core::config::broker::security;
use milena_protocol::Request as _;
use milena_protocol::frames::{self, RequestFrame};
use milena_protocol::messages::{ApiVersionsRequest, SaslAuthenticateRequest, SaslHandshakeRequest};

use crate::request::Close;
use crate::request::session::{Expects, Session};

/// Time for a login, from the end of the TLS handshake on.
const LOGIN_MAX: Duration = Duration::from_secs(30);

/// The requests of a login.
const OF_LOGIN: [i16; 3] = [ApiVersionsRequest::KEY, SaslHandshakeRequest::KEY, SaslAuthenticateRequest::KEY];

/// Resolves with the reason when the client has taken too long to log in.
pub(super) async fn late(session: &Session) -> String {
    tokio::time::sleep(LOGIN_MAX).await;
    if session.expects() == Expects::Requests {
        std::future::pending::<()>().await;
    }
    format!("no login within {} s", LOGIN_MAX.as_secs())
}

/// The largest frame that is read now.
pub(super) fn frame_bytes_max(session: &Session, properties: &Properties, usual: usize) -> usize {
    if session.expects() == Expects::Requests {
        return usual;
    }
    usize::try_from(properties.int(&security::SASL_SERVER_MAX_RECEIVE_SIZE)).unwrap_or_default().min(usual)
}

/// Reads a frame, if it may come now. One without a header is the body of a SaslAuthenticate.
pub(super) fn admit(session: &Session, frame: Bytes) -> Result<RequestFrame, Close> {
    let expects = session.expects();
    if expects == Expects::Message {
        let key = SaslAuthenticateRequest::KEY;
        return Ok(RequestFrame { key, version: 0, correlation_id: 0, client_id: None, body: frame });
    }
    let request = frames::parse_request(frame);
    let request = request.map_err(|error| match expects {
        Expects::Requests => Close::because(error.to_string()),
        _ => Close::because(format!("the client does not use SASL: {error}")),
    })?;
    if expects == Expects::Login && !OF_LOGIN.contains(&request.key) {
        let key = request.key;
        let unaware = || format!("the client does not use SASL: it sent a request of key {key} first");
        return Err(Close::because(session.complaint().unwrap_or_else(unaware)));
    }
    if session.is_over() && request.key != SaslHandshakeRequest::KEY && expects == Expects::Requests {
        return Err(Close::because("the login or the certificate of the client has expired".to_owned()));
    }
    Ok(request)
}
