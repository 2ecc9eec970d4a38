//! Plans the changes to a user from its desired, previously written and observed state, and finds conflicts. This module does no
//! I/O.
//!
//! A resource changes and removes only state that it wrote itself. Other state is left unchanged: it is accepted if it matches
//! the spec, and is a conflict otherwise.

use std::collections::{BTreeMap, BTreeSet};

use milena_client::admin::{AccessRule, Quotas};

use super::acl::{self, Rule};
use super::rejection::Refusal;
use super::validate::{Login, ValidatedUser, principal};
use crate::crd::Written;

/// The SCRAM iteration count. Kafka's tools use a lower default, so a different count reveals that a password was changed
/// externally.
pub(super) const ITERATIONS: u32 = 8192;

/// The credential, ACLs and quotas that a resource has written for its user.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct Ledger {
    pub(super) password: bool,
    pub(super) rules: BTreeSet<Rule>,
    /// Kafka's quota keys.
    pub(super) quotas: BTreeSet<String>,
}

impl Ledger {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl From<&Written> for Ledger {
    fn from(written: &Written) -> Self {
        Self {
            password: written.password,
            rules: acl::rules(&written.acls),
            quotas: written.quotas.iter().cloned().collect(),
        }
    }
}

impl From<&Ledger> for Written {
    fn from(state: &Ledger) -> Self {
        Self {
            password: state.password,
            acls: acl::acls(&state.rules),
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
    pub(super) rules: Option<BTreeSet<AccessRule>>,
    /// `None` if the brokers do not support quotas.
    pub(super) quotas: Option<Quotas>,
}

/// The state of the Secrets that hold a user's password.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SecretState {
    /// Their current versions have been applied to the cluster.
    Followed,
    /// They have changed and must be read again.
    Changed,
    /// They cannot be used.
    Refused,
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
    pub(super) create: Vec<AccessRule>,
    pub(super) delete: Vec<AccessRule>,
    /// A value of `None` deletes the quota.
    pub(super) quotas: BTreeMap<String, Option<f64>>,
    /// Everything that the resource may have written once execution of the plan has started.
    pub(super) claimed: Ledger,
    /// Everything that the resource has written once the plan is complete.
    pub(super) settled: Ledger,
    pub(super) conflicts: Vec<Refusal>,
}

pub(super) fn plan(
    desired: &ValidatedUser,
    written: &Ledger,
    observed: &ObservedUser,
    secret: SecretState,
) -> Plan {
    let mut plan = Plan { claimed: written.clone(), ..Plan::default() };
    plan_password(&mut plan, desired, observed, secret);
    plan_rules(&mut plan, desired, written, observed);
    plan_quotas(&mut plan, desired, written, observed);
    plan
}

/// Plans the removal of everything that was written for the user `name`.
pub(super) fn removal(name: &str, written: &Ledger, observed: &ObservedUser) -> Plan {
    let nothing = ValidatedUser {
        name: name.to_owned(),
        login: Login::Elsewhere,
        rules: BTreeSet::new(),
        quotas: BTreeMap::new(),
    };
    plan(&nothing, written, observed, SecretState::Followed)
}

fn plan_password(plan: &mut Plan, desired: &ValidatedUser, observed: &ObservedUser, secret: SecretState) {
    let is_ours = plan.claimed.password;
    if !matches!(desired.login, Login::Password(_)) {
        if is_ours && observed.password.is_some() {
            plan.password = PasswordStep::Delete;
        }
    } else if observed.password.is_some() && !is_ours {
        plan.conflicts.push(Refusal::PasswordExists { user: desired.name.clone() });
    } else if secret == SecretState::Refused {
        plan.settled.password = is_ours;
    } else {
        if secret == SecretState::Changed || observed.password != Some(ITERATIONS) {
            plan.password = PasswordStep::Write;
        }
        plan.claimed.password = true;
        plan.settled.password = true;
    }
}

fn plan_rules(plan: &mut Plan, desired: &ValidatedUser, written: &Ledger, observed: &ObservedUser) {
    let Some(present) = &observed.rules else {
        // The written ACLs are still in the metadata, and apply again when authorization is enabled.
        plan.settled.rules = written.rules.clone();
        return;
    };
    let principal = principal(&desired.name);
    let is_present = |entry: &&Rule| present.contains(&entry.of(&principal));
    let new: Vec<_> = desired.rules.iter().filter(|entry| !is_present(entry)).cloned().collect();
    let old = written.rules.difference(&desired.rules).filter(is_present);
    plan.delete = old.map(|entry| entry.of(&principal)).collect();
    plan.create = new.iter().map(|entry| entry.of(&principal)).collect();
    plan.settled.rules = written.rules.intersection(&desired.rules).chain(&new).cloned().collect();
    plan.claimed.rules.extend(new);
}

fn plan_quotas(plan: &mut Plan, desired: &ValidatedUser, written: &Ledger, observed: &ObservedUser) {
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
                plan.conflicts.push(Refusal::QuotaExists { user, key, value });
                continue;
            }
            Some(existing) if existing == value => {}
            _ => drop(plan.quotas.insert(key.clone(), Some(*value))),
        }
        plan.claimed.quotas.insert(key.clone());
        plan.settled.quotas.insert(key.clone());
    }
    let old = written.quotas.iter().filter(|key| !desired.quotas.contains_key(*key));
    plan.quotas.extend(old.filter(|key| present.contains_key(*key)).map(|key| (key.clone(), None)));
}

#[cfg(test)]
mod tests;
