//! Creates ACLs, and deletes them by filter.
//!
//! Source: `AclControlManager` and `AclBindingFilter` of Apache Kafka.

use std::collections::BTreeSet;

use milena_protocol::ErrorCode;
use milena_protocol::messages::create_acls::AclCreation;
use milena_protocol::messages::delete_acls::DeleteAclsFilter;
use milena_protocol::messages::describe_acls::DescribeAclsRequest;
use milena_protocol::messages::metadata_records::{
    AccessControlEntryRecord, MetadataRecord, RemoveAccessControlEntryRecord,
};

use super::{Controller, ControllerReply, Decision, RECORDS_PER_REQUEST_MAX, Rejection};
use crate::acl::{CLUSTER, Kind, NO_AUTHORIZER_FEATURE, Subnet};
use crate::metadata::BrokerImage;
use crate::metadata::features::CIDR_ACL_LEVEL;

/// The code that matches any value in a filter.
const ANY: i8 = 1;
/// The `MATCH` pattern type of a filter. It selects every literal, wildcard or prefixed ACL that applies to the resource name.
const MATCH: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const KINDS: std::ops::RangeInclusive<i8> = 2..=7;
const OPERATIONS: std::ops::RangeInclusive<i8> = 2..=15;
const PERMISSIONS: std::ops::RangeInclusive<i8> = 2..=3;

/// Selects ACLs for DescribeAcls and DeleteAcls.
#[derive(Debug, Clone, PartialEq, derive_more::From)]
pub struct AclFilter(DeleteAclsFilter);

impl From<DescribeAclsRequest> for AclFilter {
    fn from(request: DescribeAclsRequest) -> Self {
        Self(DeleteAclsFilter {
            resource_type_filter: request.resource_type_filter,
            resource_name_filter: request.resource_name_filter,
            pattern_type_filter: request.pattern_type_filter,
            principal_filter: request.principal_filter,
            host_filter: request.host_filter,
            operation: request.operation,
            permission_type: request.permission_type,
        })
    }
}

impl AclFilter {
    /// Returns an error if the filter contains an unknown code.
    pub fn check(&self) -> Result<(), Rejection> {
        let Self(filter) = self;
        let is_known = (KINDS.contains(&filter.resource_type_filter) || filter.resource_type_filter == ANY)
            && (ANY..=PREFIXED).contains(&filter.pattern_type_filter)
            && (OPERATIONS.contains(&filter.operation) || filter.operation == ANY)
            && (PERMISSIONS.contains(&filter.permission_type) || filter.permission_type == ANY);
        match is_known {
            true => Ok(()),
            false => Err(Rejection::new(ErrorCode::InvalidRequest, "Filter contains UNKNOWN elements")),
        }
    }

    /// Returns true if the filter matches the ACL.
    pub fn matches(&self, acl: &AccessControlEntryRecord) -> bool {
        let Self(filter) = self;
        let is = |expected: i8, value: i8| expected == ANY || expected == value;
        let is_named =
            filter.resource_name_filter.as_ref().is_none_or(|name| match filter.pattern_type_filter {
                MATCH if acl.pattern_type == PREFIXED => name.starts_with(&*acl.resource_name),
                MATCH => *name == acl.resource_name || &*acl.resource_name == "*",
                _ => *name == acl.resource_name,
            });
        is(filter.resource_type_filter, acl.resource_type)
            && (filter.pattern_type_filter == MATCH || is(filter.pattern_type_filter, acl.pattern_type))
            && is_named
            && filter.principal_filter.as_ref().is_none_or(|principal| *principal == acl.principal)
            && filter.host_filter.as_ref().is_none_or(|host| *host == acl.host)
            && is(filter.operation, acl.operation)
            && is(filter.permission_type, acl.permission_type)
    }
}

impl Controller {
    /// Creates ACLs. Creating an ACL that already exists succeeds without a record, even if its host is not valid for a new ACL.
    pub(super) fn create_acls(&mut self, creations: Vec<AclCreation>) -> Decision {
        let ignores_acls =
            |it: &&BrokerImage| it.features.iter().any(|(name, ..)| *name == NO_AUTHORIZER_FEATURE);
        if let Some(broker) = self.image.brokers().filter(|it| !it.fenced).find(ignores_acls) {
            let message =
                format!("Broker {} would ignore the ACLs: set authorizer.class.name on it.", broker.id);
            let rejection = Rejection::new(ErrorCode::PolicyViolation, message);
            return (Vec::new(), ControllerReply::AclsCreated(vec![Err(rejection); creations.len()]));
        }
        let mut known: BTreeSet<_> = self.image.acl_records().map(identity).collect();
        let mut records: Vec<MetadataRecord> = Vec::new();
        let mut results = Vec::with_capacity(creations.len());
        for creation in creations {
            let result = check(&creation).and_then(|()| {
                let record = AccessControlEntryRecord {
                    id: self.random.topic_id().0,
                    resource_type: creation.resource_type,
                    resource_name: creation.resource_name,
                    pattern_type: creation.resource_pattern_type,
                    principal: creation.principal,
                    host: creation.host,
                    operation: creation.operation,
                    permission_type: creation.permission_type,
                };
                let identity = identity(&record);
                if !known.contains(&identity) {
                    check_subnet(&record.host, self.image.metadata_version())?;
                    known.insert(identity);
                    records.push(record.into());
                }
                Ok(())
            });
            results.push(result);
        }
        if records.len() > RECORDS_PER_REQUEST_MAX {
            let message =
                format!("Cannot create more than {RECORDS_PER_REQUEST_MAX} acls in a single operation.");
            let rejection = Rejection::new(ErrorCode::PolicyViolation, message);
            return (Vec::new(), ControllerReply::AclsCreated(vec![Err(rejection); results.len()]));
        }
        (records, ControllerReply::AclsCreated(results))
    }

    pub(super) fn delete_acls(&self, filters: &[AclFilter]) -> Decision {
        let reject = |message: String| {
            let rejection = Rejection::new(ErrorCode::InvalidRequest, message);
            (Vec::new(), ControllerReply::AclsDeleted(vec![Err(rejection); filters.len()]))
        };
        let acls: Vec<_> = self.image.acl_records().collect();
        let filters_max = COMPARISONS_MAX.div_ceil(acls.len().max(1));
        if filters.len() > filters_max {
            return reject(format!("A single delete operation may have {filters_max} filters."));
        }
        let (mut removed, mut matches) = (BTreeSet::new(), 0);
        let mut results = Vec::with_capacity(filters.len());
        for filter in filters {
            results.push(filter.check().map(|()| {
                let matching = acls.iter().copied().filter(|acl| filter.matches(acl));
                let matching: Vec<_> = matching.take(MATCHES_MAX).cloned().collect();
                removed.extend(matching.iter().map(|acl| acl.id));
                matches += matching.len();
                matching
            }));
            if removed.len() > RECORDS_PER_REQUEST_MAX || matches > MATCHES_MAX {
                return reject(format!(
                    "Cannot remove more than {RECORDS_PER_REQUEST_MAX} acls in a single delete operation."
                ));
            }
        }
        let records = removed.into_iter().map(|id| RemoveAccessControlEntryRecord { id }.into()).collect();
        (records, ControllerReply::AclsDeleted(results))
    }
}

/// The limits of one DeleteAcls request. Its response repeats an ACL for each filter that matches it.
const COMPARISONS_MAX: usize = 50_000_000;
const MATCHES_MAX: usize = 2 * RECORDS_PER_REQUEST_MAX;

type Identity = (i8, i8, String, String, String, i8, i8);

/// Returns all fields of an ACL except its id.
fn identity(acl: &AccessControlEntryRecord) -> Identity {
    let text = |text: &bytestring::ByteString| text.to_string();
    let (kind, pattern) = (acl.resource_type, acl.pattern_type);
    let names = (text(&acl.resource_name), text(&acl.principal), text(&acl.host));
    (kind, pattern, names.0, names.1, names.2, acl.operation, acl.permission_type)
}

fn check(creation: &AclCreation) -> Result<(), Rejection> {
    let invalid = |message: String| Err(Rejection::new(ErrorCode::InvalidRequest, message));
    let AclCreation { resource_type, resource_name, resource_pattern_type, principal, host, .. } = creation;
    if !KINDS.contains(resource_type) {
        return invalid(format!("Invalid resourceType {resource_type}"));
    }
    if *resource_type == Kind::Cluster as i8 && *resource_name != CLUSTER {
        return invalid(format!("The only valid name for the CLUSTER resource is {CLUSTER}"));
    }
    if resource_name.is_empty() {
        return invalid("Invalid empty resource name".to_owned());
    }
    if ![LITERAL, PREFIXED].contains(resource_pattern_type) {
        return invalid(format!("Invalid patternType {resource_pattern_type}"));
    }
    if !OPERATIONS.contains(&creation.operation) {
        return invalid(format!("Invalid operation {}", creation.operation));
    }
    if !PERMISSIONS.contains(&creation.permission_type) {
        return invalid(format!("Invalid permissionType {}", creation.permission_type));
    }
    if !principal.contains(':') {
        return invalid(format!(
            "Could not parse principal from `{principal}` (no colon is present separating the principal type from the \
             principal name)"
        ));
    }
    if host.is_empty() {
        return invalid("Host pattern cannot be null or empty".to_owned());
    }
    Ok(())
}

fn check_subnet(host: &str, metadata_version: i16) -> Result<(), Rejection> {
    if !host.contains('/') {
        return Ok(());
    }
    if metadata_version < CIDR_ACL_LEVEL {
        let message = "CIDR-based ACL host patterns require metadata version 4.4-IV1 or higher.";
        return Err(Rejection::new(ErrorCode::UnsupportedVersion, message));
    }
    Subnet::parse(host).map(drop).map_err(|reason| {
        Rejection::new(ErrorCode::InvalidRequest, format!("Invalid CIDR notation '{host}': {reason}"))
    })
}
