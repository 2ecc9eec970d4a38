//! Describes TLS failures for users. `rustls` displays most of them as the names of Rust types.

use std::io;
use std::sync::Arc;

use rustls::pki_types::UnixTime;
use rustls::{AlertDescription, CertificateError, Error, OtherError};
use x509_parser::time::ASN1Time;

use super::SecurityError;

/// Replaces the message of a TLS error with its cause and the setting to check. Returns other errors unchanged.
pub fn explain_tls_error(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()).map(describe) {
        Some(message) => io::Error::new(error.kind(), message),
        None => error,
    }
}

/// Rejects a certificate for a reason that has no TLS alert of its own.
pub(super) fn rejection(reason: String) -> CertificateError {
    CertificateError::Other(OtherError(Arc::new(SecurityError(reason))))
}

pub(super) fn describe(error: &Error) -> String {
    let text = match error {
        Error::InvalidCertificate(error) => return describe_certificate(error),
        Error::AlertReceived(alert) => return describe_alert(*alert),
        Error::NoCertificatesPresented => {
            "the peer sent no certificate: its key store needs one from a trusted CA, and its key must not be DSA or Ed448, \
             or RSA-PSS in TLS 1.2"
        }
        Error::InvalidMessage(_) => {
            "the peer sent data that is not TLS: check the port and security.protocol"
        }
        Error::PeerIncompatible(_) => {
            "the peer supports none of the TLS versions, cipher suites or key types: check ssl.enabled.protocols and \
             ssl.cipher.suites"
        }
        other => return other.to_string(),
    };
    text.to_owned()
}

fn describe_certificate(error: &CertificateError) -> String {
    match error {
        CertificateError::UnknownIssuer => {
            "the certificate is not trusted, because it has an unknown issuer: add its CA to ssl.truststore.location".to_owned()
        }
        CertificateError::BadSignature => {
            "the certificate is not trusted, because a signature is invalid: check whether ssl.truststore.location has \
             another CA with the same name".to_owned()
        }
        CertificateError::BadEncoding => "the certificate is not valid X.509".to_owned(),
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("the certificate or its CA certificate expired on {}", date(*not_after))
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("the certificate or its CA certificate is not valid before {}", date(*not_before))
        }
        CertificateError::NotValidForNameContext { expected, presented } => format!(
            "the certificate is not valid for name {:?}, only for {presented:?}: use one of these host names, or add the name \
             to the certificate's subjectAltName",
            expected.to_str()
        ),
        CertificateError::Other(reason) => format!("the certificate is rejected: {reason}"),
        other => other.to_string(),
    }
}

fn describe_alert(alert: AlertDescription) -> String {
    let cause = match alert {
        AlertDescription::CertificateRequired => "client certificate required; set ssl.keystore.location",
        AlertDescription::CertificateExpired => "the certificate expired or is not valid yet",
        AlertDescription::UnknownCA => {
            "the certificate is from an unknown CA; add the CA to the peer's trust store"
        }
        AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::DecryptError => {
            "the certificate is missing or not accepted; the peer's log has the cause"
        }
        AlertDescription::ProtocolVersion => "no common TLS version; check ssl.enabled.protocols",
        AlertDescription::HandshakeFailure => {
            "no common cipher suite or key type, or a certificate is missing"
        }
        other => return format!("the peer closed the connection with TLS alert {}", u8::from(other)),
    };
    format!("the peer rejected the TLS handshake: {cause}")
}

fn date(time: UnixTime) -> String {
    let seconds = time.as_secs();
    ASN1Time::from_timestamp(seconds.cast_signed())
        .map_or_else(|_| format!("Unix time {seconds}"), |time| time.to_string())
}
