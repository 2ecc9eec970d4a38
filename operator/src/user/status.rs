//! Computes the status of a user from its observed state and the attempted changes. This module does no I/O.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use milena_client::Refused;

use super::member::ManagedUser;
use super::plan::{ManagedState, ObservedUser, Plan};
use super::rejection::Rejection;
use super::secret::AppliedSecret;
use super::validate::principal;
use crate::conditions::Health;
use crate::crd::UserStatus;

/// The changes that a reconcile attempted for a user.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) plan: Plan,
    pub(super) observed: ObservedUser,
    /// The Secret with the user's credentials, if the user needs one.
    pub(super) secret: Result<Option<AppliedSecret>, Health>,
    /// Kafka's error, if it rejected a change.
    pub(super) kafka_error: Option<Refused>,
}

impl Attempt {
    /// Returns the state to record as written. After an error, it includes everything that may have been written.
    pub(super) fn written(&self) -> &ManagedState {
        if self.kafka_error.is_none() { &self.plan.settled } else { &self.plan.intended }
    }

    /// Returns a message if ACLs stay in the cluster although the resource is deleted.
    pub(super) fn remaining_acls_message(&self) -> Option<String> {
        let count = self.plan.settled.acls.len();
        (count > 0).then(|| {
            format!("authorization is off, so the cluster keeps {count} ACLs of the user: delete them with kafka-acls")
        })
    }
}

pub(super) fn health(managed_user: &ManagedUser, attempt: &Attempt) -> Health {
    if let Some(rejection) = &managed_user.rejection {
        return rejection.health();
    }
    match (&attempt.secret, &attempt.kafka_error) {
        (Err(health), _) => health.clone(),
        (_, Some(error)) if error.code.retriable() => Health::failing("ChangeFailed", error.to_string()),
        (_, Some(error)) => Rejection::RefusedByKafka { message: error.to_string() }.health(),
        (Ok(_), None) => {
            conflict(&attempt.plan.conflicts).unwrap_or_else(|| ready(managed_user, &attempt.observed))
        }
    }
}

fn conflict(conflicts: &[Rejection]) -> Option<Health> {
    let all: Vec<_> = conflicts.iter().map(ToString::to_string).collect();
    Some(Health::rejected(conflicts.first()?.reason(), all.join("; ")))
}

/// Returns the ready state, with a warning if the cluster lacks a feature that the spec uses.
fn ready(managed_user: &ManagedUser, observed: &ObservedUser) -> Health {
    let Some(desired) = &managed_user.desired else {
        return Health::progressing("Renaming", "removing the state stored under the previous user name");
    };
    let mut warnings = Vec::new();
    if !desired.acls.is_empty() && observed.acls.is_none() {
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
            Health::ReadyWithWarning { message, reason, warning }
        }
        None => Health::Ready { message },
    }
}

/// Builds the status after a reconcile.
pub(super) fn status(
    managed_user: &ManagedUser,
    attempt: &Attempt,
    health: &Health,
    now: Timestamp,
) -> UserStatus {
    let before = managed_user.resource.status.clone().unwrap_or_default();
    let generation = managed_user.resource.metadata.generation;
    let secret_state = match &attempt.secret {
        Ok(secret_state) if attempt.kafka_error.is_none() => secret_state.clone(),
        // Keep the previous version, so that the Secrets are read again. Clients keep their current credentials.
        _ => applied_secret(&before),
    };
    let written = attempt.written();
    let has_name = managed_user.desired.is_some() || !written.is_empty();
    UserStatus {
        observed_generation: generation,
        conditions: health.conditions(&before.conditions, generation, now),
        principal: has_name.then(|| principal(&managed_user.name)),
        secret: secret_state.is_some().then(|| managed_user.resource.secret_name()),
        certificate_expires: secret_state.as_ref().and_then(|secret_state| secret_state.expires).map(Time),
        secret_version: secret_state.map(|secret_state| secret_state.version),
        written: written.into(),
    }
}

/// Returns the Secret version that was last applied to the cluster.
pub(super) fn applied_secret(status: &UserStatus) -> Option<AppliedSecret> {
    let expires = status.certificate_expires.as_ref().map(|time| time.0);
    status.secret_version.clone().map(|version| AppliedSecret { version, expires })
}
