//! An accepted connection, either plaintext or TLS.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::TcpStream;
use crate::runtime::net;

/// Time limit for sending the TLS `close_notify` alert.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(100);

/// A plaintext or TLS connection. Only plaintext supports zero-copy file transfer.
#[derive(Debug)]
pub(crate) enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl Stream {
    /// Performs the TLS handshake with a client. On failure, the alert has already been sent and the socket is returned.
    pub(crate) async fn accept(
        config: Arc<ServerConfig>,
        stream: TcpStream,
    ) -> Result<Self, (io::Error, TcpStream)> {
        let stream = TlsAcceptor::from(config).accept(stream).into_fallible().await?;
        Ok(Self::Tls(Box::new(stream)))
    }

    /// Returns the certificate that the client presented.
    pub(crate) fn certificate(&self) -> Option<&CertificateDer<'static>> {
        match self {
            Self::Plain(_) => None,
            Self::Tls(stream) => stream.get_ref().1.peer_certificates()?.first(),
        }
    }

    /// Sends the TLS `close_notify` alert, but waits only briefly for it.
    pub(crate) async fn close(&mut self) {
        if let Self::Tls(stream) = self {
            tokio::time::timeout(SHUTDOWN_TIMEOUT, stream.shutdown()).await.ok();
        }
    }

    /// Waits until the peer has closed its side, even if unread data remains.
    pub(crate) async fn peer_closed(&self) {
        match self {
            Self::Plain(stream) => net::peer_closed(stream).await,
            Self::Tls(stream) => net::peer_closed(stream.get_ref().0).await,
        }
    }

    /// Waits until data is available or the stream has ended. Cancel safe.
    pub(crate) async fn readable(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(stream) => stream.readable().await,
            Self::Tls(stream) => match stream.fill_buf().await {
                Err(error) if is_end(&error) => Ok(()),
                filled => filled.map(drop),
            },
        }
    }
}

/// Returns true if the peer closed the connection without `close_notify`. Callers treat that as a normal end of the stream, which
/// is safe because the length prefix reveals a truncated frame.
fn is_end(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::UnexpectedEof
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Self::Tls(stream) => match ready!(Pin::new(stream).poll_read(context, buffer)) {
                Err(error) if is_end(&error) => Poll::Ready(Ok(())),
                read => Poll::Ready(read),
            },
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Tls(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            Self::Tls(stream) => Pin::new(stream).poll_write_vectored(context, slices),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(context),
            Self::Tls(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}
