//! DeleteAcls (key 31, versions 1-3): deletes the ACLs that match the filters.
//!
//! - The result of each filter lists the deleted ACLs. All filters get INVALID_REQUEST if more than 10,000 ACLs would be deleted.
//! - SECURITY_DISABLED without an authorizer.

use std::sync::Arc;

use milena_core::controller::{DeleteAcls, Rejection};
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
        None => Err(Rejection::new(ErrorCode::SecurityDisabled, &*NO_AUTHORIZER)),
        Some(_) => broker.quorum.submit(DeleteAcls { filters }).await,
    };
    let results = deleted.unwrap_or_else(|rejection| vec![Err(rejection); count]);
    let filter_results = results.into_iter().map(|result| match result {
        Ok(acls) => DeleteAclsFilterResult {
            matching_acls: acls.into_iter().map(matching).collect(),
            ..Default::default()
        },
        Err(rejection) => DeleteAclsFilterResult {
            error_code: rejection.code.code(),
            error_message: Some(rejection.text()),
            ..Default::default()
        },
    });
    DeleteAclsResponse { filter_results: filter_results.collect(), ..Default::default() }
}

fn matching(acl: AccessControlEntryRecord) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl {
        resource_type: acl.resource_type,
        resource_name: acl.resource_name,
        pattern_type: acl.pattern_type,
        principal: acl.principal,
        host: acl.host,
        operation: acl.operation,
        permission_type: acl.permission_type,
        ..Default::default()
    }
}
