//! StreamsGroupDescribe (key 89, versions 0-1): returns the epochs, topology and members of streams groups, with the current and
//! target tasks of each member (KIP-1071).
//!
//! - An unknown group or a group of another type gets GROUP_ID_NOT_FOUND.
//! - A group that is listed twice gets one result.
//! - Version 1 adds the assignor name and the topology description (KIP-1331).

use std::collections::BTreeSet;
use std::sync::Arc;

use bytestring::ByteString;
use milena_core::controller::Rejection;
use milena_core::group::DescribeStreams;
use milena_protocol::ErrorCode;
use milena_protocol::messages::streams_group_describe::{
    DescribedGroup, StreamsGroupDescribeRequest as Request, StreamsGroupDescribeResponse as Response,
};

use crate::api::handlers::authorized_operations;
use crate::api::handlers::modern_groups::{check_streams_enabled, rejected};
use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(broker: &Arc<Broker>, _context: &RequestContext, request: Request) -> Response {
    let Request { group_ids, include_authorized_operations, include_topology_description } = request;
    let (mut visited, mut groups) = (BTreeSet::new(), Vec::new());
    for group_id in group_ids.into_iter().filter(|id| visited.insert(id.clone())) {
        let described = describe(broker, &group_id, include_topology_description).await;
        groups.push(match described {
            Ok(group) if include_authorized_operations => {
                DescribedGroup { authorized_operations: authorized_operations::GROUP, ..group }
            }
            Ok(group) => group,
            Err(rejection) => DescribedGroup { group_id, ..rejected!(DescribedGroup, rejection) },
        });
    }
    Response { groups, ..Response::default() }
}

async fn describe(
    broker: &Broker,
    group: &ByteString,
    includes_description: bool,
) -> Result<DescribedGroup, Rejection> {
    check_streams_enabled(broker)?;
    if group.is_empty() {
        return Err(ErrorCode::InvalidGroupId.into());
    }
    broker.coordinators.call(group, DescribeStreams { group: group.clone(), includes_description }).await?
}
