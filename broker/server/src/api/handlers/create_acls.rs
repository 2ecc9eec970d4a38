//! CreateAcls (key 30, versions 1-3): rules of access control, each accepted or refused by itself.
//!
//! - One that is there already is a success. INVALID_REQUEST for one that could cover nothing.
//! - SECURITY_DISABLED without an authorizer, which alone would obey them.

use std::sync::Arc;

use milena_core::controller::{CreateRules, Refusal};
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
    let disabled = || Refusal::new(ErrorCode::SecurityDisabled, &*NO_AUTHORIZER);
    let created = match &broker.config.access {
        None => Err(disabled()),
        Some(_) => broker.quorum.submit(CreateRules { rules: request.creations }).await,
    };
    let results = created.unwrap_or_else(|refusal| vec![Err(refusal); count]);
    let results = results.into_iter().map(|result| match result {
        Ok(()) => AclCreationResult::default(),
        Err(refusal) => {
            AclCreationResult { error_code: refusal.code.code(), error_message: Some(refusal.text()) }
        }
    });
    CreateAclsResponse { results: results.collect(), ..Default::default() }
}
