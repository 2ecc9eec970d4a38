//! Connection setup before the first frame: the TLS handshake on listeners with TLS.
//!
//! Nothing is sent to a plaintext client. Such a client would read a TLS alert as the length of a huge response, and Java clients
//! fail when they allocate that much memory. A client whose certificate is rejected gets a TLS alert. That client may already
//! have sent its first request. The broker reads and discards these bytes, because closing a socket with unread bytes would
//! discard the alert.

use std::time::Duration;

use milena_client::security::explain_tls_error;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::{CloseReason, close_reason};
use crate::broker::Broker;
use crate::config::Listener;
use crate::request::session::Session;
use crate::runtime::net::{self, Stream, TcpStream};
use crate::security::{PrincipalError, Security};

/// Time limit for the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for a client to read the alert after a failed handshake.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// The first byte of a TLS handshake.
const HANDSHAKE: u8 = 0x16;

/// Performs the TLS handshake if the listener needs one. Returns the stream and the client's session.
pub(super) async fn open(
    broker: &Broker,
    listener: &Listener,
    stream: TcpStream,
) -> Result<(Stream, Session), CloseReason> {
    let security = &broker.config.security;
    let Some(acceptor) = security.acceptor(&listener.name) else {
        let session = session(security, &listener.name, None).map_err(|error| Some(error.to_string()))?;
        return Ok((Stream::Plain(stream), session));
    };
    let opened = timeout(HANDSHAKE_TIMEOUT, async {
        match net::first_byte(&stream).await.map_err(close_reason)? {
            Some(HANDSHAKE) => {}
            Some(_) if security.accepts_plaintext(&listener.name) => return Ok(Stream::Plain(stream)),
            // The peer closed the connection without sending data, as a health probe does.
            None => return Err(None),
            Some(_) => {
                return Err(Some("the client uses plaintext, but this listener requires TLS".to_owned()));
            }
        }
        match Stream::accept(acceptor, stream).await {
            Ok(stream) => Ok(stream),
            Err((error, stream)) => {
                drain_and_close(stream).await;
                Err(Some(format!("TLS handshake failed: {}", explain_tls_error(error))))
            }
        }
    });
    let late = |_| Some(format!("no TLS handshake within {} s", HANDSHAKE_TIMEOUT.as_secs()));
    let opened = match opened.await.map_err(late) {
        Ok(opened) => opened,
        Err(late) => Err(late),
    };
    let count_failure = |end: CloseReason| {
        if end.is_some() {
            broker.metrics.connections.for_listener(&listener.name).unauthenticated();
        }
        end
    };
    let stream = opened.map_err(count_failure)?;
    let session = session(security, &listener.name, stream.certificate());
    session.map(|session| (stream, session)).map_err(|error| count_failure(Some(error.to_string())))
}

/// Creates the initial session from the listener's settings and the client certificate.
fn session(
    security: &Security,
    listener: &str,
    certificate: Option<&CertificateDer<'_>>,
) -> Result<Session, PrincipalError> {
    if security.sasl(listener).is_some() {
        return Ok(Session::requiring_sasl());
    }
    let user = security.user(listener, certificate)?;
    Ok(user.map_or_else(Session::anonymous, |(principal, end)| Session::for_principal(principal, end)))
}

/// Shuts down the write side and drains the read side, so that the client has time to read the alert.
async fn drain_and_close(mut stream: TcpStream) {
    let rest = async {
        stream.shutdown().await.ok();
        let mut unread = [0; 1024];
        while matches!(stream.read(&mut unread).await, Ok(1..)) {}
    };
    timeout(DRAIN_TIMEOUT, rest).await.ok();
}
