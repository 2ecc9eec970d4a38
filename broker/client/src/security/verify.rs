//! Verifies the peer's certificate with the same rules as Java.
//!
//! `rustls` requires a chain to a CA, and only checks subject alternative names. Java also trusts a certificate that is itself in
//! the trust store, which is how self-signed certificates are used. Java also falls back to the common name if there is no
//! alternative DNS name. A certificate outside its validity period is never trusted.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer as _;

use super::SecurityError;

/// A certificate verifier: the trusted certificates and the hostname verification setting.
#[derive(Debug)]
pub struct Trust {
    certificates: Vec<CertificateDer<'static>>,
    servers: Arc<WebPkiServerVerifier>,
    clients: Arc<dyn ClientCertVerifier>,
    provider: Arc<CryptoProvider>,
    checks_names: bool,
    requires_client_cert: bool,
}

impl Trust {
    pub(super) fn new(
        trusted: &[CertificateDer<'static>],
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, SecurityError> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        let roots = Arc::new(roots);
        let failed = |error: &dyn std::fmt::Display| SecurityError(format!("ssl.truststore: {error}"));
        let servers = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
        let clients = WebPkiClientVerifier::builder_with_provider(roots, provider.clone()).build();
        Ok(Self {
            certificates: trusted.to_vec(),
            servers: servers.map_err(|error| failed(&error))?,
            clients: clients.map_err(|error| failed(&error))?,
            provider,
            checks_names: true,
            requires_client_cert: true,
        })
    }

    pub(super) fn checking_names(self, checks_names: bool) -> Self {
        Self { checks_names, ..self }
    }

    /// Makes client certificates optional.
    pub fn optional(self) -> Self {
        Self { requires_client_cert: false, ..self }
    }

    /// Returns whether the certificate itself is in the trust store.
    fn is_in_trust_store(&self, certificate: &CertificateDer<'_>) -> bool {
        self.certificates.iter().any(|known| known == certificate)
    }
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.is_in_trust_store(end_entity) {
            check_time(end_entity, now)?;
        } else {
            let checked =
                self.servers.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now);
            match checked {
                // These errors mean that the chain is valid and only the host name did not match. The host name is checked below,
                // with Java's rules.
                Err(Error::InvalidCertificate(
                    CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
                )) => {}
                checked => return checked,
            }
        }
        if self.checks_names && !matches_server_name(end_entity, server_name)? {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signed, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for Trust {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.clients.root_hint_subjects()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.requires_client_cert
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if self.is_in_trust_store(end_entity) {
            return check_time(end_entity, now).map(|()| ClientCertVerified::assertion());
        }
        self.clients.verify_client_cert(end_entity, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls12_signature(self, message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls13_signature(self, message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ServerCertVerifier::supported_verify_schemes(self)
    }
}

fn parsed<'a>(certificate: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Error> {
    let parsed = X509Certificate::from_der(certificate);
    parsed.map(|(_, certificate)| certificate).map_err(|_| CertificateError::BadEncoding.into())
}

fn check_time(certificate: &CertificateDer<'_>, now: UnixTime) -> Result<(), Error> {
    let certificate = parsed(certificate)?;
    let validity = certificate.validity();
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now > validity.not_after.timestamp() {
        return Err(CertificateError::Expired.into());
    }
    if now < validity.not_before.timestamp() {
        return Err(CertificateError::NotValidYet.into());
    }
    Ok(())
}

/// Returns whether the certificate is valid for `name`. Uses the common name if there is no alternative DNS name.
fn matches_server_name(certificate: &CertificateDer<'_>, name: &ServerName<'_>) -> Result<bool, Error> {
    let certificate = parsed(certificate)?;
    let extension = certificate.subject_alternative_name().map_err(|_| CertificateError::BadEncoding)?;
    let names = extension.map(|extension| extension.value.general_names.as_slice()).unwrap_or_default();
    Ok(match name {
        ServerName::IpAddress(address) => {
            let expected = std::net::IpAddr::from(*address);
            names.iter().any(|name| match name {
                GeneralName::IPAddress(bytes) => match expected {
                    std::net::IpAddr::V4(expected) => *bytes == expected.octets(),
                    std::net::IpAddr::V6(expected) => *bytes == expected.octets(),
                },
                _ => false,
            })
        }
        ServerName::DnsName(expected) => {
            let mut known = names.iter().filter_map(|name| match name {
                GeneralName::DNSName(name) => Some(*name),
                _ => None,
            });
            match known.next() {
                Some(first) => {
                    std::iter::once(first).chain(known).any(|name| matches_dns_name(name, expected.as_ref()))
                }
                None => certificate
                    .subject()
                    .iter_common_name()
                    .filter_map(|name| name.as_str().ok())
                    .any(|name| matches_dns_name(name, expected.as_ref())),
            }
        }
        _ => false,
    })
}

/// Matches a DNS name against a pattern. A wildcard matches exactly one label, the first.
fn matches_dns_name(pattern: &str, name: &str) -> bool {
    let (pattern, name) = (pattern.trim_end_matches('.'), name.trim_end_matches('.'));
    match pattern.strip_prefix("*.") {
        Some(rest) => name.split_once('.').is_some_and(|(_, parent)| parent.eq_ignore_ascii_case(rest)),
        None => pattern.eq_ignore_ascii_case(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_matches_one_label() {
        for (pattern, name, expected) in [
            ("broker.example", "BROKER.example", true),
            ("*.example", "a.example", true),
            ("*.example", "a.b.example", false),
            ("*.example", "example", false),
            ("a.example", "b.example", false),
        ] {
            assert_eq!(matches_dns_name(pattern, name), expected, "{pattern} {name}");
        }
    }
}
