//! Hostname verification. An address must be an alternative name. A DNS name must match an alternative DNS name, or the most
//! specific common name if there is none.
//!
//! Source: `HostnameChecker` of OpenJDK.

use std::net::IpAddr;

use rustls::CertificateError;
use rustls::pki_types::ServerName;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

use crate::security::asn1;

pub(super) fn check(
    certificate: &X509Certificate<'_>,
    expected: &ServerName<'_>,
) -> Result<(), CertificateError> {
    let (mut presented, mut addresses) = (Vec::<String>::new(), Vec::<IpAddr>::new());
    for name in alternative_names(certificate)? {
        match name {
            GeneralName::DNSName(name) => presented.push((*name).to_owned()),
            GeneralName::IPAddress(bytes) => addresses.extend(address(bytes)),
            _ => {}
        }
    }
    if presented.is_empty() {
        presented.extend(common_name(certificate).filter(|name| name.parse::<IpAddr>().is_err()));
    }
    let is_valid = match expected {
        ServerName::IpAddress(address) => addresses.contains(&IpAddr::from(*address)),
        ServerName::DnsName(name) => presented.iter().any(|pattern| matches_dns_name(pattern, name.as_ref())),
        _ => false,
    };
    if is_valid {
        return Ok(());
    }
    presented.extend(addresses.iter().map(ToString::to_string));
    Err(CertificateError::NotValidForNameContext { expected: expected.to_owned(), presented })
}

pub(super) fn alternative_names<'a>(
    certificate: &'a X509Certificate<'a>,
) -> Result<&'a [GeneralName<'a>], CertificateError> {
    let extension = certificate.subject_alternative_name().map_err(|_| CertificateError::BadEncoding)?;
    Ok(extension.map(|extension| extension.value.general_names.as_slice()).unwrap_or_default())
}

pub(super) fn common_name(certificate: &X509Certificate<'_>) -> Option<String> {
    asn1::text(certificate.subject().iter_common_name().last()?.attr_value())
}

pub(super) fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes)
        .map(IpAddr::from)
        .or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}

/// Matches a DNS name against a pattern. One wildcard may stand for the first label or a part of it.
pub(super) fn matches_dns_name(pattern: &str, name: &str) -> bool {
    let [pattern, name] = [pattern, name].map(|text| text.trim_end_matches('.').to_ascii_lowercase());
    match pattern.split_once('*') {
        Some((start, end)) if !start.contains('.') && end.contains('.') => {
            let matched = name.strip_prefix(start).and_then(|rest| rest.strip_suffix(end));
            matched.is_some_and(|matched| !matched.contains('.'))
        }
        _ => pattern == name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_matches_one_label() {
        for (pattern, name, expected) in [
            ("broker.example", "BROKER.example", true),
            ("*.example", "a.example", true),
            ("*.example", "a.b.example", false),
            ("*.example", "example", false),
            ("kafka-*.example", "kafka-1.example", true),
            ("kafka-*.example", "other-1.example", false),
            ("a.*.example", "a.b.example", false),
            ("*", "localhost", false),
            ("a.example", "b.example", false),
        ] {
            assert_eq!(matches_dns_name(pattern, name), expected, "{pattern} {name}");
        }
    }
}
