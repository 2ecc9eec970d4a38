//! ConsumerGroupDescribe (key 69, versions 0-1): returns the epochs and members of consumer groups, with the current and target
//! assignment of each member.
//!
//! - An unknown group or a group of another type gets GROUP_ID_NOT_FOUND. Clients then try DescribeGroups.
//! - Version 1 reports which members use the classic protocol (KIP-1099).

use std::sync::Arc;

use milena_core::group::ModernType;
use milena_protocol::messages::{
    ConsumerGroupDescribeRequest as Request, ConsumerGroupDescribeResponse as Response,
};

use crate::api::handlers::modern_groups::describe;
use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(broker: &Arc<Broker>, _context: &RequestContext, request: Request) -> Response {
    let groups =
        describe(broker, ModernType::Consumer, request.group_ids, request.include_authorized_operations);
    Response { groups: groups.await, ..Response::default() }
}
