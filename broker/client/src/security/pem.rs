//! Reads PEM from files and config values. Config values are often on one line, with spaces instead of line breaks.
//!
//! Like Kafka's `PemParser`, this accepts any number of dashes, header lines, and words before the type in a label.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use rustls::pki_types::CertificateDer;

use super::asn1;
use super::stores::{Contents, KeyEntry, Purpose, Source, StoreError};

pub(super) const BEGIN: &str = "-BEGIN";

pub(super) fn read(source: &Source, purpose: Purpose) -> Result<Contents, StoreError> {
    let text = String::from_utf8_lossy(&source.bytes);
    let (mut key, mut trusted) = (None, Vec::new());
    for section in text.split(BEGIN).skip(1) {
        let (label, rest) = section.split_once('-').ok_or(StoreError::PemBegin)?;
        let label = label.split_whitespace().collect::<Vec<_>>().join(" ");
        if label.ends_with("CERTIFICATE") {
            let der = decode(label, rest)?;
            if asn1::sequence(&der).is_none() {
                return Err(StoreError::PemCertificate { number: trusted.len() + 1 });
            }
            // OpenSSL appends its own settings to a TRUSTED CERTIFICATE.
            let appended = x509_parser::parse_x509_certificate(&der).map_or(0, |(rest, _)| rest.len());
            trusted.push(CertificateDer::from(der[..der.len() - appended].to_vec()));
        } else if label.ends_with("PRIVATE KEY") && purpose == Purpose::Keys && key.is_none() {
            key = Some(decode(label, rest)?);
        }
    }
    if key.is_none() && trusted.is_empty() {
        return Err(if text.contains("BEGIN PKCS7") { StoreError::Pkcs7 } else { StoreError::UnknownFormat });
    }
    let key = key.map(|der| KeyEntry { alias: String::new(), der, chain: trusted.clone() });
    Ok(Contents { keys: key.into_iter().collect(), trusted })
}

/// Decodes the text that follows the label of a section.
fn decode(label: String, text: &str) -> Result<Vec<u8>, StoreError> {
    let Some((body, _)) = text.split_once("-END") else { return Err(StoreError::PemEnd { label }) };
    if body.contains("DEK-Info:") {
        return Err(StoreError::LegacyEncryption { label });
    }
    let lines = body.trim_matches('-').split(['\r', '\n']).filter(|line| !line.contains(':'));
    let letters: String = lines.flat_map(str::split_whitespace).collect();
    STANDARD_NO_PAD.decode(letters.trim_end_matches('=')).map_err(|_| StoreError::PemSection { label })
}
