//! Reads Java's JKS key store format.
//!
//! All numbers are big-endian. The file starts with the magic, the version and the entry count. Each entry has a tag (1 for a
//! private key with its chain, 2 for a trusted certificate), an alias, a timestamp and the contents. The file ends with the SHA-1
//! of the password, a fixed phrase and all preceding bytes. Private keys are encrypted by XOR with a SHA-1 key stream that is
//! derived from the password and a salt.
//!
//! Source: `sun.security.provider.JavaKeyStore` and `KeyProtector` of OpenJDK.

use aws_lc_rs::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use x509_parser::asn1_rs::{FromDer, OctetString, Sequence};
use x509_parser::x509::AlgorithmIdentifier;

use super::stores::{Contents, Identity, Source, StoreError};

pub(super) const MAGIC: [u8; 4] = [0xfe, 0xed, 0xfe, 0xed];
const DIGEST_BYTES: usize = 20;
const PRIVATE_KEY: u32 = 1;
const TRUSTED_CERTIFICATE: u32 = 2;
const WHITENER: &[u8] = b"Mighty Aphrodite";

pub(super) fn read(source: &Source) -> Result<Contents, StoreError> {
    let (data, digest) = source.bytes.split_last_chunk::<DIGEST_BYTES>().ok_or(StoreError::JksTruncated)?;
    let password = source.password.as_deref().map(utf_16);
    if let Some(password) = &password
        && sha_1(&[password, WHITENER, data]) != *digest
    {
        return Err(StoreError::JksDigest);
    }
    let key_password = source.key_password.as_deref().map(utf_16).or(password).unwrap_or_default();
    let mut reader = Reader(&data[MAGIC.len()..]);
    contents(&mut reader, &key_password).ok_or(StoreError::JksTruncated)?
}

/// Parses the entries. Returns `None` if the data is truncated.
fn contents(reader: &mut Reader<'_>, key_password: &[u8]) -> Option<Result<Contents, StoreError>> {
    let version = reader.number()?;
    let mut contents = Contents::default();
    for _ in 0..reader.number()? {
        let tag = reader.number()?;
        reader.text()?;
        reader.take(size_of::<u64>())?;
        match tag {
            PRIVATE_KEY => {
                let encrypted = reader.bytes()?;
                let mut chain = Vec::new();
                for _ in 0..reader.number()? {
                    chain.push(reader.certificate(version)?);
                }
                contents.trusted.extend(chain.first().cloned());
                if contents.identity.is_none() && !chain.is_empty() {
                    let Some(key) = decrypted(encrypted, key_password) else {
                        return Some(Err(StoreError::JksKeyPassword));
                    };
                    contents.identity = Some(Identity { chain, key: PrivatePkcs8KeyDer::from(key).into() });
                }
            }
            TRUSTED_CERTIFICATE => contents.trusted.push(reader.certificate(version)?),
            other => return Some(Err(StoreError::JksEntryType(other))),
        }
    }
    Some(Ok(contents))
}

fn decrypted(info: &[u8], password: &[u8]) -> Option<Vec<u8>> {
    let (_, info) = Sequence::from_der(info).ok()?;
    let (rest, _) = AlgorithmIdentifier::from_der(&info.content).ok()?;
    let (_, encrypted) = OctetString::from_der(rest).ok()?;
    let (salt, rest) = encrypted.as_ref().split_first_chunk::<DIGEST_BYTES>()?;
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

    fn text(&mut self) -> Option<&'a [u8]> {
        let length = self.take(size_of::<u16>())?.try_into().map(u16::from_be_bytes).ok()?;
        self.take(length.into())
    }

    fn certificate(&mut self, version: u32) -> Option<CertificateDer<'static>> {
        // Version 1 has only one certificate type, so it does not store the type.
        if version > 1 {
            self.text()?;
        }
        self.bytes().map(|der| CertificateDer::from(der.to_vec()))
    }
}
