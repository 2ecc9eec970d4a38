//! Plans which certificates a cluster needs and when to replace them. This module uses no client or clock, but generates random
//! keys.
//!
//! [`bundle`] decides which CA signs and which CAs are trusted.

mod bundle;

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::jiff::{SignedDuration, Timestamp};

use self::bundle::CaBundle;
use super::reports::{self, Reports};
use crate::ca::{Ca, CaError, Certificate};
use crate::crd::ClusterCa;
use crate::names::{ClusterKey, Role};

pub(crate) use self::bundle::trusted;
/// The contents of a Secret by file name.
pub(crate) type Files = BTreeMap<String, String>;
/// The Secrets of a cluster by their names.
pub(crate) type Secrets = BTreeMap<String, Files>;
/// The subject alternative names for each role. `None` keeps the current names.
pub(crate) type Pools = BTreeMap<Role, Option<Vec<String>>>;

pub(crate) const CERTIFICATE: &str = "tls.crt";
pub(crate) const KEY: &str = "tls.key";
pub(crate) const CA_CERTIFICATE: &str = "ca.crt";
pub(crate) const CA_KEY: &str = "ca.key";

/// Validity of node certificates. They are renewed after two thirds of this time.
const NODE_DAYS: u32 = 365;
/// A node certificate of a lost CA is replaced this long before it expires, even during the overlap.
const EXPIRY_MARGIN: SignedDuration = SignedDuration::from_hours(1);
const END: &str = "-----END CERTIFICATE-----\n";

/// The certificates that a cluster needs.
#[derive(Debug, Clone)]
pub(crate) struct DesiredCerts<'a> {
    pub(crate) key: &'a ClusterKey,
    pub(crate) ca: &'a ClusterCa,
    /// The CA from `clusterCa.secretName`. If that field is set, `None` keeps the current CA.
    pub(crate) imported_ca: Option<&'a Ca>,
    pub(crate) pools: Pools,
    /// CA certificates of externally provided certificates, which clients must trust. `None` keeps the current ones.
    pub(crate) provided_cas: Option<&'a str>,
    /// True if pods may still present earlier certificates. The current CA certificates then stay beside `provided_cas`.
    pub(crate) keeps_provided_cas: bool,
    /// The listeners with externally provided certificates, by their name in the broker config.
    pub(crate) provided_listeners: BTreeSet<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CertificatePlan {
    /// The desired contents of the Secrets.
    pub(crate) secrets: Secrets,
    /// When each certificate expires, by Secret.
    pub(crate) expiries: BTreeMap<String, Timestamp>,
    /// The condition that the next rotation step is waiting for.
    pub(crate) waits_for: Option<String>,
    /// The time at which the next renewal or rotation step is due.
    pub(crate) next_at: Timestamp,
    /// The time until which clients can load the next CA before it signs.
    pub(crate) delayed_until: Option<Timestamp>,
    /// The time until which nodes keep their certificates of a CA whose key is lost.
    pub(crate) lost_ca_until: Option<Timestamp>,
    /// A name that those certificates lack.
    pub(crate) missing_name: Option<String>,
    /// True during the overlap after the loss of a CA, even if the nodes could not keep their certificates.
    pub(crate) is_ca_lost: bool,
}

/// Plans the Secrets. `reports` lists the certificates that the pods have loaded. If it is `None`, steps that depend on the pods
/// are not taken.
pub(crate) fn plan(
    desired: &DesiredCerts<'_>,
    present: &Secrets,
    reports: Option<&Reports>,
    now: Timestamp,
) -> Result<CertificatePlan, CaError> {
    let key = desired.key;
    let files = |name: &String| present.get(name).cloned().unwrap_or_default();
    let name = key.ca_secret();
    let mut ca_bundle = match present.get(&name) {
        Some(files) => CaBundle::read(files)?,
        None => CaBundle::new(desired, now)?,
    };
    let pools: Vec<_> = desired.pools.keys().filter_map(|role| present.get(&key.pods(*role))).collect();
    let nodes: Vec<_> =
        pools.iter().filter_map(|files| Certificate::read(file(files, CERTIFICATE))).collect();
    let published = present.get(&key.trust_secret()).map_or("", |files| file(files, CA_CERTIFICATE));
    let trusted_by_nodes = match pools.first() {
        Some(files) => file(files, CA_CERTIFICATE),
        None if present.contains_key(&name) => "",
        // The first certificate is the CA that was signing. The others can be CAs that nodes must not trust.
        None => first(published),
    };
    ca_bundle.recover(trusted_by_nodes, &nodes, desired.ca, now);
    let current = without(published, &ca_bundle.trusted_by_clients());
    let others = match desired.provided_cas {
        Some(others) if !desired.keeps_provided_cas => others.to_owned(),
        others => current.clone() + &without(others.unwrap_or_default(), &current),
    };
    let mut waits_for = ca_bundle.advance_rotation(desired, &nodes, reports, now)?;
    let mut secrets = Secrets::new();
    let mut expiries = BTreeMap::from([(name.clone(), ca_bundle.signing.not_after())]);
    let mut next_at = ca_bundle.next_step_at(desired.ca, now);
    let (mut lost_ca_until, mut missing_name) = (None, None);
    for (role, names) in &desired.pools {
        let (name, former) = (key.pods(*role), files(&key.pods(*role)));
        let pool = pool(&ca_bundle, key, names.as_deref(), &former, reports, now)?;
        waits_for = waits_for.or(pool.waits_for);
        next_at = next_at.min(pool.lost_ca_until.unwrap_or(pool.renewal_at));
        lost_ca_until = lost_ca_until.or(pool.lost_ca_until);
        missing_name = missing_name.or(pool.missing_name);
        expiries.insert(name.clone(), pool.not_after);
        secrets.insert(name, pool.files);
    }
    secrets.insert(name, ca_bundle.files());
    let trusted = ca_bundle.trusted_by_clients() + &others;
    secrets.insert(key.trust_secret(), [(CA_CERTIFICATE.to_owned(), trusted)].into());
    let delayed_until = ca_bundle.delayed_until(desired.ca, now);
    let is_ca_lost = ca_bundle.lost_ca_until().is_some_and(|until| now < until);
    Ok(CertificatePlan {
        secrets,
        expiries,
        waits_for,
        next_at,
        delayed_until,
        lost_ca_until,
        missing_name,
        is_ca_lost,
    })
}

/// Returns the contents of a file, which are empty if it is missing.
pub(super) fn file<'a>(files: &'a Files, name: &str) -> &'a str {
    files.get(name).map(String::as_str).unwrap_or_default()
}

/// Returns the certificates in `pem` that are not in `excluded`.
fn without(pem: &str, excluded: &str) -> String {
    pem.split_inclusive(END).filter(|certificate| !excluded.contains(certificate)).collect()
}

/// The planned certificate Secret for the nodes of one role.
struct Pool {
    files: Files,
    not_after: Timestamp,
    renewal_at: Timestamp,
    waits_for: Option<String>,
    lost_ca_until: Option<Timestamp>,
    missing_name: Option<String>,
}

/// Plans the node certificate of a role: keeps the current one, or issues a new one if it is due. A node never presents a
/// certificate that the other nodes do not trust yet.
fn pool(
    ca_bundle: &CaBundle,
    key: &ClusterKey,
    names: Option<&[String]>,
    present: &Files,
    reports: Option<&Reports>,
    now: Timestamp,
) -> Result<Pool, CaError> {
    let signing = &ca_bundle.signing;
    let (chain, private) = (file(present, CERTIFICATE), file(present, KEY));
    let current = Certificate::read(chain).filter(|current| current.has_key(private));
    let is_signed = current.as_ref().is_some_and(|current| current.is_signed_by(signing));
    let (mut waits_for, mut lost_ca_until) = (None, None);
    let missing_name =
        current.as_ref().and_then(|current| names?.iter().find(|name| !current.names.contains(name)));
    let is_kept = match &current {
        Some(current) if is_signed => missing_name.is_none() && now < renewal_at(current, signing),
        Some(current) if current.not_after > now => {
            let until = ca_bundle.lost_ca_until().map(|until| until.min(current.not_after - EXPIRY_MARGIN));
            lost_ca_until = until.filter(|until| now < *until);
            let fingerprint = signing.fingerprint();
            let pods = reports::pending_pods(reports, |report| report.trusted.contains(&fingerprint));
            waits_for = pods.map(|pods| format!("{pods} to trust the new CA"));
            waits_for.is_some() || lost_ca_until.is_some()
        }
        _ => false,
    };
    let (chain, private) = match (is_kept, is_signed) {
        (true, true) => (first(chain).to_owned() + &ca_bundle.presented_chain(), private.to_owned()),
        (true, false) => (chain.to_owned(), private.to_owned()),
        (false, _) => {
            let names = names.or(current.as_ref().map(|current| &current.names[..])).unwrap_or_default();
            let issued = signing.issue_to_node(&key.name, names, now, NODE_DAYS)?;
            (issued.certificate + &ca_bundle.presented_chain(), issued.key)
        }
    };
    let parsed = Certificate::read(&chain);
    let files = [(CERTIFICATE, chain), (KEY, private), (CA_CERTIFICATE, ca_bundle.trusted())];
    Ok(Pool {
        files: files.map(|(name, contents)| (name.to_owned(), contents)).into(),
        not_after: parsed.as_ref().map_or(now, |parsed| parsed.not_after),
        renewal_at: parsed.as_ref().map_or(now, |parsed| renewal_at(parsed, signing)),
        waits_for,
        lost_ca_until,
        missing_name: lost_ca_until.and(missing_name).cloned(),
    })
}

/// Returns the renewal time. A certificate that expires with its CA is not renewed, because a new one would expire then too.
fn renewal_at(certificate: &Certificate, ca: &Ca) -> Timestamp {
    if certificate.not_after >= ca.not_after() {
        return Timestamp::MAX;
    }
    certificate.not_after - certificate.not_before.duration_until(certificate.not_after) / 3
}

/// Returns the first certificate in `pem`.
fn first(pem: &str) -> &str {
    pem.split_inclusive(END).next().unwrap_or_default()
}

#[cfg(test)]
mod tests;
