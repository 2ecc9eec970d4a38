//! Password-based decryption of private keys and stores. Selects the key derivation and the cipher for each scheme.
//!
//! Source: RFC 8018 (PBES1, PBES2), RFC 7292 appendices B and C (PKCS12), and `PBES1Core` of OpenJDK (JCEKS).

use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockCipherDecrypt, BlockModeDecrypt as _, KeyInit, KeyIvInit as _};
use des::{Des, TdesEde2, TdesEde3};
use md5::{Digest, Md5};
use pkcs8::der::Decode as _;
use pkcs8::pkcs5::pbes2;
use pkcs12::kdf::{Pkcs12KeyType, derive_key};
use rc2::Rc2;
use rc4::{Rc4, StreamCipher as _};
use sha1::Sha1;
use x509_parser::asn1_rs::Any;

use super::asn1;
use super::stores::StoreError;

/// Java has the same limit.
pub(super) const ITERATIONS_MAX: u32 = 5_000_000;
/// Maximum product of the scrypt parameters N, r and p. It limits the memory to 64 MiB.
pub(super) const SCRYPT_COST_MAX: u64 = 1 << 19;
const PBES2: &str = "1.2.840.113549.1.5.13";
const IV_BYTES: usize = 8;

/// Takes a key, an initialization vector and the encrypted data. Returns `None` if the padding is wrong.
type Cipher = fn(&[u8], &[u8], &[u8]) -> Option<Vec<u8>>;

#[derive(Clone, Copy)]
enum Derivation {
    Md5,
    Sha1,
    Jceks,
    Pkcs12 { key_bytes: usize },
}

/// The schemes whose parameters are a salt and an iteration count.
const SCHEMES: [(&str, Derivation, Cipher); 11] = [
    ("1.2.840.113549.1.5.3", Derivation::Md5, decrypt_cbc::<Des>),
    ("1.2.840.113549.1.5.6", Derivation::Md5, decrypt_cbc::<Rc2>),
    ("1.2.840.113549.1.5.10", Derivation::Sha1, decrypt_cbc::<Des>),
    ("1.2.840.113549.1.5.11", Derivation::Sha1, decrypt_cbc::<Rc2>),
    ("1.2.840.113549.1.12.1.1", Derivation::Pkcs12 { key_bytes: 16 }, decrypt_rc4),
    ("1.2.840.113549.1.12.1.2", Derivation::Pkcs12 { key_bytes: 5 }, decrypt_rc4),
    ("1.2.840.113549.1.12.1.3", Derivation::Pkcs12 { key_bytes: 24 }, decrypt_cbc::<TdesEde3>),
    ("1.2.840.113549.1.12.1.4", Derivation::Pkcs12 { key_bytes: 16 }, decrypt_cbc::<TdesEde2>),
    ("1.2.840.113549.1.12.1.5", Derivation::Pkcs12 { key_bytes: 16 }, decrypt_cbc::<Rc2>),
    ("1.2.840.113549.1.12.1.6", Derivation::Pkcs12 { key_bytes: 5 }, decrypt_cbc::<Rc2>),
    ("1.3.6.1.4.1.42.2.19.1", Derivation::Jceks, decrypt_cbc::<TdesEde3>),
];

/// Decrypts an octet string that contains one sequence. Returns `None` if the password is wrong.
pub(super) fn decrypt(
    algorithm: &Any<'_>,
    data: &Any<'_>,
    password: &str,
) -> Result<Option<Vec<u8>>, StoreError> {
    let (oid, parameters) = asn1::split_oid(algorithm.data).ok_or(StoreError::Damaged)?;
    let data = asn1::octets(data).ok_or(StoreError::Damaged)?;
    // RC4 has no padding, and a wrong password sometimes results in valid padding.
    let is_plain = |plain: &Vec<u8>| {
        asn1::values(plain).is_some_and(|values| values.len() == 1) && asn1::sequence(plain).is_some()
    };
    if oid == PBES2 {
        return Ok(pbes2_parameters(parameters)?.decrypt(password, &data).ok().filter(is_plain));
    }
    let Some((_, derivation, cipher)) = SCHEMES.into_iter().find(|(known, ..)| *known == oid) else {
        return Err(StoreError::Algorithm(oid));
    };
    let parameters = asn1::sequence(parameters).ok_or(StoreError::Damaged)?;
    let [salt, count] = parameters.as_slice() else { return Err(StoreError::Damaged) };
    let count = iterations(count)?;
    let encodings = match derivation {
        Derivation::Pkcs12 { .. } => pkcs12_encodings(password),
        _ => vec![password.as_bytes().to_vec()],
    };
    Ok(encodings.iter().find_map(|password| {
        let derived = derivation.key_and_iv(password, salt.data, count)?;
        let (key, iv) = derived.split_last_chunk::<IV_BYTES>()?;
        cipher(key, iv, &data).filter(is_plain)
    }))
}

/// Reads an iteration count and checks its limit.
pub(super) fn iterations(count: &Any<'_>) -> Result<i32, StoreError> {
    let count = count.as_u32().ok().filter(|count| (1..=ITERATIONS_MAX).contains(count));
    count.map(u32::cast_signed).ok_or(StoreError::Iterations)
}

/// Returns the encodings of a PKCS12 password. Some programs omit the terminator of an empty password.
pub(super) fn pkcs12_encodings(password: &str) -> Vec<Vec<u8>> {
    let terminated: Vec<u8> = password.encode_utf16().chain([0]).flat_map(u16::to_be_bytes).collect();
    std::iter::once(terminated).chain(password.is_empty().then(Vec::new)).collect()
}

fn pbes2_parameters(der: &[u8]) -> Result<pbes2::Parameters, StoreError> {
    let parameters = pbes2::Parameters::from_der(der)
        .map_err(|error| StoreError::Algorithm(format!("PBES2 ({error})")))?;
    if parameters.kdf.pbkdf2().is_some_and(|kdf| kdf.iteration_count > ITERATIONS_MAX) {
        return Err(StoreError::Iterations);
    }
    if let Some(kdf) = parameters.kdf.scrypt() {
        let cost =
            kdf.cost_parameter.saturating_mul(u64::from(kdf.block_size) * u64::from(kdf.parallelization));
        if !(1..=SCRYPT_COST_MAX).contains(&cost) {
            return Err(StoreError::ScryptCost);
        }
    }
    Ok(parameters)
}

impl Derivation {
    /// Returns the key, followed by the initialization vector.
    fn key_and_iv(self, password: &[u8], salt: &[u8], count: i32) -> Option<Vec<u8>> {
        Some(match self {
            Self::Md5 => hash_repeatedly::<Md5>(&[password, salt].concat(), &[], count),
            Self::Sha1 => hash_repeatedly::<Sha1>(&[password, salt].concat(), &[], count)[..16].to_vec(),
            Self::Jceks => {
                let mut salt = <[u8; 8]>::try_from(salt).ok()?;
                if salt[..4] == salt[4..] {
                    salt[..4].reverse();
                }
                salt.chunks(4).flat_map(|half| hash_repeatedly::<Md5>(half, password, count)).collect()
            }
            Self::Pkcs12 { key_bytes } => {
                let derive = |kind, bytes| derive_key::<Sha1>(password, salt, kind, count, bytes).ok();
                [derive(Pkcs12KeyType::EncryptionKey, key_bytes)?, derive(Pkcs12KeyType::Iv, IV_BYTES)?]
                    .concat()
            }
        })
    }
}

fn hash_repeatedly<D: Digest>(start: &[u8], suffix: &[u8], count: i32) -> Vec<u8> {
    (0..count)
        .fold(start.to_vec(), |hash, _| D::new().chain_update(hash).chain_update(suffix).finalize().to_vec())
}

fn decrypt_cbc<C: KeyInit + BlockCipherDecrypt>(key: &[u8], iv: &[u8], data: &[u8]) -> Option<Vec<u8>> {
    cbc::Decryptor::<C>::new_from_slices(key, iv).ok()?.decrypt_padded_vec::<Pkcs7>(data).ok()
}

fn decrypt_rc4(key: &[u8], _iv: &[u8], data: &[u8]) -> Option<Vec<u8>> {
    let mut plain = data.to_vec();
    Rc4::new_from_slice(key).ok()?.apply_keystream(&mut plain);
    Some(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_may_not_ask_scrypt_for_more_than_64_mib() {
        // scrypt with N = `factor` * 65536, r = 8 and p = 1, and AES-128-CBC.
        let parse = |factor: u8| {
            let kdf = b"\x30\x43\x30\x22\x06\x09\x2b\x06\x01\x04\x01\xda\x47\x04\x0b\x30\x15\x04\x08saltsalt";
            let cipher = b"\x30\x1d\x06\x09\x60\x86\x48\x01\x65\x03\x04\x01\x02\x04\x100123456789abcdef";
            pbes2_parameters(&[&kdf[..], &[2, 3, factor, 0, 0, 2, 1, 8, 2, 1, 1], cipher].concat())
        };
        parse(1).unwrap();
        assert!(matches!(parse(2), Err(StoreError::ScryptCost)));
    }
}
