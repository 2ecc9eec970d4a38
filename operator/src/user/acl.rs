//! Rules of access control, one operation each: what a manifest lists together, and Kafka keeps apart. Pure.

use std::collections::{BTreeMap, BTreeSet};

use milena_client::admin::AccessRule;

use crate::crd::{Acl, AclOperation, AclPatternType, AclResource, AclResourceType, AclType};

/// The name that the cluster has as a resource.
const CLUSTER: &str = "kafka-cluster";

/// What a user may do with a resource, or may not.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rule {
    kind: AclType,
    resource: AclResource,
    host: String,
    operation: AclOperation,
}

/// The rules of a list, each in one form alone.
pub(super) fn rules(acls: &[Acl]) -> BTreeSet<Rule> {
    let each = |acl: &Acl| {
        let (kind, mut resource, host) = (acl.kind, acl.resource.clone(), acl.host.clone());
        if resource.kind == AclResourceType::Cluster {
            resource = AclResource { kind: AclResourceType::Cluster, ..AclResource::default() };
        }
        let of = move |operation| Rule { kind, resource: resource.clone(), host: host.clone(), operation };
        acl.operations.clone().into_iter().map(of)
    };
    acls.iter().flat_map(each).collect()
}

/// The shortest list of them.
pub(super) fn acls(rules: &BTreeSet<Rule>) -> Vec<Acl> {
    let mut together: BTreeMap<_, Vec<AclOperation>> = BTreeMap::new();
    for rule in rules {
        together.entry((rule.kind, &rule.resource, &rule.host)).or_default().push(rule.operation);
    }
    let acl = |((kind, resource, host), operations): ((AclType, &AclResource, &String), _)| Acl {
        kind,
        resource: resource.clone(),
        host: host.clone(),
        operations,
    };
    together.into_iter().map(acl).collect()
}

impl Rule {
    /// The rule as Kafka has it for `principal`.
    pub(super) fn of(&self, principal: &str) -> AccessRule {
        let (name, pattern) = match self.resource.kind {
            AclResourceType::Cluster => (CLUSTER, AclPatternType::Literal),
            _ => (self.resource.name.as_deref().unwrap_or_default(), self.resource.pattern_type),
        };
        AccessRule {
            principal: principal.into(),
            resource: self.resource.kind as i8,
            pattern: pattern as i8,
            name: name.into(),
            host: self.host.as_str().into(),
            operation: self.operation as i8,
            permission: self.kind as i8,
        }
    }
}
