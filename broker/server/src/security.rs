//! How the listeners of this process are secured, and the ways to other nodes.
//!
//! Keys and certificates are read at the start; [`Security::follow`] reads them again when a key of the configuration or
//! one of the files changes. Connections that stand keep what they have; new ones follow. What cannot be used leaves the
//! former in place, and the metrics show it.
//!
//! A node dials others at a listener by what that listener is configured with here, so brokers without a controller need
//! the keys of the controllers' listener too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context as _;
use arc_swap::ArcSwap;
use milena_client::security::jaas::Sections;
use milena_client::security::{Certificate, SecurityError, Tls, fingerprint};
use milena_core::config::broker::security;
use milena_core::config::{Properties, SecurityProtocol};
use milena_core::principal::Principal;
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
pub(crate) use sasl_config::Logins;
pub(crate) use sasl_server::{Accounts, Exchange, Failed, Step};

/// Time between two looks at the files. Kubernetes replaces those of a Secret without a word.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// A listener to secure, of this process or of others.
#[derive(Debug, Clone)]
pub(crate) struct Wanted {
    pub(crate) name: String,
    pub(crate) protocol: SecurityProtocol,
    /// Whether this process accepts there.
    pub(crate) is_served: bool,
    /// Whether this process dials others there.
    pub(crate) is_dialled: bool,
    pub(crate) is_of_controllers: bool,
    /// Whether clients may speak plain text where the listener has TLS, and TLS where it has none.
    pub(crate) takes_both: bool,
}

impl Wanted {
    fn has_tls(&self) -> bool {
        self.protocol.has_tls() || self.takes_both && self.is_served
    }
}

/// What secures one listener.
#[derive(Debug)]
struct Secured {
    wanted: Wanted,
    tls: Option<ListenerTls>,
    logins: Option<ArcSwap<Logins>>,
}

/// What secures each listener; clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Security(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    listeners: BTreeMap<String, Secured>,
    /// Those of the file that Java's `java.security.auth.login.config` names.
    sections: Sections,
    /// Absent where there are no delegation tokens.
    tokens: Option<TokenSecrets>,
}

/// What the metrics show of a listener's certificates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Shown<'a> {
    pub(crate) listener: &'a str,
    pub(crate) certificate: Known,
    /// Those that are trusted; none where the system's are.
    pub(crate) trusted: Vec<Known>,
    /// The files have changed and cannot be used.
    pub(crate) is_stale: bool,
}

/// A certificate that this process has loaded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Known {
    pub(crate) fingerprint: String,
    /// Seconds since the epoch.
    pub(crate) expires_at: i64,
}

impl Known {
    fn of(der: &CertificateDer<'_>) -> Option<Self> {
        Some(Self { fingerprint: fingerprint(der), expires_at: Certificate::parse(der)?.expires_at })
    }
}

impl Security {
    /// Reads keys, certificates and logins of every listener that is not open.
    pub(crate) fn load(
        properties: &Properties,
        wanted: Vec<Wanted>,
        sections: Sections,
    ) -> anyhow::Result<Self> {
        let mut listeners = BTreeMap::new();
        let is_open = |wanted: &Wanted| wanted.protocol == SecurityProtocol::Plaintext && !wanted.has_tls();
        for wanted in wanted.into_iter().filter(|wanted| !is_open(wanted)) {
            let name = wanted.name.clone();
            let secured = Secured::load(properties, wanted, &sections);
            listeners.insert(name.clone(), secured.with_context(|| format!("listener {name}"))?);
        }
        let key = properties.text(&security::DELEGATION_TOKEN_SECRET_KEY).filter(|key| !key.is_empty());
        Ok(Self(Arc::new(Inner { listeners, sections, tokens: key.map(TokenSecrets::new) })))
    }

    fn tls(&self, listener: &str) -> Option<&ListenerTls> {
        self.0.listeners.get(listener)?.tls.as_ref()
    }

    /// Signs delegation tokens; `None` where the configuration has no key for them.
    pub(crate) fn tokens(&self) -> Option<&TokenSecrets> {
        self.0.tokens.as_ref()
    }

    /// Whether clients have something to show at `listener`.
    pub(crate) fn is_guarded(&self, listener: &str) -> bool {
        self.0.listeners.contains_key(listener)
    }

    /// Whether clients must show a certificate at `listener`.
    pub(crate) fn needs_certificate(&self, listener: &str) -> bool {
        self.tls(listener).is_some_and(ListenerTls::needs_certificate)
    }

    /// TLS toward `listener` for connections that act for a user, with the certificates of this moment.
    pub(crate) fn for_users(&self, listener: &str) -> Result<Option<Tls>, SecurityError> {
        self.dialled(listener).map(ListenerTls::for_users).transpose()
    }

    /// By what clients log in at `listener`; `None` where nobody asks them to.
    pub(crate) fn logins(&self, listener: &str) -> Option<Arc<Logins>> {
        self.0.listeners.get(listener)?.logins.as_ref().map(ArcSwap::load_full)
    }

    /// What a connection to `listener` is accepted with; `None` for plain text.
    pub(crate) fn acceptor(&self, listener: &str) -> Option<Arc<ServerConfig>> {
        self.tls(listener)?.acceptor()
    }

    /// Whether `listener` serves clients in plain text beside those that speak TLS.
    pub(crate) fn takes_plain_text(&self, listener: &str) -> bool {
        self.0.listeners.get(listener).is_some_and(|secured| secured.wanted.takes_both)
    }

    /// TLS toward `listener`, where nodes speak it.
    fn dialled(&self, listener: &str) -> Option<&ListenerTls> {
        let secured = self.0.listeners.get(listener)?;
        secured.tls.as_ref().filter(|_| secured.wanted.protocol.has_tls())
    }

    /// How other nodes are dialled at `listener`.
    pub(crate) fn to(&self, listener: &str) -> milena_client::Security {
        let login = self.logins(listener).and_then(|logins| logins.to_others());
        milena_client::Security { tls: self.dialled(listener).and_then(ListenerTls::to_others), login }
    }

    /// How this process dials itself at `listener`, by whatever address.
    pub(crate) fn to_itself(&self, listener: &str) -> milena_client::Security {
        let login = self.logins(listener).and_then(|logins| logins.to_others());
        milena_client::Security { tls: self.dialled(listener).and_then(ListenerTls::to_itself), login }
    }

    /// The user whom a certificate names at `listener`, and when it expires; `None` where none is asked for.
    pub(crate) fn user(
        &self,
        listener: &str,
        certificate: Option<&CertificateDer<'_>>,
    ) -> Result<Option<(Principal, Option<Instant>)>, String> {
        let shown = certificate.and_then(|der| Some((self.tls(listener)?, der)));
        let Some((listener, der)) = shown else { return Ok(None) };
        let certificate = Certificate::parse(der).ok_or("the certificate of the client cannot be read")?;
        let subject = &certificate.subject;
        let name = listener
            .user(subject)
            .ok_or_else(|| format!("no rule of ssl.principal.mapping.rules matches the subject {subject}"))?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let end = Duration::from_secs(u64::try_from(certificate.expires_at).unwrap_or_default());
        Ok(Some((Principal::user(name), Instant::now().checked_add(end.saturating_sub(now)))))
    }

    /// The certificates that this process shows.
    pub(crate) fn shown(&self) -> impl Iterator<Item = Shown<'_>> {
        self.0.listeners.values().filter_map(|listener| listener.tls.as_ref()?.shown())
    }

    /// Takes over what changes, until the process ends.
    pub(crate) async fn follow(self, mut properties: watch::Receiver<Arc<Properties>>) {
        if self.0.listeners.is_empty() {
            return;
        }
        loop {
            for logins in self.0.listeners.values().filter_map(|listener| listener.logins.as_ref()) {
                logins.load().tend();
            }
            // The sender lives as long as the process.
            let is_changed = tokio::time::timeout(LOOK_INTERVAL, properties.changed()).await.is_ok();
            let (security, properties) = (self.clone(), properties.borrow_and_update().clone());
            let look = move || security.look(&properties, is_changed);
            task::spawn_blocking(look).await.ok();
        }
    }

    fn look(&self, properties: &Properties, is_changed: bool) {
        for secured in self.0.listeners.values() {
            if let Some(tls) = &secured.tls {
                tls.look(properties, is_changed);
            }
            let Some(logins) = secured.logins.as_ref().filter(|_| is_changed) else { continue };
            let former = logins.load();
            match Logins::read(properties, &secured.wanted, &self.0.sections, Some(&former)) {
                Ok(next) => logins.store(Arc::new(next)),
                Err(error) => {
                    let (listener, error) = (&secured.wanted.name, format!("{error:#}"));
                    tracing::error!(listener, error, "keeping the former logins");
                }
            }
        }
    }
}

impl Secured {
    fn load(properties: &Properties, wanted: Wanted, sections: &Sections) -> anyhow::Result<Self> {
        let (has_tls, has_login) = (wanted.has_tls(), wanted.protocol.has_login());
        let tls = has_tls.then(|| ListenerTls::load(properties, wanted.clone())).transpose()?;
        let logins = has_login.then(|| Logins::read(properties, &wanted, sections, None)).transpose()?;
        Ok(Self { wanted, tls, logins: logins.map(ArcSwap::from_pointee) })
    }
}
