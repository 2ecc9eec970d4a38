//! Reads PEM from files and config values. Config values are often on one line, with spaces instead of line breaks.

use pkcs8::EncryptedPrivateKeyInfoRef;
use rustls::pki_types::pem::{PemObject, SectionKind};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};

use super::stores::{Contents, Identity, Source, StoreError};

const ENCRYPTED: &str = "ENCRYPTED PRIVATE KEY";
/// The line length that PEM requires.
const LINE_LENGTH: usize = 64;

pub(super) fn read(source: &Source) -> Result<Contents, StoreError> {
    let text = String::from_utf8_lossy(&source.bytes);
    let (mut key, mut certificates) = (None, Vec::new());
    for section in sections(&text) {
        let (label, lines) = section?;
        let framed = format!("-----BEGIN {label}-----\n{lines}\n-----END {label}-----\n");
        let unreadable = |error| StoreError::PemSection { label: label.to_owned(), error };
        if label.ends_with("CERTIFICATE") {
            let (_, der) = <(SectionKind, Vec<u8>)>::from_pem_slice(framed.as_bytes()).map_err(unreadable)?;
            certificates.push(CertificateDer::from(der));
        } else if label == ENCRYPTED && key.is_none() {
            key = Some(decrypted(&framed, source.key_password.as_deref())?);
        } else if label.ends_with("PRIVATE KEY") && key.is_none() {
            key = Some(PrivateKeyDer::from_pem_slice(framed.as_bytes()).map_err(unreadable)?);
        }
    }
    if key.is_none() && certificates.is_empty() {
        return Err(StoreError::UnknownFormat);
    }
    let trusted = certificates.clone();
    let identity = key.filter(|_| !certificates.is_empty()).map(|key| Identity { chain: certificates, key });
    Ok(Contents { identity, trusted })
}

fn decrypted(framed: &str, password: Option<&str>) -> Result<PrivateKeyDer<'static>, StoreError> {
    let password = password.ok_or(StoreError::NoKeyPassword)?;
    let (_, der) = pkcs8::SecretDocument::from_pem(framed).map_err(StoreError::EncryptedKeyPem)?;
    let encrypted = EncryptedPrivateKeyInfoRef::try_from(der.as_bytes());
    let encrypted = encrypted.map_err(StoreError::EncryptedKeyInfo)?;
    let plain = encrypted.decrypt(password).map_err(StoreError::Decrypt)?;
    Ok(PrivatePkcs8KeyDer::from(plain.as_bytes().to_vec()).into())
}

/// Yields the label and contents of each PEM section. The contents are rewrapped to the required line length.
fn sections(text: &str) -> impl Iterator<Item = Result<(&str, String), StoreError>> {
    let mut rest = text;
    std::iter::from_fn(move || {
        let (_, begun) = rest.split_once("-----BEGIN ")?;
        let Some((label, contents)) = begun.split_once("-----") else {
            rest = "";
            return Some(Err(StoreError::PemBegin));
        };
        let Some((contents, after)) = contents.split_once(&format!("-----END {label}-----")) else {
            rest = "";
            return Some(Err(StoreError::PemEnd { label: label.to_owned() }));
        };
        rest = after;
        if contents.contains("Proc-Type:") {
            return Some(Err(StoreError::LegacyEncryption { label: label.to_owned() }));
        }
        let letters: Vec<char> = contents.chars().filter(|letter| !letter.is_whitespace()).collect();
        let lines: Vec<String> = letters.chunks(LINE_LENGTH).map(|line| line.iter().collect()).collect();
        Some(Ok((label, lines.join("\n"))))
    })
}
