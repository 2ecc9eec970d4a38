//! A resource that takes part in a pass, and what it wants of the cluster.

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

/// A resource that has something in the cluster, or shall have.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) resource: Arc<KafkaUser>,
    /// As passwords and quotas name the user of this pass.
    pub(super) name: String,
    /// Absent where all that was written is taken back.
    pub(super) wanted: Option<ValidatedUser>,
    pub(super) written: Ledger,
    /// Why the resource has no say.
    pub(super) refusal: Option<Refusal>,
    /// The Secret with its certificate, where it logs in by one.
    pub(super) certificate: Result<Option<Held>, Outlook>,
}

/// What is about to be done for a member.
#[derive(Debug)]
pub(super) struct Work<'a> {
    pub(super) member: &'a Member,
    pub(super) observed: ObservedUser,
    pub(super) plan: Plan,
    /// Why there is no password.
    pub(super) refusal: Option<Refusal>,
}

impl Member {
    /// Fails with what there is to say about a resource that has nothing in the cluster, and shall have nothing.
    pub(super) fn new(resource: &Arc<KafkaUser>, standing: Standing) -> Result<Self, Outlook> {
        let status = resource.status.clone().unwrap_or_default();
        let written = Ledger::from(&status.written);
        let former = status.principal.as_deref().and_then(validate::name_of).filter(|_| !written.is_empty());
        let is_going = resource.metadata.deletion_timestamp.is_some();
        let (name, wanted, refusal) = match (standing, former) {
            (Standing::Orphan, _) => {
                let message = format!("waits for KafkaCluster {}", resource.cluster());
                return Err(Outlook::progressing("ClusterNotFound", message));
            }
            (Standing::Stranger(refusal), None) => return Err(refusal.outlook()),
            (Standing::Stranger(refusal), Some(former)) => (former.to_owned(), None, Some(refusal)),
            (Standing::Owner(_), None) if is_going => {
                return Err(Outlook::progressing("Deleting", "the cluster has nothing of the user"));
            }
            // What was written for another name goes first.
            (Standing::Owner(wanted), Some(former)) if is_going || former != wanted.name => {
                (former.to_owned(), None, None)
            }
            (Standing::Owner(wanted), _) => (wanted.name.clone(), Some(wanted), None),
        };
        Ok(Self { resource: resource.clone(), name, wanted, written, refusal, certificate: Ok(None) })
    }

    pub(super) fn is_going(&self) -> bool {
        self.resource.metadata.deletion_timestamp.is_some()
    }

    pub(super) fn login(&self) -> &Login {
        self.wanted.as_ref().map_or(&Login::Elsewhere, |wanted| &wanted.login)
    }

    pub(super) fn has_password(&self) -> bool {
        self.written.password || matches!(self.login(), Login::Password(_))
    }

    pub(super) fn has_rules(&self) -> bool {
        !self.written.rules.is_empty() || self.wanted.as_ref().is_some_and(|wanted| !wanted.rules.is_empty())
    }

    pub(super) fn has_quotas(&self) -> bool {
        !self.written.quotas.is_empty()
            || self.wanted.as_ref().is_some_and(|wanted| !wanted.quotas.is_empty())
    }

    pub(super) fn plan(&self, operator: &Operator, observed: ObservedUser, issuer: &Issuer) -> Work<'_> {
        let Some(wanted) = &self.wanted else {
            let plan = plan::removal(&self.name, &self.written, &observed);
            return Work { member: self, observed, plan, refusal: None };
        };
        let cached = match &wanted.login {
            Login::Password(from) => {
                password::cached_version(operator, &self.resource, from.as_ref(), issuer)
            }
            Login::Elsewhere | Login::Certificate(_) => Ok(None),
        };
        let followed = self.resource.status.as_ref().and_then(|status| status.secret_version.as_ref());
        let (secret, refusal) = match cached {
            Ok(Some(cached)) if Some(&cached) == followed => (SecretState::Followed, None),
            Ok(_) => (SecretState::Changed, None),
            Err(refusal) => (SecretState::Refused, Some(refusal)),
        };
        let plan = plan::plan(wanted, &self.written, &observed, secret);
        Work { member: self, observed, plan, refusal }
    }
}
