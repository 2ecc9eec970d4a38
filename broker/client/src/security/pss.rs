//! Supports RSA-PSS keys, which are RSA keys that may sign only with PSS padding.
//!
//! Their handshake signatures are the same as those of RSA keys, but have other scheme numbers. `rustls` permits these numbers
//! only in TLS 1.3.
//!
//! Source: RFC 4055, and RFC 8446 section 4.2.3.

use std::sync::Arc;

use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::{AlgorithmIdentifier, PrivateKeyDer, SubjectPublicKeyInfoDer, alg_id};
use rustls::sign::{Signer, SigningKey};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};

use super::asn1;

/// The encoded OID 1.2.840.113549.1.1.10 of both keys and signatures.
pub(super) const OID: &[u8] = &[6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 10];

/// The number of each scheme, the same scheme for RSA keys, and its signature algorithm.
const SCHEMES: [(u16, SignatureScheme, AlgorithmIdentifier); 3] = [
    (0x0809, SignatureScheme::RSA_PSS_SHA256, alg_id::RSA_PSS_SHA256),
    (0x080a, SignatureScheme::RSA_PSS_SHA384, alg_id::RSA_PSS_SHA384),
    (0x080b, SignatureScheme::RSA_PSS_SHA512, alg_id::RSA_PSS_SHA512),
];

/// Returns whether `key_id` identifies an RSA-PSS key that may use `signature_id`. A key with parameters permits only those.
pub(super) fn permits(key_id: &[u8], signature_id: &[u8]) -> bool {
    signature_id.starts_with(OID) && (key_id == OID || key_id == signature_id)
}

/// Returns the schemes that a key permits, each with the same scheme for RSA keys. Other key types have none.
pub(super) fn schemes(key_id: &[u8]) -> impl Iterator<Item = (SignatureScheme, SignatureScheme)> {
    let permitted = SCHEMES.into_iter().filter(move |(_, _, id)| permits(key_id, id));
    permitted.map(|(number, rsa, _)| (SignatureScheme::from(number), rsa))
}

/// Loads a private key in PKCS #8. `key_id` is the algorithm identifier in its certificate.
pub(super) fn load(key: &PrivateKeyDer<'_>, key_id: &[u8]) -> Option<Arc<dyn SigningKey>> {
    let pkcs1 = asn1::sequence(key.secret_der())?.get(2)?.data;
    let rsa = any_supported_type(&PrivateKeyDer::Pkcs1(pkcs1.into())).ok()?;
    Some(Arc::new(PssKey { rsa, id: key_id.to_vec() }))
}

/// Returns whether `key` is an RSA-PSS key.
pub(super) fn is_pss(key: &dyn SigningKey) -> bool {
    schemes(OID).any(|(scheme, _)| key.choose_scheme(&[scheme]).is_some())
}

#[derive(Debug)]
struct PssKey {
    rsa: Arc<dyn SigningKey>,
    id: Vec<u8>,
}

impl SigningKey for PssKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let (scheme, rsa) = schemes(&self.id).find(|(scheme, _)| offered.contains(scheme))?;
        Some(Box::new(PssSigner { rsa: self.rsa.choose_scheme(&[rsa])?, scheme }))
    }

    /// The result has the algorithm identifier of an RSA key.
    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        self.rsa.public_key()
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::RSA
    }
}

#[derive(Debug)]
struct PssSigner {
    rsa: Box<dyn Signer>,
    scheme: SignatureScheme,
}

impl Signer for PssSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        self.rsa.sign(message)
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme
    }
}
