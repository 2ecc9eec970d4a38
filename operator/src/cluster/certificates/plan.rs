//! Plans which certificates a cluster needs and when to replace them. This module uses no client or clock, but generates random
//! keys.
//!
//! The progress of a CA rotation is stored in the Secrets. Each step waits until every pod has loaded the result of the previous
//! step:
//!
//! | step | signing CA | trusted CAs |
//! |---|---|---|
//! | the new CA is added | old | both |
//! | the new CA starts signing | new | both |
//! | the old CA is removed | new | new |
//!
//! While both CAs are trusted, nodes also present the new CA cross-signed by the old one. Clients that trust only the old CA
//! therefore keep working.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::reports::{self, Reports};
use crate::ca::{Ca, CaError, Certificate};
use crate::crd::ClusterCa;
use crate::names::{ClusterKey, Role};

/// The contents of a Secret by file name.
pub(crate) type Files = BTreeMap<String, String>;
/// The Secrets of a cluster by their names.
pub(crate) type Secrets = BTreeMap<String, Files>;

pub(crate) const CERTIFICATE: &str = "tls.crt";
pub(crate) const KEY: &str = "tls.key";
pub(crate) const CA_CERTIFICATE: &str = "ca.crt";
pub(crate) const CA_KEY: &str = "ca.key";
/// The next CA, which is already trusted but does not sign yet.
const NEXT: &str = "next.crt";
const NEXT_KEY: &str = "next.key";
/// The previous CAs. `FORMER_UNTIL` holds the time until which they are trusted.
const FORMER: &str = "former.crt";
const FORMER_UNTIL: &str = "former-until";
/// A chain of cross-signed CA certificates that starts with the current CA. Each CA is signed by the CA that it replaced.
const CROSS_SIGNED: &str = "endorsed.crt";
/// The CA generation in the spec when the newest CA was created.
const GENERATION: &str = "generation";

/// Validity of node certificates. They are renewed after two thirds of this time.
const NODE_DAYS: u32 = 365;
/// Maximum number of previous CAs that are trusted at the same time.
const FORMER_MAX: usize = 8;
/// Minimum time for which a previous CA stays trusted, so that users can get new certificates.
const OVERLAP_MIN: SignedDuration = SignedDuration::from_secs(15);
const END: &str = "-----END CERTIFICATE-----\n";

/// The certificates that a cluster needs.
#[derive(Debug, Clone)]
pub(crate) struct DesiredCerts<'a> {
    pub(crate) key: &'a ClusterKey,
    pub(crate) ca: &'a ClusterCa,
    /// The subject alternative names for each role. `None` keeps the current names.
    pub(crate) pools: BTreeMap<Role, Option<Vec<String>>>,
    /// CA certificates of externally provided certificates, which clients must trust. `None` keeps the current ones.
    pub(crate) provided_cas: Option<&'a str>,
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
    let former = desired.pools.keys().filter_map(|role| present.get(&key.pods(*role))?.get(CA_CERTIFICATE));
    let mut ca_bundle = match present.get(&name) {
        Some(files) => CaBundle::read(files)?,
        None => CaBundle::new(desired, former.max().cloned().unwrap_or_default(), now)?,
    };
    let others = match desired.provided_cas {
        Some(others) => others.to_owned(),
        None => provided_cas(&files(&key.trust_secret()), &ca_bundle.trusted()),
    };
    let node_certificates = desired
        .pools
        .keys()
        .filter_map(|role| Certificate::read(present.get(&key.pods(*role))?.get(CERTIFICATE)?));
    let node_certificates: Vec<_> = node_certificates.collect();
    let mut waits_for = ca_bundle.advance_rotation(desired, &node_certificates, reports, now)?;
    let mut secrets = Secrets::new();
    let mut expiries = BTreeMap::from([(name.clone(), ca_bundle.signing.not_after())]);
    let due_at = ca_bundle.due_at(desired.ca);
    let mut next_at = ca_bundle.former_until.map_or(due_at, |until| until.min(due_at));
    for (role, names) in &desired.pools {
        let (name, former) = (key.pods(*role), files(&key.pods(*role)));
        let pool = pool(&ca_bundle, key, names.as_deref(), &former, reports, now)?;
        waits_for = waits_for.or(pool.waits_for);
        next_at = next_at.min(pool.renewal_at);
        expiries.insert(name.clone(), pool.not_after);
        secrets.insert(name, pool.files);
    }
    secrets.insert(name, ca_bundle.files());
    let trusted = ca_bundle.trusted() + &others;
    secrets.insert(key.trust_secret(), [(CA_CERTIFICATE.to_owned(), trusted)].into());
    Ok(CertificatePlan { secrets, expiries, waits_for, next_at })
}

/// Returns the certificates in the trust Secret that are not the cluster's own CAs.
fn provided_cas(present: &Files, own: &str) -> String {
    let present = present.get(CA_CERTIFICATE).map(String::as_str).unwrap_or_default();
    present.split_inclusive(END).filter(|certificate| !own.contains(certificate)).collect()
}

/// Returns all trusted CA certificates from the files of the CA Secret.
pub(crate) fn trusted(files: &Files) -> String {
    [CA_CERTIFICATE, NEXT, FORMER].iter().filter_map(|name| files.get(*name).map(String::as_str)).collect()
}

/// The contents of the CA Secret.
#[derive(Debug)]
struct CaBundle {
    signing: Ca,
    next: Option<Ca>,
    /// The previous CA certificates, in PEM.
    former: String,
    former_until: Option<Timestamp>,
    cross_signed: String,
    generation: u32,
}

impl CaBundle {
    /// Creates a new CA. If the CA Secret was lost, `former` holds the CAs that the nodes already trust.
    fn new(desired: &DesiredCerts<'_>, former: String, now: Timestamp) -> Result<Self, CaError> {
        let former_until = (!former.is_empty()).then(|| overlap_end(desired.ca, now));
        Ok(Self {
            signing: generate_ca(desired, now)?,
            next: None,
            former,
            former_until,
            cross_signed: String::new(),
            generation: desired.ca.generation,
        })
    }

    fn read(files: &Files) -> Result<Self, CaError> {
        let text = |name: &str| files.get(name).map(String::as_str).unwrap_or_default();
        let next = files.get(NEXT).map(|certificate| Ca::from_pem(certificate, text(NEXT_KEY)));
        Ok(Self {
            signing: Ca::from_pem(text(CA_CERTIFICATE), text(CA_KEY))?,
            next: next.transpose()?,
            former: text(FORMER).to_owned(),
            former_until: parse_optional(files, FORMER_UNTIL)?,
            cross_signed: text(CROSS_SIGNED).to_owned(),
            generation: parse_optional(files, GENERATION)?.unwrap_or(0),
        })
    }

    fn files(&self) -> Files {
        let next = self.next.as_ref();
        let files = [
            (CA_CERTIFICATE, self.signing.certificate().to_owned()),
            (CA_KEY, self.signing.key()),
            (NEXT, next.map(|next| next.certificate().to_owned()).unwrap_or_default()),
            (NEXT_KEY, next.map(Ca::key).unwrap_or_default()),
            (FORMER, self.former.clone()),
            (FORMER_UNTIL, self.former_until.map(|until| until.to_string()).unwrap_or_default()),
            (CROSS_SIGNED, self.cross_signed.clone()),
            (GENERATION, self.generation.to_string()),
        ];
        let files = files.into_iter().filter(|(_, contents)| !contents.is_empty());
        files.map(|(name, contents)| (name.to_owned(), contents)).collect()
    }

    fn trusted(&self) -> String {
        trusted(&self.files())
    }

    /// Takes the next step of a CA rotation if it is due and safe. Returns the condition that the rotation is waiting for.
    /// `nodes` holds the current node certificates.
    fn advance_rotation(
        &mut self,
        desired: &DesiredCerts<'_>,
        nodes: &[Certificate],
        reports: Option<&Reports>,
        now: Timestamp,
    ) -> Result<Option<String>, CaError> {
        if let Some(next) = self.next.take() {
            let fingerprint = next.fingerprint();
            if let Some(pods) = reports::pending_pods(reports, |report| report.trusted.contains(&fingerprint))
            {
                self.next = Some(next);
                return Ok(Some(format!("{pods} to trust the next CA")));
            }
            self.activate_next(next, desired.ca, now)?;
        } else if self.former_until.is_some_and(|until| until <= now) {
            let is_new = |fingerprint_in_use: &String| {
                nodes
                    .iter()
                    .any(|node| node.fingerprint == *fingerprint_in_use && node.is_signed_by(&self.signing))
            };
            if let Some(pods) = reports::pending_pods(reports, |report| report.presented.iter().all(is_new)) {
                return Ok(Some(format!("{pods} to present a certificate signed by the new CA")));
            }
            (self.former, self.former_until, self.cross_signed) = (String::new(), None, String::new());
        }
        if now < self.due_at(desired.ca) && desired.ca.generation <= self.generation {
            return Ok(None);
        }
        self.next = Some(generate_ca(desired, now)?);
        self.generation = desired.ca.generation.max(self.generation);
        Ok(Some("all pods to trust the next CA".to_owned()))
    }

    fn activate_next(&mut self, next: Ca, policy: &ClusterCa, now: Timestamp) -> Result<(), CaError> {
        let cross_signed = [self.signing.cross_sign(&next)?.as_str(), &self.cross_signed].concat();
        self.cross_signed = cross_signed.split_inclusive(END).take(FORMER_MAX).collect();
        let former = [self.signing.certificate(), &self.former].concat();
        self.former = former.split_inclusive(END).take(FORMER_MAX).collect();
        self.former_until = Some(overlap_end(policy, now));
        self.signing = next;
        Ok(())
    }

    /// Returns the time at which the CA must be renewed. A short-lived CA is kept for at least half of its validity.
    fn due_at(&self, policy: &ClusterCa) -> Timestamp {
        let end = self.signing.not_after();
        let begin = Certificate::read(self.signing.certificate()).map_or(end, |parsed| parsed.not_before);
        let early = SignedDuration::from_hours(24 * i64::from(policy.renewal_days));
        end - early.min(begin.duration_until(end) / 2)
    }
}

/// Parses a file of the CA Secret. Returns `None` if the file is missing or empty.
fn parse_optional<T: FromStr>(files: &Files, name: &str) -> Result<Option<T>, CaError> {
    let text = files.get(name).map(|text| text.trim()).filter(|text| !text.is_empty());
    let invalid = |_| CaError::Unusable(format!("the entry {name} of its Secret has an invalid value"));
    text.map(str::parse).transpose().map_err(invalid)
}

fn generate_ca(desired: &DesiredCerts<'_>, now: Timestamp) -> Result<Ca, CaError> {
    // The timestamp gives each CA a distinct name.
    let since = Timestamp::from_second(now.as_second()).unwrap_or(now);
    Ca::new(&format!("{} {since}", desired.key.name), now, desired.ca.validity_days)
}

/// Returns the time until which a previous CA stays trusted.
fn overlap_end(policy: &ClusterCa, now: Timestamp) -> Timestamp {
    let days = policy.overlap_days.unwrap_or(policy.renewal_days);
    now.saturating_add(SignedDuration::from_hours(24 * i64::from(days)).max(OVERLAP_MIN)).unwrap_or(now)
}

/// The planned certificate Secret for the nodes of one role.
struct Pool {
    files: Files,
    not_after: Timestamp,
    renewal_at: Timestamp,
    waits_for: Option<String>,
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
    let file = |name: &str| present.get(name).map(String::as_str).unwrap_or_default();
    let current = Certificate::read(file(CERTIFICATE))
        .filter(|current| current.has_key(file(KEY)) && current.not_after > now);
    let mut waits_for = None;
    let is_kept = current.as_ref().is_some_and(|current| {
        let is_named = names.is_none_or(|names| names.iter().all(|name| current.names.contains(name)));
        let is_signed = current.is_signed_by(signing);
        if is_named && is_signed && now < renewal_at(current) {
            return true;
        }
        let fingerprint = signing.fingerprint();
        let pods = reports::pending_pods(reports, |report| report.trusted.contains(&fingerprint))
            .filter(|_| !is_signed);
        waits_for = pods.map(|pods| format!("{pods} to trust the new CA"));
        waits_for.is_some()
    });
    let (certificate, private) = match current.as_ref().filter(|_| is_kept) {
        Some(_) => (first(file(CERTIFICATE)).to_owned(), file(KEY).to_owned()),
        None => {
            let names = names.or(current.as_ref().map(|current| &current.names[..])).unwrap_or_default();
            let issued = signing.issue_to_node(&key.name, names, now, NODE_DAYS)?;
            (issued.certificate, issued.key)
        }
    };
    let parsed = Certificate::read(&certificate);
    let files = [
        (CERTIFICATE, certificate + &ca_bundle.cross_signed),
        (KEY, private),
        (CA_CERTIFICATE, ca_bundle.trusted()),
    ];
    Ok(Pool {
        files: files.map(|(name, contents)| (name.to_owned(), contents)).into(),
        not_after: parsed.as_ref().map_or(now, |parsed| parsed.not_after),
        renewal_at: parsed.as_ref().map_or(now, renewal_at),
        waits_for,
    })
}

fn renewal_at(certificate: &Certificate) -> Timestamp {
    certificate.not_after - certificate.not_before.duration_until(certificate.not_after) / 3
}

/// Returns the first certificate in `pem`.
fn first(pem: &str) -> &str {
    pem.split_inclusive(END).next().unwrap_or_default()
}

#[cfg(test)]
mod tests;
