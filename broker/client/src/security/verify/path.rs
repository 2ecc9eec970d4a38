//! Finds a path of valid signatures from the peer's certificate to a trusted certificate.
//!
//! The peer may send its CA certificates in any order, and may send unrelated ones. A path is accepted only if it also passes
//! [`rules::check_path`]. Otherwise, the search continues, because a CA can have several certificates.

use rustls::CertificateError;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::certificate::X509Certificate;

use super::rules::{self, Role};
use crate::security::certificate::{CanonicalName, canonical, decode};
use crate::security::signature;
use crate::security::tls_error::rejection;

/// Maximum number of certificates in a path, without the trusted one.
const LENGTH_MAX: usize = 10;
/// Maximum number of signatures that one peer can make this process verify.
const SIGNATURES_MAX: usize = 100;

/// A certificate that may have issued another one.
#[derive(Debug)]
pub(super) struct Issuer<'a> {
    der: CertificateDer<'a>,
    subject: CanonicalName,
}

impl<'a> Issuer<'a> {
    pub(super) fn new(der: CertificateDer<'a>) -> Option<Self> {
        let subject = canonical(decode(&der)?.subject());
        Some(Self { der, subject })
    }
}

/// Checks that `leaf` is trusted itself, or has a valid path through the `sent` certificates to a `trusted` one.
pub(super) fn check(
    leaf: &X509Certificate<'_>,
    sent: &[CertificateDer<'_>],
    trusted: &[Issuer<'_>],
    role: Role,
    now: UnixTime,
) -> Result<(), CertificateError> {
    signature::check_key(leaf).map_err(|error| rejection(error.0))?;
    if trusted.iter().any(|known| *known.der == *leaf.as_raw()) {
        return rules::check_certificate(leaf, now);
    }
    let sent: Vec<_> = sent.iter().cloned().filter_map(Issuer::new).collect();
    Search { trusted, sent: &sent, role, now, signatures: 0 }.extend(&[leaf])
}

struct Search<'a> {
    trusted: &'a [Issuer<'a>],
    sent: &'a [Issuer<'a>],
    role: Role,
    now: UnixTime,
    signatures: usize,
}

impl Search<'_> {
    /// Tries each issuer of the last certificate of `path`. Returns the most specific error if none succeeds.
    fn extend(&mut self, path: &[&X509Certificate<'_>]) -> Result<(), CertificateError> {
        let last = path.last().expect("a path starts with the leaf");
        let name = canonical(last.issuer());
        let trusted = self.trusted.iter().map(|issuer| (issuer, true));
        let sent = self.sent.iter().filter(|issuer| path.iter().all(|used| *used.as_raw() != *issuer.der));
        let candidates = trusted.chain(sent.map(|issuer| (issuer, false)));
        let mut failure = CertificateError::UnknownIssuer;
        for (issuer, is_trusted) in candidates.filter(|(issuer, _)| issuer.subject == name) {
            self.signatures += 1;
            if self.signatures > SIGNATURES_MAX || path.len() > LENGTH_MAX {
                return Err(rejection(format!(
                    "its chain exceeds the limit of {LENGTH_MAX} certificates or {SIGNATURES_MAX} signature checks"
                )));
            }
            let issuer = decode(&issuer.der).ok_or(CertificateError::BadEncoding)?;
            let checked = signature::check_certificate(last, &issuer).and_then(|()| {
                if is_trusted {
                    return rules::check_path(path, &issuer, self.role, self.now);
                }
                let mut longer: Vec<&X509Certificate<'_>> = path.to_vec();
                longer.push(&issuer);
                self.extend(&longer)
            });
            let Err(error) = checked else { return Ok(()) };
            if specificity(&error) > specificity(&failure) {
                failure = error;
            }
        }
        Err(failure)
    }
}

fn specificity(error: &CertificateError) -> u8 {
    match error {
        CertificateError::UnknownIssuer => 0,
        CertificateError::BadSignature => 1,
        _ => 2,
    }
}
