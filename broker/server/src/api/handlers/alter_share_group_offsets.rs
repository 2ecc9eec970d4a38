//! AlterShareGroupOffsets (key 91, version 0): sets the start offsets of a share group and clears its delivery state.
//!
//! - A group with members gets NON_EMPTY_GROUP. An unknown group is created.
//! - An unknown partition gets UNKNOWN_TOPIC_OR_PARTITION. The other partitions are still changed.

use std::sync::Arc;

use milena_core::group::{AlterStarts, ModernType};
use milena_protocol::messages::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest as Request, AlterShareGroupOffsetsResponse as Response,
    AlterShareGroupOffsetsResponsePartition as Partition, AlterShareGroupOffsetsResponseTopic as Topic,
};
use milena_protocol::{ErrorCode, Offset, PartitionIndex};

use crate::api::handlers::modern_groups::{
    UNKNOWN_PARTITION, call_coordinator, check_enabled, initialize, rejected,
};
use crate::broker::Broker;
use crate::request::RequestContext;

pub(crate) async fn handle(broker: &Arc<Broker>, context: &RequestContext, request: Request) -> Response {
    let (image, group, mut starts, mut responses) =
        (broker.image(), request.group_id, Vec::new(), Vec::new());
    for requested in request.topics {
        let topic = image.topic(&requested.topic_name);
        let partitions = requested.partitions.iter().map(|requested| {
            let (partition_index, index) =
                (requested.partition_index, PartitionIndex(requested.partition_index));
            let Some(topic) = topic.filter(|topic| topic.partition(index).is_some()) else {
                let error_code = ErrorCode::UnknownTopicOrPartition.code();
                return Partition {
                    partition_index,
                    error_code,
                    error_message: Some(UNKNOWN_PARTITION.into()),
                };
            };
            starts.push(((topic.id, index), Offset(requested.start_offset)));
            Partition { partition_index, ..Partition::default() }
        });
        let topic_id = topic.map(|topic| topic.id.0).unwrap_or_default();
        responses.push(Topic {
            topic_id,
            partitions: partitions.collect(),
            topic_name: requested.topic_name,
        });
    }
    let altered = async {
        check_enabled(broker, ModernType::Share)?;
        let work = call_coordinator(broker, context, &group, AlterStarts(group.clone(), starts)).await?;
        initialize(broker, &group, work).await
    };
    match altered.await {
        Ok(()) => Response { responses, ..Response::default() },
        Err(rejection) => rejected!(Response, rejection),
    }
}
