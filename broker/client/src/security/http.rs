//! Reads documents from files or over HTTP: keys and tokens of identity providers, and schemas from registries.
//!
//! Each request uses a new connection. Redirects are not followed, so only the configured URL is read.

use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::header::{ACCEPT, AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE, HOST, HeaderValue};
use hyper::{Method, Request, Response, Uri};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;

use super::{Lookup, SecurityError, Tls, TlsSettings, file};
use crate::net::{TcpStream, spawn};

/// Maximum size of a document. Real documents are a few kilobytes.
const BYTES_MAX: usize = 1 << 20;
/// Timeout for a whole request, from name resolution to the end of the response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// The location of a document.
#[derive(Debug, Clone)]
pub enum Place {
    /// A local file.
    File(String),
    /// An HTTP or HTTPS server.
    Server(Endpoint),
}

/// A server URL and its TLS configuration.
#[derive(Debug, Clone)]
pub struct Endpoint {
    url: Uri,
    address: String,
    tls: Option<Tls>,
}

/// An error while reading a document.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct NoDocument {
    /// The error message.
    pub reason: String,
    /// Whether the same request may succeed a moment later.
    pub may_pass: bool,
}

impl NoDocument {
    fn retriable(reason: impl std::fmt::Display) -> Self {
        Self { reason: reason.to_string(), may_pass: true }
    }
}

impl Place {
    /// Parses `url`. For https, `key` provides the `ssl.*` settings.
    ///
    /// # Errors
    /// Fails if `url` is not an http, https or file URL, or the TLS settings are invalid.
    pub fn new(url: &str, key: Lookup<'_>) -> Result<Self, SecurityError> {
        if let Some(path) = url.strip_prefix("file:") {
            // A host name before the path is ignored, because it refers to the local machine.
            let path =
                path.strip_prefix("//").map_or(path, |path| &path[path.find('/').unwrap_or_default()..]);
            return Ok(Self::File(path.to_owned()));
        }
        let invalid_url = || SecurityError(format!("{url} is not an http, https or file URL"));
        let url: Uri = url.parse().map_err(|_| invalid_url())?;
        let port = match url.scheme_str() {
            Some("http") => 80,
            Some("https") => 443,
            _ => return Err(invalid_url()),
        };
        let host = url.host().filter(|host| !host.is_empty()).ok_or_else(invalid_url)?;
        let address = format!("{host}:{}", url.port_u16().unwrap_or(port));
        let tls = (port == 443).then(|| Tls::new(&TlsSettings::read(key)?)).transpose()?;
        Ok(Self::Server(Endpoint { url, address, tls }))
    }

    /// Reads the document.
    ///
    /// # Errors
    /// Fails if the document cannot be read or is too large.
    pub async fn read(&self) -> Result<Bytes, NoDocument> {
        match self {
            Self::File(path) => {
                let path = path.clone();
                let contents = tokio::task::spawn_blocking(move || read_file(&path));
                contents.await.unwrap_or_else(|error| Err(NoDocument::retriable(error)))
            }
            Self::Server(endpoint) => endpoint.send(Request::get("/").body(Full::default())).await,
        }
    }
}

/// Reads a document from a local file.
///
/// # Errors
/// Fails if the file cannot be read or is too large.
pub fn read_file(path: &str) -> Result<Bytes, NoDocument> {
    let read = file::read(Path::new(path), BYTES_MAX as u64);
    read.map(Bytes::from).map_err(|error| NoDocument::retriable(format!("{path}: {error}")))
}

impl Endpoint {
    /// Reads the document at `path`, relative to this URL. A `user:password` in the URL is sent as basic authentication.
    ///
    /// # Errors
    /// Fails if the document cannot be read or is too large.
    pub async fn get(&self, path: &str) -> Result<Bytes, NoDocument> {
        let url = format!("{}/{path}", self.url.to_string().trim_end_matches('/'));
        let mut request = Request::builder();
        if let Some((userinfo, _)) =
            self.url.authority().and_then(|authority| authority.as_str().rsplit_once('@'))
        {
            let userinfo: Vec<u8> = percent_encoding::percent_decode_str(userinfo).collect();
            request = request.header(AUTHORIZATION, format!("Basic {}", BASE64_STANDARD.encode(userinfo)));
        }
        let target = Self { url: url.parse().map_err(NoDocument::retriable)?, ..self.clone() };
        target.send(request.body(Full::default())).await
    }

    /// Posts a form with basic authentication and returns the response body.
    pub(super) async fn post(&self, user: &str, password: &str, form: String) -> Result<Bytes, NoDocument> {
        let credentials = BASE64_STANDARD.encode(format!("{user}:{password}"));
        let request = Request::builder()
            .method(Method::POST)
            .header(AUTHORIZATION, format!("Basic {credentials}"))
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(Full::from(form));
        self.send(request).await
    }

    async fn send(&self, request: hyper::http::Result<Request<Full<Bytes>>>) -> Result<Bytes, NoDocument> {
        let mut request = request.map_err(NoDocument::retriable)?;
        let path = self.url.path_and_query().map_or("/", |path| path.as_str());
        *request.uri_mut() = path.parse().map_err(NoDocument::retriable)?;
        let host = self.url.authority().map_or(&*self.address, |authority| authority.as_str());
        // Strip any `user:password@` prefix.
        let host = host.rsplit('@').next().unwrap_or_default();
        let headers = request.headers_mut();
        headers.insert(HOST, HeaderValue::from_str(host).map_err(NoDocument::retriable)?);
        headers.insert(ACCEPT, HeaderValue::from_static("application/json"));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        let response = timeout(REQUEST_TIMEOUT, async { read(self.exchange(request).await?).await });
        let late =
            |_| Err(NoDocument::retriable(format!("no response within {} s", REQUEST_TIMEOUT.as_secs())));
        response.await.unwrap_or_else(late).map_err(|error| {
            let reason = format!("{}: {}", self.address, error.reason);
            NoDocument { reason, ..error }
        })
    }

    async fn exchange(&self, request: Request<Full<Bytes>>) -> Result<Response<Incoming>, NoDocument> {
        let stream = TcpStream::connect(&*self.address).await.map_err(NoDocument::retriable)?;
        match &self.tls {
            None => exchange_over(stream, request).await,
            Some(tls) => {
                let stream = tls.connect(&self.address, stream).await.map_err(NoDocument::retriable)?;
                exchange_over(stream, request).await
            }
        }
    }
}

async fn exchange_over<S>(stream: S, request: Request<Full<Bytes>>) -> Result<Response<Incoming>, NoDocument>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (mut sender, connection) =
        http1::handshake(TokioIo::new(stream)).await.map_err(NoDocument::retriable)?;
    // The task ends when the response is complete. Its result is ignored, because a connection error also fails the request
    // below.
    drop(spawn(async move { drop(connection.await) }));
    sender.send_request(request).await.map_err(NoDocument::retriable)
}

async fn read(response: Response<Incoming>) -> Result<Bytes, NoDocument> {
    let status = response.status();
    let body = Limited::new(response.into_body(), BYTES_MAX).collect().await;
    if !status.is_success() {
        let reason = body.ok().and_then(|body| oauth_error(&body.to_bytes())).unwrap_or_default();
        return Err(NoDocument {
            reason: format!("the server returned {status}{reason}"),
            may_pass: !status.is_client_error(),
        });
    }
    let body =
        body.map_err(|error| NoDocument::retriable(format!("cannot read the response body: {error}")))?;
    Ok(body.to_bytes())
}

/// Extracts the OAuth error code (RFC 6749) from a response body.
fn oauth_error(body: &[u8]) -> Option<String> {
    let body: serde_json::Value = serde_json::from_slice(body).ok()?;
    let code: String = body.get("error")?.as_str()?.chars().take(100).collect();
    Some(format!(": {code:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_parse_as_files_or_servers() {
        let none = |_: &str| None;
        for (url, path) in [
            ("file:///a/b", "/a/b"),
            ("file:/a/b", "/a/b"),
            ("file://localhost/a b", "/a b"),
            ("file://", ""),
        ] {
            assert!(matches!(Place::new(url, &none), Ok(Place::File(found)) if found == path), "{url}");
        }
        for (url, address) in [
            ("http://localhost/keys", "localhost:80"),
            ("http://user@[::1]:81", "[::1]:81"),
            ("HTTP://a:1/b?c", "a:1"),
        ] {
            assert!(
                matches!(Place::new(url, &none), Ok(Place::Server(found)) if found.address == address),
                "{url}"
            );
        }
        for url in ["", "/a", "ftp://a", "http://", "http:///a", "http://a b"] {
            assert!(Place::new(url, &none).is_err(), "{url}");
        }
    }
}
