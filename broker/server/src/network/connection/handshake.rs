//! What comes before the first frame of a connection: on listeners with TLS, the handshake.
//!
//! Nothing is sent to a client that speaks plain text. It would read an alert of TLS as the length of a huge answer, for which
//! Java clients reserve memory and fail. A client whose certificate is refused learns it from an alert; by then it may have
//! sent its first request, and a close with unread bytes would take the alert away from it.

use std::time::Duration;

use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::{End, ordinary};
use crate::broker::Broker;
use crate::config::Listener;
use crate::request::session::Session;
use crate::runtime::net::{self, Stream, TcpStream};
use crate::security::Security;

/// Time for the handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(30);
/// Time for a client to read why its handshake failed.
const FAREWELL_MAX: Duration = Duration::from_secs(1);
/// The first byte of a client that speaks TLS.
const HANDSHAKE: u8 = 0x16;

/// The stream to serve, and what its client has shown.
pub(super) async fn open(
    broker: &Broker,
    listener: &Listener,
    stream: TcpStream,
) -> Result<(Stream, Session), End> {
    let security = &broker.config.security;
    let Some(acceptor) = security.acceptor(&listener.name) else {
        let session = session(security, &listener.name, None).map_err(Some)?;
        return Ok((Stream::Plain(stream), session));
    };
    let opened = timeout(HANDSHAKE_MAX, async {
        match net::first_byte(&stream).await.map_err(ordinary)? {
            Some(HANDSHAKE) => {}
            Some(_) if security.takes_plain_text(&listener.name) => return Ok(Stream::Plain(stream)),
            // A probe that connects and leaves.
            None => return Err(None),
            Some(_) => {
                return Err(Some("the client speaks plain text, and this listener speaks TLS".to_owned()));
            }
        }
        match Stream::accept(acceptor, stream).await {
            Ok(stream) => Ok(stream),
            Err((error, stream)) => {
                say_farewell(stream).await;
                Err(Some(format!("TLS handshake failed: {error}")))
            }
        }
    });
    let late = |_| Some(format!("no TLS handshake within {} s", HANDSHAKE_MAX.as_secs()));
    let opened = match opened.await.map_err(late) {
        Ok(opened) => opened,
        Err(late) => Err(late),
    };
    let refused = |end: End| {
        if end.is_some() {
            broker.metrics.connections.of(&listener.name).unauthenticated();
        }
        end
    };
    let stream = opened.map_err(refused)?;
    let session = session(security, &listener.name, stream.certificate());
    session.map(|session| (stream, session)).map_err(|reason| refused(Some(reason)))
}

/// What the client has shown so far.
fn session(
    security: &Security,
    listener: &str,
    certificate: Option<&CertificateDer<'_>>,
) -> Result<Session, String> {
    if security.logins(listener).is_some() {
        return Ok(Session::to_log_in());
    }
    let user = security.user(listener, certificate)?;
    Ok(user.map_or_else(Session::anonymous, |(principal, end)| Session::of(principal, end)))
}

/// Ends the stream, and leaves the client time to read what was sent.
async fn say_farewell(mut stream: TcpStream) {
    let rest = async {
        stream.shutdown().await.ok();
        let mut unread = [0; 1024];
        while matches!(stream.read(&mut unread).await, Ok(1..)) {}
    };
    timeout(FAREWELL_MAX, rest).await.ok();
}
