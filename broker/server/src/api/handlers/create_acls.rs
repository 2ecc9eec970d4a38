//! CreateAcls (key 30, versions 1-3): creates ACLs. Each ACL is accepted or rejected independently.
//!
//! - Creating an existing ACL succeeds. An ACL that could never match gets INVALID_REQUEST.
//! - SECURITY_DISABLED if no authorizer is configured, because the ACLs would not be enforced.

use std::sync::Arc;

use milena_core::controller::{CreateAcls, Rejection};
use milena_protocol::ErrorCode;
use milena_protocol::messages::create_acls::AclCreationResult;
use milena_protocol::messages::{CreateAclsRequest, CreateAclsResponse};

use super::describe_acls::NO_AUTHORIZER;
use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: CreateAclsRequest,
) -> CreateAclsResponse {
    let count = request.creations.len();
    let disabled = || Rejection::new(ErrorCode::SecurityDisabled, &*NO_AUTHORIZER);
    let created = match &broker.config.access {
        None => Err(disabled()),
        Some(_) => broker.quorum.submit(CreateAcls { rules: request.creations }).await,
    };
    let results = created.unwrap_or_else(|rejection| vec![Err(rejection); count]);
    let results = results.into_iter().map(|result| match result {
        Ok(()) => AclCreationResult::default(),
        Err(rejection) => {
            AclCreationResult { error_code: rejection.code.code(), error_message: Some(rejection.text()) }
        }
    });
    CreateAclsResponse { results: results.collect(), ..Default::default() }
}
