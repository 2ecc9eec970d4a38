//! Verifies the peer's certificate with the same rules as Java.
//!
//! The verifier of `rustls` implements the rules of the public web, which reject many certificates of private CAs, such as
//! those of X.509 version 1. So this module validates the path itself, with the signature algorithms of `rustls`.
//!
//! A certificate that is itself in the trust store needs no path, which is how self-signed certificates are used. Unlike in
//! Java, it must still be within its validity period and have no unknown critical extension.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use x509_parser::certificate::X509Certificate;

use self::path::Issuer;
use self::rules::Role;
use super::certificate::decode;
use super::{SecurityError, signature};

mod constraints;
mod host;
mod path;
mod rules;

/// A certificate verifier: the trusted certificates and the hostname verification setting.
#[derive(Debug)]
pub struct Trust {
    certificates: Vec<Issuer<'static>>,
    /// A server sends these names, so that a client can select its certificate.
    subjects: Vec<DistinguishedName>,
    checks_names: bool,
    requires_client_cert: bool,
}

impl Trust {
    pub(super) fn new(trusted: &[CertificateDer<'static>]) -> Result<Self, SecurityError> {
        let certificates: Vec<_> = trusted.iter().cloned().filter_map(Issuer::new).collect();
        if certificates.is_empty() {
            return Err(SecurityError("ssl.truststore: no certificate is valid X.509".to_owned()));
        }
        let parsed = trusted.iter().filter_map(|der| decode(der));
        let subjects = parsed.map(|ca| DistinguishedName::from(ca.subject().as_raw().to_vec())).collect();
        Ok(Self { certificates, subjects, checks_names: true, requires_client_cert: true })
    }

    pub(super) fn checking_names(self, checks_names: bool) -> Self {
        Self { checks_names, ..self }
    }

    /// Makes client certificates optional.
    pub fn optional(self) -> Self {
        Self { requires_client_cert: false, ..self }
    }
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let leaf = parsed(end_entity)?;
        path::check(&leaf, intermediates, &self.certificates, Role::Server, now)?;
        if self.checks_names {
            host::check(&leaf, server_name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        signature::check_tls12(message, &parsed(certificate)?, signed)?;
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        signature::check_tls13(message, &parsed(certificate)?, signed)?;
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        signature::schemes()
    }
}

impl ClientCertVerifier for Trust {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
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
        path::check(&parsed(end_entity)?, intermediates, &self.certificates, Role::Client, now)?;
        Ok(ClientCertVerified::assertion())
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

fn parsed(der: &[u8]) -> Result<X509Certificate<'_>, CertificateError> {
    decode(der).ok_or(CertificateError::BadEncoding)
}
