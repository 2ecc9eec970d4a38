//! The TLS settings of one listener, for inbound and outbound connections.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::ensure;
use arc_swap::ArcSwap;
use milena_client::security::{self, Purpose, SecurityError, Tls, TlsSettings};
use milena_core::config::Properties;
use milena_core::java_regex::RegexError;
use milena_core::principal::mapping::MappingRules;
use milena_sync::Mutex;
use rustls::ServerConfig;
use rustls::server::ServerSessionMemoryCache;

use super::{Certificate, CertificateInfo, ListenerSpec, LoadedCertificate};

/// Maximum number of TLS sessions that clients can resume without a new certificate check. A reload clears the cache.
const SESSIONS_MAX: usize = 10_000;

/// The TLS configuration of a listener.
#[derive(Debug, PartialEq, Eq)]
struct TlsConfig {
    tls: TlsSettings,
    /// Whether clients must or may present a certificate.
    client_auth: ClientAuth,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClientAuth {
    None,
    Requested,
    Required,
}

#[derive(Debug)]
pub(super) struct ListenerTls {
    spec: ListenerSpec,
    current: Mutex<TlsConfig>,
    acceptor: Option<ArcSwap<ServerConfig>>,
    to_others: Option<Tls>,
    to_itself: Option<Tls>,
    /// Maps a certificate subject to a user name.
    users: MappingRules,
    is_stale: AtomicBool,
    /// The metadata of the files when they were last read.
    files: Mutex<Files>,
}

/// The device, inode, modification time and size of each file, to detect changes.
type Files = Vec<Option<(u64, u64, i64, i64, u64)>>;

/// The config keys that contain file paths.
const FILES: [(&str, Purpose); 2] =
    [("ssl.keystore.location", Purpose::Keys), ("ssl.truststore.location", Purpose::Trust)];

impl ListenerTls {
    pub(super) fn load(properties: &Properties, spec: ListenerSpec) -> anyhow::Result<Self> {
        let files = Mutex::new(files(properties, &spec.name));
        let configured = TlsConfig::read(properties, &spec)?;
        let acceptor = spec.is_served.then(|| configured.acceptor()).transpose()?;
        let to_others = spec.is_outbound.then(|| Tls::new(&configured.tls)).transpose()?;
        let to_itself = spec.is_served.then(|| Tls::to_itself(&configured.tls)).transpose()?;
        let rules = properties.text_for(&spec.name, "ssl.principal.mapping.rules");
        Ok(Self {
            users: MappingRules::parse(rules.unwrap_or_default())?,
            spec,
            current: Mutex::new(configured),
            acceptor: acceptor.map(ArcSwap::from_pointee),
            to_others,
            to_itself,
            is_stale: AtomicBool::new(false),
            files,
        })
    }

    pub(super) fn acceptor(&self) -> Option<Arc<ServerConfig>> {
        self.acceptor.as_ref().map(ArcSwap::load_full)
    }

    /// Returns the user name for a certificate subject.
    pub(super) fn user(&self, subject: &str) -> Result<Option<String>, RegexError> {
        self.users.apply(subject)
    }

    pub(super) fn to_others(&self) -> Option<Tls> {
        self.to_others.clone()
    }

    pub(super) fn to_itself(&self) -> Option<Tls> {
        self.to_itself.clone()
    }

    /// Returns TLS settings for connections on behalf of a user. They never present this node's certificate.
    pub(super) fn for_users(&self) -> Result<Tls, SecurityError> {
        Tls::to_peers(&self.current.lock().tls, false)
    }

    pub(super) fn needs_certificate(&self) -> bool {
        self.current.lock().client_auth == ClientAuth::Required
    }

    pub(super) fn certificate_info(&self) -> Option<CertificateInfo<'_>> {
        let current = self.current.lock();
        let identity = current.tls.identity.as_ref()?.chain.first()?;
        Some(CertificateInfo {
            listener: &self.spec.name,
            certificate: LoadedCertificate::from_der(identity)?,
            trusted: current.tls.trusted.iter().flatten().filter_map(LoadedCertificate::from_der).collect(),
            is_stale: self.is_stale.load(Ordering::Relaxed),
        })
    }

    /// Checks that a reload from `properties` would succeed, and would not disconnect nodes that keep the current settings.
    pub(super) fn check_change(&self, properties: &Properties) -> anyhow::Result<()> {
        let next = Self::load(properties, self.spec.clone())?;
        let next = next.current.into_inner();
        let current = self.current.lock();
        // Settings that no longer work, such as an expired certificate, may be replaced completely.
        if self.spec.is_served && self.spec.is_outbound && current.tls.check_among_equals().is_ok() {
            ensure!(
                next.tls.check_trusted_by(&current.tls).is_ok()
                    && current.tls.check_trusted_by(&next.tls).is_ok(),
                "nodes with the old and the new stores would not trust each other: add the new CA to the trust stores of all \
                 nodes, then replace the keys, then remove the old CA"
            );
        }
        check_names(properties, &self.spec.name, &current.tls, &next.tls)
    }

    /// Reloads the settings if a config or a file has changed, or if the last reload failed. Returns false on failure.
    pub(super) fn reload_if_changed(&self, properties: &Properties, trigger: super::Trigger) -> bool {
        let next = files(properties, &self.spec.name);
        let mut files = self.files.lock();
        if trigger != super::Trigger::Timer || *files != next || self.is_stale.load(Ordering::Relaxed) {
            *files = next;
            self.reload(properties, trigger == super::Trigger::Start);
        }
        !self.is_stale.load(Ordering::Relaxed)
    }

    /// Applies the changed settings. On failure, keeps the current settings and sets `is_stale`, so that the next check retries.
    fn reload(&self, properties: &Properties, is_start: bool) {
        let listener = &self.spec.name;
        match self.try_reload(properties, is_start) {
            Ok(false) => {}
            Ok(true) => tracing::info!(listener, "reloaded keys and certificates for new connections"),
            Err(error) => {
                if !self.is_stale.swap(true, Ordering::Relaxed) {
                    let error = format!("{error:#}");
                    tracing::error!(
                        listener,
                        error,
                        "cannot reload keys and certificates; keeping the previous ones"
                    );
                }
                return;
            }
        }
        self.is_stale.store(false, Ordering::Relaxed);
    }

    /// Reads and applies the settings. Returns true if they have changed.
    fn try_reload(&self, properties: &Properties, is_start: bool) -> anyhow::Result<bool> {
        let next = TlsConfig::read(properties, &self.spec)?;
        let mut current = self.current.lock();
        if next == *current {
            return Ok(false);
        }
        // At the start, no client has seen the certificate of the static configuration.
        if !is_start {
            check_names(properties, &self.spec.name, &current.tls, &next.tls)?;
        }
        let acceptor = self.acceptor.as_ref().map(|_| next.acceptor()).transpose()?;
        if let Some(tls) = &self.to_others {
            tls.replace(&next.tls)?;
        }
        if let Some(tls) = &self.to_itself {
            tls.replace_to_itself(&next.tls)?;
        }
        if let Some((current, next)) = self.acceptor.as_ref().zip(acceptor) {
            current.store(Arc::new(next));
        }
        *current = next;
        Ok(true)
    }
}

impl TlsConfig {
    fn read(properties: &Properties, spec: &ListenerSpec) -> anyhow::Result<Self> {
        let name = &spec.name;
        let tls = TlsSettings::read(&|key| properties.text_for(name, key).map(str::to_owned))?;
        let key = "ssl.client.auth";
        // A SASL listener requests client certificates only if the key is set for this specific listener.
        let auth = match properties.listener_value(name, key) {
            None if spec.protocol.has_sasl() => None,
            None => properties.text_for(name, key),
            own => own,
        };
        let client_auth = match auth {
            Some("required") => ClientAuth::Required,
            Some("requested") => ClientAuth::Requested,
            _ => ClientAuth::None,
        };
        ensure!(
            !spec.is_served || tls.identity.is_some(),
            "TLS needs a certificate: set ssl.keystore.location, or ssl.keystore.key and ssl.keystore.certificate.chain"
        );
        ensure!(
            !spec.is_served || client_auth == ClientAuth::None || tls.trusted.is_some(),
            "ssl.client.auth needs a trust store, or a certificate from any public CA would authenticate a client: set \
             ssl.truststore.location. To trust the public CAs, set it to the system's file of CA certificates"
        );
        // Check that the other nodes would accept these keys. It is better to fail here than to run a node that its peers reject.
        if spec.is_served && spec.is_outbound {
            tls.check_among_equals()?;
        }
        Ok(Self { tls, client_auth })
    }

    fn acceptor(&self) -> anyhow::Result<ServerConfig> {
        let builder = ServerConfig::builder_with_provider(self.tls.provider()?)
            .with_protocol_versions(&self.tls.versions()?)?;
        let builder = match self.client_auth {
            ClientAuth::None => builder.with_no_client_auth(),
            ClientAuth::Requested => {
                builder.with_client_cert_verifier(Arc::new(self.tls.trust()?.optional()))
            }
            ClientAuth::Required => builder.with_client_cert_verifier(Arc::new(self.tls.trust()?)),
        };
        let mut config = builder.with_cert_resolver(self.tls.server_certificates()?);
        config.session_storage = ServerSessionMemoryCache::new(SESSIONS_MAX);
        Ok(config)
    }
}

fn files(properties: &Properties, listener: &str) -> Files {
    let stamp = |path: &Path| {
        let file = fs::metadata(path).ok()?;
        Some((file.dev(), file.ino(), file.mtime(), file.mtime_nsec(), file.len()))
    };
    let locations = FILES.iter().filter_map(|(key, purpose)| {
        Some(security::files(Path::new(properties.text_for(listener, key)?.trim()), *purpose))
    });
    locations.flatten().map(|path| stamp(&path)).collect()
}

/// Checks that a new certificate has the same subject and all names of the previous one, unless the configuration allows changes.
/// Otherwise, clients that accept the previous certificate would reject the new one.
fn check_names(
    properties: &Properties,
    listener: &str,
    before: &TlsSettings,
    after: &TlsSettings,
) -> anyhow::Result<()> {
    let first = |tls: &TlsSettings| Certificate::parse(tls.identity.as_ref()?.chain.first()?);
    let (Some(before), Some(after)) = (first(before), first(after)) else { return Ok(()) };
    let is_allowed = |key: &str| properties.text_for(listener, key) == Some("true");
    let (old, new) = (&before.subject, &after.subject);
    ensure!(
        old == new || is_allowed("ssl.allow.dn.changes"),
        "the certificate subject changes from {old} to {new}, and ssl.allow.dn.changes is false"
    );
    let lost: Vec<&str> =
        before.names.iter().filter(|name| !after.names.contains(name)).map(String::as_str).collect();
    ensure!(
        lost.is_empty() || is_allowed("ssl.allow.san.changes"),
        "the new certificate lacks the names {}, and ssl.allow.san.changes is false",
        lost.join(", ")
    );
    Ok(())
}
