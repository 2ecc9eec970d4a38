//! DeleteAcls (key 31, versions 1-3): the rules of access control that match filters go.
//!
//! - Each filter names what it removed. INVALID_REQUEST for all of them where more than 10,000 rules would go.
//! - SECURITY_DISABLED without an authorizer.

use std::sync::Arc;

use milena_core::controller::{DeleteRules, Refusal};
use milena_protocol::ErrorCode;
use milena_protocol::messages::delete_acls::{DeleteAclsFilterResult, DeleteAclsMatchingAcl};
use milena_protocol::messages::metadata_records::AccessControlEntryRecord;
use milena_protocol::messages::{DeleteAclsRequest, DeleteAclsResponse};

use super::describe_acls::NO_AUTHORIZER;
use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: DeleteAclsRequest,
) -> DeleteAclsResponse {
    let count = request.filters.len();
    let filters = request.filters.into_iter().map(Into::into).collect();
    let deleted = match &broker.config.access {
        None => Err(Refusal::new(ErrorCode::SecurityDisabled, &*NO_AUTHORIZER)),
        Some(_) => broker.quorum.submit(DeleteRules { filters }).await,
    };
    let results = deleted.unwrap_or_else(|refusal| vec![Err(refusal); count]);
    let filter_results = results.into_iter().map(|result| match result {
        Ok(rules) => DeleteAclsFilterResult {
            matching_acls: rules.into_iter().map(matching).collect(),
            ..Default::default()
        },
        Err(refusal) => DeleteAclsFilterResult {
            error_code: refusal.code.code(),
            error_message: Some(refusal.text()),
            ..Default::default()
        },
    });
    DeleteAclsResponse { filter_results: filter_results.collect(), ..Default::default() }
}

fn matching(rule: AccessControlEntryRecord) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl {
        resource_type: rule.resource_type,
        resource_name: rule.resource_name,
        pattern_type: rule.pattern_type,
        principal: rule.principal,
        host: rule.host,
        operation: rule.operation,
        permission_type: rule.permission_type,
        ..Default::default()
    }
}
