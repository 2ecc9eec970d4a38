//! Selects the entry of a key store to present in a handshake.
//!
//! Java prefers EC keys, then EdDSA, then RSA, and otherwise follows the order of a hash map of the aliases. A client takes the
//! first entry from a CA that the server names. The choice decides the principal, so Milena uses the same order.
//!
//! Source: `SunX509KeyManagerImpl` and `SignatureScheme` of OpenJDK.

use std::sync::Arc;

use rustls::client::ResolvesClientCert;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{SignatureAlgorithm, SignatureScheme, SupportedCipherSuite};

use super::{Identity, SecurityError, asn1, certificate, pss, signature};

#[derive(Debug)]
pub(super) struct KeySelector {
    /// In order of preference.
    pub(super) keys: Vec<Arc<CertifiedKey>>,
    /// The enabled cipher suites. A TLS 1.2 suite works with only one type of server key.
    pub(super) suites: Vec<SupportedCipherSuite>,
}

/// Loads a private key, and checks that it belongs to its certificate.
pub(super) fn load(identity: &Identity) -> Result<Arc<CertifiedKey>, SecurityError> {
    let failed = |reason: &str| SecurityError(reason.to_owned());
    let leaf = identity.chain.first().and_then(|der| certificate::decode(der));
    let leaf = leaf.ok_or_else(|| failed("the certificate of the private key is not valid X.509"))?;
    signature::check_key(&leaf)?;
    let key = match signature::key_algorithm(&leaf) {
        Some(id) if id.starts_with(pss::OID) => pss::load(&identity.key, id),
        _ => any_supported_type(&identity.key).ok(),
    };
    let key = key.ok_or_else(|| {
        failed("the private key is damaged, or has another type or size than the key of the certificate")
    })?;
    if key.public_key().is_some_and(|public| key_bits(&public) != key_bits(leaf.public_key().raw)) {
        return Err(SecurityError(format!(
            "the private key does not belong to the certificate {:?}, which is the first of the chain",
            certificate::distinguished_name(leaf.subject())
        )));
    }
    Ok(Arc::new(CertifiedKey::new(identity.chain.clone(), key)))
}

/// Returns a public key without its algorithm identifier.
fn key_bits(info: &[u8]) -> Option<&[u8]> {
    Some(asn1::sequence(info)?.get(1)?.data)
}

/// Returns the position of a key type in the order of preference.
pub(super) fn type_order(key: &CertifiedKey) -> u8 {
    match key.key.algorithm() {
        SignatureAlgorithm::ECDSA => 0,
        SignatureAlgorithm::ED25519 => 1,
        _ if pss::is_pss(&*key.key) => 3,
        _ => 2,
    }
}

/// Returns the bucket of `alias` in a Java `HashMap` with `count` entries.
pub(super) fn alias_order(alias: &str, count: usize) -> usize {
    let hash = alias.encode_utf16().fold(0_u32, |hash, unit| hash.wrapping_mul(31).wrapping_add(unit.into()));
    let buckets = (count * 4).div_ceil(3).next_power_of_two().max(16);
    (hash ^ (hash >> 16)) as usize % buckets
}

impl ResolvesServerCert for KeySelector {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let is_usable = |entry: &CertifiedKey| {
            let mut suites =
                self.suites.iter().filter(|suite| hello.cipher_suites().contains(&suite.suite()));
            entry.key.choose_scheme(hello.signature_schemes()).is_some()
                && suites.any(|suite| suite.usable_for_signature_algorithm(entry.key.algorithm()))
        };
        self.keys.iter().min_by_key(|entry| !is_usable(entry)).cloned()
    }
}

impl ResolvesClientCert for KeySelector {
    /// If the server names the CA of no entry, Java sends no certificate. This sends one, so that the error names the cause.
    fn resolve(&self, issuers: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let has_issuer = |entry: &CertifiedKey| {
            let mut chain = entry.cert.iter().filter_map(|der| certificate::decode(der));
            chain.any(|link| issuers.contains(&link.issuer().as_raw()))
        };
        self.keys
            .iter()
            .min_by_key(|entry| (entry.key.choose_scheme(schemes).is_none(), !has_issuer(entry)))
            .cloned()
    }

    fn has_certs(&self) -> bool {
        !self.keys.is_empty()
    }
}
