//! Reads Java's JKS and JCEKS key store formats.
//!
//! All numbers are big-endian. The file starts with the magic, the version and the entry count. Each entry has a tag (1 for a
//! private key with its chain, 2 for a trusted certificate), an alias, a timestamp and the contents. The file ends with the SHA-1
//! of the password, a fixed phrase and all preceding bytes. Private keys are encrypted by XOR with a SHA-1 key stream that is
//! derived from the password and a salt.
//!
//! JCEKS has another magic and another key encryption. Its tag 3 is a secret key, stored as a serialized Java object.
//!
//! Source: `JavaKeyStore`, `JceKeyStore` and `KeyProtector` of OpenJDK.

use aws_lc_rs::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY};
use rustls::pki_types::CertificateDer;

use super::stores::{Contents, KeyEntry, Source, StoreError};

pub(super) const MAGICS: [[u8; 4]; 2] = [[0xfe, 0xed, 0xfe, 0xed], [0xce; 4]];
/// The OID of the key encryption of JKS.
pub(super) const KEY_PROTECTOR: &str = "1.3.6.1.4.1.42.2.17.1.1";
const DIGEST_BYTES: usize = 20;
const PRIVATE_KEY: u32 = 1;
const TRUSTED_CERTIFICATE: u32 = 2;
const SECRET_KEY: u32 = 3;
const WHITENER: &[u8] = b"Mighty Aphrodite";
/// Maximum nesting in a serialized secret key.
const DEPTH_MAX: u8 = 8;

pub(super) fn read(source: &Source) -> Result<Contents, StoreError> {
    let (data, digest) = source.bytes.split_last_chunk::<DIGEST_BYTES>().ok_or(StoreError::Damaged)?;
    if let Some(password) = &source.password
        && sha_1(&[&utf_16(password), WHITENER, data]) != *digest
    {
        return Err(StoreError::Password);
    }
    contents(&mut Reader(data)).ok_or(StoreError::Damaged)
}

/// Parses the entries. Returns `None` if the data is truncated or invalid.
fn contents(reader: &mut Reader<'_>) -> Option<Contents> {
    let (_magic, version) = (reader.number()?, reader.number()?);
    let mut contents = Contents::default();
    for _ in 0..reader.number()? {
        let tag = reader.number()?;
        let alias = String::from_utf8_lossy(reader.text()?).into_owned();
        reader.take(size_of::<u64>())?;
        match tag {
            PRIVATE_KEY => {
                let der = reader.bytes()?.to_vec();
                let mut chain = Vec::new();
                for _ in 0..reader.number()? {
                    chain.push(reader.certificate(version)?);
                }
                contents.trusted.extend(chain.first().cloned());
                contents.keys.push(KeyEntry { alias, der, chain });
            }
            TRUSTED_CERTIFICATE => contents.trusted.push(reader.certificate(version)?),
            SECRET_KEY => {
                let _stream_header = reader.number()?;
                reader.skip_serialized(DEPTH_MAX)?;
            }
            _ => return None,
        }
    }
    Some(contents)
}

/// Decrypts a key of the scheme [`KEY_PROTECTOR`]. Returns `None` if the password is wrong.
pub(super) fn decrypt_key(encrypted: &[u8], password: &str) -> Option<Vec<u8>> {
    let password: &[u8] = &utf_16(password);
    let (salt, rest) = encrypted.split_first_chunk::<DIGEST_BYTES>()?;
    let (encrypted, check) = rest.split_last_chunk::<DIGEST_BYTES>()?;
    let mut stream = *salt;
    let mut plain = Vec::with_capacity(encrypted.len());
    for block in encrypted.chunks(DIGEST_BYTES) {
        stream = sha_1(&[password, &stream]);
        plain.extend(block.iter().zip(stream).map(|(byte, mask)| byte ^ mask));
    }
    (sha_1(&[password, &plain]) == *check).then_some(plain)
}

fn utf_16(password: &str) -> Vec<u8> {
    password.encode_utf16().flat_map(u16::to_be_bytes).collect()
}

fn sha_1(parts: &[&[u8]]) -> [u8; DIGEST_BYTES] {
    let mut context = Context::new(&SHA1_FOR_LEGACY_USE_ONLY);
    parts.iter().for_each(|part| context.update(part));
    let mut digest = [0; DIGEST_BYTES];
    digest.copy_from_slice(context.finish().as_ref());
    digest
}

/// A bounds-checked reader. Its methods return `None` if the data is truncated.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(taken)
    }

    fn number(&mut self) -> Option<u32> {
        self.take(size_of::<u32>())?.try_into().map(u32::from_be_bytes).ok()
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(self.number()?).ok()?;
        self.take(length)
    }

    fn short(&mut self) -> Option<u16> {
        self.take(size_of::<u16>())?.try_into().map(u16::from_be_bytes).ok()
    }

    fn text(&mut self) -> Option<&'a [u8]> {
        let length = self.short()?;
        self.take(length.into())
    }

    /// Skips one item of a serialized `SealedObject`, which has no length prefix. Its fields are two byte arrays and two strings.
    fn skip_serialized(&mut self, depth_max: u8) -> Option<()> {
        const NULL: u8 = 0x70;
        const REFERENCE: u8 = 0x71;
        const CLASS: u8 = 0x72;
        const OBJECT: u8 = 0x73;
        const STRING: u8 = 0x74;
        const ARRAY: u8 = 0x75;
        let depth_max = depth_max.checked_sub(1)?;
        match *self.take(1)?.first()? {
            NULL => Some(()),
            REFERENCE => self.number().map(drop),
            STRING => self.text().map(drop),
            ARRAY => {
                self.skip_serialized(depth_max)?;
                self.bytes().map(drop)
            }
            // The class comes before the four fields.
            OBJECT => (0..5).try_for_each(|_| self.skip_serialized(depth_max)),
            CLASS => {
                let (_name, _version_and_flags) = (self.text()?, self.take(9)?);
                for _ in 0..self.short()? {
                    let (_type_code, _field) = (self.take(1)?, self.text()?);
                    self.skip_serialized(depth_max)?;
                }
                let _end_of_annotations = self.take(1)?;
                self.skip_serialized(depth_max)
            }
            _ => None,
        }
    }

    fn certificate(&mut self, version: u32) -> Option<CertificateDer<'static>> {
        // Version 1 has only one certificate type, so it does not store the type.
        if version > 1 {
            self.text()?;
        }
        self.bytes().map(|der| CertificateDer::from(der.to_vec()))
    }
}
