//! The state of one KafkaUser during a reconcile, and the planning of its changes.

use std::sync::Arc;

use super::issuer::Issuer;
use super::password;
use super::plan::{self, Ledger, ObservedUser, Plan, SecretState};
use super::rejection::Refusal;
use super::secret::Held;
use super::validate::{self, Login, Standing, ValidatedUser};
use crate::conditions::Outlook;
use crate::crd::KafkaUser;
use crate::operator::Operator;

/// A KafkaUser that has state in the cluster, or should have.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) resource: Arc<KafkaUser>,
    /// The user name in SCRAM credentials and quotas that this reconcile works on.
    pub(super) name: String,
    /// `None` if everything that the resource wrote must be removed.
    pub(super) wanted: Option<ValidatedUser>,
    pub(super) written: Ledger,
    /// The reason why the resource may not manage the user.
    pub(super) refusal: Option<Refusal>,
    /// The Secret with the user's certificate, if the user authenticates with one.
    pub(super) certificate: Result<Option<Held>, Outlook>,
}

/// The planned changes for one user.
#[derive(Debug)]
pub(super) struct Work<'a> {
    pub(super) member: &'a Member,
    pub(super) observed: ObservedUser,
    pub(super) plan: Plan,
    /// The reason why no password is available.
    pub(super) refusal: Option<Refusal>,
}

impl Member {
    /// Returns the state to report as the error if the resource has no state in the cluster and should have none.
    pub(super) fn new(resource: &Arc<KafkaUser>, ownership: Standing) -> Result<Self, Outlook> {
        let status = resource.status.clone().unwrap_or_default();
        let written = Ledger::from(&status.written);
        let former = status.principal.as_deref().and_then(validate::name_of).filter(|_| !written.is_empty());
        let is_terminating = resource.metadata.deletion_timestamp.is_some();
        let (name, desired, rejection) = match (ownership, former) {
            (Standing::Orphan, _) => {
                let message = format!("waiting for KafkaCluster {}", resource.cluster());
                return Err(Outlook::progressing("ClusterNotFound", message));
            }
            (Standing::Stranger(rejection), None) => return Err(rejection.outlook()),
            (Standing::Stranger(rejection), Some(former)) => (former.to_owned(), None, Some(rejection)),
            (Standing::Owner(_), None) if is_terminating => {
                return Err(Outlook::progressing("Deleting", "the user has no state in the cluster"));
            }
            // State that was written under a previous name is removed first.
            (Standing::Owner(desired), Some(former)) if is_terminating || former != desired.name => {
                (former.to_owned(), None, None)
            }
            (Standing::Owner(desired), _) => (desired.name.clone(), Some(desired), None),
        };
        Ok(Self { resource: resource.clone(), name, wanted: desired, written, refusal: rejection, certificate: Ok(None) })
    }

    pub(super) fn is_going(&self) -> bool {
        self.resource.metadata.deletion_timestamp.is_some()
    }

    pub(super) fn login(&self) -> &Login {
        self.wanted.as_ref().map_or(&Login::Elsewhere, |desired| &desired.login)
    }

    pub(super) fn has_password(&self) -> bool {
        self.written.password || matches!(self.login(), Login::Password(_))
    }

    pub(super) fn has_rules(&self) -> bool {
        !self.written.rules.is_empty() || self.wanted.as_ref().is_some_and(|desired| !desired.rules.is_empty())
    }

    pub(super) fn has_quotas(&self) -> bool {
        !self.written.quotas.is_empty()
            || self.wanted.as_ref().is_some_and(|desired| !desired.quotas.is_empty())
    }

    pub(super) fn plan(&self, operator: &Operator, observed: ObservedUser, issuer: &Issuer) -> Work<'_> {
        let Some(desired) = &self.wanted else {
            let plan = plan::removal(&self.name, &self.written, &observed);
            return Work { member: self, observed, plan, refusal: None };
        };
        let cached = match &desired.login {
            Login::Password(from) => {
                password::cached_version(operator, &self.resource, from.as_ref(), issuer)
            }
            Login::Elsewhere | Login::Certificate(_) => Ok(None),
        };
        let applied = self.resource.status.as_ref().and_then(|status| status.secret_version.as_ref());
        let (secret, rejection) = match cached {
            Ok(Some(cached)) if Some(&cached) == applied => (SecretState::Followed, None),
            Ok(_) => (SecretState::Changed, None),
            Err(rejection) => (SecretState::Refused, Some(rejection)),
        };
        let plan = plan::plan(desired, &self.written, &observed, secret);
        Work { member: self, observed, plan, refusal: rejection }
    }
}
