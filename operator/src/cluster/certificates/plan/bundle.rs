//! The contents of the CA Secret, and the steps that replace a CA.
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
//!
//! In two cases there is no cross-signed certificate, and clients get the overlap to load the new CA before nodes use it:
//!
//! - One of the CAs is imported. Its path length may forbid cross-signing, so the second step is delayed instead.
//! - The key of the old CA is lost. The new CA signs at once, but the nodes keep their certificates.

use std::str::FromStr;

use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::{CA_CERTIFICATE, CA_KEY, DesiredCerts, END, Files, file, first, without};
use crate::ca::{Ca, CaError, Certificate};
use crate::cluster::certificates::reports::{self, Reports};
use crate::crd::ClusterCa;

/// The next CA, which is already trusted but does not sign yet.
const NEXT: &str = "next.crt";
const NEXT_KEY: &str = "next.key";
/// The previous CAs. `FORMER_UNTIL` holds the time until which they are trusted.
const FORMER: &str = "former.crt";
pub(super) const FORMER_UNTIL: &str = "former-until";
/// A chain of cross-signed CA certificates that starts with the current CA. Each CA is signed by the CA that it replaced.
const CROSS_SIGNED: &str = "endorsed.crt";
/// The CA generation in the spec when the newest CA was created.
pub(super) const GENERATION: &str = "generation";
/// The chains of imported CAs. Nodes never trust the issuers in them, which also sign certificates for other systems.
const CHAIN: &str = "chain.crt";
const NEXT_CHAIN: &str = "next-chain.crt";
const FORMER_CHAIN: &str = "former-chain.crt";
/// The time at which the next CA was added. Present only if clients must load that CA before it signs.
const NEXT_SINCE: &str = "next-since";
/// A generated CA that an imported CA has replaced. It is kept while it is trusted, so that the import can be reverted.
const REPLACED: &str = "replaced.crt";
const REPLACED_KEY: &str = "replaced.key";
/// Present while clients may trust only a previous CA whose key is lost.
const FORMER_LOST: &str = "former-lost";

/// Maximum number of previous CAs that are trusted at the same time.
const FORMER_MAX: usize = 8;
/// Minimum time for which a previous CA stays trusted, so that users can get new certificates.
const OVERLAP_MIN: SignedDuration = SignedDuration::from_secs(15);

/// Returns all trusted CA certificates from the files of the CA Secret.
pub(crate) fn trusted(files: &Files) -> String {
    let current = [file(files, CA_CERTIFICATE), file(files, NEXT)].concat();
    format!("{current}{}", without(file(files, FORMER), &current))
}

/// The contents of the CA Secret.
#[derive(Debug)]
pub(super) struct CaBundle {
    pub(super) signing: Ca,
    next: Option<Ca>,
    next_since: Option<Timestamp>,
    /// The previous CA certificates, in PEM.
    former: String,
    former_chain: String,
    former_until: Option<Timestamp>,
    is_former_lost: bool,
    replaced: Option<Ca>,
    /// True if the CA Secret does not exist.
    is_new: bool,
    cross_signed: String,
    generation: u32,
}

impl CaBundle {
    pub(super) fn new(desired: &DesiredCerts<'_>, now: Timestamp) -> Result<Self, CaError> {
        let signing = match (desired.imported_ca, &desired.ca.secret_name) {
            (Some(imported), _) => imported.clone(),
            (None, Some(name)) => {
                return Err(CaError::Unusable(format!("it has not been imported from the Secret {name}")));
            }
            (None, None) => generate_ca(desired, now)?,
        };
        Ok(Self {
            signing,
            next: None,
            next_since: None,
            former: String::new(),
            former_chain: String::new(),
            former_until: None,
            is_former_lost: false,
            replaced: None,
            is_new: true,
            cross_signed: String::new(),
            generation: desired.ca.generation,
        })
    }

    pub(super) fn read(files: &Files) -> Result<Self, CaError> {
        let text = |name: &str| files.get(name).map(String::as_str).unwrap_or_default();
        let next = files.get(NEXT).map(|certificate| Ca::from_pem(certificate, text(NEXT_KEY)));
        Ok(Self {
            signing: Ca::from_pem(text(CA_CERTIFICATE), text(CA_KEY))?.with_chain(text(CHAIN)),
            next: next.transpose()?.map(|next| next.with_chain(text(NEXT_CHAIN))),
            next_since: parse_optional(files, NEXT_SINCE)?,
            former: text(FORMER).to_owned(),
            former_chain: text(FORMER_CHAIN).to_owned(),
            former_until: parse_optional(files, FORMER_UNTIL)?,
            is_former_lost: files.contains_key(FORMER_LOST),
            replaced: Ca::from_pem(text(REPLACED), text(REPLACED_KEY)).ok(),
            is_new: false,
            cross_signed: text(CROSS_SIGNED).to_owned(),
            generation: parse_optional(files, GENERATION)?.unwrap_or(0),
        })
    }

    pub(super) fn files(&self) -> Files {
        let next = self.next.as_ref();
        let files = [
            (CA_CERTIFICATE, self.signing.certificate().to_owned()),
            (CA_KEY, self.signing.key()),
            (CHAIN, self.signing.chain().to_owned()),
            (NEXT, next.map(|next| next.certificate().to_owned()).unwrap_or_default()),
            (NEXT_KEY, next.map(Ca::key).unwrap_or_default()),
            (NEXT_CHAIN, next.map(Ca::chain).unwrap_or_default().to_owned()),
            (NEXT_SINCE, self.next_since.map(|since| since.to_string()).unwrap_or_default()),
            (REPLACED, self.replaced.as_ref().map(Ca::certificate).unwrap_or_default().to_owned()),
            (REPLACED_KEY, self.replaced.as_ref().map(Ca::key).unwrap_or_default()),
            (FORMER, self.former.clone()),
            (FORMER_CHAIN, self.former_chain.clone()),
            (FORMER_LOST, if self.is_former_lost { "true".to_owned() } else { String::new() }),
            (FORMER_UNTIL, self.former_until.map(|until| until.to_string()).unwrap_or_default()),
            (CROSS_SIGNED, self.cross_signed.clone()),
            (GENERATION, self.generation.to_string()),
        ];
        let files = files.into_iter().filter(|(_, contents)| !contents.is_empty());
        files.map(|(name, contents)| (name.to_owned(), contents)).collect()
    }

    pub(super) fn trusted(&self) -> String {
        trusted(&self.files())
    }

    /// Returns the CAs that clients trust. They include the issuers of imported CAs, because OpenSSL needs a root CA.
    pub(super) fn trusted_by_clients(&self) -> String {
        let mut trusted = self.trusted();
        let next = self.next.as_ref().map(Ca::chain).unwrap_or_default();
        for chain in [self.signing.chain(), next, self.former_chain.as_str()] {
            let issuers = without(chain, &trusted);
            trusted.push_str(&issuers);
        }
        trusted
    }

    /// Returns the certificates that a node presents after its own.
    pub(super) fn presented_chain(&self) -> String {
        [self.cross_signed.as_str(), self.signing.chain()].concat()
    }

    /// Keeps the CAs of the nodes trusted for the overlap if the CA Secret was deleted or overwritten. `trusted_by_nodes` starts
    /// with the CA that was signing when the nodes' Secret was written. A rotation never removes that CA in one step.
    pub(super) fn recover(
        &mut self,
        trusted_by_nodes: &str,
        nodes: &[Certificate],
        policy: &ClusterCa,
        now: Timestamp,
    ) {
        let (trusted, end) = (self.trusted(), overlap_end(policy, now));
        let last_signing = first(trusted_by_nodes);
        let (is_replaced, dropped) = (!trusted.contains(last_signing), without(trusted_by_nodes, &trusted));
        if (is_replaced || self.is_new) && Certificate::read(&dropped).is_some() {
            let is_restored = !self.is_new && trusted_by_nodes.contains(self.signing.certificate());
            let is_in_use = !nodes.is_empty() && nodes.iter().all(|node| node.is_signed_by(&self.signing));
            self.is_former_lost = !is_restored && !is_in_use;
            self.former = [dropped, without(&self.former, self.signing.certificate())].concat();
            self.former_until = Some(end);
        }
        if self.former.contains(self.signing.certificate()) {
            self.is_former_lost = false;
        }
        if self.is_former_lost {
            // The user can end the wait by lowering `overlapDays`.
            self.former_until = self.former_until.map(|until| until.min(end));
        }
    }

    /// Returns the time until which nodes keep their certificates of a lost CA.
    pub(super) fn lost_ca_until(&self) -> Option<Timestamp> {
        self.former_until.filter(|_| self.is_former_lost)
    }

    /// Takes the next step of a CA rotation if it is due and safe. Returns the condition that the rotation is waiting for.
    /// `nodes` holds the current node certificates.
    pub(super) fn advance_rotation(
        &mut self,
        desired: &DesiredCerts<'_>,
        nodes: &[Certificate],
        reports: Option<&Reports>,
        now: Timestamp,
    ) -> Result<Option<String>, CaError> {
        self.follow_spec(desired);
        let is_delayed = self.delayed_until(desired.ca, now).is_some();
        if let Some(next) = self.next.take_if(|_| !is_delayed) {
            let fingerprint = next.fingerprint();
            let pods = reports::pending_pods(reports, |report| report.trusted.contains(&fingerprint));
            // Nodes reject files with an expired certificate, so they cannot load the next CA after the current one has expired.
            if let Some(pods) = pods.filter(|_| now < self.signing.not_after()) {
                self.next = Some(next);
                return Ok(Some(format!("{pods} to trust the next CA")));
            }
            self.is_former_lost &= !self.has_signed(&next, nodes);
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
            (self.former_chain, self.is_former_lost, self.replaced) = (String::new(), false, None);
        }
        if self.next.is_some() {
            return Ok(None);
        }
        let Some(next) = self.replacement(desired, now)? else { return Ok(None) };
        self.next_since = (!self.clients_would_trust(&next, nodes)).then_some(now);
        self.next = Some(next);
        self.generation = desired.ca.generation.max(self.generation);
        Ok(Some("all pods to trust the next CA".to_owned()))
    }

    /// Updates the chain of an imported CA, and discards the CAs that the spec no longer asks for.
    fn follow_spec(&mut self, desired: &DesiredCerts<'_>) {
        if let Some(imported) =
            desired.imported_ca.filter(|ca| ca.certificate() == self.signing.certificate())
        {
            self.signing = imported.clone();
        }
        self.next = self.next.take().filter(|next| match desired.imported_ca {
            Some(imported) => imported.chain() == next.chain(),
            None => !next.is_imported() || desired.ca.secret_name.is_some(),
        });
        if self.next.is_none() {
            self.next_since = None;
        }
        if desired.ca.generation > self.generation {
            self.replaced = None;
        }
    }

    /// Returns the CA that must replace the signing CA, if any.
    fn replacement(&self, desired: &DesiredCerts<'_>, now: Timestamp) -> Result<Option<Ca>, CaError> {
        if desired.ca.secret_name.is_some() {
            return Ok(desired
                .imported_ca
                .filter(|ca| ca.certificate() != self.signing.certificate())
                .cloned());
        }
        if let Some(replaced) =
            self.replaced.as_ref().filter(|ca| self.signing.is_imported() && now < ca.not_after())
        {
            return Ok(Some(replaced.clone()));
        }
        let is_due = now >= self.due_at(desired.ca) || desired.ca.generation > self.generation;
        (is_due || self.signing.is_imported()).then(|| generate_ca(desired, now)).transpose()
    }

    fn can_cross_sign(&self, next: &Ca) -> bool {
        !self.signing.is_imported() && !next.is_imported()
    }

    /// Returns true if clients accept certificates of `next` without reading their Secrets again.
    fn clients_would_trust(&self, next: &Ca, nodes: &[Certificate]) -> bool {
        let has_same_issuer =
            next.chain().split_inclusive(END).any(|issuer| self.signing.chain().contains(issuer));
        self.can_cross_sign(next) || has_same_issuer || self.has_signed(next, nodes)
    }

    /// Returns true if `ca` is a previous CA that is still trusted, or has the key that signed a node certificate.
    fn has_signed(&self, ca: &Ca, nodes: &[Certificate]) -> bool {
        self.former.contains(ca.certificate()) || nodes.iter().any(|node| node.is_signed_by(ca))
    }

    /// Returns the time before which the next CA must not sign, if it is in the future. The delay takes at most half of the
    /// remaining validity of the signing CA, so that users have the other half to load their new certificates.
    pub(super) fn delayed_until(&self, policy: &ClusterCa, now: Timestamp) -> Option<Timestamp> {
        let since = self.next_since?;
        let until =
            overlap_end(policy, since).min(since + since.duration_until(self.signing.not_after()) / 2);
        (now < until).then_some(until)
    }

    /// Returns the time of the next step that does not depend on the pods.
    pub(super) fn next_step_at(&self, policy: &ClusterCa, now: Timestamp) -> Timestamp {
        let due_at =
            if policy.secret_name.is_some() { self.signing.not_after() } else { self.due_at(policy) };
        let step_at = self.delayed_until(policy, now).unwrap_or(due_at);
        self.former_until.map_or(step_at, |until| until.min(step_at))
    }

    fn activate_next(&mut self, next: Ca, policy: &ClusterCa, now: Timestamp) -> Result<(), CaError> {
        let cross_signed = if self.can_cross_sign(&next) {
            [self.signing.cross_sign(&next)?.as_str(), &self.cross_signed].concat()
        } else {
            String::new()
        };
        self.cross_signed = cross_signed.split_inclusive(END).take(FORMER_MAX).collect();
        let former = [self.signing.certificate(), &without(&self.former, next.certificate())].concat();
        self.former = former.split_inclusive(END).take(FORMER_MAX).collect();
        self.former_until = Some(overlap_end(policy, now));
        self.former_chain = self.signing.chain().to_owned();
        self.next_since = None;
        if !next.is_imported() {
            self.replaced = None;
        } else if !self.signing.is_imported() {
            self.replaced = Some(self.signing.clone());
        }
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
