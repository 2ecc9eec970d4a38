//! Connection security: TLS and SASL authentication.
//!
//! [`TlsSettings`] reads Apache Kafka's `ssl.*` keys, which are the same for clients and listeners. The settings of a [`Tls`] can
//! be replaced while it is in use. Existing connections keep their old settings.

use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use milena_sync::RwLock;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

mod access_tokens;
mod asn1;
pub mod bearer;
mod certificate;
mod file;
pub mod http;
pub mod jaas;
mod jks;
pub mod jwt;
mod key_selector;
mod login;
mod p12;
mod pbe;
mod pem;
mod pss;
pub mod scram;
mod settings;
mod signature;
mod stores;
mod tls_error;
mod verify;

pub use certificate::Certificate;
pub use login::{Login, Mechanism};
pub use settings::{Lookup, TlsSettings};
pub use stores::{Identity, Purpose, files};
pub use tls_error::explain_tls_error;
pub use verify::Trust;

/// Invalid keys, certificates or SASL settings. The message names the config key and the problem.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SecurityError(pub String);

/// Compares two secrets in constant time.
pub fn is_same_secret(left: &str, right: &str) -> bool {
    aws_lc_rs::constant_time::verify_slices_are_equal(left.as_bytes(), right.as_bytes()).is_ok()
}

/// Returns the fingerprint of a DER certificate: its SHA-256 hash in hexadecimal.
pub fn fingerprint(certificate: &[u8]) -> String {
    hex::encode(digest(&SHA256, certificate))
}

/// The TLS and SASL settings of connections. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Security {
    /// `None` for plaintext.
    pub tls: Option<Tls>,
    /// `None` if SASL is not used.
    pub login: Option<Login>,
}

impl Security {
    /// Reads a client's `security.protocol`, and the `ssl.*` and `sasl.*` keys that this protocol needs.
    pub fn read(key: Lookup<'_>) -> Result<Self, SecurityError> {
        let protocol = key("security.protocol").unwrap_or_else(|| "PLAINTEXT".to_owned());
        let (has_tls, has_sasl) = match protocol.trim().to_uppercase().as_str() {
            "PLAINTEXT" => (false, false),
            "SSL" => (true, false),
            "SASL_PLAINTEXT" => (false, true),
            "SASL_SSL" => (true, true),
            _ => {
                return Err(SecurityError(format!(
                    "security.protocol: {protocol} is not a security protocol"
                )));
            }
        };
        Ok(Self {
            tls: has_tls.then(|| Tls::new(&TlsSettings::read(key)?)).transpose()?,
            login: has_sasl.then(|| Login::read(key)).transpose()?,
        })
    }
}

/// The TLS configuration of outgoing connections. Clones share it.
#[derive(Clone, derive_more::Debug)]
#[debug("Tls")]
pub struct Tls(Arc<RwLock<Arc<ClientConfig>>>);

impl Tls {
    /// Builds the TLS configuration from `settings`.
    ///
    /// # Errors
    /// Fails if the key does not match its certificate, or no cipher suite is enabled.
    pub fn new(settings: &TlsSettings) -> Result<Self, SecurityError> {
        Ok(Self(Arc::new(RwLock::new(Arc::new(settings.client()?)))))
    }

    /// Builds a configuration for connections from this process to its own listeners. It trusts only the process's own
    /// certificate, and does not verify the host name.
    ///
    /// # Errors
    /// As [`Tls::new`].
    pub fn to_itself(settings: &TlsSettings) -> Result<Self, SecurityError> {
        Ok(Self(Arc::new(RwLock::new(Arc::new(settings.client_for_self()?)))))
    }

    /// Builds a configuration for connections to nodes that may have the same certificate as this node. It trusts this node's
    /// certificate in addition to the trust store. It presents the certificate only if `shows_certificate` is true.
    ///
    /// # Errors
    /// As [`Tls::new`].
    pub fn to_peers(settings: &TlsSettings, shows_certificate: bool) -> Result<Self, SecurityError> {
        Ok(Self(Arc::new(RwLock::new(Arc::new(settings.client_for_peers(shows_certificate)?)))))
    }

    /// Like [`Tls::replace`], for a configuration from [`Tls::to_itself`].
    ///
    /// # Errors
    /// As [`Tls::new`]. After an error the old configuration stays in use.
    pub fn replace_to_itself(&self, settings: &TlsSettings) -> Result<(), SecurityError> {
        self.put(settings.client_for_self()?);
        Ok(())
    }

    /// Applies `settings` to all new connections.
    ///
    /// # Errors
    /// As [`Tls::new`]. After an error the old configuration stays in use.
    pub fn replace(&self, settings: &TlsSettings) -> Result<(), SecurityError> {
        self.put(settings.client()?);
        Ok(())
    }

    fn put(&self, config: ClientConfig) {
        *self.0.write() = Arc::new(config);
    }

    /// Performs the TLS handshake with the server at `address` (`host:port`).
    pub(crate) async fn connect<S>(&self, address: &str, stream: S) -> std::io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let config = self.0.read().clone();
        TlsConnector::from(config).connect(server_name(address), stream).await.map_err(explain_tls_error)
    }
}

/// Returns the TLS server name of `address`. An invalid host is replaced by a placeholder name, so the handshake fails if
/// hostname verification is enabled.
fn server_name(address: &str) -> ServerName<'static> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let unnamed = || ServerName::try_from("host.invalid").expect("a valid DNS name");
    ServerName::try_from(host.to_owned()).unwrap_or_else(|_| unnamed())
}
