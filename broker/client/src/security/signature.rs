//! Verifies signatures with the public key of a certificate of any X.509 version. The algorithms are those of `rustls`, whose
//! own functions accept only version 3. Explains why a key type or a signature algorithm is not supported.

use std::sync::LazyLock;

use rustls::crypto::{WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, alg_id};
use rustls::{CertificateError, DigitallySignedStruct, Error, PeerMisbehaved, SignatureScheme};
use x509_parser::certificate::X509Certificate;
use x509_parser::num_bigint::BigUint;
use x509_parser::prelude::FromDer as _;
use x509_parser::public_key::RSAPublicKey;

use super::tls_error::rejection;
use super::{SecurityError, asn1, pss};

static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> =
    LazyLock::new(|| aws_lc_rs::default_provider().signature_verification_algorithms);

/// The names of unsupported algorithms.
const NAMES: [(&str, &str); 11] = [
    ("1.2.840.113549.1.1.4", "MD5"),
    ("1.2.840.113549.1.1.5", "SHA-1"),
    ("1.2.840.10045.4.1", "SHA-1"),
    ("1.2.840.113549.1.1.14", "SHA-224"),
    ("1.2.840.10045.4.3.1", "SHA-224"),
    ("1.2.840.113549.1.1.10", "RSASSA-PSS with these parameters"),
    ("1.2.840.10040.4.1", "DSA"),
    ("1.2.840.10040.4.3", "DSA"),
    ("2.16.840.1.101.3.4.3.2", "DSA"),
    ("1.2.840.10045.2.1", "EC without one of the named curves P-256, P-384 and P-521"),
    ("1.3.101.113", "Ed448"),
];
const NULL: &[u8] = &[5, 0];
pub(super) const NEW_KEY_ADVICE: &str = "create a new key with `openssl req -newkey rsa:2048 -keyout new.key -out new.csr` or \
     `keytool -genkeypair -keyalg RSA -keysize 2048`, and get a certificate for it";

/// Returns the schemes that a peer may use to sign a handshake.
pub(super) fn schemes() -> Vec<SignatureScheme> {
    let mut schemes = ALGORITHMS.supported_schemes();
    schemes.extend(pss::schemes(pss::OID).map(|(scheme, _)| scheme));
    schemes
}

/// Checks that the type and size of the certificate's key are supported.
pub(super) fn check_key(certificate: &X509Certificate<'_>) -> Result<(), SecurityError> {
    let id = key_algorithm(certificate).unwrap_or_default();
    let kind = if !ALGORITHMS.all.iter().any(|known| is_for_key(*known, id)) {
        name(id)
    } else if (*id == *alg_id::RSA_ENCRYPTION || id.starts_with(pss::OID))
        && let Ok((_, key)) = RSAPublicKey::from_der(&certificate.public_key().subject_public_key.data)
        && let bits = BigUint::from_bytes_be(key.modulus).bits()
        && !(2048..=8192).contains(&bits)
    {
        format!("RSA {bits} (the range is 2048 to 8192 bits)")
    } else {
        return Ok(());
    };
    Err(SecurityError(format!("the key type {kind} is not supported: {NEW_KEY_ADVICE}")))
}

/// Checks that the key of `issuer` signed `certificate`.
pub(super) fn check_certificate(
    certificate: &X509Certificate<'_>,
    issuer: &X509Certificate<'_>,
) -> Result<(), CertificateError> {
    let fields = asn1::sequence(certificate.as_raw());
    let Some([_, id, _]) = fields.as_deref() else { return Err(CertificateError::BadEncoding) };
    let (signed, signature) = (&certificate.tbs_certificate, &certificate.signature_value);
    if signed.signature != certificate.signature_algorithm || signature.unused_bits != 0 {
        return Err(CertificateError::BadEncoding);
    }
    check_key(issuer).map_err(|error| rejection(format!("in the certificate of the CA, {error}")))?;
    // Old versions of keytool add a NULL parameter to ECDSA identifiers.
    let forms = [id.data, id.data.strip_suffix(NULL).unwrap_or(id.data)];
    let mut algorithms = ALGORITHMS.all.to_vec();
    algorithms.retain(|known| forms.iter().any(|form| *known.signature_alg_id() == **form));
    if algorithms.is_empty() {
        let is_pss = key_algorithm(issuer).is_some_and(|id| id.starts_with(pss::OID));
        let salt = if is_pss { " -sigopt rsa_pss_saltlen:digest" } else { "" };
        return Err(rejection(format!(
            "a certificate is signed with {}, which is not supported: sign its request again with \
             `openssl x509 -req -in request.csr -copy_extensions copy -CA ca.crt -CAkey ca.key -sha256{salt} \
             -days 365 -out new.crt`",
            name(id.data)
        )));
    }
    verify(&algorithms, issuer, signed.as_ref(), &signature.data)
}

/// Checks the signature of a TLS 1.2 handshake.
pub(super) fn check_tls12(
    message: &[u8],
    signer: &X509Certificate<'_>,
    signed: &DigitallySignedStruct,
) -> Result<(), Error> {
    let needs_tls13 = [SignatureScheme::ML_DSA_44, SignatureScheme::ML_DSA_65, SignatureScheme::ML_DSA_87];
    if needs_tls13.contains(&signed.scheme)
        || key_algorithm(signer).is_some_and(|id| id.starts_with(pss::OID))
    {
        return Err(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into());
    }
    verify_scheme(signed.scheme, signer, message, signed.signature())
}

/// Checks the signature of a TLS 1.3 handshake.
pub(super) fn check_tls13(
    message: &[u8],
    signer: &X509Certificate<'_>,
    signed: &DigitallySignedStruct,
) -> Result<(), Error> {
    let id = key_algorithm(signer).unwrap_or_default();
    if let Some((_, rsa)) = pss::schemes(id).find(|(scheme, _)| *scheme == signed.scheme) {
        return verify_scheme(rsa, signer, message, signed.signature());
    }
    let key = SubjectPublicKeyInfoDer::from(signer.public_key().raw);
    verify_tls13_signature_with_raw_key(message, &key, signed, &ALGORITHMS).map(drop)
}

fn verify_scheme(
    scheme: SignatureScheme,
    signer: &X509Certificate<'_>,
    message: &[u8],
    signature: &[u8],
) -> Result<(), Error> {
    let known = ALGORITHMS.mapping.iter().find(|(known, _)| *known == scheme);
    let (_, algorithms) = known.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    Ok(verify(algorithms, signer, message, signature)?)
}

fn is_for_key(algorithm: &dyn SignatureVerificationAlgorithm, key_id: &[u8]) -> bool {
    *algorithm.public_key_alg_id() == *key_id || pss::permits(key_id, &algorithm.signature_alg_id())
}

fn verify(
    algorithms: &[&'static dyn SignatureVerificationAlgorithm],
    signer: &X509Certificate<'_>,
    message: &[u8],
    signature: &[u8],
) -> Result<(), CertificateError> {
    let id = key_algorithm(signer).ok_or(CertificateError::BadEncoding)?;
    let algorithm =
        algorithms.iter().find(|known| is_for_key(**known, id)).ok_or(CertificateError::BadSignature)?;
    let key = &signer.public_key().subject_public_key.data;
    algorithm.verify_signature(key, message, signature).map_err(|_| CertificateError::BadSignature)
}

/// Returns the encoded OID and parameters of the certificate's key.
pub(super) fn key_algorithm<'a>(certificate: &X509Certificate<'a>) -> Option<&'a [u8]> {
    Some(asn1::sequence(certificate.tbs_certificate.subject_pki.raw)?.first()?.data)
}

fn name(id: &[u8]) -> String {
    let Some((oid, _)) = asn1::split_oid(id) else { return "an invalid OID".to_owned() };
    let known = NAMES.iter().find(|(known, _)| *known == oid);
    known.map_or(oid, |(_, name)| (*name).to_owned())
}
