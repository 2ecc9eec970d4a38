//! The destination of a load: an address, with or without TLS.

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

/// A server address and an optional TLS connector.
#[derive(Clone, Copy)]
pub(crate) struct Target<'a> {
    pub(crate) address: &'a str,
    pub(crate) tls: Option<&'a TlsConnector>,
}

impl<'a> From<&'a String> for Target<'a> {
    fn from(address: &'a String) -> Self {
        Self { address, tls: None }
    }
}

impl<'a> From<&'a str> for Target<'a> {
    fn from(address: &'a str) -> Self {
        Self { address, tls: None }
    }
}

pub(super) type Reader = Box<dyn AsyncRead + Send + Unpin>;
pub(super) type Writer = Box<dyn AsyncWrite + Send + Unpin>;

impl Target<'_> {
    pub(super) fn server_name(self) -> anyhow::Result<ServerName<'static>> {
        let (host, _) = self.address.rsplit_once(':').unwrap_or((self.address, ""));
        Ok(ServerName::try_from(host.to_owned())?)
    }

    pub(super) async fn connect(self) -> anyhow::Result<(Reader, Writer)> {
        let stream = TcpStream::connect(self.address).await?;
        stream.set_nodelay(true)?;
        let Some(tls) = self.tls else {
            let (reader, writer) = stream.into_split();
            return Ok((Box::new(reader), Box::new(writer)));
        };
        let stream = tls.connect(self.server_name()?, stream).await?;
        let (reader, writer) = tokio::io::split(stream);
        Ok((Box::new(reader), Box::new(writer)))
    }
}
