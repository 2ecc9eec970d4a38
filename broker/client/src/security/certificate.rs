//! Reads the subject, alternative names and expiry of a certificate. The subject is formatted as in Java.

use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer as _;
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

use super::asn1;

/// Attributes that have a keyword in RFC 2253. Other attributes are formatted as an OID and a hexadecimal value.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.25", "DC"),
    ("0.9.2342.19200300.100.1.1", "UID"),
];
/// Characters of a value that need a backslash.
const SPECIAL: &str = ",=+<>#;\"\\";

/// The identity and expiry time of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certificate {
    /// The subject, in RFC 2253 format.
    pub subject: String,
    /// The subject alternative names: DNS names and addresses.
    pub names: Vec<String>,
    /// The expiry time, in seconds since the Unix epoch.
    pub expires_at: i64,
}

impl Certificate {
    /// Parses a DER certificate. Returns `None` if it is invalid.
    pub fn parse(der: &CertificateDer<'_>) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let extension = certificate.subject_alternative_name().ok()?;
        let names = extension.map(|extension| extension.value.general_names.as_slice()).unwrap_or_default();
        let names = names.iter().map(|name| match name {
            GeneralName::DNSName(name) => (*name).to_owned(),
            other => format!("{other}"),
        });
        Some(Self {
            subject: distinguished_name(certificate.subject()),
            names: names.collect(),
            expires_at: certificate.validity().not_after.timestamp(),
        })
    }
}

/// A distinguished name in a form for comparisons: the attributes of each of its parts.
pub(super) type CanonicalName = Vec<Vec<CanonicalAttribute>>;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CanonicalAttribute {
    Text { oid: Vec<u8>, words: Vec<String> },
    Binary { oid: Vec<u8>, der: Vec<u8> },
}

/// Parses exactly one DER certificate.
pub(super) fn decode(der: &[u8]) -> Option<X509Certificate<'_>> {
    let (rest, certificate) = X509Certificate::from_der(der).ok()?;
    rest.is_empty().then_some(certificate)
}

/// Names are equal regardless of string type, case and repeated spaces (RFC 5280 section 7.1).
pub(super) fn canonical(name: &X509Name<'_>) -> CanonicalName {
    let convert = |attribute: &AttributeTypeAndValue<'_>| {
        let (oid, value) = (attribute.attr_type().as_bytes().to_vec(), attribute.attr_value());
        match asn1::text(value) {
            Some(text) => CanonicalAttribute::Text {
                oid,
                words: text.split_whitespace().map(str::to_lowercase).collect(),
            },
            None => CanonicalAttribute::Binary { oid, der: encoded(value.tag().0, value.data) },
        }
    };
    let mut parts: CanonicalName = name.iter().map(|part| part.iter().map(convert).collect()).collect();
    parts.iter_mut().for_each(|part| part.sort());
    parts
}

pub(super) fn is_self_issued(certificate: &X509Certificate<'_>) -> bool {
    canonical(certificate.subject()) == canonical(certificate.issuer())
}

/// Formats a name like Java's `X500Principal.getName()`: last attribute first, without spaces between attributes.
pub(super) fn distinguished_name(name: &X509Name<'_>) -> String {
    let mut parts: Vec<String> =
        name.iter().map(|part| part.iter().map(attribute).collect::<Vec<_>>().join("+")).collect();
    parts.reverse();
    parts.join(",")
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    let number = attribute.attr_type().to_id_string();
    let word = KEYWORDS.iter().find(|(known, _)| *known == number).map(|(_, word)| *word);
    match (word, asn1::text(attribute.attr_value())) {
        (Some(word), Some(value)) => format!("{word}={}", escaped(&value)),
        _ => {
            let value = attribute.attr_value();
            // Like Java, print the whole DER encoding of the value, including its tag and length.
            format!("{}=#{}", word.unwrap_or(&number), hex::encode(encoded(value.tag().0, value.data)))
        }
    }
}

fn escaped(value: &str) -> String {
    // Only leading and trailing spaces and carriage returns are escaped.
    let first = value.len() - value.trim_start_matches([' ', '\r']).len();
    let end = value.trim_end_matches([' ', '\r']).len();
    let mut text = String::with_capacity(value.len());
    for (at, letter) in value.char_indices() {
        if SPECIAL.contains(letter) || at < first || at >= end {
            text.push('\\');
        }
        text.push(letter);
    }
    text.replace('\0', r"\00")
}

/// Encodes a value in DER.
fn encoded(tag: u32, data: &[u8]) -> Vec<u8> {
    let mut bytes: Vec<u8> = match u8::try_from(tag) {
        Ok(tag) if tag < 0x1f => vec![tag],
        // A tag that does not fit in the first byte is written as 0x1f, followed by seven bits of the tag per byte. The high bit
        // is set in all of those bytes except the last.
        _ => {
            let group = |index: u32| ((tag >> (7 * index)) & 0x7f) as u8 | (u8::from(index > 0) << 7);
            std::iter::once(0x1f).chain((0..=tag.ilog2() / 7).rev().map(group)).collect()
        }
    };
    match u8::try_from(data.len()) {
        Ok(length) if length < 0x80 => bytes.push(length),
        _ => {
            let length = data.len().to_be_bytes();
            let length = &length[length.iter().take_while(|byte| **byte == 0).count()..];
            bytes.push(0x80 | u8::try_from(length.len()).expect("a usize has at most 8 bytes"));
            bytes.extend(length);
        }
    }
    bytes.extend(data);
    bytes
}
