//! Metrics for the certificates that this process presents and trusts. They are also served on a separate page, which the
//! operator polls during a CA rotation.

use std::fmt;

use crate::broker::Broker;
use crate::metrics::{Family, Page, family};
use crate::security::{CertificateInfo, LoadedCertificate};

const EXPIRY: Family = family(
    "milena_certificate_expiry_timestamp_seconds",
    "Expiry time of the certificate of a listener, in seconds since the Unix epoch",
);
const INFO: Family =
    family("milena_certificate_info", "Always 1; the label is the SHA-256 of the certificate of a listener");
const TRUSTED: Family = family(
    "milena_trusted_certificate_expiry_timestamp_seconds",
    "Expiry time of each certificate that a listener trusts, labelled with its SHA-256",
);
const STALE: Family = family(
    "milena_certificate_stale",
    "1 if changed keys or certificates cannot be loaded, so that the previous ones are still in use",
);

pub(super) fn write(broker: Option<&Broker>, page: &mut Page<'_>) -> fmt::Result {
    let infos: Vec<_> =
        broker.map(|broker| broker.config.security.certificates().collect()).unwrap_or_default();
    let expiry = |infos: &CertificateInfo<'_>| infos.certificate.expires_at;
    page.gauges(EXPIRY, infos.iter().map(|infos| ([("listener", infos.listener)], expiry(infos))))?;
    page.gauges(INFO, infos.iter().map(|infos| (labels(infos.listener, &infos.certificate), 1)))?;
    let trusted =
        infos.iter().flat_map(|infos| infos.trusted.iter().map(|certificate| (infos.listener, certificate)));
    page.gauges(
        TRUSTED,
        trusted.map(|(listener, certificate)| (labels(listener, certificate), certificate.expires_at)),
    )?;
    page.gauges(STALE, infos.iter().map(|infos| ([("listener", infos.listener)], i64::from(infos.is_stale))))
}

fn labels<'a>(listener: &'a str, certificate: &'a LoadedCertificate) -> [(&'static str, &'a str); 2] {
    [("listener", listener), ("sha256", &certificate.fingerprint)]
}
