//! What a certificate says, read from PEM.

use std::net::{Ipv4Addr, Ipv6Addr};

use k8s_openapi::jiff::Timestamp;
use milena_client::security::fingerprint;
use rcgen::{KeyPair, PublicKeyData as _};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::pem::Pem;

use super::Authority;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Certificate {
    pub(crate) not_before: Timestamp,
    pub(crate) not_after: Timestamp,
    pub(super) common_name: String,
    /// By what it is told from others, as the metrics of brokers have it.
    pub(crate) fingerprint: String,
    /// Names in DNS and addresses for which it stands.
    pub(crate) names: Vec<String>,
    /// In DER.
    public_key: Vec<u8>,
    /// Which key it has, and which one signed it; empty where it does not say.
    key_id: Vec<u8>,
    authority_key_id: Vec<u8>,
}

impl Certificate {
    /// The first certificate of a text; `None` where there is none.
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
        Some(Self {
            not_before: at(certificate.validity().not_before)?,
            not_after: at(certificate.validity().not_after)?,
            common_name: certificate.subject().iter_common_name().next()?.as_str().ok()?.to_owned(),
            fingerprint,
            names: names.iter().filter_map(name).collect(),
            public_key: certificate.public_key().raw.to_vec(),
            key_id,
            authority_key_id,
        })
    }

    /// Whether the private key `key`, in PEM, belongs to it.
    pub(crate) fn has_key(&self, key: &str) -> bool {
        KeyPair::from_pem(key.trim()).is_ok_and(|key| key.subject_public_key_info() == self.public_key)
    }

    /// Whether `authority` signed it.
    pub(crate) fn is_of(&self, authority: &Authority) -> bool {
        Self::read(authority.certificate())
            .is_some_and(|known| !known.key_id.is_empty() && known.key_id == self.authority_key_id)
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
