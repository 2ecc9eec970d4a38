//! What is said about a user: what there is and what was tried -> status. Pure.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use milena_client::Refused;

use super::member::Member;
use super::plan::{Ledger, ObservedUser, Plan};
use super::rejection::Refusal;
use super::secret::Held;
use super::validate::principal;
use crate::conditions::Outlook;
use crate::crd::UserStatus;

/// What a pass did about a user.
#[derive(Debug)]
pub(super) struct Tried {
    pub(super) plan: Plan,
    pub(super) observed: ObservedUser,
    /// The Secret with which clients log in, if they need one.
    pub(super) held: Result<Option<Held>, Outlook>,
    /// Kafka's answer, where it refused something.
    pub(super) refused: Option<Refused>,
}

impl Tried {
    /// What the resource has written, all things considered.
    fn written(&self) -> &Ledger {
        if self.refused.is_none() { &self.plan.settled } else { &self.plan.claimed }
    }

    /// What stays in the cluster although the resource goes.
    pub(super) fn left_behind(&self) -> Option<String> {
        let count = self.plan.settled.rules.len();
        (count > 0).then(|| {
            format!("access control is off, and the cluster keeps {count} rules of the user: delete them with kafka-acls")
        })
    }
}

pub(super) fn outlook(member: &Member, tried: &Tried) -> Outlook {
    if let Some(refusal) = &member.refusal {
        return refusal.outlook();
    }
    match (&tried.held, &tried.refused) {
        (Err(outlook), _) => outlook.clone(),
        (_, Some(error)) if error.code.retriable() => Outlook::failing("ChangeFailed", error.to_string()),
        (_, Some(error)) => Refusal::RefusedByKafka { message: error.to_string() }.outlook(),
        (Ok(_), None) => conflict(&tried.plan.conflicts).unwrap_or_else(|| ready(member, &tried.observed)),
    }
}

fn conflict(conflicts: &[Refusal]) -> Option<Outlook> {
    let all: Vec<_> = conflicts.iter().map(ToString::to_string).collect();
    Some(Outlook::refused(conflicts.first()?.reason(), all.join("; ")))
}

/// Ready, and not without saying so when the cluster lacks what a part of the spec needs.
fn ready(member: &Member, observed: &ObservedUser) -> Outlook {
    let Some(wanted) = &member.wanted else {
        return Outlook::progressing("Renaming", "what the cluster has under the former name is removed");
    };
    let mut concerns = Vec::new();
    if !wanted.rules.is_empty() && observed.rules.is_none() {
        let concern = "authorization: the cluster has no access control, so that everybody may do everything";
        concerns.push(("AccessControlDisabled", concern));
    }
    if !wanted.quotas.is_empty() && observed.quotas.is_none() {
        concerns.push(("QuotasUnsupported", "quotas: the brokers of the cluster have none"));
    }
    let message = format!("the cluster has {}", principal(&wanted.name));
    match concerns.first() {
        Some((reason, _)) => {
            let concern = concerns.iter().map(|(_, concern)| *concern).collect::<Vec<_>>().join("; ");
            Outlook::ReadyBut { message, reason, concern }
        }
        None => Outlook::Ready { message },
    }
}

/// The status after a pass.
pub(super) fn status(member: &Member, tried: &Tried, outlook: &Outlook, now: Timestamp) -> UserStatus {
    let before = member.resource.status.clone().unwrap_or_default();
    let generation = member.resource.metadata.generation;
    let held = match &tried.held {
        Ok(held) if tried.refused.is_none() => held.clone(),
        // What clients had goes on, and the Secrets are read again.
        _ => followed(&before),
    };
    let written = tried.written();
    let has_name = member.wanted.is_some() || !written.is_empty();
    UserStatus {
        observed_generation: generation,
        conditions: outlook.conditions(&before.conditions, generation, now),
        principal: has_name.then(|| principal(&member.name)),
        secret: held.is_some().then(|| member.resource.name_any()),
        certificate_expires: held.as_ref().and_then(|held| held.expires).map(Time),
        secret_version: held.map(|held| held.version),
        written: written.into(),
    }
}

/// The Secret that the cluster follows.
pub(super) fn followed(status: &UserStatus) -> Option<Held> {
    let expires = status.certificate_expires.as_ref().map(|time| time.0);
    status.secret_version.clone().map(|version| Held { version, expires })
}
