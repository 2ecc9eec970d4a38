//! DeleteShareGroupOffsets (key 92, version 0): deletes a share group's offsets for the given topics.
//!
//! - A group with members gets NON_EMPTY_GROUP, and an unknown group gets GROUP_ID_NOT_FOUND.
//! - An unknown topic, or a topic for which the group has no state, gets UNKNOWN_TOPIC_OR_PARTITION.

use std::sync::Arc;

use milena_core::controller::Rejection;
use milena_core::group::ModernType;
use milena_protocol::ErrorCode;
use milena_protocol::messages::delete_share_group_offsets::{
    DeleteShareGroupOffsetsRequest as Request, DeleteShareGroupOffsetsResponse as Response,
    DeleteShareGroupOffsetsResponseTopic as Topic,
};

use crate::api::handlers::modern_groups::{UNKNOWN_PARTITION, check_enabled, delete_state, rejected};
use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(broker: &Arc<Broker>, _context: &RequestContext, request: Request) -> Response {
    delete(broker, request).await.unwrap_or_else(|rejection| rejected!(Response, rejection))
}

async fn delete(broker: &Broker, request: Request) -> Result<Response, Rejection> {
    check_enabled(broker, ModernType::Share)?;
    if request.group_id.is_empty() {
        return Err(ErrorCode::InvalidGroupId.into());
    }
    if request.topics.is_empty() {
        return Ok(Response::default());
    }
    let image = broker.image();
    let id = |name: &str| image.topic(name).map(|topic| topic.id);
    let known = request.topics.iter().filter_map(|topic| id(&topic.topic_name)).collect();
    let deleted = delete_state(broker, &request.group_id, Some(known)).await?;
    let unknown = |message| rejected!(Topic, Rejection::new(ErrorCode::UnknownTopicOrPartition, message));
    let responses = request.topics.into_iter().map(|requested| {
        let result = match id(&requested.topic_name) {
            Some(id) if deleted.contains(&id) => Topic { topic_id: id.0, ..Topic::default() },
            Some(_) => unknown("There is no offset information to delete."),
            None => unknown(UNKNOWN_PARTITION),
        };
        Topic { topic_name: requested.topic_name, ..result }
    });
    Ok(Response { responses: responses.collect(), ..Response::default() })
}
