//! The rules for a certificate path whose signatures are valid: validity, extensions, and each CA's right to issue.
//!
//! The trusted certificate at the end of a path is configuration. As in Java, it must be a CA or have version 1, and its
//! validity, path length and other extensions do not apply. Unlike in Java, its name constraints apply.
//!
//! Source: RFC 5280 section 6, and `PKIXValidator`, `ConstraintsChecker`, `KeyChecker` and `EndEntityChecker` of OpenJDK.

use std::time::Duration;

use rustls::CertificateError;
use rustls::pki_types::UnixTime;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{ParsedExtension, X509Extension};
use x509_parser::time::ASN1Time;
use x509_parser::x509::X509Version;

use super::constraints;
use crate::security::certificate::{distinguished_name, is_self_issued};
use crate::security::tls_error::rejection;

/// Extensions that must be readable even if they are not critical: key usage, alternative names, basic constraints, name
/// constraints, policy constraints and extended key usage.
const RESTRICTIONS: [&str; 6] =
    ["2.5.29.15", "2.5.29.17", "2.5.29.19", "2.5.29.30", "2.5.29.36", "2.5.29.37"];
const ANY_POLICY: &str = "2.5.29.32.0";

/// The side of the connection that presents the certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Server,
    Client,
}

/// Checks a path. It starts with the leaf, and `anchor` is the trusted certificate that signed its last certificate.
pub(super) fn check_path(
    path: &[&X509Certificate<'_>],
    anchor: &X509Certificate<'_>,
    role: Role,
    now: UnixTime,
) -> Result<(), CertificateError> {
    if anchor.version() == X509Version::V3 || !anchor.extensions().is_empty() {
        check_ca(anchor)?;
    }
    let checks_common_name = role == Role::Server || constraints::has_host_as_common_name(path[0]);
    for (index, certificate) in path.iter().enumerate().rev() {
        check_certificate(certificate, now)?;
        let issued = &path[..index];
        if issued.is_empty() {
            check_usage(certificate, role)?;
        } else {
            check_ca(certificate)?;
            check_length(certificate, issued)?;
            constraints::check(certificate, issued, checks_common_name)?;
        }
        if requires_policy(certificate, index) && !has_common_policy(path) {
            return Err(violation(
                certificate,
                "requires a certificate policy that the whole chain has, without mappings",
            ));
        }
    }
    // The common name of a client is a user name, which Java does not compare with the constraints of the anchor.
    constraints::check(anchor, path, role == Role::Server)
}

/// Checks the validity period, and that all extensions that restrict the certificate are understood.
pub(super) fn check_certificate(
    certificate: &X509Certificate<'_>,
    now: UnixTime,
) -> Result<(), CertificateError> {
    let unix = |time: ASN1Time| {
        UnixTime::since_unix_epoch(Duration::from_secs(time.timestamp().max(0).cast_unsigned()))
    };
    let (not_before, not_after) =
        (unix(certificate.validity().not_before), unix(certificate.validity().not_after));
    if now > not_after {
        return Err(CertificateError::ExpiredContext { time: now, not_after });
    }
    if now < not_before {
        return Err(CertificateError::NotValidYetContext { time: now, not_before });
    }
    let has_valid_version = match certificate.version() {
        X509Version::V1 | X509Version::V2 => {
            certificate.extensions().is_empty() && certificate.subject().iter().next().is_some()
        }
        version => version == X509Version::V3,
    };
    if !has_valid_version || certificate.extensions_map().is_err() {
        return Err(CertificateError::BadEncoding);
    }
    for extension in certificate.extensions() {
        let (oid, parsed) = (extension.oid.to_id_string(), extension.parsed_extension());
        if parsed.error().is_some() && RESTRICTIONS.contains(&oid.as_str()) {
            return Err(violation(certificate, &format!("has the malformed extension {oid}")));
        }
        if extension.critical && !may_be_critical(parsed) {
            return Err(violation(certificate, &format!("has the unsupported critical extension {oid}")));
        }
    }
    Ok(())
}

/// Returns an error whose message is the subject of `certificate`, followed by `reason`.
pub(super) fn violation(certificate: &X509Certificate<'_>, reason: &str) -> CertificateError {
    rejection(format!("{:?} {reason}", distinguished_name(certificate.subject())))
}

fn may_be_critical(extension: &ParsedExtension<'_>) -> bool {
    match extension {
        ParsedExtension::CertificatePolicies(policies) => {
            policies.iter().all(|policy| policy.policy_qualifiers.is_none())
        }
        ParsedExtension::BasicConstraints(_)
        | ParsedExtension::KeyUsage(_)
        | ParsedExtension::ExtendedKeyUsage(_)
        | ParsedExtension::SubjectAlternativeName(_)
        | ParsedExtension::NameConstraints(_)
        | ParsedExtension::PolicyConstraints(_)
        | ParsedExtension::PolicyMappings(_)
        | ParsedExtension::InhibitAnyPolicy(_) => true,
        _ => false,
    }
}

fn check_ca(ca: &X509Certificate<'_>) -> Result<(), CertificateError> {
    if !ca.is_ca() {
        return Err(violation(ca, "signed a certificate but is not a CA: it lacks basicConstraints=CA:TRUE"));
    }
    if !ca.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign())) {
        return Err(violation(ca, "signed a certificate but lacks keyUsage=keyCertSign"));
    }
    Ok(())
}

fn check_length(ca: &X509Certificate<'_>, issued: &[&X509Certificate<'_>]) -> Result<(), CertificateError> {
    let basic = ca.basic_constraints().map_err(|_| CertificateError::BadEncoding)?;
    let count = issued.iter().skip(1).filter(|lower| !is_self_issued(lower)).count();
    match basic.and_then(|basic| basic.value.path_len_constraint) {
        Some(limit) if count > limit as usize => {
            Err(violation(ca, &format!("has pathlen:{limit}, but the chain has more CAs below it")))
        }
        _ => Ok(()),
    }
}

/// Checks that the leaf may be used for `role`. Every supported cipher suite uses its key for a signature.
fn check_usage(leaf: &X509Certificate<'_>, role: Role) -> Result<(), CertificateError> {
    let has_identity = leaf.subject().iter().next().is_some()
        || leaf.subject_alternative_name().ok().flatten().is_some_and(|names| names.critical);
    if role == Role::Client && !has_identity {
        return Err(rejection("it has neither a subject nor a critical subjectAltName".to_owned()));
    }
    for extension in extensions(leaf) {
        let (is_allowed, needed) = match (extension, role) {
            (ParsedExtension::KeyUsage(usage), _) => (usage.digital_signature(), "keyUsage=digitalSignature"),
            (ParsedExtension::ExtendedKeyUsage(usage), Role::Server) => {
                (usage.any || usage.server_auth, "extendedKeyUsage=serverAuth")
            }
            (ParsedExtension::ExtendedKeyUsage(usage), Role::Client) => {
                (usage.any || usage.client_auth, "extendedKeyUsage=clientAuth")
            }
            (ParsedExtension::NSCertType(kind), Role::Server) => (kind.ssl_server(), "nsCertType=server"),
            (ParsedExtension::NSCertType(kind), Role::Client) => (kind.ssl_client(), "nsCertType=client"),
            _ => continue,
        };
        if !is_allowed {
            return Err(violation(leaf, &format!("lacks {needed}")));
        }
    }
    Ok(())
}

/// Returns whether `certificate` requires an explicit policy if `following` certificates are below it.
fn requires_policy(certificate: &X509Certificate<'_>, following: usize) -> bool {
    extensions(certificate).any(|extension| match extension {
        ParsedExtension::PolicyConstraints(limits) => {
            limits.require_explicit_policy.is_some_and(|skipped| following >= skipped as usize)
        }
        _ => false,
    })
}

/// Returns whether one policy is valid for the whole path. This is stricter than RFC 5280: it follows no policy mappings, and
/// `inhibitAnyPolicy` applies to all certificates.
fn has_common_policy(path: &[&X509Certificate<'_>]) -> bool {
    let (mut lists, mut allows_any) = (Vec::<Vec<String>>::new(), true);
    for certificate in path {
        let mut list = Vec::new();
        for extension in extensions(certificate) {
            match extension {
                ParsedExtension::CertificatePolicies(policies) => {
                    list.extend(policies.iter().map(|policy| policy.policy_id.to_id_string()));
                }
                ParsedExtension::InhibitAnyPolicy(_) => allows_any = false,
                ParsedExtension::PolicyMappings(_) => return false,
                _ => {}
            }
        }
        lists.push(list);
    }
    let covers = |own: &str, policy: &str| if own == ANY_POLICY { allows_any } else { own == policy };
    lists.iter().flatten().any(|policy| lists.iter().all(|list| list.iter().any(|own| covers(own, policy))))
}

fn extensions<'a>(certificate: &'a X509Certificate<'a>) -> impl Iterator<Item = &'a ParsedExtension<'a>> {
    certificate.extensions().iter().map(X509Extension::parsed_extension)
}
