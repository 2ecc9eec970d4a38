//! Reads key stores and trust stores. As in Java, the first bytes identify the format: JKS, JCEKS, PKCS12 or PEM.
//!
//! When a store is used as a trust store, its trusted entries and the leaf certificate of each private key are trusted. OpenSSL
//! does not mark trusted certificates in a PKCS12 store, so all of them are trusted if the store has neither a mark nor a key.
//!
//! A location may be a directory, such as a mounted Kubernetes Secret. `tls.key` and `tls.crt` form the key store, and all other
//! `.crt` files form the trust store.

use std::path::{Path, PathBuf};
use std::{fs, io};

use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::asn1_rs::Tag;

use super::pbe::{self, ITERATIONS_MAX, SCRYPT_COST_MAX};
use super::{SecurityError, asn1, certificate, file, jks, key_selector, p12, pem};

/// Maximum size of a store. Real stores are a few kilobytes.
const BYTES_MAX: u64 = 16 << 20;

/// Why a store cannot be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum StoreError {
    #[error("no file in this directory ends in .crt")]
    NoCertificateFile,
    #[error(transparent)]
    Io(io::Error),
    #[error("{name}: {error}")]
    FileInDirectory { name: String, error: io::Error },
    #[error("the store has {size} bytes, more than the limit of {BYTES_MAX}")]
    TooLarge { size: u64 },
    #[error("the data is truncated or damaged")]
    Damaged,
    #[error("the password of the store is wrong, or the file is damaged")]
    Password,
    #[error("the certificates are encrypted, and ssl.truststore.password is not set")]
    NoPassword,
    #[error("ssl.key.password does not decrypt the private key")]
    KeyPassword,
    #[error(
        "the algorithm {0} is not supported: convert a key with `openssl pkcs8 -topk8 -v2 aes256 -in FILE -out new.pem`, \
         or a store with `openssl pkcs12 -legacy -in FILE -out new.pem`"
    )]
    Algorithm(String),
    #[error("the iteration count for the password is not between 1 and {ITERATIONS_MAX}")]
    Iterations,
    #[error("the product of the scrypt parameters is not between 1 and {SCRYPT_COST_MAX}")]
    ScryptCost,
    #[error(
        "the file is in DER format but is not a PKCS12 store: convert a certificate with \
         `openssl x509 -inform DER -in FILE -out new.pem`, or a key with `openssl pkey -inform DER -in FILE -out new.pem`"
    )]
    Der,
    #[error(
        "PKCS #7 is not a store format: convert it with `openssl pkcs7 -print_certs -in FILE -out new.pem`"
    )]
    Pkcs7,
    #[error("the data is neither a JKS nor a PKCS12 store, and contains no certificate in PEM")]
    UnknownFormat,
    #[error("a PEM BEGIN line is not terminated")]
    PemBegin,
    #[error("invalid PEM: the end of {label} is missing")]
    PemEnd { label: String },
    #[error("{label} cannot be read: it is not valid Base64")]
    PemSection { label: String },
    #[error("certificate {number} is truncated or damaged")]
    PemCertificate { number: usize },
    #[error(
        "{label} has OpenSSL's traditional encryption: convert it with `openssl pkcs8 -topk8 -in FILE -out new.pem`"
    )]
    LegacyEncryption { label: String },
    #[error("the private key has a password of its own, and ssl.key.password is not set")]
    NoKeyPassword,
    #[error("the store holds no private key with a certificate")]
    NoKey,
    #[error("the store holds no certificate that is valid X.509")]
    NoCertificate,
    #[error(transparent)]
    UnusableKey(SecurityError),
}

/// A certificate with its private key.
#[derive(Debug, PartialEq, Eq)]
pub struct Identity {
    /// The leaf certificate, followed by its CA certificates.
    pub chain: Vec<CertificateDer<'static>>,
    /// The key of the first certificate.
    pub key: PrivateKeyDer<'static>,
}

/// The parsed contents of a store.
#[derive(Default)]
pub(super) struct Contents {
    pub(super) keys: Vec<KeyEntry>,
    pub(super) trusted: Vec<CertificateDer<'static>>,
}

/// A private key as it is stored. It may be encrypted.
pub(super) struct KeyEntry {
    pub(super) alias: String,
    pub(super) der: Vec<u8>,
    pub(super) chain: Vec<CertificateDer<'static>>,
}

/// The raw bytes of a store and its passwords.
pub(super) struct Source {
    /// The config key and the file, for error messages.
    pub(super) name: String,
    pub(super) bytes: Vec<u8>,
    pub(super) password: Option<String>,
    /// The password of the private key, if it differs from the store password.
    pub(super) key_password: Option<String>,
}

/// File names of the certificate and the key in a key store directory.
const CERTIFICATE: &str = "tls.crt";
const KEY: &str = "tls.key";

/// Whether a location is used as a key store or as a trust store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A key with its certificate.
    Keys,
    /// Certificates that are trusted.
    Trust,
}

/// Returns the files of a store: the location itself, or the matching files if it is a directory.
pub fn files(location: &Path, purpose: Purpose) -> Vec<PathBuf> {
    if !location.is_dir() {
        return vec![location.to_owned()];
    }
    if purpose == Purpose::Keys {
        return [KEY, CERTIFICATE].map(|name| location.join(name)).to_vec();
    }
    let entries = fs::read_dir(location).into_iter().flatten().flatten().map(|entry| entry.path());
    let is_trusted = |path: &PathBuf| {
        path.extension().is_some_and(|extension| extension == "crt") && !path.ends_with(CERTIFICATE)
    };
    let mut files: Vec<_> = entries.filter(is_trusted).collect();
    files.sort();
    files
}

pub(super) fn read_files(location: &str, purpose: Purpose) -> Result<Vec<u8>, StoreError> {
    let location = Path::new(location);
    let files = files(location, purpose);
    if files.is_empty() {
        return Err(StoreError::NoCertificateFile);
    }
    let mut bytes = Vec::new();
    for file in files {
        let failed = |error: io::Error| match file == location {
            true => StoreError::Io(error),
            false => StoreError::FileInDirectory {
                name: file.file_name().unwrap_or_default().display().to_string(),
                error,
            },
        };
        let size = fs::metadata(&file).map_err(failed)?.len() + bytes.len() as u64;
        if size > BYTES_MAX {
            return Err(StoreError::TooLarge { size });
        }
        bytes.extend(file::read(&file, BYTES_MAX).map_err(failed)?);
        if file != location {
            bytes.push(b'\n');
        }
    }
    Ok(bytes)
}

pub(super) fn is_pem(bytes: &[u8]) -> bool {
    // The first byte of PKCS12 is also the digit 0, with which a comment in PEM can start.
    let has_section = || str::from_utf8(bytes).is_ok_and(|text| text.contains(pem::BEGIN));
    !is_jks(bytes) && (bytes.first() != Some(&0x30) || has_section())
}

fn is_jks(bytes: &[u8]) -> bool {
    jks::MAGICS.iter().any(|magic| bytes.starts_with(magic))
}

impl Source {
    /// Returns the trusted certificates. Private keys are not decrypted.
    pub(super) fn trusted(&self) -> Result<Vec<CertificateDer<'static>>, StoreError> {
        let trusted = self.contents(Purpose::Trust)?.trusted;
        let is_usable = trusted.iter().any(|der| certificate::decode(der).is_some());
        is_usable.then_some(trusted).ok_or(StoreError::NoCertificate)
    }

    /// Returns the usable private keys in order of preference. If there is none, returns the error of the first key.
    pub(super) fn identities(&self) -> Result<Vec<Identity>, StoreError> {
        let mut entries = self.contents(Purpose::Keys)?.keys;
        entries.retain(|entry| !entry.chain.is_empty());
        let count = entries.len();
        let (mut usable, mut failure) = (Vec::new(), None);
        for entry in entries {
            let loaded = self.private_key(&entry.der).and_then(|key| {
                let identity = Identity { chain: entry.chain, key };
                let key = key_selector::load(&identity).map_err(StoreError::UnusableKey)?;
                Ok((
                    (key_selector::type_order(&key), key_selector::alias_order(&entry.alias, count)),
                    identity,
                ))
            });
            match loaded {
                Ok(loaded) => usable.push(loaded),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        if usable.is_empty() {
            return Err(failure.unwrap_or(StoreError::NoKey));
        }
        usable.sort_by_key(|(order, _)| *order);
        Ok(usable.into_iter().map(|(_, identity)| identity).collect())
    }

    fn contents(&self, purpose: Purpose) -> Result<Contents, StoreError> {
        if is_jks(&self.bytes) {
            jks::read(self)
        } else if is_pem(&self.bytes) {
            pem::read(self, purpose)
        } else {
            p12::read(self)
        }
    }

    fn private_key(&self, der: &[u8]) -> Result<PrivateKeyDer<'static>, StoreError> {
        // A plain key starts with its version, and an encrypted key with its algorithm.
        let is_encrypted =
            matches!(asn1::sequence(der).as_deref(), Some([first, _]) if first.tag() == Tag::Sequence);
        let plain = if is_encrypted { self.decrypt_key(der)? } else { der.to_vec() };
        PrivateKeyDer::try_from(plain).map_err(|_| StoreError::Damaged)
    }

    fn decrypt_key(&self, der: &[u8]) -> Result<Vec<u8>, StoreError> {
        let fields = asn1::sequence(der);
        let Some([algorithm, data]) = fields.as_deref() else { return Err(StoreError::Damaged) };
        let (oid, _) = asn1::split_oid(algorithm.data).ok_or(StoreError::Damaged)?;
        // keytool ignores `-keypass` for PKCS12, so such a key may have the store password although ssl.key.password is set.
        let fallback = self.password.as_ref().filter(|_| self.key_password.is_none() || !is_jks(&self.bytes));
        for password in self.key_password.iter().chain(fallback) {
            let plain = match oid.as_str() {
                jks::KEY_PROTECTOR => jks::decrypt_key(data.data, password),
                _ => pbe::decrypt(algorithm, data, password)?,
            };
            if let Some(plain) = plain {
                return Ok(plain);
            }
        }
        Err(if self.key_password.is_some() { StoreError::KeyPassword } else { StoreError::NoKeyPassword })
    }
}
