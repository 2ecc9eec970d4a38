//! Plans the ACLs to copy: those of topics, groups and transactional ids. No ACL is ever deleted.
//!
//! ACLs of the cluster resource are not copied. They would give the source control over this cluster, and could lock out its
//! brokers. A DENY ACL is copied even if the patterns exclude its name, because it may restrict a wildcard or a prefix.

use std::collections::BTreeSet;

use bytestring::ByteString;
use milena_protocol::messages::create_acls::AclCreation;
use milena_protocol::messages::create_topics::CreatableTopic;
use milena_protocol::messages::describe_acls::DescribeAclsResource;

use super::{Findings, SourceTopics, copies, has_ended};
use crate::acl::{ANY, DENY, Kind, LITERAL, Subnet, WILDCARD_PRINCIPAL};
use crate::metadata::MetadataImage;
use crate::mirror::MirrorSettings;

pub(super) const TOPIC: i8 = Kind::Topic as i8;
pub(super) const GROUP: i8 = Kind::Group as i8;
pub(super) const TRANSACTIONAL_ID: i8 = Kind::TransactionalId as i8;

/// The missing ACLs.
#[derive(Debug, Default, PartialEq)]
pub struct AclPlan {
    /// The DENY ACLs, which must be created first.
    pub deny: Vec<AclCreation>,
    /// The ALLOW ACLs.
    pub allow: Vec<AclCreation>,
    /// The ACLs that must not be created: those with an invalid range, and ALLOW ACLs that a missing DENY ACL may restrict.
    pub withheld: Vec<AclCreation>,
}

impl AclPlan {
    /// Kafka 4.3 and older store a host such as `/10.0.0.1`, which the controller rejects. It matches no client, so it restricts
    /// no other ACL. That is not certain for IPv6, for which Java accepts more forms.
    fn withhold_invalid_ranges(&mut self, findings: &mut Findings) {
        for acls in [&mut self.deny, &mut self.allow] {
            for acl in acls.extract_if(.., |acl| is_invalid_range(&acl.host)) {
                findings.warn(format!(
                    "an ACL for {} on {} is skipped: its host {} is not a valid CIDR range",
                    acl.principal, acl.resource_name, acl.host
                ));
                self.withheld.push(acl);
            }
        }
    }

    /// Withholds the ALLOW ACLs that one of the `missing` DENY ACLs may restrict.
    pub fn withhold(&mut self, missing: &[AclCreation], findings: &mut Findings) {
        for allow in std::mem::take(&mut self.allow) {
            if let Some(deny) = missing.iter().find(|deny| may_restrict(deny, &allow)) {
                findings.warn(format!(
                    "an ALLOW ACL for {} on {} is skipped: this cluster lacks a DENY ACL on {}",
                    allow.principal, allow.resource_name, deny.resource_name
                ));
                self.withheld.push(allow);
            } else {
                self.allow.push(allow);
            }
        }
    }
}

/// Returns the ACLs in `resources` that the mirror copies and that this cluster lacks.
pub fn plan(
    settings: &MirrorSettings,
    image: &MetadataImage,
    source: &SourceTopics,
    resources: &[DescribeAclsResource],
    findings: &mut Findings,
) -> AclPlan {
    let (copies, mut plan) = (copies(image, &settings.name), AclPlan::default());
    if resources.is_empty() || has_ended(&copies) {
        return plan;
    }
    let mut known: BTreeSet<_> = image
        .acl_records()
        .map(|it| {
            (
                it.resource_type,
                it.pattern_type,
                &it.resource_name,
                &it.principal,
                &it.host,
                it.operation,
                it.permission_type,
            )
        })
        .collect();
    let mut skipped = Vec::new();
    for resource in resources {
        let (kind, pattern, name) = (resource.resource_type, resource.pattern_type, &resource.resource_name);
        let is_one_name = pattern == LITERAL && **name != *ANY;
        let mut denials = &mut plan.deny;
        let is_included = match kind {
            TOPIC if is_one_name => match copies.get(name) {
                Some(copy) if copy.follows() && source.get(name).is_some_and(|it| copy.is_copy_of(it)) => {
                    true
                }
                Some(_) => {
                    denials = &mut skipped;
                    false
                }
                None => image.topic(name).is_none() && settings.includes_topic(name),
            },
            GROUP if is_one_name => settings.includes_group(name),
            TOPIC | GROUP | TRANSACTIONAL_ID => true,
            _ => {
                findings.warn("ACLs of the cluster, of users and of delegation tokens are not copied");
                continue;
            }
        };
        for acl in resource.acls.iter().filter(|acl| is_included || acl.permission_type == DENY) {
            if known.insert((
                kind,
                pattern,
                name,
                &acl.principal,
                &acl.host,
                acl.operation,
                acl.permission_type,
            )) {
                let list = if acl.permission_type == DENY { &mut *denials } else { &mut plan.allow };
                list.push(AclCreation {
                    resource_type: kind,
                    resource_name: name.clone(),
                    resource_pattern_type: pattern,
                    principal: acl.principal.clone(),
                    host: acl.host.clone(),
                    operation: acl.operation,
                    permission_type: acl.permission_type,
                });
            }
        }
    }
    plan.withhold_invalid_ranges(findings);
    plan.withhold(&skipped, findings);
    plan
}

/// Returns true if both ACLs may apply to one request. `allow` must then not be created without `deny`.
pub fn may_restrict(deny: &AclCreation, allow: &AclCreation) -> bool {
    let everyone = WILDCARD_PRINCIPAL;
    deny.resource_type == allow.resource_type
        && (deny.principal == allow.principal || deny.principal == everyone || allow.principal == everyone)
        && (covers(deny, &allow.resource_name) || covers(allow, &deny.resource_name))
}

/// Removes the new topics that a rejected DENY ACL applies to, because an existing ALLOW ACL could expose their records.
pub fn skip_unprotected(topics: &mut Vec<CreatableTopic>, rejected: &[AclCreation], findings: &mut Findings) {
    topics.retain(|topic| {
        let lacks_acl = rejected.iter().any(|deny| deny.resource_type == TOPIC && covers(deny, &topic.name));
        if lacks_acl {
            findings
                .warn(format!("topic {} is skipped: this cluster rejects one of its DENY ACLs", topic.name));
        }
        !lacks_acl
    });
}

/// Removes the new topics that have a `missing` ACL and none in `image`. `allow.everyone.if.no.acl.found` would expose them.
pub fn skip_without_acls(
    topics: &mut Vec<CreatableTopic>,
    missing: &[AclCreation],
    image: &MetadataImage,
    findings: &mut Findings,
) {
    topics.retain(|CreatableTopic { name, .. }| {
        let is_open = missing.iter().any(|acl| acl.resource_type == TOPIC && covers(acl, name))
            && !image
                .acl_records()
                .any(|it| it.resource_type == TOPIC && is_match(it.pattern_type, &it.resource_name, name));
        if is_open {
            findings.warn(format!("topic {name} is skipped: this cluster has none of its ACLs"));
        }
        !is_open
    });
}

pub(super) fn is_invalid_range(host: &str) -> bool {
    host.contains('/') && !host.contains(':') && Subnet::parse(host).is_err()
}

fn covers(acl: &AclCreation, name: &ByteString) -> bool {
    is_match(acl.resource_pattern_type, &acl.resource_name, name)
}

fn is_match(pattern_type: i8, pattern: &str, name: &str) -> bool {
    match pattern_type {
        LITERAL => pattern == ANY || pattern == name,
        _ => name.starts_with(pattern),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_is_not_created_without_its_deny_acl() {
        const PREFIXED: i8 = 4;
        for (resource_type, resource_pattern_type, name, expected) in [
            (TOPIC, LITERAL, "a", "ab b"),
            (TOPIC, PREFIXED, "a", "b"),
            (TOPIC, LITERAL, "*", ""),
            (GROUP, LITERAL, "*", "a ab b"),
        ] {
            let deny = AclCreation {
                resource_type,
                resource_pattern_type,
                resource_name: name.into(),
                ..Default::default()
            };
            let mut topics = Vec::from(
                ["a", "ab", "b"].map(|name| CreatableTopic { name: name.into(), ..Default::default() }),
            );
            let mut findings = Findings::default();
            skip_unprotected(&mut topics, &[deny], &mut findings);
            assert_eq!(Vec::from_iter(topics.iter().map(|it| &*it.name)).join(" "), expected);
            assert_eq!(findings.warnings.len(), 3 - topics.len());
        }
    }
}
