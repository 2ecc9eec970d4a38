//! Reads key stores and trust stores. As in Java, the first bytes identify the format: JKS, PKCS12 or PEM.
//!
//! When a store is used as a trust store, its CA certificates and the leaf certificate of each private key are trusted. OpenSSL
//! does not mark trusted certificates in a PKCS12 store, so all certificates of such a store are treated as trusted.
//!
//! A location may be a directory, such as a mounted Kubernetes Secret. `tls.key` and `tls.crt` form the key store, and all other
//! `.crt` files form the trust store.

use std::path::{Path, PathBuf};
use std::{fs, io};

use p12_keystore::Pkcs12Archive;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};

use super::{jks, pem};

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
    #[error("not a PKCS12 store, or its password is wrong: {0}")]
    Pkcs12(p12_keystore::error::Error),
    #[error("the JKS store is truncated")]
    JksTruncated,
    #[error("the password of the JKS store is wrong, or the file is damaged")]
    JksDigest,
    #[error("ssl.key.password does not decrypt the private key")]
    JksKeyPassword,
    #[error("the JKS store has an entry of the unknown type {0}")]
    JksEntryType(u32),
    #[error("the data is neither a JKS nor a PKCS12 store, and contains no certificate in PEM")]
    UnknownFormat,
    #[error("a PEM BEGIN line is not terminated")]
    PemBegin,
    #[error("invalid PEM: the end of {label} is missing")]
    PemEnd { label: String },
    #[error("{label} cannot be read: {error}")]
    PemSection { label: String, error: rustls::pki_types::pem::Error },
    #[error("{label} is encrypted in a way that is no longer safe: convert it with openssl pkcs8 -topk8")]
    LegacyEncryption { label: String },
    #[error("the private key is encrypted, and ssl.key.password is not set")]
    NoKeyPassword,
    #[error("ENCRYPTED PRIVATE KEY: {0}")]
    EncryptedKeyPem(pkcs8::der::Error),
    #[error("ENCRYPTED PRIVATE KEY: {0}")]
    EncryptedKeyInfo(pkcs8::Error),
    #[error("the private key cannot be decrypted with ssl.key.password: {0}")]
    Decrypt(pkcs8::Error),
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
#[derive(Debug, Default)]
pub(super) struct Contents {
    /// The first private key that has a certificate.
    pub(super) identity: Option<Identity>,
    pub(super) trusted: Vec<CertificateDer<'static>>,
}

/// The raw bytes of a store and its passwords.
pub(super) struct Source {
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
        bytes.extend(fs::read(&file).map_err(failed)?);
        if file != location {
            bytes.push(b'\n');
        }
    }
    Ok(bytes)
}

pub(super) fn is_pem(bytes: &[u8]) -> bool {
    !bytes.starts_with(&jks::MAGIC) && bytes.first() != Some(&0x30)
}

pub(super) fn read(source: &Source) -> Result<Contents, StoreError> {
    if source.bytes.starts_with(&jks::MAGIC) {
        jks::read(source)
    } else if source.bytes.first() == Some(&0x30) {
        pkcs12(source)
    } else {
        pem::read(source)
    }
}

fn pkcs12(source: &Source) -> Result<Contents, StoreError> {
    let password = source.password.as_deref().unwrap_or_default();
    let archive = Pkcs12Archive::from_pkcs12(&source.bytes, password).map_err(StoreError::Pkcs12)?;
    let der = |certificate: &p12_keystore::Certificate| CertificateDer::from(certificate.as_der().to_vec());
    let identity = archive.keys.iter().find_map(|key| {
        let id = key.local_key_id.as_ref().map(AsRef::<[u8]>::as_ref);
        let is_own = |bag: &&p12_keystore::CertificateBag| id.is_some() && bag.local_key_id.as_deref() == id;
        let own = archive.certs.iter().find(is_own).or(archive.certs.first().filter(|_| id.is_none()))?;
        let mut chain = vec![&own.cert];
        // Each CA is added at most once, so the loop terminates.
        while let Some(last) = chain.last().filter(|last| last.subject() != last.issuer()) {
            let issuer =
                archive.certs.iter().map(|bag| &bag.cert).find(|cert| cert.subject() == last.issuer());
            let Some(issuer) = issuer.filter(|issuer| !chain.contains(issuer)) else { break };
            chain.push(issuer);
        }
        let key = PrivatePkcs8KeyDer::from(key.key.as_der().to_vec()).into();
        Some(Identity { chain: chain.into_iter().map(der).collect(), key })
    });
    let is_marked = archive.certs.iter().any(|bag| bag.trusted);
    let is_trusted =
        |bag: &&p12_keystore::CertificateBag| !is_marked || bag.trusted || bag.local_key_id.is_some();
    let trusted = archive.certs.iter().filter(is_trusted).map(|bag| der(&bag.cert)).collect();
    Ok(Contents { identity, trusted })
}
