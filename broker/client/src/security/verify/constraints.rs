//! Name constraints: the names for which a CA may issue certificates. A name that cannot be compared with a constraint of its
//! type is rejected.
//!
//! Source: RFC 5280 section 4.2.1.10, and `NameConstraintsExtension` of OpenJDK.

use std::mem::discriminant;
use std::net::IpAddr;

use rustls::CertificateError;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, GeneralSubtree, NameConstraints, ParsedExtension};
use x509_parser::oid_registry::OID_X509_EXT_NAME_CONSTRAINTS;

use super::host::{alternative_names, common_name, matches_dns_name, octets};
use super::rules::violation;
use crate::security::asn1;
use crate::security::certificate::{canonical, is_self_issued};

/// Maximum product of the constraints of a CA and the names of a certificate.
const COMPARISONS_MAX: usize = 100_000;

/// Checks the certificates below `ca`, of which the leaf is the first. With `checks_common_name`, a common name of the leaf that
/// has the form of a host counts as an alternative name, unless the leaf has one of that type.
pub(super) fn check(
    ca: &X509Certificate<'_>,
    issued: &[&X509Certificate<'_>],
    checks_common_name: bool,
) -> Result<(), CertificateError> {
    let unreadable = || violation(ca, "has malformed or unsupported name constraints");
    let extension = ca.get_extension_unique(&OID_X509_EXT_NAME_CONSTRAINTS).map_err(|_| unreadable())?;
    let Some(extension) = extension else { return Ok(()) };
    let ParsedExtension::NameConstraints(limits) = extension.parsed_extension() else {
        return Err(unreadable());
    };
    let subtrees = limits.permitted_subtrees.iter().chain(&limits.excluded_subtrees).flatten();
    let count = subtrees.filter(|subtree| !matches!(subtree.base, GeneralName::Invalid(..))).count();
    // The parser omits malformed lists, and the minimum and maximum of a subtree.
    if count_fields(extension.value) != Some(count) {
        return Err(unreadable());
    }
    for (index, certificate) in issued.iter().enumerate() {
        if index == 0 || !is_self_issued(certificate) {
            if alternative_names(certificate)?.len() * count > COMPARISONS_MAX {
                return Err(violation(
                    ca,
                    &format!("has name constraints that need more than {COMPARISONS_MAX} comparisons"),
                ));
            }
            if let Some(name) = forbidden_name(limits, certificate, index == 0 && checks_common_name)? {
                return Err(violation(ca, &format!("has name constraints that do not permit {name:?}")));
            }
        }
    }
    Ok(())
}

/// Returns whether Java treats the common name as a host. It does not for a user name such as `svc_orders`.
pub(super) fn has_host_as_common_name(certificate: &X509Certificate<'_>) -> bool {
    let is_label = |label: &str| {
        label.starts_with(|first: char| first.is_ascii_alphanumeric())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    common_name(certificate)
        .is_some_and(|name| name.parse::<IpAddr>().is_ok() || name.split('.').all(is_label))
}

/// Counts the fields of all subtrees of an encoded extension.
fn count_fields(extension: &[u8]) -> Option<usize> {
    let mut count = 0;
    for list in asn1::sequence(extension)? {
        for subtree in asn1::values(list.data)? {
            count += asn1::values(subtree.data)?.len();
        }
    }
    Some(count)
}

fn forbidden_name(
    limits: &NameConstraints<'_>,
    certificate: &X509Certificate<'_>,
    checks_common_name: bool,
) -> Result<Option<String>, CertificateError> {
    let subject = certificate.subject();
    let common = common_name(certificate).filter(|_| checks_common_name).unwrap_or_default();
    let address = common.parse::<IpAddr>().ok().map(octets);
    let mut names: Vec<GeneralName<'_>> = alternative_names(certificate)?.to_vec();
    if names.is_empty() {
        for email in subject.iter_email() {
            names.push(GeneralName::RFC822Name(email.as_str().map_err(|_| CertificateError::BadEncoding)?));
        }
    }
    let host = match &address {
        Some(address) => Some(GeneralName::IPAddress(address)),
        None => is_host(&common).then_some(GeneralName::DNSName(&common)),
    };
    let host = host.filter(|host| !names.iter().any(|name| has_same_type(name, host)));
    names.extend(host);
    if subject.iter().next().is_some() {
        names.push(GeneralName::DirectoryName(subject.clone()));
    }
    Ok(names.iter().find(|name| !is_permitted(limits, name)).map(ToString::to_string))
}

fn is_permitted(limits: &NameConstraints<'_>, name: &GeneralName<'_>) -> bool {
    let applies = |subtree: &&GeneralSubtree<'_>| has_same_type(&subtree.base, name);
    let permitted: Vec<_> = limits.permitted_subtrees.iter().flatten().filter(applies).collect();
    let mut excluded = limits.excluded_subtrees.iter().flatten().filter(applies);
    !matches!(name, GeneralName::Invalid(..))
        && (permitted.is_empty()
            || permitted.iter().any(|subtree| contains(&subtree.base, name) == Some(true)))
        && excluded.all(|subtree| is_outside(&subtree.base, name))
}

fn has_same_type<'a>(left: &GeneralName<'a>, right: &GeneralName<'a>) -> bool {
    discriminant(left) == discriminant(right)
}

fn is_outside(base: &GeneralName<'_>, name: &GeneralName<'_>) -> bool {
    match (base, name) {
        // A wildcard must not cover an excluded host.
        (GeneralName::DNSName(host), GeneralName::DNSName(pattern)) if matches_dns_name(pattern, host) => {
            false
        }
        _ => contains(base, name) == Some(false),
    }
}

/// Returns whether `name` is in the subtree `base`, or `None` if they cannot be compared.
fn contains(base: &GeneralName<'_>, name: &GeneralName<'_>) -> Option<bool> {
    match (base, name) {
        (GeneralName::DNSName(base), GeneralName::DNSName(name)) => {
            Some(contains_host(base, name)? || contains_host(&format!(".{base}"), name)?)
        }
        (GeneralName::IPAddress(base), GeneralName::IPAddress(address)) if matches!(base.len(), 8 | 32) => {
            let (network, mask) = base.split_at(base.len() / 2);
            let mut bytes = address.iter().zip(network).zip(mask);
            Some(
                address.len() == network.len()
                    && bytes.all(|((own, network), mask)| (own ^ network) & mask == 0),
            )
        }
        (GeneralName::DirectoryName(base), GeneralName::DirectoryName(name)) => {
            Some(canonical(name).starts_with(&canonical(base)))
        }
        (GeneralName::RFC822Name(base), GeneralName::RFC822Name(name)) => {
            Some(base.eq_ignore_ascii_case(name) || contains_host(base, name.rsplit_once('@')?.1)?)
        }
        (GeneralName::URI(base), GeneralName::URI(name)) => {
            contains_host(base, name.parse::<::http::Uri>().ok()?.host()?)
        }
        _ => None,
    }
}

/// An empty `base` contains all hosts. With a leading dot it contains all subdomains, and otherwise one host.
fn contains_host(base: &str, host: &str) -> Option<bool> {
    let [base, host] = [base, host].map(|name| name.trim_end_matches('.').to_ascii_lowercase());
    is_host(&host)
        .then(|| base.is_empty() || base == host || (base.starts_with('.') && host.ends_with(&base)))
}

/// Includes every pattern that hostname verification can match.
fn is_host(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.*".contains(&byte))
}
