//! Plans the changes to a user from its desired, previously written and observed state, and finds conflicts. This module does no
//! I/O.
//!
//! A resource changes and removes only state that it wrote itself. State that was written in another way is never changed. If
//! such state differs from the spec, the plan reports a conflict.

use std::collections::{BTreeMap, BTreeSet};

use milena_client::admin::{AclBinding, Quotas};

use super::acl::{self, AclEntry};
use super::rejection::Rejection;
use super::validate::{Credential, ValidatedUser, principal};
use crate::crd::ManagedEntries;

/// The SCRAM iteration count. Kafka's tools use a lower default, so a different count reveals that a password was changed
/// externally.
pub(super) const ITERATIONS: u32 = 8192;

/// The credential, ACLs and quotas that a resource has written for its user.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct ManagedState {
    pub(super) password: bool,
    pub(super) acls: BTreeSet<AclEntry>,
    /// Kafka's quota keys.
    pub(super) quotas: BTreeSet<String>,
}

impl ManagedState {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Adds the state in Kafka that a resource with this spec would have written.
    pub(super) fn adopt(&mut self, desired: &ValidatedUser, observed: &ObservedUser) {
        self.password |=
            matches!(desired.credential, Credential::Password(_)) && observed.password == Some(ITERATIONS);
        if let Some(present) = &observed.acls {
            let principal = principal(&desired.name);
            self.acls.extend(
                desired.acls.iter().filter(|it| present.contains(&it.for_principal(&principal))).cloned(),
            );
        }
        if let Some(present) = &observed.quotas {
            let equal = desired.quotas.iter().filter(|(key, value)| present.get(*key) == Some(*value));
            self.quotas.extend(equal.map(|(key, _)| key.clone()));
        }
    }
}

impl From<&ManagedEntries> for ManagedState {
    fn from(written: &ManagedEntries) -> Self {
        Self {
            password: written.password,
            acls: acl::expand(&written.acls),
            quotas: written.quotas.iter().cloned().collect(),
        }
    }
}

impl From<&ManagedState> for ManagedEntries {
    fn from(state: &ManagedState) -> Self {
        Self {
            password: state.password,
            acls: acl::group(&state.acls),
            quotas: state.quotas.iter().cloned().collect(),
        }
    }
}

/// The state of a user in Kafka.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct ObservedUser {
    /// The iteration count of the SCRAM credential, if the user has one.
    pub(super) password: Option<u32>,
    /// `None` if authorization is off.
    pub(super) acls: Option<BTreeSet<AclBinding>>,
    /// `None` if the brokers do not support quotas.
    pub(super) quotas: Option<Quotas>,
}

/// The state of the Secrets that hold a user's password.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SecretState {
    /// The current versions of the Secrets have been applied to the cluster.
    Applied,
    /// The Secrets have changed and must be read again.
    Changed,
    /// The Secrets cannot be used.
    Unusable,
}

/// The planned change to a user's password.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum PasswordStep {
    #[default]
    Leave,
    Write,
    Delete,
}

#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct Plan {
    pub(super) password: PasswordStep,
    pub(super) create: Vec<AclBinding>,
    pub(super) delete: Vec<AclBinding>,
    /// A value of `None` deletes the quota.
    pub(super) quotas: BTreeMap<String, Option<f64>>,
    /// Everything that may be in Kafka for this resource if the plan is only partly executed.
    pub(super) intended: ManagedState,
    /// Everything that the resource has written once the plan is complete.
    pub(super) settled: ManagedState,
    pub(super) conflicts: Vec<Rejection>,
}

pub(super) fn plan(
    desired: &ValidatedUser,
    written: &ManagedState,
    observed: &ObservedUser,
    secret: SecretState,
) -> Plan {
    let mut plan = Plan { intended: written.clone(), ..Plan::default() };
    plan_password(&mut plan, desired, observed, secret);
    plan_acls(&mut plan, desired, written, observed);
    plan_quotas(&mut plan, desired, written, observed);
    plan
}

/// Plans the removal of everything that was written for the user `name`.
pub(super) fn removal(name: &str, written: &ManagedState, observed: &ObservedUser) -> Plan {
    let nothing = ValidatedUser {
        name: name.to_owned(),
        credential: Credential::External,
        acls: BTreeSet::new(),
        quotas: BTreeMap::new(),
    };
    plan(&nothing, written, observed, SecretState::Applied)
}

fn plan_password(plan: &mut Plan, desired: &ValidatedUser, observed: &ObservedUser, secret: SecretState) {
    let is_ours = plan.intended.password;
    if !matches!(desired.credential, Credential::Password(_)) {
        if is_ours && observed.password.is_some() {
            plan.password = PasswordStep::Delete;
        }
    } else if observed.password.is_some() && !is_ours {
        plan.conflicts.push(Rejection::PasswordExists { user: desired.name.clone() });
    } else if secret == SecretState::Unusable {
        plan.settled.password = is_ours;
    } else {
        if secret == SecretState::Changed || observed.password != Some(ITERATIONS) {
            plan.password = PasswordStep::Write;
        }
        plan.intended.password = true;
        plan.settled.password = true;
    }
}

fn plan_acls(plan: &mut Plan, desired: &ValidatedUser, written: &ManagedState, observed: &ObservedUser) {
    let Some(present) = &observed.acls else {
        // Authorization is off. Keep the written ACLs in the status, because they stay in Kafka's metadata and apply again when
        // authorization is enabled.
        plan.settled.acls = written.acls.clone();
        return;
    };
    let principal = principal(&desired.name);
    let is_present = |entry: &&AclEntry| present.contains(&entry.for_principal(&principal));
    let new: Vec<_> = desired.acls.iter().filter(|entry| !is_present(entry)).cloned().collect();
    let old = written.acls.difference(&desired.acls).filter(is_present);
    plan.delete = old.map(|entry| entry.for_principal(&principal)).collect();
    plan.create = new.iter().map(|entry| entry.for_principal(&principal)).collect();
    plan.settled.acls = written.acls.intersection(&desired.acls).chain(&new).cloned().collect();
    plan.intended.acls.extend(new);
}

fn plan_quotas(plan: &mut Plan, desired: &ValidatedUser, written: &ManagedState, observed: &ObservedUser) {
    let Some(present) = &observed.quotas else {
        plan.settled.quotas = written.quotas.clone();
        return;
    };
    for (key, value) in &desired.quotas {
        let is_ours = written.quotas.contains(key);
        match present.get(key) {
            Some(existing) if !is_ours && existing == value => continue,
            Some(existing) if !is_ours => {
                let (user, key, value) = (desired.name.clone(), key.clone(), *existing);
                plan.conflicts.push(Rejection::QuotaExists { user, key, value });
                continue;
            }
            Some(existing) if existing == value => {}
            _ => drop(plan.quotas.insert(key.clone(), Some(*value))),
        }
        plan.intended.quotas.insert(key.clone());
        plan.settled.quotas.insert(key.clone());
    }
    let old = written.quotas.iter().filter(|key| !desired.quotas.contains_key(*key));
    plan.quotas.extend(old.filter(|key| present.contains_key(*key)).map(|key| (key.clone(), None)));
}

#[cfg(test)]
mod tests;
