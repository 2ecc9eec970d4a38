//! The state of one KafkaUser during a reconcile, and the planning of its changes.

use std::sync::Arc;

use super::issuer::Issuer;
use super::password;
use super::plan::{self, ManagedState, ObservedUser, Plan, SecretState};
use super::rejection::Rejection;
use super::secret::AppliedSecret;
use super::validate::{self, Credential, Ownership, ValidatedUser};
use crate::cluster::restored_at;
use crate::conditions::Health;
use crate::crd::KafkaUser;
use crate::operator::Operator;

/// How long after a restore a new resource counts as one of the original cluster.
const ADOPTION_SECONDS_MAX: i64 = 24 * 60 * 60;

/// A KafkaUser whose credential, ACLs or quotas exist in Kafka or must be written there.
#[derive(Debug)]
pub(super) struct ManagedUser {
    pub(super) resource: Arc<KafkaUser>,
    /// The Kafka user name, as used in SCRAM credentials and quotas. After a rename, this is the previous name until the state
    /// under that name is removed.
    pub(super) name: String,
    /// `None` if everything that the resource wrote must be removed.
    pub(super) desired: Option<ValidatedUser>,
    pub(super) written: ManagedState,
    /// The reason why the resource may not manage the user.
    pub(super) rejection: Option<Rejection>,
    /// The Secret with the user's certificate, if the user authenticates with one.
    pub(super) certificate: Result<Option<AppliedSecret>, Health>,
}

/// The planned changes for one user.
#[derive(Debug)]
pub(super) struct Work<'a> {
    pub(super) member: &'a ManagedUser,
    pub(super) observed: ObservedUser,
    pub(super) plan: Plan,
    /// The reason why no password is available.
    pub(super) rejection: Option<Rejection>,
}

impl ManagedUser {
    /// Prepares a resource for the reconcile. If the resource has nothing to write to Kafka and nothing to remove, returns `Err`
    /// with the `Health` to report. `recorded` is the same resource with its ownership entry in the status.
    pub(super) fn new(
        resource: &Arc<KafkaUser>,
        recorded: &KafkaUser,
        ownership: Ownership,
    ) -> Result<Self, Health> {
        let status = recorded.status.clone().unwrap_or_default();
        let written = ManagedState::from(&status.written);
        let former = status.principal.as_deref().and_then(validate::name_of).filter(|_| !written.is_empty());
        let is_terminating = resource.metadata.deletion_timestamp.is_some();
        let (name, desired, rejection) = match (ownership, former) {
            (Ownership::Orphan, _) => {
                let message = format!("waiting for KafkaCluster {}", resource.cluster());
                return Err(Health::progressing("ClusterNotFound", message));
            }
            (Ownership::Denied(rejection), None) => return Err(rejection.health()),
            (Ownership::Denied(rejection), Some(former)) => (former.to_owned(), None, Some(rejection)),
            (Ownership::Owner(_), None) if is_terminating => {
                return Err(Health::progressing("Deleting", "the user has no state in the cluster"));
            }
            // State that was written under a previous name is removed first.
            (Ownership::Owner(desired), Some(former)) if is_terminating || former != desired.name => {
                (former.to_owned(), None, None)
            }
            (Ownership::Owner(desired), _) => (desired.name.clone(), Some(desired), None),
        };
        Ok(Self { resource: resource.clone(), name, desired, written, rejection, certificate: Ok(None) })
    }

    pub(super) fn is_terminating(&self) -> bool {
        self.resource.metadata.deletion_timestamp.is_some()
    }

    pub(super) fn credential(&self) -> &Credential {
        self.desired.as_ref().map_or(&Credential::External, |desired| &desired.credential)
    }

    pub(super) fn has_password(&self) -> bool {
        self.written.password || matches!(self.credential(), Credential::Password(_))
    }

    pub(super) fn has_acls(&self) -> bool {
        !self.written.acls.is_empty() || self.desired.as_ref().is_some_and(|desired| !desired.acls.is_empty())
    }

    pub(super) fn has_quotas(&self) -> bool {
        !self.written.quotas.is_empty()
            || self.desired.as_ref().is_some_and(|desired| !desired.quotas.is_empty())
    }

    /// Returns true if a backup may have restored the user's state without its ownership entry.
    fn may_be_restored(&self, operator: &Operator) -> bool {
        let key = self.resource.cluster();
        let restored =
            operator.caches.clusters.get(&key.namespace, &key.name).and_then(|it| restored_at(&it));
        let times = restored.zip(self.resource.metadata.creation_timestamp.as_ref());
        times.is_some_and(|(restored, created)| {
            created.0.as_second() - restored.as_second() <= ADOPTION_SECONDS_MAX
        })
    }

    pub(super) fn plan(&self, operator: &Operator, observed: ObservedUser, issuer: &Issuer) -> Work<'_> {
        let Some(desired) = &self.desired else {
            let plan = plan::removal(&self.name, &self.written, &observed);
            return Work { member: self, observed, plan, rejection: None };
        };
        let cached = match &desired.credential {
            Credential::Password(from) => {
                password::cached_version(operator, &self.resource, from.as_ref(), issuer)
            }
            Credential::External | Credential::Certificate(_) => Ok(None),
        };
        let applied = self.resource.status.as_ref().and_then(|status| status.secret_version.as_ref());
        let (secret, rejection) = match cached {
            Ok(Some(cached)) if Some(&cached) == applied => (SecretState::Applied, None),
            Ok(_) => (SecretState::Changed, None),
            Err(rejection) => (SecretState::Unusable, Some(rejection)),
        };
        let mut written = self.written.clone();
        if self.may_be_restored(operator) {
            written.adopt(desired, &observed);
        }
        let plan = plan::plan(desired, &written, &observed, secret);
        Work { member: self, observed, plan, rejection }
    }
}
