//! Which certificates a cluster needs, and when new ones take their place. No client, no clock; keys are random.
//!
//! The Secrets themselves say how far a change of the authority has come. Each step waits until every pod has loaded what the
//! one before brought:
//!
//! | step | signs | trusted |
//! |---|---|---|
//! | another authority is announced | the present one | both |
//! | it takes over | the new one | both |
//! | the former one is forgotten | the new one | the new one |
//!
//! While both are trusted, nodes also show the new authority as the former one endorses it: clients that trust the former one
//! alone go on.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::reports::{self, Reports};
use crate::ca::{Authority, AuthorityError, Certificate};
use crate::crd::ClusterCa;
use crate::names::{ClusterKey, Role};

/// The contents of a Secret by file name.
pub(crate) type Files = BTreeMap<String, String>;
/// The Secrets of a cluster by their names.
pub(crate) type Secrets = BTreeMap<String, Files>;

pub(crate) const CERTIFICATE: &str = "tls.crt";
pub(crate) const KEY: &str = "tls.key";
pub(crate) const AUTHORITY: &str = "ca.crt";
pub(crate) const AUTHORITY_KEY: &str = "ca.key";
/// The authority that comes next: trusted, but it signs nothing yet.
const NEXT: &str = "next.crt";
const NEXT_KEY: &str = "next.key";
/// Authorities that signed before, and until when they are trusted.
const FORMER: &str = "former.crt";
const FORMER_UNTIL: &str = "former-until";
/// The present authority as the former one endorses it, that one as the one before, and so on.
const ENDORSED: &str = "endorsed.crt";
/// What the spec said when the newest authority was made.
const GENERATION: &str = "generation";

/// For how long certificates of nodes are valid. They are replaced after two thirds of it.
const NODE_DAYS: u32 = 365;
/// Former authorities that are trusted at a time.
const FORMER_MAX: usize = 8;
/// The shortest time for which a former authority is trusted: users get new certificates meanwhile.
const OVERLAP_MIN: SignedDuration = SignedDuration::from_secs(15);
const END: &str = "-----END CERTIFICATE-----\n";

/// What a cluster asks for.
#[derive(Debug, Clone)]
pub(crate) struct Wanted<'a> {
    pub(crate) key: &'a ClusterKey,
    pub(crate) authority: &'a ClusterCa,
    /// The names of the nodes of each role; none where they stay what they are.
    pub(crate) pools: BTreeMap<Role, Option<Vec<String>>>,
    /// Authorities of certificates from elsewhere, for the clients. When absent, they stay what they are.
    pub(crate) others: Option<&'a str>,
    /// The listeners that have such certificates, as the brokers call them.
    pub(crate) other_listeners: BTreeSet<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Planned {
    /// As they shall be.
    pub(crate) secrets: Secrets,
    /// When each certificate expires, by Secret.
    pub(crate) expiries: BTreeMap<String, Timestamp>,
    /// What the next step waits for.
    pub(crate) waits_for: Option<String>,
    /// When something is due next.
    pub(crate) next_at: Timestamp,
}

/// `reports` is what the pods have loaded; absent where they were not asked, which takes no step that depends on it.
pub(crate) fn plan(
    wanted: &Wanted<'_>,
    present: &Secrets,
    reports: Option<&Reports>,
    now: Timestamp,
) -> Result<Planned, AuthorityError> {
    let key = wanted.key;
    let files = |name: &String| present.get(name).cloned().unwrap_or_default();
    let name = key.authority_secret();
    let former = wanted.pools.keys().filter_map(|role| present.get(&key.pods(*role))?.get(AUTHORITY));
    let mut authorities = match present.get(&name) {
        Some(files) => Authorities::read(files)?,
        None => Authorities::new(wanted, former.max().cloned().unwrap_or_default(), now)?,
    };
    let others = match wanted.others {
        Some(others) => others.to_owned(),
        None => others(&files(&key.trust_secret()), &authorities.trusted()),
    };
    let shown = wanted
        .pools
        .keys()
        .filter_map(|role| Certificate::read(present.get(&key.pods(*role))?.get(CERTIFICATE)?));
    let shown: Vec<_> = shown.collect();
    let mut waits_for = authorities.go_on(wanted, (&shown, reports), now)?;
    let mut secrets = Secrets::new();
    let mut expiries = BTreeMap::from([(name.clone(), authorities.signing.not_after())]);
    let due_at = authorities.due_at(wanted.authority);
    let mut next_at = authorities.former_until.map_or(due_at, |until| until.min(due_at));
    for (role, names) in &wanted.pools {
        let (name, former) = (key.pods(*role), files(&key.pods(*role)));
        let pool = pool(&authorities, (key, names.as_deref()), &former, reports, now)?;
        waits_for = waits_for.or(pool.waits_for);
        next_at = next_at.min(pool.renewal_at);
        expiries.insert(name.clone(), pool.not_after);
        secrets.insert(name, pool.files);
    }
    secrets.insert(name, authorities.files());
    let trusted = authorities.trusted() + &others;
    secrets.insert(key.trust_secret(), [(AUTHORITY.to_owned(), trusted)].into());
    Ok(Planned { secrets, expiries, waits_for, next_at })
}

/// What clients trust beside the cluster's own authorities.
fn others(present: &Files, own: &str) -> String {
    let present = present.get(AUTHORITY).map(String::as_str).unwrap_or_default();
    present.split_inclusive(END).filter(|certificate| !own.contains(certificate)).collect()
}

/// Everything that is trusted, by the Secret of the authority.
pub(crate) fn trusted(files: &Files) -> String {
    [AUTHORITY, NEXT, FORMER].iter().filter_map(|name| files.get(*name).map(String::as_str)).collect()
}

/// What the Secret of the authority holds.
#[derive(Debug)]
struct Authorities {
    signing: Authority,
    next: Option<Authority>,
    /// Certificates in PEM.
    former: String,
    former_until: Option<Timestamp>,
    endorsed: String,
    generation: u32,
}

impl Authorities {
    /// `former` is what the nodes trust already, where the Secret is lost.
    fn new(wanted: &Wanted<'_>, former: String, now: Timestamp) -> Result<Self, AuthorityError> {
        let former_until = (!former.is_empty()).then(|| overlap(wanted.authority, now));
        Ok(Self {
            signing: authority(wanted, now)?,
            next: None,
            former,
            former_until,
            endorsed: String::new(),
            generation: wanted.authority.generation,
        })
    }

    fn read(files: &Files) -> Result<Self, AuthorityError> {
        let text = |name: &str| files.get(name).map(String::as_str).unwrap_or_default();
        let next = files.get(NEXT).map(|certificate| Authority::from_pem(certificate, text(NEXT_KEY)));
        Ok(Self {
            signing: Authority::from_pem(text(AUTHORITY), text(AUTHORITY_KEY))?,
            next: next.transpose()?,
            former: text(FORMER).to_owned(),
            former_until: text(FORMER_UNTIL).parse().ok(),
            endorsed: text(ENDORSED).to_owned(),
            generation: text(GENERATION).parse().unwrap_or_default(),
        })
    }

    fn files(&self) -> Files {
        let next = self.next.as_ref();
        let files = [
            (AUTHORITY, self.signing.certificate().to_owned()),
            (AUTHORITY_KEY, self.signing.key()),
            (NEXT, next.map(|next| next.certificate().to_owned()).unwrap_or_default()),
            (NEXT_KEY, next.map(Authority::key).unwrap_or_default()),
            (FORMER, self.former.clone()),
            (FORMER_UNTIL, self.former_until.map(|until| until.to_string()).unwrap_or_default()),
            (ENDORSED, self.endorsed.clone()),
            (GENERATION, self.generation.to_string()),
        ];
        let files = files.into_iter().filter(|(_, contents)| !contents.is_empty());
        files.map(|(name, contents)| (name.to_owned(), contents)).collect()
    }

    fn trusted(&self) -> String {
        trusted(&self.files())
    }

    /// Takes the next step of a change, if it is due and may be taken. Says what it waits for. `nodes` are the certificates of the
    /// nodes.
    fn go_on(
        &mut self,
        wanted: &Wanted<'_>,
        (nodes, reports): (&[Certificate], Option<&Reports>),
        now: Timestamp,
    ) -> Result<Option<String>, AuthorityError> {
        if let Some(next) = self.next.take() {
            let fingerprint = next.fingerprint();
            if let Some(pods) = reports::lacking(reports, |report| report.trusted.contains(&fingerprint)) {
                self.next = Some(next);
                return Ok(Some(format!("{pods} to trust the next authority")));
            }
            self.give_way(next, wanted.authority, now)?;
        } else if self.former_until.is_some_and(|until| until <= now) {
            let is_new = |shown: &String| {
                nodes.iter().any(|node| node.fingerprint == *shown && node.is_of(&self.signing))
            };
            if let Some(pods) = reports::lacking(reports, |report| report.shown.iter().all(is_new)) {
                return Ok(Some(format!("{pods} to show a certificate of the new authority")));
            }
            (self.former, self.former_until, self.endorsed) = (String::new(), None, String::new());
        }
        if now < self.due_at(wanted.authority) && wanted.authority.generation <= self.generation {
            return Ok(None);
        }
        self.next = Some(authority(wanted, now)?);
        self.generation = wanted.authority.generation.max(self.generation);
        Ok(Some("all pods to trust the next authority".to_owned()))
    }

    fn give_way(
        &mut self,
        next: Authority,
        policy: &ClusterCa,
        now: Timestamp,
    ) -> Result<(), AuthorityError> {
        let endorsed = [self.signing.endorse(&next)?.as_str(), &self.endorsed].concat();
        self.endorsed = endorsed.split_inclusive(END).take(FORMER_MAX).collect();
        let former = [self.signing.certificate(), &self.former].concat();
        self.former = former.split_inclusive(END).take(FORMER_MAX).collect();
        self.former_until = Some(overlap(policy, now));
        self.signing = next;
        Ok(())
    }

    /// When another authority has to come. One that is valid for a short time lives half of it at least.
    fn due_at(&self, policy: &ClusterCa) -> Timestamp {
        let end = self.signing.not_after();
        let begin = Certificate::read(self.signing.certificate()).map_or(end, |known| known.not_before);
        let early = SignedDuration::from_hours(24 * i64::from(policy.renewal_days));
        end - early.min(begin.duration_until(end) / 2)
    }
}

fn authority(wanted: &Wanted<'_>, now: Timestamp) -> Result<Authority, AuthorityError> {
    // Authorities are told apart by their names.
    let since = Timestamp::from_second(now.as_second()).unwrap_or(now);
    Authority::new(&format!("{} {since}", wanted.key.name), now, wanted.authority.validity_days)
}

/// Until when a former authority is trusted.
fn overlap(policy: &ClusterCa, now: Timestamp) -> Timestamp {
    let days = policy.overlap_days.unwrap_or(policy.renewal_days);
    now.saturating_add(SignedDuration::from_hours(24 * i64::from(days)).max(OVERLAP_MIN)).unwrap_or(now)
}

/// What the nodes of a role have.
struct Pool {
    files: Files,
    not_after: Timestamp,
    renewal_at: Timestamp,
    waits_for: Option<String>,
}

/// The certificate of the nodes of a role: the one that they have, or a new one where that is due. A node shows no certificate that
/// others do not trust yet.
fn pool(
    authorities: &Authorities,
    (key, names): (&ClusterKey, Option<&[String]>),
    present: &Files,
    reports: Option<&Reports>,
    now: Timestamp,
) -> Result<Pool, AuthorityError> {
    let signing = &authorities.signing;
    let file = |name: &str| present.get(name).map(String::as_str).unwrap_or_default();
    let known = Certificate::read(file(CERTIFICATE))
        .filter(|known| known.has_key(file(KEY)) && known.not_after > now);
    let mut waits_for = None;
    let is_kept = known.as_ref().is_some_and(|known| {
        let is_named = names.is_none_or(|names| names.iter().all(|name| known.names.contains(name)));
        let is_signed = known.is_of(signing);
        if is_named && is_signed && now < renewal_at(known) {
            return true;
        }
        let fingerprint = signing.fingerprint();
        let pods =
            reports::lacking(reports, |report| report.trusted.contains(&fingerprint)).filter(|_| !is_signed);
        waits_for = pods.map(|pods| format!("{pods} to trust the new authority"));
        waits_for.is_some()
    });
    let (certificate, private) = match known.as_ref().filter(|_| is_kept) {
        Some(_) => (first(file(CERTIFICATE)).to_owned(), file(KEY).to_owned()),
        None => {
            let names = names.or(known.as_ref().map(|known| &known.names[..])).unwrap_or_default();
            let issued = signing.issue_to_node(&key.name, names, now, NODE_DAYS)?;
            (issued.certificate, issued.key)
        }
    };
    let shown = Certificate::read(&certificate);
    let files = [
        (CERTIFICATE, certificate + &authorities.endorsed),
        (KEY, private),
        (AUTHORITY, authorities.trusted()),
    ];
    Ok(Pool {
        files: files.map(|(name, contents)| (name.to_owned(), contents)).into(),
        not_after: shown.as_ref().map_or(now, |shown| shown.not_after),
        renewal_at: shown.as_ref().map_or(now, renewal_at),
        waits_for,
    })
}

fn renewal_at(certificate: &Certificate) -> Timestamp {
    certificate.not_after - certificate.not_before.duration_until(certificate.not_after) / 3
}

/// The first certificate of a text.
fn first(pem: &str) -> &str {
    pem.split_inclusive(END).next().unwrap_or_default()
}

#[cfg(test)]
mod tests;
