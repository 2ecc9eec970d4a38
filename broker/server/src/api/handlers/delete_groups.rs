//! DeleteGroups (key 42, versions 0-3): deletes empty groups and their committed offsets.
//!
//! - Each group is handled independently. A group with members gets NON_EMPTY_GROUP, and an unknown group gets
//!   GROUP_ID_NOT_FOUND.
//! - For a share group, the state in the share coordinators is deleted first.
//! - A group that is listed twice gets one result.
//! - The error message of version 3 is null. Kafka sets it only if it cannot delete a topology description (KIP-1331).

use std::collections::BTreeSet;
use std::sync::Arc;

use bytestring::ByteString;
use milena_core::group::DeleteGroups;
use milena_protocol::ErrorCode;
use milena_protocol::messages::delete_groups::{
    DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse,
};

use crate::api::handlers::modern_groups::delete_state;
use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: DeleteGroupsRequest,
) -> DeleteGroupsResponse {
    let mut visited = BTreeSet::new();
    let mut results = Vec::with_capacity(request.groups_names.len());
    for group_id in request.groups_names {
        if visited.insert(group_id.clone()) {
            let error_code = delete(broker, &group_id).await.code();
            results.push(DeletableGroupResult { group_id, error_code, error_message: None });
        }
    }
    DeleteGroupsResponse { results, ..Default::default() }
}

async fn delete(broker: &Arc<Broker>, id: &ByteString) -> ErrorCode {
    if let Err(rejection) = delete_state(broker, id, None).await
        && rejection.code != ErrorCode::GroupIdNotFound
    {
        return rejection.code;
    }
    match broker.coordinators.call(id, DeleteGroups(vec![id.clone()])).await {
        Ok(results) => results.first().map_or(ErrorCode::UnknownServerError, |(_, error)| *error),
        Err(error) => error,
    }
}
