//! DescribeAcls (key 29, versions 1-3): the rules of access control that match a filter.
//!
//! - Rules come by resource. A pattern of the type MATCH asks for all that would apply to the name.
//! - SECURITY_DISABLED without an authorizer, as in Apache Kafka: tools and mirrors that look for lists go on then.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytestring::ByteString;
use milena_core::controller::RuleFilter;
use milena_protocol::ErrorCode;
use milena_protocol::messages::describe_acls::{AclDescription, DescribeAclsResource};
use milena_protocol::messages::{DescribeAclsRequest, DescribeAclsResponse};

use crate::broker::Broker;
use crate::request::RequestContext;

/// Why nothing can be done with rules.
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
    let filter = RuleFilter::from(request);
    if let Err(refusal) = filter.check() {
        let (error_code, error_message) = (refusal.code.code(), Some(refusal.text()));
        return DescribeAclsResponse { error_code, error_message, ..Default::default() };
    }
    let image = broker.image_at(&context.listener);
    let mut resources: BTreeMap<_, Vec<AclDescription>> = BTreeMap::new();
    for rule in image.rule_records().filter(|rule| filter.matches(rule)) {
        let resource = (rule.resource_type, rule.resource_name.clone(), rule.pattern_type);
        resources.entry(resource).or_default().push(AclDescription {
            principal: rule.principal.clone(),
            host: rule.host.clone(),
            operation: rule.operation,
            permission_type: rule.permission_type,
        });
    }
    let resources = resources.into_iter().map(|((resource_type, resource_name, pattern_type), acls)| {
        DescribeAclsResource { resource_type, resource_name, pattern_type, acls }
    });
    DescribeAclsResponse { resources: resources.collect(), ..Default::default() }
}
