//! Access control: which rules there are, and what they allow.
//!
//! A rule is about resources of one kind: one by its name, all whose names begin alike, or all (`*`). One that covers a request
//! and denies it decides; else one that allows it does. What no rule allows is denied, unless nothing covers the resource at
//! all and the configuration says that everybody may then.
//!
//! Rules are found by principal, kind and name, so that the cost does not grow with their number.
//!
//! Source: `StandardAuthorizerData` of Apache Kafka.

use core::net::IpAddr;

use bytestring::ByteString;
use milena_protocol::messages::metadata_records::AccessControlEntryRecord;

mod resource_index;
pub mod text;

use resource_index::Places;
pub use text::RuleText;

/// Everybody.
const EVERYBODY: ByteString = ByteString::from_static("User:*");
/// Every name, and every host.
const ANY: &str = "*";
/// Kafka's numbers of permissions, patterns, and of the operation that stands for all.
const DENY: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const ALL: i8 = 2;

/// What is done to a resource, by Kafka's numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(i8)]
#[allow(missing_docs, reason = "named as Kafka's operations")]
pub enum Operation {
    Read = 3,
    Write = 4,
    Create = 5,
    Delete = 6,
    Alter = 7,
    Describe = 8,
    ClusterAction = 9,
    DescribeConfigs = 10,
    AlterConfigs = 11,
    IdempotentWrite = 12,
    CreateTokens = 13,
    DescribeTokens = 14,
}

impl Operation {
    /// Every operation.
    pub const EVERY: [Self; 12] = [
        Self::Read,
        Self::Write,
        Self::Create,
        Self::Delete,
        Self::Alter,
        Self::Describe,
        Self::ClusterAction,
        Self::DescribeConfigs,
        Self::AlterConfigs,
        Self::IdempotentWrite,
        Self::CreateTokens,
        Self::DescribeTokens,
    ];

    /// Whether a rule about `rule` speaks of this operation. Permission to change something implies that to see it.
    fn is_allowed_by(self, rule: i8) -> bool {
        use Operation::{Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
        let implied: &[Self] = match self {
            Describe => &[Read, Write, Delete, Alter],
            DescribeConfigs => &[AlterConfigs],
            _ => &[],
        };
        self.is_denied_by(rule) || implied.iter().any(|operation| *operation as i8 == rule)
    }

    fn is_denied_by(self, rule: i8) -> bool {
        rule == self as i8 || rule == ALL
    }
}

/// What rules are about, by Kafka's numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(i8)]
#[allow(missing_docs, reason = "named as Kafka's resources")]
pub enum Kind {
    Topic = 2,
    Group = 3,
    Cluster = 4,
    TransactionalId = 5,
    DelegationToken = 6,
    User = 7,
}

/// The name that the cluster has as a resource.
pub const CLUSTER: ByteString = ByteString::from_static("kafka-cluster");

/// What the rules say of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// A rule allows it.
    Allowed,
    /// A rule denies it, or there are rules and none allows it.
    Denied,
    /// No rule is about the resource.
    Unruled,
}

/// Where a rule is found.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    principal: ByteString,
    kind: i8,
    pattern: i8,
    name: ByteString,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Rule {
    operation: i8,
    permission: i8,
    host: Host,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Host {
    Any,
    Address(IpAddr),
    /// What is no address is nobody's.
    Other(ByteString),
}

impl Host {
    fn new(text: &ByteString) -> Self {
        match text.parse::<IpAddr>() {
            _ if **text == *ANY => Self::Any,
            Ok(address) => Self::Address(address.to_canonical()),
            Err(_) => Self::Other(text.clone()),
        }
    }

    fn text(&self) -> String {
        match self {
            Self::Any => ANY.to_owned(),
            Self::Address(address) => address.to_string(),
            Self::Other(text) => text.to_string(),
        }
    }

    fn is(&self, address: IpAddr) -> bool {
        match self {
            Self::Any => true,
            Self::Address(known) => *known == address,
            Self::Other(_) => false,
        }
    }
}

/// The rules of the cluster. Cloning shares them.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Rules {
    by_place: Places<Vec<Rule>>,
    /// How many there are for each resource, whoever they are about. The principal is empty.
    by_resource: Places<usize>,
}

impl Rules {
    pub(crate) fn add(&mut self, record: &AccessControlEntryRecord) {
        let (place, rule) = place_and_rule(record);
        self.by_resource.change(&of_everybody(&place), |count| *count += 1);
        self.by_place.change(&place, |rules| rules.push(rule));
    }

    pub(crate) fn remove(&mut self, record: &AccessControlEntryRecord) {
        let (place, rule) = place_and_rule(record);
        self.by_resource.change(&of_everybody(&place), |count| *count = count.saturating_sub(1));
        self.by_place.change(&place, |rules| {
            if let Some(at) = rules.iter().position(|known| *known == rule) {
                rules.swap_remove(at);
            }
        });
    }

    /// Judges what `principal` (such as `User:alice`) does from `address`.
    pub fn judge(
        &self,
        (principal, address): (&ByteString, IpAddr),
        operation: Operation,
        (kind, name): (Kind, &ByteString),
    ) -> Verdict {
        let address = address.to_canonical();
        let mut is_allowed = false;
        for principal in [principal, &EVERYBODY] {
            for (_, rules) in self.by_place.covering(principal, kind, name) {
                for rule in rules.iter().filter(|rule| rule.host.is(address)) {
                    if rule.permission == DENY && operation.is_denied_by(rule.operation) {
                        return Verdict::Denied;
                    }
                    is_allowed |= rule.permission != DENY && operation.is_allowed_by(rule.operation);
                }
            }
        }
        match is_allowed {
            true => Verdict::Allowed,
            false if self.by_resource.covering(&ByteString::new(), kind, name).next().is_none() => {
                Verdict::Unruled
            }
            false => Verdict::Denied,
        }
    }

    /// The rule by which [`Rules::judge`] denies this, if there is one: what no rule allows is denied by none.
    pub fn denied_by(
        &self,
        (principal, address): (&ByteString, IpAddr),
        operation: Operation,
        (kind, name): (Kind, &ByteString),
    ) -> Option<String> {
        let address = address.to_canonical();
        let denies = |rule: &&Rule| {
            rule.permission == DENY && operation.is_denied_by(rule.operation) && rule.host.is(address)
        };
        [principal, &EVERYBODY].into_iter().find_map(|principal| {
            let mut places = self.by_place.covering(principal, kind, name);
            places.find_map(|(place, rules)| Some(place.text(rules.iter().find(denies)?)))
        })
    }

    /// Whether there is any resource of a kind to which `principal` may do this: a rule allows it, and none takes all of that
    /// back.
    pub fn allows_any(
        &self,
        (principal, address): (&ByteString, IpAddr),
        operation: Operation,
        kind: Kind,
    ) -> bool {
        let address = address.to_canonical();
        let has = |rules: &[Rule], is_denial: bool| {
            rules.iter().any(|rule| {
                let speaks = match is_denial {
                    true => operation.is_denied_by(rule.operation),
                    false => operation.is_allowed_by(rule.operation),
                };
                (rule.permission == DENY) == is_denial && speaks && rule.host.is(address)
            })
        };
        let rules = || self.by_place.all(principal, kind).chain(self.by_place.all(&EVERYBODY, kind));
        rules().filter(|(_, of_place)| has(of_place, false)).any(|(allowed, _)| {
            !rules().any(|(denied, of_place)| has(of_place, true) && denied.covers_all_of(allowed))
        })
    }
}

impl Place {
    fn text(&self, rule: &Rule) -> String {
        let Self { principal, kind, pattern, name } = self;
        let (permission, operation) = (rule.permission, rule.operation);
        let host = &rule.host.text();
        RuleText { permission, principal, host, operation, kind: *kind, pattern: *pattern, name }.to_string()
    }

    /// Whether every resource that `other` is about is one of these.
    fn covers_all_of(&self, other: &Self) -> bool {
        match self.pattern {
            LITERAL => *self.name == *ANY || (other.pattern == LITERAL && self.name == other.name),
            _ => other.name.starts_with(&*self.name) && *other.name != *ANY,
        }
    }
}

fn place_and_rule(record: &AccessControlEntryRecord) -> (Place, Rule) {
    let place = Place {
        principal: record.principal.clone(),
        kind: record.resource_type,
        pattern: record.pattern_type,
        name: record.resource_name.clone(),
    };
    let (operation, permission) = (record.operation, record.permission_type);
    (place, Rule { operation, permission, host: Host::new(&record.host) })
}

fn of_everybody(place: &Place) -> Place {
    Place { principal: ByteString::new(), ..place.clone() }
}

#[cfg(test)]
mod tests;
