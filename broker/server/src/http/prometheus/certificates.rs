//! The certificates that this process shows to clients, and those that it trusts. A page of their own shows these alone: the
//! operator asks for it while authorities change.

use std::fmt;

use crate::broker::Broker;
use crate::metrics::{Family, Page, family};
use crate::security::{Known, Shown};

const EXPIRY: Family = family(
    "milena_certificate_expiry_timestamp_seconds",
    "When the certificate of a listener expires, since the epoch",
);
const SHOWN: Family =
    family("milena_certificate_info", "Always 1; the label is the SHA-256 of the certificate of a listener");
const TRUSTED: Family = family(
    "milena_trusted_certificate_expiry_timestamp_seconds",
    "When a certificate expires that a listener trusts, by its SHA-256",
);
const STALE: Family = family(
    "milena_certificate_stale",
    "1 where keys and certificates have changed and cannot be used, so that the former ones are",
);

pub(super) fn write(broker: Option<&Broker>, page: &mut Page<'_>) -> fmt::Result {
    let shown: Vec<_> = broker.map(|broker| broker.config.security.shown().collect()).unwrap_or_default();
    let expiry = |shown: &Shown<'_>| shown.certificate.expires_at;
    page.gauges(EXPIRY, shown.iter().map(|shown| ([("listener", shown.listener)], expiry(shown))))?;
    page.gauges(SHOWN, shown.iter().map(|shown| (labels(shown.listener, &shown.certificate), 1)))?;
    let trusted = shown.iter().flat_map(|shown| shown.trusted.iter().map(|known| (shown.listener, known)));
    page.gauges(TRUSTED, trusted.map(|(listener, known)| (labels(listener, known), known.expires_at)))?;
    page.gauges(STALE, shown.iter().map(|shown| ([("listener", shown.listener)], i64::from(shown.is_stale))))
}

fn labels<'a>(listener: &'a str, known: &'a Known) -> [(&'static str, &'a str); 2] {
    [("listener", listener), ("sha256", &known.fingerprint)]
}
