//! Converts between the ACLs of a manifest, which list several operations, and Kafka's ACLs, which have one operation each. This
//! module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use milena_client::admin::AclBinding;

use crate::crd::{Acl, AclOperation, AclPatternType, AclResource, AclResourceType, AclType};

/// The fixed name of the cluster resource.
const CLUSTER: &str = "kafka-cluster";

/// An ACL with a single operation and without a principal.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AclEntry {
    kind: AclType,
    resource: AclResource,
    host: String,
    operation: AclOperation,
}

/// Expands `acls` to one normalised entry per operation.
pub(super) fn expand(acls: &[Acl]) -> BTreeSet<AclEntry> {
    let each = |acl: &Acl| {
        let (kind, mut resource, host) = (acl.kind, acl.resource.clone(), acl.host.clone());
        if resource.kind == AclResourceType::Cluster {
            resource = AclResource { kind: AclResourceType::Cluster, ..AclResource::default() };
        }
        let entry_for =
            move |operation| AclEntry { kind, resource: resource.clone(), host: host.clone(), operation };
        acl.operations.clone().into_iter().map(entry_for)
    };
    acls.iter().flat_map(each).collect()
}

/// Groups entries that differ only in their operation into one ACL.
pub(super) fn group(entries: &BTreeSet<AclEntry>) -> Vec<Acl> {
    let mut grouped: BTreeMap<_, Vec<AclOperation>> = BTreeMap::new();
    for entry in entries {
        grouped.entry((entry.kind, &entry.resource, &entry.host)).or_default().push(entry.operation);
    }
    let acl = |((kind, resource, host), operations): ((AclType, &AclResource, &String), _)| Acl {
        kind,
        resource: resource.clone(),
        host: host.clone(),
        operations,
    };
    grouped.into_iter().map(acl).collect()
}

impl AclEntry {
    /// Returns the Kafka ACL of this entry for `principal`.
    pub(super) fn for_principal(&self, principal: &str) -> AclBinding {
        let (name, pattern) = match self.resource.kind {
            AclResourceType::Cluster => (CLUSTER, AclPatternType::Literal),
            _ => (self.resource.name.as_deref().unwrap_or_default(), self.resource.pattern_type),
        };
        AclBinding {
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
