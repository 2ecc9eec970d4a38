//! Parses a PEM certificate into the fields that the operator needs.

use std::net::{Ipv4Addr, Ipv6Addr};

use k8s_openapi::jiff::Timestamp;
use milena_client::security::fingerprint;
use rcgen::{KeyPair, PublicKeyData as _};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::pem::Pem;

use super::Ca;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Certificate {
    pub(crate) not_before: Timestamp,
    pub(crate) not_after: Timestamp,
    /// Empty if the subject has none.
    pub(super) common_name: String,
    /// DER-encoded, like `issuer`.
    pub(super) subject: Vec<u8>,
    pub(super) issuer: Vec<u8>,
    /// True if the basic constraints and the key usage allow signing certificates.
    pub(super) is_ca: bool,
    /// The fingerprint, in the form that broker metrics report.
    pub(crate) fingerprint: String,
    /// The subject alternative names: DNS names and IP addresses.
    pub(crate) names: Vec<String>,
    /// DER-encoded.
    public_key: Vec<u8>,
    /// The subject key identifier. This field and `authority_key_id` are each empty if the certificate lacks that X.509
    /// extension.
    pub(super) key_id: Vec<u8>,
    authority_key_id: Vec<u8>,
}

impl Certificate {
    /// Parses the first certificate in `pem`. Returns `None` if no certificate can be parsed.
    pub(crate) fn read(pem: &str) -> Option<Self> {
        let mut sections = Pem::iter_from_buffer(pem.as_bytes()).map_while(Result::ok);
        let certificate = sections.find(|section| section.label == "CERTIFICATE")?;
        Self::parse(&certificate.parse_x509().ok()?, fingerprint(&certificate.contents))
    }

    fn parse(certificate: &X509Certificate<'_>, fingerprint: String) -> Option<Self> {
        let at = |time: x509_parser::time::ASN1Time| Timestamp::from_second(time.timestamp()).ok();
        let names = certificate.subject_alternative_name().ok()?;
        let names = names.map(|extension| extension.value.general_names.as_slice()).unwrap_or_default();
        let (mut key_id, mut authority_key_id) = (Vec::new(), Vec::new());
        for extension in certificate.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::SubjectKeyIdentifier(id) => key_id = id.0.to_vec(),
                ParsedExtension::AuthorityKeyIdentifier(id) => {
                    authority_key_id = id.key_identifier.as_ref().map(|id| id.0.to_vec()).unwrap_or_default();
                }
                _ => {}
            }
        }
        let common_name = certificate.subject().iter_common_name().find_map(|name| name.as_str().ok());
        let may_sign = certificate.key_usage().ok()?.is_none_or(|usage| usage.value.key_cert_sign());
        Some(Self {
            not_before: at(certificate.validity().not_before)?,
            not_after: at(certificate.validity().not_after)?,
            common_name: common_name.unwrap_or_default().to_owned(),
            subject: certificate.subject().as_raw().to_vec(),
            issuer: certificate.issuer().as_raw().to_vec(),
            is_ca: certificate.is_ca() && may_sign,
            fingerprint,
            names: names.iter().filter_map(name).collect(),
            public_key: certificate.public_key().raw.to_vec(),
            key_id,
            authority_key_id,
        })
    }

    /// Returns true if the PEM private key `key` matches this certificate.
    pub(crate) fn has_key(&self, key: &str) -> bool {
        KeyPair::from_pem(key.trim()).is_ok_and(|key| key.subject_public_key_info() == self.public_key)
    }

    pub(super) fn is_valid_at(&self, now: Timestamp) -> bool {
        (self.not_before..self.not_after).contains(&now)
    }

    /// Returns true if `other` names this certificate as its issuer. Key identifiers are compared if both are present.
    pub(super) fn is_issuer_of(&self, other: &Self) -> bool {
        let (own, named) = (&self.key_id, &other.authority_key_id);
        self.subject == other.issuer && (own.is_empty() || named.is_empty() || own == named)
    }

    /// Returns true if `ca` signed this certificate, judging by the key identifiers and the issuer name.
    pub(crate) fn is_signed_by(&self, ca: &Ca) -> bool {
        Self::read(ca.certificate()).is_some_and(|parsed| {
            !parsed.key_id.is_empty()
                && parsed.key_id == self.authority_key_id
                && parsed.subject == self.issuer
        })
    }
}

fn name(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(octets) => match octets.len() {
            4 => <[u8; 4]>::try_from(*octets).ok().map(|octets| Ipv4Addr::from(octets).to_string()),
            _ => <[u8; 16]>::try_from(*octets).ok().map(|octets| Ipv6Addr::from(octets).to_string()),
        },
        _ => None,
    }
}
