//! What has to be done to a user: wanted, written before and observed -> changes and conflicts. Pure.
//!
//! A resource changes and removes only what it has written itself. What was there before, or came from elsewhere, stays: it is as
//! good as written where it is as wanted, and a conflict where it is not.

use std::collections::{BTreeMap, BTreeSet};

use milena_client::admin::{AccessRule, Quotas};

use super::acl::{self, Rule};
use super::rejection::Refusal;
use super::validate::{Login, ValidatedUser, principal};
use crate::crd::Written;

/// How often passwords are hashed. Kafka's tools do it less often by default, which shows that one was changed since.
pub(super) const ITERATIONS: u32 = 8192;

/// What a resource has written for its user.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct Ledger {
    pub(super) password: bool,
    pub(super) rules: BTreeSet<Rule>,
    /// By Kafka's keys.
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
    fn from(ledger: &Ledger) -> Self {
        Self {
            password: ledger.password,
            acls: acl::acls(&ledger.rules),
            quotas: ledger.quotas.iter().cloned().collect(),
        }
    }
}

/// A user as Kafka has it.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct ObservedUser {
    /// How often the password is hashed, if there is one.
    pub(super) password: Option<u32>,
    /// Absent where access control is off.
    pub(super) rules: Option<BTreeSet<AccessRule>>,
    /// Absent where the brokers have no quotas.
    pub(super) quotas: Option<Quotas>,
}

/// What the Secrets say of a user's password.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SecretState {
    /// They are those that the cluster follows.
    Followed,
    /// They are to be read.
    Changed,
    /// They cannot be used.
    Refused,
}

/// What becomes of a user's password.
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
    /// No value takes a quota away.
    pub(super) quotas: BTreeMap<String, Option<f64>>,
    /// What the resource may have written as soon as the plan is begun.
    pub(super) claimed: Ledger,
    /// What it has written once the plan is carried out.
    pub(super) settled: Ledger,
    pub(super) conflicts: Vec<Refusal>,
}

pub(super) fn plan(
    wanted: &ValidatedUser,
    written: &Ledger,
    observed: &ObservedUser,
    secret: SecretState,
) -> Plan {
    let mut plan = Plan { claimed: written.clone(), ..Plan::default() };
    plan_password(&mut plan, wanted, observed, secret);
    plan_rules(&mut plan, wanted, written, observed);
    plan_quotas(&mut plan, wanted, written, observed);
    plan
}

/// Takes back all that was written for the user `name`.
pub(super) fn removal(name: &str, written: &Ledger, observed: &ObservedUser) -> Plan {
    let nothing = ValidatedUser {
        name: name.to_owned(),
        login: Login::Elsewhere,
        rules: BTreeSet::new(),
        quotas: BTreeMap::new(),
    };
    plan(&nothing, written, observed, SecretState::Followed)
}

fn plan_password(plan: &mut Plan, wanted: &ValidatedUser, observed: &ObservedUser, secret: SecretState) {
    let is_ours = plan.claimed.password;
    if !matches!(wanted.login, Login::Password(_)) {
        if is_ours && observed.password.is_some() {
            plan.password = PasswordStep::Delete;
        }
    } else if observed.password.is_some() && !is_ours {
        plan.conflicts.push(Refusal::PasswordExists { user: wanted.name.clone() });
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

fn plan_rules(plan: &mut Plan, wanted: &ValidatedUser, written: &Ledger, observed: &ObservedUser) {
    let Some(present) = &observed.rules else {
        // Whatever was written is still in the metadata, and counts again when access control is back.
        plan.settled.rules = written.rules.clone();
        return;
    };
    let principal = principal(&wanted.name);
    let is_present = |rule: &&Rule| present.contains(&rule.of(&principal));
    let new: Vec<_> = wanted.rules.iter().filter(|rule| !is_present(rule)).cloned().collect();
    let old = written.rules.difference(&wanted.rules).filter(is_present);
    plan.delete = old.map(|rule| rule.of(&principal)).collect();
    plan.create = new.iter().map(|rule| rule.of(&principal)).collect();
    plan.settled.rules = written.rules.intersection(&wanted.rules).chain(&new).cloned().collect();
    plan.claimed.rules.extend(new);
}

fn plan_quotas(plan: &mut Plan, wanted: &ValidatedUser, written: &Ledger, observed: &ObservedUser) {
    let Some(present) = &observed.quotas else {
        plan.settled.quotas = written.quotas.clone();
        return;
    };
    for (key, value) in &wanted.quotas {
        let is_ours = written.quotas.contains(key);
        match present.get(key) {
            Some(there) if !is_ours && there == value => continue,
            Some(there) if !is_ours => {
                let (user, key, value) = (wanted.name.clone(), key.clone(), *there);
                plan.conflicts.push(Refusal::QuotaExists { user, key, value });
                continue;
            }
            Some(there) if there == value => {}
            _ => drop(plan.quotas.insert(key.clone(), Some(*value))),
        }
        plan.claimed.quotas.insert(key.clone());
        plan.settled.quotas.insert(key.clone());
    }
    let old = written.quotas.iter().filter(|key| !wanted.quotas.contains_key(*key));
    plan.quotas.extend(old.filter(|key| present.contains_key(*key)).map(|key| (key.clone(), None)));
}

#[cfg(test)]
mod tests;
