//! Computes the status of a user from its observed state and the attempted changes. This module does no I/O.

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

/// The changes that a reconcile attempted for a user.
#[derive(Debug)]
pub(super) struct Tried {
    pub(super) plan: Plan,
    pub(super) observed: ObservedUser,
    /// The Secret with the user's credentials, if the user needs one.
    pub(super) held: Result<Option<Held>, Outlook>,
    /// Kafka's error, if it rejected a change.
    pub(super) refused: Option<Refused>,
}

impl Tried {
    /// Returns the state to record as written. After an error, it includes everything that may have been written.
    fn written(&self) -> &Ledger {
        if self.refused.is_none() { &self.plan.settled } else { &self.plan.claimed }
    }

    /// Returns a message if ACLs stay in the cluster although the resource is deleted.
    pub(super) fn left_behind(&self) -> Option<String> {
        let count = self.plan.settled.rules.len();
        (count > 0).then(|| {
            format!("authorization is off, so the cluster keeps {count} ACLs of the user: delete them with kafka-acls")
        })
    }
}

pub(super) fn outlook(managed_user: &Member, attempt: &Tried) -> Outlook {
    if let Some(rejection) = &managed_user.refusal {
        return rejection.outlook();
    }
    match (&attempt.held, &attempt.refused) {
        (Err(health), _) => health.clone(),
        (_, Some(error)) if error.code.retriable() => Outlook::failing("ChangeFailed", error.to_string()),
        (_, Some(error)) => Refusal::RefusedByKafka { message: error.to_string() }.outlook(),
        (Ok(_), None) => conflict(&attempt.plan.conflicts).unwrap_or_else(|| ready(managed_user, &attempt.observed)),
    }
}

fn conflict(conflicts: &[Refusal]) -> Option<Outlook> {
    let all: Vec<_> = conflicts.iter().map(ToString::to_string).collect();
    Some(Outlook::refused(conflicts.first()?.reason(), all.join("; ")))
}

/// Returns the ready state, with a warning if the cluster lacks a feature that the spec uses.
fn ready(managed_user: &Member, observed: &ObservedUser) -> Outlook {
    let Some(desired) = &managed_user.wanted else {
        return Outlook::progressing("Renaming", "removing the state stored under the previous user name");
    };
    let mut warnings = Vec::new();
    if !desired.rules.is_empty() && observed.rules.is_none() {
        let warning = "authorization: the cluster does not enforce ACLs, so all operations are allowed";
        warnings.push(("AccessControlDisabled", warning));
    }
    if !desired.quotas.is_empty() && observed.quotas.is_none() {
        warnings.push(("QuotasUnsupported", "quotas: the brokers do not support quotas"));
    }
    let message = format!("the cluster has {}", principal(&desired.name));
    match warnings.first() {
        Some((reason, _)) => {
            let warning = warnings.iter().map(|(_, warning)| *warning).collect::<Vec<_>>().join("; ");
            Outlook::ReadyBut { message, reason, concern: warning }
        }
        None => Outlook::Ready { message },
    }
}

/// Builds the status after a reconcile.
pub(super) fn status(managed_user: &Member, attempt: &Tried, health: &Outlook, now: Timestamp) -> UserStatus {
    let before = managed_user.resource.status.clone().unwrap_or_default();
    let generation = managed_user.resource.metadata.generation;
    let secret_state = match &attempt.held {
        Ok(secret_state) if attempt.refused.is_none() => secret_state.clone(),
        // Keep the previous version, so that the Secrets are read again. Clients keep their current credentials.
        _ => followed(&before),
    };
    let written = attempt.written();
    let has_name = managed_user.wanted.is_some() || !written.is_empty();
    UserStatus {
        observed_generation: generation,
        conditions: health.conditions(&before.conditions, generation, now),
        principal: has_name.then(|| principal(&managed_user.name)),
        secret: secret_state.is_some().then(|| managed_user.resource.name_any()),
        certificate_expires: secret_state.as_ref().and_then(|secret_state| secret_state.expires).map(Time),
        secret_version: secret_state.map(|secret_state| secret_state.version),
        written: written.into(),
    }
}

/// Returns the Secret version that was last applied to the cluster.
pub(super) fn followed(status: &UserStatus) -> Option<Held> {
    let expires = status.certificate_expires.as_ref().map(|time| time.0);
    status.secret_version.clone().map(|version| Held { version, expires })
}
