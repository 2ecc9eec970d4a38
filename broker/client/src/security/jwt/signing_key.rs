//! One public key of a JWKS: its encoding, the tokens that select it, and the verification of their signatures by AWS-LC.
//!
//! Source: RFC 7518 and 8037; `VerificationJwkSelector` and `BigEndianBigInteger` of jose4j, which Apache Kafka uses.

use std::ops::RangeInclusive;

use aws_lc_rs::digest::{self, SHA1_FOR_LEGACY_USE_ONLY, SHA256};
use aws_lc_rs::signature::{
    self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};
use base64::engine::{GeneralPurpose, general_purpose};
use base64::{Engine as _, alphabet};
use serde::Deserialize;
use serde_json::Value;

use super::Invalid;

const MODULUS_BYTES: RangeInclusive<usize> = 256..=1024;
const BASE64: GeneralPurpose =
    GeneralPurpose::new(&alphabet::URL_SAFE, general_purpose::NO_PAD.with_decode_allow_trailing_bits(true));

/// The header of a token, with the field names of RFC 7515.
#[derive(Deserialize)]
pub(super) struct Header {
    pub(super) alg: String,
    pub(super) kid: Option<String>,
    x5t: Option<String>,
    #[serde(rename = "x5t#S256")]
    x5t_s256: Option<String>,
    crit: Option<Vec<String>>,
    b64: Option<bool>,
}

impl Header {
    pub(super) fn needs_extension(&self) -> bool {
        self.b64 == Some(false) || self.crit.iter().flatten().any(|name| name != "b64")
    }
}

#[derive(Debug)]
pub(super) struct SigningKey {
    id: Option<String>,
    /// The algorithm that the key is published for. `None` allows every algorithm of its key type.
    algorithm: Option<String>,
    sha1_thumbprint: Option<String>,
    sha256_thumbprint: Option<String>,
    key: PublicKey,
}

#[derive(Debug)]
enum PublicKey {
    Rsa {
        modulus: Vec<u8>,
        exponent: Vec<u8>,
    },
    /// Each curve has one algorithm.
    Curve {
        algorithm: &'static str,
        point: Vec<u8>,
    },
    /// This key is kept only to name the cause when a token selects it.
    Ed448,
}

impl SigningKey {
    /// Returns `None` if the entry is malformed or is not a public key for signatures.
    pub(super) fn read(entry: &Value) -> Option<Self> {
        let text = |name: &str| entry[name].as_str().map(str::to_owned);
        let thumbprint = |name: &str, hash: &'static digest::Algorithm| {
            text(name).or_else(|| Some(BASE64.encode(digest::digest(hash, &bytes(&entry["x5c"][0])?))))
        };
        let key = Self {
            key: PublicKey::read(entry)?,
            id: text("kid"),
            algorithm: text("alg"),
            sha1_thumbprint: thumbprint("x5t", &SHA1_FOR_LEGACY_USE_ONLY),
            sha256_thumbprint: thumbprint("x5t#S256", &SHA256),
        };
        let (usage, operations) = (&entry["use"], &entry["key_ops"]);
        let signs = usage.is_null() || usage == "sig";
        let verifies = operations.is_null() || operations.as_array()?.contains(&Value::from("verify"));
        (signs && verifies).then_some(key)
    }

    pub(super) fn is_selected_by(&self, header: &Header) -> bool {
        let agree = |left: &Option<String>, right: &Option<String>| {
            left.is_none() || right.is_none() || left == right
        };
        let has_type = match &self.key {
            PublicKey::Rsa { .. } => rsa_algorithm(&header.alg).is_some(),
            PublicKey::Curve { algorithm, .. } => header.alg == *algorithm,
            PublicKey::Ed448 => header.alg == "EdDSA",
        };
        has_type
            && (header.kid.is_none() || header.kid == self.id)
            && agree(&header.x5t, &self.sha1_thumbprint)
            && agree(&header.x5t_s256, &self.sha256_thumbprint)
    }

    pub(super) fn allows(&self, algorithm: &str) -> bool {
        self.algorithm.as_deref().is_none_or(|own| own == algorithm)
    }

    pub(super) fn is_for_rsa_signatures(&self) -> bool {
        matches!(self.key, PublicKey::Rsa { .. })
            && self.algorithm.as_deref().and_then(rsa_algorithm).is_some()
    }

    pub(super) fn verify(&self, algorithm: &str, message: &[u8], signature: &[u8]) -> Result<(), Invalid> {
        let verified = match &self.key {
            PublicKey::Rsa { modulus, .. } if !MODULUS_BYTES.contains(&modulus.len()) => {
                return Err("the RSA key of the identity provider must have 2048 to 8192 bits".into());
            }
            PublicKey::Ed448 => return Err("the identity provider uses Ed448, which is not supported".into()),
            PublicKey::Rsa { modulus, exponent } => rsa_algorithm(algorithm).map(|parameters| {
                let key = RsaPublicKeyComponents { n: modulus, e: exponent };
                key.verify(parameters, message, signature)
            }),
            PublicKey::Curve { point, .. } => curve_algorithm(algorithm)
                .map(|curve| UnparsedPublicKey::new(curve, point).verify(message, signature)),
        };
        verified.and_then(Result::ok).ok_or_else(|| "the signature of the token is wrong".into())
    }
}

impl PublicKey {
    fn read(entry: &Value) -> Option<Self> {
        let (algorithm, point) = match (entry["kty"].as_str()?, entry["crv"].as_str()) {
            ("RSA", _) => {
                return Some(Self::Rsa { modulus: integer(&entry["n"])?, exponent: integer(&entry["e"])? });
            }
            ("EC", Some("P-256")) => ("ES256", uncompressed_point(entry, 32)?),
            ("EC", Some("P-384")) => ("ES384", uncompressed_point(entry, 48)?),
            ("EC", Some("P-521")) => ("ES512", uncompressed_point(entry, 66)?),
            ("OKP", Some("Ed25519")) => ("EdDSA", bytes(&entry["x"])?),
            ("OKP", Some("Ed448")) => return Some(Self::Ed448),
            _ => return None,
        };
        Some(Self::Curve { algorithm, point })
    }
}

fn rsa_algorithm(name: &str) -> Option<&'static RsaParameters> {
    match name {
        "RS256" => Some(&signature::RSA_PKCS1_2048_8192_SHA256),
        "RS384" => Some(&signature::RSA_PKCS1_2048_8192_SHA384),
        "RS512" => Some(&signature::RSA_PKCS1_2048_8192_SHA512),
        "PS256" => Some(&signature::RSA_PSS_2048_8192_SHA256),
        "PS384" => Some(&signature::RSA_PSS_2048_8192_SHA384),
        "PS512" => Some(&signature::RSA_PSS_2048_8192_SHA512),
        _ => None,
    }
}

fn curve_algorithm(name: &str) -> Option<&'static dyn VerificationAlgorithm> {
    match name {
        "ES256" => Some(&signature::ECDSA_P256_SHA256_FIXED),
        "ES384" => Some(&signature::ECDSA_P384_SHA384_FIXED),
        "ES512" => Some(&signature::ECDSA_P521_SHA512_FIXED),
        "EdDSA" => Some(&signature::ED25519),
        _ => None,
    }
}

/// Decodes Base64 in either alphabet, with or without padding and line breaks.
fn bytes(value: &Value) -> Option<Vec<u8>> {
    let text = value.as_str()?.replace('+', "-").replace('/', "_").replace(char::is_whitespace, "");
    BASE64.decode(text.trim_end_matches('=')).ok()
}

/// Decodes an unsigned integer, and removes its leading zeros.
fn integer(value: &Value) -> Option<Vec<u8>> {
    Some(bytes(value)?.into_iter().skip_while(|byte| *byte == 0).collect())
}

/// Encodes the coordinates as in SEC 1, section 2.3.3.
fn uncompressed_point(entry: &Value, coordinate_bytes: usize) -> Option<Vec<u8>> {
    let mut point = vec![4];
    for name in ["x", "y"] {
        let coordinate = integer(&entry[name])?;
        point.resize(point.len() + coordinate_bytes.checked_sub(coordinate.len())?, 0);
        point.extend(coordinate);
    }
    Some(point)
}
