//! Reads documents from files or over HTTP: keys and tokens of identity providers, schemas from registries, and pages of brokers.
//!
//! Each request uses a new connection. Redirects are not followed, so only the configured URL is read.

use std::error::Error;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::Uri;
use http::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE};
use percent_encoding::percent_decode_str;
use reqwest::redirect::Policy;
use reqwest::{Client, RequestBuilder, Response};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::{ClientConfig, RootCertStore};

use super::{Lookup, SecurityError, TlsSettings, file, tls_error};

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
#[derive(Clone, derive_more::Debug)]
#[debug("{url}")]
pub struct Endpoint {
    /// Without `credentials`.
    url: String,
    /// The `user:password` in the URL.
    credentials: Option<String>,
    address: String,
    client: Client,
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
        let tls = if port == 443 { TlsSettings::read(key)?.client()? } else { without_roots() };
        let client = Client::builder().tls_backend_preconfigured(tls).no_proxy().redirect(Policy::none());
        let client = client.timeout(REQUEST_TIMEOUT).pool_max_idle_per_host(0).build();
        let client = client.map_err(|error| SecurityError(cause(&error)))?;
        let credentials = url.authority().and_then(|it| Some(it.as_str().rsplit_once('@')?.0.to_owned()));
        let url = url.to_string();
        let url =
            credentials.as_ref().map_or_else(|| url.clone(), |it| url.replacen(&format!("{it}@"), "", 1));
        Ok(Self::Server(Endpoint { url, credentials, address, client }))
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
            Self::Server(endpoint) => endpoint.send(endpoint.client.get(&endpoint.url)).await,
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
        let mut request = self.client.get(format!("{}/{path}", self.url.trim_end_matches('/')));
        if let Some(credentials) = &self.credentials {
            let credentials = percent_decode_str(credentials).decode_utf8_lossy();
            let (user, password) = credentials.split_once(':').unwrap_or((&credentials, ""));
            request = request.basic_auth(user, Some(password));
        }
        self.send(request).await
    }

    /// Posts a form with basic authentication and returns the response body.
    pub(super) async fn post(&self, user: &str, password: &str, form: String) -> Result<Bytes, NoDocument> {
        let request = self.client.post(&self.url).basic_auth(user, Some(password));
        self.send(request.header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(form)).await
    }

    async fn send(&self, request: RequestBuilder) -> Result<Bytes, NoDocument> {
        let failed =
            |reason, may_pass| NoDocument { reason: format!("{}: {reason}", self.address), may_pass };
        let request = request.header(ACCEPT, "application/json").header(CACHE_CONTROL, "no-cache");
        let response = request.send().await.map_err(|error| failed(cause(&error), true))?;
        let (status, body) = (response.status(), read_body(response).await);
        if !status.is_success() {
            let code = body.ok().and_then(|body| oauth_error(&body)).unwrap_or_default();
            return Err(failed(format!("the server returned {status}{code}"), !status.is_client_error()));
        }
        body.map_err(|error| failed(format!("cannot read the response body: {error}"), true))
    }
}

/// Returns the TLS configuration for an http URL. By default, reqwest would fail on a machine without CA certificates.
fn without_roots() -> ClientConfig {
    let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions();
    builder
        .expect("the provider has these versions")
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth()
}

async fn read_body(mut response: Response) -> Result<Bytes, NoDocument> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(|error| NoDocument::retriable(cause(&error)))? {
        if body.len() + chunk.len() > BYTES_MAX {
            return Err(NoDocument::retriable("length limit exceeded"));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body.into())
}

/// Describes the innermost cause of `error`. The outer ones say only that a request failed.
fn cause(error: &reqwest::Error) -> String {
    if error.is_timeout() {
        return format!("no response within {} s", REQUEST_TIMEOUT.as_secs());
    }
    let mut error: &(dyn Error + 'static) = error;
    // The source of an `io::Error` skips the error that it wraps.
    while let Some(inner) = error
        .downcast_ref()
        .and_then(io::Error::get_ref)
        .map(|it| it as &(dyn Error + 'static))
        .or(error.source())
    {
        if let Some(tls) = inner.downcast_ref() {
            return tls_error::describe(tls);
        }
        error = inner;
    }
    error.to_string()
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
