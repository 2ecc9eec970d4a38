//! ListGroups (key 16, versions 0-5): lists the groups that this broker coordinates.
//!
//! - Clients send the request to every broker and merge the responses.
//! - While any coordinator on this broker is loading, the error is COORDINATOR_LOAD_IN_PROGRESS.
//! - Version 4 filters by state (KIP-518) and version 5 by type (KIP-848). Both filters are case-insensitive, and an unknown name
//!   matches nothing.

use std::sync::Arc;

use bytestring::ByteString;
use milena_core::group::{GroupListing, ListFilter};
use milena_protocol::ErrorCode;
use milena_protocol::messages::list_groups::{ListGroupsRequest, ListGroupsResponse, ListedGroup};

use crate::broker::Broker;
use crate::request::RequestContext;

/// Maximum number of states and types in a request. Each is compared with every group.
const FILTERS_MAX: usize = 64;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: ListGroupsRequest,
) -> ListGroupsResponse {
    if request.states_filter.len() + request.types_filter.len() > FILTERS_MAX {
        return ListGroupsResponse { error_code: ErrorCode::InvalidRequest.code(), ..Default::default() };
    }
    let filter = ListFilter { states: request.states_filter, types: request.types_filter };
    let mut groups = Vec::new();
    for listed in broker.coordinators.call_all(&filter).await {
        match listed {
            Ok(listed) => groups.extend(listed.into_iter().map(respond)),
            // Another broker has just become the leader of this `__consumer_offsets` partition, and lists these groups instead.
            Err(ErrorCode::NotCoordinator) => {}
            Err(error) => return ListGroupsResponse { error_code: error.code(), ..Default::default() },
        }
    }
    ListGroupsResponse { groups, ..Default::default() }
}

fn respond(listed: GroupListing) -> ListedGroup {
    ListedGroup {
        group_id: listed.group,
        protocol_type: listed.protocol_type,
        group_state: ByteString::from_static(listed.state),
        group_type: ByteString::from_static(listed.group_type),
    }
}
