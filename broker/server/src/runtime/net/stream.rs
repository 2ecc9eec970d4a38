//! An accepted connection, in plain text or TLS.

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

/// Time for a client to take the farewell.
const FAREWELL_MAX: Duration = Duration::from_millis(100);

/// Both kinds of connections. Only plain text can send files without a copy.
#[derive(Debug)]
pub(crate) enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl Stream {
    /// Shakes hands with a client that speaks TLS. A failure has been said to the client, and yields its socket.
    pub(crate) async fn accept(
        config: Arc<ServerConfig>,
        stream: TcpStream,
    ) -> Result<Self, (io::Error, TcpStream)> {
        let stream = TlsAcceptor::from(config).accept(stream).into_fallible().await?;
        Ok(Self::Tls(Box::new(stream)))
    }

    /// The certificate that the client has shown.
    pub(crate) fn certificate(&self) -> Option<&CertificateDer<'static>> {
        match self {
            Self::Plain(_) => None,
            Self::Tls(stream) => stream.get_ref().1.peer_certificates()?.first(),
        }
    }

    /// Says the farewell of TLS, as far as the client takes it at once.
    pub(crate) async fn close(&mut self) {
        if let Self::Tls(stream) = self {
            tokio::time::timeout(FAREWELL_MAX, stream.shutdown()).await.ok();
        }
    }

    /// Resolves once the peer has closed its side, whatever is left to read.
    pub(crate) async fn left(&self) {
        match self {
            Self::Plain(stream) => net::left(stream).await,
            Self::Tls(stream) => net::left(stream.get_ref().0).await,
        }
    }

    /// Resolves once there is something to read, or the end. Cancel safe.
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

/// Peers may go without the farewell of TLS: frames say where they end.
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
