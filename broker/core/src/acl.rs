//! Stores the cluster's ACLs and authorizes requests against them.
//!
//! An ACL applies to resources of one type. It matches a literal name, a name prefix, or all names (`*`). A matching Deny ACL
//! takes precedence over a matching Allow ACL. A request needs a matching Allow ACL, with one exception: if
//! `allow.everyone.if.no.acl.found` is true, every request for a resource without ACLs is allowed.
//!
//! ACLs are indexed by principal, resource type and name, so the cost of a lookup does not grow with the number of ACLs.
//!
//! Source: `StandardAuthorizerData` of Apache Kafka.

use core::net::IpAddr;

use bytestring::ByteString;
use milena_protocol::messages::metadata_records::AccessControlEntryRecord;

mod resource_index;
mod subnet;
pub mod text;

use resource_index::ResourceIndex;
pub(crate) use subnet::Subnet;
pub use text::AclText;

/// A broker lists this feature in its registration if it has no authorizer, and no user has allowed it to ignore ACLs.
pub const NO_AUTHORIZER_FEATURE: &str = "milena.no.authorizer";
/// The principal that matches all users.
pub(crate) const WILDCARD_PRINCIPAL: ByteString = ByteString::from_static("User:*");
/// The wildcard that matches any resource name or host.
pub(crate) const ANY: &str = "*";
/// Kafka's codes for the Deny permission, the literal and prefixed pattern types, and the All operation.
pub(crate) const DENY: i8 = 2;
pub(crate) const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const ALL: i8 = 2;

/// An operation on a resource. The values are Kafka's `AclOperation` codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::VariantArray)]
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
    /// Returns true if an Allow ACL for the given operation code permits this operation. Read, Write, Delete and Alter imply
    /// Describe, and AlterConfigs implies DescribeConfigs.
    fn is_allowed_by(self, acl_operation: i8) -> bool {
        use Operation::{Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
        let implied: &[Self] = match self {
            Describe => &[Read, Write, Delete, Alter],
            DescribeConfigs => &[AlterConfigs],
            _ => &[],
        };
        self.is_denied_by(acl_operation) || implied.iter().any(|operation| *operation as i8 == acl_operation)
    }

    fn is_denied_by(self, acl_operation: i8) -> bool {
        acl_operation == self as i8 || acl_operation == ALL
    }
}

/// A resource type. The values are Kafka's `ResourceType` codes.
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

/// The name of the cluster resource in ACLs.
pub const CLUSTER: ByteString = ByteString::from_static("kafka-cluster");

/// The result of checking a request against the ACLs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// An ACL allows the request.
    Allowed,
    /// An ACL denies the request, or the resource has ACLs and none of them allows the request.
    Denied,
    /// The resource has no ACLs.
    NoAcls,
}

/// The index key of an ACL: its principal and resource pattern.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct AclKey {
    principal: ByteString,
    kind: i8,
    pattern: i8,
    name: ByteString,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct AclEntry {
    operation: i8,
    permission: i8,
    host: Host,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Host {
    Any,
    Address(IpAddr),
    Subnet(Subnet),
    /// A host that is neither an IP address nor a range. It matches no client.
    Other(ByteString),
}

impl Host {
    fn new(text: &ByteString) -> Self {
        match text.parse::<IpAddr>() {
            _ if **text == *ANY => Self::Any,
            Ok(address) => Self::Address(address.to_canonical()),
            Err(_) => Subnet::parse(text).map_or_else(|_| Self::Other(text.clone()), Self::Subnet),
        }
    }

    fn text(&self) -> String {
        match self {
            Self::Any => ANY.to_owned(),
            Self::Address(address) => address.to_string(),
            Self::Subnet(subnet) => subnet.to_string(),
            Self::Other(text) => text.to_string(),
        }
    }

    fn matches(&self, address: IpAddr) -> bool {
        match self {
            Self::Any => true,
            Self::Address(known) => *known == address,
            Self::Subnet(subnet) => subnet.contains(address),
            Self::Other(_) => false,
        }
    }
}

/// Returns true if an ACL with `host` applies to a client at `address`.
pub fn host_matches(host: &ByteString, address: IpAddr) -> bool {
    Host::new(host).matches(address.to_canonical())
}

/// The ACLs of the cluster. Clones share the data.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Acls {
    by_key: ResourceIndex<Vec<AclEntry>>,
    /// The number of ACLs per resource pattern, summed over all principals. The keys have an empty principal.
    by_resource: ResourceIndex<usize>,
}

impl Acls {
    /// Returns true if both share their data, so that they are equal. Takes constant time.
    pub fn is_clone_of(&self, other: &Self) -> bool {
        self.by_key.is_clone_of(&other.by_key)
    }

    pub(crate) fn add(&mut self, record: &AccessControlEntryRecord) {
        let (acl_key, acl) = key_and_entry(record);
        self.by_resource.change(&without_principal(&acl_key), |count| *count += 1);
        self.by_key.change(&acl_key, |acls| acls.push(acl));
    }

    pub(crate) fn remove(&mut self, record: &AccessControlEntryRecord) {
        let (acl_key, acl) = key_and_entry(record);
        self.by_resource.change(&without_principal(&acl_key), |count| *count = count.saturating_sub(1));
        self.by_key.change(&acl_key, |acls| {
            if let Some(at) = acls.iter().position(|known| *known == acl) {
                acls.swap_remove(at);
            }
        });
    }

    /// Checks whether `principal` (such as `User:alice`), connected from `address`, may perform `operation` on the resource.
    pub fn authorize(
        &self,
        principal: &ByteString,
        address: IpAddr,
        operation: Operation,
        kind: Kind,
        name: &ByteString,
    ) -> Verdict {
        let address = address.to_canonical();
        let mut is_allowed = false;
        for principal in [principal, &WILDCARD_PRINCIPAL] {
            for (_, acls) in self.by_key.covering(principal, kind, name) {
                for acl in acls.iter().filter(|acl| acl.host.matches(address)) {
                    if acl.permission == DENY && operation.is_denied_by(acl.operation) {
                        return Verdict::Denied;
                    }
                    is_allowed |= acl.permission != DENY && operation.is_allowed_by(acl.operation);
                }
            }
        }
        match is_allowed {
            true => Verdict::Allowed,
            false if self.by_resource.covering(&ByteString::new(), kind, name).next().is_none() => {
                Verdict::NoAcls
            }
            false => Verdict::Denied,
        }
    }

    /// Returns the Deny ACL that matches the request, as text. Returns `None` if no Deny ACL matches, even if the request is
    /// denied because no ACL allows it.
    pub fn denied_by(
        &self,
        principal: &ByteString,
        address: IpAddr,
        operation: Operation,
        kind: Kind,
        name: &ByteString,
    ) -> Option<String> {
        let address = address.to_canonical();
        let denies = |acl: &&AclEntry| {
            acl.permission == DENY && operation.is_denied_by(acl.operation) && acl.host.matches(address)
        };
        [principal, &WILDCARD_PRINCIPAL].into_iter().find_map(|principal| {
            let mut entries = self.by_key.covering(principal, kind, name);
            entries.find_map(|(acl_key, acls)| Some(acl_key.text(acls.iter().find(denies)?)))
        })
    }

    /// Returns true if `principal` may perform `operation` on at least one resource of type `kind`. This requires an Allow ACL
    /// whose resource pattern is not fully covered by a Deny ACL.
    pub fn allows_any(
        &self,
        principal: &ByteString,
        address: IpAddr,
        operation: Operation,
        kind: Kind,
    ) -> bool {
        let address = address.to_canonical();
        let has = |acls: &[AclEntry], is_denial: bool| {
            acls.iter().any(|acl| {
                let applies = match is_denial {
                    true => operation.is_denied_by(acl.operation),
                    false => operation.is_allowed_by(acl.operation),
                };
                (acl.permission == DENY) == is_denial && applies && acl.host.matches(address)
            })
        };
        let acls = || self.by_key.all(principal, kind).chain(self.by_key.all(&WILDCARD_PRINCIPAL, kind));
        acls().filter(|(_, entries)| has(entries, false)).any(|(allowed, _)| {
            !acls().any(|(denied, entries)| has(entries, true) && denied.covers_all_of(allowed))
        })
    }
}

impl AclKey {
    fn text(&self, acl: &AclEntry) -> String {
        let Self { principal, kind, pattern, name } = self;
        let (permission, operation) = (acl.permission, acl.operation);
        let host = &acl.host.text();
        AclText { permission, principal, host, operation, kind: *kind, pattern: *pattern, name }.to_string()
    }

    /// Returns true if this pattern matches every resource that `other` matches.
    fn covers_all_of(&self, other: &Self) -> bool {
        match self.pattern {
            LITERAL => *self.name == *ANY || (other.pattern == LITERAL && self.name == other.name),
            _ => other.name.starts_with(&*self.name) && *other.name != *ANY,
        }
    }
}

fn key_and_entry(record: &AccessControlEntryRecord) -> (AclKey, AclEntry) {
    let acl_key = AclKey {
        principal: record.principal.clone(),
        kind: record.resource_type,
        pattern: record.pattern_type,
        name: record.resource_name.clone(),
    };
    let (operation, permission) = (record.operation, record.permission_type);
    (acl_key, AclEntry { operation, permission, host: Host::new(&record.host) })
}

fn without_principal(acl_key: &AclKey) -> AclKey {
    AclKey { principal: ByteString::new(), ..acl_key.clone() }
}

#[cfg(test)]
mod tests;
