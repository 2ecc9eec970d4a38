//! TLS and SASL settings for this process's listeners and for its connections to other nodes.
//!
//! Keys and certificates are read at startup. [`Security::watch_for_changes`] reloads them when a config or one of the files
//! changes. Only new connections use the reloaded values. If the new values are invalid, the previous ones stay in use and the
//! metrics report the failed reload.
//!
//! To connect to another node's listener, a node uses its local configuration for the listener of that name. Broker-only
//! processes therefore also need the configuration of the controller listener.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use arc_swap::ArcSwap;
use milena_client::security::jaas::Sections;
use milena_client::security::{Certificate, SecurityError, Tls, fingerprint};
use milena_core::config::broker::security;
use milena_core::config::{ConfigError, Properties, SecurityProtocol};
use milena_core::java_regex::RegexError;
use milena_core::principal::Principal;
use milena_sync::Mutex;
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::runtime::task;

mod access_tokens;
mod delegation;
mod listener;
mod provider;
mod sasl_config;
mod sasl_server;

pub(crate) use delegation::{KnownToken, TokenSecrets};
use listener::ListenerTls;
pub(crate) use sasl_config::SaslConfig;
pub(crate) use sasl_server::{Accounts, AuthFailure, SaslServer, Step};

/// Interval at which the files are checked. Kubernetes replaces the files of a Secret without notifying the process.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A listener whose security settings must be loaded. It can belong to this process or to other nodes.
#[derive(Debug, Clone)]
pub(crate) struct ListenerSpec {
    pub(crate) name: String,
    pub(crate) protocol: SecurityProtocol,
    /// True if this process accepts connections on the listener.
    pub(crate) is_served: bool,
    /// True if this process connects to the listener on other nodes.
    pub(crate) is_outbound: bool,
    pub(crate) is_controller: bool,
    /// True if the listener accepts both plaintext and TLS, regardless of its protocol.
    pub(crate) is_tls_optional: bool,
}

impl ListenerSpec {
    fn has_tls(&self) -> bool {
        self.protocol.has_tls() || self.is_tls_optional && self.is_served
    }
}

/// The TLS and SASL settings of one listener.
#[derive(Debug)]
struct ListenerSecurity {
    spec: ListenerSpec,
    tls: Option<ListenerTls>,
    sasl: Option<ArcSwap<SaslConfig>>,
}

/// The security settings of all listeners. Clones share the state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Security(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    listeners: BTreeMap<String, ListenerSecurity>,
    /// The sections of the JAAS file that Java's `java.security.auth.login.config` refers to.
    sections: Sections,
    /// `None` if delegation tokens are disabled.
    tokens: Option<TokenSecrets>,
    /// Held during a reload, so that older properties cannot replace newer ones.
    reloading: Mutex<()>,
}

/// The reason for a reload.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Trigger {
    Start,
    Config,
    Timer,
}

/// A listener's certificates, for the metrics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CertificateInfo<'a> {
    pub(crate) listener: &'a str,
    pub(crate) certificate: LoadedCertificate,
    /// The trusted certificates. Empty if the system's trust store is used.
    pub(crate) trusted: Vec<LoadedCertificate>,
    /// True if the files have changed but cannot be loaded.
    pub(crate) is_stale: bool,
}

/// A certificate that this process has loaded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LoadedCertificate {
    pub(crate) fingerprint: String,
    /// Seconds since the epoch.
    pub(crate) expires_at: i64,
}

impl LoadedCertificate {
    fn from_der(der: &CertificateDer<'_>) -> Option<Self> {
        Some(Self { fingerprint: fingerprint(der), expires_at: Certificate::parse(der)?.expires_at })
    }
}

/// Why a client certificate cannot be mapped to a principal.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PrincipalError {
    #[error("the certificate of the client cannot be read")]
    UnreadableCertificate,
    #[error("no rule of ssl.principal.mapping.rules matches the subject {subject}")]
    NoMatchingRule { subject: String },
    #[error("a rule of ssl.principal.mapping.rules fails for the subject {subject}: {reason}")]
    FailedRule { subject: String, reason: RegexError },
}

impl Security {
    /// Loads the keys, certificates and SASL settings of every listener that uses TLS or SASL.
    pub(crate) fn load(
        properties: &Properties,
        specs: Vec<ListenerSpec>,
        sections: Sections,
    ) -> anyhow::Result<Self> {
        let (mut listeners, mut errors) = (BTreeMap::new(), Vec::new());
        let is_open =
            |specs: &ListenerSpec| specs.protocol == SecurityProtocol::Plaintext && !specs.has_tls();
        for specs in specs.into_iter().filter(|specs| !is_open(specs)) {
            let name = specs.name.clone();
            match ListenerSecurity::load(properties, specs, &sections) {
                Ok(settings) => drop(listeners.insert(name, settings)),
                Err(error) => errors.push(format!("listener {name}: {error:#}")),
            }
        }
        ConfigError::check_all(&errors)?;
        let key = properties.text(&security::DELEGATION_TOKEN_SECRET_KEY).filter(|key| !key.is_empty());
        Ok(Self(Arc::new(Inner {
            listeners,
            sections,
            tokens: key.map(TokenSecrets::new),
            reloading: Mutex::default(),
        })))
    }

    fn tls(&self, listener: &str) -> Option<&ListenerTls> {
        self.0.listeners.get(listener)?.tls.as_ref()
    }

    /// Returns the signer for delegation tokens, or `None` if no secret key is configured.
    pub(crate) fn tokens(&self) -> Option<&TokenSecrets> {
        self.0.tokens.as_ref()
    }

    /// Returns true if `listener` uses TLS or SASL.
    pub(crate) fn is_secured(&self, listener: &str) -> bool {
        self.0.listeners.contains_key(listener)
    }

    /// Returns true if `listener` requires a client certificate.
    pub(crate) fn needs_certificate(&self, listener: &str) -> bool {
        self.tls(listener).is_some_and(ListenerTls::needs_certificate)
    }

    /// Returns the current TLS settings for connections to `listener` that are made on behalf of a user.
    pub(crate) fn for_users(&self, listener: &str) -> Result<Option<Tls>, SecurityError> {
        self.outbound_tls(listener).map(ListenerTls::for_users).transpose()
    }

    /// Returns the SASL settings of `listener`, or `None` if it does not use SASL.
    pub(crate) fn sasl(&self, listener: &str) -> Option<Arc<SaslConfig>> {
        self.0.listeners.get(listener)?.sasl.as_ref().map(ArcSwap::load_full)
    }

    /// Returns the TLS server configuration of `listener`, or `None` for plaintext.
    pub(crate) fn acceptor(&self, listener: &str) -> Option<Arc<ServerConfig>> {
        self.tls(listener)?.acceptor()
    }

    /// Returns true if `listener` accepts plaintext in addition to TLS.
    pub(crate) fn accepts_plaintext(&self, listener: &str) -> bool {
        self.0.listeners.get(listener).is_some_and(|settings| settings.spec.is_tls_optional)
    }

    /// Returns the TLS settings for connections to `listener`, if its protocol uses TLS.
    fn outbound_tls(&self, listener: &str) -> Option<&ListenerTls> {
        let settings = self.0.listeners.get(listener)?;
        settings.tls.as_ref().filter(|_| settings.spec.protocol.has_tls())
    }

    /// Returns the client settings for connections to `listener` on other nodes.
    pub(crate) fn to(&self, listener: &str) -> milena_client::Security {
        let login = self.sasl(listener).and_then(|sasl| sasl.to_others());
        milena_client::Security { tls: self.outbound_tls(listener).and_then(ListenerTls::to_others), login }
    }

    /// Returns the client settings for connections to this process's own `listener`, valid for any of its addresses.
    pub(crate) fn to_itself(&self, listener: &str) -> milena_client::Security {
        let login = self.sasl(listener).and_then(|sasl| sasl.to_others());
        milena_client::Security { tls: self.outbound_tls(listener).and_then(ListenerTls::to_itself), login }
    }

    /// Maps a client certificate to a principal, and also returns the certificate's expiry time. Returns `None` if there is no
    /// certificate.
    pub(crate) fn user(
        &self,
        listener: &str,
        certificate: Option<&CertificateDer<'_>>,
    ) -> Result<Option<(Principal, Option<Instant>)>, PrincipalError> {
        let presented = certificate.and_then(|der| Some((self.tls(listener)?, der)));
        let Some((listener, der)) = presented else { return Ok(None) };
        let certificate = Certificate::parse(der).ok_or(PrincipalError::UnreadableCertificate)?;
        let subject = &certificate.subject;
        let name = listener
            .user(subject)
            .map_err(|reason| PrincipalError::FailedRule { subject: subject.clone(), reason })?
            .ok_or_else(|| PrincipalError::NoMatchingRule { subject: subject.clone() })?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let end = Duration::from_secs(certificate.expires_at.max(0).unsigned_abs());
        Ok(Some((Principal::user(name), Instant::now().checked_add(end.saturating_sub(now)))))
    }

    /// Returns the certificates that this process presents.
    pub(crate) fn certificates(&self) -> impl Iterator<Item = CertificateInfo<'_>> {
        self.0.listeners.values().filter_map(|listener| listener.tls.as_ref()?.certificate_info())
    }

    /// Checks that `listener` could reload its settings from `properties`. Reads files, and changes nothing.
    pub(crate) fn check_change(&self, listener: &str, properties: &Properties) -> anyhow::Result<()> {
        let Some(settings) = self.0.listeners.get(listener) else { return Ok(()) };
        if let Some(tls) = &settings.tls {
            tls.check_change(properties)?;
        }
        if let Some(sasl) = &settings.sasl {
            SaslConfig::read(properties, &settings.spec, &self.0.sections, Some(&sasl.load_full()))?;
        }
        Ok(())
    }

    /// Applies the dynamic configs at the start. Returns the listeners that cannot load them.
    pub(crate) async fn apply(
        &self,
        properties: watch::Receiver<Arc<Properties>>,
    ) -> anyhow::Result<Vec<String>> {
        if self.0.listeners.is_empty() {
            return Ok(Vec::new());
        }
        let security = self.clone();
        Ok(task::spawn_blocking(move || security.reload_if_changed(&properties, Trigger::Start)).await?)
    }

    /// Reloads the settings whenever the configuration or the files change. Runs until the process exits.
    pub(crate) async fn watch_for_changes(self, mut properties: watch::Receiver<Arc<Properties>>) {
        if self.0.listeners.is_empty() {
            return;
        }
        // The listeners were loaded without the dynamic configs.
        properties.mark_changed();
        loop {
            for sasl in self.0.listeners.values().filter_map(|listener| listener.sasl.as_ref()) {
                sasl.load().refresh_keys_if_due();
            }
            // The sender lives as long as the process.
            let is_changed = tokio::time::timeout(CHECK_INTERVAL, properties.changed()).await.is_ok();
            let (security, properties) = (self.clone(), properties.clone());
            let trigger = if is_changed { Trigger::Config } else { Trigger::Timer };
            let reload = move || security.reload_if_changed(&properties, trigger);
            task::spawn_blocking(reload).await.ok();
        }
    }

    /// Returns the listeners that have kept their previous settings after an error.
    fn reload_if_changed(
        &self,
        properties: &watch::Receiver<Arc<Properties>>,
        trigger: Trigger,
    ) -> Vec<String> {
        let _reloading = self.0.reloading.lock();
        let (properties, mut stale) = (properties.borrow().clone(), Vec::new());
        for settings in self.0.listeners.values() {
            if settings.tls.as_ref().is_some_and(|tls| !tls.reload_if_changed(&properties, trigger)) {
                stale.push(settings.spec.name.clone());
            }
            let Some(sasl) = settings.sasl.as_ref().filter(|_| trigger != Trigger::Timer) else { continue };
            let previous = sasl.load();
            match SaslConfig::read(&properties, &settings.spec, &self.0.sections, Some(&previous)) {
                Ok(next) => sasl.store(Arc::new(next)),
                Err(error) => {
                    let (listener, error) = (&settings.spec.name, format!("{error:#}"));
                    tracing::error!(
                        listener,
                        error,
                        "cannot reload SASL settings; keeping the previous ones"
                    );
                    stale.push(listener.clone());
                }
            }
        }
        stale
    }
}

impl ListenerSecurity {
    fn load(properties: &Properties, spec: ListenerSpec, sections: &Sections) -> anyhow::Result<Self> {
        let (has_tls, has_login) = (spec.has_tls(), spec.protocol.has_sasl());
        let tls = has_tls.then(|| ListenerTls::load(properties, spec.clone())).transpose()?;
        let sasl = has_login.then(|| SaslConfig::read(properties, &spec, sections, None)).transpose()?;
        Ok(Self { spec, tls, sasl: sasl.map(ArcSwap::from_pointee) })
    }
}
