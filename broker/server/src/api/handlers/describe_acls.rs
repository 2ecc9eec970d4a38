//! DescribeAcls (key 29, versions 1-3): returns the ACLs that match a filter.
//!
//! - ACLs are grouped by resource. The pattern type MATCH selects all ACLs that would apply to the resource name.
//! - SECURITY_DISABLED if no authorizer is configured, as in Apache Kafka. Tools and mirrors that list ACLs continue after this
//!   error.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytestring::ByteString;
use milena_core::controller::AclFilter;
use milena_protocol::ErrorCode;
use milena_protocol::messages::describe_acls::{AclDescription, DescribeAclsResource};
use milena_protocol::messages::{DescribeAclsRequest, DescribeAclsResponse};

use crate::broker::Broker;
use crate::request::RequestContext;

/// The error message of ACL requests if no authorizer is configured.
pub(super) const NO_AUTHORIZER: ByteString = ByteString::from_static("No Authorizer is configured.");

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: DescribeAclsRequest,
) -> DescribeAclsResponse {
    if broker.config.access.is_none() {
        let error_code = ErrorCode::SecurityDisabled.code();
        return DescribeAclsResponse { error_code, error_message: Some(NO_AUTHORIZER), ..Default::default() };
    }
    let filter = AclFilter::from(request);
    if let Err(rejection) = filter.check() {
        let (error_code, error_message) = (rejection.code.code(), Some(rejection.text()));
        return DescribeAclsResponse { error_code, error_message, ..Default::default() };
    }
    let image = broker.image_at(&context.listener);
    let mut resources: BTreeMap<_, Vec<AclDescription>> = BTreeMap::new();
    for acl in image.acl_records().filter(|acl| filter.matches(acl)) {
        let resource = (acl.resource_type, acl.resource_name.clone(), acl.pattern_type);
        resources.entry(resource).or_default().push(AclDescription {
            principal: acl.principal.clone(),
            host: acl.host.clone(),
            operation: acl.operation,
            permission_type: acl.permission_type,
        });
    }
    let resources = resources.into_iter().map(|((resource_type, resource_name, pattern_type), acls)| {
        DescribeAclsResource { resource_type, resource_name, pattern_type, acls }
    });
    DescribeAclsResponse { resources: resources.collect(), ..Default::default() }
}
