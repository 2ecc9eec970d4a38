//! Reads Apache Kafka's `ssl.*` config keys, and loads the private keys and certificates that they refer to.
//!
//! Source: `DefaultSslEngineFactory` and `SslConfigs` of Apache Kafka 4.3.

use std::sync::Arc;

use rustls::client::danger::ServerCertVerifier as _;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ResolvesServerCert;
use rustls::{ClientConfig, SupportedProtocolVersion, version};

use super::jaas::SystemProperties;
use super::key_selector::{self, KeySelector};
use super::stores::{self, Purpose, Source, StoreError};
use super::{Identity, SecurityError, Trust, pss, signature, tls_error};

/// Looks up the value of a config key. Returns `None` if it is not set.
pub type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The TLS settings of a client or listener.
#[derive(Debug, PartialEq, Eq)]
pub struct TlsSettings {
    /// The certificate to present, with its private key.
    pub identity: Option<Identity>,
    /// The trusted certificates. `None` uses the system's CAs.
    pub trusted: Option<Vec<CertificateDer<'static>>>,
    /// Whether hostname verification is enabled.
    pub checks_names: bool,
    /// Names of the enabled TLS versions and cipher suites. An empty list enables all.
    protocols: Vec<String>,
    suites: Vec<String>,
    /// The other entries of the key store, for peers that do not accept `identity`.
    alternatives: Vec<Identity>,
    /// The config key and the file of the key store, for error messages.
    key_store: String,
    /// Why the trust store has no certificates. This is an error only where a peer must be verified.
    trust_error: Option<String>,
}

impl TlsSettings {
    /// Reads the config keys and the files that they refer to.
    ///
    /// # Errors
    /// Fails if a value, file or password is invalid. The error names the config key.
    pub fn read(key: Lookup<'_>) -> Result<Self, SecurityError> {
        let list = |name: &str| -> Vec<String> {
            let text = key(name).unwrap_or_default();
            text.split(',').map(str::trim).filter(|entry| !entry.is_empty()).map(str::to_owned).collect()
        };
        let checked = key("ssl.endpoint.identification.algorithm");
        let (keys, trust) = match (load_keys(key), load_trust(key)) {
            (Err(first), Err(second)) => return Err(SecurityError(format!("{first}; {second}"))),
            (keys, trust) => (keys?, trust?),
        };
        let (key_store, identities) = keys;
        let mut identities = identities.into_iter();
        let settings = Self {
            identity: identities.next(),
            alternatives: identities.collect(),
            key_store,
            trusted: trust.certificates,
            trust_error: trust.error,
            checks_names: checked.is_none_or(|algorithm| !algorithm.trim().is_empty()),
            protocols: list("ssl.enabled.protocols"),
            suites: list("ssl.cipher.suites"),
        };
        settings.provider()?;
        settings.versions()?;
        Ok(settings)
    }

    /// Returns the enabled TLS versions.
    ///
    /// # Errors
    /// Fails if only obsolete versions are configured.
    pub fn versions(&self) -> Result<Vec<&'static SupportedProtocolVersion>, SecurityError> {
        let known = [("TLSv1.2", &version::TLS12), ("TLSv1.3", &version::TLS13)];
        let is_named = |name: &str| self.protocols.iter().any(|named| named.eq_ignore_ascii_case(name));
        let is_open = self.protocols.is_empty();
        let chosen: Vec<_> = known.iter().filter(|(name, _)| is_open || is_named(name)).collect();
        if chosen.is_empty() {
            let named = self.protocols.join(",");
            return Err(SecurityError(format!(
                "ssl.enabled.protocols={named} names neither TLSv1.2 nor TLSv1.3; older versions are not safe"
            )));
        }
        Ok(chosen.into_iter().map(|(_, version)| *version).collect())
    }

    /// Returns the crypto provider, restricted to the configured cipher suites.
    ///
    /// # Errors
    /// Fails if none of the configured suites is supported.
    pub fn provider(&self) -> Result<Arc<CryptoProvider>, SecurityError> {
        let mut provider = aws_lc_rs::default_provider();
        if !self.suites.is_empty() {
            let name = |suite: &rustls::SupportedCipherSuite| {
                format!("{:?}", suite.suite()).replacen("TLS13_", "TLS_", 1)
            };
            provider.cipher_suites.retain(|suite| self.suites.contains(&name(suite)));
            if provider.cipher_suites.is_empty() {
                let known: Vec<_> = aws_lc_rs::ALL_CIPHER_SUITES.iter().map(name).collect();
                return Err(SecurityError(format!(
                    "ssl.cipher.suites={} names none of the supported cipher suites: {}",
                    self.suites.join(","),
                    known.join(", ")
                )));
            }
        }
        Ok(Arc::new(provider))
    }

    /// Returns the verifier for the peer's certificate.
    ///
    /// # Errors
    /// Fails if the trust store has no readable certificates, or if none is configured and the system has no CA certificates.
    pub fn trust(&self) -> Result<Trust, SecurityError> {
        let trusted = match &self.trusted {
            Some(trusted) => trusted.clone(),
            None => rustls_native_certs::load_native_certs().certs,
        };
        if trusted.is_empty() {
            let unset = "ssl.truststore.location is not set, and the system has no CA certificates";
            return Err(SecurityError(self.trust_error.as_deref().unwrap_or(unset).to_owned()));
        }
        Trust::new(&trusted)
    }

    /// Returns the certificates and keys that a listener presents.
    ///
    /// # Errors
    /// Fails if a key is not supported, or does not belong to its certificate.
    pub fn server_certificates(&self) -> Result<Arc<dyn ResolvesServerCert>, SecurityError> {
        Ok(Arc::new(self.key_selector()?))
    }

    /// Checks that nodes with these settings would trust each other.
    ///
    /// # Errors
    /// Fails if the configured trust store does not trust the configured certificate.
    pub fn check_among_equals(&self) -> Result<(), SecurityError> {
        self.check_trusted_by(self)
    }

    /// Checks that a node with the settings `peer` trusts this node's certificate.
    ///
    /// # Errors
    /// Fails if that node would reject the certificate.
    pub fn check_trusted_by(&self, peer: &Self) -> Result<(), SecurityError> {
        let chain = self.identity.as_ref().and_then(|identity| identity.chain.split_first());
        let Some((own, intermediates)) = chain else { return Ok(()) };
        let trust = peer.trust()?.checking_names(false);
        let checked =
            trust.verify_server_cert(own, intermediates, &super::server_name(""), &[], UnixTime::now());
        let untrusted = |error: rustls::Error| {
            let cause = tls_error::describe(&error);
            config_error(
                &self.key_store,
                &format!("other nodes would not trust this node's certificate: {cause}"),
            )
        };
        checked.map(drop).map_err(untrusted)
    }

    pub(super) fn client(&self) -> Result<ClientConfig, SecurityError> {
        self.client_with(self.trust()?.checking_names(self.checks_names), true)
    }

    pub(super) fn client_for_self(&self) -> Result<ClientConfig, SecurityError> {
        self.client_with(Trust::new(&self.own_certificates())?.checking_names(false), true)
    }

    pub(super) fn client_for_peers(&self, shows_certificate: bool) -> Result<ClientConfig, SecurityError> {
        let mut trusted =
            self.trusted.clone().unwrap_or_else(|| rustls_native_certs::load_native_certs().certs);
        trusted.extend(self.own_certificates());
        self.client_with(Trust::new(&trusted)?.checking_names(self.checks_names), shows_certificate)
    }

    fn identities(&self) -> impl Iterator<Item = &Identity> {
        self.identity.iter().flat_map(|first| std::iter::once(first).chain(&self.alternatives))
    }

    fn own_certificates(&self) -> Vec<CertificateDer<'static>> {
        self.identities().filter_map(|identity| identity.chain.first().cloned()).collect()
    }

    fn key_selector(&self) -> Result<KeySelector, SecurityError> {
        let keys: Result<Vec<_>, SecurityError> = self.identities().map(key_selector::load).collect();
        let (versions, mut suites) = (self.versions()?, self.provider()?.cipher_suites.clone());
        suites.retain(|suite| versions.contains(&suite.version()));
        let keys = keys.map_err(|error| config_error(&self.key_store, &error.0))?;
        // RSA-PSS keys are last in the order of preference.
        let has_only_pss = keys.first().is_some_and(|first| pss::is_pss(&*first.key));
        if has_only_pss && suites.iter().all(|suite| suite.tls13().is_none()) {
            let advice = signature::NEW_KEY_ADVICE;
            return invalid(
                &self.key_store,
                &format!("an RSA-PSS key needs TLS 1.3: enable it, or {advice}"),
            );
        }
        Ok(KeySelector { keys, suites })
    }

    fn client_with(&self, trust: Trust, shows_certificate: bool) -> Result<ClientConfig, SecurityError> {
        let failed = |error: rustls::Error| SecurityError(format!("TLS: {error}"));
        let builder = ClientConfig::builder_with_provider(self.provider()?)
            .with_protocol_versions(&self.versions()?)
            .map_err(failed)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(trust));
        if !shows_certificate {
            return Ok(builder.with_no_client_auth());
        }
        Ok(builder.with_client_cert_resolver(Arc::new(self.key_selector()?)))
    }
}

/// The config keys of a store, and its name in error messages.
struct StoreKeys {
    location: &'static str,
    kind: &'static str,
    password: &'static str,
    label: &'static str,
    purpose: Purpose,
}

const KEY_STORE: StoreKeys = StoreKeys {
    location: "ssl.keystore.location",
    kind: "ssl.keystore.type",
    password: "ssl.keystore.password",
    label: "key store",
    purpose: Purpose::Keys,
};
const TRUST_STORE: StoreKeys = StoreKeys {
    location: "ssl.truststore.location",
    kind: "ssl.truststore.type",
    password: "ssl.truststore.password",
    label: "trust store",
    purpose: Purpose::Trust,
};

/// Returns the name of the key store for error messages, and its entries.
fn load_keys(key: Lookup<'_>) -> Result<(String, Vec<Identity>), SecurityError> {
    let Some(source) = key_store(key)? else { return Ok(("ssl.keystore".to_owned(), Vec::new())) };
    let identities = source.identities().map_err(|error| config_error(&source.name, &error.to_string()))?;
    Ok((source.name, identities))
}

#[derive(Default)]
struct LoadedTrust {
    certificates: Option<Vec<CertificateDer<'static>>>,
    error: Option<String>,
}

fn load_trust(key: Lookup<'_>) -> Result<LoadedTrust, SecurityError> {
    let Some(source) = trust_store(key)? else { return Ok(LoadedTrust::default()) };
    let named = |error: StoreError| config_error(&source.name, &error.to_string());
    match source.trusted() {
        Ok(certificates) => Ok(LoadedTrust { certificates: Some(certificates), error: None }),
        // Java reads such a store as empty, so a listener that requests no certificates works.
        Err(error @ (StoreError::NoCertificate | StoreError::NoPassword))
            if !stores::is_pem(&source.bytes) =>
        {
            Ok(LoadedTrust { certificates: Some(Vec::new()), error: Some(named(error).0) })
        }
        Err(error) => Err(named(error)),
    }
}

fn key_store(key: Lookup<'_>) -> Result<Option<Source>, SecurityError> {
    let own = |name: &str| key(name).filter(|value| !value.trim().is_empty());
    let key_password = own("ssl.key.password");
    match (own("ssl.keystore.key"), own("ssl.keystore.certificate.chain")) {
        (None, None) => read_store_file(&KEY_STORE, key, key_password),
        (Some(_), None) => {
            let reason = "SSL private key is specified, but certificate chain is not specified";
            invalid("ssl.keystore.certificate.chain", reason)
        }
        (None, Some(_)) => {
            let reason = "SSL certificate chain is specified, but private key is not specified";
            invalid("ssl.keystore.key", reason)
        }
        (Some(private), Some(chain)) => {
            check_inline(&KEY_STORE, key)?;
            let bytes = format!("{private}\n{chain}").into_bytes();
            Ok(Some(Source { name: "ssl.keystore.key".to_owned(), bytes, password: None, key_password }))
        }
    }
}

fn trust_store(key: Lookup<'_>) -> Result<Option<Source>, SecurityError> {
    let name = "ssl.truststore.certificates";
    let Some(text) = key(name).filter(|value| !value.trim().is_empty()) else {
        return read_store_file(&TRUST_STORE, key, None)?.map_or_else(default_trust_store, |it| Ok(Some(it)));
    };
    check_inline(&TRUST_STORE, key)?;
    Ok(Some(Source { name: name.to_owned(), bytes: text.into_bytes(), password: None, key_password: None }))
}

/// Reads the store that replaces the system's CAs, if `KAFKA_OPTS` names one.
fn default_trust_store() -> Result<Option<Source>, SecurityError> {
    let properties = SystemProperties::from_environment();
    let rename = |text: &str| text.replacen(TRUST_STORE.location, "KAFKA_OPTS: javax.net.ssl.trustStore", 1);
    let source = read_store_file(&TRUST_STORE, &|key| properties.trust_store_config(key), None);
    let source = source.map_err(|error| SecurityError(rename(&error.0)))?;
    Ok(source.map(|source| Source { name: rename(&source.name), ..source }))
}

/// Checks a store whose contents are given directly in a config value. Such a store is PEM, so it must have no location and no
/// password.
fn check_inline(keys: &StoreKeys, key: Lookup<'_>) -> Result<(), SecurityError> {
    if key(keys.location).is_some() {
        return invalid(keys.location, "both a location and the contents of the store are specified");
    }
    if key(keys.password).is_some() {
        return invalid(keys.password, "a PEM store must not have a store password");
    }
    Ok(())
}

fn read_store_file(
    keys: &StoreKeys,
    key: Lookup<'_>,
    key_password: Option<String>,
) -> Result<Option<Source>, SecurityError> {
    let (location, password) = (key(keys.location), key(keys.password));
    let Some(path) = location.filter(|path| !path.trim().is_empty()) else {
        let reason = format!("SSL {} is not specified, but its password is specified", keys.label);
        return if password.is_some() { invalid(keys.location, &reason) } else { Ok(None) };
    };
    let is_pem = key(keys.kind).is_some_and(|kind| kind.trim().eq_ignore_ascii_case("PEM"));
    if is_pem && password.is_some() {
        return invalid(keys.password, "a PEM store must not have a store password");
    }
    let bytes = stores::read_files(path.trim(), keys.purpose)
        .map_err(|error| config_error(keys.location, &format!("{path}: {error}")))?;
    if password.is_none() && keys.purpose == Purpose::Keys && !stores::is_pem(&bytes) {
        return invalid(keys.password, "SSL key store is specified, but key store password is not specified");
    }
    Ok(Some(Source { name: format!("{}: {path}", keys.location), bytes, password, key_password }))
}

fn invalid<T>(key: &str, reason: &str) -> Result<T, SecurityError> {
    Err(config_error(key, reason))
}

fn config_error(key: &str, reason: &str) -> SecurityError {
    SecurityError(format!("{key}: {reason}"))
}

#[cfg(test)]
mod tests;
