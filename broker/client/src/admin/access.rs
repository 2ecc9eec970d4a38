//! Describes, creates and deletes ACLs.

use std::collections::BTreeSet;

use bytestring::ByteString;
use milena_protocol::messages::create_acls::AclCreation;
use milena_protocol::messages::delete_acls::DeleteAclsFilter;
use milena_protocol::messages::{CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest};

use super::{Admin, CHANGES_PER_REQUEST_MAX};
use crate::{ClientError, Refused};

/// The filter value that matches everything.
const ANY: i8 = 1;

/// An ACL: allows or denies a principal an operation on matching resources. The numeric codes are Kafka's.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct AclBinding {
    /// `User:NAME`.
    pub principal: ByteString,
    /// `ResourceType`: 2 is a topic.
    pub resource: i8,
    /// `PatternType`: 3 is a literal name, 4 is a prefix.
    pub pattern: i8,
    /// The resource name or name prefix.
    pub name: ByteString,
    /// An address, or `*`.
    pub host: ByteString,
    /// `AclOperation`: 2 means all operations.
    pub operation: i8,
    /// `AclPermissionType`: 2 denies, 3 allows.
    pub permission: i8,
}

impl AclBinding {
    /// Returns the request that describes all ACLs.
    pub fn describe_all_request() -> DescribeAclsRequest {
        DescribeAclsRequest {
            resource_type_filter: ANY,
            resource_name_filter: None,
            pattern_type_filter: ANY,
            principal_filter: None,
            host_filter: None,
            operation: ANY,
            permission_type: ANY,
        }
    }
}

impl Admin {
    /// Returns all ACLs.
    pub async fn describe_acls(&self) -> Result<BTreeSet<AclBinding>, ClientError> {
        let request = AclBinding::describe_all_request();
        let response = self.connection().await?.send(&request).await?;
        Refused::check(response.error_code, response.error_message.as_ref())?;
        let acls = response.resources.into_iter().flat_map(|resource| {
            let (kind, pattern, name) =
                (resource.resource_type, resource.pattern_type, resource.resource_name);
            resource.acls.into_iter().map(move |entry| AclBinding {
                principal: entry.principal,
                resource: kind,
                pattern,
                name: name.clone(),
                host: entry.host,
                operation: entry.operation,
                permission: entry.permission_type,
            })
        });
        Ok(acls.collect())
    }

    /// Creates ACLs. An ACL that already exists is not an error. The results are in input order.
    pub async fn create_acls(&self, acls: &[AclBinding]) -> Result<Vec<Result<(), Refused>>, ClientError> {
        let mut results = Vec::with_capacity(acls.len());
        for acls in acls.chunks(CHANGES_PER_REQUEST_MAX) {
            let request = CreateAclsRequest { creations: acls.iter().map(creation).collect() };
            let response = self.connection().await?.send(&request).await?;
            let responses = response.results.iter();
            results
                .extend(responses.map(|item| Refused::check(item.error_code, item.error_message.as_ref())));
        }
        Ok(results)
    }

    /// Deletes exactly these ACLs. An ACL that does not exist is not an error. The results are in input order.
    pub async fn delete_acls(&self, acls: &[AclBinding]) -> Result<Vec<Result<(), Refused>>, ClientError> {
        let mut results = Vec::with_capacity(acls.len());
        for acls in acls.chunks(CHANGES_PER_REQUEST_MAX) {
            let request = DeleteAclsRequest { filters: acls.iter().map(exact_filter).collect() };
            let response = self.connection().await?.send(&request).await?;
            results.extend(response.filter_results.iter().map(|item| {
                let matching = item.matching_acls.iter();
                let each = matching.map(|it| Refused::check(it.error_code, it.error_message.as_ref()));
                Refused::check(item.error_code, item.error_message.as_ref())
                    .and_then(|()| each.collect::<Result<(), _>>())
            }));
        }
        Ok(results)
    }
}

fn creation(acl: &AclBinding) -> AclCreation {
    AclCreation {
        resource_type: acl.resource,
        resource_name: acl.name.clone(),
        resource_pattern_type: acl.pattern,
        principal: acl.principal.clone(),
        host: acl.host.clone(),
        operation: acl.operation,
        permission_type: acl.permission,
    }
}

/// Returns a filter that matches only this ACL.
fn exact_filter(acl: &AclBinding) -> DeleteAclsFilter {
    DeleteAclsFilter {
        resource_type_filter: acl.resource,
        resource_name_filter: Some(acl.name.clone()),
        pattern_type_filter: acl.pattern,
        principal_filter: Some(acl.principal.clone()),
        host_filter: Some(acl.host.clone()),
        operation: acl.operation,
        permission_type: acl.permission,
    }
}
